//! What other homes must know of the records that a turn does not evict.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::super::{Group, Store, table_hash};
use super::Leaving;
use crate::model::{EvictionTurn, PartitionId};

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
            let turn = record(twin.bucket).map(|it| turn_of(it.key(), it.expires_at().is_some()));
            turn == Some(EvictionTurn::Never)
        };
        let key = |one: &Leaving| Self::key_in_group(one.hash);
        let spared: BTreeSet<u32> = all_twins.iter().filter(must_stay).map(key).collect();
        let mut seen = BTreeSet::new();
        leaving.extend(all_twins);
        leaving.retain(|one| !spared.contains(&key(one)) && seen.insert(one.bucket));
    }

    /// The keys that stay, although they are not newer than the victims.
    pub(super) fn rest_of(
        &self,
        group: &Group,
        all: &[(u64, usize)],
        leaving: &[Leaving],
    ) -> Option<Vec<(PartitionId, u32)>> {
        let mut is_victim = vec![false; group.table.num_buckets()];
        leaving.iter().for_each(|one| is_victim[one.bucket] = true);
        let is_gone = |(_, bucket): &&(u64, usize)| is_victim[*bucket];
        let up_to = all
            .iter()
            .filter(is_gone)
            .map(|(written, _)| *written)
            .max()?;
        let stays = |one: &&(u64, usize)| one.0 <= up_to && !is_gone(one);
        let rest = all.iter().filter(stays);
        Some(
            rest.filter_map(|(_, bucket)| self.key_at(group, *bucket))
                .collect(),
        )
    }

    /// The keys of the newest records that stay: about those of the last tenth of a second, at full speed.
    pub(super) fn newest_of(
        &self,
        group: &Group,
        mut all: Vec<(u64, usize)>,
        leaving: &[Leaving],
    ) -> Vec<(PartitionId, u32)> {
        let count = all.len() / NEWEST_PART;
        all.select_nth_unstable_by_key(count, |(written, _)| Reverse(*written));
        let stay = all[..count].iter().map(|(_, bucket)| *bucket);
        let mut buckets: BTreeSet<usize> = stay.collect();
        leaving
            .iter()
            .for_each(|one| _ = buckets.remove(&one.bucket));
        let keys = buckets.into_iter().map(|bucket| self.key_at(group, bucket));
        keys.flatten().collect()
    }

    fn key_at(&self, group: &Group, bucket: usize) -> Option<(PartitionId, u32)> {
        let Leaving { hash, .. } = self.leaving(group, bucket)?;
        Some((self.partition_of(hash), Self::key_in_group(hash)))
    }
}

/// This part of a group counts as written last.
const NEWEST_PART: usize = 64;
/// More twins of one key do not occur by chance.
const TWINS_MAX: usize = 4;
