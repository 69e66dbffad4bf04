//! The breakages of evictions.

use std::sync::Arc;

use quorate::model::{RecordRef, Version};
use quorate::net::{Lane, PeerService};
use quorate::wire::{Answer, FrameReader, Operation, RequestHeader, WireRecord, call, from_wire};
use serde_bytes::Bytes as ByteSlice;

use super::{Served, encoded};
use crate::breakage::Breakage;
use crate::world::network::Network;

/// Serves an operation with a breakage of evictions. `None`: no such breakage concerns it.
pub(super) fn serve(
    breakage: Breakage,
    network: &Network,
    lane: Lane,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Option<Served> {
    let home = Home { header, service };
    Some(match (breakage, operation) {
        (
            Breakage::TakeBelowFloor,
            Operation::Write(call::Write { key, record })
            | Operation::WriteOnce(call::WriteOnce { key, record }),
        )
        | (
            Breakage::RestoreAfterFloorRose,
            Operation::Restore(call::Restore { key, record, .. }),
        ) => home.take_below_floor(key, record, |_| true)?,
        (Breakage::RepairUndoesEviction, Operation::Write(call::Write { key, record }))
            if lane == Lane::Bulk =>
        {
            home.take_below_floor(key, record, |_| true)?
        }
        (Breakage::FloorAgainstExpiry, Operation::Write(call::Write { key, record })) => {
            let changed = RecordRef::from(record).expiry.version;
            home.take_below_floor(key, record, |floor| changed > floor)?
        }
        (Breakage::EvictNewer, Operation::Evict(mut eviction)) => {
            eviction.up_to = (u64::MAX, 0);
            home.serve(Operation::Evict(eviction))
        }
        (Breakage::SmallDropsAtOthers, Operation::Evict(mut eviction)) if eviction.memory > 0 => {
            eviction.memory = u64::MAX;
            home.serve(Operation::Evict(eviction))
        }
        (Breakage::EvictByOwnHits, Operation::Evict(_)) => Served {
            answer: encoded(&Answer::Dropped(0)),
            ..Served::acknowledged(header)
        },
        (Breakage::EvictionUnsaid, _) => {
            let served = home.serve(operation);
            let answer = match FrameReader::new(&served.answer).read() {
                Ok(Answer::Evicted(_)) => encoded(&Answer::Record(None)),
                Ok(Answer::Prepared(None, lineage, _)) => {
                    encoded(&Answer::Prepared(None, lineage, (0, 0)))
                }
                _ => return Some(served),
            };
            Served { answer, ..served }
        }
        (
            Breakage::OneVoucher,
            Operation::Read(call::Read { key }) | Operation::Summary(call::Summary { key }),
        ) => {
            home.floor(key)?;
            let held = holders(network, header, operation);
            let has_voucher =
                |one: &&Served| held.iter().filter(|it| it.answer == one.answer).count() > 1;
            held.iter().find(has_voucher)?.clone()
        }
        (Breakage::EvictionNotAccepted, Operation::Accept(call::Accept { key, proposal, .. })) => {
            let is_nothing = RecordRef::from(proposal.record).value.is_none();
            let is_evicted =
                || holders(network, header, Operation::Read(call::Read { key })).len() < 2;
            (is_nothing && is_evicted()).then(|| Served::accepted(header))?
        }
        _ => return None,
    })
}

/// The node that has got a request.
struct Home<'a> {
    header: &'a RequestHeader<'a>,
    service: &'a Arc<dyn PeerService>,
}

impl Home<'_> {
    fn serve(&self, operation: Operation<'_>) -> Served {
        super::serve(self.service, self.header, operation)
    }

    /// Its floor, if it has one and does not hold the key.
    fn floor(&self, key: &ByteSlice) -> Option<(u64, u64)> {
        match FrameReader::new(&self.serve(Operation::Summary(call::Summary { key })).answer).read()
        {
            Ok(Answer::Evicted(floor)) => Some(floor),
            _ => None,
        }
    }

    /// Applies a record that the floor forbids, if `is_broken` holds for that floor.
    fn take_below_floor(
        &self,
        key: &ByteSlice,
        record: WireRecord<'_>,
        is_broken: impl Fn(Version) -> bool,
    ) -> Option<Served> {
        let floor = self
            .floor(key)
            .filter(|floor| is_broken(from_wire(*floor)))?;
        Some(self.serve(Operation::Restore(call::Restore { key, record, floor })))
    }
}

/// The answers to a read, of all nodes that hold a value.
fn holders(network: &Network, header: &RequestHeader<'_>, read: Operation<'_>) -> Vec<Served> {
    let is_value = |served: &Served| match FrameReader::new(&served.answer).read() {
        Ok(Answer::Record(Some(record))) => RecordRef::from(record).value.is_some(),
        Ok(Answer::Summary(Some(summary))) => summary.value_bytes.is_some(),
        _ => false,
    };
    let services = network.services();
    let answers = services.iter().map(|one| super::serve(one, header, read));
    answers.filter(is_value).collect()
}
