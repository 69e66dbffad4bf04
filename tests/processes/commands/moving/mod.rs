//! Moving in from Redis while things go wrong: exit code 0 must mean that the data is equal.

mod backups;
mod forms;
mod mixed;
mod sources;
mod streams;
mod target;
mod verify;

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Child;

use redis::{Connection, InfoDict, Value};
use support::redis_server::Redis;
use support::transfer::{contents, run};
use support::{Cluster, PATIENCE, connect, eventually, program, signal};
use tempfile::NamedTempFile;

/// `quorate import --follow` through the first node, killed when dropped.
pub(super) struct Follower {
    pub(super) process: Child,
    output: NamedTempFile,
}

impl Follower {
    pub(super) fn start(source: &Redis, cluster: &Cluster, args: &[&str]) -> Self {
        let output = NamedTempFile::new().unwrap();
        let file = File::create(&output).unwrap();
        let process = program()
            .args(["import", &format!("redis://{}", source.address), "--follow"])
            .args(["--node", &cluster.nodes[0].resp])
            .args(args)
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        Self { process, output }
    }

    /// Starts a follower, and waits until it has copied the snapshot.
    fn following(source: &Redis, cluster: &Cluster, args: &[&str]) -> Self {
        let follower = Self::start(source, cluster, args);
        follower.await_text("following, lag");
        follower
    }

    fn text(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap()
    }

    pub(super) fn await_text(&self, part: &str) {
        eventually(part, PATIENCE, || self.text().contains(part));
    }

    /// Interrupts it. Returns its output, and whether it has succeeded.
    pub(super) fn finish(self) -> (String, bool) {
        signal(self.process.id(), "-INT");
        self.await_end()
    }

    fn await_end(mut self) -> (String, bool) {
        eventually("it ends", 3 * PATIENCE, || {
            self.process.try_wait().unwrap().is_some()
        });
        (self.text(), self.process.wait().unwrap().success())
    }

    /// Interrupts it, and checks its claim.
    fn assert_complete(self, source: &mut Connection, cluster: &Cluster) -> String {
        let (text, is_complete) = self.finish();
        assert!(is_complete && text.contains("nothing is missing"), "{text}");
        assert_equal(source, &mut cluster.connect(0), &text);
        text
    }

    /// It has to give up by itself.
    fn assert_fails(self, reason: &str) {
        let (text, is_complete) = self.await_end();
        assert!(!is_complete && text.contains(reason), "{text}");
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// A primary, its replica and a Sentinel that acts quickly.
struct Monitored {
    servers: Vec<Redis>,
    sentinel: Redis,
}

impl Monitored {
    fn start(start: impl Fn(&[&str]) -> Option<Redis>) -> Option<Self> {
        let servers = vec![start(SOURCE)?, start(SOURCE)?];
        let sentinel = start(&["--sentinel"])?;
        replicate(&servers[1], &servers[0].address);
        let address = servers[0].address.replace(':', " ");
        run_all(
            &mut connect(&sentinel.address),
            &format!(
                "SENTINEL DEBUG info-period 200 ping-period 100 publish-period 200 tilt-trigger 60000;\
                 SENTINEL MONITOR cache {address} 1;SENTINEL SET cache failover-timeout 2000"
            ),
        );
        Some(Self { servers, sentinel })
    }

    fn primary(&self) -> &Redis {
        let line = "SENTINEL GET-MASTER-ADDR-BY-NAME cache";
        let address = run::<Vec<String>>(&mut connect(&self.sentinel.address), line).join(":");
        let mut servers = self.servers.iter();
        servers
            .find(|server| server.address == address)
            .expect(&address)
    }

    /// Returns once the Sentinel names another primary.
    fn fail_over(&self) {
        let former = &self.primary().address;
        let sentinel = &mut connect(&self.sentinel.address);
        eventually("it has another primary", PATIENCE, || {
            // It refuses while it knows no replica, and during a failover.
            drop(attempt(sentinel, "SENTINEL FAILOVER cache"));
            self.primary().address != *former
        });
    }
}

/// Returns once the replica has its primary's data.
fn replicate(replica: &Redis, primary: &str) {
    let replica = &mut connect(&replica.address);
    run::<()>(replica, &format!("REPLICAOF {}", primary.replace(':', " ")));
    await_link(replica, "up");
}

fn await_link(replica: &mut Connection, status: &str) {
    eventually(&format!("the link is {status}"), PATIENCE, || {
        run::<String>(replica, "INFO").contains(&format!("master_link_status:{status}"))
    });
}

pub(super) fn number(server: &mut Connection, field: &str) -> u64 {
    run::<InfoDict>(server, "INFO").get(field).expect(field)
}

/// Commands with `;` between them.
fn run_all(server: &mut Connection, lines: &str) {
    lines.split(';').for_each(|line| run::<()>(server, line));
}

fn attempt(server: &mut Connection, line: &str) -> redis::RedisResult<Value> {
    let words = Vec::from_iter(line.split(' '));
    redis::Cmd::new().arg(words).query(server)
}

/// Sets the keys `k0`, `k1` and so on.
fn set_keys(server: &mut Connection, numbers: std::ops::Range<u32>, value: &str) {
    let mut pipeline = redis::pipe();
    for number in numbers {
        pipeline.set(format!("k{number}"), value);
    }
    pipeline.exec(server).unwrap();
}

/// Makes the ring evict keys, and then frees the room again.
fn overfill(node: &mut Connection) {
    let evicted = |node: &mut Connection| -> u64 {
        let info: InfoDict = run(node, "QUORATE INFO");
        info.get("ring_evicted_keys").unwrap()
    };
    let before = evicted(node);
    let mut keys = 0;
    while evicted(node) <= before {
        keys += 1;
        drop(attempt(node, &format!("SETRANGE filler{keys} 500000 x")));
    }
    (1..=keys).for_each(|key| drop(attempt(node, &format!("DEL filler{key}"))));
}

/// Compares two servers without the code of `verify`.
fn assert_equal(source: &mut Connection, node: &mut Connection, context: &str) {
    let [expected, found] = [source, node].map(everything);
    let mut keys = expected.keys().chain(found.keys());
    if let Some(key) = keys.find(|key| expected.get(*key) != found.get(*key)) {
        let [expected, found] = [&expected, &found].map(|all| format!("{:.900?}", all.get(key)));
        panic!("{key}: {found:.900}, not {expected:.900}\n{context}");
    }
}

/// Each key with its value, all its expiries, its groups and their pending entries.
fn everything(server: &mut Connection) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for ((database, key), (kind, expiry, items)) in contents(server) {
        run::<()>(server, &format!("SELECT {database}"));
        let details = match &*kind {
            "hash" => expiries_of_fields(server, &key, &items),
            "stream" => groups(server, &key),
            _ => String::new(),
        };
        let items = String::from_iter(items.iter().map(|item| format!(" {}", item.escape_ascii())));
        all.insert(
            format!("{} in {database}", key.escape_ascii()),
            format!("{kind} until {expiry} {details}:{items}"),
        );
    }
    run::<()>(server, "SELECT 0");
    all
}

fn expiries_of_fields(server: &mut Connection, key: &[u8], items: &[Vec<u8>]) -> String {
    let names = Vec::from_iter(items.iter().step_by(2));
    let mut question = redis::cmd("HPEXPIRETIME");
    question.arg((key, "FIELDS", names.len())).arg(names);
    // Redis 7.0 lacks the command.
    let expiries: Vec<i64> = question.query(server).unwrap_or_default();
    let expiring = expiries.into_iter().enumerate().filter(|(_, at)| *at >= 0);
    format!("{:?}", Vec::from_iter(expiring))
}

fn groups(server: &mut Connection, key: &[u8]) -> String {
    let ask = redis::cmd("XINFO").arg(("GROUPS", key)).query(server);
    let groups: Vec<BTreeMap<String, Value>> = ask.unwrap();
    let mut described = Vec::new();
    for group in groups {
        let name: Vec<u8> = redis::from_redis_value(group["name"].clone()).unwrap();
        let mut question = redis::cmd("XPENDING");
        question.arg((key, &name, "-", "+", 1_000_000));
        let rows: Vec<(String, Option<String>, i64, u64)> = question.query(server).unwrap();
        let row = |(id, consumer, _idle, count): (_, Option<String>, _, _)| {
            (id, consumer.unwrap_or_default(), count)
        };
        let facts = ["name", "last-delivered-id", "entries-read"].map(|fact| &group[fact]);
        described.push(format!(
            "{facts:?} {:?}",
            Vec::from_iter(rows.into_iter().map(row))
        ));
    }
    described.concat()
}

const SOURCE: &[&str] = &[
    "--repl-diskless-sync-delay",
    "0",
    "--enable-debug-command",
    "yes",
];
const NO_VALKEY: &str = "valkey-server is not installed";
