//! Reads recorded requests as a stream: one key per line, or CSV of Twitter's cache-trace, both
//! uncompressed or zstd.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::args::{TTL_SECONDS_MAX, VALUE_BYTES_MAX};
use quorate_core::model::{KEY_BYTES_MAX, KeyError, check_key};
use quorate_core::text::{FileError, is_comment, other_format, without_bom};

/// Why a trace cannot be read.
#[derive(Debug, Error)]
pub(super) enum TraceError {
    #[error("cannot open the trace {}: {source}", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("cannot read the trace {} after line {line}: {source}", path.display())]
    Read {
        path: PathBuf,
        line: u64,
        source: io::Error,
    },
    #[error("trace {} line {line}: {problem}", path.display())]
    Line {
        path: PathBuf,
        line: u64,
        problem: LineError,
    },
}

/// What is wrong with a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum LineError {
    #[error("{0}")]
    Key(#[from] KeyError),
    #[error("longer than {LINE_BYTES_MAX} bytes")]
    TooLong,
    #[error("not the 7 fields timestamp,key,key_size,value_size,client_id,op,ttl")]
    Fields,
    #[error("{field} is not a number or out of range")]
    Number { field: &'static str },
    #[error(
        "unknown operation (supported: get, gets, set, add, replace, cas, append, prepend, incr, decr, delete)"
    )]
    Operation,
    #[error(
        "this looks like {0}; a trace has one key on each line, or the fields timestamp,key,key_size,value_size,client_id,op,ttl"
    )]
    Format(&'static str),
}

/// One recorded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    pub(super) key: &'a [u8],
    pub(super) op: Op,
    /// The size of the key's value, if recorded.
    pub(super) value_size: Option<u32>,
    /// Seconds until the key's value expires, if recorded.
    pub(super) ttl: Option<u32>,
}

/// What a recorded request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    /// A read, followed by a write after a miss.
    Read,
    /// A write. All kinds are sent as `SET`, because only the load on the cache matters.
    Write,
    /// A delete.
    Delete,
}

/// A trace, read line by line.
pub(super) struct Trace {
    path: PathBuf,
    input: Box<dyn BufRead + Send>,
    format: Option<Format>,
    line: Vec<u8>,
    line_number: u64,
}

impl Trace {
    pub(super) fn open(path: &Path) -> Result<Self, TraceError> {
        let opened = File::open(path).and_then(|file| {
            let mut file = BufReader::with_capacity(READ_BYTES, file);
            let is_zstd = file.fill_buf()?.starts_with(&ZSTD_MAGIC);
            let mut input: Box<dyn BufRead + Send> = if is_zstd {
                let frames = zstd::stream::read::Decoder::with_buffer(file)?;
                Box::new(BufReader::with_capacity(READ_BYTES, frames))
            } else {
                Box::new(file)
            };
            if let Some(format) = other_format(input.fill_buf()?) {
                return Err(io::Error::other(FileError::Format(format)));
            }
            Ok(input)
        });
        match opened {
            Ok(input) => Ok(Self {
                path: path.to_owned(),
                input,
                format: None,
                line: Vec::new(),
                line_number: 0,
            }),
            Err(source) => Err(TraceError::Open {
                path: path.to_owned(),
                source,
            }),
        }
    }

    /// The next request; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<Entry<'_>>, TraceError> {
        let format = loop {
            if !self.read_line()? {
                return Ok(None);
            }
            if self.line.len() > LINE_BYTES_MAX {
                return Err(self.error(LineError::TooLong));
            }
            let line = trimmed(&self.line);
            // Spreadsheets save an empty row as its separators.
            if is_comment(line) || line.iter().all(|byte| SEPARATORS.contains(byte)) {
                continue;
            }
            // A broken row of a table is an error and not a key. But a table may follow a title, so any line may reveal one.
            let format = match self.format {
                Some(format @ Format::Csv(_)) => format,
                Some(Format::Keys) if self.line_number > TITLE_LINES_MAX => Format::Keys,
                known => match Format::of(line).map_err(|problem| self.error(problem))? {
                    Format::Csv(_) if known.is_some() => {
                        return Err(self.error(LineError::Format(
                            "a table below a title, which must begin with `# `",
                        )));
                    }
                    format => format,
                },
            };
            let is_first = self.format.replace(format).is_none();
            if !(is_first && format.is_header(line)) {
                break format;
            }
        };
        let parsed = match format {
            Format::Keys => plain(trimmed(&self.line)),
            Format::Csv(separator) => row(trimmed(&self.line), separator),
        };
        parsed.map(Some).map_err(|problem| self.error(problem))
    }

    fn error(&self, problem: LineError) -> TraceError {
        TraceError::Line {
            path: self.path.clone(),
            line: self.line_number,
            problem,
        }
    }

    fn read_line(&mut self) -> Result<bool, TraceError> {
        self.line.clear();
        // One byte more than the limit is enough to see that a line is too long.
        let limit = LINE_BYTES_MAX as u64 + 1;
        match (&mut self.input)
            .take(limit)
            .read_until(b'\n', &mut self.line)
        {
            Ok(0) => Ok(false),
            Ok(_) => {
                self.line_number += 1;
                Ok(true)
            }
            Err(source) => Err(TraceError::Read {
                path: self.path.clone(),
                line: self.line_number,
                source,
            }),
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Format {
    Keys,
    /// CSV with the given separator.
    Csv(u8),
}

impl Format {
    fn of(line: &[u8]) -> Result<Self, LineError> {
        let has = |part: &[u8]| memchr::memmem::find(line, part).is_some();
        let other = match line {
            [b'0'..=b'9', .., b'"'] if has(b"] \"") => "the output of MONITOR",
            [b'{' | b'['] | [b'{' | b'[', b'"' | b'{', ..] => "JSON",
            [b'*', b'0'..=b'9'] => "the Redis protocol",
            _ if has(b"\r") => "text whose lines end in a carriage return alone",
            _ if let Some(separator) = SEPARATORS
                .into_iter()
                .find(|separator| fields(line, *separator).count() >= CSV_FIELDS) =>
            {
                return Ok(Self::Csv(separator));
            }
            _ if SEPARATORS.iter().any(|separator| {
                line.contains(separator)
                    && fields(line, *separator)
                        .any(|field| is_key_title(field) || operation(field).is_ok())
            }) =>
            {
                "a table with other columns"
            }
            _ => return Ok(Self::Keys),
        };
        Err(LineError::Format(other))
    }

    /// A header must have the key in its place. With other columns it is read as a row, and refused.
    fn is_header(self, line: &[u8]) -> bool {
        match self {
            Self::Keys => is_key_title(line),
            Self::Csv(separator) => {
                !line.iter().any(u8::is_ascii_digit)
                    && fields(line, separator)
                        .nth(1)
                        .is_some_and(|title| title.to_ascii_lowercase().ends_with(b"key"))
            }
        }
    }
}

fn is_key_title(text: &[u8]) -> bool {
    text.eq_ignore_ascii_case(b"key") || text.eq_ignore_ascii_case(b"keys")
}

fn fields(line: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    line.split(move |byte| *byte == separator).map(bare)
}

/// A field without the spaces and quotes around it.
fn bare(field: &[u8]) -> &[u8] {
    match field.trim_ascii() {
        [b'"', inside @ .., b'"'] | inside => inside,
    }
}

fn plain(line: &[u8]) -> Result<Entry<'_>, LineError> {
    check_key(line)?;
    Ok(Entry {
        key: line,
        op: Op::Read,
        value_size: None,
        ttl: None,
    })
}

/// Parses `timestamp,key,key_size,value_size,client_id,op,ttl`; the key may contain commas.
fn row(line: &[u8], separator: u8) -> Result<Entry<'_>, LineError> {
    let mut from_end = line.rsplitn(CSV_FIELDS - 1, |byte| *byte == separator);
    let mut field = || from_end.next().ok_or(LineError::Fields);
    let ttl = field()?;
    let op = field()?;
    let _client = field()?;
    let value_size = field()?;
    let _key_size = field()?;
    let front = field()?;
    let comma = front
        .iter()
        .position(|byte| *byte == separator)
        .ok_or(LineError::Fields)?;
    let timestamp = &front[..comma];
    let key = bare(&front[comma + 1..]);
    check_key(key)?;
    number(timestamp, "timestamp", u64::from(u32::MAX))?;
    let ttl = number(ttl, "ttl", TTL_SECONDS_MAX)?;
    Ok(Entry {
        key,
        op: operation(op)?,
        value_size: Some(number(value_size, "value_size", VALUE_BYTES_MAX)?),
        ttl: (ttl > 0).then_some(ttl),
    })
}

fn operation(text: &[u8]) -> Result<Op, LineError> {
    match bare(text).to_ascii_lowercase().as_slice() {
        b"get" | b"gets" => Ok(Op::Read),
        b"set" | b"add" | b"replace" | b"cas" | b"append" | b"prepend" | b"incr" | b"decr" => {
            Ok(Op::Write)
        }
        b"delete" | b"del" => Ok(Op::Delete),
        _ => Err(LineError::Operation),
    }
}

fn number(text: &[u8], field: &'static str, max: u64) -> Result<u32, LineError> {
    std::str::from_utf8(bare(text))
        .ok()
        .and_then(|text| text.parse::<u32>().ok())
        .filter(|number| u64::from(*number) <= max)
        .ok_or(LineError::Number { field })
}

fn trimmed(line: &[u8]) -> &[u8] {
    without_bom(line).trim_ascii()
}

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

const READ_BYTES: usize = 64 * 1024;

const SEPARATORS: [u8; 4] = *b",;\t|";
const TITLE_LINES_MAX: u64 = 10;
const CSV_FIELDS: usize = 7;

/// The longest key, and space for the other fields of a CSV row.
const LINE_BYTES_MAX: usize = KEY_BYTES_MAX + 256;

#[cfg(test)]
mod tests {
    use super::*;

    fn read(content: &[u8]) -> Result<Vec<String>, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("trace");
        std::fs::write(&path, content).unwrap();
        let mut trace = Trace::open(&path).map_err(|error| error.to_string())?;
        let mut entries = Vec::new();
        loop {
            match trace.next() {
                Ok(Some(entry)) => {
                    let key = entry.key.escape_ascii();
                    let op = entry.op;
                    let size = entry.value_size;
                    let ttl = entry.ttl;
                    entries.push(format!("{key} {op:?} {size:?} {ttl:?}"));
                }
                Ok(None) => return Ok(entries),
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    /// A zstd frame of one uncompressed block: magic, a header with the size in one byte, the
    /// block header (last block, raw, length), the content.
    fn raw_frame(content: &[u8]) -> Vec<u8> {
        let length = u8::try_from(content.len()).unwrap();
        let mut frame = ZSTD_MAGIC.to_vec();
        frame.extend([0x20, length]);
        frame.extend(&((u32::from(length) << 3) | 1).to_le_bytes()[..3]);
        frame.extend(content);
        frame
    }

    #[test]
    fn plain_keys_are_read_in_order() {
        let expected = [
            "a Read None None",
            "b,\\xff Read None None",
            "a Read None None",
        ];
        assert_eq!(read(b"a\nb,\xff\r\na").unwrap(), expected);
        assert_eq!(read(b"a\nb,\xff\na\n").unwrap(), expected);
        assert!(read(b"").unwrap().is_empty());
    }

    #[test]
    fn zstd_is_recognized_by_its_magic_and_may_have_several_frames() {
        let mut file = raw_frame(b"a\nb");
        // A skippable frame of 3 bytes, as pzstd writes them.
        file.extend([0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3]);
        file.extend(raw_frame(b""));
        file.extend(raw_frame(b"b\nc\n"));
        let expected = ["a Read None None", "bb Read None None", "c Read None None"];
        assert_eq!(read(&file).unwrap(), expected);
        let error = read(&file[..file.len() - 2]).unwrap_err();
        assert!(error.contains("incomplete frame"), "{error}");
    }

    #[test]
    fn csv_rows_carry_operation_size_and_ttl() {
        let rows = b"0,k,1,100,7,get,0\n0,a,b,3,0,7,set,60\n1,k,1,0,8,delete,0\n";
        let expected = [
            "k Read Some(100) None",
            "a,b Write Some(0) Some(60)",
            "k Delete Some(0) None",
        ];
        assert_eq!(read(rows).unwrap(), expected);
    }

    #[test]
    fn bad_lines_are_reported_with_their_number() {
        let long = vec![b'k'; KEY_BYTES_MAX + 1];
        let endless = vec![b'k'; LINE_BYTES_MAX * 2];
        for (content, expected) in [
            (&b"\x1f\x8b\x08"[..], "gzip"),
            (b"\xff\xfea\0", "UTF-16"),
            (
                b"OK\n1.5 [0 127.0.0.1:1] \"GET\" \"a\"\n",
                "line 2: this looks like the output of MONITOR",
            ),
            (b"op,key\nget,a\n", "other columns"),
            (b"Monday\n0,k,1,1,1,get,0\n", "below a title"),
            (&long, "line 1: key has 65537 bytes"),
            (&endless, "line 1: longer than"),
            (
                b"key,timestamp,key_size,value_size,client_id,op,ttl\n",
                "line 1: timestamp",
            ),
            (b"0,k,1,1,1,get,0\nk\n", "line 2: not the 7 fields"),
            (b"0,k,1,1,1,get,0\n0,k,1,-1,1,get,0\n", "line 2: value_size"),
            (b"0,k,1,600000000,1,get,0\n", "line 1: value_size"),
            (b"0,k,1,1,1,peek,0\n", "line 1: unknown operation"),
            (b"0,,1,1,1,get,0\n", "line 1: key is empty"),
        ] {
            let error = read(content).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_missing_file_is_reported_with_its_path() {
        let error = Trace::open(Path::new("/nonexistent/trace")).err().unwrap();
        assert!(error.to_string().contains("/nonexistent/trace"), "{error}");
    }

    #[test]
    fn the_way_of_saving_changes_no_request() {
        for saved in ["\u{feff}a\r\n#b\r\n\r\n", "# note\nKey\n  a\n\n#b"] {
            assert_eq!(
                read(saved.as_bytes()).unwrap(),
                ["a Read None None", "#b Read None None"]
            );
        }
        for saved in [
            "\u{feff}Timestamp,Key,key_size,value_size,client_id,op,ttl\r\n0,k,1,9,7,GET,0\r\n,,,,,,\r\n",
            "0;k;1;9;7;get;0\n\n",
            "0\tk\t1\t9\t7\tGet\t0",
            "\"0\", \"k\", 1, \"9\", 7, \"get\", 0",
        ] {
            assert_eq!(
                read(saved.as_bytes()).unwrap(),
                ["k Read Some(9) None"],
                "{saved}"
            );
        }
    }
}
