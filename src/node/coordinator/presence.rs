//! What a coordinator knows about the homes of a key, from gossip and from its own requests.

use super::{Inner, Request};
use crate::model::NodeTag;
use crate::node::replica::Voting;
use crate::protocol::{Presence, Standing};
use crate::ring::View;

/// Which nodes answer for the key of a request: those that are reachable and have not timed out.
pub(super) fn presence(shared: &Inner, view: &View, request: &Request) -> Presence {
    let node = &shared.node;
    let partition = node.hashed(view, &request.key).partition;
    let now = node.env.clock.now();
    let answers = |peer: NodeTag| {
        peer == node.self_tag
            || (view.is_reachable(peer)
                && !node.hedging.is_absent(peer, now.monotonic, node.timeout))
    };
    let votes = |home: NodeTag| {
        if home != node.self_tag {
            return !node.hedging.is_syncing(home, now.monotonic);
        }
        let is_other = view.is_other(partition, home);
        node.replica()
            .is_some_and(|replica| replica.votes(partition, Voting { now, is_other }))
    };
    let homes = Presence::of(view.homes(partition), view.others(partition), |home| {
        Standing::of(answers(home), || votes(home))
    });
    if request.is_sloppy {
        homes.with_stand_ins(view.stand_ins(partition).filter(|peer| answers(*peer)))
    } else {
        homes
    }
}
