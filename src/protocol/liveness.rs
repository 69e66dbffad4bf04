//! The verdict on who answers, votes or stands in for a partition, from gossip and from a node's own requests.

use std::time::Duration;

use smallvec::SmallVec;

use super::contacts::Contacts;
use super::nearest::HomeDistance;
use super::presence::{Presence, Standing};
use super::quorum::QuorumNotMet;
use super::time_point::TimePoint;
use crate::quorum::replica_count;
use quorate_core::model::{NodeTag, PartitionId, majority};
use quorate_core::ring::View;

/// How well a node answers. [`times`](super::times) says when it goes from one to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contact {
    /// The node is unreachable.
    Down,
    /// The node has been silent for a whole timeout.
    TimedOut,
    /// The node answers, but not in its usual time.
    Late,
    /// The node answers in its usual time.
    Prompt,
}

/// The ring as one node judges it at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Liveness<'a, T> {
    /// The node that judges.
    pub own: NodeTag,
    /// The judging node's view of the ring.
    pub view: &'a View,
    /// How its peers have answered lately.
    pub contacts: &'a Contacts<T>,
    /// `request_timeout`
    pub timeout: Duration,
    /// The moment.
    pub now: T,
}

impl<T: TimePoint> Liveness<'_, T> {
    /// Whether a node is the whole ring, and so every quorum.
    pub fn is_alone(own: NodeTag, view: &View) -> bool {
        matches!(view.members(), [member] if member.tag == own) && !view.waits_for_ring()
    }

    /// How well a node answers.
    pub fn contact(&self, node: NodeTag) -> Contact {
        if node == self.own {
            Contact::Prompt
        } else if !self.is_up(node) {
            Contact::Down
        } else if self.contacts.is_absent(node, self.now, self.timeout) {
            Contact::TimedOut
        } else if self.contacts.is_late(node, self.now) {
            Contact::Late
        } else {
            Contact::Prompt
        }
    }

    /// Whether a node is not [`Contact::Down`].
    pub fn is_up(&self, node: NodeTag) -> bool {
        node == self.own || self.view.is_reachable(node)
    }

    /// The nodes that are late or worse. Usually there are none.
    pub fn missing(&self) -> SmallVec<NodeTag, 2> {
        let mut missing = self.contacts.silent(self.now);
        if !self.view.is_whole() {
            let members = self.view.members().iter();
            missing.extend(
                members
                    .filter(|member| !member.reachable)
                    .map(|member| member.tag),
            );
        }
        missing
    }

    /// Who is there for a partition. `votes`: whether this node does, if it is a home.
    pub fn presence(
        &self,
        partition: PartitionId,
        votes: bool,
        counts_stand_ins: bool,
    ) -> Presence {
        let view = self.view;
        let answers = |node: NodeTag| self.contact(node) >= Contact::Late;
        let standing = |home| {
            Standing::of(answers(home), || {
                if home == self.own {
                    votes
                } else {
                    !self.contacts.is_syncing(home, self.now)
                }
            })
        };
        let homes = Presence::of(view.homes(partition), view.others(partition), standing);
        if counts_stand_ins {
            homes.with_stand_ins(view.stand_ins(partition).filter(|node| answers(*node)))
        } else {
            homes
        }
    }

    /// How many homes are up, and how many an update needs.
    pub fn reach(&self, partition: PartitionId) -> QuorumNotMet {
        let view = self.view;
        let homes = view.homes(partition);
        let others = view.others(partition);
        let size = if view.continues() {
            view.params().n.into()
        } else {
            homes.len().max(others.map_or_default(<[_]>::len))
        };
        QuorumNotMet {
            need: view.needed(replica_count(majority(size))),
            got: Presence::of(homes, others, |home| {
                Standing::of(self.is_up(home), || true)
            })
            .answering(),
            refusal: None,
        }
    }

    /// Whether a home of a partition is down, and not expected back in a moment.
    pub fn has_lost_home(&self, partition: PartitionId) -> bool {
        !self
            .view
            .homes(partition)
            .iter()
            .all(|home| self.is_up(*home))
            && !self.contacts.is_settling(self.now)
    }

    /// Whether the ring may go on without this node's side of a split. If homes there refuse a request, retries do not help.
    pub fn is_shut_out(&self) -> bool {
        let view = self.view;
        if !view.continues() || view.is_whole() || self.contacts.is_settling(self.now) {
            return false;
        }
        let members = view
            .members()
            .iter()
            .filter(|member| view.homes_held(member.tag) > 0);
        2 * members
            .clone()
            .filter(|member| self.is_up(member.tag))
            .count()
            < members.count()
    }

    /// The `count` peers among these homes that are likely to vote first, and after how long they count as slow. `None`: too
    /// few are known to vote.
    pub fn fastest(
        &self,
        homes: impl Iterator<Item = NodeTag>,
        count: usize,
    ) -> Option<(SmallVec<NodeTag, 2>, Duration)> {
        let peers =
            homes.filter(|home| *home != self.own && (self.view.is_whole() || self.is_up(*home)));
        self.contacts.fastest(peers, count, self.now)
    }

    /// How far away a home is. `None`: it is not expected to vote.
    pub fn distance(&self, home: NodeTag) -> Option<HomeDistance> {
        let view = self.view;
        let [least, usual] = self
            .contacts
            .latencies(home, self.now)
            .filter(|_| self.is_up(home))?;
        Some(HomeDistance {
            is_in_zone: !view.has_zones() || view.zone_of(home) == view.zone_of(self.own),
            least,
            usual,
            rank: (self.own.0 ^ home.0).wrapping_mul(0x9e37_79b9_7f4a_7c15),
        })
    }

    /// The home that is to propose updates after those that were `tried`.
    ///
    /// Nodes learn from gossip that a home stops or is back, but some hundred milliseconds apart. Two homes would propose
    /// meanwhile, and preempt each other. So a home refuses updates at these times, and all nodes learn it at once.
    pub fn proposer(
        &self,
        partition: PartitionId,
        tried: &[NodeTag],
        own: Precedence,
    ) -> Option<NodeTag> {
        // Updates that were sent to a silent home may have been applied, for all that is known afterwards.
        let least = if tried.is_empty() {
            Contact::TimedOut
        } else {
            Contact::Late
        };
        let turn = |home: &NodeTag| {
            if *home == self.own {
                own
            } else if self.contact(*home) < Contact::Prompt
                || self.contacts.is_avoided(*home, self.now)
            {
                Precedence::Avoided
            } else {
                Precedence::InOrder
            }
        };
        let homes = self.view.homes(partition).iter().copied();
        homes
            .filter(|home| !tried.contains(home) && self.contact(*home) >= least)
            .min_by_key(turn)
    }

    /// The first prompt home in the zone of this node, unless this node is a home itself.
    pub fn near_proposer(&self, partition: PartitionId) -> Option<NodeTag> {
        let homes = self.view.homes(partition);
        let is_fit = |home: &NodeTag| {
            self.view.zone_of(*home) == self.view.zone_of(self.own)
                && self.contact(*home) == Contact::Prompt
                && !self.contacts.is_avoided(*home, self.now)
        };
        homes
            .iter()
            .copied()
            .find(is_fit)
            .filter(|_| !homes.contains(&self.own))
    }

    /// Whether a prompt home comes before this node in the preference list.
    pub fn is_preceded(&self, partition: PartitionId) -> bool {
        let mut before = self
            .view
            .homes(partition)
            .iter()
            .take_while(|home| **home != self.own);
        before.any(|home| self.contact(*home) == Contact::Prompt)
    }
}

/// The place of a home among the proposers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Precedence {
    /// This node comes before the other homes.
    First,
    /// The homes come in the order of the preference list.
    InOrder,
    /// The home comes after the others.
    Avoided,
}
