//! Frames whose response is sent later, so that the responses to later frames need not wait for it.

use quorate_core::wire::call::Call;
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

    /// Adds the reply to the next operation, which is a `C`.
    pub(super) fn push_to<C: Call>(&mut self, reply: Result<C::Reply<'_>, Refusal>) {
        self.push(&Answer::of::<C>(reply));
    }

    /// Adds the `answer` with the value that consists of these parts, which are copied only once.
    pub(super) fn push_with_parts<'a>(
        &mut self,
        answer: impl Fn(&'a [u8]) -> Answer<'a>,
        parts: &[bytes::Bytes],
    ) {
        /// The `MessagePack` marker of bytes whose length has 32 bits.
        const BIN_32: u8 = 0xc6;
        let start = self.out.len();
        self.push(&answer(&[]));
        let mut other = Vec::new();
        encode(&answer(&[0]), &mut other);
        // The two encodings first differ in the length of the value, which follows its marker.
        let length_at = start
            + self.out[start..]
                .iter()
                .zip(&other)
                .take_while(|(a, b)| a == b)
                .count();
        let rest = self.out.split_off(length_at + 1);
        self.out.truncate(length_at - 1);
        self.out.push(BIN_32);
        let length: usize = parts.iter().map(bytes::Bytes::len).sum();
        self.out.extend(
            u32::try_from(length)
                .expect("a value fits into a frame")
                .to_be_bytes(),
        );
        for part in parts {
            self.out.extend_from_slice(part);
        }
        self.out.extend(rest);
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
