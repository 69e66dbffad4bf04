//! Clients in cluster mode leave a node that is dead or cut off.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use support::{Cluster, Node, connect, skipped};

use crate::commands::clients::python;
use crate::cuts::{cut, in_namespace, run};
use crate::sentinels::Hosts;

#[test]
#[ignore = "slow: real processes"]
fn clients_leave_a_dead_node() {
    clients_recover(|cluster, _| cluster.kill(0));
}

#[test]
#[ignore = "slow: real processes"]
fn clients_leave_a_node_that_has_lost_its_peers() {
    in_namespace(
        "failover::clients_leave_a_node_that_has_lost_its_peers",
        || {
            clients_recover(|cluster, _| cut(cluster, &[0], &[1, 2, 3, 4]));
        },
    );
}

/// A client obeys whichever Sentinel has spoken last.
#[test]
#[ignore = "slow: real processes"]
fn the_last_word_of_a_sentinel_in_a_minority_is_a_node_of_the_majority() {
    in_namespace(
        "failover::the_last_word_of_a_sentinel_in_a_minority_is_a_node_of_the_majority",
        || {
            let Hosts { cluster, sentinels } = Hosts::start(5, &[0, 1, 2, 3, 4], &[]);
            let mut sentinel = connect(&sentinels[0]);
            let mut subscriber = sentinel.as_pubsub();
            subscriber.subscribe("+switch-master").unwrap();
            cut(&cluster, &[0, 1], &[2, 3, 4]);
            subscriber
                .set_read_timeout(Some(Duration::from_secs(6)))
                .unwrap();
            let last = std::iter::from_fn(|| subscriber.get_message().ok())
                .last()
                .unwrap();
            let last: String = last.get_payload().unwrap();
            let is_named = |node: &Node| last.ends_with(&node.resp.replace(':', " "));
            assert!(cluster.nodes[2..].iter().any(is_named), "{last}");
        },
    );
}

#[test]
#[ignore = "slow: real processes"]
fn clients_leave_a_node_that_nobody_reaches() {
    in_namespace("failover::clients_leave_a_node_that_nobody_reaches", || {
        clients_recover(|cluster, ports| {
            cut(cluster, &[0], &[1, 2, 3, 4]);
            for side in ["sport", "dport"] {
                run(
                    "nft",
                    &[&format!(
                        "add rule ip cuts all_in tcp {side} {{{ports}}} drop"
                    )],
                );
            }
        });
    });
}

/// All clients begin at the first of five nodes. The fault gets its TCP port.
fn clients_recover(fault: impl FnOnce(&Cluster, &str)) {
    let has = |program: &str, args: [&str; 2]| {
        let output = Command::new(program).args(args).output();
        output.is_ok_and(|output| output.status.success())
    };
    let has_others = has("ruby", ["-rredis", "-e1"]) && has("php", ["--ri", "redis"]);
    let Some(python) = python().filter(|_| has_others) else {
        return skipped("failover", "no libraries: run tests/clients/install");
    };
    let cluster = Hosts::start(5, &[0, 1, 2, 3, 4], &[]).cluster;
    let port = cluster.nodes[0].resp.replace("127.0.0.1:", "");
    let python = python.to_str().unwrap();
    let mut clients = [
        (python, format!("failover.py {port}")),
        ("ruby", format!("failover.rb {port}")),
        ("php", format!("failover.php {port}")),
    ]
    .map(|(interpreter, line)| (start(interpreter, &line), line));
    fault(&cluster, &port);
    std::thread::sleep(Duration::from_secs(7));
    for (client, _) in &mut clients {
        drop(client.stdin.take());
    }
    let outages = clients.map(|(mut client, line)| {
        let mut seconds = String::new();
        client
            .stdout
            .take()
            .unwrap()
            .read_to_string(&mut seconds)
            .unwrap();
        assert!(client.wait().unwrap().success(), "{line}");
        (seconds.trim().parse::<f64>().unwrap(), line)
    });
    eprintln!("{outages:.2?}");
    assert!(
        outages.iter().all(|(seconds, _)| *seconds < 5.0),
        "{outages:?}"
    );
}

fn start(interpreter: &str, line: &str) -> Child {
    let mut client = Command::new(interpreter)
        .args(format!("tests/clients/{line}").split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let first = BufReader::new(client.stdout.as_mut().unwrap())
        .lines()
        .next();
    assert_eq!(first.expect(line).unwrap(), "ready");
    client
}
