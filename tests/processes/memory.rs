//! The memory of a node: its limit, and what is returned to the operating system.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use redis::Commands;
use support::{Cluster, LOAD_TIMEOUT, LONG_TIMEOUT, PATIENCE, eventually, signal, suspend};

/// Regression test: after a flush, the resident memory of a node did not shrink.
#[test]
#[ignore = "slow: real processes"]
fn memory_of_flushed_data_is_returned_to_the_system() {
    let cluster = Cluster::start(1, &[]);
    let resident = || cluster.metric(0, "quorate_process_resident_memory_bytes");
    let mut connection = cluster.connect(0);
    let before = resident().unwrap();
    let mut written = 0;
    let mut key = 0_usize;
    while written < FILLED_BYTES {
        let mut pipeline = redis::pipe();
        let mut bytes = 0;
        while bytes < PIPELINE_BYTES {
            let length = LENGTHS[key % LENGTHS.len()];
            let value = vec![b'v'; length];
            pipeline.set(format!("key:{key}"), value).ignore();
            bytes += length;
            key += 1;
        }
        let () = pipeline.query(&mut connection).unwrap();
        written += bytes as u64;
    }
    let filled = resident().unwrap();
    assert!(filled > before + FILLED_BYTES, "{before}, then {filled}");
    let () = redis::cmd("FLUSHALL").query(&mut connection).unwrap();
    eventually("most of the memory is returned", RETURNED_WITHIN, || {
        resident().is_some_and(|now| now < before + FILLED_BYTES / 4)
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_full_node_stays_within_its_limit_and_serves_on() {
    let cluster = Cluster::start(1, &["max_memory=128MiB", "eviction=none"]);
    let limit = cluster.metric(0, "quorate_memory_limit_bytes").unwrap();
    let mut connection = cluster.connect(0);
    // Three times as much as fits.
    let mut refused = 0;
    for key in 0..4_000 {
        let value = vec![b'v'; 100_000];
        let written: redis::RedisResult<()> = redis::cmd("SET")
            .arg(format!("key:{key}"))
            .arg(value)
            .query(&mut connection);
        if let Err(error) = written {
            let text = "command not allowed when used memory > 'maxmemory'. Keys are evicted only if the setting `cache` names their database.";
            assert_eq!((error.code(), error.detail()), (Some("OOM"), Some(text)));
            refused += 1;
        }
    }
    assert!((2_000..4_000).contains(&refused), "{refused} refused");
    let resident = cluster.metric(0, "quorate_process_resident_memory_bytes");
    let resident = resident.unwrap();
    assert!(resident <= limit / 100 * 105, "{resident} of {limit}");
    let length: usize = redis::cmd("STRLEN")
        .arg("key:0")
        .query(&mut connection)
        .unwrap();
    assert_eq!(length, 100_000);
    // Memory of deleted keys can be used again.
    for key in 0..500 {
        let () = redis::cmd("DEL")
            .arg(format!("key:{key}"))
            .query(&mut connection)
            .unwrap();
    }
    let mut set = |key: &str| {
        let written: redis::RedisResult<()> = redis::cmd("SET")
            .arg(key)
            .arg(vec![b'v'; 100_000])
            .query(&mut connection);
        written.is_ok()
    };
    eventually("there is memory again", RETURNED_WITHIN, || set("new"));
    // The limit can change while the node runs.
    let raised: String = redis::cmd("CONFIG")
        .arg(&["SET", "maxmemory", "1gb"])
        .query(&mut cluster.connect(0))
        .unwrap();
    assert_eq!(raised, "OK");
    assert_eq!(
        cluster.metric(0, "quorate_memory_limit_bytes"),
        Some(1 << 30)
    );
    assert!((0..1_000).all(|key| set(&format!("more:{key}"))));
}

#[test]
#[ignore = "slow: real processes"]
fn full_nodes_evict_the_same_keys_and_take_every_write() {
    let cluster = Cluster::start_for_load(3, &["max_memory=96MiB", "cache=all", LOAD_TIMEOUT]);
    let mut connection = cluster.connect(0);
    for key in 0..300 {
        let mut pipeline = redis::pipe();
        pipeline.set(format!("hot:{}", key % 10), key).ignore();
        for part in 0..10 {
            let value = vec![b'v'; 50_000];
            pipeline.set(format!("key:{key}:{part}"), value).ignore();
            pipeline.get(format!("hot:{part}")).ignore();
        }
        let () = pipeline.query(&mut connection).unwrap();
    }
    for node in 0..3 {
        let metric = |name| cluster.metric(node, name).unwrap();
        let resident = metric("quorate_process_resident_memory_bytes");
        let limit = metric("quorate_memory_limit_bytes");
        assert!(resident <= limit / 100 * 105, "{resident} of {limit}");
        assert_eq!(metric("quorate_writes_out_of_memory_total"), 0);
    }
    // What was requested all the time is still there.
    for key in 0..10 {
        let value: Option<u64> = redis::cmd("GET")
            .arg(format!("hot:{key}"))
            .query(&mut cluster.connect(1))
            .unwrap();
        assert_eq!(value, Some(290 + key));
    }
    let keys = |node| cluster.metric(node, "quorate_store_keys");
    assert!(keys(0) < Some(2_500), "{:?}", keys(0));
    eventually("all nodes hold the same", RETURNED_WITHIN, || {
        keys(0) == keys(1) && keys(1) == keys(2)
    });
    // Also a home that has only followed the others shows it.
    for node in 0..3 {
        let (findings, _is_well) = cluster.ask(node, &["doctor", "--all"]);
        assert!(findings.contains("evict"), "{findings}");
    }
    // The policy can change while the node runs.
    let policy = |name: &str| -> redis::RedisResult<String> {
        let mut set = redis::cmd("CONFIG");
        set.arg(&["SET", "maxmemory-policy", name]);
        set.query(&mut cluster.connect(0))
    };
    assert_eq!(policy("noeviction").unwrap(), "OK");
    assert!(policy("fastest").is_err());
    let shown: Vec<String> = redis::cmd("CONFIG")
        .arg(&["GET", "maxmemory-policy"])
        .query(&mut connection)
        .unwrap();
    assert_eq!(shown, ["maxmemory-policy", "noeviction"]);
}

/// The account of a node's memory explains its resident size, with records of all lengths, with clients that do not
/// read their replies, and with hints for a node that is down.
#[test]
#[ignore = "slow: real processes"]
fn the_uses_of_memory_add_up_to_the_resident_size() {
    let cluster = Cluster::start_for_load(4, &[LOAD_TIMEOUT]);
    let used = |cluster: &Cluster, kind: &str| {
        let name = format!("quorate_memory_bytes{{kind=\"{kind}\"}}");
        cluster.metric(0, &name).unwrap()
    };
    let unexplained = used(&cluster, "other");
    cluster.kill(3);
    eventually("it is seen as down", PATIENCE, || {
        cluster.reachable(0) == [true, true, true, false]
    });
    let mut connection = cluster.connect(0);
    for key in 0..8_000 {
        let value = vec![b'v'; LENGTHS[key % LENGTHS.len()]];
        let _: () = redis::cmd("SET")
            .arg(format!("key:{key}"))
            .arg(value)
            .query(&mut connection)
            .unwrap();
    }
    let lazy = 20;
    let mut clients: Vec<_> = (0..lazy).map(|_| cluster.connect(0)).collect();
    for client in &mut clients {
        // Keys with the longest values.
        let mut get = redis::cmd("MGET");
        (0..20).for_each(|key| _ = get.arg(format!("key:{}", 6 + 7 * key)));
        client
            .send_packed_command(&get.get_packed_command())
            .unwrap();
    }
    eventually("replies wait for the clients", RETURNED_WITHIN, || {
        used(&cluster, "replies") > lazy * 100_000
    });
    let kinds = [
        "records",
        "tombstones",
        "gaps",
        "index",
        "evictions",
        "updates",
        "hints",
        "commands",
        "replies",
        "messages",
        "peers",
    ];
    assert!(used(&cluster, "records") > 100_000_000);
    // The figures are read one after the other, while replies may still be growing.
    eventually("the uses add up", RETURNED_WITHIN, || {
        let bytes = kinds.map(|kind| used(&cluster, kind));
        let resident = cluster.metric(0, "quorate_process_resident_memory_bytes");
        let resident = resident.unwrap();
        println!("{bytes:?}, {unexplained} at first, {resident} resident");
        // The rest is what the empty node had, and what the allocator holds back.
        let rest = resident.abs_diff(bytes.iter().sum::<u64>() + unexplained);
        used(&cluster, "replies") > lazy * 100_000
            && used(&cluster, "hints") > 10_000_000
            && rest < resident / 8
    });
}

/// Regression test: each read of a long value whose copies differed held one of them in memory, without a limit. A few
/// hundred clients that read nothing took a node with 256 MiB to 1.3 GiB.
#[test]
#[ignore = "slow: real processes"]
fn clients_that_read_nothing_do_not_take_the_memory_of_a_node() {
    let cluster = Cluster::start_for_load(3, &["max_memory=128MiB", "cache=all"]);
    let limit = cluster.metric(0, "quorate_memory_limit_bytes").unwrap();
    // Copies differ while they are written, and while they are evicted.
    let written = AtomicUsize::new(0);
    let most = thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let value = vec![b'v'; 1_000_000];
                let mut connection = cluster.connect(0);
                while written.load(Ordering::Relaxed) < 450 {
                    let key = written.fetch_add(1, Ordering::Relaxed);
                    let mut set = redis::cmd("SET");
                    let set = set.arg(format!("long:{key}")).arg(&value);
                    let _busy: redis::RedisResult<()> = set.query(&mut connection);
                }
            });
        }
        let (mut clients, mut most) = (Vec::new(), 0);
        while written.load(Ordering::Relaxed) < 450 {
            // Each connection needs some memory as well.
            let more = 20.min(CLIENTS_MAX - clients.len());
            for _ in 0..more {
                let newest = written.load(Ordering::Relaxed);
                let mut get = redis::cmd("MGET");
                (0..200).for_each(|key| {
                    get.arg(format!("long:{}", newest.saturating_sub(key % 30)));
                });
                let mut client = cluster.connect(1);
                client
                    .send_packed_command(&get.get_packed_command())
                    .unwrap();
                clients.push(client);
            }
            for node in 0..3 {
                let resident = cluster.metric(node, "quorate_process_resident_memory_bytes");
                most = most.max(resident.unwrap());
            }
            // Without a pause, the metrics would take the processors from the writes.
            thread::sleep(Duration::from_millis(20));
        }
        most
    });
    // Some more than promised, because tests run side by side and the program is not optimised.
    assert!(most < limit / 4 * 5, "{most} of {limit}");
}

/// Regression test: values of peers were slices of their buffers, and each read kept its value until a silent home had
/// timed out. An empty node with 256 MiB grew to 400 MiB within a second.
#[test]
#[ignore = "slow: real processes"]
fn values_from_other_homes_do_not_take_the_memory_of_a_node() {
    let cluster = Cluster::start_for_load(4, &["max_memory=128MiB", "cache=all", LOAD_TIMEOUT]);
    let () = cluster.connect(0).set("long", vec![b'v'; 100_000]).unwrap();
    let is_home = |node: &usize| cluster.metric(*node, "quorate_store_keys") == Some(1);
    eventually("all homes hold it", PATIENCE, || {
        (0..4).filter(is_home).count() == 3
    });
    let outsider = (0..4).find(|node| !is_home(node)).unwrap();
    let silent = cluster.nodes[(outsider + 1) % 4].pid;
    let mut clients: Vec<_> = (0..600).map(|_| cluster.connect(outsider)).collect();
    let gets = redis::cmd("GET")
        .arg("long")
        .get_packed_command()
        .repeat(200);
    signal(silent, "-STOP");
    for client in &mut clients {
        client.send_packed_command(&gets).unwrap();
    }
    let resident = |_| {
        thread::sleep(Duration::from_millis(50));
        cluster.metric(outsider, "quorate_process_resident_memory_bytes")
    };
    let most = (0..40).filter_map(resident).max();
    signal(silent, "-CONT");
    // Some more than promised, as above.
    assert!(
        most.is_some_and(|most| most < (128 << 20) / 4 * 5),
        "{most:?}"
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_node_that_restarts_with_less_memory_keeps_the_useful_records() {
    let mut cluster = Cluster::start_for_load(3, &[LOAD_TIMEOUT, "cache=all"]);
    let mut connection = cluster.connect(0);
    let is_useful = |key: &u32| key.is_multiple_of(20);
    for key in 0..6_000 {
        let mut pipeline = redis::pipe();
        pipeline.set(key, vec![b'v'; 15_000]);
        if is_useful(&key) {
            pipeline.exists(key).exists(key).exists(key);
        }
        pipeline.exec(&mut connection).unwrap();
    }
    cluster.kill(2);
    cluster.restart_with(2, &[("QUORATE_MAX_MEMORY", "96MiB")]);
    eventually("it has copied", 3 * PATIENCE, || cluster.settled());
    eventually("it holds less", RETURNED_WITHIN, || {
        let keys = cluster.metric(2, "quorate_store_keys");
        keys.is_some_and(|keys| keys < 5_000)
    });
    let (findings, _is_well) = cluster.doctor(2);
    assert!(findings.contains("evicts alone"), "{findings}");
    cluster.kill(0);
    cluster.kill(1);
    let mut connection = cluster.connect(2);
    redis::cmd("QUORATE")
        .arg(&["LEVEL", "READ", "one"])
        .exec(&mut connection)
        .unwrap();
    let is_held = |key: &u32| {
        redis::cmd("EXISTS")
            .arg(key)
            .query(&mut connection)
            .unwrap_or(false)
    };
    let held = (0..6_000).filter(is_useful).filter(is_held).count();
    assert!(held >= 270, "{held} of 300");
}

#[test]
#[ignore = "slow: real processes"]
fn deletions_of_missing_keys_do_not_exceed_the_limit() {
    // A single node stores no tombstones for them.
    let cluster = Cluster::start(3, &["max_memory=64MiB", "eviction=none", LONG_TIMEOUT]);
    let mut connection = cluster.connect(0);
    // Otherwise they would be purged.
    cluster.kill(2);
    let mut delete = |key| {
        redis::cmd("DEL")
            .arg(format!("{key:60000}"))
            .exec(&mut connection)
    };
    let refused = (0..2_000).find_map(|key| delete(key).err()).unwrap();
    assert_eq!(refused.code(), Some("OOM"));
    delete(0).unwrap();
}

#[test]
#[ignore = "slow: real processes"]
fn bits_of_a_long_string_are_set_within_the_limit() {
    const BYTES: usize = LONG_STRING_BYTES;
    let cluster = Cluster::start(4, &LONG_STRING_SETTINGS);
    redis::cmd("SET")
        .arg("bloom")
        .arg(vec![0_u8; BYTES])
        .exec(&mut cluster.connect(0))
        .unwrap();
    thread::scope(|scope| {
        for node in 0..4 {
            let mut connection = cluster.connect(node);
            scope.spawn(move || {
                for offset in (node * 20_000..8 * BYTES).step_by(80_000) {
                    assert_eq!(
                        redis::cmd("SETBIT")
                            .arg("bloom")
                            .arg(offset)
                            .arg(1)
                            .query(&mut connection),
                        Ok(0)
                    );
                }
            });
        }
    });
    for number in 0..4 {
        assert_eq!(
            redis::cmd("BITCOUNT")
                .arg("bloom")
                .query(&mut cluster.connect(number)),
            Ok(8 * BYTES / 20_000)
        );
        assert_peak_is_within_the_limit(&cluster, number);
    }
}

/// Regression test: the stand-in made a copy for each home.
#[test]
#[ignore = "slow: real processes"]
fn a_stand_in_stores_and_delivers_a_long_string_within_the_limit() {
    let cluster = Cluster::start(4, &[&LONG_STRING_SETTINGS[..], &["sloppy=true"]].concat());
    let () = cluster.connect(0).set("bloom", "").unwrap();
    let holds = |node: &usize| cluster.metric(*node, "quorate_store_keys") == Some(1);
    eventually("all homes have it", PATIENCE, || {
        (0..4).filter(holds).count() == 3
    });
    let (homes, others): (Vec<_>, Vec<_>) = (0..4).partition(holds);
    let pids = [homes[1], homes[2]].map(|home| cluster.nodes[home].pid);
    pids.into_iter().for_each(suspend);
    let value = vec![0_u8; LONG_STRING_BYTES];
    let () = cluster.connect(homes[0]).set("bloom", value).unwrap();
    pids.into_iter().for_each(|pid| signal(pid, "-CONT"));
    eventually("the hint is delivered", PATIENCE, || {
        cluster.metric(others[0], "quorate_hints_held") == Some(0)
    });
    assert!(cluster.metric(others[0], "quorate_hints_replayed_total") >= Some(1));
    for node in 0..4 {
        assert_eq!(cluster.connect(node).strlen("bloom"), Ok(LONG_STRING_BYTES));
        assert_peak_is_within_the_limit(&cluster, node);
    }
}

fn assert_peak_is_within_the_limit(cluster: &Cluster, node: usize) {
    let path = format!("/proc/{}/status", cluster.nodes[node].pid);
    let status = std::fs::read_to_string(path).unwrap();
    let kib = |name| -> u64 {
        let (_, rest) = status.split_once(name).unwrap();
        rest.split_whitespace().next().unwrap().parse().unwrap()
    };
    // The code of a test build is much larger than that of a release.
    let peak = kib("VmHWM:") - kib("RssFile:");
    let limit = cluster.metric(node, "quorate_memory_limit_bytes").unwrap();
    println!("node {node}: {peak} KiB");
    assert!(peak * 1024 < limit * 3 / 4);
}

#[test]
#[ignore = "slow: real processes"]
fn short_commands_do_not_take_much_memory() {
    let cluster = Cluster::start(
        1,
        &[
            "max_memory=128MiB",
            "max_value_bytes=1MiB",
            "cache=all",
            LONG_TIMEOUT,
        ],
    );
    let mut connection = cluster.connect(0);
    let id: u64 = redis::cmd("CLIENT")
        .arg("ID")
        .query(&mut connection)
        .unwrap();
    let list: String = redis::cmd("CLIENT")
        .arg(&["LIST", "ID"])
        .arg(&[id; 100])
        .query(&mut connection)
        .unwrap();
    assert_eq!(list.lines().count(), 1);

    let keys: Vec<u32> = (0..50).collect();
    for key in &keys {
        redis::cmd("SET")
            .arg(key)
            .arg(vec![b'v'; 1_000_000])
            .exec(&mut connection)
            .unwrap();
    }
    let mut combine = |keys| {
        redis::cmd("BITOP")
            .arg(&["OR", "all"])
            .arg(keys)
            .exec(&mut connection)
    };
    assert_eq!(combine(&keys[..]).unwrap_err().code(), Some("TOOBIG"));
    combine(&keys[..2]).unwrap();

    for key in 0..300 {
        redis::cmd("SET")
            .arg(format!("{key:60000}"))
            .arg(1)
            .exec(&mut connection)
            .unwrap();
    }
    let listed = redis::cmd("KEYS").arg("*").exec(&mut connection);
    assert_eq!(listed.unwrap_err().code(), Some("TOOBIG"));
}

#[test]
#[ignore = "slow: real processes"]
fn a_limit_that_is_lowered_to_a_tenth_is_reached_while_writes_go_on() {
    let cluster = Cluster::start_for_load(1, &["cache=all"]);
    let mut connection = cluster.connect(0);
    let node = &cluster.nodes[0];
    let config = std::fs::read_to_string(&node.config).unwrap();
    let config = config.replace("\nmax_memory =", "\n# max_memory =");
    let reload = |limit: u64| {
        std::fs::write(&node.config, format!("{config}max_memory = {limit}\n")).unwrap();
        signal(node.pid, "-HUP");
    };
    let mut keys = 0..;
    let mut write = |count: usize| {
        for key in keys.by_ref().take(count) {
            let () = connection.set(key, vec![b'v'; 30_000]).unwrap();
        }
    };
    let limit = 96 << 20;
    let has_limit = |limit| cluster.metric(0, "quorate_memory_limit_bytes") == Some(limit);
    reload(10 * limit);
    eventually("the limit is set", PATIENCE, || has_limit(10 * limit));
    write(12_000);
    reload(limit);
    eventually("the node is within the new limit", PATIENCE, || {
        write(50);
        let resident = cluster.metric(0, "quorate_process_resident_memory_bytes");
        has_limit(limit) && resident <= Some(limit)
    });

    // All reports show the same account.
    let info: redis::InfoDict = redis::cmd("INFO").query(&mut connection).unwrap();
    let stats: BTreeMap<String, u64> = redis::cmd("MEMORY")
        .arg("STATS")
        .query(&mut connection)
        .unwrap();
    let records = stats["quorate.records"];
    let shown = |name: &str| info.get::<u64>(name).unwrap();
    assert!(records > 0 && records <= shown("mem_quorate_records"));
    assert!(shown("used_memory") > shown("used_memory_dataset"));
    assert_eq!(shown("maxmemory"), limit);
    assert!(cluster.ask(0, &["memory"]).0.contains("records"));
    // It is only a warning if keys are evicted soon after they were written.
    let (findings, _is_well) = cluster.ask(0, &["doctor", "--all"]);
    assert!(findings.contains("keys are evicted"), "{findings}");

    reload(1 << 50);
    eventually("doctor finds it too high", PATIENCE, || {
        cluster.doctor(0).0.contains("this process can have only")
    });
}

/// Regression test: `doctor` found nothing wrong with a node that refused all writes.
#[test]
#[ignore = "slow: real processes"]
fn a_node_that_may_evict_nothing_says_so_until_its_policy_is_changed() {
    let cluster =
        Cluster::start_for_load(1, &["max_memory=96MiB", "eviction=volatile", LOAD_TIMEOUT]);
    let mut connection = cluster.connect(0);
    let mut set = |key: String| connection.set::<_, _, ()>(key, vec![b'v'; 30_000]);
    let refused = (0..4_000).find_map(|key| {
        set(format!(
            "{}:{key}",
            ["lock", "page"][usize::from(key >= 100)]
        ))
        .err()
    });
    assert_eq!(refused.unwrap().code(), Some("OOM"));
    let has_finding = |text: &str| cluster.doctor(0).0.contains(text);
    eventually("doctor names it", PATIENCE, || {
        // It may have got some memory back meanwhile.
        let _refused = (0..100)
            .map(|key| set(format!("more:{key}")))
            .find(Result::is_err);
        has_finding("kept keys have filled")
    });

    let node = &cluster.nodes[0];
    let config = std::fs::read_to_string(&node.config).unwrap();
    let config = config.replace("\neviction =", "\n# eviction =");
    std::fs::write(
        &node.config,
        config + "cache = \"all\"\nkeyspace_evict = [\"lock:=never\"]\n",
    )
    .unwrap();
    signal(node.pid, "-HUP");
    // More keys than fit, so that each returns soon after its eviction.
    let mut keys = (0..3_000).cycle();
    let count = |name| cluster.metric(0, name).unwrap();
    eventually("keys leave too soon", RETURNED_WITHIN, || {
        let is_written = keys
            .by_ref()
            .take(3_000)
            .all(|key| set(format!("page:{key}")).is_ok());
        is_written
            && has_finding("before they can be of use")
            && count("quorate_evicted_records_returned_total") > 0
    });
    assert!(count("quorate_evictions_total{reason=\"memory\"}") > 0);
    let mut connection = cluster.connect(0);
    assert!((0..100).all(|key| connection.exists(format!("lock:{key}")).unwrap()));
    for (limit, is_valid) in [
        ("150%", false),
        ("1mb", false),
        ("much", false),
        ("50%", true),
    ] {
        let set = redis::cmd("CONFIG")
            .arg(&["SET", "maxmemory", limit])
            .exec(&mut connection);
        assert_eq!(set.is_ok(), is_valid, "{limit}: {set:?}");
    }
}

/// Keys that are requested at random, and of which about half fit.
#[test]
#[ignore = "slow: real processes"]
fn a_full_node_estimates_its_hit_ratio_with_other_limits() {
    let cluster = Cluster::start_for_load(1, &["max_memory=96MiB", "cache=all", LOAD_TIMEOUT]);
    let mut connection = cluster.connect(0);
    let rng = quorate::env::SeededRng::from_seed(1);
    eventually("more memory would give more hits", RETURNED_WITHIN, || {
        for _ in 0..2_000 {
            let key = rng.next_u64() % 4_000;
            let value: Option<Vec<u8>> = connection.get(key).unwrap();
            if value.is_none() {
                let () = connection.set(key, vec![b'v'; 30_000]).unwrap();
            }
        }
        let (report, _is_well) = cluster.ask(0, &["memory", "--json"]);
        let report: serde_json::Value = serde_json::from_str(&report).unwrap();
        let estimates = report["estimates"].as_array().unwrap().iter();
        let ratios = estimates.map(|of| of["hit_ratio"].as_f64().unwrap());
        let ratios: Vec<f64> = ratios.collect();
        println!("{ratios:?}");
        matches!(ratios[..], [half, now, twice, _] if half + 0.1 < now && now + 0.1 < twice)
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_limit_above_the_memory_of_the_machine_gives_a_warning() {
    let cluster = Cluster::start(1, &["max_memory=1000000GiB"]);
    let log = cluster.log(0);
    let warning = "max_memory is more than this process can have";
    assert!(log.contains(warning), "{log}");
}

/// Regression test: the value was read or computed before it was refused, and nearly all keys were evicted for that.
#[test]
#[ignore = "slow: real processes"]
fn nothing_is_evicted_for_a_value_that_is_larger_than_the_limit() {
    let settings = ["max_memory=1GiB", "max_value_bytes=256MiB", LONG_TIMEOUT];
    let cluster = Cluster::start(1, &settings);
    eventually("the node is ready", PATIENCE, || cluster.settled());
    let mut connection = cluster.connect(0);
    // It applies to connections that are open too.
    let mut lower = redis::cmd("CONFIG");
    lower.arg(&["SET", "maxmemory", "128MiB"]);
    lower.exec(&mut connection).unwrap();
    for key in 0..200 {
        let () = connection.set(key, vec![b'v'; 100_000]).unwrap();
    }
    let set = connection.set::<_, _, ()>("long", vec![b'v'; 150_000_000]);
    let grown = connection.setrange::<_, _, ()>("long", 150_000_000, "v");
    for refused in [set.unwrap_err(), grown.unwrap_err()] {
        assert_eq!(refused.code(), Some("TOOBIG"), "{refused}");
        assert!(refused.to_string().contains("limited by max_memory"));
    }
    assert_eq!(cluster.metric(0, "quorate_store_keys"), Some(200));
}

#[test]
#[ignore = "slow: real processes"]
fn watched_keys_count_as_unfinished_input() {
    let cluster = Cluster::start(1, &[]);
    let mut connection = cluster.connect(0);
    for key in 0..100 {
        redis::cmd("WATCH")
            .arg(format!("{key:60000}"))
            .exec(&mut connection)
            .unwrap();
    }
    eventually("they are counted", RETURNED_WITHIN, || {
        cluster.metric(0, "quorate_memory_bytes{kind=\"commands\"}") >= Some(6_000_000)
    });
}

/// Clients that do not read their replies.
const CLIENTS_MAX: usize = 1_000;
/// About the longest value that nodes with these settings take.
const LONG_STRING_BYTES: usize = 12_000_000;
const LONG_STRING_SETTINGS: [&str; 2] = ["max_memory=128MiB", LONG_TIMEOUT];
const FILLED_BYTES: u64 = 150_000_000;
const PIPELINE_BYTES: usize = 500_000;
/// Short values share segments. The others have their own allocations, above and below the size that an allocator
/// treats as large.
const LENGTHS: [usize; 7] = [100, 300, 1_000, 3_000, 10_000, 30_000, 100_000];
/// Usually ten seconds, but longer on a busy machine.
const RETURNED_WITHIN: Duration = Duration::from_secs(120);
