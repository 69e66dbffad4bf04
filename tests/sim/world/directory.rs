//! What nodes publish about themselves, as gossip would deliver it: only from reachable nodes.

use std::sync::Arc;

use quorate::cluster::membership::{DigestSets, MemoryDirectory};
use quorate::model::NodeTag;

use crate::breakage::Breakage;
use crate::world::network::Network;

/// Restricts a directory to what the simulated network delivers.
pub(crate) fn over(directory: MemoryDirectory, own: NodeTag, network: &Network) -> MemoryDirectory {
    let (of_loads, of_digests) = (network.clone(), network.clone());
    directory.connected(
        move |peer| of_loads.is_connected(own, peer),
        move |digest_sets| received(digest_sets, own, &of_digests),
    )
}

fn received(mut digest_sets: DigestSets, own: NodeTag, network: &Network) -> DigestSets {
    let breakage = network.lock().breakage;
    let is_connected = |peer: NodeTag| network.is_connected(own, peer);
    match (breakage, digest_sets.remove(&own)) {
        (Some(Breakage::PurgeByAge), Some(own)) => {
            digest_sets
                .values_mut()
                .for_each(|digest_set| *digest_set = Arc::clone(&own));
        }
        (Some(Breakage::PurgeHomeAway), Some(own)) => {
            let away = digest_sets
                .iter_mut()
                .filter(|(peer, _)| !is_connected(**peer));
            away.for_each(|(_, digest_set)| *digest_set = Arc::clone(&own));
        }
        _ => digest_sets.retain(|peer, _| is_connected(*peer)),
    }
    digest_sets
}
