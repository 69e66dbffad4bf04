//! Errors as Redis clients see them.

use super::{FailedWrite, RequestError};
use crate::consensus::UpdateError;
use quorate_command::OUT_OF_MEMORY;
use quorate_core::wire::Refusal;
use quorate_protocol::{MergeError, QuorumNotMet};

impl FailedWrite {
    /// `None`: a write with this error stops nothing.
    #[must_use]
    pub fn of(error: RequestError) -> Option<Self> {
        // This write has taken effect.
        (error != RequestError::DeletedUnknown).then_some(())?;
        match error_text(error).split_once(' ')?.0 {
            "NOQUORUM" | "UNCERTAIN" => Some(Self::NoQuorum),
            "BUSY" => Some(Self::Busy),
            _ => None,
        }
    }
}

/// The text of an error reply.
#[must_use]
pub fn error_text(error: RequestError) -> String {
    match error {
        // Nothing was changed: no home node has it.
        RequestError::Write(QuorumNotMet {
            got: 0,
            refusal: Some(refusal @ Refusal::ExceedsMemory),
            ..
        }) => format!("TOOBIG {refusal}; nothing was written"),
        RequestError::Read(quorum)
        | RequestError::Write(quorum)
        | RequestError::Update(UpdateError::NotApplied(quorum))
            if matches!(
                quorum.refusal,
                Some(Refusal::TooBig | Refusal::ExceedsMemory)
            ) =>
        {
            format!("TOOBIG {error}")
        }
        RequestError::Update(UpdateError::Refused(Refusal::TooBig | Refusal::ExceedsMemory)) => {
            format!("TOOBIG {error}")
        }
        RequestError::Read(quorum) | RequestError::Update(UpdateError::NotApplied(quorum))
            if quorum.refusal == Some(Refusal::Unknown) =>
        {
            format!("NOQUORUM {}; nothing was changed", Refusal::Unknown)
        }
        RequestError::Update(UpdateError::Refused(Refusal::OutOfMemory)) => {
            OUT_OF_MEMORY.to_owned()
        }
        // Nothing was changed.
        RequestError::Write(QuorumNotMet {
            got: 0,
            refusal: Some(Refusal::OutOfMemory),
            ..
        })
        | RequestError::Update(UpdateError::NotApplied(QuorumNotMet {
            refusal: Some(Refusal::OutOfMemory),
            ..
        })) => OUT_OF_MEMORY.to_owned(),
        RequestError::Write(quorum) if quorum.refusal == Some(Refusal::OutOfMemory) => {
            format!("{OUT_OF_MEMORY} Not all home nodes are full: {error}")
        }
        RequestError::DeletedUnknown
        | RequestError::Update(
            UpdateError::Uncertain | UpdateError::AnswerLost | UpdateError::Raced,
        ) => {
            format!("UNCERTAIN {error}")
        }
        RequestError::Update(UpdateError::Busy | UpdateError::Locked | UpdateError::Overloaded)
        | RequestError::Overloaded
        | RequestError::AfterFailure(FailedWrite::Busy) => {
            format!("BUSY {error}")
        }
        RequestError::Merge(MergeError::Unsupported(_))
        | RequestError::Update(UpdateError::Mergeable) => format!("WRONGTYPE {error}"),
        RequestError::TooLong(_)
        | RequestError::Merge(MergeError::TooBig(_) | MergeError::Members)
        | RequestError::Update(UpdateError::TooManyKeys(_) | UpdateError::TooManyBytes(_)) => {
            format!("TOOBIG {error}")
        }
        RequestError::Unsaved => format!("MISCONF {error}"),
        RequestError::Merge(MergeError::Siblings(_)) => format!("SIBLINGS {error}"),
        RequestError::Merge(
            MergeError::Context | MergeError::Overflow | MergeError::NotAnInteger,
        ) => format!("ERR {error}"),
        error => format!("NOQUORUM {error}"),
    }
}
