//! Reads streams. Each version of them adds fields to the one before it.

use super::block::Block;
use super::codes::types;
use super::error::RdbError;
use super::packed::Packing;
use super::piece::{Piece, StreamCounters, StreamPiece, ValueEnd};
use super::primitives::{RdbInput, RdbSource};
use super::reader::ValueReader;
use quorate_core::model::{EntryId, StreamName};

/// Reads a stream of the type `code`. Each item takes bytes of the input, so a wrong count ends with it.
pub(super) fn read<S: RdbSource>(
    reader: &mut ValueReader<'_, S>,
    code: u8,
) -> Result<(), S::Error> {
    (0..reader.input.length()?).try_for_each(|_| block(reader))?;
    let mut counters = StreamCounters {
        length: reader.input.length()?,
        last: id(reader.input)?,
        ..StreamCounters::default()
    };
    if code >= types::STREAM_LIST_PACKS_2 {
        let _first = id(reader.input)?;
        counters.last_deleted = id(reader.input)?;
        counters.added = Some(reader.input.length()?);
    }
    reader.emit(0, Piece::Stream(StreamPiece::Counters(counters)))?;
    (0..reader.input.length()?).try_for_each(|_| group(reader, code))?;
    if code >= types::STREAM_LIST_PACKS_4 {
        reader.input.skip_producers()?;
    }
    Ok(())
}

fn block<S: RdbSource>(reader: &mut ValueReader<'_, S>) -> Result<(), S::Error> {
    let malformed = || S::damaged(RdbError::StreamBlock);
    let first = reader.input.string(ID_BYTES)?;
    let first = first.filter(|id| id.len() == ID_BYTES);
    let first = EntryId::at_end(&first.ok_or_else(malformed)?);
    let Some(packed) = reader.block(DELETED_BYTES_MAX)? else {
        return Ok(());
    };
    let items = Packing::Listpack.unpack(&packed).map_err(S::damaged)?;
    let mut block = Block::open(first, items).ok_or_else(malformed)?;
    for _ in 0..block.entries {
        let entry = block.entry().ok_or_else(malformed)?;
        if entry.is_deleted {
            continue;
        }
        let bytes: usize = entry.fields.clone().map(|part| part.len() + 1).sum();
        let piece = StreamPiece::Entry {
            id: entry.id,
            fields: entry.fields,
        };
        reader.emit(ENTRY_BYTES_MIN + bytes, Piece::Stream(piece))?;
        // Shared names count for each entry, so the rest could take far longer than the block is.
        if reader.end() == ValueEnd::TooLarge {
            return Ok(());
        }
    }
    block.has_ended().ok_or_else(malformed)
}

fn group<S: RdbSource>(reader: &mut ValueReader<'_, S>, code: u8) -> Result<(), S::Error> {
    let name = &reader.string()?;
    let last = id(reader.input)?;
    let mut read = None;
    if code >= types::STREAM_LIST_PACKS_2 {
        read = Some(reader.input.length()?).filter(|read| i64::try_from(*read).is_ok());
    }
    let record_bytes = ENTRY_BYTES_MIN + reference_bytes(name);
    let piece = StreamPiece::Group { name, last, read };
    reader.emit(ENTRY_BYTES_MIN + name.len(), Piece::Stream(piece))?;
    for _ in 0..reader.input.length()? {
        let piece = StreamPiece::Pending {
            id: raw_id(reader.input)?,
            delivered_at: reader.input.time()?.unwrap_or(0),
            deliveries: reader.input.length()?,
        };
        reader.emit(2 * record_bytes, Piece::Stream(piece))?;
    }
    for _ in 0..reader.input.length()? {
        let name = &reader.string()?;
        let seen_at = reader.input.time()?.unwrap_or(0);
        let mut active_at = Some(seen_at);
        if code >= types::STREAM_LIST_PACKS_3 {
            active_at = reader.input.time()?;
        }
        let piece = StreamPiece::Consumer {
            name,
            seen_at,
            active_at,
        };
        reader.emit(record_bytes + name.len(), Piece::Stream(piece))?;
        for _ in 0..reader.input.length()? {
            let piece = StreamPiece::Owned(raw_id(reader.input)?);
            reader.emit(2 * reference_bytes(name), Piece::Stream(piece))?;
        }
    }
    if code >= types::STREAM_LIST_PACKS_5 {
        // The pending entries without a consumer, once more.
        (0..reader.input.length()?).try_for_each(|_| raw_id(reader.input).map(drop))?;
    }
    Ok(())
}

/// What a record takes to refer to a group or a consumer.
fn reference_bytes(name: &[u8]) -> usize {
    StreamName::new(name, Some(0)).reference_bytes()
}

fn id<S: RdbSource>(input: &mut RdbInput<S>) -> Result<EntryId, S::Error> {
    Ok(EntryId {
        ms: input.length()?,
        sequence: input.length()?,
    })
}

fn raw_id<S: RdbSource>(input: &mut RdbInput<S>) -> Result<EntryId, S::Error> {
    Ok(EntryId::at_end(&input.array::<ID_BYTES>()?))
}

const ID_BYTES: usize = 16;
/// No record of a stream takes less on a node, besides its names and fields.
const ENTRY_BYTES_MIN: usize = 20;
/// A block may be mostly deleted entries.
const DELETED_BYTES_MAX: usize = 1 << 20;
