//! Purges the tombstones that no home needs: after a minute, or after `request_timeout` if memory is scarce.
//!
//! Any home may do it, in a stable ring whose members are all up:
//!
//! 1. *Bar hints.* Every member vouches that it has no hints up to some time, and refuses such hints from then on. Only tombstones
//!    up to that time are purged.
//! 2. *Vote*, twice. Every home is complete, holds nothing older than the tombstone, and raises its purge floor to that time.
//!    If each votes the same twice, there was a moment between the rounds when that was true of all homes at once.
//! 3. *Remove.* All homes drop the tombstone, in the same digest epoch. One that misses this purges it later by itself.
//!
//! # No delete is undone
//!
//! After the votes, an older record exists only in messages, and the floors refuse those. A home that restarts or joins has no
//! floor. But what was sent to it before is lost with its connections or refused for its ring, and the request of an older
//! write has timed out, so it is not sent again.
//!
//! # No write is lost
//!
//! The floor also refuses old records of other keys. That is no acknowledgement, so a client's write is retried with a newer
//! version. No hint is that old. And what another home holds cannot have been deleted by a purged tombstone: the home that has
//! refused a record fetches it from there (`anti_entropy::evicted`), unless a purge names its key meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{sleep, timeout};

use quorate_core::model::{Epoch, HlcTime, Millis, NodeTag};
use quorate_core::ring::{Phase, View};
use quorate_core::wire::{PURGE_KEYS_MAX, PurgeStep, WirePurge};
use quorate_net::Lane;
use quorate_node::context::NodeContext;
use quorate_node::service::ReplicaService;
use quorate_store::{PurgeVote, Store, TombstoneId};

/// The task that purges the tombstones of one node.
#[derive(Debug)]
pub struct Purger {
    /// The node.
    pub node: NodeContext,
    /// The node's store, which holds the tombstones.
    pub store: Arc<Store>,
    /// Runs this node's own part of each step.
    pub service: Arc<ReplicaService>,
    /// For how long a write may be sent again.
    pub request_timeout: Duration,
}

/// One pass through all groups.
struct Pass {
    view: Arc<View>,
    up_to: HlcTime,
    lane: Lane,
    examined: usize,
    purged: usize,
}

/// The tombstones to send to each node.
type Lists = BTreeMap<NodeTag, Vec<TombstoneId>>;

impl Purger {
    /// Purges for as long as the environment's tasks run.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let replica = &self.service.replica;
            loop {
                let _elapsed = timeout(INTERVAL, replica.scarce()).await;
                let is_scarce = replica.memory().is_scarce(self.store.bytes());
                let age = if is_scarce {
                    self.request_timeout
                } else {
                    self.request_timeout.max(AGE)
                };
                let age_ms = age.as_millis() as u64;
                let mut pass = Pass {
                    view: Arc::clone(&self.node.view.borrow()),
                    up_to: HlcTime::from_millis(Millis(self.now().0.saturating_sub(age_ms))),
                    // On a busy machine, background work would fall behind the deletes.
                    lane: if is_scarce {
                        Lane::Foreground
                    } else {
                        Lane::Bulk
                    },
                    examined: 0,
                    purged: 0,
                };
                let purging = async {
                    // If it fails, the next pass finds the same tombstones.
                    let _completed = self.purge_all(&mut pass).await;
                    sleep(pass.pause()).await;
                };
                // This must not wait for other nodes.
                let trimming = async {
                    loop {
                        if replica.memory().is_scarce(self.store.bytes()) {
                            self.trim_lineages().await;
                        }
                        sleep(PAUSE_MIN).await;
                    }
                };
                tokio::select! { biased; () = purging => {} () = trimming => {} }
            }
        })
    }

    /// Each delete leaves a lineage too, which is larger than its tombstone. Only a retry needs it, and nearly all
    /// retries come early. So rather than evict live keys for them, a node full of deletes keeps them for half the time.
    async fn trim_lineages(&self) {
        let limit = self.service.replica.memory().bytes().unwrap_or(u64::MAX);
        let bytes_max = limit / LINEAGES_PART / u64::from(self.store.groups());
        let is_pressed = self.store.is_churning(self.now())
            && self.service.replica.memory().used(self.store.bytes()) > limit / 8 * 7;
        let age = self.request_timeout / if is_pressed { 2 } else { 1 };
        for group in 0..self.store.groups() {
            self.store
                .trim_lineages(group, bytes_max.max(LINEAGE_BYTES_MIN), age, self.now());
            if group % GROUPS_AT_ONCE == GROUPS_AT_ONCE - 1 {
                tokio::task::yield_now().await;
            }
        }
    }

    async fn purge_all(&self, pass: &mut Pass) -> Option<()> {
        let members = self.members(&pass.view)?;
        let groups = self.store.groups();
        // Homes that begin at different groups share the work.
        let first = u16::try_from((self.node.self_tag.0 >> 1) % u64::from(groups)).ok()?;
        let mut found = Vec::new();
        let mut are_hints_barred = false;
        let mut yielded_at = 0;
        for turn in 0..groups {
            let group = (first + turn) % groups;
            pass.examined += self
                .store
                .list_tombstones(group, pass.up_to, self.now(), &mut found);
            if !are_hints_barred && !found.is_empty() {
                let replies = self.ask(pass, PurgeStep::BarHints, &members).await?;
                pass.up_to = replies
                    .values()
                    .map(|(up_to, _)| *up_to)
                    .fold(pass.up_to, Ord::min);
                are_hints_barred = true;
                found.clear();
                self.store
                    .list_tombstones(group, pass.up_to, self.now(), &mut found);
            }
            if found.len() >= PURGE_KEYS_MAX / 4 * 3 || turn == groups - 1 {
                for tombstones in std::mem::take(&mut found).chunks(PURGE_KEYS_MAX) {
                    pass.purged += self.purge(pass, tombstones).await?;
                }
            }
            if pass.examined - yielded_at >= RECORDS_AT_ONCE {
                yielded_at = pass.examined;
                tokio::task::yield_now().await;
            }
        }
        Some(())
    }

    /// All nodes that may hold records or hints. `None`: no purge can succeed now.
    fn members(&self, view: &View) -> Option<Lists> {
        let partition = view.params().partitions.of(0);
        let homes = view.homes(partition);
        // A ring that is decided may have fewer nodes than n.
        let has_all_homes = view.epoch().is_some() || homes.len() == usize::from(view.params().n);
        if !has_all_homes || view.phase() != Phase::Stable || !view.loans().is_empty() {
            return None;
        }
        let members = homes.iter().copied().chain(view.stand_ins(partition));
        members
            .map(|tag| view.member(tag)?.reachable.then_some((tag, Vec::new())))
            .collect()
    }

    /// Returns how many of these tombstones no home has needed.
    async fn purge(&self, pass: &Pass, tombstones: &[TombstoneId]) -> Option<usize> {
        let mut lists = Lists::new();
        for tombstone in tombstones {
            let homes = pass
                .view
                .homes(pass.view.params().partitions.of(tombstone.key_hash));
            if homes.contains(&self.node.self_tag) {
                for home in homes {
                    lists.entry(*home).or_default().push(*tombstone);
                }
            }
        }
        let first = self.ask(pass, PurgeStep::Vote, &lists).await?;
        let second = self.ask(pass, PurgeStep::Vote, &lists).await?;
        let needed: BTreeSet<u64> = lists
            .iter()
            .flat_map(|(home, list)| needed(list, &first[home].1, &second[home].1))
            .collect();
        for list in lists.values_mut() {
            list.retain(|tombstone| !needed.contains(&tombstone.key_hash));
        }
        self.ask(pass, PurgeStep::Remove(Epoch::of(self.now())), &lists)
            .await?;
        Some(lists.get(&self.node.self_tag).map_or_default(Vec::len))
    }

    /// Runs a step on several nodes at once. `None`: one of them has refused, or not replied.
    async fn ask(
        &self,
        pass: &Pass,
        step: PurgeStep,
        lists: &Lists,
    ) -> Option<BTreeMap<NodeTag, (HlcTime, Vec<u8>)>> {
        let now = self.node.env.clock.now();
        let mut calls = Vec::new();
        let mut replies = BTreeMap::new();
        for (&to, list) in lists {
            let hashes = list
                .iter()
                .flat_map(|candidate| [candidate.key_hash, candidate.state]);
            let bytes: Vec<u8> = hashes.flat_map(u64::to_le_bytes).collect();
            let purge = WirePurge {
                step,
                ring: pass.view.version(),
                up_to: pass.up_to,
                tombstones: ByteSlice::new(&bytes),
            };
            if to == self.node.self_tag {
                replies.insert(to, self.service.purge(&purge).ok()?);
                continue;
            }
            let call = self.node.call(to, pass.lane, now.monotonic + CALL_MAX);
            let reply = call.ask(purge, |voted| Some((voted.up_to, voted.votes.to_vec())));
            calls.push((to, reply));
        }
        for (from, reply) in calls {
            replies.insert(from, reply.await?);
        }
        Some(replies)
    }

    fn now(&self) -> Millis {
        self.service
            .replica
            .clock
            .read(self.node.env.clock.wall())
            .millis()
    }
}

impl Pass {
    /// The time until the next one. It is long after a search that has found little, and in a large ring.
    fn pause(&self) -> Duration {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let in_vain = self
            .examined
            .saturating_sub(self.purged * EXAMINED_PER_PURGED);
        let pause =
            PAUSE_PER_RECORD * count(in_vain) + PAUSE_PER_MEMBER * count(self.view.members().len());
        pause.clamp(PAUSE_MIN, AGE)
    }
}

/// The hashes of the keys whose tombstones must stay, by two rounds of a home's votes.
fn needed(list: &[TombstoneId], first: &[u8], second: &[u8]) -> impl Iterator<Item = u64> {
    let agrees = move |at: usize| {
        first
            .get(at)
            .is_some_and(|vote| *vote != PurgeVote::Needed as u8 && second.get(at) == Some(vote))
    };
    (0..list.len())
        .filter(move |at| !agrees(*at))
        .map(|at| list[at].key_hash)
}

/// While memory is plentiful. `WATCH` needs a tombstone to notice that a key has come and gone.
const AGE: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_secs(15);
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The purger's pause for each record that it has read in vain: far longer than it takes to read one.
const PAUSE_PER_RECORD: Duration = Duration::from_micros(2);
/// Each is asked to bar hints in every pass.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(10);
/// To read so many records costs less than the delete has.
const EXAMINED_PER_PURGED: usize = 32;
/// Requests may run after so many.
const RECORDS_AT_ONCE: usize = 8_192;
const GROUPS_AT_ONCE: u16 = 32;
/// Lineages that no retry needs may take this part of the memory limit.
const LINEAGES_PART: u64 = 16;
/// Less than this, in one group, is not worth a search.
const LINEAGE_BYTES_MIN: u64 = 16 * 1024;
const CALL_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tombstone_stays_unless_both_votes_release_it_alike() {
        use PurgeVote::{Absent, Held, Needed};
        let list = [0, 1, 2, 3, 4, 5].map(|key_hash| TombstoneId { key_hash, state: 0 });
        let first = [Held, Absent, Needed, Absent, Held].map(|vote| vote as u8);
        let second = [Held, Absent, Needed, Held, Needed].map(|vote| vote as u8);
        assert!(needed(&list, &first, &second).eq([2, 3, 4, 5]));
    }
}
