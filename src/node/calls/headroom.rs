//! Finds out what the homes of keys still take. The fullest one that answers decides, so that all hold the same.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_bytes::Bytes as ByteSlice;
use tokio::time::timeout_at;

use crate::context::NodeContext;
use crate::replica::Replica;
use quorate_core::model::{Headroom, NodeTag, Summary, WriteRole};
use quorate_core::wire::call;
use quorate_net::Lane;
use quorate_protocol::Contact;

impl NodeContext {
    /// Whether any member is nearly full and cannot evict, or cannot save. If none is, nothing else here is needed.
    #[inline]
    #[must_use]
    pub fn has_full_member(&self) -> bool {
        self.full_homes.has_any()
            || self.full_homes.has_unsaved()
            || self.own_headroom().is_limited()
    }

    /// Whether a key is kept, and most of its homes cannot save it. Then it takes nothing from producers.
    pub(crate) fn cannot_save(&self, key: &[u8]) -> bool {
        self.full_homes.has_unsaved() && {
            let view = Arc::clone(&self.view.borrow());
            self.full_homes
                .cannot_save(key, view.homes(self.hashed(&view, key).partition))
        }
    }

    #[inline]
    fn own_headroom(&self) -> Headroom {
        self.replica()
            .map_or(Headroom::UNLIMITED, Replica::headroom)
    }

    fn reported_by(&self, home: NodeTag) -> Option<Headroom> {
        if home == self.self_tag {
            Some(self.own_headroom())
        } else {
            self.full_homes.of(home, self.env.clock.monotonic())
        }
    }

    /// What the homes of all these keys take, by their recent reports.
    #[inline]
    pub(crate) fn headroom_of<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Headroom {
        if !self.has_full_member() {
            return Headroom::UNLIMITED;
        }
        let view = Arc::clone(&self.view.borrow());
        let of_key = |key: K| {
            let homes = view
                .writers(self.hashed(&view, key.as_ref()).partition)
                .iter();
            let own = if self.cannot_save(key.as_ref()) {
                Headroom::UNSAVED
            } else {
                Headroom::UNLIMITED
            };
            own.least(Headroom::of_homes(homes.map(|home| {
                self.reported_by(*home).unwrap_or(Headroom::UNLIMITED)
            })))
        };
        keys.into_iter()
            .take(KEYS_MAX)
            .map(of_key)
            .fold(Headroom::UNLIMITED, Headroom::least)
    }

    fn takes(&self, home: NodeTag, growth: usize) -> bool {
        let on_the_way = self.full_homes.on_the_way.load(Ordering::Relaxed);
        self.reported_by(home)
            .is_some_and(|room| room.less(on_the_way).admits(WriteRole::Producer, growth))
    }

    /// Whether all members are known to take so many more bytes from a producer.
    #[must_use]
    pub fn all_take(&self, growth: usize) -> bool {
        !self.has_full_member()
            || (!self.full_homes.has_unsaved()
                && Arc::clone(&self.view.borrow())
                    .members()
                    .iter()
                    .all(|member| self.takes(member.tag, growth)))
    }

    /// Whether a producer may add so many bytes to a key, or if it `replaces` the value, write one of this length. A home that
    /// seems to have no room is asked first: it may just have freed some.
    pub(crate) async fn admits(self: &Arc<Self>, key: &[u8], bytes: usize, replaces: bool) -> bool {
        let view = Arc::clone(&self.view.borrow());
        let hashed = self.hashed(&view, key);
        let mut homes = view.writers(hashed.partition).to_vec();
        homes.sort_by_key(|home| *home != self.self_tag);
        for home in homes {
            if self.takes(home, bytes + usize::from(replaces) * key.len()) {
                continue;
            }
            let held = if home == self.self_tag {
                self.replica().map(|replica| replica.summary(hashed))
            } else if self
                .liveness(&view, self.env.clock.monotonic())
                .contact(home)
                > Contact::Late
            {
                self.ask_for_report(home, key).await
            } else {
                None
            };
            let growth = match held.map(|held| usize::try_from(held?.value_bytes?).ok()) {
                // While it is only slow, its last report holds.
                None if !replaces && self.reported_by(home).is_some() => bytes,
                None => continue,
                Some(_) if !replaces => bytes,
                Some(Some(held)) => bytes.saturating_sub(held),
                Some(None) => bytes + key.len(),
            };
            if growth > 0 && !self.takes(home, growth) {
                self.count_refusal();
                return false;
            }
        }
        true
    }

    /// Has a home report its headroom. Returns what it holds of a key, if it answers.
    async fn ask_for_report(
        self: &Arc<Self>,
        home: NodeTag,
        key: &[u8],
    ) -> Option<Option<Summary>> {
        let now = self.env.clock.monotonic();
        let call = self
            .call_on_keys(home, Lane::Foreground, now + self.timeout)
            .timed();
        let request = call::Summary {
            key: ByteSlice::new(key),
        };
        let held = call.send_one(request, |reply, _| match reply {
            Ok(call::ReadReply::Summary { held }) => Ok(held),
            _ => Ok(None),
        });
        let patience = quorate_protocol::times::probe_patience(
            self.contacts.slow_after([home].into_iter()),
            self.timeout,
        );
        timeout_at(now + patience, held.ok()?).await.ok()?.ok()
    }

    /// See [`Replica::count_refusal`].
    pub(crate) fn count_refusal(&self) {
        if let Some(replica) = self.replica() {
            replica.count_refusal();
        }
    }
}

/// So many keys have their homes on nearly all members.
const KEYS_MAX: usize = 256;
