//! Operations that transfer a large value. Copying one takes milliseconds, so they run on
//! background threads.

use bytes::Bytes;

use super::{Caller, CallerRing, ReplicaService, accept_answer, record_reply};
use crate::replica::Lent;
use quorate_command::Effort;
use quorate_core::model::{
    Body, HashedKey, Kind, LargeCollection, Millis, OwnPromise, OwnedKey, Record, RecordRef, Stamp,
    StoredCollection, patched,
};
use quorate_core::ring::LoanStage;
use quorate_core::wire::differences::Differences;
use quorate_core::wire::{Answer, FrameReader, Operation, Refusal, WireProposal, call, encode};
use quorate_env::Now;
use quorate_env::give_way;
use quorate_protocol::Proposed;
use quorate_store::{Accepted, Proposal, ReadyRecord};

/// An operation that may transfer a large value. It no longer borrows from the frame that it came in.
#[derive(Debug)]
pub enum LargeOperation {
    /// Return a whole record.
    Read(OwnedKey),
    /// Return the part of a mergeable value that this encoded `StateWanted` asks for.
    State(OwnedKey, Vec<u8>),
    /// Return the record of a hint.
    HintedRead(Option<Record>),
    /// Apply a record that was sent to the homes in the ring of this version.
    Write(OwnedKey, Record, Option<u64>),
    /// Vote on a plain write that was sent to the homes in the ring of this version.
    WriteOnce(OwnedKey, Record, Option<u64>),
    /// Accept the result of an update.
    Accept(OwnedKey, Accepting),
    /// Accept the result of an update, with differences in place of its value.
    AcceptChange(OwnedKey, Accepting, Differences),
    /// Return the replies to these encoded queries, or the record if that is not much longer.
    Query(OwnedKey, Bytes),
}

/// The result of an update, with what a replica needs to accept it.
#[derive(Debug)]
pub struct Accepting {
    record: Record,
    lineage: Bytes,
    base: Option<Stamp>,
    own: Option<OwnPromise>,
    ring: u64,
}

impl Accepting {
    fn proposal(&self) -> Proposal<'_> {
        Proposal {
            record: (&self.record).into(),
            lineage: &self.lineage,
            base: self.base,
            own: self.own,
        }
    }
}

impl ReplicaService {
    /// Copies an operation out of its frame. `keep` makes a part of the frame owned.
    ///
    /// # Errors
    /// When the operation does not transfer large values, or its key is invalid or has other homes by now.
    pub fn large(
        &self,
        operation: &Operation<'_>,
        ring: &CallerRing,
        keep: impl Fn(&[u8]) -> Bytes,
    ) -> Result<LargeOperation, Refusal> {
        let key = |key| {
            let key = self.hashed(key)?;
            if self.has_other_homes(ring, operation, key) {
                return Err(Refusal::OtherRing);
            }
            Ok(OwnedKey::kept(key, &keep))
        };
        let record = |record| RecordRef::from(record).to_record_with(&keep);
        let accepting = |proposal: WireProposal<'_>, ring| Accepting {
            record: RecordRef::from(proposal.record).to_record_with(&keep),
            lineage: keep(proposal.lineage),
            base: None,
            own: proposal.own_promise(),
            ring,
        };
        Ok(match *operation {
            Operation::ReadLarge(call::ReadLarge { key: bytes })
            | Operation::FetchLarge(call::FetchLarge { key: bytes }) => {
                LargeOperation::Read(key(bytes)?)
            }
            Operation::State(call::State { key: bytes, wanted }) => {
                let mut encoded = Vec::new();
                encode(&wanted, &mut encoded);
                LargeOperation::State(key(bytes)?, encoded)
            }
            Operation::HintedReadLarge(call::HintedReadLarge { key: bytes }) => {
                // Not copied: a hint shares its value.
                let found = self.handoff.read(bytes, |record| record.cloned());
                let is_flushed =
                    |record: &Record| self.replica.flushes.covers(bytes, record.stamp());
                LargeOperation::HintedRead(found.filter(|record| !is_flushed(record)))
            }
            Operation::Write(call::Write {
                key: bytes,
                record: written,
            }) => LargeOperation::Write(key(bytes)?, record(written), ring.version),
            Operation::WriteOnce(call::WriteOnce {
                key: bytes,
                record: written,
            }) => LargeOperation::WriteOnce(key(bytes)?, record(written), ring.version),
            Operation::Accept(call::Accept {
                key: bytes,
                proposal,
                ring,
            }) => LargeOperation::Accept(key(bytes)?, accepting(proposal, ring)),
            Operation::QueryLarge(call::QueryLarge {
                key: bytes,
                queries,
            }) => LargeOperation::Query(key(bytes)?, keep(queries)),
            Operation::AcceptChange(call::AcceptChange {
                key: bytes,
                proposal,
                base,
                ring,
            })
            | Operation::AcceptChanges(call::AcceptChanges {
                key: bytes,
                proposal,
                base,
                ring,
            }) => LargeOperation::AcceptChange(
                key(bytes)?,
                accepting(proposal, ring),
                Differences::of(operation, base)?,
            ),
            _ => return Err(Refusal::Busy),
        })
    }

    /// About how many bytes an operation transfers.
    #[must_use]
    pub fn bytes_moved(&self, operation: &LargeOperation) -> usize {
        match operation {
            LargeOperation::AcceptChange(key, _, changes)
                if self
                    .replica
                    .summary(key.hashed())
                    .is_some_and(|held| held.kind != Kind::String) =>
            {
                changes.steps.iter().map(|(_, change)| change.len()).sum()
            }
            LargeOperation::Query(key, _)
            | LargeOperation::Read(key)
            | LargeOperation::State(key, _)
            | LargeOperation::AcceptChange(key, ..) => {
                let held = self.replica.summary(key.hashed());
                let held = held.and_then(|held| held.value_bytes).unwrap_or(0);
                let held = held as usize;
                if matches!(operation, LargeOperation::Query(..)) {
                    held.min(self.replica.value_bytes_max())
                } else {
                    held
                }
            }
            LargeOperation::HintedRead(found) => found.as_ref().map_or_default(Record::value_bytes),
            LargeOperation::Write(key, record, _) | LargeOperation::WriteOnce(key, record, _) => {
                record.value_bytes() + self.replica.mergeable_bytes(key.hashed())
            }
            LargeOperation::Accept(_, accepting) => accepting.record.value_bytes(),
        }
    }

    /// The collection that an operation reads, without a copy, and whether this node's copy is complete.
    #[must_use]
    pub fn shared_collection(&self, operation: &LargeOperation) -> Option<(Record, bool)> {
        let LargeOperation::Read(key) = operation else {
            return None;
        };
        let is_complete = self.is_complete_for(key.hashed());
        self.replica
            .summary(key.hashed())
            .filter(|held| held.kind != Kind::String)?;
        Some((self.replica.collection(key.hashed())?, is_complete))
    }

    /// Runs an operation, as [`ReplicaService::serve`] does for small values.
    pub fn serve_large<T>(
        &self,
        operation: &LargeOperation,
        caller: Caller,
        reply: impl FnOnce(Answer<'_>, bool) -> T,
    ) -> T {
        match operation {
            LargeOperation::Query(key, queries)
                if let Some(queried) =
                    self.query(key.hashed(), queries, caller.wall, Effort::Any) =>
            {
                reply(queried.reply().into(), queried.is_complete)
            }
            LargeOperation::Read(key) | LargeOperation::Query(key, _) => {
                let is_complete = self.is_complete_for(key.hashed());
                self.replica.read_with_floor(key.hashed(), |record, floor| {
                    reply(record_reply(record, floor).into(), is_complete)
                })
            }
            LargeOperation::State(key, wanted) => match FrameReader::new(wanted).read() {
                Ok(wanted) => self.read_state(key.hashed(), wanted, |state, is_complete| {
                    reply(state.into(), is_complete)
                }),
                Err(_) => reply(Answer::Refused(Refusal::Busy), true),
            },
            LargeOperation::HintedRead(found) => {
                let record = found.as_ref().map(|record| RecordRef::from(record).into());
                reply(call::ReadReply::Record { record }.into(), false)
            }
            LargeOperation::Write(key, record, ring) => {
                let key = key.hashed();
                let has_moved = || self.has_moved(key, *ring);
                let written = self.check(record.version, caller.is_own).and_then(|()| {
                    self.replica
                        .write_large(key, record, caller.wall, has_moved)
                });
                reply(Answer::of::<call::Write<'_>>(written.map(Into::into)), true)
            }
            LargeOperation::WriteOnce(key, record, ring) => {
                let key = key.hashed();
                let record = RecordRef::from(record);
                let ready = ReadyRecord::in_parts(key.bytes, record, give_way);
                if self.has_moved(key, *ring) {
                    return reply(Answer::Refused(Refusal::OtherRing), true);
                }
                let written = self.write_once(key, record, Some(ready), caller);
                reply(Answer::of::<call::WriteOnce<'_>>(written), true)
            }
            LargeOperation::Accept(key, accepting) => {
                let accepted = self.accept_large(key, accepting, caller);
                reply(accept_answer(accepted), true)
            }
            LargeOperation::AcceptChange(key, accepting, changes) => {
                let accepted = self.accept_change(key, accepting, changes, caller);
                reply(accept_answer(accepted), true)
            }
        }
    }

    /// Whether a key has other homes than in this ring. It is checked after a value was copied, because a new home may have
    /// synced from this node meanwhile.
    fn has_moved(&self, key: HashedKey<'_>, ring: Option<u64>) -> bool {
        let is_closed = |lent: Lent| lent.stage != LoanStage::Lent;
        self.replica
            .lending
            .of(key.partition)
            .is_some_and(is_closed)
            || ring.is_some_and(|ring| !self.view.borrow().accepts_writes_of(ring, key.partition))
    }

    fn accept_change(
        &self,
        key: &OwnedKey,
        accepting: &Accepting,
        changes: &Differences,
        caller: Caller,
    ) -> Result<Accepted, Refusal> {
        let accepted = self.change_entries(
            key.hashed(),
            accepting.proposal(),
            changes,
            accepting.ring,
            caller,
        );
        let (Err(Refusal::OtherBase), [(_, change)]) = (accepted, &changes.steps[..]) else {
            return accepted;
        };
        // The difference applies only to the value in one piece.
        let base = changes.base;
        let value = self.replica.read(key.hashed(), |held| {
            patched(held.filter(|held| held.stamp() == base)?.value?, change)
        });
        let record = Record {
            body: Body::Value(value.ok_or(Refusal::OtherBase)?.into()),
            ..accepting.record.clone()
        };
        let accepting = Accepting {
            record,
            lineage: accepting.lineage.clone(),
            // It may be replaced before this result is stored.
            base: Some(base),
            ..*accepting
        };
        self.accept_large(key, &accepting, caller)
    }

    /// Accepts the result of an update whose value is a large collection, in this node's own copy.
    ///
    /// # Errors
    /// As for every home.
    pub(crate) fn accept_collection(
        &self,
        key: HashedKey<'_>,
        proposed: &Proposed,
        large: &LargeCollection,
        ring: u64,
        wall: Millis,
    ) -> Result<Accepted, Refusal> {
        let proposal = Proposal {
            record: proposed.record.header(),
            lineage: &proposed.lineage.encode(),
            base: None,
            own: None,
        };
        let entries = large.entries().clone();
        self.accept_entries(key, proposal, entries, ring, Caller::own(wall))
    }

    pub(super) fn accept_entries(
        &self,
        key: HashedKey<'_>,
        proposal: Proposal<'_>,
        entries: StoredCollection,
        ring: u64,
        Caller { wall, is_own }: Caller,
    ) -> Result<Accepted, Refusal> {
        let monotonic = self.clock.monotonic();
        let voting = self.voting(key, proposal.record.version, ring, Now { wall, monotonic })?;
        self.check(proposal.record.version, is_own)?;
        if entries.bytes() > self.replica.collections.record_bytes + entries.kind.added_bytes() {
            return Err(Refusal::TooBig);
        }
        let ready = ReadyRecord::of_collection(key.bytes, proposal.record, entries);
        self.replica
            .accept_ready(key, proposal, Some(ready), voting)
    }

    fn accept_large(
        &self,
        key: &OwnedKey,
        accepting: &Accepting,
        Caller { wall, is_own }: Caller,
    ) -> Result<Accepted, Refusal> {
        let key = key.hashed();
        let proposal = accepting.proposal();
        let ready = ReadyRecord::of_shared(key.bytes, &accepting.record, give_way);
        // Checked after the value was copied, because the ring may have changed meanwhile.
        let monotonic = self.clock.monotonic();
        let voting = self.voting(
            key,
            accepting.record.version,
            accepting.ring,
            Now { wall, monotonic },
        )?;
        self.check(accepting.record.version, is_own)?;
        self.replica
            .accept_ready(key, proposal, Some(ready), voting)
    }
}
