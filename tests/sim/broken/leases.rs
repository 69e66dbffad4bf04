//! The marks of read leases in responses, and the breakages of recalls.

use bytes::Bytes;
use quorate::wire::{
    FrameReader, LENGTH_BYTES, LeaseMarks, LeaseRequest, Operation, ResponseHeader,
};
use serde_bytes::Bytes as ByteSlice;

use super::{encoded, parse};
use crate::breakage::Breakage;

pub(super) fn marks_of(header: &ResponseHeader<'_>) -> LeaseMarks {
    header
        .leases
        .map(|marks| FrameReader::new(marks).read().expect("well-formed marks"))
        .unwrap_or_default()
}

pub(super) fn with_marks(response: &Bytes, marks: &LeaseMarks) -> Bytes {
    let mut frame = [&[0; LENGTH_BYTES], &response[..]].concat();
    marks
        .put_into(&mut frame, 0)
        .expect("a well-formed response");
    Bytes::from(frame).slice(LENGTH_BYTES..)
}

pub(super) fn without_open_recalls(breakage: Breakage, response: &Bytes) -> Bytes {
    let mut marks = marks_of(
        &FrameReader::new(response)
            .read()
            .expect("a well-formed response"),
    );
    if breakage == Breakage::OwnCopyKept {
        marks.of_caller.clear();
    } else {
        marks.recalls.clear();
    }
    with_marks(response, &marks)
}

/// Turns a recall into one of no keys, which the holder acknowledges.
pub(super) fn without_recall(breakage: Breakage, request: &Bytes) -> Bytes {
    let (header, operations) = parse(request);
    if let [Operation::Lease(lease)] = operations[..]
        && let Ok(LeaseRequest::Recall(holder, keys)) = FrameReader::new(lease).read()
        && keys.is_none() == (breakage == Breakage::SessionEndIgnored)
    {
        let empty = encoded(&LeaseRequest::Recall(holder, Some(Vec::new())));
        return [
            encoded(&header),
            encoded(&Operation::Lease(ByteSlice::new(&empty))),
        ]
        .concat()
        .into();
    }
    request.clone()
}
