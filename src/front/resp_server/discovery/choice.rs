//! Chooses the primary of a client. Pure.
//!
//! The choice depends only on the client's address and on the nodes that serve, so all Sentinels make the same one. It is the
//! node on the client's host, or else a member by rendezvous hashing: the loss of a node moves only its own clients.

use std::cmp::Reverse;
use std::net::IpAddr;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::other_nodes::OfferedNode;
use quorate_cluster::membership::ListedServer;

/// The address from which the Sentinels of other hosts see a client that has connected from `peer` to the node `own`.
pub(super) fn host_of(peer: IpAddr, own: &ListedServer) -> IpAddr {
    let peer = peer.to_canonical();
    let of_node = announced_ip(own).or(own.machine);
    of_node
        .filter(|of_node| peer.is_loopback() && !of_node.is_loopback())
        .unwrap_or(peer)
}

/// Orders nodes for the clients of a host: their primary comes first.
pub(super) fn rank(nodes: &mut [&OfferedNode], host: IpAddr) {
    let name = host.to_string();
    nodes.sort_by_cached_key(|(node, server)| {
        Reverse((
            announced_ip(server) == Some(host),
            is_on(server, host),
            // Proxies come and go with their applications.
            !server.is_proxy,
            xxh3_64_with_seed(name.as_bytes(), node.0),
        ))
    });
}

/// Whether a node runs on this host.
pub(super) fn is_on(server: &ListedServer, host: IpAddr) -> bool {
    let machine = server.machine.map(|ip| ip.to_canonical());
    [announced_ip(server), machine].contains(&Some(host))
}

pub(super) fn announced_ip(server: &ListedServer) -> Option<IpAddr> {
    let (host, _port) = &server.addresses.resp;
    host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::super::other_nodes::tests::server;
    use super::*;

    fn primary(nodes: &[OfferedNode], host: IpAddr) -> u64 {
        let mut nodes = Vec::from_iter(nodes);
        rank(&mut nodes, host);
        nodes[0].0.0
    }

    #[test]
    fn a_client_gets_the_node_on_its_host() {
        let mut nodes =
            Vec::from_iter((1..=5).map(|node| server(node, &format!("10.0.0.{node}"), true)));
        nodes[1].1.is_proxy = true;
        "cache-3.example".clone_into(&mut nodes[2].1.addresses.resp.0);
        nodes[2].1.machine = Some([10, 0, 0, 3].into());
        for (node, own) in &nodes {
            let host = IpAddr::from([10, 0, 0, u8::try_from(node.0).unwrap()]);
            assert_eq!(primary(&nodes, host), node.0);
            assert_eq!(host_of([127, 0, 0, 1].into(), own), host);
            assert_eq!(
                host_of("::ffff:10.9.9.9".parse().unwrap(), own),
                IpAddr::from([10, 9, 9, 9])
            );
        }
    }

    #[test]
    fn other_clients_spread_over_the_members_and_move_only_with_their_own() {
        let mut nodes = Vec::from_iter((1..=5).map(|node| server(node, "host", true)));
        nodes[0].1.is_proxy = true;
        let mut clients = [0; 6];
        for last in 0..=255 {
            let host = [10, 1, 0, last].into();
            let before = primary(&nodes, host);
            clients[usize::try_from(before).unwrap()] += 1;
            assert!(before == 5 || primary(&nodes[..4], host) == before);
        }
        assert!(
            clients[1] == 0 && clients[2..].iter().all(|count| *count > 40),
            "{clients:?}"
        );
    }
}
