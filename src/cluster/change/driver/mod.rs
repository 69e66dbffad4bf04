//! Changes the ring: lets nodes join, leave and replace each other while clients go on.
//!
//! One node does this for all, the first member by name that it can reach. If several do at the same time, as on the two
//! sides of a split, nothing goes wrong: what an epoch is like is decided by consensus. The steps are in
//! [`RingRecord`], and [`may_advance`](quorate_protocol::may_advance) has the conditions. That node sends each epoch to all others. If a request or gossip shows
//! that one has missed it, any node that reaches it sends it again.
//!
//! A new ring begins when nodes have seen each other for a while. Until then keys have no homes, except on a node that is
//! meant to be alone: see [`View::waits_for_ring`]. [`Birth`] says which nodes decide it.

mod ended;
mod loans;
mod losses;
mod missed;
mod seen;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_bytes::Bytes as ByteSlice;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use self::seen::{ABANDON_AFTER, Seen, Step, UNKNOWN};
use super::requests::{RingDesk, RingRequest};
use crate::epoch::decide::Proposing;
use crate::epoch::keeper::RingKeeper;
use crate::membership::{Birth, BirthWait, Candidate, Directory, Wanted};
use quorate_core::model::{NodeId, NodeTag, Quorum, majority};
use quorate_core::ring::{
    FORCED_AHEAD, Losses, MemberState, Phase, RingMember, RingRecord, Role, View,
};
use quorate_core::wire::call;
use quorate_net::Lane;
use quorate_node::context::NodeContext;
use quorate_node::service::ReplicaService;
use quorate_protocol::RingProgress;

/// What the task needs from its node.
#[derive(Debug)]
pub struct Parts {
    /// The node.
    pub node: NodeContext,
    /// This node.
    pub self_id: NodeId,
    /// A member that cannot be reached for this long is removed; `None`: it never is.
    pub remove_after: Option<Duration>,
    /// Whether this node has `on_loss = "continue"`.
    pub continues: bool,
    /// How often nodes gossip.
    pub gossip_interval: Duration,
    /// What is known of other nodes.
    pub directory: Arc<dyn Directory>,
    /// The replica, for its progress.
    pub service: Arc<ReplicaService>,
    /// Where epochs and votes are stored.
    pub keeper: Arc<RingKeeper>,
}

/// The task that changes the ring.
pub struct RingChanges {
    self_id: NodeId,
    quorum: Quorum,
    remove_after: Option<Duration>,
    lag_max: Duration,
    continues: bool,
    view: watch::Receiver<Arc<View>>,
    directory: Arc<dyn Directory>,
    service: Arc<ReplicaService>,
    proposing: Proposing,
    started: Instant,
    /// Whether this node has reached all members at some time.
    has_seen_all: AtomicBool,
}

/// The nodes that act by another epoch than this one.
type Lagging = BTreeMap<NodeId, Lag>;

#[derive(Debug, Clone, Copy)]
struct Lag {
    /// The epoch that the lagging node has published.
    epoch: u64,
    since: Instant,
}

/// The nodes that decide an epoch.
struct Electorate {
    /// The number of the epoch that the voters vote on.
    epoch: u64,
    voters: Vec<NodeTag>,
    /// How many of the voters must agree.
    need: usize,
}

impl RingChanges {
    /// Creates the task.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        Self {
            quorum: parts.node.quorum,
            started: parts.node.env.clock.monotonic(),
            has_seen_all: AtomicBool::new(false),
            proposing: Proposing {
                node: parts.node,
                keeper: parts.keeper,
            },
            self_id: parts.self_id,
            remove_after: parts.remove_after,
            continues: parts.continues,
            lag_max: LAG_MAX.max(parts.gossip_interval * 7),
            view: parts.directory.view(),
            directory: parts.directory,
            service: parts.service,
        }
    }

    /// Runs for as long as the environment's tasks run.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.check_role();
            let holds_data =
                self.view.borrow().homes_held(self.self_id.tag()) > 0
                    || self.directory.candidates().iter().any(|node| {
                        node.entry.id == self.self_id && node.entry.role == Role::Member
                    });
            let permit = async {
                if holds_data {
                    self.proposing
                        .keep_permit(&self.service, self.continues)
                        .await;
                }
            };
            tokio::join!(
                Box::pin(permit),
                Box::pin(self.run_rounds()),
                Box::pin(self.leave_ended_rings()),
                self.send_missed(),
                self.fetch_missed(),
                Box::pin(self.store_missed())
            );
        })
    }

    async fn run_rounds(&self) {
        let mut seen = Seen::default();
        let mut lagging = Lagging::new();
        let mut record = self.proposing.keeper.watch();
        let mut logged = None;
        let mut undecided = None;
        let mut accepted = self.proposing.keeper.accepted();
        let mut changes = self.directory.changes();
        loop {
            self.log_birth(&mut logged);
            let epoch = self.proposing.keeper.record();
            let nodes = self.directory.candidates();
            if let Some(epoch) = &epoch {
                self.come_back(epoch, &nodes);
                Box::pin(self.finish_vote(epoch, &mut undecided)).await;
            }
            let pause = self.round(&mut seen, &mut lagging).await;
            if let (Some(changes), Some(epoch)) = (&mut changes, epoch)
                && self.may_rest(&epoch, &nodes, &seen)
                && self.is_unchanged(&epoch, &nodes)
            {
                let changed = async {
                    while changes.changed().await.is_ok() && self.is_unchanged(&epoch, &nodes) {
                        sleep(PAUSE).await;
                    }
                };
                tokio::select! { biased; _ = record.changed() => {}
                _ = accepted.changed(), if self.needs_permits(&epoch) => {} () = changed => {} }
                // Nobody lagged during the rest.
                lagging.clear();
                continue;
            }
            // A new epoch may come from another node.
            let _news = timeout(pause, record.changed()).await;
        }
    }

    /// Whether further rounds would do nothing while the epoch and the nodes stay the same.
    fn may_rest(&self, record: &RingRecord, nodes: &[Candidate], seen: &Seen) -> bool {
        let is_limited = self.service.replica.memory().bytes().is_some();
        let may_remove =
            (self.remove_after.is_some() || is_limited) && !self.view.borrow().is_whole();
        let has_work = Self::has_loan_work(record, &self.view.borrow())
            || self.loans_for(record, Some(record), seen).is_some();
        !self.leads(Some(record), nodes, &Lagging::new())
            || (!may_remove && !has_work && seen.is_carried_out(record, nodes))
    }

    /// Whether `record` is still the current epoch, `nodes` are still the candidates, and all reachable nodes have published
    /// that epoch.
    fn is_unchanged(&self, record: &RingRecord, nodes: &[Candidate]) -> bool {
        let loads = self.directory.loads();
        let reachable = nodes.iter().filter(|node| node.is_reachable);
        let mut published = reachable.filter_map(|node| loads.get(&node.entry.id));
        published.all(|load| {
            load.ring == record.epoch && load.new_disk.is_none() && !load.details.cannot_save
        }) && self
            .proposing
            .keeper
            .record()
            .is_some_and(|own| own.epoch == record.epoch)
            && self.directory.candidates() == nodes
            && self.undecided(record).is_none()
            && self.wanted_policy(&record.members) != Some(!record.continues())
            && (self.wants_loans(record) != Some(record.loans().is_none())
                || !record.open_loans().is_empty())
    }

    /// A member keeps the role with which it has joined.
    fn check_role(&self) {
        let mut nodes = self.directory.candidates().into_iter();
        if let Some(own) = nodes.find(|node| node.entry.id == self.self_id)
            && let Some(member) = self.view.borrow().member(self.self_id.tag())
            && member.role != own.entry.role
        {
            warn!("the new `role` has no effect: run `quorate ring leave`, then restart this node");
        }
    }

    /// Logs what the first epoch waits for, whenever that changes.
    fn log_birth(&self, logged: &mut Option<BirthWait>) {
        if self.proposing.keeper.record().is_none()
            && let Birth::Waits(why) = self.directory.birth()
            && logged.as_ref() != Some(&why)
        {
            info!("{why}");
            *logged = Some(why);
        }
    }

    /// Checks once whether there is something to do. Returns when to check again.
    async fn round(&self, seen: &mut Seen, lagging: &mut Lagging) -> Duration {
        let keeper = &self.proposing.keeper;
        let record = keeper.record();
        let nodes = self.directory.candidates();
        self.note_lagging(record.as_deref(), lagging);
        if record.is_some() && self.view.borrow().is_whole() {
            self.has_seen_all.store(true, Ordering::Relaxed);
        }
        if !self.leads(record.as_deref(), &nodes, lagging) {
            *seen = Seen::default();
            if let Some(record) = &record {
                self.pass_on(record, nodes, lagging).await;
            }
            return PAUSE;
        }
        seen.note(&nodes, record.as_deref(), self.now());
        if let Some(record) = &record {
            let mut loads = self.directory.loads();
            loads.retain(|id, load| load.details.cannot_save && record.member(id).is_some());
            seen.note_unsaved(&Vec::from_iter(loads.into_keys()), self.now());
            for id in seen.note_restarts(&nodes, record, self.now()) {
                warn!(node = %id, "a joining node restarts again and again, so its join is given up for now: see its log");
            }
        }
        self.request_progress(&nodes, record.as_deref(), seen).await;
        seen.note_complete(self.now());
        if let Some(record) = &record
            && let Some(pause) = Box::pin(self.lend(record, seen)).await
        {
            return pause;
        }
        if let Some(record) = &record
            && let Some(pause) = Box::pin(self.give_up(record, &nodes, seen)).await
        {
            return pause;
        }
        let next = match &record {
            None => self.first(&nodes, seen),
            Some(record) => {
                let next = self.next(record, &nodes, seen);
                let electorate = match seen.sole_voter(record) {
                    Some(voter) => Electorate::of(record, vec![voter]),
                    None => Electorate::after(record),
                };
                next.map(|next| (next, electorate))
            }
        };
        match (next, record) {
            (Some((next, electorate)), record) => {
                let next = self.with_loan_policy(next, record.as_deref(), seen);
                self.propose(next, electorate, seen).await;
                Duration::ZERO
            }
            (None, Some(record)) if record.phase != Phase::Stable => {
                // A copy takes long, and to report its progress each node goes through all partitions.
                let is_copying = seen.progress.values().any(|progress| progress.missing > 0);
                if is_copying { PAUSE } else { PAUSE_IN_CHANGE }
            }
            (None, _) => PAUSE,
        }
    }

    /// Notes which nodes act by another epoch.
    fn note_lagging(&self, record: Option<&RingRecord>, lagging: &mut Lagging) {
        let epoch = record.map_or_default(|record| record.epoch);
        let loads = self.directory.loads().into_iter();
        let others = loads.filter(|(_, load)| epoch > 0 && load.ring != epoch);
        let before = std::mem::take(lagging);
        let now = self.now();
        lagging.extend(others.map(|(id, load)| {
            let since = before.get(&id).map_or(now, |lag| lag.since);
            let epoch = load.ring;
            (id, Lag { epoch, since })
        }));
    }

    /// Sends the epoch to nodes that have missed it: the one that leads may not reach them.
    async fn pass_on(&self, record: &RingRecord, mut nodes: Vec<Candidate>, lagging: &Lagging) {
        let now = self.now();
        let has_missed = |lag: &Lag| now >= lag.since + MISSED_AFTER;
        let senders = nodes.len() as u64;
        nodes.retain(|node| lagging.get(&node.entry.id).is_some_and(has_missed));
        // In a large ring, a few senders are enough.
        if !nodes.is_empty() && self.proposing.node.env.rng.next_u64() % senders < SENDERS {
            // Gossip may be outdated, and the epoch of a large ring is long. So they are asked first.
            let mut seen = Seen::default();
            self.request_progress(&nodes, None, &mut seen).await;
            self.request_progress(&nodes, Some(record), &mut seen).await;
        }
    }

    /// Whether this node is the first member that it can reach. One that has acted by another epoch for a while does not
    /// count: it may have missed the news, and gets them only from a leader that has them.
    fn leads(&self, record: Option<&RingRecord>, nodes: &[Candidate], lagging: &Lagging) -> bool {
        let now = self.now();
        let epoch = record.map_or_default(|record| record.epoch);
        // An epoch that was forced is known only where that happened.
        let is_far = |lag: &Lag| epoch.saturating_sub(lag.epoch) >= FORCED_AHEAD;
        let is_long = |lag: &Lag| now >= lag.since + self.lag_max;
        let lags = |id: &NodeId| {
            lagging
                .get(id)
                .is_some_and(|lag| is_far(lag) || is_long(lag))
        };
        if let Some(record) = record.filter(|record| record.continues()) {
            // If no member with data is left, a new node must lead.
            let able = nodes.iter().filter(|node| {
                node.is_reachable && node.entry.role == Role::Member && !lags(&node.entry.id)
            });
            let is_new = |id: &NodeId| {
                record
                    .member(id)
                    .is_none_or(|member| member.state == MemberState::Joining)
            };
            return able
                .map(|node| &node.entry.id)
                .min_by_key(|id| (is_new(id), *id))
                == Some(&self.self_id);
        }
        let Some(record) = record else {
            return match self.directory.birth() {
                Birth::Alone => true,
                Birth::Met { leader, .. } => leader == self.self_id,
                Birth::Waits(_) => false,
            };
        };
        let is_member = |id: &NodeId| {
            record
                .member(id)
                .is_some_and(|member| member.state != MemberState::Joining)
        };
        let reachable = nodes.iter().filter(|node| node.is_reachable);
        let mut members = reachable
            .map(|node| &node.entry.id)
            .filter(|id| is_member(id) && !lags(id));
        is_member(&self.self_id) && members.all(|id| *id >= self.self_id)
    }

    /// Requests the progress of all nodes. Those that do not know the present epoch get it with the request.
    async fn request_progress(
        &self,
        nodes: &[Candidate],
        record: Option<&RingRecord>,
        seen: &mut Seen,
    ) {
        let NodeContext { env, .. } = &self.proposing.node;
        let keeper = &self.proposing.keeper;
        let encoded = record.map(RingRecord::to_bytes);
        let epoch = record.map_or_default(|record| record.epoch);
        let deadline = env.clock.monotonic() + PROGRESS_MAX;
        let mut calls = Vec::new();
        for node in nodes.iter().filter(|node| node.is_reachable) {
            let tag = node.entry.id.tag();
            if tag == self.proposing.node.self_tag {
                continue;
            }
            let is_behind = seen
                .progress
                .get(&tag)
                .is_none_or(|progress| progress.epoch < epoch);
            let news = encoded.as_deref().filter(|_| is_behind).map(ByteSlice::new);
            // Requests wait until nodes act by the same epoch, so it does not travel with background work.
            let lane = news.map_or(Lane::Bulk, |_| Lane::Foreground);
            let call = self.proposing.node.call(tag, lane, deadline);
            let reply = call.ask(call::Ring { news }, |progress| {
                let call::Progress {
                    epoch,
                    disk,
                    missing,
                    hints,
                } = progress;
                Some(RingProgress {
                    epoch,
                    disk,
                    missing,
                    hints,
                })
            });
            calls.push((tag, reply));
        }
        let own = self.service.ring_progress(keeper.disk_id());
        seen.progress = BTreeMap::from([(self.proposing.node.self_tag, own)]);
        for (tag, reply) in calls {
            // Each ends at the deadline at the latest.
            if let Some(progress) = reply.await {
                seen.progress.insert(tag, progress);
            }
        }
    }

    /// The first epoch of a new ring and its voters, once all nodes have known each other for a while.
    fn first(&self, nodes: &[Candidate], seen: &Seen) -> Option<(RingRecord, Electorate)> {
        let (voters, is_alone) = match self.directory.birth() {
            Birth::Waits(_) => return None,
            Birth::Met { voters, .. } => (voters, false),
            // It has keys already, so the others must copy their part.
            Birth::Alone => (vec![self.self_id.tag()], true),
        };
        let is_founder = |node: &&Candidate| {
            node.entry.state != MemberState::Left && (!is_alone || node.entry.id == self.self_id)
        };
        let members = nodes.iter().filter(is_founder);
        let mut members = Vec::from_iter(members.map(|node| seen.member(node)));
        let is_known = |member: &RingMember| member.disk != UNKNOWN;
        let calm = match members.iter().all(is_known) {
            true if members.len() == 1 && !is_alone => CALM_ALONE,
            true => CALM_AT_FIRST,
            // The others are down.
            false => ABANDON_AFTER,
        };
        // Such a node will send its ring.
        let has_ring = seen.progress.values().any(|progress| progress.epoch > 0);
        let have_replied = voters.iter().all(|tag| seen.progress.contains_key(tag));
        if has_ring || !have_replied || !seen.is_calm(self.now(), calm) {
            return None;
        }
        // Members that are down would have to vote on the next epoch. They join when they are back.
        members.retain(is_known);
        // Many nodes without data must not take all places.
        members.sort_by_key(|member| member.role != Role::Member);
        members.truncate(FIRST_MAX);
        members.first().filter(|first| first.role == Role::Member)?;
        let electorate = Electorate {
            epoch: 1,
            need: voters.len(),
            voters,
        };
        let ring = self.proposing.node.env.rng.next_u64();
        let losses = (self.wanted_policy(&members) == Some(true)).then(Losses::default);
        Some((
            RingRecord {
                losses,
                ..RingRecord::first(ring, members)
            },
            electorate,
        ))
    }

    /// The next epoch of a ring, if it is time for it.
    fn next(
        &self,
        record: &RingRecord,
        nodes: &[Candidate],
        seen: &mut Seen,
    ) -> Option<RingRecord> {
        let view = self.view.borrow().unlent();
        if view.version() != record.epoch {
            // This node is about to act by it.
            return None;
        }
        if record.phase != Phase::Stable {
            // The change may wait for them.
            self.remove_lost(record, &view, nodes, seen);
            let step = seen.next_step(record, &view, nodes, self.quorum, self.now())?;
            return Some(match step {
                Step::Advance => record.advance(),
                Step::Abort => {
                    warn!("the change of the ring is aborted");
                    record.abort()
                }
                Step::RollBack => {
                    warn!(
                        "the change of the ring is rolled back until the members that are down are started or removed"
                    );
                    record.abort()
                }
            });
        }
        let is_up_to_date = |member: &RingMember| {
            let progress = seen.progress.get(&member.id.tag());
            progress.is_none_or(|progress| progress.epoch == record.epoch)
        };
        if !record.members.iter().all(is_up_to_date) {
            return None;
        }
        let disk = |member: &RingMember| Some(seen.progress.get(&member.id.tag())?.disk);
        let mut members = record.members.iter();
        if let Some(member) =
            members.find(|member| disk(member).is_some_and(|disk| disk != member.disk))
        {
            warn!(node = %member.id, "a node is back with an empty data directory");
            return Some(record.with_disk(&member.id, disk(member)?));
        }
        if !record.open_loans().is_empty() {
            // Keepers stay where they are, so other changes wait.
            return None;
        }
        if self.loans_for(record, Some(record), seen).is_some() {
            return Some(record.again());
        }
        if seen.is_synced() && self.wanted_policy(&record.members) == Some(!record.continues()) {
            return Some(record.continuing(!record.continues()));
        }
        self.remove_lost(record, &view, nodes, seen);
        seen.next_change(record, &view, nodes, self.quorum, self.now())
    }

    /// Removes members that could not be reached for too long. They leave with the next change.
    fn remove_lost(&self, record: &RingRecord, view: &View, nodes: &[Candidate], seen: &Seen) {
        // Tombstones stay while a member is down or cannot save, and would cause OOM.
        let is_crowded = self.service.replica.is_crowded_by_tombstones();
        let limits = self
            .remove_after
            .into_iter()
            .chain(is_crowded.then_some(CROWDED_REMOVE_AFTER));
        let Some(remove_after) = limits.min() else {
            return;
        };
        // Nodes that have vanished before they joined would be dialled for ever.
        for entry in nodes.iter().map(|node| &node.entry) {
            if view.continues()
                && entry.state != MemberState::Left
                && record.member(&entry.id).is_none()
                && seen.is_down(&entry.id, nodes, self.now(), remove_after)
            {
                self.directory.set_wanted(&entry.id, Wanted::Lost);
            }
        }
        let desk = RingDesk {
            own: &self.self_id,
            quorum: self.quorum,
            view,
            directory: &*self.directory,
        };
        let stays = |id: &NodeId| {
            nodes
                .iter()
                .any(|node| node.entry.id == *id && node.entry.state != MemberState::Left)
        };
        if let Some(id) = seen
            .unsaved(self.now(), CROWDED_REMOVE_AFTER)
            .filter(|id| is_crowded && stays(id))
            && desk
                .submit(&RingRequest::Leave(Some(id.to_string())))
                .is_ok()
        {
            warn!(node = %id, "a node that cannot save will leave the ring (tombstones fill the memory)");
        }
        for id in seen.lost(record, nodes, self.now(), remove_after) {
            match desk.submit(&RingRequest::Remove(id.to_string())) {
                Ok(()) => {
                    self.directory.set_wanted(id, Wanted::Lost);
                    let cause = if is_crowded {
                        "tombstones fill the memory"
                    } else {
                        "auto_remove_after"
                    };
                    warn!(node = %id, "a lost node will be removed from the ring ({cause})");
                }
                // It is tried again in each round.
                Err(why) => debug!(node = %id, %why, "a lost node stays in the ring"),
            }
        }
    }

    async fn propose(&self, next: RingRecord, electorate: Electorate, seen: &mut Seen) {
        let phase = next.phase;
        let Electorate {
            epoch,
            voters,
            need,
        } = electorate;
        let need = u8::try_from(need).unwrap_or(u8::MAX);
        let value = Bytes::from(next.to_bytes());
        let decided = self
            .proposing
            .decide(epoch, &voters, need, value, seen.failures)
            .await;
        let decided = decided.and_then(|bytes| RingRecord::from_bytes(&bytes));
        let Some(decided) = decided else {
            info!(
                epoch = next.epoch,
                ?phase,
                "the next epoch of the ring could not be decided: too few members voted"
            );
            seen.failures = seen.failures.saturating_add(1);
            // Another node may be proposing as well.
            let pause = PAUSE.mul_f64(1.0 + self.proposing.node.env.rng.fraction());
            return sleep(pause).await;
        };
        seen.failures = 0;
        let nodes = self.directory.candidates();
        let keeper = Arc::clone(&self.proposing.keeper);
        let own = decided.clone();
        let received = self
            .proposing
            .node
            .env
            .tasks
            .offload(move || keeper.receive(own));
        // All nodes receive it at the same time: requests between nodes that act by different epochs have to wait.
        // An error: the node is stopping.
        let (_stopping, ()) = tokio::join!(
            received,
            self.request_progress(&nodes, Some(&decided), seen)
        );
        sleep(EPOCH_MIN).await;
    }

    fn now(&self) -> Instant {
        self.proposing.node.env.clock.monotonic()
    }
}

impl Electorate {
    /// A majority of the voters that an epoch names decides the next one.
    fn after(record: &RingRecord) -> Self {
        let voters = record.voters().into_iter().map(|(tag, _)| tag);
        Self::of(record, voters.collect())
    }

    fn of(record: &RingRecord, voters: Vec<NodeTag>) -> Self {
        let need = majority(voters.len());
        Self {
            epoch: record.epoch + 1,
            voters,
            need,
        }
    }
}

impl fmt::Debug for RingChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RingChanges")
            .field("self_id", &self.self_id)
            .finish_non_exhaustive()
    }
}

/// While tombstones fill the memory, a member is removed after this time. A restart takes less.
const CROWDED_REMOVE_AFTER: Duration = Duration::from_mins(1);
/// Nodes publish a new epoch within a second.
const LAG_MAX: Duration = Duration::from_secs(5);
const MISSED_AFTER: Duration = Duration::from_secs(1);
/// About so many nodes send an epoch to one that has missed it, in each round.
const SENDERS: u64 = 5;
const PAUSE: Duration = Duration::from_millis(300);
const PAUSE_IN_CHANGE: Duration = Duration::from_millis(50);
/// Requests that were refused because of one epoch end before the next one refuses them again.
const EPOCH_MIN: Duration = Duration::from_millis(100);
/// A node that does not reply delays a round by this much.
const PROGRESS_MAX: Duration = Duration::from_secs(1);
/// Nodes that are started together see each other within this time.
const CALM_AT_FIRST: Duration = Duration::from_secs(2);
/// A node that sees no other one may be a member that has lost its data. The others take two seconds to notice that their
/// connections have ended, and up to two more to dial it.
const CALM_ALONE: Duration = Duration::from_secs(8);
/// How many nodes begin a ring together. Further ones join it afterwards.
const FIRST_MAX: usize = 30;
