//! Native clients in virtual time: what they send, and how stale their near cache is.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use quorate::env::{Clock, Env, MemoryDisk, SeededRng, Tasks};
use quorate::model::{Database, Millis, NodeTag, lock};
use quorate::net::{CallError, DialError, Dialler, Lane, Operations, ReplySink, Transport};
use quorate::wire::{FrameReader, Operation};
use quorate::{Client, Error, Value};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Plan, now};
use crate::merging::plain_plan;
use crate::ring;
use crate::run::{run_seed, spawn};
use crate::world::faults::{Fault, Faults};
use crate::world::full;
use crate::world::network::SimTransport;

/// The transport of a client. It counts the frames that requests wait for.
#[derive(Debug)]
pub(crate) struct Counting {
    transport: SimTransport,
    seed: NodeTag,
    frames: Mutex<Vec<NodeTag>>,
}

impl Transport for Counting {
    fn call(
        &self,
        to: NodeTag,
        lane: Lane,
        operations: &Operations,
        deadline: Instant,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError> {
        let encoded = operations.encoded();
        let first = FrameReader::new(&encoded).read().unwrap();
        if !matches!(
            first,
            Operation::Describe(_)
                | Operation::Changes(_)
                | Operation::Touch(_)
                | Operation::Settled(_)
        ) {
            lock(&self.frames).push(to);
        }
        self.transport.call(to, lane, operations, deadline, sink)
    }
}

#[async_trait]
impl Dialler for Counting {
    async fn dial(&self, _: &str, expected: Option<NodeTag>) -> Result<NodeTag, DialError> {
        Ok(expected.unwrap_or(self.seed))
    }

    fn report_oldest_to(&self, report: Box<dyn Fn(u32) + Send>) {
        self.transport.report_oldest_to(report);
    }
}

/// The machine of a client. Its wall clock must not matter.
#[derive(Debug)]
struct WrongClock;

impl Clock for WrongClock {
    fn wall(&self) -> Millis {
        Millis(1 << 45)
    }

    fn monotonic(&self) -> Instant {
        now()
    }
}

/// A cluster whose nodes are complete, on a network that loses nothing.
pub(crate) async fn start(seed: u64, nodes: u8, plan: Plan) -> Cluster {
    let cluster = Cluster::start(seed, nodes, plan);
    cluster.network.lock().weather.loss = 0.0;
    sleep(Duration::from_secs(8)).await;
    cluster
}

/// Connects the client that has this number as its tag in the network.
pub(crate) fn connect(
    cluster: &Cluster,
    number: u64,
    near_bytes_max: usize,
) -> impl Future<Output = (Client, Arc<Counting>)> + use<> {
    let env = Env {
        clock: Arc::new(WrongClock),
        rng: SeededRng::from_seed(number),
        tasks: Tasks::inline(),
        disk: Arc::new(MemoryDisk::default()),
    };
    let transport = Arc::new(Counting {
        transport: cluster.network.client_transport(NodeTag(number)),
        seed: cluster.tag(0),
        frames: Mutex::default(),
    });
    async move {
        let client = Client::simulated(env, transport.clone(), "seed", near_bytes_max);
        (client.await.unwrap(), transport)
    }
}

#[test]
fn a_read_or_write_takes_one_round_trip_to_the_homes() {
    for nodes in [3, 5] {
        run_seed(0, async move {
            let cluster = start(0, nodes, plain_plan()).await;
            cluster.network.lock().weather.jitter_ms = 0;
            let (client, sent) = connect(&cluster, 1, 0).await;
            let mut counts = BTreeMap::<_, usize>::new();
            for (key, is_write) in
                (0..100).flat_map(|key| [(key.to_string(), true), (key.to_string(), false)])
            {
                let begun = now();
                match is_write {
                    true => client.set(&key, "value").await.unwrap(),
                    false => assert_eq!(client.get(&key).await.unwrap().unwrap(), "value"),
                }
                assert_eq!(
                    begun.elapsed(),
                    Duration::from_millis(2),
                    "one millisecond each way"
                );
                let homes = cluster
                    .view()
                    .homes(cluster.hashed(key.as_bytes()).partition);
                let frames = std::mem::take(&mut *lock(&sent.frames));
                assert!(frames.iter().all(|to| homes.contains(to)));
                *counts
                    .entry(if is_write { "writes" } else { "reads" })
                    .or_default() += frames.len();
            }
            println!("{nodes} nodes, frames for 100 requests: {counts:?}");
            // Reads ask two homes, and the third only if they are hedged.
            assert!(counts["writes"] == 300 && counts["reads"] < 250);
        });
    }
}

#[test]
fn homes_that_a_client_cannot_reach_are_asked_through_another_node() {
    run_seed(0, async {
        let cluster = start(0, 5, plain_plan()).await;
        (1..5).for_each(|node| cluster.network.cut(NodeTag(1), cluster.tag(node), true));
        let (client, sent) = connect(&cluster, 1, 0).await;
        let all = client.at(quorate::Level::All);
        for key in ["a", "b", "c", "counter:a"] {
            all.set(key, "1").await.unwrap();
            assert_eq!(client.increment(key, 2).await, Ok(3));
            assert_eq!(all.get(key).await.unwrap().unwrap(), "3");
        }
        assert!(lock(&sent.frames).iter().all(|to| *to == cluster.tag(0)));
        assert_eq!(cluster.hints_handled(), (0, 0));
    });
}

#[test]
fn a_command_reads_many_keys() {
    run_seed(0, async {
        let cluster = start(0, 5, plain_plan()).await;
        let (client, _) = connect(&cluster, 1, 0).await;
        let mut union = vec!["SUNION".to_owned()];
        for number in 0..40 {
            let key = format!("k{number}");
            client.command(&["SADD", &key, &key]).await.unwrap();
            union.push(key);
            let members = client.command(&union).await;
            std::assert_matches!(members, Ok(Value::List(all)) if all.len() == number + 1);
        }
    });
}

#[test]
fn a_cluster_that_fails_gets_few_retries() {
    run_seed(0, async {
        let mut cluster = start(0, 3, plain_plan()).await;
        let (client, _) = connect(&cluster, 1, 0).await;
        (0..3).for_each(|node| cluster.kill(node));
        let hasty = client.within(Duration::from_millis(10));
        assert_eq!(hasty.get("key").await, Err(Error::TimedOut));
        std::assert_matches!(hasty.set("key", "x").await, Err(Error::Uncertain(_)));
        let begun = now();
        for _ in 0..1_000 {
            std::assert_matches!(client.get("key").await, Err(Error::Unavailable(_)));
        }
        let attempts = begun.elapsed().div_duration_f64(plain_plan().timeout);
        assert!((1_100.0..1_250.0).contains(&attempts), "{attempts}");
    });
}

/// How long a client goes on to return a value after its replacement was acknowledged.
async fn staleness(reader: &Client, writer: &Client, key: &str, value: String) -> Duration {
    writer.set(key, value.clone()).await.unwrap();
    let (written, mut stale) = (now(), Duration::ZERO);
    while reader
        .get(key)
        .await
        .is_ok_and(|read| read.as_deref() != Some(value.as_bytes()))
    {
        stale = written.elapsed();
        assert!(
            stale < Duration::from_secs(2),
            "{key} is stale beyond its lease"
        );
        sleep(Duration::from_millis(1)).await;
    }
    stale
}

#[test]
#[ignore = "slow without optimisation"]
fn a_near_cache_is_stale_for_100_ms_and_if_it_is_cut_off_for_2_s() {
    run_seed(0, async {
        let cluster = start(0, 5, plain_plan()).await;
        let (reader, sent) = connect(&cluster, 1, 1 << 20).await;
        let (writer, _) = connect(&cluster, 2, 0).await;
        let rng = SeededRng::from_seed(0);
        let mut connected = Vec::new();
        for round in 0..2_000 {
            sleep(Duration::from_millis(rng.next_u64() % 50)).await;
            reader.get((round % 20).to_string()).await.unwrap();
            connected.push(
                staleness(
                    &reader,
                    &writer,
                    &(round % 20).to_string(),
                    round.to_string(),
                )
                .await,
            );
        }
        connected.sort_unstable();
        let (median, p99) = (connected[1_000], connected[1_980]);
        assert!(
            !median.is_zero() && p99 <= Duration::from_millis(100),
            "{median:?}, {p99:?}"
        );

        // Cut off from every subset of the nodes.
        let mut longest = Duration::ZERO;
        for subset in 1..32 {
            let cut = |is_cut: bool| {
                let nodes = (0..5).filter(|node| subset >> node & 1 == 1);
                nodes.for_each(|node| cluster.network.cut(cluster.tag(node), NodeTag(1), is_cut));
            };
            sleep(Duration::from_secs(3)).await;
            reader.get("0").await.unwrap();
            sleep(Duration::from_secs(3)).await;
            lock(&sent.frames).clear();
            reader.get("0").await.unwrap();
            assert_eq!(*lock(&sent.frames), [], "leases are renewed");
            cut(true);
            longest = longest.max(staleness(&reader, &writer, "0", format!("cut {subset}")).await);
            cut(false);
        }
        println!("stale for: median {median:?}, p99 {p99:?}; cut off at most {longest:?}");
    });
}

#[test]
fn a_near_cache_follows_expiry_flushes_and_own_writes() {
    run_seed(0, async {
        let cluster = start(0, 3, plain_plan()).await;
        let (client, _) = connect(&cluster, 1, 1 << 20).await;
        let is_there = async |key: &str| {
            sleep(Duration::from_millis(100)).await;
            client.get(key).await.unwrap().is_some()
        };
        assert!(!is_there("short").await);
        client
            .set_for("short", "x", Duration::from_millis(250))
            .await
            .unwrap();
        assert!(client.get("short").await.unwrap().is_some());
        assert!(is_there("short").await && is_there("short").await && !is_there("short").await);
        client.set("flushed", "x").await.unwrap();
        assert!(is_there("flushed").await && is_there("flushed").await);
        assert!(cluster.door(0).unwrap().flush(Database::default()).await);
        assert!(!is_there("flushed").await);
    });
}

/// Increments that have begun, and those that were acknowledged.
#[derive(Default)]
struct Increments {
    begun: usize,
    acknowledged: usize,
}

/// Counts, and checks what it reads meanwhile.
async fn count(client: Client, key: &str, all: Arc<Mutex<Increments>>, until: Instant) {
    while now() < until {
        lock(&all).begun += 1;
        match client.increment(key, 1).await {
            Ok(_) => lock(&all).acknowledged += 1,
            Err(Error::Uncertain(_)) => {}
            Err(_) => lock(&all).begun -= 1,
        }
        sleep(Duration::from_millis(100)).await;
        let least = lock(&all).acknowledged;
        if let Ok(Some(read)) = client.at(quorate::Level::Linearizable).get(key).await {
            let (read, most) = (
                str::from_utf8(&read).unwrap().parse().unwrap(),
                lock(&all).begun,
            );
            assert!(
                (least..=most).contains(&read),
                "{read} is not within {least} and {most}"
            );
        }
    }
}

#[test]
#[ignore = "slow: many seeds"]
fn increments_of_clients_are_exact_under_all_faults_and_ring_changes() {
    for seed in crate::seeds::series(4) {
        println!("seed {seed}");
        run_seed(seed, async move {
            // In every second run other keys are evicted all the time.
            let memory = (seed % 2 == 1).then_some(6_000);
            let plan = Plan {
                has_ring_changes: true,
                memory,
                ..plain_plan()
            };
            let cluster = start(seed, 5, plan).await;
            let (all, until) = (
                Arc::<Mutex<Increments>>::default(),
                now() + Duration::from_secs(60),
            );
            let mut clients = Vec::new();
            for number in 1..=3 {
                let (client, _) = connect(&cluster, number, 0).await;
                clients.push(spawn(count(client, "c0", Arc::clone(&all), until)));
            }
            cluster.network.cut(NodeTag(1), cluster.tag(2), true);
            let cluster = Arc::new(Mutex::new(cluster));
            spawn(full::fill(Arc::clone(&cluster), memory, seed, until));
            spawn(ring::change(Arc::clone(&cluster), seed, until));
            Faults::new(seed, Fault::ALL.to_vec())
                .run(&cluster, until)
                .await;
            for client in clients {
                client.await.unwrap();
            }
            assert!(lock(&all).acknowledged > 100);
        });
    }
}
