//! What a group holds of each database, so that counts and pages of keys need no pass over its records.
//!
//! Little memory goes into this. Of the expiries it knows only the earliest, and of a large database it keeps the order of the
//! hashes only during a scan. What is missing takes one pass, which then serves many requests.

use std::collections::BTreeMap;

use super::digests::GROUP;
use super::packed::Packed;
use quorate_core::model::{Database, KeyCounts, KeyHasher, Kind, Millis, Version};

/// Follows each change of a slab.
#[derive(Debug)]
pub(super) struct Catalog {
    hasher: KeyHasher,
    partitions: u32,
    /// The databases that have records in the group.
    databases: Vec<Shelf>,
    records: usize,
    /// How many live keys end at each time before `horizon`.
    ending: BTreeMap<Life, u32>,
    horizon: Millis,
    /// Keys that end until then are not counted as live.
    passed: Millis,
    /// How many of the keys that ended by `passed` count as expired values.
    expired: u64,
}

/// The records of one database.
#[derive(Debug)]
pub(super) struct Shelf {
    pub(super) database: Database,
    /// With tombstones.
    pub(super) records: usize,
    /// None is older, so an earlier flush covers none.
    pub(super) oldest: Version,
    /// For each partition.
    live: [Tally; GROUP as usize],
    /// The hashes of their keys, sorted.
    pub(super) order: Option<Vec<u64>>,
    /// After so many changes without a scan, the order costs more than it saves.
    pub(super) changes_left: u32,
}

#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    keys: u32,
    expires: u32,
    /// The sum of their expiries, which may wrap.
    ends: u64,
}

/// What a record adds to the counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Life {
    until: Millis,
    database: Database,
    place: u8,
    /// Whether `until` is the expiry of a client's value.
    expires: bool,
}

/// What matters of a record, apart from its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span(Option<(Millis, bool)>);

impl Span {
    #[inline]
    pub(super) fn of(record: Packed<'_>) -> Self {
        let kind = record.kind();
        Self(
            record
                .live_until()
                .map(|until| (until, kind != Kind::Locked && !kind.is_mergeable())),
        )
    }
}

impl Catalog {
    pub(super) const fn new(hasher: KeyHasher, partitions: u32) -> Self {
        Self {
            hasher,
            partitions,
            databases: Vec::new(),
            records: 0,
            ending: BTreeMap::new(),
            horizon: NEVER,
            passed: Millis(0),
            expired: 0,
        }
    }

    /// A new catalog of these records.
    pub(super) fn of<'a, R: Iterator<Item = Packed<'a>>>(&self, records: R, now: Millis) -> Self {
        // The limit for expiries follows the number of records.
        let mut new = Self {
            passed: now,
            records: self.records,
            ..Self::new(self.hasher, self.partitions)
        };
        records.for_each(|record| new.add(record));
        new.records -= self.records;
        new
    }

    pub(super) fn add(&mut self, record: Packed<'_>) {
        let database = Database::split(record.key()).0;
        let version = record.stamp().value;
        if self.shelf(database).is_none() {
            self.databases.reserve_exact(1);
            self.databases.push(Shelf {
                database,
                records: 0,
                oldest: version,
                live: Default::default(),
                order: Some(Vec::new()),
                changes_left: 0,
            });
        }
        self.records += 1;
        let hash = self.hasher.hash(record.key());
        let all = self.records;
        if let Some(shelf) = self.shelf(database) {
            shelf.records += 1;
            shelf.oldest = shelf.oldest.min(version);
            if let Some(order) = shelf.order_to_change(all) {
                order.insert(order.partition_point(|other| *other < hash), hash);
            }
        }
        self.count(database, hash, Span::of(record), 1);
    }

    pub(super) fn remove(&mut self, record: Packed<'_>) {
        let database = Database::split(record.key()).0;
        let hash = self.hasher.hash(record.key());
        self.count(database, hash, Span::of(record), -1);
        debug_assert!(
            self.records > 0,
            "each record is counted before it is removed"
        );
        self.records = self.records.saturating_sub(1);
        let all = self.records;
        if let Some(shelf) = self.shelf(database) {
            shelf.records -= 1;
            if let Some(order) = shelf.order_to_change(all)
                && let Ok(place) = order.binary_search(&hash)
            {
                order.remove(place);
            }
        }
        self.databases.retain(|shelf| shelf.records > 0);
    }

    /// A record has replaced one of the same key.
    #[inline]
    pub(super) fn replace(&mut self, before: Span, record: Packed<'_>) {
        let after = Span::of(record);
        if after != before {
            let database = Database::split(record.key()).0;
            let hash = self.hasher.hash(record.key());
            self.count(database, hash, before, -1);
            self.count(database, hash, after, 1);
        }
    }

    /// Stops counting the keys that have ended. Returns `false` if it does not know all of them.
    pub(super) fn advance(&mut self, now: Millis) -> bool {
        while let Some(first) = self
            .ending
            .first_entry()
            .filter(|first| first.key().until <= now && first.key().until < self.horizon)
        {
            let (life, count) = first.remove_entry();
            self.passed = life.until;
            self.tally(life, -count.cast_signed());
            self.expired += u64::from(life.expires) * u64::from(count);
        }
        (self.passed..self.horizon).contains(&now)
    }

    pub(super) fn shelves(&self) -> &[Shelf] {
        &self.databases
    }

    pub(super) fn shelf(&mut self, database: Database) -> Option<&mut Shelf> {
        self.databases
            .iter_mut()
            .find(|shelf| shelf.database == database)
    }

    /// How many values have expired, but are still held.
    pub(super) const fn expired(&self) -> u64 {
        self.expired
    }

    /// Frees the orders of large databases.
    pub(super) fn end_scans(&mut self) {
        for shelf in &mut self.databases {
            shelf.changes_left = 0;
            shelf.order_to_change(self.records);
        }
    }

    fn count(&mut self, database: Database, hash: u64, span: Span, change: i32) {
        let Some((until, expires)) = span.0.filter(|_| !database.is_hidden()) else {
            return;
        };
        if until <= self.passed {
            self.expired = self
                .expired
                .saturating_add_signed(i64::from(expires) * i64::from(change));
            return;
        }
        let partition = (u128::from(hash) * u128::from(self.partitions)) >> 64;
        let life = Life {
            until,
            database,
            place: (partition % u128::from(GROUP)) as u8,
            expires,
        };
        self.tally(life, change);
        if until < self.horizon {
            let count = self.ending.entry(life).or_default();
            *count = count.saturating_add_signed(change);
            if *count == 0 {
                self.ending.remove(&life);
            }
            if self.ending.len() > FEW + self.records / SHARE
                && let Some((last, _)) = self.ending.pop_last()
            {
                self.horizon = self.horizon.min(last.until);
            }
        }
    }

    fn tally(&mut self, life: Life, change: i32) {
        if let Some(shelf) = self.shelf(life.database) {
            let tally = &mut shelf.live[usize::from(life.place)];
            tally.keys = tally.keys.saturating_add_signed(change);
            if life.until != NEVER {
                tally.expires = tally.expires.saturating_add_signed(change);
                tally.ends = tally
                    .ends
                    .wrapping_add_signed(life.until.0.cast_signed().wrapping_mul(change.into()));
            }
        }
    }
}

impl Shelf {
    /// The live keys of the partition with this place in the group.
    pub(super) fn counts(&self, place: usize, now: Millis) -> KeyCounts {
        let Tally {
            keys,
            expires,
            ends,
        } = self.live[place];
        KeyCounts {
            keys: keys.into(),
            expires: expires.into(),
            ttl_ms: ends.wrapping_sub(now.0.wrapping_mul(expires.into())),
        }
    }

    /// The order, if it is still worth keeping in a group with so many records.
    fn order_to_change(&mut self, all: usize) -> Option<&mut Vec<u64>> {
        self.changes_left = self.changes_left.saturating_sub(1);
        if self.changes_left == 0 && self.records > FEW + all / SHARE {
            self.order = None;
        }
        self.order.as_mut()
    }
}

const NEVER: Millis = Millis(u64::MAX);
/// How many expiry times, and how many key hashes of a database, a catalog always keeps. It keeps one more for every `SHARE`
/// records of the group.
const FEW: usize = 16;
const SHARE: usize = 32;
