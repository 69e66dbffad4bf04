//! The native client with real nodes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::CausalContext;
use quorate::env::{Clock, Env, MemoryDisk, SeededRng, SystemClock, Tasks};
use quorate::model::{HlcTime, NodeTag, Record, RecordRef, Version, lock};
use quorate::net::{
    CallError, ClientEndpoint, CredentialFiles, Credentials, Dialler, Lane, Operations, Response,
    Transport,
};
use quorate::wire::{Answer, Operation, Refusal, WireRelay, call};
use quorate::{Certificates, Client, Error, Value};
use redis::Commands;
use serde_bytes::Bytes as ByteSlice;
use support::connect_native;
use support::siblings::KEYSPACES;
use support::{
    Cluster, FEW_PARTITIONS, OTHER, PATIENCE, certificates, eventually, quorate, signal, suspend,
};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use crate::history::until_complete;
use crate::operation::takeover::take_over;

#[tokio::test]
#[ignore = "slow: real processes"]
async fn it_merges_siblings_and_refuses_bad_requests() {
    let cluster = Cluster::start(4, &[KEYSPACES, "request_timeout=10s"]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let (cache, mut redis) = (connect_native(&cluster).await, cluster.connect(2));
    assert_eq!(redis.hset("moved", "a", 1), Ok(1));
    for item in ["milk", "eggs"] {
        cache
            .put("cart:1", &CausalContext::default(), item, None)
            .await
            .unwrap();
    }
    assert_eq!(
        cache
            .merge("cart:1", None, |carts| carts.concat())
            .await
            .unwrap(),
        "eggsmilk"
    );
    let mut read = redis::cmd("QUORATE");
    let (context, carts): (String, Vec<String>) =
        read.arg(&["SGET", "cart:1"]).query(&mut redis).unwrap();
    assert_eq!(carts, ["eggsmilk"]);
    let context = CausalContext(context.into());
    cache.delete_siblings("cart:1", &context).await.unwrap();
    assert_eq!(cache.get("cart:1").await, Ok(None));

    cache.set("long", vec![7; 2 << 20]).await.unwrap();
    assert_eq!(
        cache.command(&["APPEND", "long", "x"]).await,
        Ok(Value::Integer((2 << 20) + 1))
    );
    assert_eq!(
        cache.get("long").await.unwrap().unwrap().len(),
        (2 << 20) + 1
    );
    cache.set("", "x").await.unwrap();
    assert_eq!(cache.get("").await.unwrap().unwrap(), "x");
    for (error, why) in [
        (cache.get("moved").await.err(), "WRONGTYPE"),
        (cache.set("long", vec![0; 17 << 20]).await.err(), "TOOBIG"),
        (
            cache.command(&["FLUSHALL"]).await.err(),
            "only commands on keys",
        ),
        (
            cache.command::<&str>(&[]).await.err(),
            "only commands on keys",
        ),
        (
            cache.put("cart:2", &context, "x", None).await.err(),
            "context",
        ),
    ] {
        std::assert_matches!(&error, Some(Error::Refused(text)) if text.contains(why));
    }
}

#[tokio::test]
#[ignore = "slow: real processes"]
async fn concurrent_callers_compute_once_and_are_bounded() {
    let cluster = Cluster::start(1, &[]);
    let certificates = Certificates::read(cluster.certs(), "client").unwrap();
    let builder = Client::builder(certificates).seed(&cluster.nodes[0].quic);
    let cache = builder.in_flight_max(50).connect().await.unwrap();
    let calls = AtomicU64::new(0);
    let compute = || async {
        sleep(Duration::from_millis(20)).await;
        match calls.fetch_add(1, Ordering::Relaxed) {
            0 => Err(Error::Refused("the database is down".to_owned())),
            _ => Ok("page"),
        }
    };
    let pages = join_all((0..50).map(|_| cache.get_or_compute("page", PATIENCE, compute))).await;
    assert_eq!(
        (pages.iter().flatten().count(), calls.into_inner()),
        (49, 2)
    );
    // So that none of them ends before the last one begins.
    suspend(cluster.nodes[0].pid);
    let hasty = cache.within(Duration::from_millis(500));
    let reads = join_all((0..60).map(|_| hasty.get("page"))).await;
    signal(cluster.nodes[0].pid, "-CONT");
    assert_eq!(
        reads
            .iter()
            .filter(|read| **read == Err(Error::Busy))
            .count(),
        10
    );
}

#[test]
#[ignore = "slow: real processes"]
fn the_command_line_uses_it_with_the_certificate_of_a_client() {
    let cluster = Cluster::start(3, &[]);
    let (certs, quic) = (cluster.certs(), &cluster.nodes[0].quic);
    for (command, printed) in [
        ("set name Ada --connect", "OK"),
        ("get name --connect", "Ada"),
        ("ring owners name --connect", quic),
        ("del name other --connect", "1"),
        ("ring status --connect", "is not an admin"),
        (
            "bench --requests 500 --keys 100 --connections 4 --native",
            "native",
        ),
    ] {
        if command.starts_with("bench") && !cfg!(feature = "bench") {
            continue;
        }
        let mut args: Vec<&str> = command.split(' ').collect();
        args.extend([quic, "--as", "client", "--certs", certs.to_str().unwrap()]);
        let output = quorate(&args);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(printed), "{command}: {text}");
        assert_eq!(
            output.status.success(),
            !command.contains("status"),
            "{text}"
        );
    }
}

/// Sends one operation with the protocol of clients. Returns its refusal, or why the connection was closed.
async fn refusal(cluster: &Cluster, name: &str, operation: Operation<'_>) -> String {
    let files = CredentialFiles::in_dir(&cluster.certs(), name);
    let env = Env {
        clock: Arc::new(SystemClock),
        rng: SeededRng::from_seed(0),
        tasks: Tasks::new(),
        disk: Arc::new(MemoryDisk::default()),
    };
    let endpoint = ClientEndpoint::new(
        &Credentials::load(&files, SystemClock.wall()).unwrap(),
        &env,
    )
    .unwrap();
    let node = match endpoint.dial(&cluster.nodes[0].quic, None).await {
        Ok(node) => node,
        Err(error) => return error.to_string(),
    };
    let mut operations = Operations::default();
    operations.push(operation);
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let sink = |response: Result<Response<'_>, CallError>| {
        if let Ok(Ok(Answer::Refused(refusal))) =
            response.map(|mut response| response.answers.read())
        {
            sender.send(refusal).unwrap();
        }
        Ok(())
    };
    let _sent = endpoint.call(
        node,
        Lane::Foreground,
        &operations,
        SystemClock.monotonic() + PATIENCE,
        Box::new(sink),
    );
    let refusal: Option<Refusal> = receiver.await.ok();
    refusal
        .map(|refusal| refusal.to_string())
        .or_else(|| Some(endpoint.refusal()?.reason))
        .unwrap_or_default()
}

#[tokio::test]
#[ignore = "slow: real processes"]
#[expect(clippy::too_many_lines, reason = "a table")]
async fn what_a_client_may_not_do_is_refused_with_a_reason() {
    let cluster = Cluster::start(1, &[]);
    let other = tempfile::tempdir().unwrap();
    certificates(other.path(), "other", &[]);
    quorate(&[
        "certs",
        "issue",
        "--client",
        "app",
        "--dir",
        other.path().to_str().unwrap(),
    ]);
    for (dir, name, why) in [
        (other.path(), "app", "certificate"),
        (&cluster.certs(), "node-0", "is not a client"),
    ] {
        let builder = Client::builder(Certificates::read(dir, name).unwrap());
        let error = builder
            .seed(&cluster.nodes[0].quic)
            .connect()
            .await
            .unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
    let key = ByteSlice::new(b"key");
    let hlc = HlcTime::from_millis(SystemClock.wall().saturating_add(PATIENCE));
    let ahead = Record::tombstone(Version {
        hlc,
        node: NodeTag(0),
    });
    let mut members = Vec::new();
    quorate::wire::encode(&Operation::Members, &mut members);
    let relay = WireRelay {
        to: NodeTag(0),
        is_large: false,
        count: 1,
        operations: ByteSlice::new(&members),
    };
    for (name, operation, why) in [
        (
            "node-0",
            Operation::Read(call::Read { key }),
            "is not a client",
        ),
        (
            "client",
            Operation::RingPromise(call::RingPromise {
                epoch: 9,
                ballot: (1, 1),
            }),
            "only nodes",
        ),
        ("client", Operation::Relay(relay), "only nodes"),
        (
            "client",
            Operation::Prepare(call::Prepare {
                key,
                ballot: (1, 1),
                ring: 0,
            }),
            "another ring",
        ),
        (
            "client",
            Operation::Write(call::Write {
                key,
                record: RecordRef::from(&ahead).into(),
            }),
            "too far ahead",
        ),
    ] {
        let refusal = refusal(&cluster, name, operation).await;
        assert!(refusal.contains(why), "{operation:?}: {refusal}");
    }
}

/// What twenty clients have seen.
#[derive(Default)]
struct Seen {
    stop: AtomicBool,
    rounds: AtomicU64,
    longest: Mutex<Duration>,
    failures: Mutex<Vec<String>>,
}

impl Seen {
    async fn expect<T: PartialEq + std::fmt::Debug>(
        &self,
        expected: T,
        request: impl Future<Output = Result<T, Error>>,
    ) {
        let begun = SystemClock.monotonic();
        let result = request.await;
        let mut longest = lock(&self.longest);
        *longest = begun.elapsed().max(*longest);
        if result.as_ref() != Ok(&expected) {
            lock(&self.failures).push(format!("{result:?}, not {expected:?}"));
        }
    }

    async fn work(self: Arc<Self>, cache: Client, name: usize) {
        // Unoptimised nodes must have processor time left to copy partitions, which has a low priority.
        let pause = Duration::from_millis(std::env::var_os(OTHER).map_or(200, |_| 50));
        for round in (0..).take_while(|_| !self.stop.load(Ordering::Relaxed)) {
            let (key, value) = (format!("{name}:{}", round % 10), round.to_string());
            self.expect((), cache.set(&key, value.clone())).await;
            self.expect(Some(value.into()), cache.get(&key)).await;
            self.expect(round / 10 + 1, cache.increment(format!("count:{key}"), 1))
                .await;
            self.expect(round / 10 + 1, cache.increment(format!("views:{key}"), 1))
                .await;
            self.rounds.fetch_add(1, Ordering::Relaxed);
            sleep(pause).await;
        }
    }

    /// Waits until the ring has so many members, all up, and reports the last change.
    fn after(&self, change: &str, cluster: &Cluster, members: usize) {
        eventually(change, PATIENCE, || {
            cluster.reachable(1) == vec![true; members]
                && cluster.ring_status(1)["change"].is_null()
        });
        (1..3).for_each(|node| until_complete(cluster, node));
        let goal = self.rounds.load(Ordering::Relaxed) + 100;
        eventually("requests go on", PATIENCE, || {
            self.rounds.load(Ordering::Relaxed) >= goal
        });
        println!(
            "{change}: longest {:?}",
            std::mem::take(&mut *lock(&self.longest))
        );
        assert_eq!(*lock(&self.failures), [""; 0], "{change}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn no_request_fails_when_a_node_dies_stops_joins_leaves_or_is_replaced() {
    // Other tests run at the same time, so that an unoptimised program may take seconds.
    let timeout = std::env::var_os(OTHER).map_or("request_timeout=5s", |_| "request_timeout=1s");
    let settings = [KEYSPACES, FEW_PARTITIONS, timeout, "max_value_bytes=1MiB"];
    let mut cluster = Cluster::start(3, &settings);
    let (runtime, seen) = (Runtime::new().unwrap(), Arc::<Seen>::default());
    for name in 0..20 {
        runtime.spawn(Arc::clone(&seen).work(runtime.block_on(connect_native(&cluster)), name));
    }
    seen.after("start", &cluster, 3);
    cluster.kill(0);
    eventually("it is down", PATIENCE, || {
        cluster.reachable(1).contains(&false)
    });
    cluster.restart(0);
    until_complete(&cluster, 0);
    seen.after("kill -9 of the seed", &cluster, 3);
    cluster.join(1);
    seen.after("join", &cluster, 4);
    signal(cluster.nodes[2].pid, "-STOP");
    eventually("it is down", PATIENCE, || {
        cluster.reachable(1).contains(&false)
    });
    signal(cluster.nodes[2].pid, "-CONT");
    seen.after("SIGSTOP", &cluster, 4);
    assert!(cluster.ask(1, &["ring", "leave", "node-0", "--no-wait"]).1);
    seen.after("leave", &cluster, 3);
    take_over(&mut cluster, 2);
    seen.after("upgrade", &cluster, 3);
    seen.stop.store(true, Ordering::Relaxed);
    println!("{} requests", 4 * seen.rounds.load(Ordering::Relaxed));
}
