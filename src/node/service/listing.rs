//! Finds the keys that `SCAN` and `KEYS` want of this home.

use std::ops::ControlFlow;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::ReplicaService;
use quorate_command::Pattern;
use quorate_core::model::{Database, PartitionId};
use quorate_core::wire::{KeysRequest, ListedKeys};
use quorate_store::{ListedKey, Store};

struct Search<'a> {
    request: &'a KeysRequest,
    database: Database,
    pattern: Option<Pattern>,
    listed: ListedKeys,
    spent: Spent,
}

#[derive(Clone, Copy, Default)]
struct Spent {
    keys: usize,
    /// The steps spent on matching the pattern, plus an equivalent for reading the records.
    steps: usize,
    /// The size of the answer so far.
    bytes: usize,
}

impl ReplicaService {
    /// The first keys that a request wants, and whether their partitions are complete. It ends before a partition that is
    /// sealed, or in which a term hides keys.
    pub fn list_keys<'f>(&'f self, request: &'f KeysRequest) -> BoxFuture<'f, (ListedKeys, bool)> {
        Box::pin(async move {
            let database = Database::all().nth(request.query.database);
            let (Some(database), Ok(pattern)) = (
                database,
                request
                    .query
                    .pattern
                    .as_deref()
                    .map(Pattern::new)
                    .transpose(),
            ) else {
                return (ListedKeys::default(), false);
            };
            let hidden = self.replica.await_terms(database).await;
            let mut search = Search {
                request,
                database,
                pattern,
                listed: ListedKeys::default(),
                spent: Spent::default(),
            };
            let mut is_complete = true;
            let mut yielded_at = 0;
            let is_open = |partition: &&PartitionId| {
                u32::from(partition.0) < self.partitions.count()
                    && !self.replica.seals.holds_back(**partition)
                    && !hidden.contains(*partition)
            };
            let open = &request.partitions[..request.partitions.iter().take_while(is_open).count()];
            for of_group in open.chunk_by(|a, b| Store::group(*a) == Store::group(*b)) {
                if search.is_over() {
                    break;
                }
                is_complete &= of_group
                    .iter()
                    .all(|partition| self.replica.has_whole(*partition));
                search.add_group(&self.replica.store, of_group, self.partitions.count());
                if search.spent.steps > yielded_at + STEPS_A_TURN {
                    yielded_at = search.spent.steps;
                    tokio::task::yield_now().await;
                }
            }
            (search.listed, is_complete)
        })
    }
}

impl Search<'_> {
    /// Goes on with some partitions of one group, out of the given number in the ring.
    fn add_group(&mut self, store: &Store, partitions: &[PartitionId], in_ring: u32) {
        let group = Store::group(partitions[0]);
        let before = (self.listed.keys.len(), self.spent);
        let few = self
            .request
            .count
            .saturating_sub(self.spent.keys)
            .min(STEPS_MAX / RECORD_STEPS);
        let is_listed = store.list_all(group, self.database, few, |record| {
            self.examine(record);
            flow(self.spent.bytes > 2 * BYTES_MAX || self.spent.steps > before.1.steps + STEPS_MAX)
        });
        if is_listed {
            self.listed.covered += partitions.len();
            return;
        }
        self.listed.keys.truncate(before.0);
        self.spent = before.1;
        // The number of partitions is a power of two.
        let width = u64::MAX / u64::from(in_ring);
        for partition in partitions {
            if self.is_over() {
                return;
            }
            let first = u64::from(partition.0) * width.wrapping_add(1);
            self.listed.covered += 1;
            self.listed.until = store.list_in_order(
                group,
                self.database,
                first.max(self.request.from)..=first + width,
                |record| {
                    self.spent.steps += LOOK_UP_STEPS;
                    self.examine(record);
                    flow(self.is_over())
                },
            );
        }
    }

    fn examine(&mut self, record: ListedKey<'_>) {
        let key = record.key();
        self.spent.keys += usize::from(record.is_value());
        self.spent.steps += RECORD_STEPS + key.len() / 8;
        if self.pattern.as_ref().is_some_and(|pattern| {
            !pattern.matches_counted(Database::split(key).1, &mut self.spent.steps)
        }) {
            return;
        }
        let (hash, partition) = record.position();
        if hash >= self.request.from
            && let Ok(place) = self.request.partitions.binary_search(&partition)
            && let Some(held) = record.summary()
            && self
                .request
                .query
                .kind
                .as_ref()
                .is_none_or(|kind| kind.eq_ignore_ascii_case(held.kind.name().as_bytes()))
        {
            self.spent.bytes += key.len() + SUMMARY_BYTES;
            self.listed
                .keys
                .push((place, Bytes::copy_from_slice(key), held));
        }
    }

    fn is_over(&self) -> bool {
        self.spent.keys >= self.request.count.max(1)
            || self.spent.bytes >= BYTES_MAX
            || self.spent.steps >= STEPS_MAX
    }
}

const fn flow(ends: bool) -> ControlFlow<()> {
    if ends {
        ControlFlow::Break(())
    } else {
        ControlFlow::Continue(())
    }
}

/// About half a millisecond.
const STEPS_A_TURN: usize = 500_000;
const STEPS_MAX: usize = 4 * STEPS_A_TURN;
const RECORD_STEPS: usize = 32;
const LOOK_UP_STEPS: usize = 128;
const BYTES_MAX: usize = 128 * 1024;
const SUMMARY_BYTES: usize = 48;
