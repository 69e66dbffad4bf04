//! Why a user may not make a request.

use std::fmt;

use bytes::Bytes;

/// What a user has no right to. Of several selectors, the one that got furthest gives the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command.
    Command,
    /// One of the request's keys.
    Key,
    /// One of the request's channels.
    Channel,
}

/// Why a request is not allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// The name of the user.
    pub user: String,
    /// The name of the command.
    pub command: &'static str,
    /// What is denied.
    pub what: Denied,
    /// The name of the denied command, key or channel; only its beginning if it is long.
    pub name: Bytes,
}

impl Denied {
    /// The word for this kind of denial in `ACL LOG`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
        }
    }
}

/// The text of Redis. Only the alternate form names a key or a channel.
impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = &self.user;
        let what = self.what.name();
        let name = String::from_utf8_lossy(&self.name);
        match (self.what, f.alternate()) {
            (Denied::Command, _) => write!(
                f,
                "User {user} has no permissions to run the '{name}' command"
            ),
            (_, true) => write!(
                f,
                "User {user} has no permissions to access the '{name}' {what}"
            ),
            (_, false) => write!(f, "No permissions to access a {what}"),
        }
    }
}
