//! Polls all members for the changes of keys with a prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Watching;
use crate::state::watches::{Follower, WeakFollower};
use quorate_core::model::{NodeTag, lock};
use quorate_core::ring::Role;
use quorate_core::wire::{ChangedKey, WatchReply, WatchRequest};
use quorate_protocol::{PrefixTally, SESSION_AT_HOME, Uptime, WatchRing, poll_hold};

#[derive(Debug, Default)]
pub(super) struct PrefixFeeds {
    /// The members that a task polls.
    members: watch::Sender<BTreeMap<NodeTag, Feed>>,
    tally: Mutex<PrefixTally>,
}

#[derive(Debug, Default)]
struct Feed {
    /// The number of the last list of prefixes for which a poll has ended.
    tried: u64,
    is_down: bool,
    /// Until this time, the feed counts as having missed changes.
    doubted_until: Uptime,
}

impl Watching {
    /// Has a follower notified of each change of a key with one of these prefixes, from the return of this call on.
    /// Returns `false` if the node has too many.
    pub fn follow_prefixes<'f>(
        &'f self,
        follower: &'f Arc<dyn Follower>,
        prefixes: Vec<Bytes>,
    ) -> BoxFuture<'f, bool> {
        Box::pin(async move {
            let followers = &self.watches().prefixes;
            self.note_flushes();
            if !followers.set(WeakFollower::of(follower), prefixes) {
                return false;
            }
            self.has_caches.notify_one();
            let number = followers.wanted.borrow().0;
            let mut members = self.feeds.members.subscribe();
            let has_begun = members.wait_for(|feeds| {
                !feeds.is_empty()
                    && feeds
                        .values()
                        .all(|feed| feed.is_down || feed.tried >= number)
            });
            // By then, each poll has succeeded or failed.
            drop(timeout(2 * (self.node.timeout + SESSION_AT_HOME), has_begun).await);
            true
        })
    }

    /// How many different prefixes are followed.
    #[must_use]
    pub fn prefix_count(&self) -> usize {
        self.watches().prefixes.wanted.borrow().1.len()
    }

    pub(super) async fn keep_feeds(self: Arc<Self>) {
        let followers = &self.watches().prefixes;
        let mut wanted = followers.wanted.subscribe();
        let mut view = self.node.view.clone();
        while wanted
            .wait_for(|(_, prefixes)| !prefixes.is_empty())
            .await
            .is_ok()
        {
            let newest = Arc::clone(&view.borrow_and_update());
            self.feeds.members.send_modify(|feeds| {
                for member in newest
                    .members()
                    .iter()
                    .filter(|member| member.role == Role::Member)
                {
                    feeds.entry(member.tag).or_insert_with(|| {
                        self.node
                            .env
                            .tasks
                            .spawn(Arc::clone(&self).read_feed(member.tag));
                        Feed::default()
                    });
                }
            });
            tokio::select! {
                biased;
                Ok(()) = wanted.changed() => {}
                Ok(()) = view.changed() => {}
                () = sleep(CHECK_EVERY) => {}
            }
            followers.sweep();
            self.on_changes(self.node.self_tag, Vec::new());
            self.check_feeds();
        }
    }

    /// Tells the followers if they may miss changes.
    pub(super) fn check_feeds(&self) {
        let watches = self.watches();
        if watches.with_ring(self.clock(), |ring| self.may_miss(ring)) {
            let cause = self.node.env.rng.next_u64();
            watches.prefixes.deliver_everything(cause);
        }
    }

    /// The members that are polled.
    pub(super) fn fed_by(&self) -> BTreeSet<NodeTag> {
        self.feeds.members.borrow().keys().copied().collect()
    }

    /// Whether a write may have reached no home whose changes are all known.
    fn may_miss(&self, ring: &WatchRing<'_>) -> bool {
        let feeds = self.feeds.members.borrow();
        let is_sound = |home: &&NodeTag| {
            ring.reaches(**home)
                && !self.is_silent(**home)
                && feeds
                    .get(home)
                    .is_none_or(|feed| !feed.is_down && feed.doubted_until <= ring.now)
        };
        !feeds.keys().all(|home| is_sound(&home))
            && ring.view.params().partitions.all().any(|partition| {
                ring.view.homes(partition).iter().filter(is_sound).count() < ring.need()
            })
    }

    async fn read_feed(self: Arc<Self>, member: NodeTag) {
        let mut wanted = self.watches().prefixes.wanted.subscribe();
        let mut position = None;
        let mut confirmed = None;
        loop {
            let is_member = self.node.view.borrow().member(member).is_some();
            // Under the lock of the list, so that a new follower finds either this task or none.
            if self.feeds.members.send_if_modified(|feeds| {
                (!is_member || wanted.borrow().1.is_empty()) && feeds.remove(&member).is_some()
            }) {
                return;
            }
            let (number, prefixes) = wanted.borrow_and_update().clone();
            let waits = confirmed == Some(number);
            let hold = SESSION_AT_HOME + poll_hold(true) * u32::from(waits);
            let reply = tokio::select! {
                biased;
                reply = self.ask(member, WatchRequest::Prefixes(prefixes, position, waits), hold) => reply,
                Ok(()) = wanted.changed(), if waits => continue,
            };
            self.note_flushes();
            let (next, changes) = if let Some(WatchReply::Changes(next, changes)) = reply {
                (Some(next), changes)
            } else {
                (None, None)
            };
            position = next.or(position);
            confirmed = next.map(|_| number);
            self.feeds.members.send_modify(|feeds| {
                let feed = feeds.entry(member).or_default();
                if feed.is_down || changes.is_none() {
                    feed.doubted_until = self.watches().now() + DOUBT;
                }
                feed.tried = number;
                feed.is_down = next.is_none();
            });
            self.on_changes(member, changes.unwrap_or_default());
            if next.is_none() {
                sleep(CHECK_EVERY).await;
            }
        }
    }

    fn on_changes(&self, member: NodeTag, changes: Vec<ChangedKey>) {
        let counted = self.watches().with_ring(self.clock(), |ring| {
            let mut tally = lock(&self.feeds.tally);
            let mut counted = tally.take_overdue(ring.now, self.watches().changes_bytes_max());
            for change in changes {
                tally.on_report(
                    member,
                    self.node.hasher.hash(&change.0),
                    change,
                    ring,
                    &mut counted,
                );
            }
            counted
        });
        self.watches().prefixes.deliver(&counted);
    }
}

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A gap in the changes of another home at the same time shows within this time.
const DOUBT: Duration = Duration::from_secs(3);
