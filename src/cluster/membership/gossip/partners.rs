//! With whom a node gossips. Pure: randomness and time are arguments.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use xxhash_rust::xxh3::xxh3_64;

use quorate_core::model::NodeTag;
use quorate_env::SeededRng;

/// The nodes that this one may begin an exchange with.
#[derive(Debug, Default)]
pub(crate) struct Partners {
    /// The nodes that are alive and connected.
    pub(crate) live: BTreeMap<NodeTag, SocketAddr>,
    /// Seeds and nodes that are not known to be alive.
    pub(crate) unproven: Vec<SocketAddr>,
    /// The live nodes, in order, this one included.
    members: Vec<NodeTag>,
}

impl Partners {
    pub(crate) fn new(
        own: NodeTag,
        live: BTreeMap<NodeTag, SocketAddr>,
        unproven: Vec<SocketAddr>,
    ) -> Self {
        let mut members: Vec<_> = live.keys().copied().chain([own]).collect();
        members.sort_unstable();
        Self {
            live,
            unproven,
            members,
        }
    }

    /// The one partner of a node in a quiet round. All members go the same distance along their list in the round of this
    /// number, so each of them is contacted once.
    pub(crate) fn quiet_partner(&self, own: NodeTag, round: u64) -> Option<NodeTag> {
        let place = self.members.binary_search(&own).ok()?;
        let distance = 1 + below(xxh3_64(&round.to_le_bytes()), self.members.len() - 1)?;
        Some(self.members[(place + distance) % self.members.len()])
    }
}

/// Up to `count` different items, at random.
pub(crate) fn sample<T>(mut items: Vec<T>, count: usize, rng: &SeededRng) -> Vec<T> {
    let draw = || Some(items.swap_remove(below(rng.next_u64(), items.len())?));
    std::iter::from_fn(draw).take(count).collect()
}

fn below(number: u64, bound: usize) -> Option<usize> {
    usize::try_from(number.checked_rem(bound as u64)?).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn partners(own: u64, live: std::ops::Range<u64>) -> Partners {
        let others = live.filter(|tag| *tag != own);
        let live = others.map(|tag| (NodeTag(tag), ([127, 0, 0, 1], 1).into()));
        Partners::new(NodeTag(own), live.collect(), Vec::new())
    }

    #[test]
    fn each_member_is_contacted_by_another_in_each_quiet_round() {
        for round in 0..50 {
            let partner = |own| {
                partners(own, 0..10)
                    .quiet_partner(NodeTag(own), round)
                    .unwrap()
                    .0
            };
            assert!((0..10).all(|own| partner(own) != own));
            assert_eq!((0..10).map(partner).collect::<BTreeSet<_>>().len(), 10);
        }
    }
}
