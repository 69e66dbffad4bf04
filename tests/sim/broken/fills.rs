//! The breakages of fill tokens and tags: a home keeps a part of what an invalidation deletes.

use std::sync::Arc;

use bytes::Bytes;
use quorate::model::{CacheEntry, Kind, RecordRef};
use quorate::net::PeerService;
use quorate::wire::{Answer, FrameReader, Operation, RequestHeader, call};

use super::{Served, with};
use crate::breakage::Breakage;

/// `None`: the breakage does not concern this operation.
pub(super) fn serve(
    breakage: Breakage,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Option<Served> {
    let Operation::Accept(call::Accept {
        key,
        proposal,
        ring,
    }) = operation
    else {
        return None;
    };
    let mut record = RecordRef::from(proposal.record);
    if !Breakage::OF_FILLS.contains(&breakage) || record.value.is_some() {
        return None;
    }
    let read = super::serve(service, header, Operation::Read(call::Read { key }));
    let Ok(Answer::Record(Some(held))) = FrameReader::new(&read.answer).read() else {
        return None;
    };
    let held = RecordRef::from(held);
    let kept = match (breakage, held.kind) {
        (Breakage::TagSurvivesInvalidation, Kind::Tag) => Bytes::copy_from_slice(held.value?),
        (Breakage::TokenSurvivesInvalidation, Kind::Cached) => CacheEntry {
            token: Some(CacheEntry::decode(held.value?).token?),
            filled: None,
        }
        .encode(),
        _ => return None,
    };
    record.value = Some(&kept);
    record.kind = held.kind;
    record.expiry.at = held.expiry.at;
    Some(super::serve(
        service,
        header,
        Operation::Accept(call::Accept {
            key,
            proposal: with(proposal, record.into()),
            ring,
        }),
    ))
}
