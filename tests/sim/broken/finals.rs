//! The breakages of final answers: each leaves out one of their conditions.

use std::sync::Arc;
use std::time::Duration;

use quorate::model::{Database, HashedKey};
use quorate::net::PeerService;
use quorate::wire::{Answer, FrameReader, LeaseMarks, Operation, RequestHeader, call};

use super::{Sent, Served, encoded};
use crate::breakage::Breakage;
use crate::world::network::Network;

pub(super) fn serve(
    breakage: Breakage,
    network: &Network,
    sent: Sent,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Option<Served> {
    let Operation::Read(call::Read { key: bytes }) = operation.plain() else {
        return None;
    };
    if !Breakage::OF_FINALS.contains(&breakage) {
        return None;
    }
    let nodes = network.coordinators();
    let node = nodes[&sent.to].node();
    let view = nodes[&sent.to].view();
    let hash = node.hasher.hash(bytes);
    let key = HashedKey {
        bytes,
        hash,
        partition: view.params().partitions.of(hash),
    };
    let (held, is_settled) = network.store(sent.to).settled(key, |found| {
        found.map(|found| (found.held, found.era.is_some()))
    })?;
    let is_made_final = match breakage {
        Breakage::FinalUnsettled => !is_settled,
        Breakage::FinalLapsed => is_settled && held.expires_at.is_none(),
        Breakage::FinalNearExpiry => {
            let soon = node.ring_time().saturating_add(Duration::from_millis(500));
            is_settled && held.is_over(soon)
        }
        Breakage::FinalWhileMoving => is_settled && view.others(key.partition).is_some(),
        _ => {
            let mut flushed = nodes.values().map(|node| node.flushed(Database::default()));
            is_settled && flushed.any(|up_to| held.stamp.value <= up_to)
        }
    };
    is_made_final.then(|| {
        let served = super::serve(service, header, operation);
        let answer: Answer<'_> = FrameReader::new(&served.answer).read().unwrap();
        Served {
            answer: encoded(&answer.final_for(Some(held))),
            marks: LeaseMarks::default(),
            ..served.clone()
        }
    })
}
