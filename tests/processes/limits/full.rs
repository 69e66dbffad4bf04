//! Rings that a backlog has filled, and that may not evict.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Stdio};

use support::{Cluster, FEW_PARTITIONS, PATIENCE, eventually};

use super::libraries::backlog;
use super::{command, must, peak_mib, repeat};
use crate::deployed::Deployed;

const LIMIT_MIB: u64 = 96;
const PROXY: usize = 3;

fn start(protection: &str) -> Deployed {
    let limit = format!("max_memory={LIMIT_MIB}MiB");
    Deployed::other(|| {
        Cluster::start_dev(
            4,
            &["--nodes=3", "--proxies=1"],
            &[&limit, protection, FEW_PARTITIONS],
        )
    })
}

fn restart_a_member(cluster: &mut Cluster) {
    assert_within_limit(cluster);
    cluster.end(1);
    cluster.restart(1);
    eventually("it has synced", PATIENCE, || cluster.settled());
}

#[track_caller]
fn assert_within_limit(cluster: &Cluster) {
    let peaks = [0, 1, 2, PROXY].map(|node| peak_mib(cluster, node));
    println!("peaks of {peaks:?} MiB");
    assert!(
        peaks.iter().all(|peak| *peak <= LIMIT_MIB * 105 / 100),
        "{peaks:?} MiB"
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_ring_full_of_strings_serves_reads_and_consumers_across_a_restart() {
    let mut cluster = start("eviction=none");
    let client = &mut cluster.connect(PROXY);
    repeat(client, 0..3_000, "LPUSH jobs #2000");
    let mut members = [0; 50];
    let mut refusals = 0;
    for number in 0.. {
        let is_taken = |reply: redis::RedisResult<()>| {
            reply
                .map_err(|error| assert_eq!(error.code(), Some("OOM"), "{error}"))
                .is_ok()
        };
        refusals += usize::from(!is_taken(
            command(&format!("SET page:{number} #8000")).exec(client),
        ));
        members[number % 50] += usize::from(is_taken(
            command(&format!("SADD set:{} {number}", number % 50)).exec(client),
        ));
        if refusals == 500 {
            break;
        }
    }
    restart_a_member(&mut cluster);
    for node in 0..=PROXY {
        let client = &mut cluster.connect(node);
        assert_eq!(
            std::array::from_fn(
                |set| must::<Vec<u32>>(client, &format!("SMEMBERS set:{set}")).len()
            ),
            members
        );
        redis::pipe()
            .atomic()
            .get("page:0")
            .get("page:1")
            .exec(client)
            .unwrap();
        redis::pipe()
            .atomic()
            .lpop("jobs", None)
            .del("job")
            .exec(client)
            .unwrap();
        repeat(client, 0..9, "BRPOP urgent jobs 1");
    }
    assert_eq!(must::<usize>(client, "LLEN jobs"), 2_960);
    assert_within_limit(&cluster);
}

/// A program that pushes jobs until its input ends, and then works them off.
struct Application(Child, Lines<BufReader<ChildStdout>>);

impl Drop for Application {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn fill_and_drain(extensions: &[&str], protection: &str) {
    let mut cluster = start(protection);
    let mut all = Vec::from_iter(extensions.iter().filter_map(|extension| {
        let mut child = backlog(extension, "full")?
            .arg(&cluster.nodes[PROXY].resp)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Some(Application(child, lines))
    }));
    for Application(_, lines) in &mut all {
        assert_eq!(lines.next().unwrap().unwrap(), "full");
    }
    restart_a_member(&mut cluster);
    for Application(child, _) in &mut all {
        child.stdin.take();
    }
    for Application(_, lines) in &mut all {
        assert_eq!(lines.next().unwrap().unwrap(), "all passed");
    }
    assert_within_limit(&cluster);
    repeat(
        &mut cluster.connect(PROXY),
        0..1_000,
        "LPUSH queue:next #2000",
    );
}

#[test]
#[ignore = "slow: real processes"]
fn workers_drain_a_ring_that_their_producers_have_filled() {
    fill_and_drain(&["rb", "mjs", "py"], "eviction=none");
}

#[test]
#[ignore = "slow: real processes"]
fn each_kind_of_worker_drains_a_ring_of_protected_queues() {
    for extension in ["rb", "mjs", "py"] {
        fill_and_drain(&[extension], "keyspace_evict=queue=never,bull:=never");
    }
}
