//! Writes a stream in the oldest format that holds its entries, counters and groups.
//!
//! The time at which a consumer last got an entry is left out, and counts as the time at which it was seen. Only `XINFO`
//! shows it, and Redis 7.0 would refuse every stream with a consumer that has polled in vain.

use std::ops::{Range, RangeInclusive};

use super::footer::{REDIS_5, REDIS_7_0, VALKEY_9};
use super::listpack::ListpackWriter;
use super::output::RdbOutput;
use crate::rdb::codes::{entry_flag, types};
use quorate_core::model::{EntryId, GroupProgress, Lead, StreamEntry, StreamLog, StreamName};

pub(super) fn write(stream: &StreamLog, lead: Lead) -> RdbOutput {
    let (code, version) = oldest_format(stream);
    let mut out = RdbOutput::new(code, version, lead);
    let blocks = blocks(stream);
    out.count(blocks.len());
    for places in blocks {
        write_block(stream, places, &mut out);
    }
    let all = stream.all_places();
    let head = stream.head();
    out.count(all.len());
    write_id(head.last, &mut out);
    if code >= types::STREAM_LIST_PACKS_2 {
        let first = stream.entries_at(all).next();
        write_id(first.map_or(EntryId::MIN, StreamEntry::id), &mut out);
        write_id(head.last_deleted, &mut out);
        out.length(head.added);
    }
    out.count(stream.group_places().len());
    for (name, progress) in stream.groups() {
        write_group(stream, name, progress, &mut out);
    }
    out
}

/// The code of the type, and its version. Redis 7.0 added the counters.
fn oldest_format(stream: &StreamLog) -> (u8, u16) {
    let head = stream.head();
    let is_whole = head.added == stream.all_places().len() as u64;
    if is_whole && head.last_deleted == EntryId::MIN && stream.group_places().is_empty() {
        (types::STREAM_LIST_PACKS, REDIS_5)
    } else {
        (types::STREAM_LIST_PACKS_2, REDIS_7_0)
    }
}

/// The places of the entries in each block that Redis would have.
fn blocks(stream: &StreamLog) -> Vec<Range<usize>> {
    let mut rest = stream.all_places();
    let mut blocks = Vec::new();
    while !rest.is_empty() {
        let end = stream.block_at(rest.start).end;
        let end = end.clamp(rest.start + 1, rest.end);
        blocks.push(rest.start..end);
        rest.start = end;
    }
    blocks
}

fn write_block(stream: &StreamLog, places: Range<usize>, out: &mut RdbOutput) {
    let entries = stream.entries_at(places.clone());
    let first = stream.id_at(places.start);
    let shared_names = entries.clone().take(1).flat_map(parts).step_by(2);
    let mut block = ListpackWriter::default();
    block.count(places.len());
    // None is deleted.
    block.count(0);
    block.count(shared_names.clone().count());
    shared_names.clone().for_each(|name| block.text(name));
    block.count(0);
    for entry in entries {
        let names = parts(entry).step_by(2);
        let count = names.clone().count();
        let shares_names = names.eq(shared_names.clone());
        block.number(i64::from(shares_names) * entry_flag::HAS_SAME_NAMES);
        block.number(entry.id().ms.wrapping_sub(first.ms).cast_signed());
        block.number(
            entry
                .id()
                .sequence
                .wrapping_sub(first.sequence)
                .cast_signed(),
        );
        if shares_names {
            parts(entry)
                .skip(1)
                .step_by(2)
                .for_each(|value| block.text(value));
            block.count(HEAD_ITEMS + count);
        } else {
            block.count(count);
            parts(entry).for_each(|part| block.text(part));
            block.count(HEAD_ITEMS + 1 + 2 * count);
        }
    }
    if block.has_full_trailer {
        // Servers that would misread the trailer must refuse the payload, and no RDB version of Redis tells them apart.
        out.require_version(VALKEY_9);
    }
    out.string(&first.encode());
    out.string(&block.finish());
}

fn write_group(
    stream: &StreamLog,
    group: StreamName<'_>,
    progress: GroupProgress,
    out: &mut RdbOutput,
) {
    out.string(group.text);
    write_id(progress.last, out);
    out.length(progress.read.unwrap_or(u64::MAX));
    let places = stream.pending_places(group, None, ALL_IDS);
    out.count(places.len());
    for entry in stream.pending_at(group, places) {
        out.raw(&entry.id.encode());
        out.time(Some(entry.delivered_at));
        out.length(entry.deliveries);
    }
    out.count(stream.consumer_places(group).len());
    for (name, times) in stream.consumers(group) {
        out.string(name.text);
        out.time(Some(times.seen));
        let places = stream.pending_places(group, Some(name), ALL_IDS);
        out.count(places.len());
        for entry in stream.pending_at(group, places) {
            out.raw(&entry.id.encode());
        }
    }
}

fn write_id(id: EntryId, out: &mut RdbOutput) {
    out.length(id.ms);
    out.length(id.sequence);
}

/// The names and values of an entry's fields, in turn.
fn parts(entry: StreamEntry<'_>) -> impl Iterator<Item = &[u8]> + Clone {
    entry.fields().into_iter().flatten()
}

const ALL_IDS: RangeInclusive<EntryId> = EntryId::MIN..=EntryId::MAX;
/// The flags and the ID of an entry.
const HEAD_ITEMS: usize = 3;
