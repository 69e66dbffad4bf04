//! RDB files of Redis and Valkey: their header, records and checksum. [`quorate_command::rdb`] reads the values.

mod copies;
mod file;
mod op_code;

use std::io::{BufRead, Read};

use anyhow::{anyhow, bail};

use self::file::RdbFile;
use super::input::{LOAD_IT, NAME_BYTES_MAX, damaged};
use crate::cli::transfer::key_copy::{KeyCopy, Scanned, SizeLimits, Visit};
use quorate_command::rdb::{Dialect, ValueType};

/// Visits the keys of a file, or of several that follow each other. A value is skipped as soon as its declared lengths exceed
/// the limit.
pub(super) fn read(
    input: &mut dyn BufRead,
    limits: SizeLimits,
    visit: &mut Visit<'_>,
) -> anyhow::Result<()> {
    let mut head = Vec::new();
    loop {
        let next = read_one(&mut head.as_slice().chain(&mut *input), limits, visit)?;
        if next.is_empty() {
            return Ok(());
        }
        head = next;
    }
}

/// Reads a value that `DUMP` of a node has returned. `None`: it is empty.
pub(in crate::cli::transfer) fn read_payload(
    payload: &[u8],
    copy: KeyCopy,
) -> anyhow::Result<Option<Scanned>> {
    // The footer has the version and a checksum.
    let is_valkey = payload
        .last_chunk::<10>()
        .is_some_and(|footer| footer[0] >= VALKEY_VERSION);
    let mut input = (if is_valkey {
        b"VALKEY080"
    } else {
        b"REDIS0012"
    })
    .chain(payload);
    let mut file = RdbFile::open(&mut input)?;
    let code = file.input.byte()?;
    let value_type =
        ValueType::of(code, file.input.dialect()).ok_or_else(|| unknown(code, &file))?;
    copies::read(
        value_type,
        copy,
        SizeLimits::equal(usize::MAX),
        &mut file.input,
    )
}

/// Reads the header of a snapshot for a replica. A primary selects a database before its first write, but a replica passes
/// on the stream of its own primary as it is.
pub(super) fn stream_database(input: &mut dyn BufRead) -> anyhow::Result<u32> {
    let mut input = RdbFile::open(input)?.input;
    while input.byte()? == op_code::AUX {
        let name = input.string(AUX_BYTES_MAX)?.unwrap_or_default();
        let value = input.string(AUX_BYTES_MAX)?.unwrap_or_default();
        if name == b"repl-stream-db" {
            return Ok(String::from_utf8_lossy(&value).parse().unwrap_or(0));
        }
    }
    Ok(0)
}

/// Reads one RDB file. Returns the bytes that were already read of the next file.
fn read_one(
    input: &mut dyn BufRead,
    limits: SizeLimits,
    visit: &mut Visit<'_>,
) -> anyhow::Result<Vec<u8>> {
    let mut file = RdbFile::open(input)?;
    let input = &mut file.input;
    let mut database = 0;
    let mut expires_at = None;
    loop {
        let code = input.byte()?;
        match code {
            op_code::EOF => return finish(file),
            op_code::SELECTDB => database = u32::try_from(input.length()?).map_err(damaged)?,
            op_code::EXPIRETIME_MS => expires_at = Some(input.time()?.unwrap_or(0)),
            op_code::EXPIRETIME => expires_at = Some(input.seconds()? * 1000),
            op_code::IDLE => input.skip_lengths(1)?,
            op_code::FREQ => input.skip(1)?,
            op_code::RESIZEDB => input.skip_lengths(2)?,
            op_code::SLOT_INFO => input.skip_lengths(3)?,
            op_code::AUX => {
                let name = input.string(AUX_BYTES_MAX)?.unwrap_or_default();
                let value = input.string(AUX_BYTES_MAX)?.unwrap_or_default();
                if name == b"aof-base" && value == b"1" {
                    visit(Scanned::Unread(LATER_WRITES.to_owned()))?;
                }
            }
            op_code::MODULE_AUX => input.skip_module()?,
            op_code::FUNCTION2 => {
                input.skip_string()?;
                visit(Scanned::Unread(FUNCTIONS.to_owned()))?;
            }
            // The checksum comes last, so damage that yields this code cannot be ruled out yet.
            op_code::KEY_META if input.dialect() == Dialect::Valkey => {
                bail!(
                    "it is truncated or damaged, or it was saved during a migration of slots and has only some of their keys: \
                     save it again while no slots move"
                )
            }
            op_code::KEY_META => input.skip_metadata()?,
            _ => {
                let Some(value_type) = ValueType::of(code, input.dialect()) else {
                    return Err(unknown(code, &file));
                };
                let key = input.string(NAME_BYTES_MAX)?;
                let mut copy = KeyCopy::new(database, key.as_deref().unwrap_or_default());
                copy.expires_at = expires_at.take();
                let scanned = copies::read(value_type, copy, limits, input)?;
                if key.is_none() {
                    let what = format!("a key in database {database}: its name is too long");
                    visit(Scanned::Unread(what))?;
                } else if let Some(scanned) = scanned {
                    visit(scanned)?;
                }
            }
        }
    }
}

fn finish(file: RdbFile<'_>) -> anyhow::Result<Vec<u8>> {
    let rest = file.finish()?;
    // `redis-cli --rdb -` leaves the mark with which a replica finds the end.
    let marked = rest.split_at_checked(MARK_BYTES);
    let marked = marked.filter(|(mark, _)| mark.iter().all(u8::is_ascii_hexdigit));
    match marked.map_or(&rest[..], |(_, after)| after) {
        next if next.is_empty() || next.starts_with(b"REDIS0") || next.starts_with(b"VALKEY0") => {
            Ok(next.to_vec())
        }
        [b'*' | b'#', ..] => {
            bail!("it is an append-only file that begins with a snapshot: {LOAD_IT}")
        }
        _ => Err(damaged("something follows its end")),
    }
}

fn unknown(code: u8, file: &RdbFile<'_>) -> anyhow::Error {
    if file.is_newer {
        anyhow!(
            "it comes from a newer server, and has a record of the unknown type {code}: {LOAD_IT}"
        )
    } else {
        damaged(format!("it has a record of the unknown type {code}"))
    }
}

const VALKEY_VERSION: u8 = 80;
const MARK_BYTES: usize = 40;
const AUX_BYTES_MAX: usize = 64;
const FUNCTIONS: &str = "a library of functions: they are not supported";
const LATER_WRITES: &str =
    "any writes since the last rewrite: this is only the base of an append-only directory";
