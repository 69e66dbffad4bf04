//! The result of a request to one home to apply updates.

use bytes::Bytes;

use crate::net::{LARGE_BYTES, Response};
use crate::protocol::Updated;
use crate::wire::{Answer, FrameError, FrameReader};

/// The result of a request to one home.
pub(super) enum CallOutcome {
    HomeReply(Updated),
    /// It has not started them: the value is longer than the request said, and has this many bytes.
    Larger(usize),
    /// It never received them.
    Unreached,
    /// It may have received them.
    Silent,
}

/// A home's reply.
pub(super) enum Replied {
    Read(CallOutcome),
    /// The result of the updates, still encoded.
    Long(Bytes),
}

pub(super) fn read_updated(response: &mut Response<'_>) -> Result<Replied, FrameError> {
    Ok(Replied::Read(match response.answers.read()? {
        Answer::Updated(updated) if updated.len() >= LARGE_BYTES => {
            return Ok(Replied::Long(response.frame.slice_ref(updated)));
        }
        Answer::Updated(updated) => CallOutcome::HomeReply(FrameReader::new(updated).read()?),
        Answer::Refused(refusal) => CallOutcome::HomeReply(Updated::refused(refusal)),
        Answer::Larger(bytes) => CallOutcome::Larger(usize::try_from(bytes).unwrap_or(usize::MAX)),
        // Not a valid answer to this request: the same as none.
        _ => CallOutcome::HomeReply(Updated::Unknown),
    }))
}
