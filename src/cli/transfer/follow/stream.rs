//! Splits a primary's stream into commands and transactions.

use std::io::{self, BufRead, BufReader, Read};

/// A command of the stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StreamWrite {
    pub(super) database: u32,
    pub(super) words: Vec<Vec<u8>>,
    /// Whether the command was too long to be held, so that `words` has only its first words.
    pub(super) is_cut: bool,
    /// The offset in the stream after the command.
    pub(super) end: u64,
}

impl StreamWrite {
    pub(super) fn word(&self, place: usize) -> &[u8] {
        self.words.get(place).map_or(&[], Vec::as_slice)
    }

    pub(super) fn is(&self, name: &str) -> bool {
        self.word(0).eq_ignore_ascii_case(name.as_bytes())
    }

    pub(super) fn bytes(&self) -> usize {
        self.words.iter().map(|word| word.len() + WORD_BYTES).sum()
    }

    /// A command in database 2.
    #[cfg(test)]
    pub(super) fn of(command: &str) -> Self {
        Self {
            database: 2,
            words: command.split(' ').map(Vec::from).collect(),
            is_cut: false,
            end: 0,
        }
    }
}

/// Reads a stream.
pub(super) struct StreamCommands<R> {
    input: BufReader<R>,
    offset: u64,
    database: u32,
    is_in_transaction: bool,
}

impl<R: Read> StreamCommands<R> {
    /// For a stream that begins after this offset, in this database.
    pub(super) fn new(input: R, offset: u64, database: u32) -> Self {
        Self {
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            offset,
            database,
            is_in_transaction: false,
        }
    }

    /// Whether bytes were read ahead.
    pub(super) fn has_input(&self) -> bool {
        !self.input.buffer().is_empty()
    }

    /// The offset after the last command that was returned.
    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    /// The next write, or the writes of the next transaction. A long transaction comes in parts. It is empty for a command
    /// that changes no data.
    pub(super) fn next_group(&mut self) -> io::Result<Vec<StreamWrite>> {
        let mut group = Vec::new();
        let mut bytes = 0;
        loop {
            let write = self.command()?;
            if write.is("SELECT") {
                self.database = number(write.word(1))?;
            } else if write.is("MULTI") || write.is("EXEC") {
                self.is_in_transaction = write.is("MULTI");
            } else if !WITHOUT_EFFECT.iter().any(|name| write.is(name)) {
                bytes += write.bytes();
                group.push(write);
            }
            if !self.is_in_transaction
                || group.len() >= GROUP_COMMANDS_MAX
                || bytes >= GROUP_BYTES_MAX
            {
                return Ok(group);
            }
        }
    }

    fn command(&mut self) -> io::Result<StreamWrite> {
        let count = self.length(b'*')?;
        let mut words = Vec::new();
        let mut room = COMMAND_BYTES_MAX;
        for _ in 0..count {
            let length = self.length(b'$')?;
            room = room.saturating_sub(length.saturating_add(WORD_BYTES));
            let mut skipped = 2;
            if room > 0 {
                self.input.read_exact(words.push_mut(vec![0; length]))?;
            } else {
                skipped += length as u64;
            }
            if io::copy(&mut (&mut self.input).take(skipped), &mut io::sink())? < skipped {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.offset += length as u64 + 2;
        }
        Ok(StreamWrite {
            database: self.database,
            words,
            is_cut: room == 0,
            end: self.offset,
        })
    }

    fn length(&mut self, kind: u8) -> io::Result<usize> {
        let mut line = Vec::new();
        self.offset += (&mut self.input)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)? as u64;
        match line
            .strip_suffix(b"\r\n")
            .and_then(|line| line.strip_prefix(&[kind]))
        {
            Some(digits) => Ok(number(digits)? as usize),
            None if (line.len() as u64) < LINE_BYTES_MAX && !line.ends_with(b"\n") => {
                Err(io::ErrorKind::UnexpectedEof.into())
            }
            None => Err(malformed()),
        }
    }
}

fn number(digits: &[u8]) -> io::Result<u32> {
    str::from_utf8(digits)
        .ok()
        .and_then(|digits| digits.parse().ok())
        .ok_or_else(malformed)
}

fn malformed() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the source's stream of writes is malformed",
    )
}

const WITHOUT_EFFECT: [&str; 5] = ["PING", "REPLCONF", "PUBLISH", "SPUBLISH", "SCRIPT"];
const COMMAND_BYTES_MAX: usize = 64 << 20;
/// The memory of a word besides its bytes.
const WORD_BYTES: usize = 32;
const GROUP_COMMANDS_MAX: usize = 10_000;
const GROUP_BYTES_MAX: usize = 8 << 20;
const BUFFER_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: u64 = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::transfer::key_copy::encoded;

    fn stream(commands: &str) -> Vec<u8> {
        let encode =
            |command: &str| encoded(&Vec::from_iter(command.split(' ').map(str::as_bytes)));
        commands.split(';').flat_map(encode).collect()
    }

    #[test]
    fn a_transaction_is_one_group_and_offsets_count_every_byte() {
        let input = stream("PING;MULTI;SELECT 3;INCR a;PUBLISH c m;DEL b;EXEC;SET c 1");
        let mut commands = StreamCommands::new(&input[..], 100, 0);
        assert_eq!(commands.next_group().unwrap(), []);
        let group = commands.next_group().unwrap();
        assert_eq!(
            Vec::from_iter(group.iter().map(|write| (write.database, write.word(1)))),
            [(3, &b"a"[..]), (3, b"b")]
        );
        assert_eq!(
            commands.next_group().unwrap()[0].end,
            100 + input.len() as u64
        );
    }

    #[test]
    fn a_stream_that_ends_anywhere_yields_no_part_of_a_transaction() {
        let input = stream("MULTI;INCR a;SET b value;EXEC");
        for length in 0..input.len() {
            let error = StreamCommands::new(&input[..length], 0, 0)
                .next_group()
                .unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{length}");
        }
    }
}
