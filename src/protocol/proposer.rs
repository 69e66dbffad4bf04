//! Who proposes an update. Safety depends on none of this: any node may do it at any time.

use crate::{Contact, Liveness, Precedence, TimePoint, UpdateOp};
use quorate_core::model::{NodeTag, PartitionId};

/// Who is asked to propose the updates of a key.
///
/// [`ProposerChoice::choose`] picks the first row that fits:
///
/// | choice | for | why | if that node fails |
/// | --- | --- | --- | --- |
/// | `Runner` | a key that a term holds, if the update can be part of a transaction | the term need not end for it | any row below |
/// | `OwnOnly` | updates that another node could not read, or whose replies it would not know | | nobody else is asked |
/// | `FirstHome` | a key that other nodes update too, or a large value | two proposers would preempt each other, and differences must reach each home in their order | the next home |
/// | `NearHome` | a node that is no home, but has one in its zone | that home needs one round trip to other zones, and this node two | `Own` |
/// | `Own` | any other update | no message is spent on forwarding, and the updates of many keys share their frames | the homes in their order |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table describes the variants")]
pub enum ProposerChoice {
    Runner,
    OwnOnly,
    FirstHome,
    NearHome(NodeTag),
    Own,
}

/// What the choice of a proposer depends on. By default: a short value that no other node uses.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub struct ProposerFacts {
    /// Whether a term probably holds the key, and the update can be part of a transaction.
    pub can_join_term: bool,
    /// Whether only this node can apply the updates and reply to them.
    pub is_bound: bool,
    /// Whether this node has met another proposer on the key: see [`BusyKeys`](crate::BusyKeys).
    pub has_rival: bool,
    /// Whether the value is so large that homes get only its differences.
    pub is_large: bool,
    /// The home in this node's zone, if there is one and it may be asked.
    pub near_home: Option<NodeTag>,
}

/// How far the search for a proposer has come.
#[derive(Debug, Clone, Copy)]
pub struct ProposerSearch<'a> {
    /// The partition of the key.
    pub partition: PartitionId,
    /// The nodes that have failed.
    pub tried: &'a [NodeTag],
    /// Whether this node proposes for others. If not, they avoid it, and so does it.
    pub is_willing: bool,
    /// Whether this node expects the votes of a majority of the homes.
    pub has_voters: bool,
    /// Whether more than half of the time is left.
    pub is_early: bool,
}

impl ProposerChoice {
    /// The first row of the table that fits.
    #[inline]
    #[must_use]
    pub const fn choose(facts: ProposerFacts) -> Self {
        match facts {
            ProposerFacts {
                can_join_term: true,
                ..
            } => Self::Runner,
            ProposerFacts { is_bound: true, .. } => Self::OwnOnly,
            ProposerFacts {
                has_rival: true, ..
            }
            | ProposerFacts { is_large: true, .. } => Self::FirstHome,
            ProposerFacts {
                near_home: Some(home),
                ..
            } => Self::NearHome(home),
            ProposerFacts { .. } => Self::Own,
        }
    }

    /// The node that this choice names next. `None`: all have been tried.
    ///
    /// # Panics
    /// For `Runner`: such an update has become a transaction, and needs no proposer.
    pub fn node<T: TimePoint>(
        self,
        liveness: &Liveness<'_, T>,
        search: ProposerSearch<'_>,
    ) -> Option<NodeTag> {
        let own = (!search.tried.contains(&liveness.own)).then_some(liveness.own);
        let precedence = match self {
            Self::Runner => unreachable!("the runner gets the update as a transaction"),
            Self::OwnOnly => return own,
            Self::NearHome(home) => {
                assert!(search.tried.is_empty() && home != liveness.own);
                return Some(home);
            }
            Self::Own => Precedence::First,
            Self::FirstHome if search.is_willing => Precedence::InOrder,
            Self::FirstHome => Precedence::Avoided,
        };
        let home = liveness.proposer(search.partition, search.tried, precedence);
        assert!(home.is_none_or(|home| !search.tried.contains(&home)));
        if search.has_voters {
            return home;
        }
        // Another home may reach more voters. But unless its reply comes in time, nobody knows that nothing was changed.
        home.filter(|home| search.is_early && liveness.contact(*home) >= Contact::Late)
            .or(own)
    }
}

/// For whom a node proposes.
#[derive(Debug, Clone, Copy)]
pub struct ProposerRole {
    /// Whether the updates are those of the node's own clients.
    pub is_for_own_clients: bool,
    /// Whether the node is a home of the key.
    pub is_home: bool,
}

impl ProposerRole {
    /// Whether a proposer whose round has failed leaves the updates to another home: it has met a rival, and is not the first
    /// home. Or too few homes answer: then the coordinator must learn in time that nothing was changed.
    pub fn gives_up<T: TimePoint>(
        self,
        op: &UpdateOp,
        liveness: &Liveness<'_, T>,
        partition: PartitionId,
    ) -> bool {
        if op.is_unanswered() {
            !(self.is_for_own_clients && self.is_home)
        } else if op.is_preempted() {
            self.is_for_own_clients
                && op.with_unrecorded_replies().next().is_none()
                && liveness.is_preceded(partition)
        } else {
            op.may_pass_next_round() && liveness.is_shut_out()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Contacts;
    use quorate_core::ring::{Member, Partitions, RingParams, View};

    #[test]
    fn each_row_comes_before_those_below_it() {
        let mut facts = ProposerFacts::default();
        assert_eq!(ProposerChoice::choose(facts), ProposerChoice::Own);
        facts.near_home = Some(NodeTag(1));
        assert_eq!(
            ProposerChoice::choose(facts),
            ProposerChoice::NearHome(NodeTag(1))
        );
        let large = ProposerFacts {
            is_large: true,
            ..facts
        };
        assert_eq!(ProposerChoice::choose(large), ProposerChoice::FirstHome);
        facts.has_rival = true;
        assert_eq!(ProposerChoice::choose(facts), ProposerChoice::FirstHome);
        facts.is_bound = true;
        assert_eq!(ProposerChoice::choose(facts), ProposerChoice::OwnOnly);
        facts.can_join_term = true;
        assert_eq!(ProposerChoice::choose(facts), ProposerChoice::Runner);
    }

    #[test]
    fn each_choice_names_the_homes_in_its_own_order() {
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(1).unwrap(),
            n: 3,
        };
        let members = ["a", "b", "c"].map(|name| Member::new(name.parse().unwrap()));
        let view = View::new(params, members.to_vec());
        let partition = PartitionId(0);
        let [first, own, last] = view.homes(partition).try_into().unwrap();
        let liveness = Liveness {
            own,
            view: &view,
            contacts: &Contacts::default(),
            timeout: Duration::from_secs(1),
            now: Duration::from_secs(60),
        };
        let order = |choice: ProposerChoice, is_willing, has_voters| {
            let mut tried = Vec::new();
            loop {
                let search = ProposerSearch {
                    partition,
                    tried: &tried,
                    is_willing,
                    has_voters,
                    is_early: false,
                };
                let Some(node) = choice.node(&liveness, search) else {
                    return tried;
                };
                tried.push(node);
            }
        };
        assert_eq!(order(ProposerChoice::Own, true, true), [own, first, last]);
        assert_eq!(order(ProposerChoice::OwnOnly, true, true), [own]);
        assert_eq!(
            order(ProposerChoice::FirstHome, true, true),
            [first, own, last]
        );
        assert_eq!(
            order(ProposerChoice::FirstHome, false, true),
            [first, last, own]
        );
        assert_eq!(order(ProposerChoice::FirstHome, true, false), [own]);
    }
}
