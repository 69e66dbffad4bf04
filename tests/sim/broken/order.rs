//! The breakages of the one order of a key's plain writes and updates.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::command::{Change, Reply};
use quorate::model::{Expiry, HlcTime, LineageScope, Prior, Record, RecordRef, Version};
use quorate::net::PeerService;
use quorate::protocol::Updated;
use quorate::wire::{Answer, FrameReader, Operation, RequestHeader, WireLineage, call, from_wire};
use serde::de::IgnoredAny;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::sleep;

use super::{Sent, Served, encoded, parse, response};
use crate::breakage::Breakage;
use crate::world::network::{Network, spawn};

/// Serves an operation with a breakage of the order. `None`: no such breakage concerns it.
#[expect(clippy::too_many_lines, reason = "one arm for each breakage")]
pub(super) fn serve(
    breakage: Breakage,
    network: &Network,
    sent: Sent,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Option<Served> {
    let pass = |operation: Operation<'_>| super::serve(service, header, operation);
    Some(match (breakage, operation) {
        (Breakage::SetRestamped, Operation::WriteOnce(call::WriteOnce { key, record })) => {
            let served = pass(operation);
            let Some(newer) = refused_for(&served) else {
                return Some(served);
            };
            pass(Operation::Write(call::Write {
                key,
                record: restamped(record.into(), newer).into(),
            }))
        }
        (Breakage::SplitIsSuccess, Operation::WriteOnce(call::WriteOnce { key, record })) => {
            let served = pass(operation);
            let own = super::serve(
                &network.service(sent.from)?,
                header,
                Operation::Summary(call::Summary { key }),
            );
            let is_held = super::held(&own) == Some(RecordRef::from(record).version);
            if is_held && refused_for(&served).is_some() {
                Served::acknowledged(header)
            } else {
                served
            }
        }
        (
            Breakage::PlainWriteUnlisted,
            Operation::Accept(call::Accept {
                key,
                mut proposal,
                ring,
            }),
        ) => {
            // The plain writes follow the first item of a lineage.
            let mut plain: &[u8] = proposal.lineage;
            rmp_serde::from_read::<_, IgnoredAny>(&mut plain).ok()?;
            proposal.lineage = ByteSlice::new(proposal.lineage.strip_suffix(plain)?);
            pass(Operation::Accept(call::Accept {
                key,
                proposal,
                ring,
            }))
        }
        (Breakage::PlainWriteErasesLineage, Operation::Prepare(_)) => {
            without_lineage_if_plain(pass(operation))
        }
        (
            Breakage::ReadCopiesUndecided,
            Operation::Read(call::Read { key }) | Operation::Summary(call::Summary { key }),
        ) => {
            let own = super::serve(
                &network.service(sent.from)?,
                header,
                Operation::Read(call::Read { key }),
            );
            if let Ok(Answer::Record(Some(record))) = FrameReader::new(&own.answer).read()
                && RecordRef::from(record).version.is_sent_once()
            {
                pass(Operation::Write(call::Write { key, record }));
            }
            pass(operation)
        }
        (Breakage::StandInVotes, Operation::WriteOnce(call::WriteOnce { key, record }))
            if Arc::ptr_eq(network.services().first()?, service) =>
        {
            let (hint, home) = (
                encoded(&Operation::Write(call::Write { key, record })),
                Arc::clone(service),
            );
            let of_hint = RequestHeader {
                flushes: None,
                ..*header
            };
            spawn(async move {
                sleep(REPLAYED_AFTER).await;
                super::serve(&home, &of_hint, FrameReader::new(&hint).read().unwrap());
            });
            Served::acknowledged(header)
        }
        _ => return None,
    })
}

/// Answers a forwarded `DEL` without consensus: one home after the other gets a tombstone, and the newest record that they
/// held gives the count. `None`: the request is something else.
pub(crate) async fn delete_plainly(network: &Network, request: &Bytes) -> Option<Bytes> {
    let (header, operations) = parse(request);
    let [Operation::Update(call::Update { key, updates })] = operations[..] else {
        return None;
    };
    let changes: Vec<Change> = FrameReader::new(updates.changes).read().ok()?;
    if !matches!(&changes[..], [Change::Plain(write)] if write.change == Change::Delete) {
        return None;
    }
    let tombstone = Record::tombstone(Version {
        hlc: HlcTime(header.clock.0 + 1),
        node: updates.coordinator.of_plain_writes(),
    });
    let mut newest = Prior::default();
    for home in network.services() {
        let write = Operation::Write(call::Write {
            key,
            record: RecordRef::from(&tombstone).into(),
        });
        let served = super::serve(&home, &header, write);
        if let Ok(Answer::Applied(prior) | Answer::Superseded(prior)) =
            FrameReader::new(&served.answer).read()
            && prior.stamp > newest.stamp
        {
            newest = prior;
        }
        sleep(Duration::from_millis(1)).await;
    }
    let updated = encoded(&Updated::Applied(vec![Reply::Integer(newest.live.into())]));
    let answer = encoded(&Answer::Updated(ByteSlice::new(&updated)));
    Some(response(&header, None, true, header.clock, &answer))
}

/// The version because of which a home has refused a write.
fn refused_for(served: &Served) -> Option<Version> {
    match FrameReader::new(&served.answer).read() {
        Ok(Answer::Superseded(prior)) => Some(prior.stamp?.newest()),
        Ok(Answer::Promised(ballot)) => Some(from_wire(ballot)),
        _ => None,
    }
}

/// The same record with a version just above another.
pub(super) fn restamped(record: RecordRef<'_>, above: Version) -> RecordRef<'_> {
    let version = Version {
        hlc: HlcTime(above.hlc.0 + 1),
        ..record.version
    };
    let expiry = Expiry {
        version,
        ..record.expiry
    };
    RecordRef {
        version,
        expiry,
        ..record
    }
}

fn without_lineage_if_plain(served: Served) -> Served {
    match FrameReader::new(&served.answer).read() {
        Ok(Answer::Prepared(Some(record), _, evicted))
            if RecordRef::from(record).version.is_plain() =>
        {
            let answer = encoded(&Answer::Prepared(Some(record), no_lineage(), evicted));
            Served { answer, ..served }
        }
        _ => served,
    }
}

/// What a home returns that has never seen an update of the key.
pub(super) fn no_lineage() -> WireLineage<'static> {
    WireLineage {
        encoded: ByteSlice::new(&[]),
        scope: LineageScope::default(),
    }
}

const REPLAYED_AFTER: Duration = Duration::from_millis(20);
