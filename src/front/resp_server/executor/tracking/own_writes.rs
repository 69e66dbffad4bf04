//! Tracks what scripts have read, and leaves out the invalidations for a client's own writes (`NOLOOP`).
//!
//! A notice names the version of a change, but not its client. So such a write runs as a transaction of its own, whose unlock
//! returns the version. A write of any other client has another one.

use std::collections::BTreeMap;

use crate::resp_server::executor::Executor;
use quorate_command::{Commands, DataCommand, Reply, ScriptReads, is_unchanged};
use quorate_node::coordinator::{Footprint, RequestError, Together};
use quorate_node::state::watches::{Follower, WatchEnd};
use quorate_protocol::PrefixLog;

impl Executor<'_> {
    pub(crate) fn skips_own(&self) -> bool {
        self.tracking
            .as_ref()
            .is_some_and(|tracking| tracking.options.skips_own)
    }

    /// Whether a command must become a transaction for `NOLOOP`.
    pub(crate) fn is_own_write(&self, command: &DataCommand<'_>) -> bool {
        self.skips_own()
            && !command.is_read()
            && command.keys().nth(KEYS_MAX).is_none()
            && command
                .keys()
                .any(|key| self.is_tracked(&self.session.database().key(key)))
            && command.keys().all(|key| self.may_lock(key))
    }

    /// Whether `commands` must run through [`Self::run_tracked`], to learn which keys they read or write.
    pub(crate) fn needs_footprint(&self, commands: &Commands) -> bool {
        self.writes_tracked(commands)
            || (self.tracks_reads()
                && commands
                    .iter()
                    .any(|(_, multi_key)| multi_key.script().is_some()))
    }

    pub(crate) async fn run_tracked(&mut self, together: Together) -> Result<Reply, RequestError> {
        let mut footprint = Footprint {
            reads: self.tracks_reads().then(ScriptReads::new),
            writes: self.writes_tracked(&together.commands).then(BTreeMap::new),
        };
        let tracking = self
            .tracking
            .as_ref()
            .filter(|_| footprint.writes.is_some());
        tracking.inspect(|tracking| tracking.tracker.begin_write());
        let replied = self
            .shared
            .coordinator
            .run_noting(together, &mut footprint)
            .await;
        let mut reads = footprint.reads.unwrap_or_default();
        let writes = footprint.writes.unwrap_or_default();
        if let Some(tracking) = tracking {
            // The client may cache what it has written, so the key stays tracked.
            let own = tracking.tracker.end_write(&writes);
            reads.extend(
                own.into_iter()
                    .filter(|_| tracking.prefixes.is_empty())
                    .map(|key| (key, None)),
            );
        }
        for (key, seen) in &mut reads {
            *seen = writes.get(key).copied().or(*seen);
        }
        Box::pin(self.track_past_reads(reads)).await;
        replied
    }

    /// Follows keys after their read, and invalidates those that have changed in between.
    async fn track_past_reads(&mut self, reads: ScriptReads) {
        self.track_keys(reads.keys().cloned());
        self.follow_planned().await;
        let Some(tracking) = self.tracking.as_ref().filter(|_| !reads.is_empty()) else {
            return;
        };
        let present = self
            .shared
            .coordinator
            .watch(reads.keys().cloned().collect())
            .await;
        let mut present = present.unwrap_or_default().into_iter();
        for (key, seen) in reads {
            if !seen
                .zip(present.next())
                .is_some_and(|(seen, now)| is_unchanged(seen, now.seen))
            {
                tracking.tracker.ended(&key, WatchEnd::Other);
            }
        }
    }

    fn writes_tracked(&self, commands: &Commands) -> bool {
        let mut writes = commands
            .iter()
            .filter(|(_, multi_key)| !multi_key.is_read());
        self.skips_own()
            && writes.any(|(database, multi_key)| {
                multi_key.script().is_some()
                    || multi_key
                        .ring_keys(*database)
                        .iter()
                        .any(|key| self.is_tracked(key))
            })
    }

    /// Whether the client tracks a key, given in the form that the ring uses.
    fn is_tracked(&self, key: &[u8]) -> bool {
        self.tracking.as_ref().is_some_and(|tracking| {
            PrefixLog::matches(&tracking.prefixes, key)
                || tracking.tracker.is_held(key)
                || self
                    .shared
                    .gateway
                    .followers
                    .is_followed(key, &tracking.follower())
        })
    }
}

/// The most keys of a command that is examined for `NOLOOP`.
const KEYS_MAX: usize = 1_024;
