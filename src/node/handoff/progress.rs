//! What the replay task remembers about each home, and what reports show of it.

use std::time::Duration;

use tokio::time::Instant;

/// The progress of the replay to one home.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    /// Whether a task is replaying to this home now.
    pub(super) is_running: bool,
    /// Hints, bytes and duration of the current or last replay.
    pub(super) replayed: u64,
    pub(super) bytes: u64,
    pub(super) since: Option<Instant>,
    pub(super) lasted: Duration,
    pub(super) last_error: Option<String>,
    /// Since when no attempt has found a node that could take any of the hints of this one, which leaves.
    pub(super) stranded_since: Option<Instant>,
    /// Attempts that failed in a row.
    pub(super) failures: u32,
    /// When the next attempt may begin.
    pub(super) next: Option<Instant>,
    /// Since when the home has not been a member of the ring.
    pub(super) absent: Option<Instant>,
}

impl Progress {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "a rough figure for display"
    )]
    pub(super) fn bytes_per_s(&self) -> u64 {
        if !self.is_running || self.lasted.is_zero() {
            return 0;
        }
        (self.bytes as f64 / self.lasted.as_secs_f64()) as u64
    }
}
