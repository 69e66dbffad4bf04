//! Which reads of a connection are tracked.

use std::sync::Arc;

use bytes::Bytes;

use super::tracker::Tracker;
use crate::resp_server::LevelRules;
use quorate_command::{TrackingMode, TrackingOptions};
use quorate_core::model::Level;
use quorate_node::coordinator::Coordinator;
use quorate_node::watches::Follower;

/// The state of a connection with tracking on.
#[derive(Debug)]
pub(crate) struct Tracking {
    pub(super) options: TrackingOptions,
    /// `CLIENT CACHING` applies to the next command or transaction.
    pub(crate) has_opted: bool,
    /// With `BCAST`, at least one.
    pub(crate) prefixes: Vec<Bytes>,
    pub(super) tracker: Arc<Tracker>,
    /// Keys of planned reads. Those of a pipeline are followed together.
    pub(super) unfollowed: Vec<Bytes>,
    /// The node's count of reads through stand-ins when the first of the held keys was noted.
    pub(super) sloppy_reads_before: Option<u64>,
}

impl Tracking {
    pub(super) fn new(options: TrackingOptions, tracker: Tracker) -> Self {
        Self {
            options,
            has_opted: false,
            prefixes: Vec::new(),
            tracker: Arc::new(tracker),
            unfollowed: Vec::new(),
            sloppy_reads_before: None,
        }
    }

    pub(super) const fn tracks_reads(&self) -> bool {
        match self.options.mode {
            TrackingMode::All => true,
            TrackingMode::Broadcast => false,
            TrackingMode::OptIn => self.has_opted,
            TrackingMode::OptOut => !self.has_opted,
        }
    }

    pub(super) fn follower(&self) -> Arc<dyn Follower> {
        Arc::<Tracker>::clone(&self.tracker)
    }

    /// Follows held keys.
    pub(super) async fn follow(
        &self,
        keys: &[Bytes],
        coordinator: &Coordinator,
        rules: &LevelRules,
    ) {
        for keys in keys.chunks(FOLLOWED_TOGETHER) {
            coordinator
                .follow(keys, &self.follower(), &|key| rules.is_sloppy(key))
                .await;
        }
    }
}

/// The level of a tracking client's reads. A watch says nothing about a value that was stale when it was read.
pub(crate) const fn read_level(level: Level) -> Level {
    match level {
        Level::One | Level::LocalQuorum => Level::Quorum,
        Level::Quorum | Level::All | Level::Linearizable => level,
    }
}

/// As many requests as a long pipeline has in flight.
const FOLLOWED_TOGETHER: usize = 256;
