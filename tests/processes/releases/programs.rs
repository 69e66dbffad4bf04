//! Nodes and native clients of earlier releases beside this one. `tests/upgrade/run` builds them, and runs these tests.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use redis::Commands;
use serde_json::{Value, json};
use support::{
    Clients, Cluster, LOAD_TIMEOUT, PATIENCE, SCRIPT_TIMEOUT, eventually, program, skipped,
};

use crate::commands::pipelines::interrupt_batches;
use crate::deployed::{self, MEMBER, OTHER_PROXY, PROXY};
use crate::idle::subscriptions_count_at_once;
use crate::leases::{call, until_local};
use crate::operation::takeover::take_over_with;

const PREVIOUS_RELEASE: &str = "2353c733";
/// The release before that one.
const OUTDATED_RELEASE: &str = "b036c872";

#[test]
#[ignore = "needs the programs of earlier releases"]
fn the_native_client_of_the_previous_release_runs_updates_and_is_named() {
    let Some(mut client) = released(PREVIOUS_RELEASE, "upgrade-client") else {
        return;
    };
    let cluster = deployed::start(&[LOAD_TIMEOUT]);
    client
        .arg(cluster.certs())
        .arg(&cluster.nodes[MEMBER].quic)
        .arg("200");
    let mut client = client
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let output = BufReader::new(client.stdout.take().unwrap());
    let running = std::thread::spawn(move || output.lines().next().is_some());
    let mut rivals = Vec::from_iter((0..cluster.nodes.len()).map(|node| cluster.connect(node)));
    let mut count = 200;
    while !running.is_finished() {
        let rival = &mut rivals[count % cluster.nodes.len()];
        redis::pipe()
            .incr("count", 1)
            .hincr("hash", "count", 1)
            .rpush("list", count)
            .exec(rival)
            .unwrap();
        count += 1;
    }
    assert!(running.join().unwrap(), "{:?}", client.wait_with_output());
    let counts = redis::pipe()
        .get("count")
        .hget("hash", "count")
        .llen("list")
        .query(&mut rivals[PROXY]);
    assert_eq!(counts, Ok([count; 3]));
    leases_and_fills_work(&cluster);
    for node in [MEMBER, OTHER_PROXY] {
        is_named(
            &cluster,
            node,
            "native client `client` at 127.0.0.1 speaks the older protocol 16",
        );
    }
    assert!(client.wait().unwrap().success());
    eventually("it is forgotten", PATIENCE, || {
        older(&cluster, OTHER_PROXY) == json!([])
    });
}

#[test]
#[ignore = "needs the programs of earlier releases"]
fn a_node_of_the_previous_release_is_named() {
    let Some(mut previous) = released(PREVIOUS_RELEASE, "quorate") else {
        return;
    };
    let mut cluster = Cluster::start(3, &[LOAD_TIMEOUT]);
    assert_eq!(older(&cluster, 0), json!([]));
    replace(&mut cluster, 2, &mut previous);
    eventually("it is back", PATIENCE, || cluster.settled());
    is_named(&cluster, 0, "node-2 speaks the older protocol 16");
    assert_eq!(older(&cluster, 1)[0]["id"], "node-2");
    leases_and_fills_work(&cluster);
}

#[test]
#[ignore = "needs the programs of earlier releases"]
fn an_older_release_is_refused_with_the_upgrade_path() {
    let Some(mut outdated) = released(OUTDATED_RELEASE, "quorate") else {
        return;
    };
    let mut cluster = Cluster::start(3, &[LOAD_TIMEOUT]);
    replace(&mut cluster, 2, &mut outdated);
    let path = "upgrade all nodes to release 0.4.0 (protocol 16) first, and then to 0.5.0";
    is_named(&cluster, 0, "node-2 speaks the older protocol 15");
    is_named(&cluster, 0, path);
    eventually("both sides log the path", PATIENCE, || {
        [0, 2].iter().all(|node| cluster.log(*node).contains(path))
    });
    assert_eq!(cluster.reachable(0), [true, true, false]);
    let mut client = released(OUTDATED_RELEASE, "upgrade-client").unwrap();
    client
        .arg(cluster.certs())
        .args([&cluster.nodes[0].quic, "1"]);
    let refused = client.stdin(Stdio::null()).output().unwrap();
    let advice = "build the application with the quorate library 0.4.0 or later";
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains(advice),
        "{refused:?}"
    );
    assert_eq!(cluster.connect(0).incr("count", 1), Ok(1));
}

#[test]
#[ignore = "needs the programs of earlier releases"]
fn scripts_on_one_busy_key_outlast_a_rollback_and_an_upgrade() {
    const MEMBERS: [usize; 4] = [0, 1, 2, 3];
    const PROXIES: [usize; 2] = [4, 5];
    if released(PREVIOUS_RELEASE, "quorate").is_none() {
        return;
    }
    let previous = || released(PREVIOUS_RELEASE, "quorate").unwrap();
    let settings = [LOAD_TIMEOUT, SCRIPT_TIMEOUT, "persist=shutdown"];
    let mut cluster = Cluster::start_dev(6, &["--nodes=4", "--proxies=2"], &settings);
    let addresses = PROXIES.map(|proxy| cluster.nodes[proxy].resp.clone());
    let load = Clients::start_with(&addresses, 4, |connection, client, number| {
        // Each call also counts for its own client, so that one which is lost or doubled shows at once.
        let script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";
        let mut call = redis::cmd("EVAL");
        call.arg(script).arg(2).arg("busy").arg(client);
        match call.query::<u64>(connection) {
            Ok(count) if count == number + 1 => Ok(1),
            wrong => Err(format!("{wrong:?}, not {}", number + 1)),
        }
    });
    let switch = |cluster: &mut Cluster, node: usize, mut program: Command| {
        if PROXIES.contains(&node) {
            take_over_with(cluster, node, |cluster| {
                program
                    .args(["run", "--take-over", "--config"])
                    .arg(&cluster.nodes[node].config);
                let child = program.stderr(cluster.log_file(node)).spawn().unwrap();
                cluster.follow(node, child);
            });
        } else {
            replace(cluster, node, &mut program);
        }
        eventually("it is back", PATIENCE, || {
            cluster.ask(node, &["health", "--ready"]).1
        });
        load.go_on(50);
    };
    for node in PROXIES.into_iter().chain(MEMBERS) {
        switch(&mut cluster, node, previous());
    }
    for node in MEMBERS.into_iter().chain(PROXIES) {
        switch(&mut cluster, node, program());
    }
    let (calls, failures) = load.finish();
    assert_eq!(failures, [""; 0], "of {calls} calls");
    assert_eq!(cluster.connect(0).get("busy"), Ok(calls));
}

#[test]
#[ignore = "needs the programs of earlier releases"]
fn batches_of_an_upgraded_proxy_are_whole_at_each_stage_of_an_upgrade() {
    if released(PREVIOUS_RELEASE, "quorate").is_none() {
        return;
    }
    let settings = [LOAD_TIMEOUT, "persist=shutdown"];
    let mut cluster = Cluster::start_dev(6, &["--nodes=4", "--proxies=2"], &settings);
    let switch = |cluster: &mut Cluster, node: usize, mut program: Command| {
        replace(cluster, node, &mut program);
        eventually("it is back", PATIENCE, || cluster.settled());
    };
    for member in 0..2 {
        switch(
            &mut cluster,
            member,
            released(PREVIOUS_RELEASE, "quorate").unwrap(),
        );
    }
    for member in 0..2 {
        interrupt_batches(&mut cluster, 4, 5, 1);
        switch(&mut cluster, member, program());
    }
    interrupt_batches(&mut cluster, 4, 5, 1);
    assert!(cluster.metric(5, "quorate_batches_total") > Some(0));
}

#[test]
#[ignore = "needs the programs of earlier releases"]
fn a_ring_with_proxies_upgrades_members_first() {
    if released(PREVIOUS_RELEASE, "quorate").is_none() {
        return;
    }
    let mut cluster = Cluster::start_dev(5, &["--nodes=3", "--proxies=2"], &[LOAD_TIMEOUT]);
    let epoch = |cluster: &Cluster| cluster.metric(0, "quorate_ring_epoch");
    // A rollback takes the opposite order.
    for node in (0..5).rev() {
        replace(
            &mut cluster,
            node,
            &mut released(PREVIOUS_RELEASE, "quorate").unwrap(),
        );
        eventually("it is back", PATIENCE, || {
            cluster.ask(node, &["health", "--ready"]).1
        });
    }
    eventually("the proxies are attached", PATIENCE, || cluster.settled());
    let before = epoch(&cluster);
    // A new proxy also works with old members.
    replace(&mut cluster, 4, &mut program());
    let is_attached = |cluster: &Cluster, node: usize| {
        cluster.ring_status(node)["nodes"][node]["attached"] == true
            && cluster.reachable(node) == [true; 5]
    };
    eventually("the new proxy is attached", PATIENCE, || {
        is_attached(&cluster, 4)
    });
    assert_eq!(cluster.connect(4).incr("count", 1), Ok(1));

    let load = Clients::start(&[cluster.nodes[3].resp.clone()], 2);
    for node in 0..3 {
        replace(&mut cluster, node, &mut program());
        eventually("it is back", PATIENCE, || {
            cluster.ask(node, &["health", "--ready"]).1
        });
        load.go_on(50);
    }
    eventually("all are connected", PATIENCE, || cluster.settled());
    is_named(&cluster, 0, "node-3 speaks the older protocol 16");
    subscriptions_count_at_once(&cluster, 3, 4, 0..10);
    subscriptions_count_at_once(&cluster, 4, 3, 10..20);
    assert_eq!(load.finish().1, [""; 0]);

    replace(&mut cluster, 3, &mut program());
    eventually("so is the other", PATIENCE, || is_attached(&cluster, 3));
    assert_eq!(epoch(&cluster), before);
    assert_eq!(cluster.connect(3).incr("count", 1), Ok(2));
    eventually("no node is older", PATIENCE, || {
        older(&cluster, 0) == json!([])
    });
    subscriptions_count_at_once(&cluster, 3, 4, 20..30);
}

#[test]
#[ignore = "needs the programs of earlier releases"]
fn a_loss_is_given_up_beside_a_node_of_the_previous_release() {
    let Some(mut previous) = released(PREVIOUS_RELEASE, "quorate") else {
        return;
    };
    let mut cluster = Cluster::start(
        3,
        &[
            LOAD_TIMEOUT,
            "on_loss=continue",
            "auto_remove_after=45s",
            "persist=off",
        ],
    );
    eventually("all are ready", PATIENCE, || cluster.settled());
    replace(&mut cluster, 2, &mut previous);
    eventually("it is back", PATIENCE, || cluster.settled());
    assert_eq!(cluster.connect(2).incr("count", 5), Ok(5));
    let loss = |cluster: &Cluster| cluster.metric(2, "quorate_ring_loss_epoch");
    let before = loss(&cluster);
    cluster.kill(0);
    cluster.kill(1);
    cluster.restart(0);
    cluster.restart(1);
    eventually("the loss is given up", PATIENCE, || {
        loss(&cluster) > before && cluster.settled()
    });
    for node in 0..3 {
        assert_eq!(cluster.connect(node).incr("count", 1), Ok(node + 1));
    }
}

/// Each node reads locally, tracks a key that the next one changes, and fills an entry that the next one reads.
fn leases_and_fills_work(cluster: &Cluster) {
    for node in 0..cluster.nodes.len() {
        let (key, mut other) = (
            format!("leased:{node}"),
            cluster.connect((node + 1) % cluster.nodes.len()),
        );
        call(&mut other, &format!("SET {key} old"));
        until_local(
            cluster,
            node,
            &format!("GET {key}"),
            &redis::Value::BulkString("old".into()),
        );

        let url = format!("redis://{}/?protocol=resp3", cluster.nodes[node].resp);
        let mut own = redis::Client::open(url).unwrap().get_connection().unwrap();
        let (sender, pushes) = std::sync::mpsc::channel();
        own.set_push_sender(sender);
        call(&mut own, "CLIENT TRACKING ON");
        eventually("the key stays tracked", PATIENCE, || {
            call(&mut own, &format!("GET {key}"));
            call(&mut own, "PING");
            pushes.try_iter().count() == 0
        });
        call(&mut other, &format!("SET {key} new"));
        assert_eq!(own.get(&key), Ok("new".to_owned()));
        eventually("it is invalidated", PATIENCE, || {
            call(&mut own, "PING");
            pushes
                .try_iter()
                .any(|push| push.kind == redis::PushKind::Invalidate)
        });

        let fetch = |connection: &mut redis::Connection| -> Vec<Option<String>> {
            redis::cmd("QUORATE")
                .arg("FETCH")
                .arg(format!("filled:{node}"))
                .query(connection)
                .unwrap()
        };
        let mut own = cluster.connect(node);
        let token = fetch(&mut own).pop().flatten().unwrap();
        call(
            &mut own,
            &format!("QUORATE FILL filled:{node} {token} page PX 60000"),
        );
        assert!(fetch(&mut other).contains(&Some("page".into())));
    }
}

/// Restarts a node with another program, and without the settings that `dev` has gained since.
fn replace(cluster: &mut Cluster, node: usize, program: &mut Command) {
    const KEPT: &str = "cluster node role data_dir ca_file cert_file key_file resp_listen quic_listen http_listen admin_socket seeds request_timeout script_timeout persist on_loss auto_remove_after";
    cluster.end(node);
    let config = &cluster.nodes[node].config;
    let text = std::fs::read_to_string(config).unwrap();
    let lines = text.lines().filter(|line| {
        KEPT.split(' ')
            .any(|key| line.starts_with(&format!("{key} =")))
    });
    std::fs::write(config, Vec::from_iter(lines).join("\n")).unwrap();
    let child = program
        .args(["run", "--config"])
        .arg(config)
        .stderr(cluster.log_file(node))
        .spawn()
        .unwrap();
    cluster.follow(node, child);
}

fn is_named(cluster: &Cluster, node: usize, text: &str) {
    for command in [&["ring", "status"][..], &["doctor"]] {
        eventually(&format!("{command:?} says: {text}"), PATIENCE, || {
            Vec::from_iter(cluster.ask(node, command).0.split_whitespace())
                .join(" ")
                .contains(text)
        });
    }
}

fn older(cluster: &Cluster, node: usize) -> Value {
    cluster.ring_status(node)["older"].take()
}

fn released(release: &str, program: &str) -> Option<Command> {
    let Some(dir) = std::env::var_os("QUORATE_RELEASES") else {
        skipped(
            "programs of earlier releases",
            "tests/upgrade/run builds them",
        );
        return None;
    };
    let mut command = Command::new(PathBuf::from(dir).join(release).join(program));
    command.env_clear();
    Some(command)
}
