//! Long and full streams move in pages, with all their pending entries.

use std::io::Read;
use std::process::Stdio;

use redis::Connection;
use support::redis_server::Redis;
use support::transfer::{run, succeeds, temporary};
use support::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT, connect, program, skipped};

use super::{Follower, NO_VALKEY, SOURCE, assert_equal, attempt, everything, number, run_all};

#[test]
#[ignore = "slow: real processes"]
fn a_backlog_arrives_whole_or_is_listed_and_no_reply_of_the_source_is_long() {
    let limit = ["--client-output-buffer-limit", "normal 2mb 0 0"];
    let Some(valkey) = Redis::valkey(&[SOURCE, &limit].concat()) else {
        return skipped("import of a backlog", NO_VALKEY);
    };
    let cluster = Cluster::start(1, &[SMALL_VALUES, FEW_PARTITIONS, LONG_TIMEOUT]);
    let (source, node) = (&mut connect(&valkey.address), &mut cluster.connect(0));
    // The entries of all three fit. The pending entries of the second just do, those of the third do not.
    for (key, groups) in [("fits", 1), ("tight", 4), ("over", 12)] {
        add_entries(source, key, 1_500, 300);
        for group in 0..groups {
            run::<()>(source, &format!("XGROUP CREATE {key} {group} 0"));
            let read = format!("XREADGROUP GROUP {group} worker COUNT 500 STREAMS {key} >");
            (0..3).for_each(|_| run::<()>(source, &read));
        }
    }
    add_entries(source, "long", 20_000, 300);
    run::<()>(source, "SAVE");
    let (_, dir): (String, String) = run(source, "CONFIG GET dir");
    let url = format!("redis://{}", valkey.address);
    let mut results = Vec::new();
    for from in [url, format!("{dir}/dump.rdb")] {
        let text = succeeds(&cluster, 0, &format!("import {from}"));
        results.push((text, everything(node)));
        run::<()>(node, "FLUSHALL");
    }
    let (text, is_complete) = Follower::following(&valkey, &cluster, &[]).finish();
    assert!(!is_complete, "{text}");
    results.push((text, everything(node)));
    run::<()>(source, "DEL long over");
    let expected = everything(source);
    for (text, found) in results {
        assert!(text.contains("skipped \"long\""), "{text}");
        assert!(text.contains("skipped \"over\""), "{text}");
        assert!(found == expected, "{:?}: {text}", found.keys());
    }
}

#[test]
#[ignore = "slow: real processes"]
fn whatever_a_node_holds_is_restored() {
    let cluster = Cluster::start(1, &[SMALL_VALUES, FEW_PARTITIONS, LONG_TIMEOUT]);
    let node = &mut cluster.connect(0);
    let repeat = |node: &mut Connection, line: &str| while attempt(node, line).is_ok() {};
    let job = "x".repeat(300);
    repeat(node, &format!("XADD full * job {job}"));
    for group in 0.. {
        let lines = [
            format!("XGROUP CREATE full {group} 0"),
            format!("XREADGROUP GROUP {group} worker STREAMS full >"),
        ];
        if !lines.iter().all(|line| attempt(node, line).is_ok()) {
            break;
        }
    }
    // Most of its pending entries were trimmed away, and there is no room to put them back.
    run::<()>(node, "XGROUP CREATE capped g 0 MKSTREAM");
    for _ in 0..3 {
        add_entries(node, "capped", 3_000, 1);
        run_all(
            node,
            "XREADGROUP GROUP g worker STREAMS capped >;XTRIM capped MAXLEN 0",
        );
    }
    repeat(node, &format!("XADD capped * job {job}"));
    let expected = everything(node);
    let (_dir, file) = temporary("full.resp");
    succeeds(&cluster, 0, &format!("export {file}"));
    run::<()>(node, "FLUSHALL");
    let text = succeeds(&cluster, 0, &format!("import {file}"));
    assert!(everything(node) == expected, "{text}");
}

#[test]
#[ignore = "slow: real processes"]
fn entries_that_were_released_stay_pending() {
    let Some(redis) = Redis::installed("redis-8/bin/redis-server", SOURCE) else {
        return skipped("import after XNACK", "Redis 8 is not installed");
    };
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    let (source, node) = (&mut connect(&redis.address), &mut cluster.connect(0));
    for (key, length) in [("short", 2), ("long", 2_500)] {
        run::<()>(source, &format!("XADD {key} 1-0 job first"));
        add_entries(source, key, length, 200);
        let lines = "XGROUP CREATE @ g 0;XREADGROUP GROUP g c STREAMS @ >;XNACK @ g FAIL IDS 1 1-0";
        run_all(source, &lines.replace('@', key));
    }
    succeeds(&cluster, 0, &format!("import redis://{}", redis.address));
    assert_equal(source, node, "");
    succeeds(&cluster, 0, &format!("verify redis://{}", redis.address));
    for key in ["short", "long"] {
        let line = format!("XAUTOCLAIM {key} g d 3600000 0 COUNT 1 JUSTID");
        let (_, claimed, _): (String, Vec<String>, Vec<String>) = run(node, &line);
        assert_eq!(claimed, ["1-0"]);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn an_export_evicts_nothing_and_reports_what_others_evict() {
    let cluster = Cluster::start(
        1,
        &[
            "max_memory=96MiB",
            "cache=all",
            FEW_PARTITIONS,
            LONG_TIMEOUT,
        ],
    );
    let node = &mut cluster.connect(0);
    add_entries(node, "s", 40_000, 6);
    run::<()>(node, "XGROUP CREATE s g 0");
    (0..40).for_each(|_| run::<()>(node, "XREADGROUP GROUP g c COUNT 1000 STREAMS s >"));
    let mut written = 0;
    let mut fill = |node: &mut Connection| {
        let evicted = number(node, "evicted_keys");
        while number(node, "evicted_keys") == evicted {
            written += 1;
            run::<()>(node, &format!("SETRANGE k{written} 200000 x"));
        }
    };
    fill(node);
    let names: Vec<String> = run(node, "KEYS k*");
    run::<()>(node, &format!("DEL {}", names[..40].join(" ")));
    let (_dir, file) = temporary("all.resp");
    let evicted = number(node, "evicted_keys");
    let text = succeeds(&cluster, 0, &format!("export {file}"));
    assert!(!text.contains("warning"), "{text}");
    assert_eq!(number(node, "evicted_keys"), evicted);

    let mut export = program()
        .args([
            "export",
            "-",
            "--match=k*",
            "--node",
            &cluster.nodes[0].resp,
        ])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // It has begun, and waits for the pipe.
    let output = export.stdout.as_mut().unwrap();
    output.read_exact(&mut [0]).unwrap();
    fill(node);
    let output = export.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("have evicted keys"), "{text}");
}

fn add_entries(server: &mut Connection, key: &str, count: usize, bytes: usize) {
    let mut pipeline = redis::pipe();
    let job = "x".repeat(bytes);
    (0..count).for_each(|_| _ = pipeline.cmd("XADD").arg((key, "*", "job", &job)).ignore());
    pipeline.exec(server).unwrap();
}

const SMALL_VALUES: &str = "max_value_bytes=1MiB";
