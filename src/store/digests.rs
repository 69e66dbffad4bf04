//! The digests of a group's partitions, each for a digest epoch. An epoch is an interval of the hybrid
//! clock.
//!
//! Two replicas under load never hold the same data at one moment, because some writes have reached one
//! and not yet the other. But they agree on the writes up to a few seconds ago. A digest therefore
//! counts the latest state of each key up to the end of its epoch. Later writes are counted separately
//! for each epoch, and are added when the digest advances. If writes of one key overtake each other
//! between two epochs, replicas may differ about the earlier write until the next epoch.
//!
//! A record that expires soon is not counted, and neither is a tombstone that is old enough to be
//! purged. When that begins depends only on the record and the digest epoch. So replicas agree on it
//! even if their clocks differ, or if one of them frees expired records earlier.

use quorate_core::model::cache_line::fetch;
use quorate_core::model::{Digest, Epoch, Millis};

/// The share of one record in the digest of its partition, and for how long it is counted.
#[derive(Debug, Clone, Copy)]
pub(super) struct DigestShare {
    pub(super) digest: Digest,
    /// The epoch in which it was written.
    pub(super) epoch: Epoch,
    /// Digest epochs that end at this time or later leave it out.
    pub(super) until: Option<Millis>,
}

impl DigestShare {
    /// Whether the digest of this epoch counts it.
    #[inline]
    pub(super) fn is_counted(&self, epoch: Epoch) -> bool {
        self.until
            .is_none_or(|until| epoch.max(self.epoch).end() < until)
    }
}

#[derive(Debug)]
pub(super) struct Digests {
    epoch: Epoch,
    /// A bit for each partition that has got a record since it was cleared, whether digests count that or not.
    used: u16,
    partitions: [Parts; GROUP as usize],
}

/// Half a cache line.
#[derive(Debug, Clone, Copy, Default)]
#[repr(align(32))]
struct Parts {
    at_epoch: Digest,
    /// The changes of each epoch after the digest epoch; the last one includes all later epochs.
    since: [Digest; EPOCHS_AHEAD],
}

impl Digests {
    pub(super) fn new(epoch: Epoch) -> Self {
        Self {
            epoch,
            used: 0,
            partitions: [Parts::default(); GROUP as usize],
        }
    }

    pub(super) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) const fn at_epoch(&self, place: usize) -> Digest {
        self.partitions[place].at_epoch
    }

    /// Begins to load the digests of a partition into the processor's cache.
    pub(super) fn fetch(&self, place: usize) {
        fetch(&self.partitions[place]);
    }

    /// The digest of everything that is held now.
    pub(super) fn present(&self, place: usize) -> Digest {
        let Parts { at_epoch, since } = &self.partitions[place];
        since.iter().fold(*at_epoch, |sum, part| sum.plus(*part))
    }

    /// One record replaces another, in this epoch. Neither has an expiry, so both are always counted.
    #[inline]
    pub(super) fn overwrite(&mut self, place: usize, epoch: Epoch, before: Digest, after: Digest) {
        let part = self.part(place, epoch);
        *part = part.minus(before).plus(after);
    }

    /// One record replaces another.
    #[inline]
    pub(super) fn change(&mut self, place: usize, before: Option<DigestShare>, after: DigestShare) {
        let epoch = self.epoch;
        self.used |= 1 << place;
        let part = self.part(place, after.epoch);
        if let Some(before) = before
            && before.is_counted(epoch)
        {
            *part = part.minus(before.digest);
        }
        if after.is_counted(epoch) {
            *part = part.plus(after.digest);
        }
    }

    /// Advances the digests to this epoch. Then [`Self::leave_out`] must be called for each record.
    pub(super) fn advance(&mut self, epoch: Epoch) {
        let steps = epoch.0.saturating_sub(self.epoch.0);
        self.epoch = self.epoch.max(epoch);
        for parts in &mut self.partitions {
            for _ in 0..steps.min(EPOCHS_AHEAD as u64) {
                parts.at_epoch = parts.at_epoch.plus(parts.since[0]);
                parts.since.rotate_left(1);
                parts.since[EPOCHS_AHEAD - 1] = Digest::default();
            }
        }
    }

    /// Removes a record that the digest counted in the epoch before and no longer counts.
    pub(super) fn leave_out(
        &mut self,
        place: usize,
        share: DigestShare,
        cut_before: Epoch,
    ) -> bool {
        let is_over = share.is_counted(cut_before) && !share.is_counted(self.epoch);
        if is_over {
            let part = self.part(place, share.epoch);
            *part = part.minus(share.digest);
        }
        is_over
    }

    /// A record was evicted, in this epoch. All replicas leave it out from then on, whenever they evict it.
    pub(super) fn remove(&mut self, place: usize, share: DigestShare, epoch: Epoch) {
        if share.is_counted(self.epoch) {
            let part = self.part(place, epoch.max(share.epoch));
            *part = part.minus(share.digest);
        }
    }

    /// `false`: the partition is empty.
    pub(super) const fn may_hold(&self, place: usize) -> bool {
        self.used >> place & 1 == 1
    }

    /// The partition is empty now.
    pub(super) fn clear(&mut self, place: usize) {
        self.used &= !(1 << place);
        self.partitions[place] = Parts::default();
    }

    #[inline]
    fn part(&mut self, place: usize, epoch: Epoch) -> &mut Digest {
        let parts = &mut self.partitions[place];
        match epoch.0.checked_sub(self.epoch.0 + 1) {
            None => &mut parts.at_epoch,
            Some(ahead) => &mut parts.since[ahead.min(EPOCHS_AHEAD as u64 - 1) as usize],
        }
    }
}

/// Partitions in a group.
pub(super) const GROUP: u16 = 16;
/// Twelve seconds: digests lag a few seconds behind the clock, and other clocks may be a few seconds
/// ahead.
const EPOCHS_AHEAD: usize = 3;
