//! What operators see of proxies that are refused or gone, and the commands that name one.

use std::fs;

use support::{Cluster, FEW_PARTITIONS, PATIENCE, eventually, http_get, quorate, signal};

const PROXY: usize = 3;

fn with_proxy() -> Cluster {
    Cluster::start_dev(4, &["--nodes=3", "--proxies=1"], &[FEW_PARTITIONS])
}

#[track_caller]
fn assert_refused(cluster: &Cluster, node: usize, reason: &str) {
    let mut health = String::new();
    eventually("it is refused", PATIENCE, || {
        health = cluster.ask(node, &["health", "--ready"]).0;
        health.contains("not ready: the members refuse this node") && health.contains(reason)
    });
    assert_eq!(cluster.metric(node, "quorate_ready"), Some(0));
    let (text, is_well) = cluster.doctor(node);
    assert!(!is_well && text.contains("refuse this node"), "{text}");
}

#[test]
#[ignore = "slow: real processes"]
fn a_proxy_whose_certificate_is_revoked_is_not_ready_and_says_why() {
    let mut cluster = with_proxy();
    let certs = cluster.certs();
    let certificate = certs.join("node-3.pem");
    let revoke = [
        "certs",
        "revoke",
        certificate.to_str().unwrap(),
        "--dir",
        certs.to_str().unwrap(),
    ];
    assert!(quorate(&revoke).status.success());
    for member in &cluster.nodes[..PROXY] {
        let text = fs::read_to_string(&member.config).unwrap();
        let list = certs.join("ca.crl");
        fs::write(
            &member.config,
            format!("{text}crl_file = \"{}\"\n", list.display()),
        )
        .unwrap();
        signal(member.pid, "-HUP");
    }
    assert_refused(&cluster, PROXY, "revoked");
    eventually("it shows the members as down", PATIENCE, || {
        cluster.reachable(PROXY) == [false, false, false, true]
    });
    cluster.kill(PROXY);
    cluster.restart(PROXY);
    assert_refused(&cluster, PROXY, "revoked");
    assert!(
        !http_get(&cluster.nodes[PROXY].http, "/joinedz")
            .unwrap()
            .contains("200 OK")
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_proxy_with_the_name_of_another_is_not_ready_and_says_why() {
    let mut cluster = with_proxy();
    let certs = cluster.certs();
    let files = ["pem", "key"].map(|ending| certs.join(format!("node-3.{ending}")));
    let [certificate, key] = files.each_ref().map(|file| file.to_str().unwrap());
    cluster.join_with(
        1,
        &[
            ("QUORATE_ROLE", "proxy"),
            ("QUORATE_NODE", "node-3"),
            ("QUORATE_CERT_FILE", certificate),
            ("QUORATE_KEY_FILE", key),
        ],
    );
    assert_refused(&cluster, 4, "another name");
    assert!(cluster.ask(PROXY, &["health", "--ready"]).1);
}

#[test]
#[ignore = "slow: real processes"]
fn commands_and_metrics_know_a_proxy_while_it_runs_and_after_it_has_gone() {
    let mut cluster = with_proxy();
    let reachable = |cluster: &Cluster, member| {
        cluster.metric(member, "quorate_peer_reachable{peer=\"node-3\"}")
    };
    let assert_nothing_to_do = |cluster: &Cluster| {
        for (line, part) in [
            ("ring plan --leave node-3", "nothing needs doing"),
            ("hints replay node-3", "no hints"),
            ("hints drop node-3 --yes", "no hints"),
            ("repair run --peer node-3", "nothing needs doing"),
            ("ring remove node-3", "nothing needs doing"),
            ("ring remove --force node-3", "nothing needs doing"),
        ] {
            let (text, is_done) = cluster.ask(0, &Vec::from_iter(line.split(' ')));
            assert!(is_done && text.contains(part), "{line}: {text}");
        }
    };
    assert_eq!(reachable(&cluster, 0), Some(1));
    let metrics = http_get(&cluster.nodes[0].http, "/metrics").unwrap();
    assert!(metrics.contains("quorate_peer_clock_offset_seconds{peer=\"node-3\"}"));
    assert_nothing_to_do(&cluster);

    cluster.kill(PROXY);
    eventually("it is down", PATIENCE, || {
        (0..PROXY).all(|member| reachable(&cluster, member) == Some(0))
    });
    assert_eq!(cluster.ring_status(0)["nodes"][PROXY]["state"], "down");
    let (text, is_well) = cluster.doctor(0);
    assert!(is_well && text.contains("without a goodbye"), "{text}");
    eventually("the page shows a healthy ring", PATIENCE, || {
        let page = http_get(&cluster.nodes[0].http, "/status.json").unwrap();
        assert!(!page.contains("Degraded"), "{page}");
        page.contains("a proxy is away")
    });
    assert_nothing_to_do(&cluster);
    eventually("all have forgotten it", PATIENCE, || {
        (0..PROXY).all(|member| reachable(&cluster, member).is_none())
    });

    cluster.restart(PROXY);
    eventually("it is back", PATIENCE, || cluster.settled());
    cluster.end(PROXY);
    eventually("it has gone with a goodbye", PATIENCE, || {
        reachable(&cluster, 0).is_none()
    });
    assert_nothing_to_do(&cluster);
    assert!(!cluster.ask(0, &["ring", "remove", "node-9"]).1);
}

#[test]
#[ignore = "slow: real processes"]
fn the_doctor_names_a_zone_that_holds_a_majority() {
    let zones = [
        "--set-on=node-0:zone=a",
        "--set-on=node-1:fallback_zone=a",
        "--set-on=node-2:zone=b",
    ];
    let cluster = Cluster::start_dev(3, &zones, &[FEW_PARTITIONS]);
    let (text, _) = cluster.doctor(0);
    assert!(text.contains("loss of zone a (256 of 256"), "{text}");
}
