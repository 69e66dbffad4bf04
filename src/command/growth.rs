//! What a script or a transaction has added so far.

use quorate_core::model::{Headroom, WriteRole};

/// What the commands of one run have added so far.
#[derive(Debug, Clone, Copy, Default)]
pub struct Growth {
    /// The greatest role among the commands.
    pub(crate) role: Option<WriteRole>,
    /// True while a script runs that has begun as a consumer.
    pub(crate) is_working: bool,
    pub(crate) added: usize,
    pub(crate) freed: usize,
    /// The sum of [`State::fresh_bytes`](crate::State::fresh_bytes).
    pub(crate) fresh: usize,
}

impl Growth {
    /// By how much the records grow.
    #[must_use]
    pub const fn bytes(self) -> usize {
        self.added.saturating_sub(self.freed)
    }

    pub(crate) const fn has_writes(self) -> bool {
        self.role.is_some()
    }

    /// Whether the homes take the result.
    #[must_use]
    pub fn fits(self, headroom: Headroom) -> bool {
        self.role
            .is_none_or(|role| headroom.admits(role, self.bytes()))
    }
}
