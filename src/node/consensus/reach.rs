//! Whether a majority of the home nodes of a key is reachable, and how recently the ring has
//! changed.
//!
//! A node that has just started, or was suspended for a while, sees no other nodes for a moment, so
//! updates wait for them. Once the ring has been unchanged for seconds, waiting does not help.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::{NodeTag, lock, majority};
use crate::node::context::NodeContext;
use crate::protocol::{Presence, QuorumNotMet, Standing};
use crate::ring::View;

/// When the ring, or the reachability of its members, last changed.
#[derive(Debug)]
pub(crate) struct LastChange(Arc<Mutex<Instant>>);

impl LastChange {
    /// Follows the ring for as long as the tasks of the node run, and notes which peers come back.
    pub(super) fn follow(node: &NodeContext) -> Self {
        let (clock, hedging) = (Arc::clone(&node.env.clock), Arc::clone(&node.hedging));
        let (mut view, mut known) = (node.view.clone(), Arc::clone(&node.view.borrow()));
        let at = Arc::new(Mutex::new(clock.monotonic()));
        let noted = Arc::clone(&at);
        node.env.tasks.spawn(async move {
            while view.changed().await.is_ok() {
                let now = clock.monotonic();
                *lock(&noted) = now;
                let before = std::mem::replace(&mut known, Arc::clone(&view.borrow()));
                for missed in before.members().iter().filter(|member| !member.reachable) {
                    if known
                        .member(missed.tag)
                        .is_some_and(|member| member.reachable)
                    {
                        hedging.on_back(missed.tag, now);
                    }
                }
            }
        });
        Self(at)
    }

    /// Whether the change was so recent that another one may follow in a moment.
    pub(super) fn is_recent(&self, now: Instant) -> bool {
        // std Mutex: never held across an await.
        let at = *lock(&self.0);
        now < at + RECENT
    }
}

/// How many homes of a key a node can reach, itself included, and how many are a majority.
pub(super) fn reach(view: &View, key_hash: u64, self_tag: NodeTag) -> QuorumNotMet {
    let partition = view.params().partitions.of(key_hash);
    let (homes, others) = (view.homes(partition), view.others(partition));
    let presence = Presence::of(homes, others, |home| {
        Standing::of(home == self_tag || view.is_reachable(home), || true)
    });
    let size = if view.continues() {
        view.params().n.into()
    } else {
        homes.len().max(others.map_or(0, <[_]>::len))
    };
    QuorumNotMet {
        need: view.needed(votes_needed(size)),
        got: presence.answering(),
        refusal: None,
    }
}

/// Whether another home comes before this node when nodes choose which one applies the updates of a key.
pub(super) fn is_preferred_elsewhere(node: &NodeContext, key_hash: u64) -> bool {
    let view = Arc::clone(&node.view.borrow());
    let now = node.env.clock.monotonic();
    let silent = node.hedging.silent(now);
    let homes = view.homes(view.params().partitions.of(key_hash)).iter();
    let mut before = homes.take_while(|home| **home != node.self_tag);
    before.any(|&home| may_propose(node, &view, home) && !silent.contains(&home))
}

/// Whether this node would send updates to a home.
///
/// Nodes learn from gossip that a home stops or is back, but some hundred milliseconds apart. Two homes would
/// propose meanwhile, and preempt each other. So a home refuses updates at these times, and all nodes learn it at once.
pub(super) fn may_propose(node: &NodeContext, view: &View, home: NodeTag) -> bool {
    home == node.self_tag || view.member(home).is_some_and(|member| member.reachable)
}

fn votes_needed(homes: usize) -> u8 {
    // At most REPLICAS_MAX = 16 of them.
    u8::try_from(majority(homes)).unwrap_or(u8::MAX)
}

/// After a start or a pause, a node is seen by all others well within this time.
const RECENT: Duration = Duration::from_secs(5);
