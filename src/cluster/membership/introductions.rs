//! Paces the first connections to new nodes. Pure.
//!
//! If many nodes that start together all dialled each other at once, their handshakes would time out and begin again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::NodeId;

/// Which nodes may be dialled.
#[derive(Debug, Default)]
pub(super) struct Introductions {
    /// The nodes that need no introduction: those in the stored table, and those that have been connected.
    pub(super) known: BTreeSet<NodeId>,
    /// Since when each of the others has been dialled.
    begun: BTreeMap<NodeId, Instant>,
}

impl Introductions {
    /// Removes the nodes that have to wait. Returns whether there are any.
    pub(super) fn pace(
        &mut self,
        own: &NodeId,
        meet: &mut Vec<(NodeId, SocketAddr)>,
        now: Instant,
    ) -> bool {
        let wanted: BTreeSet<_> = meet.iter().map(|(id, _)| id).collect();
        self.begun.retain(|id, _| wanted.contains(id));
        // With a long queue, a slow handshake is more likely than a dead node.
        let patience = HANDSHAKE_USUAL * if wanted.len() > 4 * AT_ONCE { 4 } else { 1 };
        let mut running = self
            .begun
            .values()
            .filter(|at| now < **at + patience)
            .count();
        // Each node begins with the names after its own, so that two seldom dial each other.
        meet.sort_by(|(a, _), (b, _)| (a < own, a).cmp(&(b < own, b)));
        let before = meet.len();
        meet.retain(|(id, _)| {
            if self.known.contains(id) || self.begun.contains_key(id) {
                return true;
            }
            running += 1;
            running <= AT_ONCE && self.begun.insert(id.clone(), now).is_none()
        });
        meet.len() < before
    }
}

/// With 100 nodes on one machine, 300 handshakes of a few milliseconds each are in progress.
const AT_ONCE: usize = 3;
/// After this time a node is probably down, and must not hold up the others.
const HANDSHAKE_USUAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn new_nodes_take_turns_and_known_ones_do_not_wait() {
        let id = |name: char| name.to_string().parse::<NodeId>().unwrap();
        let mut introductions = Introductions::default();
        let start = SystemClock.monotonic();
        introductions.known.insert(id('c'));
        let mut dialled = |wanted: &str, now| {
            let mut meet = wanted
                .chars()
                .map(|name| (id(name), ([127, 0, 0, 1], 1).into()))
                .collect();
            introductions.pace(&id('d'), &mut meet, now);
            meet.iter().map(|(id, _)| id.as_str()).collect::<String>()
        };
        assert_eq!(dialled("abcefgh", start), "efgc");
        assert_eq!(dialled("abcfgh", start), "fghc");
        assert_eq!(dialled("abcfgh", start + HANDSHAKE_USUAL), "fghabc");
    }
}
