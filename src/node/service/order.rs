//! This home's part in the order of a key's writes: its votes on updates, and on plain writes that are sent once.

use serde_bytes::Bytes as ByteSlice;

use super::{Caller, Context, ReplicaService, proposed, write_answer};
use crate::replica::{Voting, Written};
use quorate_core::model::{HashedKey, NodeTag, RecordRef, Summary, Version};
use quorate_core::wire::{
    Answer, Operation, Refusal, WireLineage, WireProposal, from_wire, to_wire,
};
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
    ) -> Answer<'static> {
        // A hint is old by its nature.
        if record.expiry.at.is_some()
            && !record.is_sloppy
            && let Some(hlc) = self.replica.clock.outdates(record, caller.wall)
        {
            let node = NodeTag::NO_WRITER;
            return Answer::Promised(to_wire(Version { hlc, node }));
        }
        let checked = self.check(record.version, caller.is_own);
        match checked.and_then(|()| self.replica.write_once(key, record, ready, caller.wall)) {
            Ok(Written::Applied(_)) if !self.replica.is_complete(key.partition) => Answer::Stored,
            written => write_answer(written),
        }
    }

    /// Promises a ballot, and replies with the current record.
    pub(super) fn promise<T>(
        &self,
        key: HashedKey<'_>,
        operation: &Operation<'_>,
        context: &Context<'_>,
        mut reply: impl FnMut(Answer<'_>, bool) -> T,
    ) -> T {
        let (Operation::Promise(_, ballot, ring) | Operation::Prepare(_, ballot, ring)) =
            *operation
        else {
            return reply(Answer::Refused(Refusal::Busy), true);
        };
        let ballot = from_wire(ballot);
        let answer = if matches!(operation, Operation::Prepare(..)) {
            prepared
        } else {
            promised
        };
        let voting = match self.voting(key, ring, context.now) {
            Ok(voting) => voting,
            Err(refusal) => return reply(Answer::Refused(refusal), true),
        };
        if context.room == 0 {
            return reply(Answer::Refused(Refusal::Busy), true);
        }

        let promised = self
            .replica
            .promise(key, ballot, voting, |record, lineage, floors| {
                let record = record.map(|record| match record {
                    PromisedRecord::Whole(whole) if whole.value_bytes() >= LARGE_BYTES => {
                        PromisedRecord::Large(Summary::of(whole))
                    }
                    PromisedRecord::Whole(_) | PromisedRecord::Large(_) => record,
                });
                reply(answer(record, lineage, floors), true)
            });
        let answer = match promised {
            Ok(Promised::Promised(replied)) => {
                return replied;
            }
            Ok(Promised::Refused { by }) => Answer::Preempted(to_wire(by)),
            Ok(Promised::Full) => Answer::Refused(Refusal::Busy),
            Err(refusal) => Answer::Refused(refusal),
        };
        reply(answer, true)
    }

    /// Accepts the result of an update.
    pub(super) fn accept(
        &self,
        key: HashedKey<'_>,
        proposal: WireProposal<'_>,
        ring: u64,
        context: &Context<'_>,
    ) -> Result<Accepted, Refusal> {
        let voting = self.voting(key, ring, context.now)?;
        let proposal = proposed(&proposal);
        self.check(proposal.record.version, context.is_own)?;
        self.replica.accept(key, proposal, voting)
    }

    /// How this home votes on an update that a proposer in this ring has sent: only if both see the same ring.
    pub(super) fn voting(
        &self,
        key: HashedKey<'_>,
        ring: u64,
        now: Now,
    ) -> Result<Voting, Refusal> {
        let is_barred = self.is_barred();
        let view = self.view.borrow();
        if is_barred || ring != view.version() {
            return Err(Refusal::OtherRing);
        }
        Ok(Voting {
            now,
            is_other: view.is_other(key.partition, self.self_tag),
        })
    }
}

/// The answer to [`Operation::Prepare`].
fn prepared<'a>(
    record: Option<PromisedRecord<'a>>,
    lineage: Option<&'a [u8]>,
    floors: Floors,
) -> Answer<'a> {
    let lineage = WireLineage {
        encoded: ByteSlice::new(lineage.unwrap_or_default()),
        scope: floors.scope,
    };
    match record {
        Some(PromisedRecord::Large(held)) => Answer::PreparedLarge(held, lineage),
        Some(PromisedRecord::Whole(record)) => {
            Answer::Prepared(Some(record.into()), lineage, to_wire(Version::default()))
        }
        None => Answer::Prepared(None, lineage, to_wire(floors.evicted)),
    }
}

/// The answer to [`Operation::Promise`], which has only the lineage of the record itself.
fn promised<'a>(
    record: Option<PromisedRecord<'a>>,
    lineage: Option<&'a [u8]>,
    floors: Floors,
) -> Answer<'a> {
    let floor = to_wire(floors.forgotten);
    let lineage_of = |version| {
        lineage
            .filter(|_| floors.scope.ballot == Some(version))
            .map(ByteSlice::new)
    };
    match record {
        Some(PromisedRecord::Large(held)) => {
            Answer::PromiseLarge(held, lineage_of(held.stamp.value), floor)
        }
        Some(PromisedRecord::Whole(record)) => {
            Answer::Promise(Some(record.into()), lineage_of(record.version), floor)
        }
        None if floors.evicted > Version::default() => {
            Answer::PromiseEvicted(floor, to_wire(floors.evicted))
        }
        None => Answer::Promise(None, None, floor),
    }
}
