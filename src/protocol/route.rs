//! The ways that a request can take through a node, and the choice among them.

use quorate_core::model::Level;

/// One way to carry out a request. A route gives the request its outcome, or names the next route.
///
/// [`Route::choose`] picks the first row that fits:
///
/// | route | for | what happens | may continue with |
/// | --- | --- | --- | --- |
/// | `Group` | a pipeline whose order would cost many round trips | its requests become one transaction | their own routes |
/// | `Fused` | mixed requests of a pipeline on one key | they become one update | their own routes |
/// | `Shared` | a read that repeats an earlier one of its pipeline | it takes the outcome of that one | its own route |
/// | `Publish` | a message | it goes to the subscribers of all nodes | |
/// | `Transaction` | commands on several keys | the keys are pinned or locked, and changed together | |
/// | `Merge` | a mergeable value | the states of the homes are merged, and a delta is sent back | |
/// | `SingleNode` | any other request on a node that is alone | it runs on the store at once | any route below |
/// | `Update` | an atomic update | the homes decide it by consensus | `Transaction`, for a script |
/// | `Lease` | a read at level `quorum` or `one` | this node answers under a lease or a standing grant | `Quorum` |
/// | `AsUpdate` | a delete, a change of expiry, or a write to a contended key | as `Update`, and homes that are down get hints | `StandIns`, `WriteBack`, or `Quorum` if the key is unknown |
/// | `Quorum` | any other read or write | it is sent to the homes once; a final answer of the nearest one ends a read | `AsUpdate`, `Shared` |
///
/// Two routes are never the first:
///
/// | route | for | what happens | may continue with |
/// | --- | --- | --- | --- |
/// | `StandIns` | a sloppy request that no majority of the homes can decide | the newest version wins, and stand-ins count | `Update` |
/// | `WriteBack` | a decided write that more homes must hold | its record goes to all homes, or their stand-ins | |
///
/// A write that a later write of its pipeline has replaced takes `Shared` too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the table describes the variants")]
pub enum Route {
    Group,
    Fused,
    Shared,
    Publish,
    Transaction,
    Merge,
    SingleNode,
    Update,
    Lease,
    AsUpdate,
    Quorum,
    StandIns,
    WriteBack,
}

/// What a request does, as far as its route depends on that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// A read that a lease can answer.
    Read,
    /// A read that only the homes can answer.
    HomeRead,
    /// A write of a whole value.
    Write,
    /// A write of a short value to a key that other nodes keep updating. If it was sent once, it would only collide.
    ContendedWrite,
    /// A delete or a change of expiry, whose reply depends on the present value.
    DependentWrite,
    /// An atomic update.
    Update,
    /// Commands on several keys that are executed together.
    Transaction,
    /// A message for subscribers.
    Publish,
}

/// How the order of its pipeline has joined a request with others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Combination {
    /// The request runs by itself.
    #[default]
    Single,
    /// The request repeats an earlier read.
    Repeated,
    /// The request is combined with the others on its key.
    WithItsKey,
    /// The request is combined with requests on other keys.
    WithOtherKeys,
}

/// What the route of a request depends on.
#[derive(Debug, Clone, Copy)]
pub struct RouteFacts {
    /// What the request does.
    pub kind: RequestKind,
    /// The request's level of consistency.
    pub level: Level,
    /// The request's place in its pipeline.
    pub combination: Combination,
    /// Whether the value of the key is mergeable.
    pub is_mergeable: bool,
    /// Whether this node is alone in its ring, and no earlier request of the client waits.
    pub is_alone: bool,
    /// Whether this node takes leases, and has not yet looked for one in vain.
    pub may_have_lease: bool,
}

impl Route {
    /// All routes, in the order of their numbers.
    pub const ALL: [Self; 13] = [
        Self::Group,
        Self::Fused,
        Self::Shared,
        Self::Publish,
        Self::Transaction,
        Self::Merge,
        Self::SingleNode,
        Self::Update,
        Self::Lease,
        Self::AsUpdate,
        Self::Quorum,
        Self::StandIns,
        Self::WriteBack,
    ];

    /// The first route of a request. `needs_majority` says whether a write at its level needs a majority of its homes in the
    /// present view of the ring. Only then does it have a place in the order of the key's updates.
    #[inline]
    pub fn choose(facts: RouteFacts, needs_majority: impl FnOnce() -> bool) -> Self {
        use RequestKind::{ContendedWrite, DependentWrite, HomeRead, Read, Write};
        match facts.combination {
            Combination::WithOtherKeys => return Self::Group,
            Combination::WithItsKey => return Self::Fused,
            Combination::Repeated => return Self::Shared,
            Combination::Single => {}
        }
        // A write at `local_quorum` need not reach any home that has granted a lease on its key.
        let takes_leases = matches!(facts.level, Level::Quorum | Level::One);
        match facts.kind {
            RequestKind::Publish => Self::Publish,
            RequestKind::Transaction => Self::Transaction,
            _ if facts.is_mergeable => Self::Merge,
            _ if facts.is_alone => Self::SingleNode,
            RequestKind::Update => Self::Update,

            Read if facts.may_have_lease && takes_leases => Self::Lease,
            ContendedWrite | DependentWrite => {
                if needs_majority() {
                    Self::AsUpdate
                } else {
                    Self::Quorum
                }
            }
            Read | HomeRead | Write => Self::Quorum,
        }
    }

    /// The name of the route in metrics and in the slow log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::Fused => "fused",
            Self::Shared => "shared",
            Self::Publish => "publish",
            Self::Transaction => "transaction",
            Self::Merge => "merge",
            Self::SingleNode => "single_node",
            Self::Update => "update",
            Self::Lease => "lease",
            Self::AsUpdate => "as_update",
            Self::Quorum => "quorum",
            Self::StandIns => "stand_ins",
            Self::WriteBack => "write_back",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RequestKind::{ContendedWrite, DependentWrite, HomeRead, Read, Update, Write};
    use super::*;

    const USUAL: RouteFacts = RouteFacts {
        kind: Read,
        level: Level::Quorum,
        combination: Combination::Single,
        is_mergeable: false,
        is_alone: false,
        may_have_lease: true,
    };

    #[test]
    fn the_kind_and_the_level_choose_the_route_in_a_ring() {
        for (kind, level, needs_majority, route) in [
            (Read, Level::Quorum, true, Route::Lease),
            (Read, Level::One, false, Route::Lease),
            (Read, Level::LocalQuorum, true, Route::Quorum),
            (Read, Level::All, true, Route::Quorum),
            (Read, Level::Linearizable, true, Route::Quorum),
            (HomeRead, Level::Quorum, true, Route::Quorum),
            (Write, Level::Quorum, true, Route::Quorum),
            (Write, Level::Linearizable, true, Route::Quorum),
            (ContendedWrite, Level::Quorum, true, Route::AsUpdate),
            (ContendedWrite, Level::One, false, Route::Quorum),
            (DependentWrite, Level::All, true, Route::AsUpdate),
            (DependentWrite, Level::One, false, Route::Quorum),
            (DependentWrite, Level::Linearizable, true, Route::AsUpdate),
            (Update, Level::One, false, Route::Update),
        ] {
            let facts = RouteFacts {
                kind,
                level,
                ..USUAL
            };
            assert_eq!(Route::choose(facts, || needs_majority), route, "{facts:?}");
        }
    }

    #[test]
    fn an_earlier_row_of_the_table_wins() {
        let mut facts = RouteFacts {
            may_have_lease: false,
            ..USUAL
        };
        let choose = |facts| Route::choose(facts, || unreachable!("a read needs no view"));
        assert_eq!(choose(facts), Route::Quorum);
        facts.is_alone = true;
        assert_eq!(choose(facts), Route::SingleNode);
        facts.is_mergeable = true;
        assert_eq!(choose(facts), Route::Merge);
        facts.kind = RequestKind::Transaction;
        assert_eq!(choose(facts), Route::Transaction);
        facts.combination = Combination::WithOtherKeys;
        assert_eq!(choose(facts), Route::Group);
    }

    #[test]
    fn all_routes_are_listed_by_their_numbers() {
        assert!(
            Route::ALL
                .iter()
                .enumerate()
                .all(|(number, route)| *route as usize == number)
        );
        assert_eq!(Route::ALL.len(), Route::WriteBack as usize + 1);
    }
}
