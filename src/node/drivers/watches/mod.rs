//! A node as a watcher: makes the calls that its [`WatchTable`] asks for, and polls the homes.

mod followers;
mod prefixes;
mod pulse;
mod witnesses;

use std::future::pending;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_bytes::Bytes as ByteSlice;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

pub use self::followers::Followers;
use self::prefixes::PrefixFeeds;
use crate::context::NodeContext;
use crate::service::ReplicaService;
use crate::state::watches::{Follower, Watches, WeakFollower};
use quorate_core::model::{Millis, NodeTag, lock};
use quorate_core::wire::{
    FrameReader, WatchEdits, WatchId, WatchReply, WatchRequest, WatchedState, Watcher, call, encode,
};
use quorate_net::Lane;
use quorate_protocol::{
    Pulse, SESSION_AT_HOME, WatchCall, WatchEnd, WatchRing, WatchTable, poll_hold,
};

/// Watches keys for the clients of a node.
#[derive(Debug)]
pub struct Watching {
    node: Arc<NodeContext>,
    service: Arc<ReplicaService>,
    /// The flushes that followers know of.
    flushes: Mutex<Option<Bytes>>,
    feeds: PrefixFeeds,
    /// Locked after the table.
    pulse: Mutex<Pulse>,
    /// Signals that a cache has begun to follow something.
    has_caches: Notify,
}

impl Watching {
    /// `None` for a native client.
    pub(crate) fn start(node: &Arc<NodeContext>) -> Option<Arc<Self>> {
        let this = Arc::new(Self {
            service: node.service.clone()?,
            node: Arc::clone(node),
            flushes: Mutex::default(),
            feeds: PrefixFeeds::default(),
            pulse: Mutex::default(),
            has_caches: Notify::new(),
        });
        this.watches()
            .set_ring(node.self_tag, Arc::clone(&node.view.borrow()));
        node.env
            .tasks
            .spawn_named("the keeper of watches", Arc::clone(&this).keep_up());
        node.env
            .tasks
            .spawn_named("the keeper of feeds", Arc::clone(&this).keep_feeds());
        node.env
            .tasks
            .spawn_named("the pulse of watches", Arc::clone(&this).keep_pulse());
        Some(this)
    }

    /// The state of this node's watches.
    #[must_use]
    pub fn watches(&self) -> &Watches {
        &self.service.leases.watches
    }

    /// Has a follower notified of the next change of these keys. `waits_since` makes them queues. Returns their states;
    /// `None` if the follower has been notified already.
    pub(crate) async fn follow(
        &self,
        keys: &[Bytes],
        waits_since: Option<u64>,
        follower: &Arc<dyn Follower>,
    ) -> Vec<Option<WatchedState>> {
        let hash = keys
            .first()
            .map_or_default(|key| self.node.hasher.hash(key));
        self.change(|table, _| table.make_room(hash, self.watches().bytes_max()));
        let mut states = Vec::with_capacity(keys.len());
        for some in keys.chunks(KEYS_AT_ONCE) {
            states.extend(self.register(some, waits_since, follower).await);
        }
        states
    }

    async fn register(
        &self,
        keys: &[Bytes],
        waits_since: Option<u64>,
        follower: &Arc<dyn Follower>,
    ) -> Vec<Option<WatchedState>> {
        let watches = self.watches();
        let weak = WeakFollower::of(follower);
        let ids = Vec::from_iter(keys.iter().map(|key| self.id(key, waits_since.is_some())));
        self.change(|table, ring| {
            for (id, key) in ids.iter().zip(keys) {
                table.follow(*id, key, waits_since, WeakFollower::of(follower), ring);
            }
        });
        if waits_since.is_none() {
            self.has_caches.notify_one();
        }
        let end = self.node.env.clock.monotonic() + self.node.timeout + SESSION_AT_HOME;
        let mut states = Vec::new();
        while let Some(&id) = ids.get(states.len()) {
            let changed = watches.changed.notified();
            match watches.table(|table| (table.has(id, &weak), table.base(id))) {
                (true, None) => {
                    if timeout_at(end, changed).await.is_err() {
                        self.change(|table, _| table.end(id, WatchEnd::Other));
                    }
                }
                (is_there, base) => states.push(base.filter(|_| is_there)),
            }
        }
        states
    }

    pub(crate) fn is_followed(&self, key: &[u8], follower: &Arc<dyn Follower>) -> bool {
        self.watches()
            .table(|table| table.has(self.id(key, false), &WeakFollower::of(follower)))
    }

    /// Ends the watch of a queue.
    pub(crate) fn leave_queue(&self, key: &[u8]) {
        self.change(|table, _| table.end(self.id(key, true), WatchEnd::Other));
    }

    /// Resolves when the followers on this node, and on those that watch keys here, know of all flushes that it knows.
    /// Returns the number of their [`WatchEnd::Everything`].
    pub fn report_flush(&self) -> BoxFuture<'_, u64> {
        Box::pin(async move {
            let cause = self.note_flushes();
            self.watches().report_flush().await;
            cause
        })
    }

    fn note_flushes(&self) -> u64 {
        let mut known = lock(&self.flushes);
        let flushes = self.node.flushes.encoded();
        let cause = flushes.as_deref().map_or_default(xxh3_64);
        if *known != flushes {
            *known = flushes;
            self.watches().with_table(self.clock(), |table, ring| {
                table.on_flush(cause, WeakFollower::is_patient, ring);
            });
            self.watches().prefixes.deliver_everything(cause);
            self.watches().wake.notify_one();
        }
        cause
    }

    async fn keep_up(self: Arc<Self>) {
        let watches = self.watches();
        let mut view = self.node.view.clone();
        view.mark_changed();
        loop {
            if view.has_changed().unwrap_or(false) {
                let newest = Arc::clone(&view.borrow_and_update());
                watches.set_ring(self.node.self_tag, newest);
                self.change(|table, ring| table.review(ring, WeakFollower::is_there));
            }
            if watches.is_stopping.load(Ordering::SeqCst) {
                for (home, round) in watches.with_table(self.clock(), |table, _| table.end_all()) {
                    self.end_session(home, round);
                }
            }
            let (due, calls) = watches.with_table(self.clock(), |table, ring| {
                (
                    table.tick(ring, WeakFollower::is_there, WeakFollower::is_patient),
                    table.take_calls(ring.clock),
                )
            });
            for (call, edits) in calls {
                self.node
                    .env
                    .tasks
                    .spawn(Arc::clone(&self).send(call, edits));
            }
            let due = due.into_iter().chain(watches.tick_home()).min();
            tokio::select! {
                biased;
                () = watches.wake.notified() => {}
                Ok(()) = view.changed() => view.mark_changed(),
                () = async { match due { Some(due) => sleep(due).await, None => pending().await } } => {}
            }
        }
    }

    async fn send(self: Arc<Self>, call: WatchCall, edits: WatchEdits) {
        let keys = Vec::from_iter(edits.wanted.iter().map(|wanted| wanted.key.clone()));
        let reply = self
            .ask(
                call.home,
                WatchRequest::Keys(self.watcher(call.round), edits),
                SESSION_AT_HOME,
            )
            .await;
        let new = self.change(|table, ring| {
            let Some(WatchReply::Keys(session, mut states)) = reply else {
                return table.on_reply(&call, None, ring);
            };
            // A flush may have overtaken the reply.
            for (key, state) in keys.iter().zip(&mut states) {
                if state.is_some_and(|state| self.node.flushes.covers(key, state.stamp)) {
                    *state = Some(WatchedState::default());
                }
            }
            table.on_reply(&call, Some((session, states)), ring)
        });
        drop(keys);
        if let Some(session) = new.filter(|_| call.home != self.node.self_tag) {
            self.poll(call.home, call.round, session).await;
        }
    }

    /// Polls until the session is lost or of no use.
    async fn poll(self: &Arc<Self>, home: NodeTag, round: u64, session: u64) {
        let watches = self.watches();
        let mut taken = 0;
        while let Some(has_caches) = self.begin_poll(home, round)
            && let Some(WatchReply::Notices(notices)) = self
                .ask(
                    home,
                    WatchRequest::Poll(self.watcher(round), session, taken),
                    poll_hold(has_caches),
                )
                .await
        {
            self.note_flushes();
            taken += notices.len() as u64;
            if !notices.is_empty() {
                watches.apply(&notices);
            } else if watches.table(WatchTable::is_empty) {
                break;
            }
            watches.with_table(self.clock(), |table, _| {
                table.on_polled(home, round, notices.len());
            });
        }
        self.change(|table, ring| table.on_lost(home, round, ring));
        self.end_session(home, round);
    }

    /// Returns whether the session serves caches. `None`: it was given up.
    fn begin_poll(&self, home: NodeTag, round: u64) -> Option<bool> {
        self.watches().with_table(self.clock(), |table, _| {
            table.on_poll(home, round, self.is_silent(home))
        })
    }

    fn end_session(self: &Arc<Self>, home: NodeTag, round: u64) {
        let this = Arc::clone(self);
        self.node.env.tasks.spawn(async move {
            this.ask(home, WatchRequest::End(this.watcher(round)), Duration::ZERO)
                .await;
        });
    }

    /// `hold`: how long the member may wait before it replies.
    async fn ask(
        &self,
        member: NodeTag,
        request: WatchRequest,
        hold: Duration,
    ) -> Option<WatchReply> {
        let node = &self.node;
        if member == node.self_tag {
            return self.service.serve_watch(request).await;
        }
        let mut encoded = Vec::new();
        encode(&request, &mut encoded);
        let deadline = node.env.clock.monotonic() + hold + node.timeout;
        let call = node
            .call(member, Lane::Foreground, deadline)
            .held(hold >= poll_hold(true));
        let request = ByteSlice::new(&encoded);
        let replied = call.ask(call::Watch { request }, |watched| {
            FrameReader::new(watched.encoded).read().ok()
        });
        timeout_at(deadline, replied).await.ok()?
    }

    fn change<T: Default>(
        &self,
        change: impl FnOnce(&mut WatchTable<WeakFollower>, &WatchRing<'_>) -> T,
    ) -> T {
        self.note_flushes();
        let result = self.watches().with_table(self.clock(), change);
        self.watches().wake.notify_one();
        result
    }

    fn id(&self, key: &[u8], is_queue: bool) -> WatchId {
        WatchId {
            is_queue,
            hash: self.node.hasher.hash(key),
        }
    }

    fn watcher(&self, round: u64) -> Watcher {
        Watcher {
            writer: self.node.writer,
            round,
        }
    }

    fn clock(&self) -> Millis {
        self.node.clock.read(self.node.env.clock.wall()).millis()
    }
}

/// So many keys are registered within the time of one request, also on a busy machine.
const KEYS_AT_ONCE: usize = 1_024;
