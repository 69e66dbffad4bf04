//! The format of an export: RESP commands between a header with the version and a trailer with a checksum.
//! docs/design/formats.md describes it, and later releases must keep reading it.

use std::io::{BufRead, Write};
use std::str::FromStr;

use anyhow::ensure;
use xxhash_rust::xxh3::Xxh3;

use super::input::{CheckedInput, Checksum, NAME_BYTES_MAX, damaged};
use crate::cli::transfer::key_copy::{KeyCopy, Scanned, SizeLimits, Verb, Visit, encoded};

pub(in crate::cli::transfer) struct ExportWriter<W> {
    file: W,
    checksum: Xxh3,
    database: Option<u32>,
}

impl<W: Write> ExportWriter<W> {
    pub(in crate::cli::transfer) fn new(file: W) -> anyhow::Result<Self> {
        let mut writer = Self {
            file,
            checksum: Xxh3::new(),
            database: None,
        };
        writer.write(&encoded(&[
            b"ECHO",
            format!("{HEADER}{VERSION}").as_bytes(),
        ]))?;
        Ok(writer)
    }

    pub(in crate::cli::transfer) fn add(&mut self, copy: &KeyCopy) -> anyhow::Result<()> {
        if self.database.replace(copy.database) != Some(copy.database) {
            self.write(&encoded(&[b"SELECT", copy.database.to_string().as_bytes()]))?;
        }
        for command in copy.commands() {
            let (verb, arguments) = command?;
            self.write(&copy.encode(verb, &arguments))?;
        }
        Ok(())
    }

    pub(in crate::cli::transfer) fn finish(mut self) -> anyhow::Result<W> {
        let trailer = trailer(self.checksum.digest());
        self.write(&encoded(&[b"ECHO", trailer.as_bytes()]))?;
        Ok(self.file)
    }

    fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.checksum.update(bytes);
        Ok(self.file.write_all(bytes)?)
    }
}

/// Visits the keys of an export. A value is skipped as soon as its declared lengths exceed the limit.
pub(super) fn read(
    input: &mut dyn BufRead,
    limits: SizeLimits,
    visit: &mut Visit<'_>,
) -> anyhow::Result<()> {
    let mut words = Words(CheckedInput::new(input, Xxh3::new()));
    let (_, _, header) = words.command()?;
    let version: u32 = number(header.strip_prefix(HEADER.as_bytes()).unwrap_or_default())?;
    ensure!(
        version == VERSION,
        "the export has format {version}, but this release reads only format {VERSION}"
    );
    let mut database = 0;
    let mut current = None::<PartialKey>;
    loop {
        let checksum = words.0.checksum.digest();
        let (count, name, key) = words.command()?;
        let verb = match (&name[..], count) {
            (b"ECHO", 0) if key == trailer(checksum).as_bytes() && words.0.rest()?.is_empty() => {
                return current.map_or(Ok(()), |last| visit(last.finish()));
            }
            (b"ECHO", _) => return Err(damaged("its checksum is wrong")),
            (b"SELECT", 0) => {
                database = number(&key)?;
                continue;
            }
            (b"DEL", 1..) => None,
            _ => Verb::parse(&name),
        };
        let verb = verb.ok_or_else(malformed)?;
        let is_complete = |PartialKey { copy, .. }: &mut PartialKey| {
            verb == Verb::Delete || copy.key != key || copy.database != database
        };
        if let Some(complete) = current.take_if(is_complete) {
            visit(complete.finish())?;
        }
        let partial = current.get_or_insert_with(|| PartialKey {
            copy: KeyCopy::new(database, &key),
            bytes_max: limits.of(verb),
            room: Some(limits.of(verb)),
        });
        if verb == Verb::AddEntry && !partial.copy.has(verb) {
            partial.room = partial.room.map(|_| limits.of(verb));
        }
        partial.read_command(verb, count, &mut words)?;
    }
}

/// A key whose commands are being read.
struct PartialKey {
    copy: KeyCopy,
    bytes_max: usize,
    /// How many more bytes the key's value may have. `None`: the value is too large.
    room: Option<usize>,
}

impl PartialKey {
    fn read_command(
        &mut self,
        verb: Verb,
        count: usize,
        words: &mut Words<'_>,
    ) -> anyhow::Result<()> {
        let mut args = Vec::new();
        for place in 0..count {
            let length = words.length(b'$')?;
            // At least so much is stored. Scores and times are not stored as text.
            let stored = match (verb, place) {
                (Verb::Set, 0) => length,
                (Verb::SetFields | Verb::AddMembers | Verb::Push, _) => length + 1,
                (Verb::AddScores, _) if place % 2 == 1 => length + 1,
                (Verb::ExpireFields, 3)
                | (Verb::AddGroup, 0)
                | (Verb::AddConsumer | Verb::Claim, 0 | 1) => length,
                (Verb::AddEntry, 1..) => length + 1,
                _ if length > NUMBER_BYTES_MAX => return Err(malformed()),
                (
                    Verb::AddScores
                    | Verb::ExpireFields
                    | Verb::AddEntry
                    | Verb::AddGroup
                    | Verb::AddConsumer,
                    _,
                ) => 1,
                (Verb::Claim | Verb::DeleteEntry | Verb::TrimEntries | Verb::SetLastId, _) => 1,
                _ => 0,
            };
            self.room = self.room.and_then(|room| room.checked_sub(stored));
            if self.room.is_some() {
                args.push(words.word(length)?);
            } else {
                words.0.skip(length as u64 + 2)?;
            }
        }
        if self.room.is_none() {
            self.copy = KeyCopy::new(self.copy.database, &self.copy.key);
            return Ok(());
        }
        let args = Vec::from_iter(args.iter().map(Vec::as_slice));
        match (verb, &args[..]) {
            (Verb::Expire, [at]) | (Verb::Set, [_, b"PXAT", at]) => {
                self.copy.expires_at = Some(number(at)?);
            }
            (Verb::Expire, _) | (Verb::Set, [] | [_, _, ..]) => return Err(malformed()),
            _ => {}
        }
        self.copy.push(verb, &args);
        Ok(())
    }

    fn finish(self) -> Scanned {
        match self.room {
            Some(_) => Scanned::Copy(self.copy),
            None => self.copy.too_large(self.bytes_max),
        }
    }
}

/// The words of RESP arrays.
struct Words<'a>(CheckedInput<'a, Xxh3>);

impl Words<'_> {
    /// Reads the name of a command with its subcommand if it has one, and its first argument. Before them, returns how many words follow.
    fn command(&mut self) -> anyhow::Result<(usize, Vec<u8>, Vec<u8>)> {
        let count = self.length(b'*')?;
        if !(2..=WORDS_MAX).contains(&count) {
            return Err(malformed());
        }
        let name = self.name()?;
        let first = self.name()?;
        if name == b"XGROUP" && count > 2 {
            return Ok((count - 3, [&name[..], b" ", &first].concat(), self.name()?));
        }
        Ok((count - 2, name, first))
    }

    fn name(&mut self) -> anyhow::Result<Vec<u8>> {
        match self.length(b'$')? {
            length @ ..=NAME_BYTES_MAX => self.word(length),
            _ => Err(malformed()),
        }
    }

    fn word(&mut self, length: usize) -> anyhow::Result<Vec<u8>> {
        let word = self.0.bytes(length as u64)?;
        match &self.0.array()? {
            b"\r\n" => Ok(word),
            _ => Err(malformed()),
        }
    }

    fn length(&mut self, marker: u8) -> anyhow::Result<usize> {
        let line = self.0.line()?;
        if line.is_empty() {
            return Err(damaged("its checksum is missing"));
        }
        let digits = line
            .strip_prefix(&[marker])
            .and_then(|rest| rest.strip_suffix(b"\r\n"));
        Ok(number::<u32>(digits.unwrap_or_default())? as usize)
    }
}

impl Checksum for Xxh3 {
    fn add(&mut self, bytes: &[u8]) {
        self.update(bytes);
    }
}

fn trailer(checksum: u64) -> String {
    format!("{HEADER}end {checksum:016x}")
}

fn number<T: FromStr>(digits: &[u8]) -> anyhow::Result<T> {
    str::from_utf8(digits)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(malformed)
}

fn malformed() -> anyhow::Error {
    damaged("it has a command that `quorate export` does not write")
}

const HEADER: &str = "quorate-export ";
const VERSION: u32 = 1;
/// The longest score has about 330 digits.
const NUMBER_BYTES_MAX: usize = 512;
const WORDS_MAX: usize = 1 << 20;
