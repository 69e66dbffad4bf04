//! Values whose concurrent writes are merged instead of overwritten: siblings, counters and sets.
//!
//! Every write has a name, its [`Dot`]. A state is the set of dots that it has *seen*, and the entries that are left of
//! them. So a merge can distinguish an entry that the other side has removed (seen, but not there) from one that it has
//! not received yet (not seen).
//!
//! - **Siblings** are dotted version vectors (Preguiça, Baquero, Almeida, Fonte, Gonçalves, 2012): each entry is a value.
//! - **A set** is an observed-remove set: each entry is a member.
//! - **A counter** has no entries. Each range of dots knows the sum of its increments, and a second set of dots holds
//!   what was deleted.
//!
//! A write is sent as a *delta*: a small state that is merged like any other (Almeida, Shoker, Baquero, *Delta State
//! Replicated Data Types*, 2018). Deltas may arrive in any order and any number of times.
//!
//! Expiry, eviction and flushes raise the *floor* of a state. What was written up to the floor is gone, and no replica
//! can bring it back.

mod dots;
mod numbers;
#[cfg(test)]
mod tests;

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64;

pub use self::dots::{Dot, DotRange, Dots, Mark};
use self::numbers::{get_count, get_time, get_unsigned, put_count, put_time, put_unsigned};
use super::{HlcTime, Kind, Millis, NodeTag, Record, RecordRef, Version};

/// The state of a mergeable value, or a delta.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mergeable {
    kind: Kind,
    /// The time of the newest change. No other time in it is later, except for that at which it expires.
    written: HlcTime,
    /// No write in it, and none that its writers had seen, is older. At least `floor`.
    since: HlcTime,
    floor: HlcTime,
    /// When the expiry was last set, and to what: the newest wins.
    expiry: (HlcTime, Option<Millis>),
    seen: Dots,
    /// The increments that were deleted, if the value is a counter.
    deleted: Dots,
    /// In the order of their dots.
    entries: Vec<(Dot, Bytes)>,
}

impl Mergeable {
    /// The state of a key that was never written. Merging it changes nothing.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            written: HlcTime(0),
            since: HlcTime(u64::MAX),
            floor: HlcTime(0),
            expiry: (HlcTime(0), None),
            seen: Dots::default(),
            deleted: Dots::default(),
            entries: Vec::new(),
        }
    }

    /// An empty delta of a writer that has read this state.
    #[must_use]
    pub fn delta(&self, now: HlcTime) -> Self {
        let written = now.max(HlcTime(self.written.0.saturating_add(1)));
        Self {
            written,
            since: self.since.min(written),
            floor: self.floor,
            ..Self::new(self.kind)
        }
    }

    /// Adds a write to a delta: the values get the last dots of the range. An increment has no values.
    pub fn add(&mut self, range: DotRange, values: Vec<Bytes>) {
        let DotRange { actor, last, .. } = range;
        let times = (0..=last.time.0).rev().map(HlcTime);
        let dots = times.map(|time| Dot { time, actor });
        self.entries.extend(dots.zip(values));
        self.entries.sort_by_key(|(dot, _)| *dot);
        self.seen.extend([range]);
        self.written = self.written.max(last.time);
        self.raise_floor(self.floor);
    }

    /// Removes the writes with these dots, even if they arrive later.
    pub fn remove(&mut self, dots: &Dots) {
        self.entries.retain(|(dot, _)| !dots.contains(*dot));
        self.seen.extend(dots.ranges());
        if self.kind == Kind::Counter {
            self.deleted.extend(dots.ranges());
        }
        self.written = self.written.max(dots.newest());
        self.raise_floor(self.floor);
    }

    /// Sets in a delta when the whole value expires; `None`: never.
    pub const fn expire(&mut self, at: Option<Millis>) {
        self.expiry = (self.written, at);
    }

    /// Removes everything that was written up to this time.
    pub fn raise_floor(&mut self, floor: HlcTime) {
        let floor = self.floor.max(floor);
        self.floor = floor;
        self.written = self.written.max(floor);
        self.since = self.since.max(floor);
        self.seen.forget(floor);
        self.deleted.forget(floor);
        let gone = self.entries.partition_point(|(dot, _)| dot.time <= floor);
        self.entries.drain(..gone);
        if self.expiry.0 <= floor {
            self.expiry = (HlcTime(0), None);
        }
    }

    /// Removes what has expired at `now`. Later writes stay, without an expiry.
    pub fn drop_expired(&mut self, now: Millis) {
        if let (set_at, Some(at)) = self.expiry
            && at <= now
        {
            let mut end = HlcTime::from_millis(at);
            if self.kind == Kind::Siblings {
                // A later sibling, which this state has missed, has set another expiry.
                end = end.min(self.seen.newest());
            }
            self.raise_floor(end.max(set_at));
        }
    }

    /// Merges another state of the same kind into this one, in about linear time.
    ///
    /// `a.merge(b) == b.merge(a)`, `a.merge(a) == a`, `a.merge(b).merge(c) == a.merge(b.merge(c))`.
    pub fn merge(&mut self, other: Self) {
        let has = |dot: &Dot| other.entries.binary_search_by_key(dot, |entry| entry.0);
        self.entries
            .retain(|(dot, _)| !other.seen.contains(*dot) || has(dot).is_ok());
        let arriving = other.entries.into_iter();
        self.entries
            .extend(arriving.filter(|(dot, _)| !self.seen.contains(*dot)));
        // This sort takes linear time for two sorted runs.
        self.entries.sort_by_key(|(dot, _)| *dot);
        self.seen.extend(other.seen.ranges());
        self.deleted.extend(other.deleted.ranges());
        self.written = self.written.max(other.written);
        self.since = self.since.min(other.since);
        self.expiry = self.expiry.max(other.expiry);
        self.raise_floor(other.floor);
    }

    /// Changes or leaves out entries. The result may be merged with states that were reduced in the same way, but it must
    /// never be stored: what is left out would count as removed.
    pub fn reduce(&mut self, mut keep: impl FnMut(&mut Bytes) -> bool) {
        self.entries.retain_mut(|(_, value)| keep(value));
    }

    /// The type of the mergeable value.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.kind
    }

    /// The time of its newest change.
    #[must_use]
    pub const fn written(&self) -> HlcTime {
        self.written
    }

    /// Everything up to this time is gone.
    #[must_use]
    pub const fn floor(&self) -> HlcTime {
        self.floor
    }

    /// Whether a replica that has evicted records up to this time may have forgotten a change that still matters.
    #[must_use]
    pub fn is_older_than(&self, evicted: HlcTime) -> bool {
        self.since <= evicted && self.floor < evicted
    }

    /// [`Mergeable::is_older_than`] for the value of a record, in constant time.
    #[must_use]
    pub fn is_value_older_than(mut value: &[u8], evicted: HlcTime) -> bool {
        get_times(&mut value)
            .is_none_or(|[_written, since, floor]| since <= evicted && floor < evicted)
    }

    /// No write in it is older.
    #[must_use]
    pub const fn since(&self) -> HlcTime {
        self.since
    }

    /// When the value expires; `None`: never.
    #[must_use]
    pub const fn expires_at(&self) -> Option<Millis> {
        self.expiry.1
    }

    /// All writes that it has seen: the causal context.
    #[must_use]
    pub const fn seen(&self) -> &Dots {
        &self.seen
    }

    /// The siblings or members, the oldest first. A member that was added concurrently is there several times.
    #[must_use]
    pub fn entries(&self) -> &[(Dot, Bytes)] {
        &self.entries
    }

    /// The value of a counter.
    #[must_use]
    pub fn count(&self) -> i64 {
        self.seen.total().wrapping_sub(self.deleted.total())
    }

    /// Whether all writes were removed, so that the key does not exist.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && (self.kind != Kind::Counter || self.seen == self.deleted)
    }

    /// Encodes it. The writer in the version of the record is a hash of the state, so that equal stamps mean equal
    /// states, as digests require. An empty state is a record that has expired.
    #[must_use]
    pub fn to_record(&self) -> Record {
        let entries = self.entries.iter();
        let bytes: usize = entries.map(|(_, value)| ENTRY_BYTES + value.len()).sum();
        let mut out = Vec::with_capacity(bytes + USUAL_HEADER_BYTES);
        out.put_u64(self.written.0);
        for time in [self.since, self.floor, self.expiry.0] {
            put_time(time, self.written, &mut out);
        }
        put_unsigned(
            self.expiry.1.map_or_default(|at| at.0.wrapping_add(1)),
            &mut out,
        );
        let is_counter = self.kind == Kind::Counter;
        self.seen.encode(is_counter, self.written, &mut out);
        if is_counter {
            self.deleted.encode(is_counter, self.written, &mut out);
        }
        for (dot, value) in &self.entries {
            out.put_u64(dot.time.0);
            // It has seen all its entries.
            put_count(self.seen.position(*dot).unwrap_or(usize::MAX), &mut out);
            put_count(value.len(), &mut out);
            out.put_slice(value);
        }
        let version = Version {
            hlc: self.written,
            // Even, as that of a plain write. All nodes must derive the same one, whatever their versions.
            node: NodeTag(xxh3_64(&out) & !1),
        };
        Record {
            kind: self.kind,
            ..Record::value(version, self.empty_from(), out.into())
        }
    }

    /// From when on nothing is left of it.
    fn empty_from(&self) -> Option<Millis> {
        if self.is_empty() {
            return Some(LONG_AGO);
        }
        self.expires_at().filter(|&at| {
            at > self.written.millis() || {
                let mut later = self.clone();
                later.drop_expired(at);
                later.is_empty()
            }
        })
    }

    /// Decodes a record; `None`: it has another kind, or is malformed.
    #[must_use]
    pub fn of(record: RecordRef<'_>) -> Option<Self> {
        let value = record.value.filter(|_| record.kind.is_mergeable())?;
        let state = Self::decode(record.kind, Bytes::copy_from_slice(value))?;
        // Replicas compare only the version with their clocks.
        (state.written <= record.version.hlc).then_some(state)
    }

    /// Decodes the value of a record, with time and memory in proportion to its bytes; `None`: it is malformed.
    #[must_use]
    pub fn decode(kind: Kind, mut input: Bytes) -> Option<Self> {
        let [written, since, floor] = get_times(&mut input)?;
        let set_at = get_time(written, &mut input)?;
        let at = get_unsigned(&mut input)?.checked_sub(1);
        let is_counter = kind == Kind::Counter;
        let mut state = Self {
            written,
            since,
            expiry: (set_at, at.map(Millis)),
            seen: Dots::decode(is_counter, written, &mut input)?,
            ..Self::new(kind)
        };
        if is_counter {
            state.deleted = Dots::decode(is_counter, written, &mut input)?;
        }
        while !input.is_empty() {
            let dot = Dot {
                time: HlcTime(input.try_get_u64().ok()?),
                actor: state.seen.actor(get_count(&mut input)?)?,
            };
            let bytes = get_count(&mut input)?;
            let is_next = state.entries.last().is_none_or(|(last, _)| *last < dot);
            if is_counter || bytes > input.len() || !is_next || !state.seen.contains(dot) {
                return None;
            }
            state.entries.push((dot, input.split_to(bytes)));
        }
        let times = [floor, set_at, state.seen.newest(), state.deleted.newest()];
        state.raise_floor(floor);
        times.iter().all(|time| *time <= written).then_some(state)
    }
}

/// Reads the beginning of an encoded state: `written`, `since` and `floor`.
fn get_times(input: &mut impl Buf) -> Option<[HlcTime; 3]> {
    let written = HlcTime(input.try_get_u64().ok()?);
    Some([
        written,
        get_time(written, input)?,
        get_time(written, input)?,
    ])
}

/// About what a sibling or member takes in addition to its bytes: its dot and its length.
pub const ENTRY_BYTES: usize = 12;
/// Everything before the entries, with a few actors.
const USUAL_HEADER_BYTES: usize = 256;

/// Not zero: replicas read their records as of that time, to get the expired ones too.
const LONG_AGO: Millis = Millis(1);
