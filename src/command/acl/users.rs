//! A file of users: one line for each, with its passwords and rights.

use std::collections::BTreeMap;
use std::fmt;

use ring::digest::{SHA256, digest};

use super::rights::RULES_MAX;
use super::selector::Selector;
use super::{AclError, AclFault, Rights};
use quorate_core::text::excerpt;

/// The users of a node. [`DEFAULT_USER`] is always among them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Users(BTreeMap<String, User>);

/// One user.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// Whether the user may log in.
    pub is_on: bool,
    /// The SHA-256 of each of the user's passwords, in hexadecimal. `None`: any password will do.
    pub hashes: Option<Vec<String>>,
    /// The user's name and permissions.
    pub rights: Rights,
}

/// Only the default user, with all rights and no password.
impl Default for Users {
    fn default() -> Self {
        let rights = Rights::new(DEFAULT_USER.to_owned(), vec![Selector::new(true)]);
        Self(
            [(
                DEFAULT_USER.to_owned(),
                User {
                    is_on: true,
                    hashes: None,
                    rights,
                },
            )]
            .into(),
        )
    }
}

impl Users {
    /// Parses a file. As in Redis, the default user keeps all rights unless it has a line.
    pub fn parse(text: &str) -> Result<Self, AclError> {
        let mut named = BTreeMap::new();
        for (line, number) in text.lines().map(str::trim_ascii).zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let user =
                parse_line(line).map_err(|(word, fault)| AclError::At(number, word, fault))?;
            if let Some(earlier) = named.insert(user.rights.user().to_owned(), user) {
                return Err(AclError::At(
                    number,
                    2,
                    AclFault::Duplicate(excerpt(earlier.rights.user())),
                ));
            }
            if named.len() > USERS_MAX {
                return Err(AclError::At(number, 1, AclFault::Limit(USERS_MAX, "users")));
            }
        }
        if named.is_empty() {
            return Err(AclError::Empty);
        }
        let mut users = Self::default();
        users.0.extend(named);
        Ok(users)
    }

    /// The default user has a password that is kept elsewhere, so it does not take just any.
    pub fn require_default_password(&mut self) {
        if let Some(user) = self.0.get_mut(DEFAULT_USER) {
            user.hashes.get_or_insert_default();
        }
    }

    /// The user of this name.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&User> {
        self.0.get(str::from_utf8(name).ok()?)
    }

    /// The user of this name, unless that user is switched `off`.
    #[must_use]
    pub fn enabled(&self, name: &[u8]) -> Option<&User> {
        self.get(name).filter(|user| user.is_on)
    }

    /// The user that a new connection has without a login.
    #[must_use]
    pub fn anonymous(&self) -> Option<&User> {
        self.get(DEFAULT_USER.as_bytes())
            .filter(|user| user.is_open())
    }

    /// All users, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &User> {
        self.0.values()
    }

    /// A short hash that ignores comments, spacing, the order of lines and how passwords are written.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        let lines = Vec::from_iter(self.iter().map(User::line));
        sha256(lines.join("\n").as_bytes())
            .chars()
            .take(12)
            .collect()
    }
}

impl User {
    /// Whether anyone can log in as this user.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.is_on && self.hashes.is_none()
    }

    /// Whether `given` is one of the user's passwords. Only hashes are compared, so the timing reveals nothing about the
    /// passwords.
    #[must_use]
    pub fn has_password(&self, given: &[u8]) -> bool {
        self.hashes
            .as_ref()
            .is_none_or(|hashes| given.len() <= LINE_BYTES_MAX && hashes.contains(&sha256(given)))
    }

    /// `on` or `off`, and perhaps `nopass`.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(if self.is_on { "on" } else { "off" })
            .chain(self.hashes.is_none().then_some("nopass"))
    }

    /// The user's line in an ACL file.
    #[must_use]
    pub fn line(&self) -> String {
        let hashes = self.hashes.iter().flatten().map(|hash| format!("#{hash}"));
        let login = Vec::from_iter(self.flags().map(str::to_owned).chain(hashes)).join(" ");
        format!("user {} {login} {}", self.rights.user(), self.rights)
    }
}

/// Shows the user without the passwords.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("User").field(&self.rights.user()).finish()
    }
}

/// A user whose line is being read.
struct Draft {
    is_on: bool,
    hashes: Option<Vec<String>>,
    /// The user's selectors. The first one holds the rules outside of parentheses.
    selectors: Vec<Selector>,
    /// The selector whose parenthesis is still open.
    open: Option<Selector>,
}

/// Parses the line of one user. An error includes the number of the offending word.
fn parse_line(line: &str) -> Result<User, (usize, AclFault)> {
    if line.len() > LINE_BYTES_MAX {
        return Err((1, AclFault::Limit(LINE_BYTES_MAX, "bytes for a line")));
    }
    let words = Vec::from_iter(line.split_ascii_whitespace());
    let ["user", name, rules @ ..] = &words[..] else {
        return Err((1, AclFault::NoUser));
    };
    if name.contains(char::is_control) {
        return Err((2, AclFault::Name));
    }
    if rules.len() > RULES_MAX {
        return Err((
            RULES_MAX + 3,
            AclFault::Limit(RULES_MAX, "rules for a user"),
        ));
    }
    let mut draft = Draft::new();
    for (rule, number) in rules.iter().zip(3..) {
        draft.apply(rule).map_err(|fault| (number, fault))?;
    }
    if draft.open.is_some() {
        return Err((words.len(), AclFault::Unclosed));
    }
    Ok(User {
        is_on: draft.is_on,
        hashes: draft.hashes,
        rights: Rights::new((*name).to_owned(), draft.selectors),
    })
}

impl Draft {
    fn new() -> Self {
        Self {
            is_on: false,
            hashes: Some(Vec::new()),
            selectors: vec![Selector::new(false)],
            open: None,
        }
    }

    fn apply(&mut self, rule: &str) -> Result<(), AclFault> {
        if let Some(selector) = self.open.take() {
            return self.apply_inside(selector, rule);
        }
        match rule.to_ascii_lowercase().as_str() {
            "on" => self.is_on = true,
            "off" => self.is_on = false,
            "nopass" => self.hashes = None,
            "resetpass" => self.hashes = Some(Vec::new()),
            "reset" => *self = Self::new(),
            "clearselectors" => self.selectors.truncate(1),
            // Redis writes them. They are about `RESTORE`.
            "sanitize-payload" | "skip-sanitize-payload" => {}
            _ => match rule.split_at_checked(1) {
                Some((">", password)) => self.add(sha256(password.as_bytes())),
                Some(("#", hash)) => self.add(checked(hash)?.to_owned()),
                Some(("<", password)) => self.remove(&sha256(password.as_bytes()))?,
                Some(("!", hash)) => self.remove(checked(hash)?)?,
                Some(("(", rest)) => self.apply_inside(Selector::new(false), rest)?,
                _ => self.selectors[0].apply(rule)?,
            },
        }
        Ok(())
    }

    fn apply_inside(&mut self, mut selector: Selector, word: &str) -> Result<(), AclFault> {
        let last = word.strip_suffix(')');
        let rule = last.unwrap_or(word);
        // Written in another order, such a rule would close the parenthesis.
        if rule.ends_with(')') {
            return Err(AclFault::Rule);
        }
        if !rule.is_empty() {
            selector.apply(rule)?;
        }
        match last {
            Some(_) => self.selectors.push(selector),
            None => self.open = Some(selector),
        }
        Ok(())
    }

    fn add(&mut self, hash: String) {
        let hashes = self.hashes.get_or_insert_default();
        if !hashes.contains(&hash) {
            hashes.push(hash);
        }
    }

    fn remove(&mut self, hash: &str) -> Result<(), AclFault> {
        let hashes = self.hashes.as_mut().ok_or(AclFault::NoSuchPassword)?;
        let place = hashes
            .iter()
            .position(|own| own == hash)
            .ok_or(AclFault::NoSuchPassword)?;
        hashes.remove(place);
        Ok(())
    }
}

fn checked(hash: &str) -> Result<&str, AclFault> {
    let is_hash = hash.len() == 64
        && hash
            .bytes()
            .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    is_hash.then_some(hash).ok_or(AclFault::Hash)
}

fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// The user of clients that name none.
pub const DEFAULT_USER: &str = "default";
/// The longest file.
pub const ACL_BYTES_MAX: u64 = 1024 * 1024;
const USERS_MAX: usize = 10_000;
const LINE_BYTES_MAX: usize = 64 * 1024;
