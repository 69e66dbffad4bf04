//! The marks of read leases in responses, and the breakages of recalls.

use std::sync::Arc;

use bytes::Bytes;
use quorate::model::{NodeTag, RecordRef};
use quorate::net::PeerService;
use quorate::wire::{
    Answer, FrameReader, LENGTH_BYTES, LeaseMarks, LeaseRequest, LeaseWanted, Operation, Renewed,
    RequestHeader, ResponseHeader, call,
};
use serde_bytes::Bytes as ByteSlice;

use super::{Served, encoded, parse, serve_from};
use crate::breakage::Breakage;

pub(super) fn marks_of(header: &ResponseHeader<'_>) -> LeaseMarks {
    header.leases.map_or_default(|marks| {
        FrameReader::new(marks)
            .read_own()
            .expect("well-formed marks")
    })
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

/// Serves a request about leases.
pub(super) fn serve(
    breakage: Breakage,
    from: NodeTag,
    service: &Arc<dyn PeerService>,
    header: &RequestHeader<'_>,
    request: &[u8],
) -> Served {
    let serve = |request: &LeaseRequest| {
        let request = encoded(request);
        let request = ByteSlice::new(&request);
        serve_from(
            from,
            service,
            header,
            Operation::Lease(call::Lease { request }),
        )
    };
    let mut request: LeaseRequest = FrameReader::new(request)
        .read()
        .expect("a well-formed request");
    if let LeaseRequest::RenewLasting(_, _, keys) = &mut request
        && breakage == Breakage::ReadGrantedAsWritten
    {
        let reads = keys
            .iter_mut()
            .filter(|(_, wanted_lease)| *wanted_lease == LeaseWanted::Read(0));
        reads.for_each(|(_, wanted_lease)| *wanted_lease = LeaseWanted::Written);
    }
    let mut served = serve(&request);
    let (LeaseRequest::Renew(renewal, _) | LeaseRequest::RenewLasting(renewal, ..)) = request
    else {
        return served;
    };
    if let LeaseRequest::RenewLasting(_, ticket, keys) = request
        && breakage == Breakage::ReleasedWhileHeld
    {
        let written = keys
            .into_iter()
            .filter(|(_, wanted_lease)| *wanted_lease == LeaseWanted::Written);
        let released = written.map(|(key, _)| (key, LeaseWanted::Nothing));
        serve(&LeaseRequest::RenewLasting(
            renewal,
            ticket + 1,
            released.collect(),
        ));
    }
    if let Ok(Answer::Renewed(reply)) = FrameReader::new(&served.answer).read() {
        let mut reply: Renewed = FrameReader::new(reply).read().expect("a well-formed reply");
        match breakage {
            Breakage::SleeperNotTold => reply.recalls.clear(),
            Breakage::ForgottenSessionGoesOn => {
                reply.session = renewal.session.unwrap_or(reply.session);
            }
            _ => {}
        }
        served.answer = encoded(&Answer::Renewed(ByteSlice::new(&encoded(&reply))));
    }
    served
}
