//! What each deliberate breakage does to the messages between a node and the network.

mod evictions;
mod fills;
mod finals;
mod images;
mod leases;
mod losses;
pub(crate) mod offers;
mod order;
mod replies;
mod stand_ins;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use quorate::cluster::sync::record_pages::RecordPage;
use quorate::model::{
    HlcTime, Kind, LockedValue, NodeTag, Prior, RecordRef, Stamp, Summary, Version,
};
use quorate::net::{Lane, PeerService};
use quorate::protocol::Lineage;
use quorate::wire::{
    Answer, FrameReader, LENGTH_BYTES, LeaseMarks, Operation, Refusal, RequestHeader,
    ResponseHeader, WireProposal, WireRecord, WireUpdates, call, encode, finish_frame, from_wire,
    split_frame, start_frame,
};
use serde_bytes::Bytes as ByteSlice;

pub(crate) use self::losses::made_up_permit;
pub(crate) use self::order::delete_plainly;
use self::order::restamped;
pub(crate) use self::replies::{Cache, LatestReplies};
use crate::breakage::Breakage;
use crate::merging;
use crate::world::network::Network;

/// The node that a call actually reaches.
pub(crate) fn broken_call(
    breakage: Breakage,
    from: NodeTag,
    to: NodeTag,
    everyone: &[NodeTag],
) -> NodeTag {
    match breakage {
        Breakage::CountOneTwice => everyone
            .iter()
            .copied()
            .find(|&peer| peer != from)
            .unwrap_or(to),
        _ => to,
    }
}

/// A fabricated response to a request that got none: it acknowledges all writes.
pub(crate) fn made_up(request: &Bytes) -> Option<Bytes> {
    let (header, operations) = parse(request);
    let mut answers = Vec::new();
    for operation in operations {
        let taken = match operation {
            Operation::Write(_) | Operation::WriteOnce(_) => Answer::Applied(Prior::default()),
            Operation::Accept(_) => Answer::Accepted(false),
            _ => return None,
        };
        encode(&taken, &mut answers);
    }
    Some(response(&header, None, true, header.clock, &answers))
}

/// The request as it arrives at a node that knows the ring of this version.
#[expect(clippy::too_many_lines, reason = "one arm for each breakage")]
pub(crate) fn broken_request(breakage: Breakage, request: &Bytes, ring: u64) -> Bytes {
    let (mut header, operations) = parse(request);
    match breakage {
        Breakage::FlushesUnread => header.flushes = None,
        Breakage::RingOlderServed => header.ring = header.ring.map(|theirs| theirs.max(ring)),
        Breakage::ExpiredHintDropped | Breakage::OpenUnsaid | Breakage::OfferAfterRingChange => {}
        Breakage::RecallIgnored | Breakage::SessionEndIgnored => {
            return leases::without_recall(breakage, request);
        }
        _ => return request.clone(),
    }
    let mut out = Vec::new();
    let start = start_frame(&header, &mut out);
    for operation in operations {
        let broken = match (breakage, operation) {
            (Breakage::OpenUnsaid, Operation::Update(call::Update { key, updates })) => {
                let is_open = false;
                Operation::Update(call::Update {
                    key,
                    updates: WireUpdates { is_open, ..updates },
                })
            }
            (
                Breakage::RingOlderServed,
                Operation::Prepare(call::Prepare {
                    key,
                    ballot,
                    ring: theirs,
                }),
            ) => Operation::Prepare(call::Prepare {
                key,
                ballot,
                ring: theirs.max(ring),
            }),
            (
                Breakage::RingOlderServed,
                Operation::Accept(call::Accept {
                    key,
                    proposal,
                    ring: theirs,
                }),
            ) => Operation::Accept(call::Accept {
                key,
                proposal,
                ring: theirs.max(ring),
            }),
            (
                Breakage::OfferAfterRingChange,
                Operation::Accept(call::Accept {
                    key,
                    proposal,
                    ring: theirs,
                }),
            ) if proposal.own.is_some() => Operation::Accept(call::Accept {
                key,
                proposal,
                ring: theirs.max(ring),
            }),
            (
                _,
                Operation::Hint(call::Hint {
                    home,
                    key,
                    record: hint,
                }),
            ) => Operation::Hint(call::Hint {
                home,
                key,
                record: stand_ins::hint(breakage, hint),
            }),
            (_, operation) => operation,
        };
        encode(&broken, &mut out);
    }
    finish_frame(start, &mut out);
    Bytes::from(out).slice(LENGTH_BYTES..)
}

/// The same request, as if the floor of its home had risen since its restores were sent. By itself that is very rare.
pub(crate) fn with_earlier_floors(request: &Bytes) -> Bytes {
    let (header, operations) = parse(request);
    let mut out = encoded(&header);
    for mut operation in operations {
        if let Operation::Restore(call::Restore { floor, .. }) = &mut operation {
            floor.0 = floor.0.saturating_sub(1);
        }
        encode(&operation, &mut out);
    }
    out.into()
}

/// The response as it arrives.
pub(crate) fn broken_response(breakage: Breakage, response: Bytes) -> Bytes {
    match breakage {
        Breakage::FlushesUnread => {}
        Breakage::CensusHidesLoss => return losses::with_all_copies(&response),
        _ => return response,
    }
    let mut reader = FrameReader::new(&response);
    let header: ResponseHeader<'_> = reader.read().expect("a well-formed response");
    let mut out = Vec::new();
    let start = start_frame(
        &ResponseHeader {
            flushes: None,
            ..header
        },
        &mut out,
    );
    out.extend_from_slice(&response[encoded(&header).len()..]);
    finish_frame(start, &mut out);
    Bytes::from(out).slice(LENGTH_BYTES..)
}

/// Serves a request with the breakage applied.
pub(crate) fn broken_serve(
    breakage: Breakage,
    network: &Network,
    sent: Sent,
    request: &Bytes,
    service: &Arc<dyn PeerService>,
) -> Bytes {
    let (header, operations) = parse(request);
    let (mut answers, mut is_complete, mut clock) = (Vec::new(), true, header.clock);
    let mut flushes = None;
    let mut marks = LeaseMarks::default();
    let last = operations.len().saturating_sub(1);
    for (number, operation) in operations.into_iter().enumerate() {
        // A final answer would bypass what these do to the votes of a read.
        let operation = match breakage {
            Breakage::CountSelfForAll
            | Breakage::IgnoreVersions
            | Breakage::ServeFromCache
            | Breakage::ReadCopiesUndecided
            | Breakage::OneVoucher
            | Breakage::ReadUnmarked => operation.plain(),
            _ => operation,
        };
        let is_left_out = breakage == Breakage::LastRepairLeftOut && number == last;
        let served = if is_left_out && sent.lane == Lane::Bulk {
            leave_out(&header, operation, service)
        } else if let Operation::Lease(call::Lease { request }) = operation {
            leases::serve(breakage, sent.from, service, &header, request)
        } else {
            order::serve(breakage, network, sent, &header, operation, service)
                .or_else(|| stand_ins::serve(breakage, &header, operation, service))
                .or_else(|| offers::serve(breakage, network, sent, &header, operation, service))
                .or_else(|| finals::serve(breakage, network, sent, &header, operation, service))
                .or_else(|| fills::serve(breakage, &header, operation, service))
                .or_else(|| images::serve(breakage, &header, operation, service))
                .unwrap_or_else(|| serve_one(breakage, network, sent, &header, operation, service))
        };
        is_complete &= served.header.is_complete;
        clock = served.header.clock;
        flushes = served.flushes.or(flushes);
        leases::add_marks(
            &mut marks,
            leases::broken_marks(breakage, &operation, served.marks),
        );
        answers.extend_from_slice(&served.answer);
    }
    leases::with_marks(
        &response(&header, flushes.as_deref(), is_complete, clock, &answers),
        &marks,
    )
}

/// Acknowledges a value that the sender has only read.
fn skip_write_back(
    network: &Network,
    from: NodeTag,
    header: &RequestHeader<'_>,
    operation: &Operation<'_>,
) -> Option<Served> {
    match operation {
        Operation::Accept(call::Accept { proposal, .. }) => network
            .is_copied(proposal.record, from)
            .then(|| Served::accepted(header)),
        Operation::Write(call::Write { record, .. }) => network
            .is_copied(*record, from)
            .then(|| Served::acknowledged(header)),
        _ => None,
    }
}

#[expect(clippy::too_many_lines, reason = "one short match arm per breakage")]
fn serve_one(
    breakage: Breakage,
    network: &Network,
    Sent { from, to, lane }: Sent,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Served {
    let pass = |operation| serve(service, header, operation);
    match (breakage, operation) {
        (_, Operation::Write(call::Write { key, record }))
            if let Some(broken) = merging::broken::record(breakage, lane, record) =>
        {
            serve(
                service,
                header,
                Operation::Write(call::Write {
                    key,
                    record: RecordRef::from(&broken).into(),
                }),
            )
        }
        (
            Breakage::AckWithoutTaking,
            Operation::Write(call::Write { record, .. })
            | Operation::WriteOnce(call::WriteOnce { record, .. }),
        ) if sample(record, 2) => Served::acknowledged(header),
        (Breakage::AckWithoutTaking, Operation::Accept(call::Accept { proposal, .. }))
            if sample(proposal.record, 2) =>
        {
            Served::accepted(header)
        }
        (
            Breakage::ForgetWrites,
            Operation::Write(call::Write { record, .. })
            | Operation::WriteOnce(call::WriteOnce { record, .. }),
        ) if sample(record, 12) => Served::acknowledged(header),
        (Breakage::ForgetWrites, Operation::Accept(call::Accept { proposal, .. }))
            if sample(proposal.record, 12) =>
        {
            Served::accepted(header)
        }
        (Breakage::SkipWriteBack, operation) => {
            skip_write_back(network, from, header, &operation).unwrap_or_else(|| pass(operation))
        }
        (
            Breakage::CompareMillis,
            Operation::Write(call::Write { key, record })
            | Operation::WriteOnce(call::WriteOnce { key, record }),
        ) => {
            let version = RecordRef::from(record).version;
            match held(&pass(Operation::Summary(call::Summary { key }))) {
                Some(held) if held.hlc.millis() >= version.hlc.millis() => {
                    Served::acknowledged(header)
                }
                _ => pass(operation),
            }
        }
        (Breakage::CompareMillis, Operation::Accept(call::Accept { key, proposal, .. })) => {
            let version = RecordRef::from(proposal.record).version;
            match held(&pass(Operation::Summary(call::Summary { key }))) {
                Some(held) if held.hlc.millis() >= version.hlc.millis() => Served::accepted(header),
                _ => pass(operation),
            }
        }
        (Breakage::TombstonesUncompared, Operation::Write(call::Write { record, .. }))
            if lane == Lane::Bulk && RecordRef::from(record).value.is_none() =>
        {
            Served::acknowledged(header)
        }
        (Breakage::TombstonesUncompared, Operation::Fetch(_)) => {
            leave_out(header, operation, service)
        }
        (Breakage::DropHintsUnacknowledged, Operation::Write(_)) if lane == Lane::Bulk => {
            Served::acknowledged(header)
        }
        (
            Breakage::OlderOverwrites,
            Operation::Write(call::Write { key, record })
            | Operation::WriteOnce(call::WriteOnce { key, record }),
        )
        | (Breakage::HintsOverwrite, Operation::Write(call::Write { key, record }))
            if breakage == Breakage::OlderOverwrites || lane == Lane::Bulk =>
        {
            let record = RecordRef::from(record);
            match held(&pass(Operation::Summary(call::Summary { key }))) {
                Some(held) if held > record.version => {
                    let record = restamped(record, held);
                    pass(Operation::Write(call::Write {
                        key,
                        record: WireRecord::from(record),
                    }))
                }
                _ => pass(operation),
            }
        }
        (Breakage::CountSelfForAll, Operation::Read(_) | Operation::Summary(_)) => {
            match network.service(from) {
                Some(own) => serve(&own, header, operation),
                None => pass(operation),
            }
        }
        (Breakage::DropRestamping, Operation::Write(_) | Operation::WriteOnce(_)) => {
            let served = pass(operation);
            match FrameReader::new(&served.answer).read() {
                Ok(Answer::Superseded(prior)) => Served {
                    answer: encoded(&Answer::Applied(prior)),
                    ..served
                },
                _ => served,
            }
        }
        (Breakage::PromisedIsTaken, Operation::Write(_) | Operation::WriteOnce(_)) => {
            let served = pass(operation);
            match FrameReader::new(&served.answer).read() {
                Ok(Answer::Promised(_)) => Served {
                    answer: encoded(&Answer::Applied(Prior::default())),
                    ..served
                },
                _ => served,
            }
        }

        (Breakage::IgnoreVersions, Operation::Summary(_)) => Served {
            answer: encoded(&Answer::Summary(None)),
            ..pass(operation)
        },
        (
            Breakage::ServeFromCache,
            Operation::Read(call::Read { key }) | Operation::Summary(call::Summary { key }),
        ) => {
            let is_whole = matches!(operation, Operation::Read(_));
            network.cached((to, key.to_vec(), is_whole), || pass(operation))
        }
        _ => serve_update(
            breakage,
            network,
            Sent { from, to, lane },
            header,
            operation,
            service,
        ),
    }
}

/// The breakages of updates.
fn serve_update(
    breakage: Breakage,
    network: &Network,
    Sent { to, lane, .. }: Sent,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Served {
    let pass = |operation| serve(service, header, operation);
    match (breakage, operation) {
        (Breakage::ForgetPromise, Operation::Prepare(call::Prepare { key, .. })) => {
            promised(pass(Operation::Read(call::Read { key })))
        }
        (Breakage::ExpiredNotWrittenBack, Operation::Accept(call::Accept { proposal, .. }))
            if RecordRef::from(proposal.record).value.is_none() =>
        {
            Served::accepted(header)
        }
        (Breakage::ApplyTwice, Operation::Prepare(_)) => {
            let served = pass(operation);
            let nothing_made = Lineage::default().encode();
            match FrameReader::new(&served.answer).read() {
                Ok(Answer::Prepared(Some(record), mut lineage, _)) => {
                    lineage.encoded = ByteSlice::new(&nothing_made);
                    let answer = encoded(&Answer::Prepared(Some(record), lineage, (0, 0)));
                    Served { answer, ..served }
                }
                _ => served,
            }
        }
        (Breakage::AdoptOlder, Operation::Prepare(call::Prepare { key, .. })) => {
            let served = pass(operation);
            network.older((to, key.to_vec()), served)
        }
        (
            Breakage::AcceptBelow,
            Operation::Accept(call::Accept {
                key,
                proposal,
                ring,
            }),
        ) => accept_anyway(header, key, proposal, ring, service, |_| true),
        (
            Breakage::TwoMasters,
            Operation::Accept(call::Accept {
                key,
                proposal,
                ring,
            }),
        ) if proposal.own.is_some() => {
            let own = RecordRef::from(proposal.record).version.node;
            let is_rival = |by: NodeTag| by == by.of_updates() && by != own;
            accept_anyway(header, key, proposal, ring, service, is_rival)
        }
        (Breakage::BatchFailureIsAccepted, Operation::Accept(_)) if header.count > 1 => {
            let served = pass(operation);
            match FrameReader::new(&served.answer).read() {
                Ok(Answer::Preempted(_)) => Served {
                    marks: served.marks,
                    ..Served::accepted(header)
                },
                _ => served,
            }
        }
        _ if let Some(served) =
            evictions::serve(breakage, network, lane, header, operation, service) =>
        {
            served
        }
        _ => serve_transaction(breakage, to, header, operation, service),
    }
}

/// Accepts a result, whatever the home holds of these writers or has promised to them.
fn accept_anyway(
    header: &RequestHeader<'_>,
    key: &ByteSlice,
    proposal: WireProposal<'_>,
    ring: u64,
    service: &Arc<dyn PeerService>,
    is_ignored: impl Fn(NodeTag) -> bool,
) -> Served {
    let pass = |operation| serve(service, header, operation);
    let mut served = pass(Operation::Accept(call::Accept {
        key,
        proposal: WireProposal::new(proposal.record.into(), proposal.lineage),
        ring,
    }));
    // It may have to exceed a record, and then a promise.
    for _ in 0..2 {
        let by = match FrameReader::new(&served.answer).read() {
            Ok(Answer::Preempted(by)) if is_ignored(from_wire(by).node) => from_wire(by),
            _ => break,
        };
        let record = RecordRef::from(proposal.record);
        let record = restamped(record, by);
        let proposal = WireProposal::new(record, proposal.lineage);
        served = pass(Operation::Accept(call::Accept {
            key,
            proposal,
            ring,
        }));
    }
    served
}

/// The breakages of transactions on several keys.
fn serve_transaction(
    breakage: Breakage,
    to: NodeTag,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Served {
    let pass = |operation| serve(service, header, operation);
    match (breakage, operation) {
        (Breakage::LockLostByRepair, Operation::Write(call::Write { key, record })) => {
            pass(Operation::Write(call::Write {
                key,
                record: unlocked(record),
            }))
        }
        (
            Breakage::LocksForgotten,
            Operation::Accept(call::Accept {
                key,
                proposal,
                ring,
            }),
        ) => {
            let record = unlocked(proposal.record);
            pass(Operation::Accept(call::Accept {
                key,
                proposal: with(proposal, record),
                ring,
            }))
        }
        (
            Breakage::HalfOfTransactionKept,
            Operation::Accept(call::Accept {
                key,
                proposal,
                ring,
            }),
        ) if key.last().is_some_and(|byte| byte % 2 == 0) => {
            let held = pass(Operation::Read(call::Read { key }));
            let before = match FrameReader::new(&held.answer).read() {
                Ok(Answer::Record(Some(held))) => RecordRef::from(held),
                _ => return pass(operation),
            };
            let record = RecordRef::from(proposal.record);
            if before.kind != Kind::Locked || record.kind == Kind::Locked {
                return pass(operation);
            }
            let (value, kind) = behind(before);
            let record = WireRecord::from(RecordRef {
                value,
                kind,
                ..record
            });
            pass(Operation::Accept(call::Accept {
                key,
                proposal: with(proposal, record),
                ring,
            }))
        }
        _ => serve_copying(breakage, to, header, operation, service),
    }
}

/// The same proposal of another record.
fn with<'a>(mut proposal: WireProposal<'a>, record: WireRecord<'a>) -> WireProposal<'a> {
    proposal.record = record;
    proposal
}

/// The same record without its lock.
fn unlocked(record: WireRecord<'_>) -> WireRecord<'_> {
    let record = RecordRef::from(record);
    let (value, kind) = match record.kind {
        Kind::Locked => behind(record),
        kind => (record.value, kind),
    };
    WireRecord::from(RecordRef {
        value,
        kind,
        ..record
    })
}

/// The value behind a lock, and its type.
fn behind(record: RecordRef<'_>) -> (Option<&[u8]>, Kind) {
    let behind = record.value.and_then(LockedValue::behind);
    behind.map_or((None, Kind::String), |(value, kind)| (Some(value), kind))
}

/// The breakages of copied partitions, and others that change an answer.
fn serve_copying(
    breakage: Breakage,
    to: NodeTag,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Served {
    let pass = |operation| serve(service, header, operation);
    let mut served = pass(operation);
    let answer = FrameReader::new(&served.answer).read();
    let answer = match (breakage, operation, answer) {
        (
            Breakage::ChangeOtherBase,
            Operation::AcceptChange(call::AcceptChange {
                key,
                proposal,
                ring,
                ..
            }),
            Ok(Answer::Refused(Refusal::OtherBase)),
        ) => {
            let held = pass(Operation::Summary(call::Summary { key }));
            return match FrameReader::new(&held.answer).read() {
                Ok(Answer::Summary(Some(held))) => {
                    pass(Operation::AcceptChange(call::AcceptChange {
                        key,
                        proposal,
                        base: held.stamp,
                        ring,
                    }))
                }
                _ => served,
            };
        }
        (
            Breakage::RingFloorUncopied,
            Operation::Scan(_) | Operation::ScanDiffering(_),
            Ok(Answer::PageOfRest(count, records, next, _)),
        ) => encoded(&Answer::Page(count, records, next)),
        (
            Breakage::RingFloorUncopied,
            _,
            Ok(Answer::CheckedPage(count, records, next, _, check)),
        ) => encoded(&Answer::CheckedPage(count, records, next, (0, 0), check)),
        (Breakage::DotReused, _, Ok(Answer::Issued(range))) => {
            encoded(&Answer::Issued(merging::broken::reused(range, to)))
        }
        (
            Breakage::ContextDroppedByRepair,
            _,
            Ok(page @ (Answer::Page(..) | Answer::CheckedPage(..))),
        ) => {
            let mut page = RecordPage::from_answer(&page).unwrap().open().unwrap();
            page.records = merging::broken::page(breakage, page.count, &page.records);
            encoded(&page.answer())
        }
        (Breakage::FlushNotPastHeld, _, Ok(Answer::Held(_, complete))) => {
            served.header.clock = header.clock;
            encoded(&Answer::Held(HlcTime(0), complete))
        }
        _ => return served,
    };
    Served { answer, ..served }
}

/// Serves an operation that transfers records without transferring any.
fn leave_out(
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Served {
    match operation {
        Operation::Write(_) => Served::acknowledged(header),
        Operation::Fetch(call::Fetch { partition, .. }) => {
            // No record is newer than this version.
            let version = Version {
                hlc: HlcTime(u64::MAX),
                node: NodeTag(u64::MAX),
            };
            let nothing = Operation::Fetch(call::Fetch {
                partition,
                hash: 0,
                than: Some(Stamp::fresh(version)),
            });
            serve(service, header, nothing)
        }
        _ => serve(service, header, operation),
    }
}

/// The sender, receiver and lane of a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sent {
    pub(crate) from: NodeTag,
    pub(crate) to: NodeTag,
    pub(crate) lane: Lane,
}

/// Whether the response to a request may be delayed: by a disk, by other homes or by a long scan. Requests about
/// leases and the ring count too, because their answers depend on the sender.
pub(crate) fn has_to_wait(breakage: Breakage, request: &Bytes) -> bool {
    let (_, operations) = parse(request);
    if Breakage::OF_SLEEPERS.contains(&breakage) && matches!(operations[..], [Operation::Lease(_)])
    {
        return false;
    }
    let waits = |operation: &Operation<'_>| {
        matches!(
            operation,
            Operation::Hint(_)
                | Operation::HintExpiry(_)
                | Operation::Update(_)
                | Operation::Run(_)
                | Operation::EndTerm(_)
                | Operation::Flush(_)
                | Operation::Count(_)
                | Operation::Lease(_)
                | Operation::Report(_)
                | Operation::AwaitRecalls(_)
                | Operation::Watch(_)
                | Operation::AwaitCopies(_)
                | Operation::Permit(_)
                | Operation::Census
                | Operation::LoanCensus
                | Operation::Ring(_)
                | Operation::RingPromise(_)
                | Operation::RingAccept(_)
                | Operation::Proxy(_)
                | Operation::Describe(_)
                | Operation::Relay(_)
        )
    };
    operations.first().is_some_and(waits)
}

/// Turns the reply to a read into the reply of a home that has promised a ballot.
fn promised(read: Served) -> Served {
    match FrameReader::new(&read.answer).read() {
        Ok(Answer::Record(record)) => {
            let answer = encoded(&Answer::Prepared(record, order::no_lineage(), (0, 0)));
            Served { answer, ..read }
        }
        _ => read,
    }
}

/// Sends a home's request to a stand-in instead, and returns its reply as if it came from the home.
pub(crate) async fn stand_in_as_home(
    request: &Bytes,
    home: NodeTag,
    service: &Arc<dyn PeerService>,
) -> Option<Bytes> {
    let (header, operations) = parse(request);
    let is_promise = matches!(operations.first(), Some(Operation::Prepare(_)));
    let is_of_update =
        |one: &Operation<'_>| matches!(one, Operation::Prepare(_) | Operation::Accept(_));
    if operations.len() > 1 && operations.iter().any(is_of_update) {
        // Their replies are made below, for one operation only.
        return None;
    }
    let mut is_accept = false;
    let mut instead = Vec::new();
    let start = start_frame(&header, &mut instead);
    for operation in operations {
        encode(
            &match operation {
                Operation::Write(call::Write { key, record })
                | Operation::WriteOnce(call::WriteOnce { key, record }) => {
                    Operation::Hint(call::Hint { home, key, record })
                }
                Operation::Read(call::Read { key }) => {
                    Operation::HintedRead(call::HintedRead { key })
                }
                Operation::Summary(call::Summary { key }) => {
                    Operation::HintedSummary(call::HintedSummary { key })
                }
                Operation::Prepare(call::Prepare { key, .. }) => {
                    Operation::HintedRead(call::HintedRead { key })
                }
                Operation::Accept(call::Accept { key, proposal, .. }) => {
                    is_accept = true;
                    Operation::Hint(call::Hint {
                        home,
                        key,
                        record: proposal.record,
                    })
                }
                _ => return None,
            },
            &mut instead,
        );
    }
    finish_frame(start, &mut instead);
    let request = Bytes::from(instead).slice(LENGTH_BYTES..);
    let mut out = Vec::new();
    if let Some(late) = service.serve(NodeTag::default(), &request, &mut out).ok()? {
        out = late.await;
    }
    let mut reader = FrameReader::new(&out[LENGTH_BYTES..]);
    let answered: ResponseHeader<'_> = reader.read().ok()?;
    let answers = out[LENGTH_BYTES + encoded(&answered).len()..].to_vec();
    let served = Served {
        header: ResponseHeader {
            flushes: None,
            leases: None,
            ..answered
        },
        flushes: None,
        answer: answers,
        marks: LeaseMarks::default(),
    };
    let answers = match (is_promise, is_accept) {
        (true, _) => promised(served).answer,
        (_, true) => encoded(&Answer::Accepted(false)),
        _ => served.answer,
    };
    let flushes = kept(&answered);
    let flushes = flushes.as_deref();
    Some(response(&header, flushes, true, answered.clock, &answers))
}

/// The response to one operation.
#[derive(Debug, Clone)]
pub(crate) struct Served {
    header: ResponseHeader<'static>,
    /// The `flushes` of the header, owned.
    flushes: Option<Bytes>,
    marks: LeaseMarks,
    answer: Vec<u8>,
}

impl Served {
    fn acknowledged(header: &RequestHeader<'_>) -> Self {
        Self {
            header: ResponseHeader {
                id: 0,
                count: 1,
                clock: header.clock,
                flushes: None,
                is_complete: true,
                leases: None,
            },
            flushes: None,
            answer: encoded(&Answer::Applied(Prior::default())),
            marks: LeaseMarks::default(),
        }
    }

    fn accepted(header: &RequestHeader<'_>) -> Self {
        Self {
            answer: encoded(&Answer::Accepted(false)),
            ..Self::acknowledged(header)
        }
    }
}

fn serve(
    service: &Arc<dyn PeerService>,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
) -> Served {
    serve_from(NodeTag::default(), service, header, operation)
}

fn serve_from(
    from: NodeTag,
    service: &Arc<dyn PeerService>,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
) -> Served {
    let mut request = Vec::new();
    let header = RequestHeader {
        count: 1,
        ..*header
    };
    let start = start_frame(&header, &mut request);
    encode(&operation, &mut request);
    finish_frame(start, &mut request);
    let mut out = Vec::new();
    let request = Bytes::from(request).slice(LENGTH_BYTES..);
    let late = service.serve(from, &request, &mut out);
    if let Some(late) = late.expect("a well-formed request") {
        // Here, work in the background is done at once.
        let mut late = pin!(late);
        let done = late.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(response) = done else {
            // It waits for a pin. Its sender tries again, as if that had taken too long.
            return Served {
                answer: encoded(&Answer::Refused(Refusal::OtherRing)),
                ..Served::acknowledged(&header)
            };
        };
        out = response;
    }
    let mut reader = FrameReader::new(&out[LENGTH_BYTES..]);
    let header: ResponseHeader<'_> = reader.read().expect("a well-formed response");
    let header_bytes = encoded(&header).len();
    Served {
        flushes: kept(&header),
        marks: leases::marks_of(&header),
        header: ResponseHeader {
            flushes: None,
            leases: None,
            ..header
        },
        answer: out[LENGTH_BYTES + header_bytes..].to_vec(),
    }
}

fn held(served: &Served) -> Option<Version> {
    match FrameReader::new(&served.answer).read() {
        Ok(Answer::Summary(Some(Summary { stamp, .. }))) => Some(stamp.value),
        _ => None,
    }
}

pub(crate) fn parse(request: &Bytes) -> (RequestHeader<'_>, Vec<Operation<'_>>) {
    let mut reader = FrameReader::new(request);
    let header: RequestHeader<'_> = reader.read().expect("a well-formed request");
    let operations = (0..header.count).map(|_| reader.read().expect("a well-formed request"));
    (header, operations.collect())
}

fn kept(header: &ResponseHeader<'_>) -> Option<Bytes> {
    header
        .flushes
        .map(|flushes| Bytes::copy_from_slice(flushes))
}

fn response(
    header: &RequestHeader<'_>,
    flushes: Option<&[u8]>,
    is_complete: bool,
    clock: HlcTime,
    answers: &[u8],
) -> Bytes {
    let header = ResponseHeader {
        id: header.id,
        count: header.count,
        clock,
        flushes: flushes.map(serde_bytes::Bytes::new),
        is_complete,
        leases: None,
    };
    let mut out = Vec::new();
    let start = start_frame(&header, &mut out);
    out.extend_from_slice(answers);
    finish_frame(start, &mut out);
    split_frame(&mut BytesMut::from(&out[..]), usize::MAX)
        .ok()
        .flatten()
        .expect("a complete frame")
}

fn encoded(item: &impl serde::Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    encode(item, &mut out);
    out
}

/// Selects one write in `of`; the same ones in each run.
fn sample(record: WireRecord<'_>, of: u64) -> bool {
    let mut hasher = DefaultHasher::new();
    RecordRef::from(record).version.hash(&mut hasher);
    hasher.finish().is_multiple_of(of)
}
