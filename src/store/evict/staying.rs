//! What other homes must know of the records that a turn does not evict.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::super::{Group, Store, table_hash};
use super::{Leaving, Scope};
use quorate_core::model::{EvictionTurn, HlcTime, PartitionId};

/// The records of a group that a turn has not evicted. Each is named by its partition and 32 bits of the hash of its key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Staying {
    /// The remaining records that are not newer than the newest victim.
    pub rest: Vec<(PartitionId, u32)>,
    /// Set if `rest` is long: the scope of the victims, and the keys that a filter must distinguish from the victims.
    pub filtered: Option<(Scope, Vec<(PartitionId, u32)>)>,
}

impl Store {
    /// Other homes learn 32 bits of each key. About one turn in a thousand has a victim with a *twin*: a record that has
    /// the same bits and is old enough, so that they would drop it too. Then it is evicted here as well. If it must not
    /// be, the victim stays.
    pub(super) fn treat_twins_alike(
        &self,
        group: &Group,
        leaving: &mut Vec<Leaving>,
        turn_of: &impl Fn(&[u8], bool) -> EvictionTurn,
    ) {
        let record = |bucket| Some(group.slab.get(group.table.get_bucket(bucket)?.place()));
        let newest = |one: &Leaving| Some(record(one.bucket)?.stamp().newest());
        let mut all_twins = Vec::new();
        for one in &*leaving {
            let key = Self::key_in_group(one.hash);
            let buckets = group.table.iter_hash_buckets(table_hash(one.hash));
            let others = buckets.filter(|bucket| *bucket != one.bucket);
            let readable =
                others.filter(|bucket| record(*bucket).is_some_and(|it| !it.is_unreadable()));
            let twins = readable.filter_map(|bucket| self.leaving(group, bucket));
            all_twins.extend(
                twins
                    .filter(|twin| Self::key_in_group(twin.hash) == key)
                    .take(TWINS_MAX),
            );
        }
        if all_twins.is_empty() {
            return;
        }
        let up_to = leaving.iter().filter_map(newest).max();
        all_twins.retain(|twin| newest(twin) <= up_to);
        let must_stay = |twin: &&Leaving| {
            let turn = record(twin.bucket)
                .map(|it| turn_of(it.key(), it.expires_at().is_some() || !it.is_value()));
            turn == Some(EvictionTurn::Never)
        };
        let key = |one: &Leaving| Self::key_in_group(one.hash);
        let spared: BTreeSet<u32> = all_twins.iter().filter(must_stay).map(key).collect();
        let mut seen = BTreeSet::new();
        leaving.extend(all_twins);
        leaving.retain(|one| !spared.contains(&key(one)) && seen.insert(one.bucket));
    }

    /// `all`: when each record of the group was written, and its bucket. `None`: there are no victims.
    pub(super) fn staying(
        &self,
        group: &Group,
        mut all: Vec<(u64, usize)>,
        leaving: &[Leaving],
    ) -> Option<Staying> {
        let mut victims = vec![None; group.table.num_buckets()];
        leaving
            .iter()
            .for_each(|one| victims[one.bucket] = Some(one));
        let mut young_from = u64::MAX;
        let mut up_to = None;
        let mut of_main = Vec::new();
        all.retain(|&(written, bucket)| {
            let Some(victim) = victims[bucket] else {
                return true;
            };
            up_to = up_to.max(Some(written));
            // Other homes take the range of buckets for the way of the hand.
            match victim.is_small || victim.is_expired {
                true => young_from = young_from.min(written),
                false => of_main.push((written, Self::key_in_group(victim.hash))),
            }
            false
        });
        let up_to = up_to?;
        let old = all.iter().filter(|(written, _)| *written <= up_to);
        let old = old.filter_map(|&(written, bucket)| Some((written, self.key_at(group, bucket)?)));
        let old: Vec<_> = old.collect();
        let filtered = (old.len() > leaving.len() / FEW_PART).then(|| {
            let older = of_main.iter().filter(|(written, _)| *written < young_from);
            let older = older.map(|(_, key)| *key);
            let scope = Scope::around(HlcTime(young_from), older, victims.len());
            let inside = old
                .iter()
                .filter(|(written, (_, key))| scope.contains(HlcTime(*written), *key));
            let keys = inside
                .map(|(_, key)| *key)
                .chain(self.newest_of(group, all));
            (scope, keys.collect())
        });
        let rest = old.into_iter().map(|(_, key)| key).collect();
        Some(Staying { rest, filtered })
    }

    /// The keys of the newest of these records: about those of the last tenth of a second, at full speed. Another home may
    /// still hold an older record of them.
    fn newest_of(&self, group: &Group, mut all: Vec<(u64, usize)>) -> Vec<(PartitionId, u32)> {
        let count = all.len() / NEWEST_PART;
        all.select_nth_unstable_by_key(count, |(written, _)| Reverse(*written));
        let keys = all[..count]
            .iter()
            .map(|(_, bucket)| self.key_at(group, *bucket));
        keys.flatten().collect()
    }

    fn key_at(&self, group: &Group, bucket: usize) -> Option<(PartitionId, u32)> {
        let Leaving { hash, .. } = self.leaving(group, bucket)?;
        Some((self.partition_of(hash), Self::key_in_group(hash)))
    }
}

/// A filter takes a bit for each victim, and a list of what stays 32 for each key.
const FEW_PART: usize = 32;
/// One in this many records of a group counts as recently written.
const NEWEST_PART: usize = 64;
/// More twins of one key do not occur by chance.
const TWINS_MAX: usize = 4;
