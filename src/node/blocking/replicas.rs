//! `WAIT`: asks the homes of the keys that a client has written, until enough of them have caught up.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::sleep;

use crate::coordinator::Coordinator;
use quorate_core::model::{Backoff, NodeTag, Summary, lock};
use quorate_core::ring::{Role, View};
use quorate_core::wire::{FrameError, call};
use quorate_net::{Lane, Response};
use quorate_protocol::Holders;

/// What a client has written.
#[derive(Debug)]
pub struct Writes {
    /// Keys, as the ring uses them.
    pub keys: Vec<Bytes>,
    /// Whether the client has written others too, which are no longer known.
    pub has_more: bool,
    /// How many copies each write had when it was acknowledged.
    pub copies: usize,
}

/// A wait for further copies.
pub struct ReplicaWait {
    /// How many copies besides one are known to have all the writes.
    replicas: Arc<AtomicUsize>,
    /// Only for `Sync`, which the future of a connection needs.
    reached: Mutex<BoxFuture<'static, ()>>,
}

struct Inquiry {
    coordinator: Coordinator,
    writes: Writes,
    holders: Vec<Holders>,
}

impl ReplicaWait {
    /// Waits until `wanted` copies besides one have the writes.
    #[must_use]
    pub fn begin(coordinator: &Coordinator, writes: Writes, wanted: usize) -> Self {
        let replicas = Arc::new(AtomicUsize::new(writes.copies - 1));
        let inquiry = Inquiry {
            coordinator: coordinator.clone(),
            holders: writes.keys.iter().map(|_| Holders::default()).collect(),
            writes,
        };
        let reached = Box::pin(inquiry.run(wanted, Arc::clone(&replicas)));
        Self {
            replicas,
            reached: Mutex::new(reached),
        }
    }

    /// Resolves once. It can be cancelled and called again.
    pub(super) async fn reached(&self) {
        std::future::poll_fn(|context| lock(&self.reached).as_mut().poll(context)).await;
    }

    pub(super) fn replicas(&self) -> usize {
        self.replicas.load(Ordering::Relaxed)
    }
}

impl Inquiry {
    async fn run(mut self, wanted: usize, replicas: Arc<AtomicUsize>) {
        // A transaction replies before it unlocks its keys, and a read waits for that.
        drop(Box::pin(self.coordinator.summaries(&self.writes.keys, |_| false)).await);
        let mut backoff = BETWEEN_ROUNDS;
        loop {
            let view = Arc::clone(&self.coordinator.node().view.borrow());
            let mut replies = self.ask(&view);
            loop {
                let now = self.copies(&view).max(self.writes.copies) - 1;
                replicas.store(now, Ordering::Relaxed);
                if now >= wanted {
                    return;
                }
                let Some((home, places, held)) = replies.next().await else {
                    break;
                };
                for (place, held) in places.into_iter().zip(held) {
                    self.on_report(&view, place, home, held);
                }
            }
            sleep(backoff.take()).await;
        }
    }

    /// Asks each home about the keys that it may still lack.
    fn ask(&mut self, view: &View) -> FuturesUnordered<BoxFuture<'static, Reports>> {
        let coordinator = self.coordinator.clone();
        let node = coordinator.node();
        let mut lacked = BTreeMap::<NodeTag, Vec<usize>>::new();
        for (place, key) in self.writes.keys.iter().enumerate() {
            let homes = view.homes(node.hashed(view, key).partition).iter();
            for home in homes.filter(|home| !self.holders[place].has(**home)) {
                lacked.entry(*home).or_default().push(place);
            }
        }
        for place in lacked.remove(&node.self_tag).unwrap_or_default() {
            let key = node.hashed(view, &self.writes.keys[place]);
            let held = node.replica().and_then(|own| own.summary_with_floor(key).0);
            self.on_report(view, place, node.self_tag, held);
        }
        let now = node.env.clock.now();
        let replies = FuturesUnordered::<BoxFuture<'static, Reports>>::new();
        for (&home, places) in &lacked {
            for places in places.chunks(KEYS_AT_ONCE).map(<[usize]>::to_vec) {
                let mut operations = node.frame(now.wall);
                for &place in &places {
                    let key = ByteSlice::new(&self.writes.keys[place]);
                    operations.push(call::Summary { key });
                }
                let call = node.call(home, Lane::Foreground, now.monotonic + node.timeout / 4);
                if let Ok(sent) = call.send(&operations, read_summaries) {
                    replies.push(Box::pin(async move {
                        (home, places, sent.await.unwrap_or_default())
                    }));
                }
            }
        }
        replies
    }

    fn on_report(&mut self, view: &View, place: usize, home: NodeTag, held: Option<Summary>) {
        let lacking = self
            .homes(view, place)
            .len()
            .saturating_sub(self.writes.copies);
        let stamp = held.map_or_default(|held| held.stamp);
        let has_value = held.is_some_and(|held| held.value_bytes.is_some());
        self.holders[place].on_report(home, stamp, has_value, lacking);
    }

    /// The fewest copies that any of the writes is known to have.
    fn copies(&self, view: &View) -> usize {
        let of_key = |(place, holders): (usize, &Holders)| {
            let homes = self.homes(view, place).iter();
            homes.filter(|home| holders.has(**home)).count()
        };
        let least = self.holders.iter().enumerate().map(of_key).min();
        match least {
            Some(least) if !self.writes.has_more => least,
            _ => least.unwrap_or(usize::MAX).min(self.sound_copies(view)),
        }
    }

    /// The fewest homes of any key that are up, and for which no hints wait.
    fn sound_copies(&self, view: &View) -> usize {
        let owed = self.coordinator.owed();
        let members = || view.members().iter().filter(|of| of.role == Role::Member);
        let behind = members().filter(|of| !of.reachable || !owed.stand_ins(of.tag).is_empty());
        let homes = members().count().min(view.params().n.into());
        homes.saturating_sub(behind.count())
    }

    fn homes<'v>(&self, view: &'v View, place: usize) -> &'v [NodeTag] {
        let key = &self.writes.keys[place];
        view.homes(self.coordinator.node().hashed(view, key).partition)
    }
}

impl fmt::Debug for ReplicaWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaWait")
            .field("replicas", &self.replicas)
            .finish_non_exhaustive()
    }
}

/// A home, the places of the keys that it was asked about, and what it holds of the first of them.
type Reports = (NodeTag, Vec<usize>, Vec<Option<Summary>>);

/// The summaries up to the first refusal.
fn read_summaries(response: &mut Response<'_>) -> Result<Vec<Option<Summary>>, FrameError> {
    let mut all = Vec::new();
    for _ in 0..response.count {
        all.push(match response.reply_to::<call::Summary<'_>>()? {
            Ok(call::ReadReply::Summary { held }) => held,
            Ok(call::ReadReply::Evicted { .. }) => None,
            Ok(_) | Err(_) => break,
        });
    }
    Ok(all)
}

const KEYS_AT_ONCE: usize = 256;
const BETWEEN_ROUNDS: Backoff = Backoff::millis(1, 100);
