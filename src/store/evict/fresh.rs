//! Locks, counters and sessions that a turn spares.
//!
//! S3-FIFO soon evicts what was written and not read. That suits a cached page, but a held lock looks the same. So results of
//! updates, and values with an expiry, are spared while they are cheap. The *cost* of a record is its bytes times its age.

use quorate_core::model::{HlcTime, Millis};

/// A record that may be evicted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evictable {
    pub(super) written: u64,
    pub(super) bucket: usize,
    pub(super) bytes: u64,
    /// Whether the record is a value that results from an update.
    pub(super) is_updated: bool,
    pub(super) has_expiry: bool,
    pub(super) is_used: bool,
}

/// The buckets of the records to spare, in order: the cheapest ones, up to a quarter of the window. `usual_bytes`: the size of
/// other windows.
pub(super) fn fresh_buckets(
    window: [&[Evictable]; 3],
    usual_bytes: u64,
    now: Millis,
) -> Vec<usize> {
    let window = window.into_iter().flatten();
    let mut bytes = 0;
    let mut squares = 0_u64;
    let mut expiring = 0;
    for one in window.clone() {
        bytes += one.bytes;
        squares = squares.saturating_add(one.bytes * one.bytes);
        expiring += one.bytes * u64::from(one.has_expiry && !one.is_updated);
    }
    let room = bytes.max(usual_bytes) / FRESH_PART;
    // Where most values expire, that does not mark a session, and to spare them costs hits. Then only short ones count: up
    // to half the length of the record that the average byte belongs to.
    let session_bytes_max = if expiring <= room {
        u64::MAX
    } else {
        squares / bytes / 2
    };
    let is_eligible =
        |one: &Evictable| one.is_updated || (one.has_expiry && one.bytes <= session_bytes_max);
    if !window.clone().any(is_eligible) {
        return Vec::new();
    }
    let mut by_cost: Vec<_> = window.map(|one| (cost(one, now), one)).collect();
    by_cost.sort_unstable_by_key(|(cost, _)| *cost);
    // Among large values, a lock may be all that its group holds. Then there is nothing to compare it with.
    let cost_max = if bytes <= room {
        u64::MAX
    } else {
        let median = within(by_cost.iter(), bytes / 2).count();
        by_cost[median].0.saturating_mul(MEDIANS_MAX)
    };
    let cheap = by_cost
        .iter()
        .filter(|(cost, one)| *cost <= cost_max && is_eligible(one));
    let mut buckets: Vec<_> = within(cheap, room).collect();
    buckets.sort_unstable();
    buckets
}

fn cost(one: &Evictable, now: Millis) -> u64 {
    let age_ms = now.0.saturating_sub(HlcTime(one.written).millis().0) + 1;
    let weight = if one.is_updated { 1 } else { PLAIN_WEIGHT };
    age_ms.saturating_mul(one.bytes * weight)
}

/// The buckets of the first records that fit into so many bytes.
fn within<'a>(
    records: impl Iterator<Item = &'a (u64, &'a Evictable)>,
    bytes: u64,
) -> impl Iterator<Item = usize> {
    records.scan(bytes, |left, (_, one)| {
        *left = left.checked_sub(one.bytes)?;
        Some(one.bucket)
    })
}

const FRESH_PART: u64 = 4;
/// Among records of one size, the oldest costs about twice the median. So nothing is spared for ever.
const MEDIANS_MAX: u64 = 4;
/// A plain value can usually be computed again; a lock or a counter cannot.
const PLAIN_WEIGHT: u64 = 8;
