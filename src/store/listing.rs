//! Lists and counts the keys of a database, by the catalogs of the groups.

use std::ops::{ControlFlow, RangeInclusive};

use super::catalog::Catalog;
use super::packed::Packed;
use super::{Group, Store, table_hash};
use quorate_core::model::{Database, Millis, PartitionId, PartitionKeys, Summary, lock};

/// A record in a listing.
#[derive(Debug, Clone, Copy)]
pub struct ListedKey<'a>(Packed<'a>, &'a Store);

impl<'a> ListedKey<'a> {
    /// The key.
    #[must_use]
    pub fn key(self) -> &'a [u8] {
        self.0.key()
    }

    /// The hash of the key, and its partition.
    #[must_use]
    pub fn position(self) -> (u64, PartitionId) {
        let hash = self.1.hasher.hash(self.key());
        (hash, self.1.partition_of(hash))
    }

    /// Whether the key's record is a value, as opposed to a tombstone.
    #[must_use]
    pub fn is_value(self) -> bool {
        self.0.is_value()
    }

    /// The state of the key; for a locked key, the state behind the lock. `None`: the key was flushed.
    #[must_use]
    pub fn summary(self) -> Option<Summary> {
        Some(self.0.unlocked_summary())
            .filter(|held| !self.1.flushes.covers(self.key(), held.stamp))
    }
}

impl Store {
    /// Shows the records of a database in a group whose hashes are in a range, in the order of these. After a `Break`, only
    /// records with the same hash follow. Returns that hash, if there are more.
    pub fn list_in_order(
        &self,
        number: u16,
        database: Database,
        hashes: RangeInclusive<u64>,
        mut show: impl FnMut(ListedKey<'_>) -> ControlFlow<()>,
    ) -> Option<u64> {
        let mut guard = self.groups.get_mut(&number)?;
        let Group { table, slab, .. } = &mut *guard;
        let is_own = |record: &Packed<'_>| Database::split(record.key()).0 == database;
        let kept = slab.catalog.shelf(database)?.order.take();
        let is_new = kept.is_none();
        let order = kept.unwrap_or_else(|| {
            let mut order = Vec::from_iter(
                slab.iter()
                    .filter(is_own)
                    .map(|record| self.hasher.hash(record.key())),
            );
            order.sort_unstable();
            order
        });
        let from = order.partition_point(|hash| hash < hashes.start());
        let mut left = order[from..]
            .chunk_by(u64::eq)
            .map(|same| same[0])
            .take_while(|hash| hashes.contains(hash));
        let last = left.find(|hash| {
            let records = table
                .iter_hash(table_hash(*hash))
                .map(|slot| slab.get(slot.place()));
            let records =
                records.filter(|record| is_own(record) && self.hasher.hash(record.key()) == *hash);
            records
                .filter(|record| show(ListedKey(*record, self)).is_break())
                .count()
                > 0
        });
        let last = last.filter(|_| left.next().is_some());
        let shelf = slab.catalog.shelf(database)?;
        shelf.order = Some(order);
        shelf.changes_left = CHANGES_PER_SCAN;
        drop(guard);
        if is_new {
            self.on_ordered(number);
        }
        last
    }

    /// Shows all records of a database in a group, in any order, if they are at most so many and that is faster than
    /// [`Self::list_in_order`]. Returns whether all were shown.
    pub fn list_all(
        &self,
        number: u16,
        database: Database,
        records_max: usize,
        show: impl FnMut(ListedKey<'_>) -> ControlFlow<()>,
    ) -> bool {
        let Some(group) = self.groups.get(&number) else {
            return true;
        };
        let mut shelves = group.slab.catalog.shelves().iter();
        shelves
            .find(|shelf| shelf.database == database)
            .is_none_or(|shelf| {
                let own = group
                    .slab
                    .iter()
                    .filter(|record| Database::split(record.key()).0 == database);
                let is_faster = shelf.order.is_none() || 2 * shelf.records > group.table.len();
                is_faster
                    && shelf.records <= records_max
                    && own
                        .map(|record| ListedKey(record, self))
                        .try_for_each(show)
                        .is_continue()
            })
    }

    /// Adds the live keys of each partition of a group. Returns how many of its values have expired since the start, and how
    /// many records had to be read for this: usually none. Unless `is_exact`, expired keys may count until they are freed.
    pub(crate) fn count_keys(
        &self,
        number: u16,
        now: Millis,
        is_exact: bool,
        out: &mut Vec<PartitionKeys>,
    ) -> (u64, usize) {
        let partitions = Self::partitions_of(number)
            .filter(|partition| u32::from(partition.0) < self.limits.partitions);
        let add = |catalog: Option<&Catalog>| {
            out.extend(partitions.enumerate().map(|(place, partition)| {
                let counts = catalog
                    .iter()
                    .flat_map(|catalog| catalog.shelves())
                    .map(|shelf| (shelf.database.number(), shelf.counts(place, now)));
                PartitionKeys {
                    partition,
                    databases: counts.filter(|(_, counts)| counts.keys > 0).collect(),
                }
            }));
        };
        let Some(mut group) = self.groups.get_mut(&number) else {
            add(None);
            return (0, 0);
        };
        let Group {
            slab,
            table,
            expired,
            ..
        } = &mut *group;
        let flushes = self.flushes.all();
        let has_flushed = |catalog: &Catalog| {
            catalog.shelves().iter().any(|shelf| {
                !shelf.database.is_hidden() && shelf.oldest <= flushes.of(shelf.database)
            })
        };
        let mut read = 0;
        if has_flushed(&slab.catalog) || (!slab.catalog.advance(now) && is_exact) {
            *slab.catalog = slab.catalog.of(slab.iter(), now);
            read = table.len();
        }
        if !has_flushed(&slab.catalog) {
            add(Some(&slab.catalog));
            return (*expired + slab.catalog.expired(), read);
        }
        // Only until the flushed records are freed.
        add(Some(
            &slab.catalog.of(
                slab.iter()
                    .filter(|record| !self.flushes.covers(record.key(), record.stamp())),
                now,
            ),
        ));
        (
            *expired
                + slab
                    .iter()
                    .filter(|record| self.counts_as_expired(*record, now))
                    .count() as u64,
            read,
        )
    }

    /// Frees the order of the group that has had one for the longest time, if there are many.
    fn on_ordered(&self, number: u16) {
        let mut ordered = lock(&self.ordered);
        ordered.retain(|other| *other != number);
        ordered.push(number);
        let oldest = (ordered.len() > ORDERED_MAX).then(|| ordered.remove(0));
        drop(ordered);
        if let Some(mut group) = oldest.and_then(|oldest| self.groups.get_mut(&oldest)) {
            group.slab.catalog.end_scans();
        }
    }
}

/// The number of changes to a sorted order of keys that take about as long as building a new order.
const CHANGES_PER_SCAN: u32 = 256;
/// How many scans can be in different groups without slowing each other.
const ORDERED_MAX: usize = 32;
