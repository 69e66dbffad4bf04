//! Real processes whose links are cut with nftables. Each test runs again in a network namespace of its own.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use redis::{Connection, RedisResult, Value};
use support::{Cluster, FEW_PARTITIONS, PATIENCE, eventually, skipped};

#[test]
#[ignore = "slow: starts a cluster"]
fn a_split_gives_no_wrong_answer() {
    in_namespace("cuts::a_split_gives_no_wrong_answer", || {
        let cluster = Cluster::start(5, &[FEW_PARTITIONS, "cache=none"]);
        let [smaller, larger] = &mut [0, 2].map(|node| clients(&cluster, node));
        for command in ["SET s@ ann", "SET c@ 100", "SET old@ v"] {
            assert!(
                on_keys(larger, command).iter().all(Result::is_ok),
                "{command}"
            );
        }
        cut(&cluster, &[0, 1], &[2, 3, 4]);
        eventually("every key can be set", PATIENCE, || {
            on_keys(larger, "SET c@ 0").iter().all(Result::is_ok)
        });
        let deleted = on_keys(larger, "DEL s@");
        let is_lent = |key: usize| {
            deleted[key]
                .as_ref()
                .is_err_and(|error| error.code() == Some("UNCERTAIN"))
        };
        assert!(
            (0..deleted.len()).all(|key| is_lent(key) || deleted[key] == Ok(Value::Int(1))),
            "{deleted:?}"
        );
        for (key, read) in on_keys(larger, "GET old@").iter().enumerate() {
            let is_unknown = read
                .as_ref()
                .is_err_and(|error| error.to_string().contains("the key is unknown"));
            assert!(is_unknown || *read == Ok(bulk("v")), "old{key}: {read:?}");
        }
        assert!(
            on_keys(larger, "INCR c@")
                .iter()
                .all(|count| *count == Ok(Value::Int(1)))
        );
        for command in ["GET s@", "INCR c@"] {
            assert!(
                on_keys(smaller, command).iter().all(Result::is_err),
                "{command}"
            );
        }
        assert!(cluster.metric(2, "quorate_partitions_lent") > Some(0));
        for report in [cluster.ask(2, &["ring", "status"]).0, cluster.doctor(2).0] {
            assert!(
                report.contains("are on loan to stand-ins")
                    && report.contains("--force node-0 node-1"),
                "{report}"
            );
        }
        run("nft", &["delete table ip cuts"]);
        eventually("the loan has ended", PATIENCE, || {
            cluster.settled()
                && (0..5).all(|node| cluster.metric(node, "quorate_partitions_lent") == Some(0))
        });
        for client in [smaller, larger] {
            for (command, value) in [
                ("GET c@", bulk("1")),
                ("GET s@", Value::Nil),
                ("GET old@", bulk("v")),
            ] {
                let read = on_keys(client, command);
                assert!(
                    read.iter().all(|read| read.as_ref() == Ok(&value)),
                    "{command}: {read:?}"
                );
            }
        }
    });
}

/// It names no setting that 0.4.0 lacks, and lists all wrong answers, so that it can run with `QUORATE_TEST_PROGRAM`.
#[test]
#[ignore = "slow: starts a cluster"]
fn the_sides_of_a_split_never_contradict_each_other() {
    const NAME: &str = "cuts::the_sides_of_a_split_never_contradict_each_other";
    in_namespace(NAME, || {
        let cluster = Cluster::start(5, &[FEW_PARTITIONS]);
        let [smaller, larger] = &mut [0, 2].map(|node| clients(&cluster, node));
        for command in ["SET s@ ann", "SET v@ old", "SET c@ 10", "SET lock@ A EX 8"] {
            assert!(on_keys(larger, command).iter().all(Result::is_ok));
        }
        cut(&cluster, &[0, 1], &[2, 3, 4]);
        sleep(Duration::from_secs(4));
        let prolonged = on_keys(larger, "PEXPIRE lock@ 60000");
        let deleted = on_keys(larger, "DEL s@");
        let session = on_keys(smaller, "GET s@");
        let set = on_keys(smaller, "SET v@ new");
        let value = on_keys(larger, "GET v@");
        on_keys(smaller, "INCR c@");
        let reset = on_keys(larger, "SET c@ 0");
        let count = on_keys(smaller, "INCR c@");
        sleep(Duration::from_secs(4));
        let taken = on_keys(smaller, "SET lock@ B NX");
        assert!(deleted.contains(&Ok(Value::Int(1))) && reset.contains(&Ok(Value::Okay)));
        let pairs = [
            (
                "a deleted session",
                deleted,
                Value::Int(1),
                session,
                bulk("ann"),
            ),
            ("a replaced value", set, Value::Okay, value, bulk("old")),
            (
                "a second holder",
                prolonged,
                Value::Int(1),
                taken,
                Value::Okay,
            ),
            (
                "a count that was reset",
                reset,
                Value::Okay,
                count,
                Value::Int(12),
            ),
        ];
        let wrong = pairs.map(|(name, first, done, second, wrong)| {
            let both = first.iter().zip(&second);
            let is_wrong = |(first, second): &(&RedisResult<Value>, &RedisResult<Value>)| {
                first.as_ref() == Ok(&done) && second.as_ref() == Ok(&wrong)
            };
            (name, both.filter(is_wrong).count())
        });
        assert!(wrong.iter().all(|(_, keys)| *keys == 0), "{wrong:?}");
    });
}

#[test]
#[ignore = "slow: starts a cluster"]
fn a_read_does_not_wait_for_a_cut_link() {
    in_namespace("cuts::a_read_does_not_wait_for_a_cut_link", || {
        let cluster = Cluster::start(3, &[FEW_PARTITIONS, "request_timeout=5s"]);
        let mut writer = cluster.connect(0);
        let mut reader = cluster.connect(1);
        // A read that waited for the link would take the whole timeout.
        reader
            .set_read_timeout(Some(Duration::from_secs(3)))
            .unwrap();
        cut(&cluster, &[0], &[1]);
        for key in 0..160 {
            redis::cmd("SET")
                .arg(key)
                .arg("new")
                .exec(&mut writer)
                .unwrap();
            assert_eq!(
                redis::cmd("GET").arg(key).query(&mut reader),
                Ok(bulk("new")),
                "{key}"
            );
            sleep(Duration::from_millis(50));
        }
        assert!(
            !run("nft", &["list table ip cuts"]).contains("packets 0 "),
            "the link is cut both ways"
        );
    });
}

pub(crate) fn in_namespace(name: &str, test: impl FnOnce()) {
    const IS_INSIDE: &str = "QUORATE_TEST_IN_NAMESPACE";
    if std::env::var_os(IS_INSIDE).is_some() {
        run("ip", &["link", "set", "lo", "up"]);
        return test();
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--net", "--map-root-user"]);
        command
    };
    if !unshare()
        .args(["sh", "-c", "ip link set lo up && nft add table ip cuts"])
        .output()
        .is_ok_and(|output| output.status.success())
    {
        return skipped(name, "it needs nftables, iproute2 and network namespaces");
    }
    let output = unshare()
        .arg(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", name])
        .env(IS_INSIDE, "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("1 passed"), "{text}{errors}");
}

/// Drops all datagrams between two groups of nodes.
pub(crate) fn cut(cluster: &Cluster, one: &[usize], other: &[usize]) {
    let sockets = run("ss", &["-uapnH"]);
    let ports = |nodes: &[usize]| {
        let own = sockets.lines().filter(|line| {
            nodes
                .iter()
                .any(|node| line.contains(&format!("pid={},", cluster.nodes[*node].pid)))
        });
        Vec::from_iter(own.filter_map(|line| line.split_whitespace().nth(3)?.rsplit(':').next()))
            .join(",")
    };
    run("nft", &["add table ip cuts"]);
    run(
        "nft",
        &["add chain ip cuts all_in { type filter hook input priority 0; }"],
    );
    for [from, to] in [[one, other].map(ports), [other, one].map(ports)] {
        let rule = format!("udp sport {{{from}}} udp dport {{{to}}} counter drop");
        run("nft", &["add rule ip cuts all_in", &rule]);
    }
}

pub(crate) fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program} {args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A connection for each of 200 keys. In one pipeline, the first write that fails would stop the others.
fn clients(cluster: &Cluster, node: usize) -> Vec<Connection> {
    Vec::from_iter((0..200).map(|_| cluster.connect(node)))
}

/// Sends a command for all keys at once. `@` stands for the number of the key.
fn on_keys(clients: &mut [Connection], command: &str) -> Vec<RedisResult<Value>> {
    for (key, client) in clients.iter_mut().enumerate() {
        let command = command.replace('@', &key.to_string()) + "\r\n";
        client.send_packed_command(command.as_bytes()).unwrap();
    }
    let reply = |client: &mut Connection| client.recv_response().unwrap().extract_error();
    clients.iter_mut().map(reply).collect()
}

fn bulk(text: &str) -> Value {
    Value::BulkString(text.into())
}
