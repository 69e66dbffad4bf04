//! Faults in a file of users. No text quotes a word that may be a password.

use thiserror::Error;

/// Why a file of users is refused.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum AclError {
    /// Redis would give all clients all rights.
    #[error("it names no user: write a line such as `user shop on >PASSWORD ~shop:* +@all`")]
    Empty,
    /// The number of a line, that of a word in it, and what is wrong there. Both count from 1.
    #[error("line {0}, word {1}: {2}")]
    At(usize, usize, AclFault),
}

/// What is wrong with a line or a rule.
#[derive(Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "each has its text")]
pub enum AclFault {
    #[error("a line must begin with `user` and a name")]
    NoUser,
    #[error("a name must not contain control characters")]
    Name,
    #[error("user `{0}` has an earlier line")]
    Duplicate(String),
    #[error(
        "this is not a rule; expected on, off, nopass, >PASSWORD, ~KEYS, &CHANNELS, +COMMAND, -@CATEGORY or the like"
    )]
    Rule,
    #[error("`{0}` names no command, subcommand or category")]
    Command(String),
    #[error("`{0}` must begin with %R~, %W~ or %RW~")]
    Access(String),
    #[error("`{0}` has no effect, because an earlier rule allows everything: remove one of them")]
    AfterAll(String),
    #[error(
        "a password hash is a SHA-256 as 64 lower-case hexadecimal digits; a comment needs a line of its own"
    )]
    Hash,
    #[error("the user does not have the password that this rule removes")]
    NoSuchPassword,
    #[error("a parenthesis is not closed")]
    Unclosed,
    #[error("the limit is {0} {1}")]
    Limit(usize, &'static str),
}
