//! The differences in which the result of an update travels.

use bytes::Bytes;

use super::{FrameReader, Operation, Refusal, call};
use crate::model::{Kind, RecordRef, Stamp};

/// What leads from one state of a key to another.
#[derive(Debug)]
pub struct Differences {
    /// The state that the first step applies to.
    pub base: Stamp,
    /// Each with the kind of its result.
    pub steps: Vec<(Kind, Bytes)>,
}

impl Differences {
    /// The differences that an `AcceptChange` or an `AcceptChanges` operation carries.
    pub fn of(operation: &Operation<'_>, base: Stamp) -> Result<Self, Refusal> {
        let steps = match operation {
            Operation::AcceptChange(call::AcceptChange { proposal, .. }) => {
                let record = RecordRef::from(proposal.record);
                record
                    .value
                    .map(|change| vec![(record.kind, Bytes::copy_from_slice(change))])
            }
            Operation::AcceptChanges(call::AcceptChanges { proposal, .. }) => {
                RecordRef::from(proposal.record)
                    .value
                    .and_then(|list| FrameReader::new(list).read_own().ok())
            }
            _ => None,
        };
        Ok(Self {
            base,
            steps: steps.ok_or(Refusal::OtherBase)?,
        })
    }
}
