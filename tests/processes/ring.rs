//! Nodes that join the ring, leave it and are removed, while clients go on.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use redis::Commands;
use support::{Clients, Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, eventually, signal};

use crate::history::until_complete;

/// The names of the members, once the ring does not change.
fn members(cluster: &Cluster, seen_by: usize) -> Option<Vec<String>> {
    let ring = cluster.ring_status(seen_by);
    let nodes = ring["nodes"]
        .as_array()
        .filter(|_| ring["change"].is_null())?;
    let name = |node: &serde_json::Value| node["id"].as_str().unwrap().to_owned();
    Some(nodes.iter().map(name).collect())
}

fn is_decided(cluster: &Cluster) -> bool {
    (0..cluster.nodes.len()).all(|node| {
        let ring = cluster.ring_status(node);
        ring["ring_epoch"].as_u64() > Some(0) && ring["change"].is_null()
    })
}

/// Keys in databases of their own that expire, are deleted or are flushed.
struct Mortals {
    /// In seconds since 1970.
    expires_at: i64,
}

impl Mortals {
    const DATABASES: [u8; 2] = [1, 2];
    const FLUSHED: [u8; 2] = [3, 4];
    const COUNT: usize = 50;

    fn write(cluster: &Cluster) -> Self {
        let expires_at = i64::try_from(SystemClock.wall().0 / 1_000).unwrap() + 3_600;
        let mut pipeline = redis::pipe();
        for database in [Self::DATABASES, Self::FLUSHED].concat() {
            pipeline.cmd("SELECT").arg(database);
            for key in 0..2 * Self::COUNT {
                pipeline.set(key, "value").arg("EXAT").arg(expires_at);
            }
        }
        pipeline.exec(&mut cluster.connect(0)).unwrap();
        Self { expires_at }
    }

    /// Deletes the first half of the keys of one database, and flushes another one. There are two rounds.
    fn remove(cluster: &Cluster, round: usize) {
        let mut pipeline = redis::pipe();
        pipeline.cmd("SELECT").arg(Self::DATABASES[round]);
        (0..Self::COUNT).for_each(|key| _ = pipeline.del(key));
        pipeline.cmd("SELECT").arg(Self::FLUSHED[round]);
        pipeline.cmd("FLUSHDB");
        pipeline.exec(&mut cluster.connect(0)).unwrap();
    }

    /// After both rounds: what was removed is still gone, and the other keys expire when they should.
    fn check(&self, connection: &mut redis::Connection, node: usize) {
        const NO_KEY: i64 = -2;
        for database in [Self::DATABASES, Self::FLUSHED].concat() {
            let mut pipeline = redis::pipe();
            pipeline.cmd("SELECT").arg(database).ignore();
            (0..2 * Self::COUNT).for_each(|key| _ = pipeline.cmd("EXPIRETIME").arg(key));
            let found: Vec<i64> = pipeline.query(connection).unwrap();
            let second_half = match Self::FLUSHED.contains(&database) {
                true => NO_KEY,
                false => self.expires_at,
            };
            let expected = [[NO_KEY; Self::COUNT], [second_half; Self::COUNT]].concat();
            assert_eq!(found, expected, "database {database} through node {node}");
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn the_ring_changes_without_a_failed_request() {
    let mut cluster = Cluster::start_for_load(3, &[LOAD_TIMEOUT]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let mut connection = cluster.connect(0);
    let mut pipeline = redis::pipe();
    (0..KEYS).for_each(|key| _ = pipeline.set(format!("key:{key}"), key).ignore());
    let () = pipeline.query(&mut connection).unwrap();
    let mortals = Mortals::write(&cluster);
    Mortals::remove(&cluster, 0);
    let addresses = [cluster.nodes[0].resp.clone(), cluster.nodes[2].resp.clone()];
    let clients = Clients::start(&addresses, 8);
    clients.go_on(500);
    cluster.join(2);
    let all = ["node-0", "node-1", "node-2", "node-3", "node-4"];
    eventually("two nodes have joined", PATIENCE, || {
        members(&cluster, 0).is_some_and(|names| names == all)
    });
    clients.go_on(500);
    // These keys have moved once already.
    Mortals::remove(&cluster, 1);

    let (text, is_done) = cluster.ask(0, &["ring", "leave", "node-1"]);
    assert!(
        is_done && text.contains("done: the ring has 4 nodes"),
        "{text}"
    );
    clients.go_on(500);
    cluster.kill(4);
    eventually("all see it as down", PATIENCE, || {
        [0, 2, 3].map(|seen_by| cluster.reachable(seen_by).contains(&false)) == [true; 3]
    });
    let (text, is_done) = cluster.ask(2, &["ring", "remove", "node-4"]);
    assert!(
        is_done && text.contains("done: the ring has 3 nodes"),
        "{text}"
    );
    clients.go_on(500);
    let (_, failures) = clients.finish();
    assert_eq!(failures, Vec::<String>::new());

    // Every key is on all of its present homes, and each counter went on.
    for node in [0, 2, 3] {
        let mut connection = cluster.connect(node);
        let () = redis::cmd("QUORATE")
            .arg("LEVEL")
            .arg("READ")
            .arg("one")
            .query(&mut connection)
            .unwrap();
        let mut pipeline = redis::pipe();
        (0..KEYS).for_each(|key| _ = pipeline.get(format!("key:{key}")));
        let got: Vec<Option<u64>> = pipeline.query(&mut connection).unwrap();
        let wrong = got.iter().zip(0..).filter(|(got, key)| **got != Some(*key));
        assert_eq!(wrong.count(), 0, "missing through node {node}");
        mortals.check(&mut connection, node);
    }
    // A node that was removed is back, and takes part again.
    cluster.restart(4);
    eventually("it has joined again", PATIENCE, || {
        members(&cluster, 0).is_some_and(|names| names == ["node-0", "node-2", "node-3", "node-4"])
    });
    let value: u64 = cluster.connect(4).get("key:7").unwrap();
    assert_eq!(value, 7);
}

#[test]
#[ignore = "slow: real processes"]
fn a_member_whose_disk_takes_no_writes_is_named_and_is_not_ready_during_a_change() {
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS]);
    // Permissions would not stop root.
    let data = cluster.nodes[1].config.with_file_name("data");
    let aside = data.with_file_name("aside");
    std::fs::rename(&data, &aside).unwrap();
    std::fs::write(&data, "").unwrap();
    let names = |cluster: &Cluster, node: usize, what: &str| {
        let (text, is_well) = cluster.doctor(node);
        !is_well
            && Vec::from_iter(text.split_whitespace())
                .join(" ")
                .contains(what)
    };
    assert!(names(&cluster, 1, "cannot write to"));
    assert!(cluster.ask(1, &["health", "--ready"]).1);
    cluster.join(1);
    eventually("another member names it", PATIENCE, || {
        names(&cluster, 0, "node-1 cannot write to its disk")
    });
    let (text, is_ready) = cluster.ask(1, &["health", "--ready"]);
    assert!(!is_ready && text.contains("disk"), "{text}");
    std::fs::remove_file(&data).unwrap();
    std::fs::rename(&aside, &data).unwrap();
    eventually("the join has ended", PATIENCE, || cluster.settled());
}

#[test]
#[ignore = "slow: real processes"]
fn nodes_that_vanish_leave_the_ring() {
    let settings = ["on_shutdown=leave", "auto_remove_after=2s"];
    let mut cluster = Cluster::start(4, &settings);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let () = cluster.connect(0).set("key", "value").unwrap();
    assert!(cluster.ask(3, &["drain"]).1);
    let (text, is_done) = cluster.ask(3, &["ring", "leave"]);
    assert!(!is_done && text.contains("is draining"), "{text}");
    signal(cluster.nodes[3].pid, "-TERM");
    eventually("the stopped node has left", PATIENCE, || {
        members(&cluster, 0).is_some_and(|names| names == ["node-0", "node-1", "node-2"])
    });
    eventually("it has noticed it", PATIENCE, || {
        cluster.log(3).contains("this node has left the ring")
    });
    cluster.kill(2);
    eventually("the lost node is removed", PATIENCE, || {
        members(&cluster, 0).is_some_and(|names| names == ["node-0", "node-1"])
    });
    let value: String = cluster.connect(1).get("key").unwrap();
    assert_eq!(value, "value");
    let (plan, is_done) = cluster.ask(0, &["ring", "plan", "--join", "1", "--json"]);
    let plan: serde_json::Value = serde_json::from_str(&plan).unwrap_or_default();
    assert!(is_done && plan["members"] == 3, "{plan}");
    assert_eq!(plan["partitions"], 4_096, "the third copy of everything");
    // In a rolling restart, the next node is stopped as soon as this one is ready.
    cluster.restart(3);
    eventually("it is ready", PATIENCE, || {
        cluster.ask(3, &["health", "--ready"]).1
    });
    assert!(partitions(&cluster, 3).get("node-3") > Some(&0));
}

/// The number of partitions that each member holds.
fn partitions(cluster: &Cluster, seen_by: usize) -> BTreeMap<String, u64> {
    let ring = cluster.ring_status(seen_by);
    let nodes = ring["nodes"].as_array().into_iter().flatten();
    let held = nodes.map(|node| {
        let name = node["id"].as_str().unwrap().to_owned();
        (name, node["partitions"].as_u64().unwrap())
    });
    held.collect()
}

#[test]
#[ignore = "slow: real processes"]
fn a_new_node_takes_the_place_of_another_one() {
    let mut cluster = Cluster::start_for_load(4, &[FEW_PARTITIONS, LOAD_TIMEOUT]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let mut before = partitions(&cluster, 0);
    let clients = Clients::start(&[cluster.nodes[0].resp.clone()], 4);
    clients.go_on(200);
    let replace = ["ring", "replace", "node-1", "node-4", "--no-wait"];
    let (text, is_done) = cluster.ask(0, &replace);
    assert!(
        is_done && text.contains("when `node-4` has started"),
        "{text}"
    );
    // Until the new node is up, the old one stays.
    clients.go_on(200);
    let ring = cluster.ring_status(0);
    assert_eq!(ring["nodes"][1]["replaced_by"], "node-4");
    cluster.join(1);
    eventually("it has been replaced", PATIENCE, || {
        members(&cluster, 0).is_some_and(|names| names == ["node-0", "node-2", "node-3", "node-4"])
    });
    clients.go_on(200);
    let (_, failures) = clients.finish();
    assert_eq!(failures, Vec::<String>::new());
    let held = before.remove("node-1").unwrap();
    before.insert("node-4".to_owned(), held);
    assert_eq!(partitions(&cluster, 0), before, "nothing else has moved");
    let (text, _) = cluster.ask(0, &["ring", "abort"]);
    assert!(
        text.contains("the ring is not changing"),
        "it cannot be undone: {text}"
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_node_gets_more_data_when_its_weight_grows() {
    let cluster = Cluster::start(4, &[]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let held = || partitions(&cluster, 1)["node-0"];
    let before = held();
    let config = &cluster.nodes[0].config;
    let text = std::fs::read_to_string(config).unwrap();
    std::fs::write(config, format!("weight = 2\n{text}")).unwrap();
    signal(cluster.nodes[0].pid, "-HUP");
    eventually("it holds more", PATIENCE, || {
        held() > before + before / 10 && cluster.ring_status(1)["change"].is_null()
    });
}

/// Two of three nodes are lost for good.
#[test]
#[ignore = "slow: real processes"]
fn the_rest_of_a_ring_goes_on_by_force() {
    let mut cluster = Cluster::start(3, &[]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let () = cluster.connect(0).set("key", "value").unwrap();
    cluster.kill(1);
    cluster.kill(2);
    eventually("they are seen as down", PATIENCE, || {
        cluster.reachable(0) == [true, false, false]
    });
    let refused = |args: &[&str], why: &str| {
        let (text, is_done) = cluster.ask(0, args);
        assert!(!is_done && text.contains(why), "{args:?}: {text}");
    };
    refused(&["ring", "remove", "node-1"], "--force");
    refused(
        &["ring", "remove", "--force", "node-1"],
        "remove them too: node-2",
    );
    refused(&["ring", "remove", "--force", "node-0"], "only lost nodes");
    let force = ["ring", "remove", "--force", "node-1", "node-2", "--json"];
    let (text, is_done) = cluster.ask(0, &force);
    let done: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    assert!(is_done && done["nodes"] == 1, "{text}");
    assert!(text.contains("NOQUORUM until you add 1 node"), "{text}");
    assert_eq!(
        done["loss"]["without_quorum"].as_array().unwrap().len(),
        4_096
    );
    cluster.join(2);
    eventually("the ring is whole again", PATIENCE, || {
        members(&cluster, 0).is_some_and(|names| names == ["node-0", "node-3", "node-4"])
    });
    for node in [0, 3, 4] {
        let value: String = cluster.connect(node).get("key").unwrap();
        assert_eq!(value, "value");
    }
}

/// Three of five nodes cannot be reached for a while. The other two must not change the ring.
#[test]
#[ignore = "slow: real processes"]
fn the_smaller_side_of_a_split_cannot_change_the_ring() {
    let cluster = Cluster::start(5, &[]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let epoch = cluster.ring_status(0)["ring_epoch"].clone();
    let others = [2, 3, 4].map(|node| cluster.nodes[node].pid);
    others.iter().for_each(|node| signal(*node, "-STOP"));
    eventually("they are seen as down", PATIENCE, || {
        [0, 1].map(|seen_by| cluster.reachable(seen_by)) == [[true, true, false, false, false]; 2]
    });
    for args in [
        &["ring", "leave", "node-1"][..],
        &["ring", "remove", "node-4"],
        &["ring", "replace", "node-1", "node-5"],
    ] {
        let (text, is_done) = cluster.ask(0, args);
        let why = "only 2 of the 5 nodes that decide can be reached";
        assert!(!is_done && text.contains(why), "{args:?}: {text}");
    }
    assert_eq!(cluster.ring_status(0)["ring_epoch"], epoch);
    others.iter().for_each(|node| signal(*node, "-CONT"));
    let all = ["node-0", "node-1", "node-2", "node-3", "node-4"];
    eventually("all agree", PATIENCE, || {
        (0..5).all(|seen_by| {
            let is_same = cluster.ring_status(seen_by)["ring_epoch"] == epoch;
            is_same && members(&cluster, seen_by).is_some_and(|names| names == all)
        }) && cluster.settled()
    });
    let (text, is_done) = cluster.ask(0, &["ring", "replace", "node-1", "node-2"]);
    assert!(is_done && text.contains("`node-1` just leaves"), "{text}");
}

#[test]
#[ignore = "slow: real processes"]
fn impossible_changes_are_refused_with_the_reason() {
    let cluster = Cluster::start(3, &[]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let refused = |args: &[&str], why: &str| {
        let (text, is_done) = cluster.ask(0, args);
        assert!(!is_done && text.contains(why), "{args:?}: {text}");
    };
    refused(&["ring", "leave", "nobody"], "there is no node `nobody`");
    refused(
        &["ring", "remove", "node-1"],
        "`node-1` is up: use `quorate ring leave node-1`",
    );
    refused(&["ring", "abort"], "the ring is not changing");
    assert!(
        cluster
            .ask(0, &["ring", "replace", "node-0", "new", "--no-wait"])
            .1
    );
    refused(
        &["ring", "replace", "node-1", "new"],
        "is to replace `node-0` already",
    );
    assert!(cluster.ask(0, &["ring", "abort"]).1);
    eventually("the last node knows that it is cancelled", PATIENCE, || {
        cluster.ring_status(2)["nodes"][0]["leaves"] == false
    });
    let (text, is_done) = cluster.ask(2, &["ring", "leave"]);
    assert!(
        is_done && text.contains("done: the ring has 2 nodes"),
        "{text}"
    );
    assert!(text.contains("only 2 of its 3 copies"), "{text}");
    let (text, _) = cluster.ask(2, &["ring", "status"]);
    assert!(
        text.contains("last change: leave of node-2: done"),
        "{text}"
    );
    eventually("the first node sees it too", PATIENCE, || {
        members(&cluster, 0).is_some_and(|names| names == ["node-0", "node-1"])
    });
    refused(&["ring", "leave", "node-1"], "requests need 2");
    // It still serves its clients, without holding data.
    let () = cluster.connect(2).set("key", "value").unwrap();
    eventually("it sees the ring without itself", PATIENCE, || {
        members(&cluster, 2).is_some_and(|names| names == ["node-0", "node-1"])
    });
    eventually("doctor names what is missing", PATIENCE, || {
        let (text, _) = cluster.doctor(2);
        text.contains("run `quorate ring join` here") && text.contains("fewer than n = 3 copies")
    });
    let (text, is_done) = cluster.ask(2, &["ring", "join"]);
    assert!(is_done && text.contains("the ring has 3 nodes"), "{text}");
}

#[test]
#[ignore = "slow: real processes"]
fn a_slow_join_is_aborted() {
    let mut cluster = Cluster::start_for_load(3, &["transfer_bytes_per_s=1MiB", LOAD_TIMEOUT]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let (plan, _) = cluster.ask(0, &["ring", "plan", "--leave", "node-2"]);
    assert!(plan.contains("would lack 1 of its copies"), "{plan}");
    let value = vec![b'v'; 40_000];
    let mut connection = cluster.connect(0);
    (0..1_000).for_each(|key| connection.set::<_, _, ()>(key, &value).unwrap());
    eventually("the plan says that it takes long", PATIENCE, || {
        let (plan, _) = cluster.ask(0, &["ring", "plan", "--join", "1", "--json"]);
        let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
        matches!(plan["eta_s"].as_u64(), Some(29..35))
    });
    cluster.join(1);
    eventually("it copies", PATIENCE, || {
        cluster.metric(0, "quorate_ring_changing") == Some(1)
    });
    cluster.join(1);
    eventually("the next join waits", PATIENCE, || {
        cluster.ring_status(0)["waiting"] == serde_json::json!(["node-4"])
    });
    cluster.end(4);
    eventually("a stopped node does not wait", PATIENCE, || {
        (0..3).all(|node| cluster.ring_status(node)["waiting"] == serde_json::json!([]))
    });
    let (text, is_done) = cluster.ask(0, &["ring", "abort"]);
    assert!(is_done && text.contains("the ring has 3 nodes"), "{text}");
    assert!(text.contains("aborting the join of node-3"), "{text}");
    assert_eq!(
        cluster.ring_status(0)["last_change"],
        serde_json::json!({
            "kind": "join", "nodes": ["node-3"], "title": "join of node-3", "outcome": "aborted", "forced": false
        })
    );
    assert!((0..1_000).all(|key| connection.get::<_, Vec<u8>>(key).unwrap() == value));
}

#[test]
#[ignore = "slow: real processes"]
fn a_cluster_that_was_killed_as_a_whole_has_the_same_ring() {
    let mut cluster = Cluster::start(4, &[]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let ring = |cluster: &Cluster, node| {
        (
            cluster.ring_status(node)["ring_epoch"].clone(),
            partitions(cluster, node),
        )
    };
    let before = ring(&cluster, 0);
    (0..4).for_each(|node| cluster.kill(node));
    (0..4).rev().for_each(|node| cluster.restart(node));
    eventually("all are back", PATIENCE, || cluster.settled());
    (0..4).for_each(|node| assert_eq!(ring(&cluster, node), before));
}

fn fill(cluster: &Cluster) {
    let mut pipeline = redis::pipe();
    (0..KEYS).for_each(|key| _ = pipeline.set(key, key).ignore());
    // With w = 3, one slow node makes it fail.
    eventually("the keys are written", PATIENCE, || {
        pipeline.exec(&mut cluster.connect(0)).is_ok()
    });
}

/// Waits until the ring consists of these nodes, and reads what [`fill`] has written.
fn check(cluster: &Cluster, nodes: &[usize]) {
    let names: Vec<String> = nodes.iter().map(|node| format!("node-{node}")).collect();
    for &node in nodes {
        eventually("the ring has changed", PATIENCE, || {
            members(cluster, node).as_ref() == Some(&names)
        });
        until_complete(cluster, node);
    }
    let mut connection = cluster.connect(nodes[0]);
    let mut read: Vec<Option<u64>> = Vec::new();
    // On a busy machine so many keys may time out. Wrong values are not tried again.
    eventually("the keys are read", PATIENCE, || {
        let all = connection.mget(Vec::from_iter(0..KEYS));
        all.map(|all| read = all).is_ok()
    });
    let wrong = read
        .iter()
        .zip(0..)
        .filter(|(read, key)| **read != Some(*key));
    assert_eq!(wrong.count(), 0);
    eventually("an update succeeds", PATIENCE, || {
        connection.incr::<_, _, u64>("count", 1).is_ok()
    });
}

/// Regression test: with fewer than n nodes the join never ended, and with n = 1 it copied nothing.
#[test]
#[ignore = "slow: real processes"]
fn a_ring_grows_from_one_node() {
    for n in ["n=3", "n=1"] {
        let mut cluster = Cluster::start(1, &[n, "r=1", "w=1", "birth=node-0"]);
        eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
        fill(&cluster);
        for nodes in [&[0, 1][..], &[0, 1, 2]] {
            cluster.join(1);
            check(&cluster, nodes);
        }
    }
}

/// Regression test: it served as a ring of its own, and deleted its writes when it joined.
#[test]
#[ignore = "slow: real processes"]
fn a_new_node_serves_no_keys_before_it_knows_the_ring() {
    std::thread::scope(|scope| {
        for n in ["n=1", "n=2"] {
            scope.spawn(move || serves_no_keys_without_the_ring(n));
        }
    });
}

fn serves_no_keys_without_the_ring(n: &str) {
    let mut cluster = Cluster::start(2, &[n, "r=1", "w=1"]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    [0, 1].into_iter().for_each(|node| cluster.kill(node));
    cluster.join(1);
    eventually("it has started", PATIENCE, || {
        cluster.reachable(2) == [true]
    });
    let mut connection = cluster.connect(2);
    let mut run = |command: &str| {
        let words: Vec<&str> = command.split(' ').collect();
        redis::cmd(words[0]).arg(&words[1..]).exec(&mut connection)
    };
    for (level, commands) in [
        (
            "quorum",
            &["SET k v", "GET k", "INCR k", "DBSIZE", "KEYS *", "FLUSHALL"][..],
        ),
        ("one", &["SET k v", "GET k"]),
        ("all", &["SET k v", "GET k"]),
    ] {
        run(&format!("QUORATE LEVEL READ {level}")).unwrap();
        run(&format!("QUORATE LEVEL WRITE {level}")).unwrap();
        for command in commands {
            let error = run(command).expect_err(command);
            let code = error.code();
            assert_eq!(code, Some("NOQUORUM"), "{n}, {level}, {command}: {error}");
        }
    }
    [0, 1].into_iter().for_each(|node| cluster.restart(node));
    eventually("it serves", PATIENCE, || run("SET k v").is_ok());
}

/// Regression test: `doctor` found the ring in order, and advised to start the nodes that are down.
#[test]
#[ignore = "slow: real processes"]
fn a_node_says_that_it_reaches_none_of_its_seeds() {
    let mut cluster = Cluster::start(1, &["n=1", "r=1", "w=1"]);
    cluster.join_with(1, &[("QUORATE_SEEDS", "127.0.0.1:1")]);
    eventually("doctor names the seeds", PATIENCE, || {
        let (text, _) = cluster.doctor(1);
        text.contains("PROBLEM ring: none yet") && text.contains("reached none of its seeds")
    });
}

/// Regression test: the change never ended, and `--force` was refused.
#[test]
#[ignore = "slow: real processes"]
fn two_lost_nodes_of_five_are_removed_by_force() {
    let cluster = Cluster::start(5, &["w=3", "hint_max_bytes=0"]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    fill(&cluster);
    [3, 4].into_iter().for_each(|node| cluster.kill(node));
    eventually("they are seen as down", PATIENCE, || {
        cluster.reachable(2) == [true, true, true, false, false]
    });
    let (text, is_done) = cluster.ask(2, &["ring", "remove", "node-3"]);
    assert!(!is_done && text.contains("--force node-"), "{text}");
    let (text, is_done) = cluster.ask(2, &["ring", "remove", "--force", "node-3", "node-4"]);
    assert!(is_done, "{text}");
    assert!(text.contains("\n0 of 4096 partitions may lose"), "{text}");
    check(&cluster, &[0, 1, 2]);
}

#[test]
#[ignore = "slow: real processes"]
fn a_zone_is_lost_and_removed() {
    let cluster = Cluster::start(5, &[]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    fill(&cluster);
    let zones = ["a", "a", "b", "c", "c"];
    for (node, zone) in cluster.nodes.iter().zip(zones) {
        let text = std::fs::read_to_string(&node.config).unwrap();
        std::fs::write(&node.config, format!("zone = \"{zone}\"\n{text}")).unwrap();
        signal(node.pid, "-HUP");
    }
    eventually("all are in their zones", PATIENCE, || {
        let ring = cluster.ring_status(0);
        ring["change"].is_null() && (0..5).all(|node| ring["nodes"][node]["zone"] == zones[node])
    });
    check(&cluster, &[0, 1, 2, 3, 4]);
    [3, 4].into_iter().for_each(|node| cluster.kill(node));
    eventually("they are seen as down", PATIENCE, || {
        cluster.reachable(0) == [true, true, true, false, false]
    });
    // Both at once: the removal of one alone would wait 30 s for the other one, which gets its partitions.
    let (text, is_done) = cluster.ask(0, &["ring", "remove", "node-3", "node-4"]);
    assert!(is_done, "{text}");
    check(&cluster, &[0, 1, 2]);
    assert!(
        partitions(&cluster, 0).values().all(|held| *held == 4_096),
        "two zones hold three copies"
    );
}

/// Regression test: the ring could never change again, and nothing said so.
#[test]
#[ignore = "slow: real processes"]
fn most_nodes_come_back_without_their_votes() {
    // Any other ring gives up the last copy, and admits them by itself within seconds: tests/sim/stand_ins/forgotten.rs.
    let mut cluster = Cluster::start(3, &["w=3", "sloppy=true"]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    fill(&cluster);
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    for node in [1, 2] {
        cluster.empty(node);
        cluster.restart(node);
    }
    eventually("it is noticed", PATIENCE, || {
        cluster
            .doctor(0)
            .0
            .contains("the ring cannot change: node-1, node-2")
    });
    // Longer than any other ring would wait.
    std::thread::sleep(Duration::from_secs(4));
    let (text, is_done) = cluster.ask(0, &["ring", "remove", "--force"]);
    assert!(is_done, "{text}");
    cluster.join(1);
    check(&cluster, &[0, 1, 2, 3]);
}

/// Regression test: each ring took the nodes of the other one for new members.
#[test]
#[ignore = "slow: real processes"]
fn two_rings_that_meet_do_not_mix() {
    let mut cluster = Cluster::start(1, &["n=1", "r=1", "w=1"]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    // Without seeds, the second node begins a ring of its own.
    cluster.join_with(1, &[("QUORATE_SEEDS", "[]")]);
    eventually("it has a ring too", PATIENCE, || is_decided(&cluster));
    cluster.kill(1);
    cluster.restart(1);
    for (node, other) in [(0, 1), (1, 0)] {
        eventually("doctor names the other ring", PATIENCE, || {
            let (text, _) = cluster.doctor(node);
            text.contains(&format!("node-{other} belongs to another ring"))
                && text.contains("Keep one")
        });
        eventually("the status names it too", PATIENCE, || {
            let (text, _) = cluster.ask(node, &["ring", "status"]);
            text.contains(&format!("node-{other} belongs to another ring"))
        });
        eventually("it is logged", PATIENCE, || {
            cluster.log(node).contains("a node of another ring")
        });
    }
    eventually("both are ready", PATIENCE, || {
        (0..2).all(|node| cluster.ring_status(node)["ready"] == true)
    });
    let () = cluster.connect(0).set("key", "value").unwrap();
    for node in 0..2 {
        assert_eq!(members(&cluster, node), Some(vec![format!("node-{node}")]));
        assert_eq!(cluster.ring_status(node)["ring_epoch"], 1);
    }
    // As the advice says.
    cluster.kill(1);
    cluster.empty(1);
    cluster.restart(1);
    eventually("it has joined", PATIENCE, || {
        is_decided(&cluster)
            && members(&cluster, 1).is_some_and(|names| names == ["node-0", "node-1"])
    });
    let value: String = cluster.connect(1).get("key").unwrap();
    assert_eq!(value, "value");
}

const KEYS: u64 = 5_000;

/// Regression test: the first node by name waited for news of the ring, which only the first node sends.
#[test]
#[ignore = "slow: real processes"]
fn the_first_node_finds_its_ring_again_without_its_data() {
    let mut cluster = Cluster::start(3, &[]);
    eventually("the ring is decided", PATIENCE, || is_decided(&cluster));
    let () = cluster.connect(0).set("k", "v").unwrap();
    cluster.kill(0);
    cluster.empty(0);
    cluster.restart(0);
    eventually("it takes part again", PATIENCE, || {
        cluster.settled() && is_decided(&cluster) && members(&cluster, 0).is_some()
    });
    let read: String = cluster.connect(0).get("k").unwrap();
    assert_eq!(read, "v");
    cluster.join(1);
    eventually("another node has joined", PATIENCE, || {
        members(&cluster, 1).is_some_and(|names| names.len() == 4)
    });
}
