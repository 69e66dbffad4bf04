//! The changes and operations that the previous release cannot read. They are sent only when all members know them.
//!
//! A new one gets an arm here that returns the wire version of the coming release. The arm goes when that release has become
//! the previous one.

use crate::{Change, Step, Update};
use quorate_core::wire::WIRE_VERSION_OLDEST;

/// The wire version since which transactions have stages. For 0.4.0; goes in 0.6.0.
pub const STAGES_SINCE: u32 = 17;

impl Change {
    /// The oldest supported wire version that has this change and all its operations.
    #[must_use]
    pub fn wire_version(&self) -> u32 {
        if let Self::Step(Step::Evaluate(calls)) = self {
            newest(calls.updates())
        } else if matches!(self, Self::Step(step) if step.source().is_some() || matches!(step, Step::Stage(_)))
        {
            STAGES_SINCE
        } else {
            newest(self.updates())
        }
    }
}

impl Update {
    /// The oldest supported wire version that has this operation.
    #[must_use]
    pub const fn wire_version(&self) -> u32 {
        if let Self::Reporting(update) = self {
            update.wire_version()
        } else {
            WIRE_VERSION_OLDEST
        }
    }
}

fn newest<'a>(updates: impl IntoIterator<Item = &'a Update>) -> u32 {
    let versions = updates.into_iter().map(Update::wire_version);
    versions.fold(WIRE_VERSION_OLDEST, u32::max)
}
