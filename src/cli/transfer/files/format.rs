//! What a file is, judged by its beginning.

use anyhow::bail;

use super::input::{LOAD_IT, damaged};
use quorate_core::text::{lines, other_format};

/// The formats that can be imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileFormat {
    Export,
    Rdb,
}

impl FileFormat {
    /// For any other format, the error says what it is and what to do.
    pub(super) fn of(head: &[u8]) -> anyhow::Result<Self> {
        let starts = [
            (EXPORT_START, Self::Export),
            (&b"REDIS0"[..], Self::Rdb),
            (b"VALKEY0", Self::Rdb),
        ];
        for (start, format) in starts {
            if head.starts_with(start) {
                return Ok(format);
            }
        }
        let wrong_bytes = |start: &[u8]| head.iter().zip(start).filter(|(a, b)| a != b).count();
        let first_lines = Vec::from_iter(lines(head).map(<[u8]>::trim_ascii).take(5));
        if let [b"*2", b"$4", b"ECHO", _, name] = first_lines[..]
            && name.starts_with(b"quorate-export ")
        {
            if wrong_bytes(EXPORT_START) <= 1 {
                return Ok(Self::Export);
            }
            bail!(
                "it is an export that was converted as text, which has changed its line ends or its encoding: \
                 copy the original again, as a binary file"
            );
        }
        if head.is_empty() {
            return Err(damaged("it is empty"));
        }
        if starts.iter().any(|(start, _)| wrong_bytes(start) <= 1) {
            return Err(damaged("its header is wrong"));
        }
        if let [b'*', b'1'..=b'9', ..] | [b'#', b'T', b'S', b':', ..] = head {
            bail!(
                "it holds Redis commands, as an append-only file does, but is not from `quorate export`: \
                 send it with `{PIPE}`"
            );
        }
        if head.starts_with(b"file ") && head.windows(5).any(|word| word == b" seq ") {
            bail!("it is the manifest of an append-only directory: {LOAD_IT}");
        }
        match (other_format(head), head.trim_ascii_start().first()) {
            (Some("binary data, not text"), _) => {
                bail!(
                    "it is binary data, but neither an RDB file nor from `quorate export`: if Redis can read it, {LOAD_IT}"
                )
            }
            (Some(format), _) => bail!("it is {format}"),
            (None, Some(b'{' | b'[')) => {
                bail!(
                    "it is JSON: restore it with the program that wrote it, and give that the address of a node"
                )
            }
            (None, _) => bail!(
                "it is neither an RDB file nor from `quorate export`: if it has one command per line, send it with `{PIPE}`"
            ),
        }
    }
}

const EXPORT_START: &[u8] = b"*2\r\n$4\r\nECHO\r\n$16\r\nquorate-export ";
const PIPE: &str = "redis-cli -p 7379 --pipe < FILE";
