//! Whether a node has started, whether it has joined, and whether it is ready.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use thiserror::Error;

use super::NodeStatus;
use crate::change::outlook::waiting_joins;
use crate::membership::{BirthWait, ProxySide};
use quorate_core::model::{ClockDrift, PartitionId};
use quorate_core::ring::{Member, MemberState, Role, View};

use quorate_node::replica::Voting;
use quorate_protocol::{Presence, Standing};

/// Why a node cannot serve requests for all keys.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NotReady {
    /// The node is about to stop.
    #[error("the node is being stopped")]
    Stopping,
    /// Most nodes refuse this node's writes, because its clock is ahead.
    #[error("most nodes refuse this node's clock, which is {ahead_ms} ms ahead")]
    ClockRefused {
        /// How far this node's clock is ahead, in milliseconds.
        ahead_ms: u64,
    },
    /// The node's hybrid clock is too far ahead of the wall clock.
    #[error("the hybrid clock is wrong: {0}")]
    ClockWrong(ClockDrift),
    /// The ring has a new epoch, by which the node may act only once it is on its disk.
    #[error("the node cannot store the new epoch of the ring on its disk (data_dir): {0}")]
    Disk(String),
    /// The node is a proxy, and the members refuse it for the given reason.
    #[error("the members refuse this node: {0}")]
    Refused(String),
    /// Too few nodes that hold data can be reached.
    #[error(
        "too few nodes with data can be reached: {reachable} of the {need} that are needed, so all partitions lack a quorum"
    )]
    Alone {
        /// How many can be reached.
        reachable: usize,
        /// How many r and w need.
        need: usize,
    },
    /// Too few homes of some keys can be reached.
    #[error("{short} of {partitions} partitions have no quorum")]
    NoQuorum {
        /// How many partitions that affects.
        short: usize,
        /// How many there are.
        partitions: u32,
    },
    /// Enough homes answer, but too few of them vote.
    #[error(
        "{short} of {partitions} partitions have no quorum for updates: a home node is down, and another cannot sync without it"
    )]
    NoVoters {
        /// How many partitions that affects.
        short: usize,
        /// How many there are.
        partitions: u32,
    },
    /// The nodes of a new cluster have not agreed on their ring yet.
    #[error("the ring is still being formed")]
    Forming,
    /// The first epoch cannot be decided now.
    #[error(transparent)]
    Unborn(BirthWait),
    /// The node has no permit: most voters do not confirm that it may serve.
    #[error("most voters of the ring do not confirm this node, so it serves no keys")]
    CutOff,
    /// The node started a moment ago, and is not a voter on updates yet.
    #[error("the node is not a voter on atomic updates yet")]
    NoVoter,
    /// The ring cannot spare a member until this node is one.
    #[error("the node is still joining, and r and w need all present members")]
    Joining,
    /// The node is still copying data that it may have lost.
    #[error("{partitions} {} still syncing", if *partitions == 1 { "partition is" } else { "partitions are" })]
    Syncing {
        /// How many partitions are still syncing.
        partitions: usize,
    },
}

/// What a node cannot serve, although other nodes may.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutOut {
    /// Requests that need a quorum. Those at level `one` still work.
    FromQuorums,
    /// All requests.
    Wholly,
}

impl NodeStatus {
    /// Waits until commands on all keys succeed, so that the application can start. The wait is limited, because an
    /// application must also start while the other nodes are down.
    pub fn finish_start(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let deadline = self.env.clock.monotonic() + START_MAX;
            let mut view = self.membership.view();
            while !self.serves() && self.env.clock.monotonic() < deadline {
                let _elapsed = tokio::time::timeout(START_POLL, view.changed()).await;
            }
            self.set_started();
        })
    }

    /// From now on, clients need not wait for this node's start.
    pub fn set_started(&self) {
        self.has_started.send_replace(true);
        self.replica.survey.addresses_changed.notify_one();
    }

    /// Whether a rollout may go on to the next node. Once that is so, it stays so for as long as the process runs.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        if !self.joined.load(Ordering::Relaxed) && self.does_its_part() {
            self.joined.store(true, Ordering::Relaxed);
        }
        self.joined.load(Ordering::Relaxed)
    }

    fn does_its_part(&self) -> bool {
        if self.membership.attachment().is_some() {
            // A proxy has no data to wait for, and an outage of the cache must not keep its application out of service. But a
            // rollout must not replace proxies that work by ones that the ring does not take.
            let is_unfit = self.birth_wait().is_some_and(|why| {
                why == BirthWait::NameTaken || !self.membership.incompatible_peers().is_empty()
            });
            let is_refused = matches!(self.readiness(), Err(NotReady::Refused(_)));
            return self.serves() || (*self.has_started.borrow() && !is_unfit && !is_refused);
        }
        let view = self.coordinator.view().unlent();
        let Some(own) = view
            .member(self.self_id.tag())
            .filter(|own| own.state != MemberState::Joining && view.epoch().is_some())
        else {
            return false;
        };
        let is_admitted = self
            .membership
            .keeper()
            .is_none_or(|keeper| keeper.new_disk().is_none());
        // A member that restarts during an outage has nobody to copy from, and must not keep its application out of service.
        let has_data = (self.syncing_partitions() == 0 && self.has_votes())
            || self.has_nothing_to_copy(&view)
            || (self.stuck_for() >= STUCK_MAX && self.lacks_a_source(&view));
        own.role == Role::Proxy || (is_admitted && has_data)
    }

    /// Whether this node is the only member of a ring that wants more copies. Its partitions stay incomplete until another joins.
    fn has_nothing_to_copy(&self, view: &View) -> bool {
        view.params().n > 1
            && view.epoch().is_some()
            && matches!(view.members(), [only] if only.id == self.self_id)
            && self.replica.seals.count() == 0
    }

    /// Whether a partition that this node has yet to copy has a home that is down.
    fn lacks_a_source(&self, view: &View) -> bool {
        view.params().partitions.all().any(|partition| {
            let homes = view.homes(partition);
            homes.contains(&self.self_id.tag())
                && !self.replica.is_complete(partition)
                && homes.iter().any(|home| !view.is_reachable(*home))
        })
    }

    /// How many partitions have fewer reachable homes than r or w need, on either side of a change.
    #[must_use]
    pub(crate) fn partitions_without_quorum(&self) -> usize {
        let view = self.coordinator.view().unlent();
        let quorum = self.coordinator.node().quorum;
        let need = usize::from(view.needed(quorum.r().max(quorum.w())));
        if view.is_whole() && view.homes(PartitionId(0)).len() >= need {
            return 0;
        }
        let standing = |home| Standing::of(view.is_reachable(home), || true);
        let is_short = |partition: &PartitionId| {
            usize::from(
                Presence::of(view.homes(*partition), view.others(*partition), standing).answering(),
            ) < need
        };
        view.params().partitions.all().filter(is_short).count()
    }

    /// Resolves when some partition has too few reachable homes.
    pub fn until_quorum_is_lost(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut views = self.membership.view();
            while self.partitions_without_quorum() == 0 {
                if views.changed().await.is_err() {
                    // This ring never changes.
                    std::future::pending::<()>().await;
                }
            }
        })
    }

    /// Checks that no partition lacks voters because one home is down and another syncs.
    pub fn check_voters(&self) -> Result<(), NotReady> {
        let view = self.coordinator.view().unlent();
        if view.is_whole() {
            return Ok(());
        }
        let own = self.self_id.tag();
        // Peers do not publish which of their partitions are complete. One with a home that is down is among the last.
        let loads = self.membership.loads().into_iter();
        let syncing = Vec::from_iter(
            loads
                .filter(|(_, load)| load.is_syncing)
                .map(|(id, _)| id.tag()),
        );
        let is_stalled = |partition: &PartitionId| {
            let votes = |home| {
                if home == own {
                    self.replica.is_complete(*partition)
                } else {
                    !syncing.contains(&home)
                }
            };
            let standing = |home| Standing::of(view.is_reachable(home), || votes(home));
            Presence::of(view.homes(*partition), None, standing).is_stalled()
        };
        let partitions = view.params().partitions;
        match partitions.all().filter(is_stalled).count() {
            0 => Ok(()),
            short => Err(NotReady::NoVoters {
                short,
                partitions: partitions.count(),
            }),
        }
    }

    /// Whether this node is a voter on updates in every partition that is complete.
    fn has_votes(&self) -> bool {
        let voting = Voting {
            now: self.env.clock.now(),
            is_other: false,
        };
        let mut partitions = self.coordinator.view().params().partitions.all();
        self.replica.has_waited(voting.now.monotonic)
            || partitions.all(|p| !self.replica.is_complete(p) || self.replica.votes(p, voting))
    }

    /// A node that is not ready serves all the same if the other homes have quorums without it.
    fn serves(&self) -> bool {
        if !matches!(
            self.readiness(),
            Ok(()) | Err(NotReady::NoVoter | NotReady::Syncing { .. } | NotReady::Joining)
        ) {
            return false;
        }
        let view = self.coordinator.view().unlent();
        let mut loads = self.membership.loads();
        loads.insert(self.self_id.clone(), self.load());
        let votes = |member: &&Member| {
            member.reachable
                && loads.get(&member.id).is_some_and(|load| {
                    load.ring == view.version() && !load.is_syncing && !load.details.abstains
                })
        };
        let voters: Vec<_> = view
            .members()
            .iter()
            .filter(votes)
            .map(|member| member.tag)
            .collect();
        let quorum = self.coordinator.node().quorum;
        let need = view.needed(quorum.r().max(quorum.majority_of_n()));
        let standing = |home| Standing::of(view.is_reachable(home), || voters.contains(&home));
        view.params()
            .partitions
            .all()
            .all(|partition| Presence::of(view.homes(partition), None, standing).voting() >= need)
    }

    /// Whether requests for all keys can be served now.
    ///
    /// # Errors
    /// The first reason that they cannot.
    pub fn readiness(&self) -> Result<(), NotReady> {
        let ready = self.readiness_if_accepted();
        let lacks_members = matches!(
            ready,
            Err(NotReady::Alone { .. } | NotReady::NoQuorum { .. })
                | Err(NotReady::Unborn(
                    BirthWait::NoSeedReached | BirthWait::MembersUnborn
                ))
        );
        match self.membership.attachment().and_then(ProxySide::refusal) {
            // A namesake is served for some seconds after each refusal, but gets no messages or recalls.
            Some(why) if lacks_members || why.is_name_in_use => Err(NotReady::Refused(why.reason)),
            Some(_) | None => ready,
        }
    }

    /// Whether this node cannot serve for a reason that other nodes may not have, so that its clients should go to them.
    #[must_use]
    pub fn shut_out(&self) -> Option<ShutOut> {
        let view = self.coordinator.view().unlent();
        let by_homes = || {
            let is_home = view.homes_held(self.self_id.tag()) > 0;
            let has_copies = is_home || view.members().iter().any(|member| member.reachable);
            if has_copies && !view.continues() {
                ShutOut::FromQuorums
            } else {
                ShutOut::Wholly
            }
        };
        match self.readiness() {
            Err(NotReady::Alone { .. }) => Some(by_homes()),
            Err(
                NotReady::CutOff
                | NotReady::Refused(_)
                | NotReady::Disk(_)
                | NotReady::ClockRefused { .. }
                | NotReady::ClockWrong(_),
            ) => Some(ShutOut::Wholly),
            Err(NotReady::NoQuorum { .. }) => {
                let with_copies = || {
                    view.members()
                        .iter()
                        .filter(|member| view.homes_held(member.tag) > 0)
                };
                let reachable = with_copies().filter(|member| member.reachable).count();
                (2 * reachable < with_copies().count()).then(by_homes)
            }
            Ok(())
            | Err(
                NotReady::Stopping
                | NotReady::NoVoters { .. }
                | NotReady::Forming
                | NotReady::Unborn(_)
                | NotReady::NoVoter
                | NotReady::Joining
                | NotReady::Syncing { .. },
            ) => None,
        }
    }

    fn readiness_if_accepted(&self) -> Result<(), NotReady> {
        if self.is_stopping.load(Ordering::Relaxed) {
            return Err(NotReady::Stopping);
        }
        if let Some(ahead_ms) = self.replica.clock.refused_ahead_ms() {
            return Err(NotReady::ClockRefused { ahead_ms });
        }
        if let Some(drift) = self.replica.clock.ahead(self.env.clock.wall()) {
            return Err(NotReady::ClockWrong(drift));
        }
        let keeper = self.membership.keeper();
        if let Some(error) = keeper.and_then(|keeper| keeper.storing_error()) {
            return Err(NotReady::Disk(error));
        }
        if let Some(why) = self.birth_wait() {
            return Err(NotReady::Unborn(why));
        }
        if self.is_forming() {
            return Err(NotReady::Forming);
        }
        let view = self.coordinator.view().unlent();
        let quorum = self.coordinator.node().quorum;
        let need = usize::from(view.needed(quorum.r().max(quorum.w())));
        let members = view.members().iter();
        let reachable = members.filter(|m| m.reachable && view.homes_held(m.tag) > 0);
        let reachable = reachable.count();
        if reachable < need {
            return Err(NotReady::Alone { reachable, need });
        }
        if let short @ 1.. = self.partitions_without_quorum() {
            let partitions = view.params().partitions.count();
            return Err(NotReady::NoQuorum { short, partitions });
        }
        if view.homes_held(self.self_id.tag()) > 0 && self.coordinator.node().is_cut_off() {
            return Err(NotReady::CutOff);
        }
        if reachable == need && self.is_joining(&view) {
            // In a rolling restart with leaves, the next node could not leave, and would be stopped all the same.
            return Err(NotReady::Joining);
        }
        // Rolling restarts wait for this, however long the copying takes.
        match (self.syncing_partitions(), self.has_votes()) {
            (0, true) => self.check_voters(),
            (0, false) => Err(NotReady::NoVoter),
            (partitions, _) => {
                if self.stuck_for() >= STUCK_MAX {
                    // That says more about the cause.
                    self.check_voters()?;
                }
                Err(NotReady::Syncing { partitions })
            }
        }
    }

    /// Whether this node is about to get data in a ring, or is getting it. Not if that has made no progress for a minute.
    fn is_joining(&self, view: &View) -> bool {
        match view.member(self.self_id.tag()).map(|own| own.state) {
            Some(MemberState::Joining) => {
                let now = self.env.clock.monotonic();
                !self.change_timer.has_stalled(view.version(), now)
            }
            Some(MemberState::Up | MemberState::Leaving | MemberState::Left) => false,
            None => {
                let nodes = self.membership.candidates();
                let mut waiting = waiting_joins(view, &nodes).map(|node| &node.entry);
                self.uptime_s() < STUCK_MAX.as_secs()
                    && waiting.any(|node| node.id == self.self_id && node.role == Role::Member)
            }
        }
    }
}

/// Far longer than a sync takes if the other homes are up.
const STUCK_MAX: Duration = Duration::from_secs(60);
/// Half of what the systemd unit and the pod allow for a start.
const START_MAX: Duration = Duration::from_secs(30);
const START_POLL: Duration = Duration::from_millis(100);
