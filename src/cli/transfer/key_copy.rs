//! A key on its way from a source to a target, as the commands that create it.

use std::io;

use super::argument_list::{ArgumentList, Arguments, frame, framed_bytes};
use super::scope::Key;

/// The sizes up to which a ring takes values.
#[derive(Debug, Clone, Copy)]
pub(super) struct SizeLimits {
    pub(super) string: usize,
    pub(super) collection: usize,
}

impl SizeLimits {
    pub(super) const fn equal(bytes: usize) -> Self {
        Self {
            string: bytes,
            collection: bytes,
        }
    }

    /// The limit of a value that this command writes.
    pub(super) const fn of(self, verb: Verb) -> usize {
        match verb {
            // A longer string than one argument holds is written in parts.
            Verb::Set if self.string > self.collection => self.string,
            // Its groups may make a stream grow further. The node refuses what does not fit.
            Verb::AddEntry => self.collection.saturating_mul(2),
            _ => self.collection,
        }
    }
}

/// What a source has found.
pub(super) enum Scanned {
    Copy(KeyCopy),
    /// An entry of `QUORATE FETCH`. A copy would miss its invalidations, and its application computes it again.
    Computed(Key),
    /// Something other than one key was left out: what, and why.
    Unread(String),
    /// A place that could not be searched, and may be empty: which, and why.
    Unsearched(String),
    Skipped {
        database: u32,
        key: Vec<u8>,
        reason: String,
    },
}

impl Scanned {
    /// The key, if it is about one with a value to copy.
    pub(super) fn key(&self) -> Option<Key> {
        match self {
            Self::Copy(KeyCopy { database, key, .. }) | Self::Skipped { database, key, .. } => {
                Some(Key::new(*database, key))
            }
            Self::Computed(_) | Self::Unread(_) | Self::Unsearched(_) => None,
        }
    }
}

/// Takes what a source finds.
pub(super) type Visit<'a> = dyn FnMut(Scanned) -> anyhow::Result<()> + 'a;

/// A key, and the commands that replace whatever a server has under its name.
pub(super) struct KeyCopy {
    pub(super) database: u32,
    pub(super) key: Vec<u8>,
    /// Unix time in milliseconds.
    pub(super) expires_at: Option<u64>,
    /// In the order of their verbs.
    commands: Vec<(Verb, ArgumentList)>,
}

impl KeyCopy {
    pub(super) fn new(database: u32, key: &[u8]) -> Self {
        Self {
            database,
            key: key.to_vec(),
            expires_at: None,
            commands: Vec::new(),
        }
    }

    /// The copy of a key that does not exist.
    pub(super) fn deleted(database: u32, key: &[u8]) -> Self {
        let mut copy = Self::new(database, key);
        copy.push(Verb::Delete, &[]);
        copy
    }

    /// Adds a command with these arguments after the key.
    pub(super) fn push(&mut self, verb: Verb, args: &[&[u8]]) {
        let place = self.place_of(verb).unwrap_or_else(|place| {
            self.commands.insert(place, (verb, ArgumentList::default()));
            place
        });
        self.commands[place].1.push(args);
    }

    /// Removes the commands of one kind, and returns them.
    pub(super) fn take(&mut self, verb: Verb) -> ArgumentList {
        let taken = self.place_of(verb).map(|place| self.commands.remove(place));
        taken.map_or_default(|(_, list)| list)
    }

    pub(super) fn has(&self, verb: Verb) -> bool {
        self.place_of(verb).is_ok()
    }

    /// All commands, in the order in which they have to run.
    pub(super) fn commands(&self) -> impl Iterator<Item = io::Result<(Verb, Arguments<'_>)>> {
        let lists = self.commands.iter();
        lists.flat_map(|(verb, list)| list.iter().map(|arguments| Ok((*verb, arguments?))))
    }

    pub(super) fn commands_of(
        &self,
        verb: Verb,
    ) -> impl Iterator<Item = io::Result<Arguments<'_>>> {
        let places = self.place_of(verb).into_iter();
        places.flat_map(|place| self.commands[place].1.iter())
    }

    /// Encodes one of the key's commands as RESP.
    pub(super) fn encode(&self, verb: Verb, arguments: &Arguments<'_>) -> Vec<u8> {
        let mut words = Vec::from_iter(verb.name().split(' ').map(str::as_bytes));
        words.push(&self.key);
        let mut command = format!("*{}\r\n", arguments.count + words.len()).into_bytes();
        command.reserve_exact(framed_bytes(&words) + arguments.encoded.len());
        frame(&words, &mut command);
        command.extend_from_slice(&arguments.encoded);
        command
    }

    /// Encodes a `SET` whose value has more than `bytes_max` as one of its beginning, and a `SETRANGE` for each further part.
    /// `None`: it is another command.
    pub(super) fn encode_in_parts<'a>(
        &'a self,
        verb: Verb,
        arguments: &'a Arguments<'_>,
        bytes_max: usize,
    ) -> Option<impl Iterator<Item = Vec<u8>>> {
        let mut words = (verb == Verb::Set).then(|| arguments.words())?;
        let value = words
            .next()
            .filter(|value| value.len() > bytes_max.max(BATCH_BYTES))?;
        let options = Vec::from_iter(words);
        let parts = value.chunks(BATCH_BYTES).zip((0..).step_by(BATCH_BYTES));
        Some(parts.map(move |(part, offset)| match offset {
            0_usize => encoded(&[&[b"SET", &self.key[..], part], &options[..]].concat()),
            _ => encoded(&[b"SETRANGE", &self.key, offset.to_string().as_bytes(), part]),
        }))
    }

    /// Adds a string, or one of its siblings. The expiry must be known by now.
    pub(super) fn set(&mut self, value: &[u8]) {
        match self.expires_at {
            Some(at) => self.push(Verb::Set, &[value, b"PXAT", at.to_string().as_bytes()]),
            None => self.push(Verb::Set, &[value]),
        }
    }

    /// Adds elements to a collection, in commands of limited size. A name comes before its value or score.
    pub(super) fn add<'a>(&mut self, verb: Verb, elements: impl Iterator<Item = &'a [Vec<u8>]>) {
        let mut words = Vec::<&'a [u8]>::new();
        let mut bytes = 0;
        for element in elements {
            if bytes >= PAGE_BYTES || words.len() >= PAGE_ITEMS_MAX {
                self.push(verb, &std::mem::take(&mut words));
                bytes = 0;
            }
            bytes += element.iter().map(Vec::len).sum::<usize>();
            if verb == Verb::AddScores {
                words.extend(element.iter().rev().map(Vec::as_slice));
            } else {
                words.extend(element.iter().map(Vec::as_slice));
            }
        }
        if !words.is_empty() {
            self.push(verb, &words);
        }
    }

    pub(super) fn expire_field(&mut self, name: &[u8], at: u64) {
        let at = at.to_string();
        self.push(Verb::ExpireFields, &[at.as_bytes(), b"FIELDS", b"1", name]);
    }

    /// Completes the commands. `None`: there was no value.
    pub(super) fn finish(mut self) -> Option<Scanned> {
        if self.commands.first()?.0 != Verb::Set {
            self.push(Verb::Delete, &[]);
            if let Some(at) = self.expires_at {
                self.push(Verb::Expire, &[at.to_string().as_bytes()]);
            }
        }
        Some(Scanned::Copy(self))
    }

    pub(super) fn too_large(self, bytes_max: usize) -> Scanned {
        self.skipped(format!(
            "the value is larger than the node's limit of {bytes_max} bytes (max_value_bytes, or limited by max_memory)"
        ))
    }

    pub(super) fn of_other_type(self, name: &str) -> Scanned {
        self.skipped(format!("the type {name} is not supported"))
    }

    pub(super) fn bytes(&self) -> usize {
        let arguments = self.commands.iter().map(|(_, list)| list.bytes());
        self.key.len() + arguments.sum::<usize>()
    }

    pub(super) fn skipped(self, reason: String) -> Scanned {
        Scanned::Skipped {
            database: self.database,
            key: self.key,
            reason,
        }
    }

    fn place_of(&self, verb: Verb) -> Result<usize, usize> {
        self.commands.binary_search_by_key(&verb, |(own, _)| *own)
    }
}

/// How many items to ask for, so that a page has about [`PAGE_BYTES`].
pub(super) struct PageLength(usize);

impl Default for PageLength {
    /// Few, because the size of the items is not known yet.
    fn default() -> Self {
        Self(8)
    }
}

impl PageLength {
    pub(super) const fn items(&self) -> usize {
        self.0
    }

    /// A request for so many items has returned so many bytes.
    pub(super) fn on_page(&mut self, items: usize, bytes: usize) {
        let fitting = items.saturating_mul(PAGE_BYTES) / bytes.max(1);
        self.0 = fitting.clamp(1, PAGE_ITEMS_MAX.min(items * 8));
    }
}

/// The commands that create keys, in the order in which one key needs them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verb {
    Delete,
    Set,
    SetFields,
    AddMembers,
    AddScores,
    Push,
    AddEntry,
    AddGroup,
    AddConsumer,
    Claim,
    DeleteEntry,
    TrimEntries,
    SetLastId,
    ExpireFields,
    Expire,
}

impl Verb {
    pub(super) const ALL: [Self; 15] = [
        Self::Delete,
        Self::Set,
        Self::SetFields,
        Self::AddMembers,
        Self::AddScores,
        Self::Push,
        Self::AddEntry,
        Self::AddGroup,
        Self::AddConsumer,
        Self::Claim,
        Self::DeleteEntry,
        Self::TrimEntries,
        Self::SetLastId,
        Self::ExpireFields,
        Self::Expire,
    ];

    pub(super) fn parse(name: &[u8]) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find(|verb| verb.name().as_bytes() == name)
    }

    /// How many words one element of the verb's collection has.
    pub(super) const fn width(self) -> usize {
        if matches!(self, Self::SetFields | Self::AddScores) {
            2
        } else {
            1
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Delete => "DEL",
            Self::Set => "SET",
            Self::SetFields => "HSET",
            Self::AddMembers => "SADD",
            Self::AddScores => "ZADD",
            Self::Push => "RPUSH",
            Self::AddEntry => "XADD",
            Self::AddGroup => "XGROUP CREATE",
            Self::AddConsumer => "XGROUP CREATECONSUMER",
            Self::Claim => "XCLAIM",
            Self::DeleteEntry => "XDEL",
            Self::TrimEntries => "XTRIM",
            Self::SetLastId => "XSETID",
            Self::ExpireFields => "HPEXPIREAT",
            Self::Expire => "PEXPIREAT",
        }
    }
}

/// A command as RESP.
pub(super) fn encoded(words: &[&[u8]]) -> Vec<u8> {
    let mut command = format!("*{}\r\n", words.len()).into_bytes();
    command.reserve_exact(framed_bytes(words));
    frame(words, &mut command);
    command
}

/// A batch ends with this many keys, or with [`BATCH_BYTES`].
pub(super) const BATCH_KEYS: usize = 1000;
pub(super) const BATCH_BYTES: usize = 1 << 20;
/// The number of databases that Quorate has.
pub(super) const DATABASES: u32 = 16;
/// The intended size of a page of a collection, and of a command.
pub(super) const PAGE_BYTES: usize = 256 << 10;
/// Even, so that pairs stay together.
pub(super) const PAGE_ITEMS_MAX: usize = 16_384;
