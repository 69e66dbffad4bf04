//! The breakages of origins and sloppy hints.

use std::sync::Arc;

use quorate::model::{NodeId, RecordRef, Version};
use quorate::net::{Lane, PeerService};
use quorate::wire::{Answer, FrameReader, Operation, PurgeStep, RequestHeader, WireRecord, call};
use serde_bytes::Bytes as ByteSlice;

use super::{Sent, Served, encoded, held, restamped, with};
use crate::breakage::Breakage;
use crate::world::network::Network;

/// A hint as it arrives.
pub(super) fn hint(breakage: Breakage, hint: WireRecord<'_>) -> WireRecord<'_> {
    let mut hint = RecordRef::from(hint);
    match breakage {
        Breakage::HintUnmarked => hint.is_sloppy = false,
        Breakage::HintsKeptByVersion => hint.origin_age = 0,
        Breakage::ExpiredHintDropped => hint.covers = false,
        _ => {}
    }
    hint.into()
}

/// Serves an operation with such a breakage. `None`: none concerns it.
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
    let versions = |summary| versions(network, header, summary);
    Some(match (breakage, operation) {
        (
            _,
            Operation::Accept(call::Accept {
                key,
                proposal,
                ring,
            }),
        ) => {
            let mut record = RecordRef::from(proposal.record);
            record.origin_age = match breakage {
                Breakage::UpdateRenewsOrigin => 0,
                Breakage::TombstoneHasNoOrigin if record.value.is_none() => 0,
                Breakage::CreationKeepsOrigin if record.origin_age == 0 => u64::MAX,
                Breakage::ReplayRenewsOrigin if is_replay(sent) => 0,
                Breakage::UnchangedReplayUnwritten
                    if is_replay(sent)
                        && is_newest(
                            record,
                            &versions(Operation::Summary(call::Summary { key })),
                        ) =>
                {
                    return Some(Served::accepted(header));
                }
                _ => return None,
            };
            pass(Operation::Accept(call::Accept {
                key,
                proposal: with(proposal, record.into()),
                ring,
            }))
        }
        (
            Breakage::OneHomeDelivers | Breakage::TwoHomesDeliver,
            Operation::WriteOnce(call::WriteOnce { key, record: hint }),
        ) if sent.lane == Lane::Bulk => {
            let served = pass(operation);
            let refusing = versions(Operation::Summary(call::Summary { key }))
                .into_iter()
                .filter(|held| *held > RecordRef::from(hint).version);
            let ignored = 1 + usize::from(breakage == Breakage::OneHomeDelivers);
            if refusing.count() <= ignored {
                Served::acknowledged(header)
            } else {
                served
            }
        }
        (Breakage::ReplayIgnoresOrigin | Breakage::FloorIsNoOrigin, Operation::Prepare(_))
            if is_replay(sent) =>
        {
            without_origin(breakage, pass(operation))
        }
        (Breakage::PurgeIgnoresHints, Operation::Purge(purge))
            if purge.step == PurgeStep::BarHints =>
        {
            answer(header, Answer::Purge(purge.up_to, ByteSlice::new(&[])))
        }
        (Breakage::HintsUncollected, Operation::HintedRead(_)) => {
            answer(header, Answer::Record(None))
        }
        (Breakage::CollectedOnlyForMostHomes, Operation::HintedRead(call::HintedRead { key }))
            if versions(Operation::HintedSummary(call::HintedSummary { key })).len() < 2 =>
        {
            answer(header, Answer::Record(None))
        }
        (Breakage::SloppyExpireRewrites, Operation::Expire(call::Expire { key, .. })) => {
            let served = pass(operation);
            if let Ok(Answer::Record(Some(held))) =
                FrameReader::new(&pass(Operation::Read(call::Read { key })).answer).read()
            {
                let held = RecordRef::from(held);
                let rewritten = restamped(held, held.expiry.version);
                pass(Operation::Write(call::Write {
                    key,
                    record: rewritten.into(),
                }));
            }
            served
        }
        _ => return None,
    })
}

/// In the cases, clients use the proxies, so members propose only replays.
fn is_replay(sent: Sent) -> bool {
    !["n5", "n6"]
        .iter()
        .any(|proxy| proxy.parse::<NodeId>().unwrap().tag() == sent.from)
}

/// The versions with which the nodes answer a request for a summary.
fn versions(network: &Network, header: &RequestHeader<'_>, summary: Operation<'_>) -> Vec<Version> {
    network
        .services()
        .iter()
        .filter_map(|node| held(&super::serve(node, header, summary)))
        .collect()
}

fn answer(header: &RequestHeader<'_>, answer: Answer<'_>) -> Served {
    Served {
        answer: encoded(&answer),
        ..Served::acknowledged(header)
    }
}

/// Whether a majority of the three homes may show the replayed write as the newest record.
fn is_newest(result: RecordRef<'_>, held: &[Version]) -> bool {
    held.iter().any(|version| version.hlc == result.origin())
        && held
            .iter()
            .filter(|version| version.hlc > result.origin())
            .count()
            <= 1
}

fn without_origin(breakage: Breakage, promised: Served) -> Served {
    let answer = match (breakage, FrameReader::new(&promised.answer).read()) {
        (Breakage::FloorIsNoOrigin, Ok(Answer::Prepared(None, lineage, _))) => {
            Answer::Prepared(None, lineage, (0, 0))
        }
        (Breakage::ReplayIgnoresOrigin, Ok(Answer::Prepared(Some(record), lineage, floor))) => {
            let record = RecordRef {
                origin_age: u64::MAX,
                ..record.into()
            };
            Answer::Prepared(Some(record.into()), lineage, floor)
        }
        _ => return promised,
    };
    Served {
        answer: encoded(&answer),
        ..promised
    }
}
