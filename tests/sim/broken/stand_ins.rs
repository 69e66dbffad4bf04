//! The breakages of sloppy writes.

use std::sync::Arc;

use quorate::model::RecordRef;
use quorate::net::PeerService;
use quorate::wire::{Answer, FrameReader, Operation, PurgeStep, RequestHeader, WireRecord, call};
use serde_bytes::Bytes as ByteSlice;

use super::{Served, encoded, restamped};
use crate::breakage::Breakage;

/// A hint as it arrives.
pub(super) fn hint(breakage: Breakage, hint: WireRecord<'_>) -> WireRecord<'_> {
    let mut hint = RecordRef::from(hint);
    hint.covers &= breakage != Breakage::ExpiredHintDropped;
    hint.into()
}

/// Serves an operation with such a breakage. `None`: none concerns it.
pub(super) fn serve(
    breakage: Breakage,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Option<Served> {
    let pass = |operation: Operation<'_>| super::serve(service, header, operation);
    Some(match (breakage, operation) {
        (Breakage::PurgeIgnoresHints, Operation::Purge(purge))
            if purge.step == PurgeStep::BarHints =>
        {
            Served {
                answer: encoded(&Answer::Purge(purge.up_to, ByteSlice::new(&[]))),
                ..Served::acknowledged(header)
            }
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
