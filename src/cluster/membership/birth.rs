//! Who decides the first epoch of a new ring. Pure: what peers have published comes in as arguments.
//!
//! A node with an empty data directory cannot tell a first start from the loss of its disk. Any node that it cannot reach may
//! therefore have a ring, and a majority proves nothing. So a ring begins only when every node has met that any of them names,
//! and none has a ring. They decide it unanimously. Two groups that begin a ring each have no node in common, so neither names a
//! node of the other: they are configured as two clusters.
//!
//! Each node publishes whom it names, as a [`Claim`]. A proxy never votes, so it is struck from the names.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::net::SocketAddr;

use thiserror::Error;

use quorate_core::model::{NodeId, NodeTag};

/// Who may decide the first epoch now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Birth {
    /// This node by itself: it names no other, holds the only copy of each key, and serves already.
    Alone,
    /// All who are named have met.
    Met {
        /// All of them must agree.
        voters: Vec<NodeTag>,
        /// The one that proposes.
        leader: NodeId,
    },
    /// None of the nodes that this one sees.
    Waits(BirthWait),
}

/// Why the first epoch is not decided. Each text says what to do.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BirthWait {
    /// Nodes in `birth` cannot be reached.
    #[error(
        "a new ring needs all nodes in `birth`: start {}, or take those that are gone for good out of `birth` on all nodes. \
         If they run, check that UDP gets through{}",
        listed(.missing),
        silence(.silent_seeds)
    )]
    Missing {
        /// The names of the nodes.
        missing: Vec<NodeId>,
        /// The seeds that have not answered.
        silent_seeds: Vec<String>,
    },
    /// Seeds cannot be reached.
    #[error(
        "a new ring needs all nodes in `seeds`: start {}, and check that UDP gets through. To begin without them, name the \
         nodes that run in `birth`, on all nodes",
        listed(.0)
    )]
    SilentSeeds(Vec<String>),
    /// This other node waits, or names one that cannot be reached from here.
    #[error(
        "a new ring needs the nodes in the `birth` or `seeds` of {0}: run `quorate doctor` there"
    )]
    NamedBy(NodeId),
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
    /// This node is one of several copies, and knows of no other member.
    #[error(
        "`seeds` names no other member, and none has contacted this node: start another one with this node as its \
         seed, or add a member of the cluster to `seeds` and restart this node"
    )]
    OwnSeeds,
}

/// A node that the settings name, and which one it is, once that is known.
#[derive(Debug, Clone)]
pub(super) enum Name {
    InBirth(NodeId),
    Seed(String, Option<NodeTag>),
    Discovered(SocketAddr, Option<NodeTag>),
}

impl Name {
    fn tag(&self) -> Option<NodeTag> {
        match self {
            Self::InBirth(id) => Some(id.tag()),
            Self::Seed(_, tag) | Self::Discovered(_, tag) => *tag,
        }
    }
}

/// What a node without a ring publishes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Claim {
    /// The node never begins a ring, and holds up none.
    JoinsOnly,
    /// No ring may begin while it is in sight.
    #[default]
    Waits,
    /// A ring may begin with the votes of `nodes`. It knows that those in `proxies`, which it also names, have none.
    Needs {
        nodes: Vec<NodeTag>,
        proxies: Vec<NodeTag>,
    },
}

impl Claim {
    /// Reads what [`Display`] writes.
    pub(super) fn parse(text: &str) -> Self {
        let tags = |list: &str| {
            let tags = list.split(',').take(VOTERS_MAX);
            tags.filter_map(|tag| u64::from_str_radix(tag, 16).ok().map(NodeTag))
                .collect()
        };
        match text.split_once(';') {
            Some((nodes, proxies)) => Self::Needs {
                nodes: tags(nodes),
                proxies: tags(proxies),
            },
            None if text == NEVER => Self::JoinsOnly,
            None => Self::Waits,
        }
    }
}

impl Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |tags: &[NodeTag]| {
            Vec::from_iter(tags.iter().map(|tag| format!("{:x}", tag.0))).join(",")
        };
        match self {
            Self::JoinsOnly => f.write_str(NEVER),
            Self::Waits => f.write_str("waits"),
            Self::Needs { nodes, proxies } => write!(f, "{};{}", list(nodes), list(proxies)),
        }
    }
}

/// What a node that may begin a ring with others knows.
#[derive(Debug)]
pub(super) struct Founding {
    pub(super) own: NodeId,
    pub(super) names: Vec<Name>,
    /// The setting `birth_count`.
    pub(super) count: usize,
    /// Whether nothing says that this node may begin a ring by itself.
    pub(super) needs_company: bool,
    /// The other nodes with data that can be reached, by name.
    pub(super) met: Vec<(NodeId, Claim)>,
    /// The proxies that are attached to this node.
    pub(super) proxies: BTreeSet<NodeTag>,
}

impl Founding {
    /// What this node publishes. Whether a node that it names is missing, only the leader can tell: it may be a proxy that is
    /// attached elsewhere.
    pub(super) fn claim(&self) -> Claim {
        let tags: Option<Vec<NodeTag>> = self.names.iter().map(Name::tag).collect();
        let Some(tags) = tags.filter(|_| self.lacking() == 0) else {
            return Claim::Waits;
        };
        let (mut proxies, mut nodes): (Vec<_>, Vec<_>) =
            tags.into_iter().partition(|tag| self.proxies.contains(tag));
        for tags in [&mut nodes, &mut proxies] {
            // Nodes that name the same many nodes pick the same ones.
            tags.sort_unstable();
            tags.dedup();
            tags.truncate(VOTERS_MAX);
        }
        Claim::Needs { nodes, proxies }
    }

    /// Who may decide.
    pub(super) fn birth(&self) -> Birth {
        let own = (self.own.clone(), self.claim());
        let all = || [&own].into_iter().chain(&self.met);
        let present = BTreeSet::from_iter(all().map(|(id, _)| id.tag()));
        let mut struck = self.proxies.clone();
        for (_, claim) in all() {
            if let Claim::Needs { proxies, .. } = claim {
                struck.extend(proxies);
            }
        }
        let is_there = |tag: &NodeTag| present.contains(tag) || struck.contains(tag);
        if let Some(why) = self.own_wait(is_there) {
            return Birth::Waits(why);
        }
        // Those who are named come first: another group must not be left enough of them to decide.
        let mut voters = Vec::new();
        for (id, claim) in all() {
            match claim {
                Claim::JoinsOnly => {}
                Claim::Needs { nodes, .. } if nodes.iter().all(is_there) => voters.extend(nodes),
                Claim::Needs { .. } | Claim::Waits => {
                    return Birth::Waits(BirthWait::NamedBy(id.clone()));
                }
            }
        }
        voters.extend(&present);
        let mut left = present.clone();
        voters.retain(|tag| left.remove(tag));
        voters.truncate(VOTERS_MAX);
        let able = all().filter(|(_, claim)| *claim != Claim::JoinsOnly);
        let leader = able.map(|(id, _)| id).min().unwrap_or(&self.own).clone();
        Birth::Met { voters, leader }
    }

    /// What the settings of this node still ask for.
    fn own_wait(&self, is_there: impl Fn(&NodeTag) -> bool) -> Option<BirthWait> {
        let mut missing = Vec::new();
        let mut seeds = Vec::new();
        for name in &self.names {
            match name {
                _ if name.tag().is_some_and(|tag| is_there(&tag)) => {}
                Name::InBirth(id) => missing.push(id.clone()),
                Name::Seed(seed, _) => seeds.push(seed.clone()),
                Name::Discovered(addr, _) => return Some(BirthWait::Unreached(*addr)),
            }
        }
        let is_alone = self.met.is_empty();
        Some(match self.lacking() {
            _ if !missing.is_empty() => BirthWait::Missing {
                missing,
                silent_seeds: Vec::new(),
            },
            _ if !seeds.is_empty() && is_alone => BirthWait::NoSeedReached,
            _ if !seeds.is_empty() => BirthWait::SilentSeeds(seeds),
            0 if is_alone && self.needs_company => BirthWait::OwnSeeds,
            0 => return None,
            lacking => BirthWait::TooFew(lacking),
        })
    }

    const fn lacking(&self) -> usize {
        self.count.saturating_sub(self.met.len() + 1)
    }
}

fn listed(items: &[impl Display]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(", ")
}

fn silence(seeds: &[String]) -> String {
    if seeds.is_empty() {
        String::new()
    } else {
        format!(": these seeds have never answered: {}", listed(seeds))
    }
}

/// How [`Claim::JoinsOnly`] is published.
const NEVER: &str = "never";
/// As many voters as one decision can have.
const VOTERS_MAX: usize = 30;

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> NodeId {
        format!("n{number}").parse().unwrap()
    }

    /// What `own` knows if each node names those in `names`, and it reaches `side`.
    fn founding(own: usize, names: &[Vec<usize>], side: &[usize]) -> Founding {
        let alone = |own: usize| Founding {
            own: id(own),
            names: Vec::from_iter(names[own].iter().map(|node| Name::InBirth(id(*node)))),
            count: 0,
            needs_company: false,
            met: Vec::new(),
            proxies: BTreeSet::new(),
        };
        let others = side.iter().filter(|node| **node != own);
        let published = |node| Claim::parse(&alone(node).claim().to_string());
        Founding {
            met: others.map(|node| (id(*node), published(*node))).collect(),
            ..alone(own)
        }
    }

    fn numbers(mask: usize) -> Vec<usize> {
        (0..3).filter(|node| mask >> node & 1 == 1).collect()
    }

    #[test]
    fn a_group_begins_only_if_it_names_nobody_outside() {
        for lists in 0..1 << 9 {
            let names = [0, 3, 6].map(|shift| numbers(lists >> shift));
            for side in (1..8).map(numbers) {
                let mut named = side.iter().flat_map(|node| &names[*node]);
                let is_closed = named.all(|node| side.contains(node));
                let birth = founding(side[0], &names, &side).birth();
                let begins =
                    matches!(&birth, Birth::Met { voters, .. } if voters.len() == side.len());
                assert_eq!(begins, is_closed, "{names:?} {side:?} {birth:?}");
            }
        }
    }

    #[test]
    fn those_who_are_named_vote_however_many_have_met() {
        let names = vec![vec![77, 78]; 100];
        let birth = founding(0, &names, &Vec::from_iter(0..100)).birth();
        let Birth::Met { voters, leader } = birth else {
            panic!("{birth:?}");
        };
        assert_eq!((voters.len(), leader), (VOTERS_MAX, id(0)));
        assert!(voters.contains(&id(77).tag()) && voters.contains(&id(78).tag()));
    }

    #[test]
    fn a_named_proxy_is_struck_wherever_it_is_attached() {
        let names = vec![vec![0, 1, 2]; 2];
        let mut first = founding(0, &names, &[0, 1]);
        std::assert_matches!(first.birth(), Birth::Waits(BirthWait::Missing { .. }));
        let mut second = founding(1, &names, &[0, 1]);
        second.proxies.insert(id(2).tag());
        first.met[0].1 = Claim::parse(&second.claim().to_string());
        std::assert_matches!(first.birth(), Birth::Met { voters, .. } if voters.len() == 2);
    }
}
