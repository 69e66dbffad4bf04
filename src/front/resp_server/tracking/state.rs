//! Which reads of a connection are tracked.

use std::sync::Arc;

use bytes::Bytes;

use super::tracker::Tracker;
use crate::resp_server::LevelRules;
use quorate_command::{TrackingMode, TrackingOptions};
use quorate_core::model::Level;
use quorate_node::drivers::watches::Followers;
use quorate_node::state::watches::Follower;

/// The state of a connection with tracking on.
#[derive(Debug)]
pub(crate) struct Tracking {
    pub(crate) options: TrackingOptions,
    /// `CLIENT CACHING` applies to the next command or transaction.
    pub(crate) has_opted: bool,
    /// The prefixes that the client tracks: at least one with `BCAST`, otherwise none.
    pub(crate) prefixes: Vec<Bytes>,
    pub(crate) tracker: Arc<Tracker>,
    /// Keys of planned reads. Those of a pipeline are followed together.
    pub(crate) unfollowed: Vec<Bytes>,
    /// The node's count of reads through stand-ins when the first of the held keys was noted.
    pub(crate) sloppy_reads_before: Option<u64>,
}

impl Tracking {
    pub(crate) fn new(options: TrackingOptions, tracker: Tracker) -> Self {
        Self {
            options,
            has_opted: false,
            prefixes: Vec::new(),
            tracker: Arc::new(tracker),
            unfollowed: Vec::new(),
            sloppy_reads_before: None,
        }
    }

    pub(crate) const fn tracks_reads(&self) -> bool {
        match self.options.mode {
            TrackingMode::All => true,
            TrackingMode::Broadcast => false,
            TrackingMode::OptIn => self.has_opted,
            TrackingMode::OptOut => !self.has_opted,
        }
    }

    pub(crate) fn follower(&self) -> Arc<dyn Follower> {
        Arc::<Tracker>::clone(&self.tracker)
    }

    /// Follows held keys.
    pub(crate) async fn follow(&self, keys: &[Bytes], followers: &Followers, rules: &LevelRules) {
        for keys in keys.chunks(FOLLOWED_TOGETHER) {
            followers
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

/// How many keys are followed at once: as many as a long pipeline has requests in flight.
const FOLLOWED_TOGETHER: usize = 256;
