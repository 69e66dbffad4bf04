//! Clients in Sentinel mode stay with the node on their host, leave it when it fails, and come back.
//!
//! Each node has a loopback address of its own. Clients connect from that of the first node, unless a test says otherwise.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use redis::Commands;
use support::{
    Cluster, FEW_PARTITIONS, PATIENCE, call, connect, eventually, expect, free_ports, http_get,
    skipped,
};

use crate::commands::clients::python;
use crate::cuts::{cut, in_namespace, run};

/// A ring whose nodes are in both modes.
pub(crate) struct Hosts {
    pub(crate) cluster: Cluster,
    pub(crate) sentinels: Vec<String>,
}

impl Hosts {
    /// The first of `order` is on the clients' host. The members come first in the ring, and then the proxies.
    pub(crate) fn start(members: u16, order: &[u16], settings: &[&str]) -> Self {
        let count = u16::try_from(order.len()).unwrap();
        let [first_port, first_sentinel] = [free_ports(count), free_ports(count)];
        let mut args = vec![
            format!("--nodes={members}"),
            format!("--proxies={}", count - members),
            format!("--resp-port={first_port}"),
        ];
        let mut sentinels = Vec::new();
        for (host, node) in (1..).zip(order) {
            let on = format!("--set-on=node-{node}");
            let resp = format!("127.0.0.{host}:{}", first_port + node);
            let sentinel = format!("127.0.0.{host}:{}", first_sentinel + node);
            args.push(format!("{on}:resp_listen={resp}"));
            args.push(format!("{on}:resp_announce={resp}"));
            args.push(format!("{on}:sentinel_listen={sentinel}"));
            sentinels.push(sentinel);
        }
        let args = Vec::from_iter(args.iter().map(String::as_str));
        let settings = [&[FEW_PARTITIONS, "cluster_mode=emulated"], settings].concat();
        let hosts = Self {
            cluster: Cluster::start_dev(count, &args, &settings),
            sentinels,
        };
        hosts.await_lists();
        hosts
    }

    fn await_lists(&self) {
        for sentinel in &self.sentinels {
            eventually("each Sentinel lists the others", PATIENCE, || {
                let mut list = redis::cmd("SENTINEL");
                let listed: Vec<redis::Value> = list
                    .arg(&["SENTINELS", "mymaster"])
                    .query(&mut connect(sentinel))
                    .unwrap();
                listed.len() + 1 == self.sentinels.len()
            });
        }
    }

    /// The answer of each Sentinel that runs to a client on this host.
    pub(crate) fn primaries(&self, host: [u8; 4]) -> Vec<String> {
        let ask = |sentinel: &String| {
            let socket =
                socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
            socket.bind(&SocketAddr::from((host, 0)).into()).unwrap();
            socket
                .connect(&sentinel.parse::<SocketAddr>().unwrap().into())
                .ok()?;
            let mut stream = TcpStream::from(socket);
            stream
                .write_all(b"SENTINEL get-master-addr-by-name mymaster\r\nQUIT\r\n")
                .ok()?;
            let mut reply = String::new();
            stream.read_to_string(&mut reply).ok()?;
            let words = reply
                .lines()
                .filter(|line| !line.starts_with(['*', '$', '+']));
            Some(Vec::from_iter(words).join(":"))
        };
        self.sentinels.iter().filter_map(ask).collect()
    }

    fn restart(&mut self, node: usize) {
        self.cluster.restart(node);
        eventually("it is back", PATIENCE, || self.cluster.settled());
        self.await_lists();
    }
}

/// An application that keeps counting.
struct Application {
    kind: &'static str,
    process: Child,
    output: BufReader<ChildStdout>,
}

/// What an application has met with since its last report.
#[derive(Debug)]
struct Report {
    kind: &'static str,
    outage_s: f64,
    nodes: Vec<String>,
}

struct Applications(Vec<Application>);

impl Applications {
    fn start(hosts: &Hosts) -> Option<Self> {
        let copied = std::fs::copy(
            "tests/clients/sentinels.mjs",
            "target/clients/sentinels.mjs",
        );
        let Some(python) = python().filter(|_| copied.is_ok()) else {
            skipped("sentinels", "no libraries: run tests/clients/install");
            return None;
        };
        let start = |kind: &&'static str| {
            // node-redis computes for a tenth of a second per connection, and a move takes several. Beside the nodes of
            // other tests, its outage would mostly be its wait for a processor.
            let mut command = Command::new("nice");
            command.arg(if *kind == "node-redis" {
                "-n-10"
            } else {
                "-n0"
            });
            if kind.contains("ioredis") || *kind == "node-redis" {
                command.args(["node", "target/clients/sentinels.mjs"]);
            } else {
                command.arg(&python).arg("tests/clients/sentinels.py");
            }
            command.arg(kind).args(&hosts.sentinels);
            let mut process = command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let output = BufReader::new(process.stdout.take().unwrap());
            Application {
                kind,
                process,
                output,
            }
        };
        let mut all = Self(FOLLOWERS.iter().chain(&OTHERS).map(start).collect());
        // Each reports once it has counted.
        all.reports(Duration::ZERO);
        Some(all)
    }

    fn reports(&mut self, after: Duration) -> Vec<Report> {
        pause(after);
        let report = |of: &mut Application| {
            writeln!(of.process.stdin.as_mut().unwrap()).unwrap();
            let mut line = String::new();
            of.output.read_line(&mut line).unwrap();
            let mut words = line.split_whitespace();
            Report {
                kind: of.kind,
                outage_s: words.next().expect(of.kind).parse().expect(&line),
                nodes: words.map(str::to_owned).collect(),
            }
        };
        let reports = Vec::from_iter(self.0.iter_mut().map(report));
        eprintln!("{reports:.2?}");
        reports
    }

    /// Each has had at most a short outage, and uses another node than this one.
    fn have_left(&mut self, node: &str) {
        for report in self.reports(Duration::from_secs(7)) {
            assert!(
                report.outage_s < 5.0 && report.nodes.last().unwrap() != node,
                "{report:?}"
            );
        }
    }

    /// Those that follow announcements use this node, and none has had a long outage.
    fn are_back(&mut self, node: &str, outage_max_s: f64) {
        for report in self.reports(Duration::from_secs(4)) {
            let is_back = report.nodes.last().unwrap() == node || OTHERS.contains(&report.kind);
            assert!(is_back && report.outage_s < outage_max_s, "{report:?}");
        }
    }
}

impl Drop for Applications {
    fn drop(&mut self) {
        for application in &mut self.0 {
            let _killed = application.process.kill();
            let _ended = application.process.wait();
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_healthy_ring_moves_no_client_and_a_rolling_restart_brings_them_back() {
    let mut hosts = Hosts::start(3, &[0, 1, 2], &[]);
    let Some(mut applications) = Applications::start(&hosts) else {
        return;
    };
    let own = hosts.cluster.nodes[0].resp.clone();
    for report in applications.reports(Duration::from_secs(8)) {
        assert_eq!(report.nodes, [&*own], "{report:?}");
    }
    for node in 0..3 {
        hosts.cluster.end(node);
        hosts.restart(node);
        applications.are_back(&own, 3.0);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn clients_leave_a_member_that_is_dead_or_cut_off() {
    in_namespace(
        "sentinels::clients_leave_a_member_that_is_dead_or_cut_off",
        || {
            clients_leave(0, &[0, 1, 2]);
        },
    );
}

#[test]
#[ignore = "slow: real processes"]
fn clients_leave_a_proxy_that_is_dead_or_cut_off() {
    in_namespace(
        "sentinels::clients_leave_a_proxy_that_is_dead_or_cut_off",
        || {
            clients_leave(3, &[3, 4, 0, 1, 2]);
        },
    );
}

fn clients_leave(own: usize, order: &[u16]) {
    let mut hosts = Hosts::start(3, order, &[]);
    let address = hosts.cluster.nodes[own].resp.clone();
    let others = Vec::from_iter((0..order.len()).filter(|node| *node != own));
    let Some(mut applications) = Applications::start(&hosts) else {
        return;
    };
    cut(&hosts.cluster, &[own], &others);
    applications.have_left(&address);
    let mut named = hosts.primaries([127, 0, 0, 1]);
    named.dedup();
    assert!(named.len() == 1 && named[0] != address, "{named:?}");
    run("nft", &["flush table ip cuts"]);
    hosts.await_lists();
    applications.are_back(&address, 5.0);

    // Not all have come back.
    let mut applications = Applications::start(&hosts).unwrap();
    hosts.cluster.kill(own);
    applications.have_left(&address);
    hosts.restart(own);
    applications.are_back(&address, 5.0);
}

/// Another Sentinel may name a node that has already closed its connections.
#[test]
#[ignore = "slow: real processes"]
fn a_client_that_comes_back_to_a_node_that_is_cut_off_is_sent_away_again() {
    in_namespace(
        "sentinels::a_client_that_comes_back_to_a_node_that_is_cut_off_is_sent_away_again",
        || {
            for mode in ["cluster_mode=emulated", "cluster_mode=off"] {
                let hosts = Hosts::start(3, &[0, 1, 2], &[mode, "keyspace_levels=page:=one"]);
                let own = &hosts.cluster.nodes[0].resp;
                let () = hosts.cluster.connect(0).set("page:1", "html").unwrap();
                let before = sending(own, "PING\r\n");
                cut(&hosts.cluster, &[0], &[1, 2]);
                assert_eq!(until_closed(before), "+PONG\r\n");

                let mut stays = hosts.cluster.connect(0);
                for (command, reply) in [
                    ("INCR other", "-"),
                    ("SUBSCRIBE news", "*3\r\n$9\r\nsubscribe"),
                    ("PUBLISH news 1", ":0"),
                ] {
                    assert_eq!(stays.get("page:1"), Ok("html".to_owned()));
                    assert!(redis::cmd("INFO").exec(&mut stays).is_ok());
                    let replies = until_closed(sending(own, &format!("{command}\r\nPING end\r\n")));
                    assert!(
                        replies.starts_with(reply) && replies.ends_with("end\r\n"),
                        "{mode}, {command}: {replies}"
                    );
                }
                run("nft", &["flush table ip cuts"]);
            }
        },
    );
}

fn sending(address: &str, commands: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(commands.as_bytes()).unwrap();
    stream
}

fn until_closed(mut stream: TcpStream) -> String {
    let mut replies = String::new();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let read = stream.read_to_string(&mut replies);
    assert!(read.is_ok(), "{read:?} after {replies:?}");
    replies
}

#[test]
#[ignore = "slow: real processes"]
fn no_sentinel_names_a_killed_node_to_the_clients_on_its_host() {
    let hosts = Hosts::start(3, &[0, 1, 2, 3], &[]);
    for node in [3, 0] {
        let own = &hosts.cluster.nodes[node].resp;
        hosts.cluster.kill(node);
        eventually("its port is closed", PATIENCE, || {
            TcpStream::connect(own).is_err()
        });
        let mut named = hosts.primaries([127, 0, 0, u8::try_from(node).unwrap() + 1]);
        named.dedup();
        let others = &hosts.cluster.nodes[..3];
        let is_other = |member: &String| member != own && named == [&**member];
        assert!(
            others.iter().any(|member| is_other(&member.resp)),
            "{named:?}"
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn all_sentinels_give_a_client_the_same_answer_and_its_subscribers_cost_no_messages() {
    let hosts = Hosts::start(3, &[0, 1, 2, 3, 4], &[]);
    let nodes = &hosts.cluster.nodes;
    for last in 1..20 {
        let mut named = hosts.primaries([127, 0, 0, last]);
        assert_eq!(named.len(), nodes.len());
        named.dedup();
        match nodes.get(usize::from(last) - 1) {
            Some(on_host) => assert_eq!(named, [&*on_host.resp]),
            None => assert!(
                nodes[..3].iter().any(|member| named == [&*member.resp]),
                "{named:?}"
            ),
        }
    }
    let packets_per_s = || {
        let packets = || {
            let page = http_get(&nodes[0].http, "/metrics").unwrap();
            let rows = page
                .lines()
                .filter(|row| row.starts_with("quorate_peer_packets_sent_total{"));
            rows.map(|row| row.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
                .sum::<u64>()
        };
        let before = packets();
        pause(Duration::from_secs(4));
        (packets() - before) / 4
    };
    let without = packets_per_s();
    let mut connections = Vec::from_iter(hosts.sentinels.iter().map(|address| connect(address)));
    let mut subscribers = Vec::from_iter(connections.iter_mut().map(redis::Connection::as_pubsub));
    for subscriber in &mut subscribers {
        subscriber.psubscribe("*").unwrap();
        subscriber
            .set_read_timeout(Some(Duration::from_millis(10)))
            .unwrap();
    }
    let with = packets_per_s();
    assert!(
        with < without + 8,
        "{with} packets a second, and {without} without subscribers"
    );
    assert!(
        subscribers
            .iter_mut()
            .all(|subscriber| subscriber.get_message().is_err())
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_node_without_a_quorum_serves_what_its_levels_allow() {
    in_namespace(
        "sentinels::a_node_without_a_quorum_serves_what_its_levels_allow",
        || {
            let hosts = Hosts::start(3, &[0, 1, 2], &["keyspace_levels=page:=one"]);
            let cluster = &hosts.cluster;
            let own = &*cluster.nodes[0].resp;
            let () = cluster.connect(0).set("page:1", "html").unwrap();
            let error_of = |key: &str| {
                let read: redis::RedisResult<Option<String>> = cluster.connect(0).get(key);
                read.err().and_then(|error| Some(error.code()?.to_owned()))
            };
            let serves_pages = || {
                assert_eq!(cluster.connect(0).get("page:1"), Ok("html".to_owned()));
                assert_eq!(cluster.connect(0).set("page:2", "html"), Ok(()));
            };
            // While the others run, they are the better place for everything else.
            cut(cluster, &[0], &[1, 2]);
            eventually("it sends clients away", PATIENCE, || {
                error_of("other").is_some_and(|code| code == "MOVED")
            });
            serves_pages();
            let has_role = |role: &str, in_hello: &str| {
                let client = &mut cluster.connect(0);
                expect(client, "ROLE", role);
                expect(client, "INFO replication", &format!("role:{role}"));
                let nodes = call(client, "CLUSTER NODES");
                assert_eq!(nodes.contains("myself,master"), role == "master", "{nodes}");
                expect(client, "HELLO", in_hello);
            };
            has_role("slave", "replica");
            let hello = call(&mut connect(&hosts.sentinels[0]), "HELLO");
            assert!(
                hello.contains("sentinel") && !hello.contains("role"),
                "{hello}"
            );
            assert_ne!(hosts.primaries([127, 0, 0, 1])[0], own);
            (1..3).for_each(|node| cluster.kill(node));
            eventually("it names itself", PATIENCE, || {
                hosts.primaries([127, 0, 0, 1]) == [own]
            });
            serves_pages();
            assert_eq!(error_of("other").unwrap(), "NOQUORUM");
            has_role("master", "master");
        },
    );
}

fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// The clients that listen to the Sentinels, or keep asking them. The last three are imitations.
const FOLLOWERS: [&str; 5] = [
    "node-redis",
    "ioredis-detector",
    "jedis",
    "go-redis",
    "redisson",
];
/// The clients that ask only when their connection has ended. The last one is an imitation.
const OTHERS: [&str; 3] = ["redis-py", "ioredis", "lettuce"];
