//! The breakages of rings that carry on after losses.

use bytes::Bytes;
use quorate::wire::{Answer, FrameReader, NodeCensus, Operation, ResponseHeader};
use serde_bytes::Bytes as ByteSlice;

use super::{encoded, parse, response};

/// The confirmation that a request for a permit hopes for.
pub(crate) fn made_up_permit(request: &Bytes) -> Option<Bytes> {
    let (header, operations) = parse(request);
    matches!(operations[..], [Operation::Permit(_)]).then(|| {
        response(
            &header,
            None,
            true,
            header.clock,
            &encoded(&Answer::Released),
        )
    })
}

/// Makes a census report a complete copy of every partition.
pub(super) fn with_all_copies(response: &Bytes) -> Bytes {
    let mut reader = FrameReader::new(response);
    let header: ResponseHeader<'_> = reader.read().expect("a well-formed response");
    let Ok(Answer::Census(census)) = reader.read() else {
        return response.clone();
    };
    let mut census: NodeCensus = FrameReader::new(census)
        .read()
        .expect("a well-formed census");
    census.sources.fill(u8::MAX);
    [
        encoded(&header),
        encoded(&Answer::Census(ByteSlice::new(&encoded(&census)))),
    ]
    .concat()
    .into()
}
