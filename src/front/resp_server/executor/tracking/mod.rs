//! `CLIENT TRACKING`: invalidates the keys that a client caches when they change.
//!
//! A key is followed before it is read, so no write falls between the two. If that fails, it is invalidated right after the
//! reply. Some libraries then keep the value for good, so that must not happen on a healthy ring.

mod commands;
mod own_writes;

use bytes::Bytes;
use std::sync::atomic::Ordering;

use super::Executor;
use crate::resp_server::state::session::Next;
use crate::resp_server::tracking::state::Tracking;
use quorate_command::{
    ClientCommand, Command, CommandError, CommandKind, DataCommand, Replies, RingCommand,
    SessionCommand, TrackingCommand, TrackingMode,
};
use quorate_core::model::Database;
use quorate_core::resp::{Protocol, Received};
use quorate_node::drivers::watches::Watching;

impl Executor<'_> {
    /// Whether this connection tracks keys, or has invalidations to send for another one.
    pub(super) fn is_tracking(&self) -> bool {
        let queue = &self.session.client().invalidations;
        self.tracking.is_some() || queue.has_any() || queue.is_target()
    }

    /// Whether the present command is tracked if it reads.
    pub(super) fn tracks_reads(&self) -> bool {
        self.tracking.as_deref().is_some_and(Tracking::tracks_reads)
    }

    /// Whether [`Self::follow_planned`] must run before anything is read.
    pub(super) fn has_unfollowed(&self) -> bool {
        self.tracking
            .as_ref()
            .is_some_and(|tracking| !tracking.unfollowed.is_empty())
    }

    /// Whether this connection is at either end of a `REDIRECT`.
    pub(crate) fn is_redirected(&self) -> bool {
        let client = self.session.client();
        client.invalidations.is_target()
            || client
                .tracking()
                .is_some_and(|options| options.redirect.is_some())
    }

    /// Takes a command of a connection that [is tracking](Self::is_tracking).
    pub(super) async fn take_tracked(
        &mut self,
        command: Result<Command<'_>, CommandError>,
        request: Received<'_>,
    ) -> Next {
        let keeps_opted = command
            .as_ref()
            .is_ok_and(|command| command.kind() == CommandKind::Client);
        if !command
            .as_ref()
            .is_ok_and(|command| self.may_join_plan(command))
        {
            self.push_invalidations().await;
        }
        self.begin_again();
        let next = if self.session.replies() == Replies::On {
            self.take_answered(command, request).await
        } else {
            Box::pin(self.take_muted(command, request)).await
        };
        if let Some(tracking) = &mut self.tracking {
            tracking.has_opted &= keeps_opted || self.session.is_queueing();
        }
        next
    }

    /// Notes the keys of a command that is about to be planned: if it is tracked, and for `WAIT` if it writes.
    pub(super) fn track(
        &mut self,
        database: Database,
        kind: CommandKind,
        command: &DataCommand<'_>,
    ) {
        if self.local.is_none() && !command.is_read() {
            use CommandKind::{Copy, Eval, EvalSha, Move};
            command
                .keys()
                .for_each(|key| self.written.add(database, key));
            self.written.has_more |= matches!(kind, Eval | EvalSha | Move | Copy);
        }
        if self.tracks_reads() && kind.is_tracked(command) {
            self.track_keys(
                command
                    .keys()
                    .map(|key| database.key(key).into_owned().into()),
            );
        }
    }

    /// Notes keys, as the ring uses them, that are about to be read.
    pub(super) fn track_keys(&mut self, keys: impl IntoIterator<Item = Bytes>) {
        let Some(tracking) = &mut self.tracking else {
            return;
        };
        let sloppy_reads = &self.shared.coordinator.stats().sloppy_reads;
        tracking
            .sloppy_reads_before
            .get_or_insert_with(|| sloppy_reads.load(Ordering::Relaxed));
        let follower = tracking.follower();
        for key in keys
            .into_iter()
            .take_while(|key| tracking.tracker.hold(key))
        {
            if !self.shared.gateway.followers.is_followed(&key, &follower) {
                tracking.unfollowed.push(key);
            }
        }
    }

    /// Follows the keys that were noted.
    pub(super) async fn follow_planned(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            let mut keys = std::mem::take(&mut tracking.unfollowed);
            keys.sort_unstable();
            keys.dedup();
            tracking
                .follow(&keys, &self.shared.gateway.followers, &self.config.levels)
                .await;
        }
    }

    /// Applies a `CLIENT CACHING YES` within a transaction, whose keys are read before that command runs.
    pub(super) fn opt_in_early(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            tracking.has_opted |= tracking.options.mode == TrackingMode::OptIn;
        }
    }

    /// Completes the replies so far, and adds the waiting invalidations to the output. Only between two commands.
    pub(super) async fn push_invalidations(&mut self) {
        self.flush().await;
        if let Some(watches) = self
            .shared
            .gateway
            .followers
            .watching()
            .map(Watching::watches)
            && watches.has_locked()
            && self.is_tracking()
        {
            let own = self
                .tracking
                .as_deref()
                .filter(|_| !self.session.client().invalidations.is_target());
            watches.unlocked(own.map(Tracking::follower).as_ref()).await;
        }
        if let Some(tracking) = &mut self.tracking {
            // Stand-ins may have answered with an old value, about which the watch at the homes says nothing.
            let sloppy_reads = &self.shared.coordinator.stats().sloppy_reads;
            let before = tracking.sloppy_reads_before.take();
            if before.is_some_and(|before| before != sloppy_reads.load(Ordering::Relaxed)) {
                tracking.tracker.defer_held();
            }
            if tracking.options.redirect.is_some() && tracking.tracker.holds_any() {
                self.output.send().await;
            }
            tracking.tracker.release();
        }
        let waiting = self.session.client().invalidations.take();
        if waiting.is_all {
            self.push_invalidation(None);
        }
        let is_broadcast = self
            .session
            .client()
            .invalidations
            .is_broadcast
            .load(Ordering::Relaxed);
        for keys in
            Vec::from_iter(waiting.keys).chunks(if is_broadcast { KEYS_A_MESSAGE } else { 1 })
        {
            self.push_invalidation(Some(keys));
            self.output.relieve().await;
        }
        if let (Some(id), Protocol::Resp3) = (waiting.broken_redirect, self.session.protocol()) {
            let mut push = self.reply();
            push.push(2);
            push.bulk(b"tracking-redir-broken");
            push.integer(id);
        }
    }

    /// Sends the waiting invalidations and messages of an idle connection.
    pub(crate) async fn send_invalidations(&mut self) {
        self.push_invalidations().await;
        self.deliver_waiting().await;
    }

    /// Adds an invalidation message to the output; `None` invalidates all keys. In RESP2 only a subscriber gets it,
    /// because other clients could not tell it from a reply.
    pub(crate) fn push_invalidation(&mut self, keys: Option<&[Bytes]>) {
        let protocol = self.session.protocol();
        let queue = &self.session.client().invalidations;
        let words: &[&[u8]] = match protocol {
            Protocol::Resp3 => &[b"invalidate"],
            Protocol::Resp2 if self.listening.is_silent(protocol) && queue.is_target() => {
                &[b"message", b"__redis__:invalidate"]
            }
            Protocol::Resp2 => return,
        };
        let mut push = self.reply();
        push.push(words.len() + 1);
        words.iter().for_each(|word| push.bulk(word));
        match keys {
            Some(keys) => {
                push.array(keys.len());
                keys.iter()
                    .for_each(|key| push.bulk(Database::split(key).1));
            }
            None => push.null(),
        }
    }

    /// Whether no invalidation is due before the reply to this command. Sent later, it would void the new value too.
    fn may_join_plan(&self, command: &Command<'_>) -> bool {
        use SessionCommand as C;
        let may_read = match command {
            Command::Data(_, command) => command.is_read(),
            Command::Session(_, C::Exec) => true,
            Command::Ring(_, RingCommand::Publish { .. })
            | Command::Session(
                _,
                C::Multi | C::Client(ClientCommand::Tracking(TrackingCommand::Caching(_))),
            ) => false,
            _ => return false,
        };
        !self.session.client().invalidations.has_any()
            && self
                .tracking
                .as_ref()
                .is_none_or(|tracking| !tracking.tracker.has_deferred())
            && (self.plan.is_read_only() || !may_read || !self.tracks_reads())
    }
}

const KEYS_A_MESSAGE: usize = 256;
