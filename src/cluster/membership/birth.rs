//! Who decides the first epoch of a new ring. Pure: what peers have published comes in as arguments.
//!
//! Without the setting `birth`, all nodes that see each other decide it together. Groups that do not see each other then
//! begin a ring each. With it, the nodes that it names are the voters, and a majority of them decides. Any two majorities
//! have a voter in common, so there is one first epoch however the nodes are split.
//!
//! That needs the same list on all nodes, so each publishes a hash of its own. A node begins no ring while it sees another
//! list, or after it has seen that a ring exists. A node without a list waits for those that have one.
//!
//! A proxy never votes, so a node strikes those from its list that it knows to be proxies. A node that knows of fewer needs more
//! votes, and all votes come from members: each decision still has a majority of the members in the list.
//!
//! A voter with an empty data directory cannot know that it has voted. If most nodes of the list lose theirs, and then reach
//! no node of the ring, they begin a second one.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use thiserror::Error;

use quorate_core::model::{NodeId, NodeTag, majority};
use quorate_core::ring::View;

/// Who may decide the first epoch now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Birth {
    /// All nodes that see each other, because none has a list.
    Unlisted(Seeds),
    /// Nodes of the list.
    Listed {
        /// The listed nodes that can be reached and have the same list.
        voters: Vec<NodeId>,
        /// A majority of the whole list.
        need: usize,
    },
    /// None of the nodes that this one sees.
    Waits(BirthWait),
}

/// Which nodes the seeds of this one are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Seeds {
    /// This node has no seeds.
    #[default]
    None,
    /// This node is its own only seed.
    Own,
    /// Other nodes, or names that are not resolved yet.
    Others,
}

/// Why the first epoch is not decided. Each text says what to do.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BirthWait {
    /// Too few voters can be reached.
    #[error(
        "a new ring needs {need} of the nodes in `birth`, and has {reached}: start {}, with the same `birth`. \
         If they run, check that UDP gets through{}",
        listed(.missing),
        silence(.silent_seeds)
    )]
    NoMajority {
        /// How many can be reached.
        reached: usize,
        /// How many are a majority.
        need: usize,
        /// The nodes in `birth` that are not among the reached voters.
        missing: Vec<NodeId>,
        /// The seeds that have not answered.
        silent_seeds: Vec<String>,
    },
    /// The named nodes have a different `birth` list than this node.
    #[error(
        "no ring is begun, because `birth` is different on {}: set the same names on all nodes, and restart them",
        listed(.0)
    )]
    OtherList(Vec<NodeId>),
    /// This node has no list, but the named one has.
    #[error("the nodes in the `birth` of {0} begin the ring: run `quorate doctor` there")]
    NoList(NodeId),
    /// The named node has published the ID of a ring.
    #[error(
        "{0} has a ring already, and this node waits to join it. If that ring is gone for good, restart this node"
    )]
    RingExists(NodeId),
    /// The seeds name other nodes, but this one sees none.
    #[error(
        "this node has reached none of its seeds: start them, and check that `seeds` has their `quic_listen` \
         addresses, that UDP gets through, that they have the same `n` and `partitions`, and that their logs do not say \
         that they refuse this node"
    )]
    NoSeedReached,
    /// Too few nodes have met.
    #[error(
        "a new ring needs {0} more of the nodes with data that `birth_count` expects: start them"
    )]
    TooFew(usize),
    /// This node never begins a ring.
    #[error(
        "this node has `join_only`, and waits for a ring: start its members, and check `seeds`"
    )]
    JoinsOnly,
    /// This proxy has the name of a member.
    #[error(
        "a member with data has the name of this proxy: choose another `node`, or remove that member"
    )]
    NameTaken,
    /// This proxy has met members without a ring.
    #[error(
        "this proxy waits until the members have a ring and reply: run `quorate doctor` on one of them"
    )]
    MembersUnborn,
    /// There is no list of the nodes that exist.
    #[error(
        "discovery does not list this node: check `discovery` and `quic_advertise`, and see the log"
    )]
    NotDiscovered,
    /// A node that exists may have a ring.
    #[error(
        "discovery lists {0}, which may have a ring and cannot be reached: start that node, or remove it from the list"
    )]
    Unreached(SocketAddr),
    /// This node is its only seed, and sees no other one.
    #[error(
        "`seeds` names only this node, and no other node has contacted it: start another one with this node as its \
         seed, or add a node of the cluster to `seeds` and restart this node"
    )]
    OwnSeeds,
}

impl Birth {
    /// What a node with this view waits for; `None` if it has a ring, or will have one without help.
    #[must_use]
    pub(crate) fn wait(self, view: &View) -> Option<BirthWait> {
        if view.epoch().is_some() {
            return None;
        }
        let is_alone = view
            .members()
            .iter()
            .filter(|member| member.reachable)
            .count()
            < 2;
        match self {
            Self::Waits(why) => Some(why),
            Self::Unlisted(Seeds::Others) => is_alone.then_some(BirthWait::NoSeedReached),
            // With one replica of each key it begins a ring alone.
            Self::Unlisted(Seeds::Own) => {
                (is_alone && view.params().n > 1).then_some(BirthWait::OwnSeeds)
            }
            Self::Unlisted(Seeds::None) | Self::Listed { .. } => None,
        }
    }
}

/// What this node knows about the beginning of its ring.
#[derive(Debug, Default)]
pub(super) struct Founding {
    /// The setting `birth`.
    pub(super) list: BTreeSet<NodeId>,
    pub(super) seeds: Seeds,
    /// How many nodes with data begin the ring, unanimously, if there is no `birth` list. 0: any number.
    pub(super) count: usize,
    /// The first node that has published the ID of a ring. It is remembered after that node has become unreachable.
    pub(super) ring_seen_at: Option<NodeId>,
}

impl Founding {
    /// The hash of the list, in any order; `None` if there is no list.
    pub(super) fn hash(&self) -> Option<u64> {
        let tags = self.list.iter().map(|id| id.tag().0);
        tags.reduce(u64::wrapping_add)
            .or_else(|| (self.count > 0).then_some(0))
    }

    /// Who may decide by count, if these nodes with data have met.
    pub(super) fn counted(&self, met: BTreeSet<NodeId>, with_ring: Option<&NodeId>) -> Birth {
        if let Some(id) = with_ring {
            return Birth::Waits(BirthWait::RingExists(id.clone()));
        }
        if met.len() < self.count {
            return Birth::Waits(BirthWait::TooFew(self.count - met.len()));
        }
        let voters = Vec::from_iter(met.into_iter().take(FOUNDERS_MAX));
        Birth::Listed {
            need: voters.len(),
            voters,
        }
    }

    /// Who may decide. `reachable`: the nodes that can be reached, also this one, each with the hash of its list. `proxies`: those
    /// that are attached to this node.
    pub(super) fn birth(
        &self,
        reachable: &[(&NodeId, Option<u64>)],
        proxies: &BTreeSet<NodeTag>,
    ) -> Birth {
        let with_list = reachable.iter().filter(|(_, hash)| hash.is_some());
        let own = self.hash();
        let other = with_list.filter(|(_, hash)| *hash != own);
        let other: Vec<NodeId> = other.map(|&(id, _)| id.clone()).collect();
        if self.list.is_empty() {
            let wait = other.first().cloned().map(BirthWait::NoList);
            return wait.map_or(Birth::Unlisted(self.seeds), Birth::Waits);
        }
        if let Some(id) = &self.ring_seen_at {
            return Birth::Waits(BirthWait::RingExists(id.clone()));
        }
        if !other.is_empty() {
            return Birth::Waits(BirthWait::OtherList(other));
        }
        let is_there = |id: &NodeId| reachable.contains(&(id, own));
        let members = self.list.iter().filter(|id| !proxies.contains(&id.tag()));
        let (voters, missing): (Vec<_>, Vec<_>) = members.cloned().partition(is_there);
        if voters.is_empty() && missing.is_empty() {
            return Birth::Unlisted(self.seeds);
        }
        let reached = voters.len();
        let need = majority(reached + missing.len());
        match reached >= need {
            true => Birth::Listed { voters, need },
            false => Birth::Waits(BirthWait::NoMajority {
                reached,
                need,
                missing,
                silent_seeds: Vec::new(),
            }),
        }
    }
}

fn listed(ids: &[NodeId]) -> String {
    Vec::from_iter(ids.iter().map(NodeId::as_str)).join(", ")
}

fn silence(seeds: &[String]) -> String {
    if seeds.is_empty() {
        String::new()
    } else {
        format!(": these seeds have never answered: {}", seeds.join(", "))
    }
}

/// The most nodes that can begin a ring: as many voters as one decision can have.
const FOUNDERS_MAX: usize = 30;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{Member, Partitions, Phase, RingParams};

    #[test]
    fn a_node_that_is_alone_waits_for_its_seeds() {
        let view = |n, names: &[&str]| {
            let params = RingParams {
                cluster: "blue".to_owned(),
                partitions: Partitions::new(16).unwrap(),
                n,
            };
            let members = names.iter().map(|name| Member::new(name.parse().unwrap()));
            View::new(params, members.collect())
        };
        let wait = |seeds, view: &View| Birth::Unlisted(seeds).wait(view);
        let alone = view(3, &["a"]);
        assert_eq!(wait(Seeds::Others, &alone), Some(BirthWait::NoSeedReached));
        assert_eq!(wait(Seeds::Own, &alone), Some(BirthWait::OwnSeeds));
        assert_eq!(wait(Seeds::None, &alone), None);
        assert_eq!(wait(Seeds::Own, &view(1, &["a"])), None);
        assert_eq!(wait(Seeds::Others, &view(3, &["a", "b"])), None);
        let decided = alone.turn(1, Phase::Stable, alone.members().to_vec());
        assert_eq!(wait(Seeds::Others, &decided), None);
    }
}
