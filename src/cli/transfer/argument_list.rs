//! The arguments of any number of commands, in bounded memory: a long list goes to a temporary file.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;

/// Lists of words, in the order in which they were added.
#[derive(Default)]
pub(super) struct ArgumentList {
    /// The earlier lists, and their size. Each has a [`HEADER_BYTES`] header with the number of its words and bytes.
    file: Option<File>,
    file_bytes: usize,
    /// The later ones, in the same form.
    tail: Vec<u8>,
    /// Without a writable `TMPDIR`, everything stays in memory.
    lacks_room: bool,
}

/// The words of one command after its key. A long key is not held once for each of many commands.
pub(super) struct Arguments<'a> {
    pub(super) count: usize,
    /// As bulk strings of RESP.
    pub(super) encoded: Cow<'a, [u8]>,
}

impl ArgumentList {
    pub(super) fn push(&mut self, words: &[&[u8]]) {
        if self.tail.len() >= TAIL_BYTES_MAX && !self.lacks_room {
            self.lacks_room = self.move_tail().is_err();
        }
        let bytes = framed_bytes(words);
        self.tail.reserve(HEADER_BYTES + bytes);
        for number in [words.len(), bytes] {
            self.tail.extend((number as u64).to_le_bytes());
        }
        frame(words, &mut self.tail);
    }

    /// A lower bound of the size of the commands.
    pub(super) const fn bytes(&self) -> usize {
        self.file_bytes + self.tail.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = io::Result<Arguments<'_>>> {
        let mut stored = self.file.as_ref().map(|file| {
            let part = FilePart { file, offset: 0 }.take(self.file_bytes as u64);
            BufReader::with_capacity(READ_BYTES, part)
        });
        let mut tail = &self.tail[..];
        let from_file = std::iter::from_fn(move || read_next(stored.as_mut()?).transpose());
        from_file.chain(std::iter::from_fn(move || {
            let (header, rest) = tail.split_first_chunk()?;
            let [count, bytes] = lengths(header);
            let encoded;
            (encoded, tail) = rest.split_at(bytes);
            let encoded = Cow::Borrowed(encoded);
            Some(Ok(Arguments { count, encoded }))
        }))
    }

    fn move_tail(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile()?),
        };
        file.write_all_at(&self.tail, self.file_bytes as u64)?;
        self.file_bytes += self.tail.len();
        self.tail.clear();
        Ok(())
    }
}

impl Arguments<'_> {
    pub(super) fn words(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || {
            let digits = rest.get(1..)?.iter().take_while(|byte| **byte != b'\r');
            let (places, length) = digits.fold((0, 0), |(places, length), digit| {
                (places + 1, length * 10 + usize::from(digit - b'0'))
            });
            let (word, after) = rest[places + "$\r\n".len()..].split_at(length);
            rest = &after["\r\n".len()..];
            Some(word)
        })
    }
}

/// Reads a file without moving its position, so that there can be several readers.
struct FilePart<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for FilePart<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

fn read_next<'a>(input: &mut impl BufRead) -> io::Result<Option<Arguments<'a>>> {
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut header = [0; HEADER_BYTES];
    input.read_exact(&mut header)?;
    let [count, bytes] = lengths(&header);
    let mut encoded = vec![0; bytes];
    input.read_exact(&mut encoded)?;
    let encoded = Cow::Owned(encoded);
    Ok(Some(Arguments { count, encoded }))
}

fn lengths(header: &[u8; HEADER_BYTES]) -> [usize; 2] {
    let (numbers, _) = header.as_chunks();
    [0, 1].map(|place| {
        usize::try_from(u64::from_le_bytes(numbers[place])).expect("it was written from a usize")
    })
}

/// Appends words as bulk strings.
pub(super) fn frame(words: &[&[u8]], command: &mut Vec<u8>) {
    for word in words {
        write!(command, "${}\r\n", word.len()).expect("a vector grows");
        command.extend_from_slice(word);
        command.extend_from_slice(b"\r\n");
    }
}

/// How many bytes [`frame`] appends.
pub(super) fn framed_bytes(words: &[&[u8]]) -> usize {
    let overhead = |length: usize| length.max(1).ilog10() as usize + "$0\r\n\r\n".len();
    let each = words.iter().map(|word| overhead(word.len()) + word.len());
    each.sum()
}

const HEADER_BYTES: usize = 16;
const TAIL_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_keeps_its_order_and_little_memory() {
        for lacks_room in [false, true] {
            let mut list = ArgumentList {
                lacks_room,
                ..ArgumentList::default()
            };
            let words = |number: usize| [number.to_string(), String::new(), "$\r\n".repeat(number)];
            for number in 0..2_000 {
                list.push(&words(number).each_ref().map(String::as_bytes));
            }
            assert_eq!(list.tail.len() < 2 * TAIL_BYTES_MAX, !lacks_room);
            assert_eq!(list.iter().count(), 2_000);
            for (number, arguments) in list.iter().enumerate() {
                let arguments = arguments.unwrap();
                assert_eq!(arguments.count, 3);
                assert!(
                    arguments
                        .words()
                        .eq(words(number).iter().map(String::as_bytes))
                );
            }
        }
    }
}
