//! The password of Redis clients, and the file that holds it.

use std::fmt;
use std::fs::File;
use std::path::Path;

use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Algorithm, Argon2, Params, Version};
use thiserror::Error;
use tracing::warn;

use quorate_core::text::{FileError, is_comment, read_text, unquoted};

/// The password that clients must know.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(Kept);

#[derive(Clone, PartialEq, Eq)]
enum Kept {
    /// Argon2id, as a PHC string.
    Hash(String),
    /// Plain text, from a file that was written before hashes were supported.
    Plain(String),
}

/// Why the content of a password file is not valid, or a password could not be hashed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PasswordError {
    /// There is no password.
    #[error("it contains no password: write the output of `quorate passwd` there")]
    Empty,
    /// The file cannot be read, or is not text.
    #[error("{0}")]
    Unreadable(String),
    /// The password is too long for any client to send.
    #[error("the password is longer than the limit of {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    /// The file has several lines, and none stands out as the password.
    #[error(
        "it has several lines, and not exactly one of them is a password: write the output of `quorate passwd` there, and begin comments with `# `"
    )]
    Ambiguous,
    /// There is a hash only in a comment, or behind other text.
    #[error("it contains a hash behind other text: put the hash on a line of its own")]
    Embedded,
    /// The text begins like a hash, but is malformed.
    #[error("it contains a hash that is malformed: write the output of `quorate passwd` there")]
    BadHash,
    /// A hash of another kind.
    #[error(
        "it contains a hash of kind `{kind}`, but only argon2id is supported: use `quorate passwd`"
    )]
    OtherKind {
        /// The name of the algorithm.
        kind: &'static str,
    },
    /// Checking the hash would take too much memory or time.
    #[error(
        "it contains a hash that needs {memory_kib} KiB and {rounds} rounds, but at most \
         {MEMORY_KIB_MAX} and {ROUNDS_MAX} are allowed: use `quorate passwd`"
    )]
    TooCostly {
        /// Memory, in KiB.
        memory_kib: u32,
        /// The number of passes over the memory.
        rounds: u32,
    },
    /// The password could not be hashed.
    #[error("cannot hash the password: {0}")]
    Hashing(String),
}

impl Password {
    /// A password that no input matches.
    pub(crate) const NONE: &Self = &Self(Kept::Hash(String::new()));

    /// Reads a password file.
    pub fn read(path: &Path) -> Result<Self, PasswordError> {
        let text = File::open(path)
            .map_err(FileError::from)
            .and_then(|file| read_text(file, FILE_BYTES_MAX));
        Self::parse(&text.map_err(|error| PasswordError::Unreadable(error.to_string()))?)
    }

    /// Parses the content of a password file. A file that contains a hash is never taken for plain text.
    pub fn parse(text: &str) -> Result<Self, PasswordError> {
        let first_words = text
            .lines()
            .filter_map(|line| line.split_whitespace().next());
        let mut hashes = first_words
            .map(|word| unquoted(word).unwrap_or(word))
            .filter_map(|word| Some((hash_kind(word)?, word)));
        match hashes.next() {
            Some(("argon2id", hash)) => {
                if hashes.next().is_some() {
                    warn!(
                        "resp_password_file contains several hashes: only the first one counts; acl_file allows more"
                    );
                }
                Self::of_hash(hash)
            }
            Some((kind, _)) => Err(PasswordError::OtherKind { kind }),
            None if text.contains("$argon2") || text.contains("argon2id$") => {
                Err(PasswordError::Embedded)
            }
            None => Self::of_plain(text),
        }
    }

    /// The password itself, unless only its hash is known.
    pub fn into_plain(self) -> Option<String> {
        match self.0 {
            Kept::Plain(password) => Some(password),
            Kept::Hash(_) => None,
        }
    }

    /// A single line is the password, whatever it begins with. Its spaces are a part of it.
    fn of_plain(text: &str) -> Result<Self, PasswordError> {
        let mut lines: Vec<_> = text
            .lines()
            .filter(|line| !line.trim().is_empty())
            .collect();
        if lines.len() > 1 {
            lines.retain(|line| !is_comment(line.as_bytes()));
        }
        match lines[..] {
            [] => Err(PasswordError::Empty),
            [line] if line.len() > PASSWORD_BYTES_MAX => Err(PasswordError::TooLong),
            [line] => Ok(Self(Kept::Plain(line.to_owned()))),
            _ => Err(PasswordError::Ambiguous),
        }
    }

    fn of_hash(line: &str) -> Result<Self, PasswordError> {
        let hash = PasswordHash::new(line).map_err(|_| PasswordError::BadHash)?;
        let params = Params::try_from(&hash).map_err(|_| PasswordError::BadHash)?;
        if hash.salt.is_none() || hash.hash.is_none() {
            return Err(PasswordError::BadHash);
        }
        let memory_kib = params.m_cost();
        let rounds = params.t_cost();
        if memory_kib > MEMORY_KIB_MAX || rounds > ROUNDS_MAX {
            return Err(PasswordError::TooCostly { memory_kib, rounds });
        }
        Ok(Self(Kept::Hash(line.to_owned())))
    }

    /// Hashes a password for a password file: Argon2id with the parameters that OWASP recommends (19 MiB, 2 passes,
    /// 1 lane) and a new salt.
    pub fn hash(password: &str) -> Result<String, PasswordError> {
        if password.is_empty() {
            return Err(PasswordError::Empty);
        }
        let hashed = hasher().hash_password(password.as_bytes());
        match hashed {
            Ok(hash) => Ok(hash.to_string()),
            Err(error) => Err(PasswordError::Hashing(error.to_string())),
        }
    }

    /// Memory for all password checks that run at the same time. The hash determines what one of them needs; expensive
    /// ones run one after the other.
    #[must_use]
    pub fn checks_bytes_max(&self) -> u64 {
        let kib = self.check_kib();
        let at_once = if 2 * kib <= CHECKS_KIB_MAX { 2 } else { 1 };
        at_once * u64::from(kib) * 1024
    }

    /// The memory that one check against this password takes, in KiB.
    pub(super) fn check_kib(&self) -> u32 {
        let Kept::Hash(hash) = &self.0 else {
            return 0;
        };
        let params = PasswordHash::new(hash)
            .ok()
            .map(|hash| Params::try_from(&hash));
        // It was valid when it was parsed.
        params.map_or_default(|params| params.map_or_default(|params| params.m_cost()))
    }

    /// Whether the file contains the password itself and not its hash.
    #[must_use]
    pub(crate) const fn is_plain(&self) -> bool {
        matches!(self.0, Kept::Plain(_))
    }

    /// The hash, or the plain text.
    pub(crate) fn stored(&self) -> &str {
        let (Kept::Hash(stored) | Kept::Plain(stored)) = &self.0;
        stored
    }

    /// Whether the given password is correct. Takes tens of milliseconds for a hash.
    pub(super) fn verify(&self, given: &[u8]) -> bool {
        match &self.0 {
            Kept::Plain(expected) => same(given, expected.as_bytes()),
            Kept::Hash(hash) => PasswordHash::new(hash)
                .is_ok_and(|hash| hasher().verify_password(given, &hash).is_ok()),
        }
    }
}

/// Omits the password.
impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

fn hash_kind(word: &str) -> Option<&'static str> {
    let (name, _) = word.strip_prefix('$')?.split_once('$')?;
    HASH_KINDS.split(' ').find(|kind| *kind == name)
}

fn hasher() -> Argon2<'static> {
    Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::DEFAULT)
}

/// Compares in constant time.
fn same(given: &[u8], expected: &[u8]) -> bool {
    let differences = given
        .iter()
        .zip(expected)
        .fold(0, |sum, (a, b)| sum | (a ^ b));
    given.len() == expected.len() && differences == 0
}

/// The length limit for passwords: longer than any real one, and short enough to hash quickly.
pub const PASSWORD_BYTES_MAX: usize = 4 * 1024;
const MEMORY_KIB_MAX: u32 = 1024 * 1024;
const ROUNDS_MAX: u32 = 64;
/// The memory for concurrent checks: enough for two hashes of [`Password::hash`].
pub(super) const CHECKS_KIB_MAX: u32 = 64 * 1024;
const FILE_BYTES_MAX: u64 = 64 * 1024;
/// The names of algorithms in the formats of PHC and crypt(3).
const HASH_KINDS: &str =
    "argon2id argon2i argon2d scrypt pbkdf2 pbkdf2-sha256 pbkdf2-sha512 apr1 2a 2b 2y 1 5 6 y";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_contains_a_hash_or_a_plain_password() {
        let hash = Password::hash("swordfish").unwrap();
        assert!(
            hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{hash}"
        );
        let hashed = Password::parse(&format!("{hash}\n")).unwrap();
        assert!(!hashed.is_plain());
        assert!(hashed.verify(b"swordfish") && !hashed.verify(b"sailfish"));
        let plain = Password::parse("swordfish\r\n").unwrap();
        assert!(plain.is_plain());
        assert!(plain.verify(b"swordfish") && !plain.verify(b"swordfis"));
        assert_eq!(Password::parse("\n"), Err(PasswordError::Empty));
        assert_eq!(Password::parse("$argon2id$x"), Err(PasswordError::BadHash));
        let costly = hash.replace("m=19456", "m=4194304");
        std::assert_matches!(
            Password::parse(&costly),
            Err(PasswordError::TooCostly { .. })
        );
        let other = hash.replace("$argon2id$", "$argon2d$");
        std::assert_matches!(
            Password::parse(&other),
            Err(PasswordError::OtherKind { .. })
        );
        assert_eq!(format!("{plain:?}"), "Password");
    }

    fn read(content: &str) -> Result<Password, PasswordError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        Password::read(file.path())
    }

    #[test]
    fn a_hash_is_found_however_the_file_was_saved() {
        let hash = Password::hash("swordfish").unwrap();
        for saved in [
            "# cache password\n@\n",
            "#note\r\n\r\n@\r\n",
            "\u{feff}@",
            "\t @ # note",
            "password\n'@'",
        ] {
            assert_eq!(
                read(&saved.replace('@', &hash)),
                Ok(Password(Kept::Hash(hash.clone()))),
                "{saved}"
            );
        }
        for saved in ["# @", "password = @", "secret\n# @"] {
            assert_eq!(
                read(&saved.replace('@', &hash)),
                Err(PasswordError::Embedded),
                "{saved}"
            );
        }
    }

    #[test]
    fn one_plain_line_is_the_password_whatever_it_begins_with() {
        for password in [
            "$ecret",
            "#secret",
            "# secret",
            " secret ",
            "\"secret\"",
            "PK",
            "; x",
        ] {
            assert!(
                read(&format!("{password}\r\n\n"))
                    .unwrap()
                    .verify(password.as_bytes())
            );
        }
        assert!(read("\u{feff}# note\nsecret\n").unwrap().verify(b"secret"));
        assert_eq!(read("password\nsecret"), Err(PasswordError::Ambiguous));
        assert_eq!(
            read("$2b$12$secret"),
            Err(PasswordError::OtherKind { kind: "2b" })
        );
    }
}
