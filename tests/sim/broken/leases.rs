//! The marks of read leases in responses, and the breakages of recalls.

use bytes::Bytes;
use quorate::model::{NodeTag, RecordRef};
use quorate::wire::{
    FrameReader, LENGTH_BYTES, LeaseMarks, LeaseRequest, Operation, ResponseHeader, call,
};
use serde_bytes::Bytes as ByteSlice;

use super::{encoded, parse};
use crate::breakage::Breakage;

pub(super) fn marks_of(header: &ResponseHeader<'_>) -> LeaseMarks {
    header
        .leases
        .map(|marks| {
            FrameReader::new(marks)
                .read_own()
                .expect("well-formed marks")
        })
        .unwrap_or_default()
}

pub(super) fn with_marks(response: &Bytes, marks: &LeaseMarks) -> Bytes {
    let mut frame = [&[0; LENGTH_BYTES], &response[..]].concat();
    marks
        .put_into(&mut frame, 0)
        .expect("a well-formed response");
    Bytes::from(frame).slice(LENGTH_BYTES..)
}

/// Adds the marks of one operation to those of its frame.
pub(super) fn add_marks(marks: &mut LeaseMarks, more: LeaseMarks) {
    marks.recalls.extend(more.recalls);
    marks.restarted = more.restarted.or(marks.restarted);
    let Some(more) = more.own else { return };
    let Some(own) = &mut marks.own else {
        marks.own = Some(more);
        return;
    };
    own.cached.extend(more.cached);
    for mut key in more.reports.keys {
        let (unaware, all) = (std::mem::take(&mut key.unaware), &mut own.reports.holders);
        for (bit, holder) in more.reports.holders.iter().enumerate() {
            if !all.contains(holder) {
                all.push(*holder);
            }
            key.unaware |=
                (unaware >> bit & 1) << all.iter().position(|other| other == holder).unwrap();
        }
        own.reports.keys.push(key);
    }
}

pub(super) fn broken_marks(
    breakage: Breakage,
    operation: &Operation<'_>,
    mut marks: LeaseMarks,
) -> LeaseMarks {
    let Some(own) = &mut marks.own else {
        return marks;
    };
    match (breakage, operation) {
        (Breakage::RecallUnawaited, _) => own.cached.clear(),
        (Breakage::OwnCopyKept, _) => own.cached.retain(|mark| {
            mark.holder
                .is_none_or(|holder| Some(holder.of_plain_writes()) != writer_of(operation))
        }),
        (Breakage::WriteUnmarked, Operation::WriteOnce(_))
        | (Breakage::ReadUnmarked, Operation::Read(_) | Operation::Summary(_))
        | (Breakage::PrepareUnmarked, Operation::Prepare(_) | Operation::Accept(_)) => {
            own.reports.keys.iter_mut().for_each(|key| key.unaware = 0);
        }
        _ => {}
    }
    marks
}

fn writer_of(operation: &Operation<'_>) -> Option<NodeTag> {
    let record = match operation {
        Operation::WriteOnce(call::WriteOnce { record, .. }) => *record,
        Operation::Accept(call::Accept { proposal, .. }) => proposal.record,
        _ => return None,
    };
    Some(RecordRef::from(record).version.node.of_plain_writes())
}

/// Turns a recall into one of no keys, which the holder acknowledges.
pub(super) fn without_recall(breakage: Breakage, request: &Bytes) -> Bytes {
    let (header, operations) = parse(request);
    if let [Operation::Lease(call::Lease { request: lease })] = operations[..]
        && let Ok(LeaseRequest::Recall(holder, keys)) = FrameReader::new(lease).read()
        && keys.is_none() == (breakage == Breakage::SessionEndIgnored)
    {
        let empty = encoded(&LeaseRequest::Recall(holder, Some(Vec::new())));
        return [
            encoded(&header),
            encoded(&Operation::Lease(call::Lease {
                request: ByteSlice::new(&empty),
            })),
        ]
        .concat()
        .into();
    }
    if let [Operation::Lease(call::Lease { request: lease })] = operations[..]
        && let Ok(LeaseRequest::RecallStanding(_, recalls)) = FrameReader::new(lease).read()
        && recalls.is_none() == (breakage == Breakage::SessionEndIgnored)
    {
        let empty = encoded(&LeaseRequest::Settled(Vec::new()));
        return [
            encoded(&header),
            encoded(&Operation::Lease(call::Lease {
                request: ByteSlice::new(&empty),
            })),
        ]
        .concat()
        .into();
    }
    request.clone()
}
