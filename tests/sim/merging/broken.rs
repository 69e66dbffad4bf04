//! What the breakages of mergeable values do to messages.

use quorate::model::{DotRange, HlcTime, Kind, Mark, Mergeable, NodeTag, Record, RecordRef};
use quorate::net::Lane;
use quorate::wire::{FrameReader, WireRecord, encode};

use crate::breakage::Breakage;

/// What arrives in place of a record, if the breakage changes it.
pub(crate) fn record(breakage: Breakage, lane: Lane, record: WireRecord<'_>) -> Option<Record> {
    let mut state = Mergeable::of(record.into()).filter(|state| state.kind() == Kind::Siblings)?;
    match (breakage, lane, state.entries().first()) {
        (Breakage::BlindDeleteWins, _, None) => state.raise_floor(state.written()),
        (Breakage::HintOverwritesSibling, Lane::Bulk, Some((oldest, _))) => {
            state.raise_floor(HlcTime(oldest.time.0 - 1));
        }
        (Breakage::ContextDroppedByRepair, Lane::Bulk, _) => {
            let mut values = state.delta(HlcTime(0));
            for (dot, value) in state.entries() {
                values.add((*dot).into(), vec![value.clone()]);
            }
            state = values;
        }
        _ => return None,
    }
    Some(state.to_record())
}

/// The same for a page of so many records.
pub(crate) fn page(breakage: Breakage, count: u32, records: &[u8]) -> Vec<u8> {
    let (mut records, mut out) = (FrameReader::new(records), Vec::new());
    for _ in 0..count {
        let (key, sent): (&serde_bytes::Bytes, WireRecord<'_>) = records.read().unwrap();
        let broken = record(breakage, Lane::Bulk, sent);
        let broken = broken.as_ref().map(|broken| RecordRef::from(broken).into());
        encode(&(key, broken.unwrap_or(sent)), &mut out);
    }
    out
}

/// The dots of a node that is the same actor after each start, and counts from zero for a key that it does not know.
pub(crate) fn reused(range: DotRange, node: NodeTag) -> DotRange {
    let is_first = range.after.time.0 + 1 == range.last.time.0 && range.born == HlcTime(0);
    DotRange {
        actor: node,
        after: if is_first {
            Mark::default()
        } else {
            range.after
        },
        ..range
    }
}
