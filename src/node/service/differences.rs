//! Results of updates that arrive as differences from a large value that this node holds.

use super::{Caller, ReplicaService};
use quorate_core::model::{Body, HashedKey, RecordRef, changes, lock};
use quorate_core::wire::differences::Differences;
use quorate_core::wire::{Operation, Refusal, call};
use quorate_store::{Accepted, Proposal};

impl ReplicaService {
    /// Whether an operation has differences that can be applied or refused at once.
    #[must_use]
    pub fn changes_at_once(&self, operation: &Operation<'_>) -> bool {
        match *operation {
            Operation::AcceptChange(call::AcceptChange {
                key,
                proposal,
                base,
                ..
            }) => self.hashed(key).is_ok_and(|key| {
                let record = RecordRef::from(proposal.record);
                is_short_change(record.value) && self.replica.takes_change(key, record)
                    || self
                        .replica
                        .summary(key)
                        .is_none_or(|held| held.stamp != base)
            }),
            Operation::AcceptChanges(call::AcceptChanges { base, .. }) => {
                Differences::of(operation, base)
                    .is_ok_and(|all| is_short_change(all.steps.iter().map(|(_, change)| change)))
            }
            _ => false,
        }
    }

    /// Accepts changes of a large value, in time proportional to them.
    pub(super) fn change_entries(
        &self,
        key: HashedKey<'_>,
        proposal: Proposal<'_>,
        changes: &Differences,
        ring: u64,
        caller: Caller,
    ) -> Result<Accepted, Refusal> {
        let held = self
            .replica
            .collection(key)
            .filter(|held| held.stamp() == changes.base);
        let Some(Body::Large(large)) = held.map(|held| held.body) else {
            return Err(Refusal::OtherBase);
        };
        let changed = changes
            .steps
            .iter()
            .try_fold(large.entries().clone(), |value, (kind, change)| {
                value.patched(*kind, change)
            });
        let changed = changed
            .filter(|changed| changed.kind == proposal.record.kind)
            .ok_or(Refusal::OtherBase)?;
        let proposal = Proposal {
            record: RecordRef {
                value: Some(&[]),
                ..proposal.record
            },
            // It may be replaced before this result is stored.
            base: Some(changes.base),
            ..proposal
        };
        let to = proposal.record.stamp();
        let accepted = self.accept_entries(key, proposal, changed, ring, caller)?;
        if accepted == Accepted::Accepted {
            lock(&self.replica.differences).add_accepted(key.hash, changes, to);
        }
        Ok(accepted)
    }
}

/// True if the differences can be applied in a few milliseconds, even if the entries are very short.
pub(crate) fn is_short_change(differences: impl IntoIterator<Item: AsRef<[u8]>>) -> bool {
    let room = differences
        .into_iter()
        .try_fold(SHORT_BYTES, |room, difference| {
            changes(difference.as_ref())?
                .iter()
                .try_fold(room, |room, (_, removed, added)| {
                    room.checked_sub(SPLICE_BYTES + removed + added.len())
                })
        });
    room.is_some()
}

const SHORT_BYTES: usize = 96 * 1024;
/// The fixed cost of one change, counted in bytes: each change also copies its run.
const SPLICE_BYTES: usize = 64;
