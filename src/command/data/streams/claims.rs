//! `XCLAIM` and `XAUTOCLAIM`: a consumer takes over pending entries of others.

use super::edit::{StreamEdit, show_id};
use super::operation::{Claim, Delivered, GroupName};
use crate::data::positions::at_most;
use crate::{Reply, ShownEntries};
use quorate_core::model::{Collected, EntryId, Lead, Millis, PendingEntry, StreamLog, StreamName};

/// What came of claiming one entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Claimed {
    Taken,
    /// The entry no longer exists, and so is no longer pending.
    Gone,
    Passed,
}

/// A group, and the consumer in it that claims.
type Claimant<'a> = (StreamName<'a>, StreamName<'a>);

impl StreamEdit<'_> {
    /// Runs claims, and undoes all of them if one finds no room.
    pub(super) fn all_or_none(
        &mut self,
        claims: impl FnOnce(&mut Self) -> Result<Reply, Reply>,
    ) -> Result<Reply, Reply> {
        let before = self.stream.clone();
        claims(self).inspect_err(|_| {
            self.stream = before;
            self.is_changed = false;
            self.events.clear();
        })
    }

    pub(super) fn claim(
        &mut self,
        name: &GroupName,
        claim: &Claim,
        ids: &[EntryId],
    ) -> Result<Reply, Reply> {
        let (group, mut progress) = self.existing_group(name)?;
        let claimant = self.begin_claims(group, claim)?;
        if claim.last > progress.last {
            progress.last = claim.last;
            self.stream.set_group(group, progress);
        }
        // An ID may be named any number of times.
        let mut room = self.value_bytes_max.max(self.stream.bytes());
        let mut taken = Vec::new();
        for id in ids {
            let entry = self.stream.find(*id).filter(|_| !claim.shows_only_ids);
            let Some(left) = room.checked_sub(entry.map_or_default(|entry| entry.0.1.len())) else {
                return Err(Reply::too_long(self.value_bytes_max));
            };
            if self.claim_one(claimant, claim, *id)? == Claimed::Taken {
                room = left;
                taken.push(*id);
            }
        }
        Ok(self.end_claims(claimant, claim, taken))
    }

    pub(super) fn claim_idle(
        &mut self,
        name: &GroupName,
        claim: &Claim,
        first: EntryId,
        count: u64,
    ) -> Result<Reply, Reply> {
        let (group, _) = self.existing_group(name)?;
        let claimant = self.begin_claims(group, claim)?;
        let tries = at_most(count.saturating_mul(TRIES_FOR_ONE));
        let places = self
            .stream
            .pending_places(group, None, first..=EntryId::MAX);
        let pending = self.stream.pending_at(group, places).map(|entry| entry.id);
        let mut pending = Vec::from_iter(pending.take(tries.saturating_add(1))).into_iter();
        let mut taken = Vec::new();
        let mut gone = Vec::new();
        let mut stopped_at = None;
        for id in pending.by_ref().take(tries) {
            match self.claim_one(claimant, claim, id) {
                Ok(Claimed::Taken) => taken.push(id),
                Ok(Claimed::Gone) => gone.push(show_id(id)),
                Ok(Claimed::Passed) => {}
                Err(no_room) if taken.is_empty() => return Err(no_room),
                Err(_) => {
                    stopped_at = Some(id);
                    break;
                }
            }
            if taken.len() + gone.len() >= at_most(count) {
                break;
            }
        }
        Ok(Reply::Array(vec![
            show_id(
                stopped_at
                    .or_else(|| pending.next())
                    .unwrap_or(EntryId::MIN),
            ),
            self.end_claims(claimant, claim, taken),
            Reply::Array(gone),
        ]))
    }

    fn begin_claims<'n>(
        &mut self,
        group: StreamName<'n>,
        claim: &'n Claim,
    ) -> Result<Claimant<'n>, Reply> {
        let (consumer, _) = self.admit(group, &claim.consumer, false)?;
        self.on_seen(group, consumer, false);
        Ok((group, consumer))
    }

    fn end_claims(&mut self, claimant: Claimant<'_>, claim: &Claim, taken: Vec<EntryId>) -> Reply {
        let (group, consumer) = claimant;
        if !taken.is_empty() {
            self.on_seen(group, consumer, true);
        }
        if claim.shows_only_ids {
            Reply::Array(taken.into_iter().map(show_id).collect())
        } else {
            Reply::StreamEntries(ShownEntries::with_ids(&self.stream, taken.into_iter()))
        }
    }

    fn claim_one(
        &mut self,
        claimant: Claimant<'_>,
        claim: &Claim,
        id: EntryId,
    ) -> Result<Claimed, Reply> {
        let (group, consumer) = claimant;
        let may_be_deleted = claim.takes_deleted && id <= self.stream.head().last;
        if !may_be_deleted && self.stream.find(id).is_none() {
            self.stream.remove_pending(group, id);
            return Ok(Claimed::Gone);
        }
        let growth = StreamLog::pending_bytes_max(group, consumer);
        let (deliveries, growth) = match self.stream.pending(group, id) {
            Some(held) if self.now.0.saturating_sub(held.delivered_at.0) >= claim.idle_min => {
                let freed = StreamLog::pending_bytes_max(group, held.consumer);
                // The lengths of two records may take another byte each.
                (
                    held.deliveries,
                    (growth + 2).saturating_sub(freed) * usize::from(growth > freed),
                )
            }
            None if claim.is_forced => (1, growth),
            Some(_) | None => return Ok(Claimed::Passed),
        };
        self.check_room(growth)?;
        let entry = PendingEntry {
            id,
            consumer,
            delivered_at: claim
                .delivered
                .map_or(self.now, |at| at.moment(self.now, self.lead)),
            deliveries: claim
                .deliveries
                .unwrap_or_else(|| deliveries.saturating_add((!claim.shows_only_ids).into())),
        };
        self.stream.set_pending(group, entry);
        Ok(Claimed::Taken)
    }
}

impl Delivered {
    /// As in Redis, a time that cannot be right counts as now.
    fn moment(self, now: Millis, lead: Lead) -> Millis {
        let at = match self {
            Self::Ago(ms) => now.0.checked_sub_signed(ms),
            Self::At(ms) => u64::try_from(ms).ok().map(|ms| lead.to_ring(Millis(ms)).0),
        };
        at.map_or(now, |at| Millis(at).min(now))
    }
}

/// `XAUTOCLAIM` looks at so many pending entries for each that it is to claim.
pub(super) const TRIES_FOR_ONE: u64 = 10;
