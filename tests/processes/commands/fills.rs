//! Fill tokens and tags, as applications see them. `tests/sim/fills` has the races.

use std::path::Path;
use std::process::Command;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};

use redis::{Connection, FromRedisValue};
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, PREVIOUS, QUICK_RESTART, SCRIPT_TIMEOUT,
    built_program, call, eventually, expect, quorate, skipped,
};

type Fetched = (String, Option<String>, Option<String>);

#[test]
#[ignore = "slow: real processes"]
fn three_hundred_clients_cause_one_computation_or_two_if_the_first_dies() {
    let cluster = Cluster::start_for_load(3, &[LOAD_TIMEOUT, FEW_PARTITIONS]);
    for (deaths, fetch) in [
        "FETCH 0 LEASE 90000 TAGS 1 t",
        "FETCH 1 WAIT 90000 TAGS 1 t",
    ]
    .into_iter()
    .enumerate()
    {
        let (computations, start) = (AtomicU64::new(0), Barrier::new(300));
        let client = |mut connection: Connection| {
            start.wait();
            let (state, value, token): Fetched = run(&mut connection, fetch);
            let Some(token) = token else {
                return assert_eq!((&*state, value.as_deref()), ("hit", Some("page")));
            };
            if computations.fetch_add(1, Ordering::SeqCst) >= deaths as u64 {
                until_waiting(&cluster, 299 - deaths as u64);
                assert!(run::<bool>(
                    &mut connection,
                    &format!("FILL {deaths} {token} page PX 600000")
                ));
            }
        };
        std::thread::scope(|scope| {
            for connection in (0..300).map(|number| cluster.connect(number % 3)) {
                scope.spawn(|| client(connection));
            }
        });
        assert_eq!(computations.into_inner(), 1 + deaths as u64);
    }
    assert_eq!(total(&cluster, "fill_computations_saved_total"), 299 + 298);
}

#[test]
#[ignore = "slow: real processes"]
fn a_wait_ends_with_its_client_or_its_node_and_outlasts_the_node_of_the_holder() {
    let cluster = Cluster::start(3, &[LOAD_TIMEOUT, FEW_PARTITIONS]);
    let waiter = |node, key| {
        let (mut connection, mut pipeline) = (cluster.connect(node), redis::pipe());
        pipeline
            .ping()
            .add_command(command(&format!("FETCH {key} WAIT 600000")));
        connection.set_read_timeout(Some(PATIENCE)).unwrap();
        connection
            .send_packed_command(&pipeline.get_packed_pipeline())
            .unwrap();
        assert_eq!(receive::<String>(&mut connection), "PONG");
        connection
    };
    miss(&mut cluster.connect(0), "slow LEASE 600000");
    let (mut staying, leaving) = (waiter(1, "slow"), waiter(1, "slow"));
    until_waiting(&cluster, 2);
    drop(leaving);
    until_waiting(&cluster, 1);
    expect(&mut cluster.connect(1), "INFO clients", "blocked_clients:1");

    let token = miss(&mut cluster.connect(0), "k LEASE 5000");
    let mut successor = waiter(2, "k");
    cluster.kill(0);
    assert_eq!(receive::<Fetched>(&mut successor).2, Some(token));
    cluster.end(1);
    assert_eq!(
        receive::<Fetched>(&mut staying),
        ("miss".into(), None, None)
    );
}

#[test]
#[ignore = "slow: real processes"]
fn no_other_command_bypasses_tags_or_sees_them() {
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes, &[LOAD_TIMEOUT, SCRIPT_TIMEOUT, FEW_PARTITIONS]);
        let client = &mut cluster.connect(0);
        store(client, "k", "t", "page");
        for (requests, part) in [
            ("GET k", "WRONGTYPE"),
            ("APPEND k x", "WRONGTYPE"),
            ("MGET k", "[nil]"),
            ("TYPE k", "cached"),
            ("DBSIZE", "int(1)"),
            ("KEYS *t", "[]"),
            ("INFO keyspace", "Keyspace"),
            ("SET t v;QUORATE FETCH t", "WRONGTYPE"),
            ("MULTI;QUORATE INVALIDATE TAGS t;EXEC", "discarded"),
            ("EVAL return(redis.call('quorate','fetch','k')) 0", "script"),
            ("SELECT 1;FLUSHDB;QUORATE INVALIDATE TAGS t", "int(0)"),
            ("SELECT 0;DEL t;QUORATE FETCH k", "page"),
        ] {
            expect(client, requests, part);
        }
        let mut pipeline = redis::pipe();
        for line in ["FETCH k", "INVALIDATE TAGS t", "FETCH k"] {
            (0..20).for_each(|_| expect(client, "QUORATE FETCH k", "page"));
            pipeline.add_command(command(line));
        }
        let (before, count, after): (Fetched, u8, Fetched) = pipeline.query(client).unwrap();
        assert_eq!((&*before.0, count, &*after.0), ("hit", 1, "miss"));
        expect(
            client,
            "INFO commandstats",
            "cmdstat_quorate|invalidate:calls=2",
        );

        assert!(
            cluster
                .ask(0, &["get", "k"])
                .0
                .contains("only QUORATE FETCH")
        );

        let long = "v".repeat(1 << 20);
        store(client, "long", "t", &long);
        assert!(run::<bool>(client, "INVALIDATE SOFT KEYS long"));
        for has_token in [true, false] {
            let (state, value, token): Fetched = run(client, "FETCH long LEASE 600000");
            assert!(state == "stale" && value.unwrap() == long && token.is_some() == has_token);
        }
        expect(client, "FLUSHDB;QUORATE INVALIDATE TAGS t", "int(0)");
        assert!(!run::<bool>(
            client,
            &format!("FILL k {} late PX 1000", after.2.unwrap())
        ));
        assert_eq!(
            ["fill_stale_replies_total", "fills_refused_total"].map(|name| total(&cluster, name)),
            [2, 1]
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: real processes"]
async fn a_key_that_a_native_client_computes_is_missing_until_then() {
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes, &[LOAD_TIMEOUT, SCRIPT_TIMEOUT, FEW_PARTITIONS]);
        let (cache, client) = (
            support::connect_native(&cluster).await,
            &mut cluster.connect(0),
        );
        for (meanwhile, afterwards) in [
            (
                "GET k;MGET k x;EXISTS k;TTL k;TYPE k;STRLEN k;HLEN k;KEYS *;DBSIZE;PERSIST k;EXPIRE k 100",
                "computed",
            ),
            ("DEL k", "nil"),
            ("UNLINK k x", "nil"),
            ("GETDEL k", "nil"),
            ("MULTI;DEL k;EXEC", "nil"),
            ("MULTI;DEL k;DEL x;EXEC", "nil"),
            ("EVAL return(redis.call('del',KEYS[1])) 1 k", "nil"),
            ("EVAL return(redis.call('del','k')) 0", "nil"),
            ("SET k written", "written"),
            ("SETNX k written", "written"),
        ] {
            let replies = |client: &mut _| {
                Vec::from_iter(meanwhile.split(';').map(|line| call(client, line)))
            };
            let of_missing_key = replies(client);
            call(client, "DEL k");
            let compute = async || {
                assert_eq!(replies(client), of_missing_key, "{meanwhile}");
                Ok::<_, quorate::Error>("computed")
            };
            assert_eq!(
                cache.get_or_compute("k", PATIENCE, compute).await.unwrap(),
                "computed"
            );
            assert!(
                call(client, "GETDEL k").contains(afterwards),
                "{nodes} nodes: {meanwhile}"
            );
        }
    }
}

/// `tests/upgrade/run` repeats it with the client of the last release.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: real processes"]
async fn another_native_client_reads_a_key_that_is_being_computed() {
    let cluster = Cluster::start(3, &[LOAD_TIMEOUT, FEW_PARTITIONS]);
    let get = || {
        let mut get =
            Command::new(std::env::var_os(PREVIOUS).unwrap_or_else(|| built_program().into()));
        get.env_clear().args([
            "get",
            "k",
            "--connect",
            &cluster.nodes[0].quic,
            "--as",
            "client",
            "--certs",
        ]);
        format!("{:?}", get.arg(cluster.certs()).output().unwrap())
    };
    let compute = async || {
        let output = get();
        assert!(output.contains("there is no key"), "{output}");
        Ok::<_, quorate::Error>("computed")
    };
    support::connect_native(&cluster)
        .await
        .get_or_compute("k", 10 * PATIENCE, compute)
        .await
        .unwrap();
    assert!(get().contains("computed"));
}

#[test]
#[ignore = "slow: real processes"]
fn entries_and_tokens_survive_a_restart_and_a_join_but_are_not_exported() {
    let mut cluster = Cluster::start(
        3,
        &[
            "persist=shutdown",
            LOAD_TIMEOUT,
            FEW_PARTITIONS,
            QUICK_RESTART,
        ],
    );
    let client = &mut cluster.connect(0);
    (0..20).for_each(|key| store(client, &key.to_string(), &format!("t{}", key % 2), "page"));
    let token = miss(client, "open LEASE 600000 TAGS 1 t0");
    expect(client, "SET plain v;QUORATE INVALIDATE TAGS t1", "int(1)");
    (0..3).for_each(|node| cluster.end(node));
    (0..3).for_each(|node| cluster.restart(node));
    eventually("the ring is ready", PATIENCE, || cluster.settled());

    let dir = tempfile::tempdir().unwrap();
    let output = quorate(&[
        "export",
        dir.path().join("all").to_str().unwrap(),
        "--node",
        &cluster.nodes[0].resp,
    ]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.contains("left out 21 entries") && text.contains("exported 1 keys"),
        "{output:?}"
    );

    cluster.join(1);
    eventually("it has joined", PATIENCE, || {
        cluster.settled() && cluster.metric(3, "quorate_store_keys") > Some(0)
    });
    let client = &mut cluster.connect(3);
    assert!(run::<bool>(
        client,
        &format!("FILL open {token} page PX 1000")
    ));
    (0..20).for_each(|key| {
        expect(
            client,
            &format!("QUORATE FETCH {key}"),
            ["page", "miss"][key % 2],
        );
    });
}

#[test]
#[ignore = "slow: real processes"]
fn the_helpers_of_the_manual_work() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (libraries, page) = (
        root.join("target/clients"),
        include_str!("../../../docs/caching.md"),
    );
    let (_, page) = page.split_once("## Compute a value once").unwrap();
    if !["venv", "node_modules/redis"]
        .iter()
        .all(|name| libraries.join(name).exists())
    {
        return skipped(
            "the helpers for fills",
            "their libraries are missing: run tests/clients/install",
        );
    }
    let cluster = Cluster::start(3, &[LOAD_TIMEOUT, FEW_PARTITIONS]);
    for (language, ending, interpreter) in [
        ("python", "py", libraries.join("venv/bin/python")),
        ("js", "mjs", "node".into()),
    ] {
        // Node searches for modules above the program.
        let dir = tempfile::tempdir_in(&libraries).unwrap();
        let (_, rest) = page.split_once(&format!("```{language}\n")).unwrap();
        std::fs::write(
            dir.path().join(format!("helper.{ending}")),
            rest.split_once("```").unwrap().0,
        )
        .unwrap();
        let program = format!("fills.{ending}");
        std::fs::copy(
            root.join("tests/clients").join(&program),
            dir.path().join(&program),
        )
        .unwrap();
        let output = Command::new(interpreter)
            .arg(dir.path().join(program))
            .args(cluster.nodes.iter().map(|node| &node.resp))
            .output()
            .unwrap();
        assert!(
            output.stdout.ends_with(b"all passed\n"),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        expect(&mut cluster.connect(0), "FLUSHALL", "ok");
    }
}

fn command(line: &str) -> redis::Cmd {
    redis::cmd("QUORATE")
        .arg(Vec::from_iter(line.split(' ')))
        .clone()
}

#[track_caller]
fn run<T: FromRedisValue>(connection: &mut Connection, line: &str) -> T {
    command(line).query(connection).unwrap()
}

#[track_caller]
fn receive<T: FromRedisValue>(connection: &mut Connection) -> T {
    redis::from_redis_value(connection.recv_response().unwrap()).unwrap()
}

fn miss(connection: &mut Connection, args: &str) -> String {
    run::<Fetched>(connection, &format!("FETCH {args}"))
        .2
        .unwrap()
}

fn store(connection: &mut Connection, key: &str, tag: &str, value: &str) {
    let token = miss(connection, &format!("{key} TAGS 1 {tag}"));
    assert!(run::<bool>(
        connection,
        &format!("FILL {key} {token} {value} PX 3600000")
    ));
}

fn total(cluster: &Cluster, metric: &str) -> u64 {
    (0..cluster.nodes.len())
        .filter_map(|node| cluster.metric(node, &format!("quorate_{metric}")))
        .sum()
}

fn until_waiting(cluster: &Cluster, count: u64) {
    eventually("the clients wait", PATIENCE, || {
        total(cluster, "fill_waiters") == count
    });
}
