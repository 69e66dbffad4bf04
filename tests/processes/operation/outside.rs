//! A node among other systems: DNS, systemd, client libraries, and nodes with other settings.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use redis::Commands;
use support::{Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, QUICK_RESTART, eventually, signal};

/// A resolver that knows `localhost`, and never answers for any other name.
const SILENT_DNS: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>
int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    while (strcmp(name, "localhost")) pause();
    return ((__typeof__(&getaddrinfo))dlsym(RTLD_NEXT, "getaddrinfo"))(name, port, hints, found);
}"#;

#[test]
#[ignore = "slow: real processes"]
fn a_node_joins_by_one_name_while_the_lookups_of_others_hang() {
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS, QUICK_RESTART]);
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("dns.c"), SILENT_DNS).unwrap();
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "dns.c", "-o", "dns.so"])
        .current_dir(&dir)
        .status();
    assert!(built.unwrap().success());
    let seeds = cluster.nodes[0]
        .quic
        .replace("127.0.0.1", "a.invalid b.invalid localhost");
    cluster.join_with(
        1,
        &[
            ("LD_PRELOAD", dir.path().join("dns.so").to_str().unwrap()),
            ("QUORATE_SEEDS", &seeds),
        ],
    );
    eventually("it has joined", PATIENCE, || cluster.settled());
}

#[test]
#[ignore = "slow: real processes"]
fn systemd_gets_ready_when_updates_succeed_and_the_present_time_for_a_stop() {
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS, QUICK_RESTART]);
    (0..3).for_each(|node| cluster.kill(node));
    let path = cluster.certs().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let read_until = |wanted: &str| {
        let (mut text, mut message) = (String::new(), [0; 1_024]);
        eventually(wanted, PATIENCE, || {
            let length = socket.recv(&mut message).unwrap();
            text += str::from_utf8(&message[..length]).unwrap();
            text.contains(wanted)
        });
        text
    };
    cluster.restart_with(0, &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    assert!(!read_until("STATUS=not ready").contains("READY=1"));
    let info: String = redis::cmd("INFO").query(&mut cluster.connect(0)).unwrap();
    assert!(info.contains("loading:1"));
    assert!(cluster.ask(0, &["health"]).1 && !cluster.ask(0, &["health", "--started"]).1);

    (1..3).for_each(|node| cluster.restart(node));
    read_until("READY=1");
    assert_eq!(cluster.connect(0).incr("a", 1), Ok(1));
    assert!(cluster.ask(0, &["health", "--started"]).1);

    let node = &cluster.nodes[0];
    let text = std::fs::read_to_string(&node.config).unwrap();
    std::fs::write(
        &node.config,
        text + "on_shutdown = 'leave'\nleave_timeout = '2h'",
    )
    .unwrap();
    signal(node.pid, "-HUP");
    read_until("READY=1");
    signal(node.pid, "-TERM");
    assert!(read_until("STOPPING=1").contains("EXTEND_TIMEOUT_USEC=7300000000"));
}

#[test]
#[ignore = "slow: real processes"]
fn a_rule_on_one_node_is_reported_and_resets_nothing() {
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS, QUICK_RESTART, LOAD_TIMEOUT]);
    cluster.kill(2);
    let other = [
        ("QUORATE_KEYSPACE_CONFLICT", "views:=counter"),
        ("QUORATE_KEYSPACE_EVICT", "a=never"),
        ("QUORATE_AUTO_REMOVE_AFTER", "1h"),
    ];
    cluster.restart_with(2, &other);
    eventually("both sides log it", PATIENCE, || {
        cluster.settled()
            && [0, 2]
                .iter()
                .all(|node| cluster.log(*node).contains("keyspace_conflict is"))
    });
    let (report, _) = cluster.doctor(0);
    for key in ["keyspace_conflict", "keyspace_evict", "auto_remove_after"] {
        assert!(
            report.contains(&format!("PROBLEM parameters: {key} is")),
            "{report}"
        );
    }
    assert_eq!(cluster.metric(0, "quorate_settings_differing"), Some(3));
    for (key, nodes) in [("views:a", [0, 0, 0, 2, 0]), ("views:b", [2, 0, 2, 2, 1])] {
        assert_eq!(
            nodes.map(|node| cluster.connect(node).incr(key, 1)),
            [1, 2, 3, 4, 5].map(Ok)
        );
        assert_eq!(cluster.connect(2).get(key), Ok(5));
        assert_eq!(cluster.connect(2).del(key), Ok(1));
        assert_eq!(cluster.connect(0).exists(key), Ok(false));
    }
}

#[test]
#[ignore = "slow: real processes"]
fn tryagain_is_sent_only_for_what_has_changed_nothing() {
    let cluster = Cluster::start(3, &["resp_tryagain=yes"]);
    (1..3).for_each(|node| cluster.kill(node));
    eventually("it is alone", PATIENCE, || {
        cluster.reachable(0) == [true, false, false]
    });
    for (prefix, commands) in [
        (
            "TRYAGAIN",
            "GET a,MGET a b,EXISTS a b,INCR a,HGET a f,RENAME a b,MSET a 1 b 2,DEL a b",
        ),
        ("NOQUORUM", "SET a 1"),
    ] {
        for command in commands.split(',') {
            let sent = redis::Cmd::new()
                .arg(Vec::from_iter(command.split(' ')))
                .exec(&mut cluster.connect(0));
            assert_eq!(sent.unwrap_err().code(), Some(prefix), "{command}");
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn config_set_reads_values_as_the_file_does() {
    let cluster = Cluster::start(1, &[]);
    let client = &mut cluster.connect(0);
    for (name, given, read) in [
        ("maxmemory", "1.5 Gi", "1610612736"),
        ("maxmemory", "4GB", "4294967296"),
        ("maxmemory-policy", "None", "noeviction"),
        ("slowlog-log-slower-than", "0.5s", "500000"),
    ] {
        redis::cmd("CONFIG")
            .arg(&["SET", name, given])
            .exec(client)
            .unwrap();
        let found: Vec<String> = redis::cmd("CONFIG")
            .arg(&["GET", name])
            .query(client)
            .unwrap();
        assert_eq!(found, [name, read]);
    }
}

/// Adds lines to the configuration of a node, and reloads it.
fn reload_with(cluster: &Cluster, node: usize, lines: &str) {
    let node = &cluster.nodes[node];
    let before = std::fs::read_to_string(&node.config).unwrap();
    std::fs::write(&node.config, format!("{lines}\n{before}")).unwrap();
    signal(node.pid, "-HUP");
}

#[test]
#[ignore = "slow: restarts a cluster"]
fn persist_takes_effect_on_a_reload() {
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS, QUICK_RESTART]);
    let () = cluster.connect(0).set("k", 7).unwrap();
    for node in 0..3 {
        let logged = cluster.log(node).len();
        reload_with(&cluster, node, "persist = \"shutdown\"");
        eventually("it has reloaded", PATIENCE, || {
            cluster
                .log(node)
                .split_off(logged)
                .lines()
                .any(|line| line.contains("persist") && !line.contains("WARN"))
        });
    }
    (0..3).for_each(|node| cluster.end(node));
    (0..3).for_each(|node| cluster.restart(node));
    eventually("all are back", PATIENCE, || cluster.settled());
    assert_eq!(cluster.connect(1).get("k"), Ok(7));
}

#[test]
#[ignore = "slow: starts a cluster"]
fn members_with_other_policies_and_open_nodes_are_named() {
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS]);
    cluster.join_with(1, &[("QUORATE_ROLE", "proxy")]);
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, "a long enough secret").unwrap();
    let path = password.path().display();
    reload_with(
        &cluster,
        0,
        &format!("persist = 'shutdown'\neviction = 'none'\nresp_password_file = '{path}'"),
    );
    eventually("it is logged", PATIENCE, || {
        cluster.log(0).matches("login is not needed on").count() >= 3
    });
    let (report, _) = cluster.doctor(0);
    for (key, nodes) in [("persist", 2), ("eviction", 2), ("login", 3)] {
        assert_eq!(
            report.matches(&format!("parameters: {key} is")).count(),
            nodes,
            "{report}"
        );
    }
    assert!(!report.contains("PROBLEM parameters"), "{report}");
}
