//! This node's part in a purge of tombstones: see `cluster::workers::purger`.

use std::sync::Arc;

use super::ReplicaService;
use quorate_core::model::HlcTime;
use quorate_core::ring::Phase;
use quorate_core::wire::{PURGE_KEYS_MAX, PurgeStep, Refusal, WirePurge};
use quorate_store::{PurgeVote, TombstoneId};

impl ReplicaService {
    /// Runs one step, in time linear in its tombstones. Returns up to which time it holds, and any votes.
    ///
    /// # Errors
    /// When the ring is another one or is changing, the time is still to come, or there are too many tombstones.
    pub fn purge(&self, purge: &WirePurge<'_>) -> Result<(HlcTime, Vec<u8>), Refusal> {
        let view = Arc::clone(&self.view.borrow());
        let replica = &self.replica;
        let up_to = purge.up_to;
        let is_at_rest = view.phase() == Phase::Stable && view.loans().is_empty();
        if view.version() != purge.ring || !is_at_rest || self.is_barred() {
            return Err(Refusal::OtherRing);
        }
        if purge.tombstones.len() > PURGE_KEYS_MAX * size_of::<TombstoneId>() {
            return Err(Refusal::TooBig);
        }
        let now = replica.clock.read(self.clock.wall());
        let mut hashes = purge
            .tombstones
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(u64::from_le_bytes);
        let tombstones = std::iter::from_fn(|| {
            let (key_hash, state) = hashes.next().zip(hashes.next())?;
            Some(TombstoneId { key_hash, state })
        });
        // After a crash, the log must not have a value without the tombstone that the other homes have purged.
        let store = &replica.store;
        let saved_until = if store.moments.has_any() {
            HlcTime(0)
        } else {
            store.unsaved.saved_until()
        };
        let vote = |tombstone: TombstoneId| {
            if replica.is_complete(self.partitions.of(tombstone.key_hash)) && up_to <= saved_until {
                replica.store.vote_on_purge(tombstone, up_to) as u8
            } else {
                PurgeVote::Needed as u8
            }
        };
        match purge.step {
            PurgeStep::BarHints => Ok((
                self.handoff.bar_up_to(up_to.min(now).min(saved_until)),
                Vec::new(),
            )),
            PurgeStep::Vote | PurgeStep::Remove(_) if up_to > now => Err(Refusal::ClockDrift),
            PurgeStep::Vote => Ok((up_to, tombstones.map(vote).collect())),
            PurgeStep::Remove(epoch) => {
                let tombstones: Vec<_> = tombstones.collect();
                replica
                    .store
                    .purge_tombstones(&tombstones, up_to, epoch, now.millis());
                Ok((up_to, Vec::new()))
            }
        }
    }
}
