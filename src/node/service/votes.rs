//! This home's part in the order of a key's writes: its votes on updates, and on plain writes that are sent once.

use serde_bytes::Bytes as ByteSlice;

use super::{Caller, Context, ReplicaService, proposed};
use crate::replica::{Voting, Written};
use quorate_core::model::{HashedKey, NodeTag, RecordRef, Summary, Version};
use quorate_core::wire::call::{self, PrepareReply};
use quorate_core::wire::{Refusal, WireLineage, WireProposal, WireVersion};
use quorate_env::Now;
use quorate_net::LARGE_BYTES;
use quorate_store::{Accepted, Floors, Promised, PromisedRecord, ReadyRecord};

impl ReplicaService {
    /// Votes on a plain write.
    pub(super) fn write_once(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        ready: Option<ReadyRecord>,
        caller: Caller,
    ) -> Result<call::WriteReply, Refusal> {
        self.check_permit(record.version, caller.wall)?;
        if self.abstains(key) {
            return Err(Refusal::NoVote);
        }
        if let Some(lent) = self.replica.lending.of(key.partition) {
            if record.version <= lent.since {
                return Err(Refusal::OtherRing);
            }
            self.replica.admit_lent(key, record)?;
        }
        if record.expiry.at.is_some()
            && let Some(hlc) = self.replica.clock.outdates(record, caller.wall)
        {
            let node = NodeTag::NO_WRITER;
            let ballot = Version { hlc, node };
            return Ok(call::WriteReply::Promised { ballot });
        }
        let checked = self.check(record.version, caller.is_own);
        match checked.and_then(|()| self.replica.write_once(key, record, ready, caller.wall)) {
            Ok(Written::Applied(_)) if !self.replica.serves(key.partition) => {
                Ok(call::WriteReply::Stored)
            }
            written => written.map(Into::into),
        }
    }

    /// Whether this home takes a plain write only when it is decided. If it took one while it syncs, it could be complete a moment
    /// later, and make a majority that the writer does not know of.
    fn abstains(&self, key: HashedKey<'_>) -> bool {
        !self.replica.serves(key.partition) && !self.view.borrow().is_other(key.partition, self.self_tag)
            // Their writes would go without this home. For 0.4.0; goes in 0.6.0.
            && !self.replica.versions.has_older_callers()
    }

    /// Promises a ballot. `reply` gets the current record, and may run under a lock.
    pub(super) fn promise<T>(
        &self,
        key: HashedKey<'_>,
        ballot: WireVersion,
        ring: u64,
        context: &Context<'_>,
        mut reply: impl FnMut(Result<Vote<'_>, Refusal>) -> T,
    ) -> T {
        let voting = match self.voting(key, ballot.into(), ring, context.now) {
            Ok(_) if context.room == 0 => return reply(Err(Refusal::Busy)),
            Ok(voting) => voting,
            Err(refusal) => return reply(Err(refusal)),
        };
        let promised =
            self.replica
                .promise(key, ballot.into(), voting, |record, lineage, floors| {
                    let record = record.map(|record| match record {
                        PromisedRecord::Whole(whole) if whole.value_bytes() >= LARGE_BYTES => {
                            PromisedRecord::Large(Summary::of(whole))
                        }
                        PromisedRecord::Whole(_) | PromisedRecord::Large(_) => record,
                    });
                    reply(Ok(Vote::Promised(record, lineage, floors)))
                });
        match promised {
            Ok(Promised::Promised(replied)) => replied,
            Ok(Promised::Refused { by }) => reply(Ok(Vote::Preempted(by))),
            Ok(Promised::Full) => reply(Err(Refusal::Busy)),
            Err(refusal) => reply(Err(refusal)),
        }
    }

    /// Accepts the result of an update.
    pub(super) fn accept(
        &self,
        key: HashedKey<'_>,
        proposal: WireProposal<'_>,
        ring: u64,
        context: &Context<'_>,
    ) -> Result<Accepted, Refusal> {
        let proposal = proposed(&proposal);
        let voting = self.voting(key, proposal.record.version, ring, context.now)?;
        self.check(proposal.record.version, context.is_own)?;
        self.replica.accept(key, proposal, voting)
    }

    /// How this home votes on an update that a proposer in this ring has sent: only if both see the same ring.
    pub(super) fn voting(
        &self,
        key: HashedKey<'_>,
        ballot: Version,
        ring: u64,
        now: Now,
    ) -> Result<Voting, Refusal> {
        let is_barred = self.refuses_all();
        let view = self.view.borrow();
        if is_barred || ring != view.version() {
            return Err(Refusal::OtherRing);
        }
        self.check_permit(ballot, now.wall)?;
        Ok(Voting {
            now,
            is_other: view.is_other(key.partition, self.self_tag),
        })
    }
}

/// A home's vote on a ballot.
pub(super) enum Vote<'a> {
    /// With the record and the last lineage.
    Promised(Option<PromisedRecord<'a>>, Option<&'a [u8]>, Floors),
    Preempted(Version),
}

impl<'a> Vote<'a> {
    pub(super) fn prepared(self) -> PrepareReply<'a> {
        let (record, lineage, floors) = match self {
            Self::Promised(record, lineage, floors) => (record, lineage, floors),
            Self::Preempted(by) => return PrepareReply::Preempted { by },
        };
        let lineage = WireLineage {
            encoded: ByteSlice::new(lineage.unwrap_or_default()),
            scope: floors.scope,
        };
        let (record, evicted) = match record {
            Some(PromisedRecord::Large(held)) => return PrepareReply::Large { held, lineage },
            Some(PromisedRecord::Whole(record)) => (Some(record.into()), Version::default()),
            None => (None, floors.evicted),
        };
        PrepareReply::Promised {
            record,
            lineage,
            evicted,
        }
    }
}
