//! Whether the homes of a key can decide a write, as far as this node knows.

use super::{Inner, Request};
use crate::model::{NodeTag, majority};
use crate::node::replica::Voting;
use crate::protocol::{QuorumNotMet, other_side_counts};
use crate::ring::View;

/// Which nodes answer for a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Presence {
    majority: usize,
    /// Homes that are reachable and have not timed out. While the homes change, on the side with fewer of them.
    answering: usize,
    /// Those of them that are not known to be syncing.
    voting: usize,
    /// Nodes that can replace the others.
    stand_ins: usize,
}

impl Presence {
    pub(super) fn of(shared: &Inner, view: &View, request: &Request) -> Self {
        let (partition, now) = (
            shared.node.hashed(view, &request.key).partition,
            shared.node.env.clock.now(),
        );
        let answers = |node: &NodeTag| {
            *node == shared.node.self_tag
                || (view.member(*node).is_some_and(|member| member.reachable)
                    && !shared
                        .node
                        .hedging
                        .is_absent(*node, now.monotonic, shared.node.timeout))
        };
        let votes = |node: &NodeTag| {
            if *node != shared.node.self_tag {
                return answers(node) && !shared.node.hedging.is_syncing(*node, now.monotonic);
            }
            let is_other = view.is_other(partition, *node);
            shared
                .node
                .replica()
                .is_some_and(|replica| replica.votes(partition, Voting { now, is_other }))
        };
        let homes = view.homes(partition);
        let fewest = |is_so: &dyn Fn(&NodeTag) -> bool| {
            let sides = [homes].into_iter().chain(view.others(partition));
            sides
                .map(|side| {
                    let got = u8::try_from(side.iter().filter(|home| is_so(home)).count())
                        .unwrap_or(u8::MAX);
                    usize::from(other_side_counts(got, side.len(), homes.len()))
                })
                .min()
                .unwrap_or(0)
        };
        let answering = fewest(&answers);
        let wanted = if request.is_sloppy {
            homes.len() - answering
        } else {
            0
        };
        Self {
            majority: majority(homes.len()),
            answering,
            voting: fewest(&votes),
            stand_ins: view
                .stand_ins(partition)
                .filter(answers)
                .take(wanted)
                .count(),
        }
    }

    /// The quorum that an update has missed.
    pub(super) fn shortfall(self) -> QuorumNotMet {
        let narrow = |count| u8::try_from(count).unwrap_or(u8::MAX);
        QuorumNotMet {
            need: narrow(self.majority),
            got: narrow(self.voting.min(self.majority - 1)),
            refusal: None,
        }
    }

    pub(super) const fn has_voters(self) -> bool {
        self.voting >= self.majority
    }

    /// Whether a quorum is possible if stand-ins and syncing homes count.
    pub(super) const fn has_sloppy_quorum(self) -> bool {
        self.answering + self.stand_ins >= self.majority
    }

    /// Whether there is a quorum only with stand-ins.
    pub(super) const fn needs_stand_ins(self) -> bool {
        self.answering < self.majority && self.has_sloppy_quorum()
    }

    /// Whether a home is down for which a stand-in can store a hint.
    pub(super) const fn takes_hints(self) -> bool {
        self.stand_ins > 0
    }
}
