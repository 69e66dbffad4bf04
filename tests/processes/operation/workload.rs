//! One certificate for all nodes whose names have a prefix.

use std::fs;

use quorate::{Certificates, Client};
use support::setup::certs;
use support::{Clients, Cluster, LOAD_TIMEOUT, PATIENCE, eventually, signal};

/// Makes a running node use the files of the prefix `node-`, and the revocation list.
fn share(cluster: &Cluster, node: usize) {
    let config = &cluster.nodes[node].config;
    let text = fs::read_to_string(config).unwrap();
    let text = text.replace(&format!("certs/node-{node}."), "certs/node-.");
    let list = cluster.certs().join("ca.crl");
    fs::write(config, format!("{text}crl_file = \"{}\"\n", list.display())).unwrap();
    signal(cluster.nodes[node].pid, "-HUP");
}

fn await_reloads(cluster: &Cluster, count: u64) {
    eventually("all connections use the new files", PATIENCE, || {
        (0..3).all(|node| {
            cluster.metric(node, "quorate_certificate_reloads_total") >= Some(count)
                && cluster.metric(node, "quorate_peer_connections_outdated") == Some(0)
        })
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_shared_certificate_is_adopted_renewed_and_revoked() {
    let cluster = Cluster::start_for_load(3, &[LOAD_TIMEOUT]);
    let dir = cluster.certs();
    certs(&dir, &["issue", "--node-prefix", "node-"]);
    certs(&dir, &["revoke"]);
    assert!(certs(&dir, &["show", "--json"]).contains("\"node-*\""));
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
    let clients = Clients::start(&addresses, 3);
    (0..3).for_each(|node| share(&cluster, node));
    await_reloads(&cluster, 1);
    certs(&dir, &["issue", "--node-prefix", "node-", "--force"]);
    await_reloads(&cluster, 2);
    clients.go_on(200);
    assert_eq!(clients.finish().1, Vec::<String>::new());

    // A native client tells the nodes apart, or it would have no quorum.
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let builder = Client::builder(Certificates::read(&dir, "client").unwrap());
        let client = builder.seed(&cluster.nodes[0].quic).connect().await;
        client.unwrap().set("key", "value").await.unwrap();
    });

    // Node 0 gets a certificate of its own again, and then refuses all holders of the shared one.
    let config = &cluster.nodes[0].config;
    let text = fs::read_to_string(config).unwrap();
    fs::write(config, text.replace("certs/node-.", "certs/node-0.")).unwrap();
    signal(cluster.nodes[0].pid, "-HUP");
    let revoked = certs(&dir, &["revoke", "--node-prefix", "node-"]);
    assert!(revoked.contains("is still valid"), "{revoked}");
    eventually("its holders are refused", PATIENCE, || {
        let refusal = "quorate://dev/node/node-* is refused: it has been revoked";
        cluster.reachable(0) == [true, false, false] && cluster.log(0).contains(refusal)
    });
    eventually("they refuse each other too", PATIENCE, || {
        cluster.reachable(1) == [false, true, false]
    });
    assert!(cluster.doctor(1).0.contains("cannot be used"));
    certs(&dir, &["issue", "--node-prefix", "node-", "--force"]);
    eventually("they are back", PATIENCE, || cluster.settled());
}
