//! Keys that one home has evicted and another holds: all homes are queried, and a majority decides.
//! A home that has refused a record only for its purge floor fetches it from any other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_bytes::Bytes as ByteSlice;
use tokio::time::{sleep, sleep_until};

use super::AntiEntropy;
use super::session::{CALL_MAX, FRAME_BYTES};
use quorate_core::model::{Epoch, HashedKey, NodeTag, Record, RecordRef, Version, check_key};
use quorate_core::ring::View;
use quorate_core::wire::call::{CallReply as _, EvictReply, ReadReply, WriteReply};
use quorate_core::wire::{
    FrameError, FrameReader, Operation, WireEviction, WireRecord, call, to_wire,
};
use quorate_net::{Lane, Operations, Response};
use quorate_protocol::{Fate, HomeState, fate_of};
use quorate_store::{CopySource, Origin, Store};

/// A key, and what its homes hold.
pub(super) struct Doubtful<'a> {
    pub(super) key: HashedKey<'a>,
    pub(super) homes: &'a [NodeTag],
    /// `None`: that home did not reply, or is syncing.
    pub(super) states: Vec<Option<HomeState>>,
}

/// Operations for each home, with the numbers of the keys that they are for.
#[derive(Default)]
pub(super) struct Frames(BTreeMap<NodeTag, (Operations, Vec<usize>)>);

/// A home's answer to one operation.
pub(super) enum EvictionReply {
    State(Option<HomeState>),
    /// The number of replicas that the operation changed.
    Changed(u64),
    /// Encoded records.
    Records(u32, Vec<u8>),
}

impl AntiEntropy {
    /// Settles the keys of writes that this node has refused below its floor, before digests show them.
    pub(super) async fn settle_late_writes(self: Arc<Self>) {
        let replica = &self.parts.replica;
        loop {
            replica.late_write().await;
            let keys = replica.take_late_writes();
            // Meanwhile the other homes get the write too, and it is retried if too few of them took it.
            sleep(LATE_WRITES_PAUSE).await;
            let view = self.parts.node.view.borrow().unlent();
            let is_missing = |key: &Vec<u8>| {
                let key = self.hashed(key, &view);
                view.homes(key.partition)
                    .contains(&self.parts.node.self_tag)
                    && replica.is_complete(key.partition)
                    && replica.summary(key).is_none()
            };
            let keys: Vec<_> = keys.into_iter().filter(is_missing).collect();
            let set_fetching = |is_fetching| {
                for key in &keys {
                    self.parts
                        .store
                        .set_fetching(self.hashed(key, &view), is_fetching);
                }
            };
            set_fetching(true);
            let fixed = self.settle(&keys, Origin::Fetch).await;
            set_fetching(false);
            self.stats
                .late_writes
                .fetch_add(keys.len() as u64, Ordering::Relaxed);
            self.stats.fixed.fetch_add(fixed, Ordering::Relaxed);
        }
    }

    fn hashed<'a>(&self, bytes: &'a [u8], view: &View) -> HashedKey<'a> {
        let hash = self.parts.node.hasher.hash(bytes);
        let partition = view.params().partitions.of(hash);
        HashedKey {
            bytes,
            hash,
            partition,
        }
    }

    /// Decides what becomes of these keys. Returns how many replicas were changed.
    pub(super) async fn settle_evicted(&self, keys: &[Vec<u8>]) -> u64 {
        self.settle(keys, Origin::Unknown).await
    }

    async fn settle(&self, keys: &[Vec<u8>], origin: Origin) -> u64 {
        let view = self.parts.node.view.borrow().unlent();
        let mut changed = 0;
        for keys in keys.chunks(KEYS_A_CALL) {
            let doubtful = self.query(keys, &view).await;
            changed += self.decide(&doubtful, origin).await;
        }
        changed
    }

    /// Asks all homes of `keys` what they hold for each key.
    pub(super) async fn query<'a>(&self, keys: &'a [Vec<u8>], view: &'a View) -> Vec<Doubtful<'a>> {
        let mut doubtful = Vec::new();
        let mut frames = Frames::default();
        for (number, key) in keys.iter().enumerate() {
            let key = self.hashed(key, view);
            let partition = key.partition;
            let homes = view.homes(partition);
            let is_own = |home: NodeTag| {
                home == self.parts.node.self_tag && self.parts.replica.is_complete(partition)
            };
            let own_state = |home: &NodeTag| is_own(*home).then(|| self.own_state(key));
            for &home in homes
                .iter()
                .filter(|&&home| home != self.parts.node.self_tag)
            {
                let request = Operation::Summary(call::Summary {
                    key: ByteSlice::new(key.bytes),
                });
                frames.push(self, home, &request, number);
            }
            doubtful.push(Doubtful {
                key,
                homes,
                states: homes.iter().map(own_state).collect(),
            });
        }
        for (home, number, reply) in self.send(frames).await {
            let of: &mut Doubtful<'_> = &mut doubtful[number];
            if let EvictionReply::State(state) = reply
                && let Some(place) = of.homes.iter().position(|&one| one == home)
            {
                of.states[place] = state;
            }
        }
        doubtful
    }

    pub(super) fn own_state(&self, key: HashedKey<'_>) -> HomeState {
        let (held, floor) = self.parts.replica.summary_with_floor(key);
        HomeState {
            held: held.map(|held| held.stamp),
            is_mergeable: held.is_some_and(|held| held.kind.is_mergeable()),
            floor,
        }
    }

    async fn decide(&self, doubtful: &[Doubtful<'_>], origin: Origin) -> u64 {
        let mut frames = Frames::default();
        let mut changed = 0;
        for (number, of) in doubtful.iter().enumerate() {
            match fate_of(&of.states, self.parts.config.quorum) {
                Fate::Leave | Fate::Restore(_)
                    if origin == Origin::Fetch
                        && let Some(holder) = self.source_of_missed(of) =>
                {
                    let fetch = Operation::Fetch(call::Fetch {
                        partition: of.key.partition,
                        hash: of.key.hash,
                        than: None,
                    });
                    frames.push(self, holder, &fetch, number);
                }
                Fate::Leave => {}
                Fate::Drop(up_to) => changed += self.drop_all(of, up_to, number, &mut frames),
                Fate::Restore(barred) => self.restore(of, &barred, number, &mut frames),
            }
        }
        for (_, number, reply) in self.send(frames).await {
            changed += match reply {
                EvictionReply::State(_) => 0,
                EvictionReply::Changed(count) => count,
                EvictionReply::Records(count, records) => {
                    self.restore_own(&doubtful[number], count, &records, origin)
                }
            };
        }
        changed
    }

    /// The home with the newest record of a key, if only the purge floor keeps that record from this node.
    fn source_of_missed(&self, of: &Doubtful<'_>) -> Option<NodeTag> {
        let states = || {
            of.homes
                .iter()
                .zip(&of.states)
                .filter_map(|(home, state)| Some((*home, (*state)?)))
        };
        let (holder, newest) = states().max_by_key(|(_, state)| state.held)?;
        let (_, own) = states().find(|(home, _)| *home == self.parts.node.self_tag)?;
        let version = newest.held?.value;
        let is_missed = own.held.is_none()
            && !newest.is_mergeable
            && own.floor < version
            && version <= self.parts.store.purge_floor(of.key.partition);
        // A write in progress must not be copied until a majority holds it.
        let holders = states()
            .filter(|(_, state)| state.held == newest.held)
            .count();
        let is_settled = holders > of.homes.len() / 2
            || !self.parts.replica.is_in_progress(
                Record::tombstone(version).header(),
                self.parts.node.env.clock.wall(),
            );
        (is_missed && is_settled).then_some(holder)
    }

    /// Drops a key at all homes. Returns whether this node held it.
    fn drop_all(&self, of: &Doubtful<'_>, up_to: Version, number: usize, to: &mut Frames) -> u64 {
        let now = self
            .parts
            .replica
            .clock
            .read(self.parts.node.env.clock.wall());
        let epoch = Epoch::of(now.millis());
        let key = Store::key_in_group(of.key.hash).to_le_bytes();
        let drop = Operation::Evict(WireEviction {
            group: Store::group(of.key.partition),
            epoch,
            up_to: to_wire(up_to),
            memory: 0,
            keys: ByteSlice::new(&key),
            all_but: None,
            is_filter: false,
        });
        for &home in of
            .homes
            .iter()
            .filter(|&&home| home != self.parts.node.self_tag)
        {
            to.push(self, home, &drop, number);
        }
        u64::from(self.parts.store.evict_key(of.key, up_to, epoch))
    }

    /// Sends the record to the homes that have evicted it, or fetches it if this node is one of them.
    fn restore(&self, of: &Doubtful<'_>, barred: &[usize], number: usize, to: &mut Frames) {
        let newest = of
            .states
            .iter()
            .flatten()
            .filter_map(|state| state.held)
            .max();
        if barred
            .iter()
            .any(|&home| of.homes[home] == self.parts.node.self_tag)
        {
            let is_newest =
                |state: &Option<HomeState>| state.is_some_and(|state| state.held == newest);
            if let Some(holder) = of.states.iter().position(is_newest) {
                let fetch = Operation::Fetch(call::Fetch {
                    partition: of.key.partition,
                    hash: of.key.hash,
                    than: None,
                });
                to.push(self, of.homes[holder], &fetch, number);
            }
            return;
        }
        self.parts.replica.read(of.key, |record| {
            let Some(record) = record.filter(|record| Some(record.stamp()) == newest) else {
                return;
            };
            for &home in barred {
                let floor = of.states[home].unwrap_or_default().floor;
                let key = ByteSlice::new(of.key.bytes);
                let restore = Operation::Restore(call::Restore {
                    key,
                    record: record.into(),
                    floor: to_wire(floor),
                });
                to.push(self, of.homes[home], &restore, number);
            }
        });
    }

    /// Restores a record that this node has evicted.
    fn restore_own(&self, of: &Doubtful<'_>, count: u32, records: &[u8], origin: Origin) -> u64 {
        let own = of
            .homes
            .iter()
            .position(|&home| home == self.parts.node.self_tag);
        let floor = own.and_then(|own| of.states[own]).unwrap_or_default().floor;
        let wall = self.parts.node.env.clock.wall();
        let mut records = FrameReader::new(records);
        let mut restored = 0;
        for _ in 0..count {
            let Ok((key, record)) = records.read::<(&ByteSlice, WireRecord<'_>)>() else {
                break;
            };
            // Another key may have the same hash.
            if **key == *of.key.bytes && check_key(key).is_ok() {
                let replica = &self.parts.replica;
                let source = CopySource {
                    origin,
                    confirmed_at: Some(floor),
                };
                let written = replica.write_copy(of.key, RecordRef::from(record), source, wall);
                restored += u64::from(written.is_ok());
            }
        }
        restored
    }

    /// Sends all frames, and collects the answers: each with its home and the number of its key. Then it pauses for as
    /// long as the rate limit requires.
    pub(super) async fn send(&self, frames: Frames) -> Vec<(NodeTag, usize, EvictionReply)> {
        let begun = self.parts.node.env.clock.monotonic();
        let deadline = begun + CALL_MAX;
        let mut calls = Vec::new();
        let mut bytes = 0;
        for (home, (operations, numbers)) in frames.0 {
            bytes += operations.bytes();
            if let Ok(reply) = self
                .parts
                .node
                .call(home, Lane::Bulk, deadline)
                .send(&operations, read_all)
            {
                calls.push((home, numbers, reply));
            }
        }
        let mut replies = Vec::new();
        for (home, numbers, reply) in calls {
            // A home that does not reply is found again by the next comparison.
            let (answers, received) = reply.await.unwrap_or_default();
            bytes += received;
            let numbered = numbers.into_iter().zip(answers);
            replies.extend(numbered.map(|(number, reply)| (home, number, reply)));
        }
        let bytes = bytes as u64;
        self.stats.compare_bytes.fetch_add(bytes, Ordering::Relaxed);
        sleep_until(self.pace.take(bytes, begun)).await;
        replies
    }
}

impl Frames {
    /// Adds an operation, unless the frame is full: then the next comparison finds the difference again.
    pub(super) fn push(
        &mut self,
        of: &AntiEntropy,
        home: NodeTag,
        operation: &Operation<'_>,
        number: usize,
    ) {
        let wall = || of.parts.node.env.clock.wall();
        let new = || {
            (
                Operations::new(of.parts.replica.flushes.frame_context(wall())),
                Vec::new(),
            )
        };
        let (operations, numbers) = self.0.entry(home).or_insert_with(new);
        if operations.bytes() < FRAME_BYTES {
            operations.push(operation);
            numbers.push(number);
        }
    }
}

fn read_all(response: &mut Response<'_>) -> Result<(Vec<EvictionReply>, usize), FrameError> {
    let mut replies = Vec::new();
    for _ in 0..response.count {
        let state = |state| EvictionReply::State(response.is_complete.then_some(state));
        let answer = response.answers.read()?;
        replies.push(match ReadReply::of(answer) {
            Some(ReadReply::Summary { held }) => state(HomeState {
                held: held.map(|held| held.stamp),
                is_mergeable: held.is_some_and(|held| held.kind.is_mergeable()),
                ..HomeState::default()
            }),
            Some(ReadReply::Evicted { up_to: floor }) => state(HomeState {
                floor,
                ..HomeState::default()
            }),
            _ if let Some(fetched) = call::Fetched::of(answer) => {
                EvictionReply::Records(fetched.count, fetched.records.to_vec())
            }
            _ if let Some(EvictReply::Dropped { count }) = EvictReply::of(answer) => {
                EvictionReply::Changed(count)
            }
            _ if let Some(WriteReply::Applied { .. }) = WriteReply::of(answer) => {
                EvictionReply::Changed(1)
            }
            _ => EvictionReply::Changed(0),
        });
    }
    Ok((replies, response.frame.len()))
}

const LATE_WRITES_PAUSE: Duration = Duration::from_millis(200);
/// The most keys in one call to a home: few enough that their summaries and records fit into a few frames.
pub(super) const KEYS_A_CALL: usize = 256;
