//! What other homes must know of the records that a turn does not evict.

use std::collections::BTreeSet;

use super::super::{Group, Store, table_hash};
use super::Leaving;
use quorate_core::model::{EvictionTurn, PartitionId};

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

    /// The remaining records that are not newer than the newest victim. `None`: there are no victims.
    ///
    /// `all`: when each record of the group was written, and its bucket.
    pub(super) fn staying(
        &self,
        group: &Group,
        all: &[(u64, usize)],
        leaving: &[Leaving],
    ) -> Option<Vec<(PartitionId, u32)>> {
        let mut is_victim = vec![false; group.table.num_buckets()];
        leaving.iter().for_each(|one| is_victim[one.bucket] = true);
        let victims = all.iter().filter(|(_, bucket)| is_victim[*bucket]);
        let up_to = victims.map(|(written, _)| *written).max()?;
        let old = all
            .iter()
            .filter(|(written, bucket)| *written <= up_to && !is_victim[*bucket]);
        Some(
            old.filter_map(|(_, bucket)| self.key_at(group, *bucket))
                .collect(),
        )
    }

    fn key_at(&self, group: &Group, bucket: usize) -> Option<(PartitionId, u32)> {
        let Leaving { hash, .. } = self.leaving(group, bucket)?;
        Some((self.partition_of(hash), Self::key_in_group(hash)))
    }
}

/// More twins of one key do not occur by chance.
const TWINS_MAX: usize = 4;
