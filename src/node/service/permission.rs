//! Whether this node may answer for a key, as far as its permit and the loans of its ring decide that.

use super::{CallerRing, ReplicaService};
use quorate_core::model::{HashedKey, Millis, Stamp, Version};
use quorate_core::ring::{LoanStage, LossState, RingRecord};
use quorate_core::wire::{Operation, OperationRole, Refusal};

impl ReplicaService {
    /// True if this node must vouch for no key, because its ring may have gone on without it, or is about to give
    /// something up. It counts as a use of the permit.
    #[must_use]
    #[inline]
    pub fn is_barred(&self) -> bool {
        let permit = &self.replica.permit;
        permit.is_lacking(|| self.leases.now())
            || (permit.end().is_some()
                && !permit.is_for_loans()
                && self.view.borrow().loss_state() == LossState::Closed)
    }

    /// Like [`Self::is_barred`], but not if the permit only rests.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        let permit = &self.replica.permit;
        if permit.is_for_loans() {
            permit.is_denied()
        } else {
            self.is_barred()
        }
    }

    /// Like [`Self::is_barred`], for counts of keys. Any complete home gives those, so loans need no permit for them.
    #[must_use]
    pub fn withholds_counts(&self) -> bool {
        !self.replica.permit.is_for_loans() && self.is_barred()
    }

    /// Whether operations are refused, so that their callers try again. If a permit for loans is denied, they are answered as by a
    /// home that syncs: that is enough for those who need no majority.
    #[inline]
    pub(super) fn refuses_all(&self) -> bool {
        self.is_barred() && !self.replica.permit.is_denied()
    }

    /// Whether this node's answer for a key counts towards a majority.
    #[inline]
    pub(super) fn is_complete_for(&self, key: HashedKey<'_>) -> bool {
        let replica = &self.replica;
        replica.serves(key.partition) && !replica.is_unknown(key) && !replica.permit.is_denied()
    }

    /// Checks that the permit allows a vote for this version.
    #[inline]
    pub(super) fn check_permit(&self, version: Version, wall: Millis) -> Result<(), Refusal> {
        let replica = &self.replica;
        if replica.permit.is_denied() {
            return Err(Refusal::NoVote);
        }
        if !replica.permit.covers(version.hlc) {
            // The renewal then takes this time to the voters.
            replica.clock.admit(Stamp::fresh(version), wall)?;
            replica.permit.wanted.notify_one();
            return Err(Refusal::OtherRing);
        }
        Ok(())
    }

    /// Whether an operation must be refused because of a loan. `None`: the partition is not lent.
    #[inline]
    pub(super) fn is_refused_by_loan(
        &self,
        ring: &CallerRing,
        operation: &Operation<'_>,
        key: HashedKey<'_>,
    ) -> Option<bool> {
        let lent = self.replica.lending.of(key.partition)?;
        let own = self.view.borrow().version();
        let theirs = ring.version.unwrap_or(own);
        let serves = lent.stage == LoanStage::Lent
            && lent.keeping.is_some()
            && own.min(theirs) >= lent.opened_in;
        Some(match operation.class().role {
            OperationRole::Write | OperationRole::Vote(_) => !serves,
            // The loan may have ended by then, and what a keeper knows says nothing about a home.
            OperationRole::Read => !serves || theirs > own,
            OperationRole::Hint | OperationRole::Notice | OperationRole::Other => false,
        })
    }

    /// This node is about to act by an epoch. `is_first_time`: it has not done so before, in no earlier run either.
    pub fn follow_loans(&self, record: &RingRecord, is_first_time: bool) {
        let before = self.view.borrow().unlent();
        let is_home = |partition| before.writers(partition).contains(&self.self_tag);
        self.replica.follow_loans(
            record.open_loans(),
            self.self_tag,
            is_first_time,
            is_home,
            self.clock.wall(),
        );
    }
}
