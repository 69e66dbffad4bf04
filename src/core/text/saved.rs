//! Files as editors and other programs save them.

use std::io::{self, Read};

use thiserror::Error;

/// Why a file cannot be read. No message contains a part of it, which may be secret.
#[derive(Debug, Error)]
pub enum FileError {
    /// An error of the operating system.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is longer than this limit.
    #[error("it is longer than the limit of {0} bytes")]
    TooLong(u64),
    /// See [`other_format`].
    #[error("it is {0}")]
    Format(&'static str),
    /// The line with this number has another text encoding.
    #[error("line {0} is not UTF-8: save the file as UTF-8")]
    Encoding(usize),
}

/// Reads to the end, with no more memory than the limit.
pub fn read_limited(mut input: impl Read, bytes_max: u64) -> Result<Vec<u8>, FileError> {
    let mut parts = Vec::new();
    let mut left = bytes_max;
    loop {
        // In parts: a single buffer would double beyond the limit.
        let mut part = Vec::with_capacity(PART_BYTES);
        let bytes = input
            .by_ref()
            .take(PART_BYTES as u64)
            .read_to_end(&mut part)?;
        left = left
            .checked_sub(bytes as u64)
            .ok_or(FileError::TooLong(bytes_max))?;
        parts.push(part);
        if bytes < PART_BYTES {
            return Ok(parts.concat());
        }
    }
}

/// Reads a text file. The result has no byte order mark, and `\n` for every kind of line break.
pub fn read_text(input: impl Read, bytes_max: u64) -> Result<String, FileError> {
    let bytes = read_limited(input, bytes_max)?;
    if let Some(format) = other_format(&bytes) {
        return Err(FileError::Format(format));
    }
    let text = lines(&bytes)
        .zip(1..)
        .map(|(line, number)| str::from_utf8(line).or(Err(FileError::Encoding(number))));
    Ok(text.collect::<Result<Vec<_>, _>>()?.join("\n"))
}

/// The lines of a file. Files may have been concatenated, so any line may begin with a byte order mark, which is dropped.
pub fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let separator = if bytes.contains(&b'\n') { b'\n' } else { b'\r' };
    bytes
        .split(move |byte| *byte == separator)
        .map(|line| without_bom(line.trim_suffix(b"\r")))
}

/// The lines that are neither blank nor comments, without white space around them.
pub fn content_lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    lines(bytes)
        .map(<[u8]>::trim_ascii)
        .filter(|line| !line.is_empty() && !is_comment(line))
}

/// Whether a line is certainly a comment. `#word` may be a key or a password.
#[must_use]
pub fn is_comment(line: &[u8]) -> bool {
    let first = line.trim_ascii().split(u8::is_ascii_whitespace).next();
    first.is_some_and(|word| {
        matches!(word, b"//" | b";") || (!word.is_empty() && word.iter().all(|byte| *byte == b'#'))
    })
}

/// Drops the byte order mark of UTF-8.
#[must_use]
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// What a file with this beginning is, and what to do about it. `None`: it may be text.
#[must_use]
pub fn other_format(head: &[u8]) -> Option<&'static str> {
    Some(match head {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => "UTF-32 text: save it as UTF-8",
        [0xff, 0xfe, ..]
        | [0xfe, 0xff, ..]
        | [1..=255, 0, 1..=255, 0, ..]
        | [0, 1..=255, 0, 1..=255, ..] => "UTF-16 text: save it as UTF-8",
        [0x1f, 0x8b, ..] => "compressed with gzip: unpack it first",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "compressed with zstd: unpack it first",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "compressed with xz: unpack it first",
        [b'B', b'Z', b'h', _, rest @ ..] if rest.starts_with(b"1AY&SY") => {
            "compressed with bzip2: unpack it first"
        }
        [0x04, 0x22, 0x4d, 0x18, ..] => "compressed with lz4: unpack it first",
        _ if head.get(257..262) == Some(b"ustar") && head.contains(&0) => {
            "a tar archive: unpack it first"
        }
        [b'P', b'K', 3, 4, ..] => {
            "a zip archive or an office document: unpack it, or save it as text"
        }
        [0x30, 0x82, _, _, 2, 1, 3, ..] => {
            "a PKCS#12 bundle: convert it with `openssl pkcs12 -nodes`"
        }
        [0x30, 0x81..=0x83, ..] | [0x30, _, 2, 1, ..] => {
            "in DER format: convert it to PEM with openssl (`-inform der`)"
        }
        _ if head.iter().take(PART_BYTES).any(|byte| *byte == 0) => "binary data, not text",
        _ => return None,
    })
}

const PART_BYTES: usize = 64 * 1024;
