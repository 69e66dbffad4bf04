//! Frames whose response is sent later, so that the responses to later frames need not wait for it.

use quorate_core::wire::{
    Answer, FrameError, FrameReader, Operation, Refusal, RequestHeader, ResponseFrame,
    ResponseHeader, encode,
};
use quorate_node::replica::Replica;

/// A response in a buffer of its own.
pub(super) struct DeferredReply {
    frame: ResponseFrame,
    out: Vec<u8>,
    unanswered: u32,
}

impl DeferredReply {
    pub(super) fn new(header: &ResponseHeader<'_>) -> Self {
        Self::with_capacity(header, 0)
    }

    pub(super) fn with_capacity(header: &ResponseHeader<'_>, bytes: usize) -> Self {
        let mut out = Vec::with_capacity(bytes);
        Self {
            frame: ResponseFrame::start(header, &mut out),
            out,
            unanswered: header.count,
        }
    }

    /// Adds the answer to the next operation.
    pub(super) fn push(&mut self, answer: &Answer<'_>) {
        encode(answer, &mut self.out);
        self.unanswered = self.unanswered.saturating_sub(1);
    }

    /// Completes the response. Operations without an answer are refused with `Busy`.
    pub(super) fn finish(mut self, replica: &Replica, is_complete: bool) -> Vec<u8> {
        while self.unanswered > 0 {
            self.push(&Answer::Refused(Refusal::Busy));
        }
        super::finish(self.frame, replica, is_complete, &mut self.out);
        self.out
    }

    pub(super) const fn bytes(&self) -> usize {
        self.out.len()
    }
}

/// Decodes the operations of a frame, one at a time.
pub(super) fn operations(
    frame: &[u8],
) -> Result<impl Iterator<Item = Result<Operation<'_>, FrameError>>, FrameError> {
    let mut reader = FrameReader::new(frame);
    let header: RequestHeader<'_> = reader.read()?;
    Ok((0..header.count).map(move |_| reader.read()))
}
