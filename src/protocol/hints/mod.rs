//! Hinted handoff: what a stand-in stores for home nodes that could not take a write, one queue per
//! home.
//!
//! A hint for a key replaces an older one for the same home, and moves to the end of its queue: queues
//! are in order of age. The bytes of all hints together are limited, and so is the age of each hint.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hashlink::LinkedHashMap;

use quorate_core::model::{
    Body, Expiry, Mergeable, Millis, NodeTag, Prior, Record, RecordRef, Stamp, Version,
};

/// The limits for hints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HintLimits {
    /// Bytes of all hints, including [`HINT_BYTES`] for each of them.
    pub bytes_max: u64,
    /// The maximum age of a hint.
    pub window: Duration,
}

/// A change of expiry that a home missed, where the stand-in does not hold the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissedExpiry {
    /// The change.
    pub expiry: Expiry,
    /// The version of the value whose expiry changed, if the sender knew it.
    pub of: Option<Version>,
}

impl MissedExpiry {
    /// Whether the value is from before a flush up to this version. A value whose version is not known
    /// is older than the change.
    #[must_use]
    pub fn is_flushed(&self, up_to: Version) -> bool {
        self.of.unwrap_or(self.expiry.version) <= up_to
    }
}

/// What a home missed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Missed {
    /// A write; its expiry may have changed since.
    Write(Record),
    /// A change of expiry.
    Expiry(MissedExpiry),
    /// A change of expiry, and a later write, which may be of another value than the change: the home
    /// receives one after the other.
    // Boxed: it is rare, and must not make every hint larger.
    ExpiryThenWrite(Box<MissedExpiry>, Record),
}

impl Missed {
    /// The stamp that orders this missed change, and distinguishes it from others of the key.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        match self {
            Self::Write(record) => record.stamp(),
            Self::Expiry(missed) => Stamp::fresh(missed.expiry.version),
            Self::ExpiryThenWrite(missed, record) => Stamp {
                value: record.version,
                expiry: record.expiry.version.max(missed.expiry.version),
            },
        }
    }

    /// The write, if there is one.
    #[must_use]
    pub const fn write(&self) -> Option<&Record> {
        match self {
            Self::Write(record) | Self::ExpiryThenWrite(_, record) => Some(record),
            Self::Expiry(_) => None,
        }
    }

    /// The change of expiry, if there is one; it comes before the write.
    #[must_use]
    pub const fn expiry(&self) -> Option<MissedExpiry> {
        match self {
            Self::Expiry(missed) => Some(*missed),
            Self::ExpiryThenWrite(missed, _) => Some(**missed),
            Self::Write(_) => None,
        }
    }

    /// Whether the missed write is obsolete: its value has expired, and it need not hide an older one.
    #[must_use]
    pub fn is_over(&self, now: Millis) -> bool {
        let hides = |record: &Record| record.covers || record.kind.is_mergeable();
        matches!(self, Self::Write(record) if record.is_expired(now) && !hides(record))
    }

    /// Whether the missed write is a tombstone such as [`Missed::ended`] leaves in place of an expired value.
    fn has_ended(&self) -> bool {
        matches!(self, Self::Write(record) if !record.is_value() && record.covers)
    }

    /// What is left of the missed write, if the value has expired but must still hide an older one: a tombstone.
    #[must_use]
    pub(crate) fn ended(&self, now: Millis) -> Option<Self> {
        match self {
            Self::Write(record) if record.kind.is_mergeable() => None,
            Self::Write(record) if record.is_expired(now) && record.covers => {
                let ended = RecordRef::from(record).ended().to_record();
                Some(Self::Write(Record {
                    covers: true,
                    ..ended
                }))
            }
            _ => None,
        }
    }

    /// Whether all that was missed is from before a flush up to this version, and so obsolete.
    #[must_use]
    pub fn is_flushed(&self, up_to: Version) -> bool {
        let expiry = self.expiry().is_none_or(|missed| missed.is_flushed(up_to));
        let write = self.write().is_none_or(|record| record.version <= up_to);
        expiry && write
    }

    fn value_bytes(&self) -> u64 {
        self.write()
            .map_or_default(|record| record.value_bytes() as u64)
    }

    fn prior(&self, now: Millis) -> Prior {
        let is_live = |record: &Record| record.is_value() && !record.is_expired(now);
        let stamp = match self.write() {
            Some(record) => record.stamp(),
            None => self.stamp(),
        };
        Prior {
            stamp: Some(stamp),
            live: self.write().is_some_and(is_live),
        }
    }

    /// Merges a later write into this. A change of expiry belongs to one value, and is merged into that
    /// value only. In a later value it would pass for that value's newest state.
    fn then_write(&self, record: Record) -> Self {
        let Some(missed) = self.expiry() else {
            return Self::Write(record);
        };
        let MissedExpiry { expiry, of } = missed;
        if expiry.version <= record.expiry.version || expiry.version <= record.version {
            return Self::Write(record);
        }
        if of == Some(record.version) {
            return Self::Write(Record { expiry, ..record });
        }
        Self::ExpiryThenWrite(Box::new(missed), record)
    }

    /// Merges a later change of expiry into this; `None`: nothing changes.
    fn then_expiry(&self, missed: MissedExpiry, now: Millis) -> Option<Self> {
        let Some(record) = self.write() else {
            // A change for an older value does not replace one for a newer value.
            let held = self.expiry().and_then(|held| held.of);
            let is_older = missed
                .of
                .zip(held)
                .is_some_and(|(changed, held)| changed < held);
            return (!is_older).then_some(Self::Expiry(missed));
        };
        let MissedExpiry { expiry, of } = missed;
        if of.is_some_and(|changed| changed < record.version) {
            // That value was replaced by this one.
            return None;
        }
        if of.is_some_and(|changed| changed > record.version) {
            return Some(Self::ExpiryThenWrite(Box::new(missed), record.clone()));
        }
        if matches!(record.body, Body::Tombstone) || record.is_expired(now) {
            // There is no value whose expiry could change.
            return None;
        }
        let record = Record {
            expiry,
            ..record.clone()
        };
        Some(match self.expiry() {
            Some(earlier) => Self::ExpiryThenWrite(Box::new(earlier), record),
            None => Self::Write(record),
        })
    }
}

/// A stored hint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hint {
    /// What was missed.
    pub missed: Missed,
    /// When the hint was stored.
    pub since: Millis,
}

/// The result of storing a hint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    /// The hint is stored, and replaces this earlier state.
    Kept(Prior),
    /// A newer hint is stored already.
    Superseded(Prior),
    /// The limit for all hints is reached.
    Full,
}

/// Hints that were dropped because they are obsolete.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Ended {
    /// The home and the key of each dropped hint.
    pub hints: Vec<(NodeTag, Box<[u8]>)>,
    /// How many of the hints were too old; the values of the others have expired.
    pub too_old: u64,
}

/// The hints stored for one home.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HintSummary {
    /// The number of hints.
    pub count: u64,
    /// The size of the hints in bytes.
    pub bytes: u64,
    /// When the oldest hint was stored.
    pub oldest: Option<Millis>,
}

/// All hints of one stand-in.
#[derive(Debug)]
pub struct HintQueues {
    limits: HintLimits,
    homes: BTreeMap<NodeTag, Queue>,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Queue {
    hints: LinkedHashMap<Box<[u8]>, Hint>,

    bytes: u64,
}

impl Queue {
    fn get(&self, key: &[u8]) -> Option<&Hint> {
        self.hints.get(key)
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &Hint)> {
        self.hints.iter().map(|(key, hint)| (&key[..], hint))
    }

    fn count(&self) -> u64 {
        self.hints.len() as u64
    }
}

impl HintQueues {
    /// No hints yet.
    #[must_use]
    pub const fn new(limits: HintLimits) -> Self {
        Self {
            limits,
            homes: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Changes how many bytes of hints are stored. Those that are stored already stay.
    pub const fn set_bytes_max(&mut self, bytes_max: u64) {
        self.limits.bytes_max = bytes_max;
    }

    /// Stores a write for a home.
    pub fn keep(
        &mut self,
        home: NodeTag,
        key: &[u8],
        record: RecordRef<'_>,
        since: Millis,
    ) -> Kept {
        let held = self.get(home, key).map(|held| &held.missed);
        let prior = held.map_or_default(|held| held.prior(since));
        let write = held.and_then(Missed::write);
        if let Some(write) = write.filter(|_| record.kind.is_mergeable())
            && write.value_bytes() + record.value_bytes() > MERGED_BYTES_MAX
        {
            return Kept::Full;
        }
        if let Some(merged) = write.and_then(|write| merged(write.into(), record)) {
            let missed = Missed::Write(merged);
            return self.put(home, key, Hint { missed, since }, prior);
        }
        if write.is_some_and(|write| write.stamp() > record.stamp()) {
            return Kept::Superseded(prior);
        }
        // Copied: a slice would keep the whole received frame in memory.
        let record = record.to_record();
        let missed = match held {
            Some(held) => held.then_write(record),
            None => Missed::Write(record),
        };
        self.put(home, key, Hint { missed, since }, prior)
    }

    /// Stores a change of expiry for a home.
    pub fn keep_expiry(
        &mut self,
        home: NodeTag,
        key: &[u8],
        expiry: MissedExpiry,
        since: Millis,
    ) -> Kept {
        let held = self.get(home, key).map(|held| &held.missed);
        let prior = held.map_or_default(|held| held.prior(since));
        let missed = match held {
            Some(held) if held.stamp().newest() > expiry.expiry.version => {
                return Kept::Superseded(Prior {
                    stamp: Some(held.stamp()),
                    ..prior
                });
            }
            Some(held) => held.then_expiry(expiry, since),
            None => Some(Missed::Expiry(expiry)),
        };
        match missed {
            Some(missed) => self.put(home, key, Hint { missed, since }, prior),
            None => Kept::Kept(prior),
        }
    }

    /// Adds a hint that was stored before, for example on disk. Of several for one key the newest
    /// stays, in whatever order they are added.
    pub fn restore(&mut self, home: NodeTag, key: &[u8], hint: Hint) {
        let held = self.get(home, key).and_then(|held| held.missed.write());

        let both = held.zip(hint.missed.write());
        let order = both.map(|(held, other)| held.stamp().cmp(&other.stamp()));
        if let Some(merged) = both.and_then(|(held, other)| merged(held.into(), other.into())) {
            let missed = Missed::Write(merged);
            return self.replace(home, key, Hint { missed, ..hint });
        }
        let held = self.get(home, key).map(|held| &held.missed);
        // A change of expiry alone must not replace the value that it belongs to.
        let missed = match (held, &hint.missed) {
            (Some(held @ Missed::Expiry(_)), Missed::Write(record)) => {
                Some(held.then_write(record.clone()))
            }
            (Some(held @ Missed::Expiry(own)), Missed::ExpiryThenWrite(other, record)) => {
                match own.expiry.version > other.expiry.version {
                    true => Some(held.then_write(record.clone())),
                    false => Some(hint.missed),
                }
            }
            (Some(held), Missed::Expiry(missed)) => {
                let is_newer = missed.expiry.version >= held.stamp().newest();
                held.then_expiry(*missed, hint.since).filter(|_| is_newer)
            }
            (Some(held), other)
                if order
                    .is_some_and(|order| order.then(held.stamp().cmp(&other.stamp())).is_gt()) =>
            {
                None
            }
            (Some(_) | None, _) => Some(hint.missed),
        };
        if let Some(missed) = missed {
            // Hints that were accepted before are not refused if the limit is lower now.
            self.replace(home, key, Hint { missed, ..hint });
        }
    }

    /// The newest write stored for a key, for any home.
    #[must_use]
    pub fn read(&self, key: &[u8]) -> Option<&Record> {
        let hints = self.homes.values().filter_map(|queue| queue.get(key));
        let records = hints.filter_map(|hint| hint.missed.write());
        records.max_by_key(|record| record.stamp())
    }

    /// The mergeable writes stored for a key, for all homes together.
    #[must_use]
    pub fn read_merged(&self, key: &[u8]) -> Option<Record> {
        let hints = self.homes.values().filter_map(|queue| queue.get(key));
        let records = hints.filter_map(|hint| hint.missed.write());
        let records = records.filter(|record| record.kind.is_mergeable()).cloned();
        records.reduce(|one, other| merged((&one).into(), (&other).into()).unwrap_or(one))
    }

    /// The hint for a key and a home.
    #[must_use]
    pub fn get(&self, home: NodeTag, key: &[u8]) -> Option<&Hint> {
        self.homes.get(&home)?.get(key)
    }

    /// The oldest hints for a home, up to about this many bytes.
    #[must_use]
    pub fn oldest(&self, home: NodeTag, bytes_max: u64) -> Vec<(Bytes, Missed)> {
        self.homes
            .get(&home)
            .map_or_default(|queue| first(&queue.hints, bytes_max))
    }

    /// Removes a hint if it still has this stamp. Returns whether it did.
    pub fn remove(&mut self, home: NodeTag, key: &[u8], stamp: Stamp) -> bool {
        let is_same = |hint: &Hint| hint.missed.stamp() == stamp;
        if !self.get(home, key).is_some_and(is_same) {
            return false;
        }
        self.take(home, key).is_some()
    }

    /// Moves a hint to the end of its home's queue.
    pub fn postpone(&mut self, home: NodeTag, key: &[u8]) {
        if let Some(queue) = self.homes.get_mut(&home) {
            queue.hints.to_back(key);
        }
    }

    /// Removes all hints for a home. Returns their keys.
    pub fn remove_all(&mut self, home: NodeTag) -> Vec<Box<[u8]>> {
        let Some(queue) = self.homes.remove(&home) else {
            return Vec::new();
        };
        self.bytes -= queue.bytes;
        queue.hints.into_iter().map(|(key, _)| key).collect()
    }

    /// Removes the hints for which `is_gone` returns true. Returns their homes and keys.
    pub fn remove_where(
        &mut self,
        is_gone: impl Fn(&[u8], &Hint) -> bool,
    ) -> Vec<(NodeTag, Box<[u8]>)> {
        let gone = self.iter().filter(|(_, key, hint)| is_gone(key, hint));
        let gone: Vec<_> = gone.map(|(home, key, _)| (home, Box::from(key))).collect();
        for (home, key) in &gone {
            self.take(*home, key);
        }
        gone
    }

    /// Removes the hints that are obsolete or too old at `now`. `is_spared` tells the keys whose hints may be older.
    pub fn expire(&mut self, now: Millis, is_spared: impl Fn(&[u8]) -> bool) -> Ended {
        let window = u64::try_from(self.limits.window.as_millis()).unwrap_or(u64::MAX);
        let since_min = Millis(now.0.saturating_sub(window));
        // Other hints are needed more: without them writes fail.
        let is_crowded = self.bytes > self.limits.bytes_max / 2;
        let mut ended = Ended::default();
        for (&home, queue) in &self.homes {
            for (key, hint) in queue.iter() {
                let is_too_old = hint.since < since_min && !is_spared(key);
                ended.too_old += u64::from(is_too_old);
                let is_shorter = || hint.missed.has_ended() || hint.missed.ended(now).is_some();
                if is_too_old || hint.missed.is_over(now) || (is_crowded && is_shorter()) {
                    ended.hints.push((home, key.into()));
                }
            }
        }
        for (home, key) in &ended.hints {
            self.take(*home, key);
        }
        let shorter = self.iter().filter_map(|(home, key, hint)| {
            let missed = hint.missed.ended(now)?;
            let since = hint.since;
            Some((home, Box::<[u8]>::from(key), Hint { missed, since }))
        });
        let shorter: Vec<_> = shorter.collect();
        for (home, key, hint) in shorter {
            self.replace(home, &key, hint);
        }
        ended
    }

    /// All hints.
    pub fn iter(&self) -> impl Iterator<Item = (NodeTag, &[u8], &Hint)> {
        self.homes
            .iter()
            .flat_map(|(&home, queue)| queue.iter().map(move |(key, hint)| (home, key, hint)))
    }

    /// A summary of the hints for each home.
    #[must_use]
    pub fn summaries(&self) -> BTreeMap<NodeTag, HintSummary> {
        let summary = |queue: &Queue| HintSummary {
            count: queue.count(),

            bytes: queue.bytes,
            oldest: queue.hints.front().map(|(_, hint)| hint.since),
        };
        let homes = self.homes.iter();
        homes.map(|(&home, queue)| (home, summary(queue))).collect()
    }

    /// Whether there is a hint for this home that was stored before `time`, or so it seems: also one from before the clock
    /// was set back.
    #[must_use]
    pub fn has_older(&self, home: NodeTag, time: Millis, now: Millis) -> bool {
        let queue = self.homes.get(&home);
        // The oldest are mostly at the front.
        let mut hints = queue.into_iter().flat_map(|queue| queue.hints.values());
        hints.any(|hint| hint.since < time || hint.since > now)
    }

    /// The oldest version of all hints, each of which is read.
    #[must_use]
    pub fn oldest_version(&self) -> Option<Version> {
        self.iter()
            .map(|(.., hint)| hint.missed.stamp().value)
            .min()
    }

    /// The number of hints.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.homes.values().map(Queue::count).sum()
    }

    /// The bytes of all hints.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    fn put(&mut self, home: NodeTag, key: &[u8], hint: Hint, prior: Prior) -> Kept {
        let before = self.get(home, key).map_or_default(|held| size(key, held));
        let after = size(key, &hint);
        if after > before && self.bytes - before + after > self.limits.bytes_max {
            return Kept::Full;
        }
        self.replace(home, key, hint);
        Kept::Kept(prior)
    }

    fn replace(&mut self, home: NodeTag, key: &[u8], hint: Hint) {
        self.take(home, key);
        let bytes = size(key, &hint);
        let queue = self.homes.entry(home).or_default();
        queue.hints.insert(key.into(), hint);
        queue.bytes += bytes;
        self.bytes += bytes;
    }

    fn take(&mut self, home: NodeTag, key: &[u8]) -> Option<Hint> {
        let queue = self.homes.get_mut(&home)?;
        let hint = queue.hints.remove(key)?;
        let bytes = size(key, &hint);
        queue.bytes -= bytes;
        self.bytes -= bytes;
        if queue.count() == 0 {
            // Its table is freed too: a past outage must not hold on to memory.
            self.homes.remove(&home);
        }
        Some(hint)
    }
}

/// The first of these hints, up to about this many bytes.
fn first(hints: &LinkedHashMap<Box<[u8]>, Hint>, bytes_max: u64) -> Vec<(Bytes, Missed)> {
    let mut bytes = 0;
    let first = hints.iter().take_while(|(key, hint)| {
        let is_first = bytes == 0;
        bytes += size(key, hint);
        is_first || bytes <= bytes_max
    });
    first
        .map(|(key, hint)| (Bytes::copy_from_slice(key), hint.missed.clone()))
        .collect()
}

/// Merges two records. `None`: they are not mergeable values of one type.
fn merged(one: RecordRef<'_>, other: RecordRef<'_>) -> Option<Record> {
    let mut state = Mergeable::of(one).filter(|_| one.kind == other.kind)?;
    state.merge(Mergeable::of(other)?);
    Some(state.to_record())
}

fn size(key: &[u8], hint: &Hint) -> u64 {
    HINT_BYTES + key.len() as u64 + hint.missed.value_bytes()
}

/// The memory that a hint needs in addition to its key and its value.
pub(crate) const HINT_BYTES: u64 = 248;

/// Hints are merged under the lock of all queues, and written to the disk again as a whole.
const MERGED_BYTES_MAX: usize = 1024 * 1024;

#[cfg(test)]
mod tests;
