//! `quorate verify`.

use std::collections::BTreeMap;

use support::redis_server::Redis;
use support::transfer::{fails, fill, run, succeeds, transfer};
use support::{
    Cluster, FEW_PARTITIONS, LONG_TIMEOUT, PATIENCE, connect, eventually, program, quorate, skipped,
};

use super::{NO_VALKEY, assert_equal, everything, run_all, set_keys};

#[test]
#[ignore = "slow: real processes"]
fn each_kind_of_difference_is_found_and_repaired() {
    // As a hosted service, it takes no replica.
    let Some(valkey) = Redis::valkey(&["--rename-command", "PSYNC", ""]) else {
        return skipped("verify", NO_VALKEY);
    };
    let cluster = Cluster::start(4, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    let (source, node) = (&mut connect(&valkey.address), &mut cluster.connect(0));
    fill(source);
    run::<()>(source, "SELECT 0");
    let for_key = |lines: &str, place: usize| lines.replace('@', &place.to_string());
    for (place, (value, ..)) in PLANTED.iter().enumerate() {
        run_all(source, &for_key(value, place));
    }
    let verify = format!("verify redis://{}", valkey.address);
    succeeds(&cluster, 1, &verify.replace("verify", "import"));
    assert!(succeeds(&cluster, 2, &verify).contains("no difference"));

    let mut expected =
        BTreeMap::from([("extra".to_owned(), "extra"), ("list".to_owned(), "value")]);
    for (place, (_, change, kind)) in PLANTED.iter().enumerate() {
        run_all(node, &for_key(change, place));
        expected.insert(place.to_string(), kind);
    }
    run_all(node, "SELECT 15;LSET list 1400 other;SELECT 7;SET extra 1");
    let before = [everything(source), everything(node)];
    let words = format!("{verify} --json --node {}", cluster.nodes[3].resp);
    let output = quorate(&Vec::from_iter(words.split(' ')));
    assert_eq!(output.status.code(), Some(1));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let found = report["differences"].as_array().unwrap().iter();
    let found = found.map(|listed| {
        (
            listed["key"].as_str().unwrap().to_owned(),
            listed["kind"].as_str().unwrap(),
        )
    });
    assert_eq!(BTreeMap::from_iter(found), expected);
    assert!(before == [everything(source), everything(node)]);

    fails(&cluster, &format!("{verify} --repair"), "(1 extra)");
    succeeds(&cluster, 0, &format!("{verify}/15"));
    succeeds(&cluster, 0, &format!("{verify} --delete-extra"));
    assert_equal(source, node, "");
}

#[test]
#[ignore = "slow: real processes"]
fn a_key_that_differs_is_read_again_and_what_cannot_be_held_stays_a_difference() {
    let Some(valkey) = Redis::valkey(&["--databases", "20"]) else {
        return skipped("verify", NO_VALKEY);
    };
    let cluster = Cluster::start(1, &["max_value_bytes=1MiB", FEW_PARTITIONS, LONG_TIMEOUT]);
    let (source, node) = (&mut connect(&valkey.address), &mut cluster.connect(0));
    let verify = format!("verify redis://{}", valkey.address);
    set_keys(node, 0..1, "old");
    set_keys(source, 0..1, "new");
    let mut late = program()
        .args(verify.split(' '))
        .args(["--node", &cluster.nodes[0].resp])
        .spawn()
        .unwrap();
    eventually("it has read the key", PATIENCE, || {
        run::<String>(source, "INFO commandstats").contains("cmdstat_get:")
    });
    set_keys(node, 0..1, "new");
    assert!(late.wait().unwrap().success());

    run_all(source, "SETRANGE \x1b[2J 2000000 x;SELECT 17;SET far 1");
    let (text, is_equal) = transfer(&cluster, 0, &format!("{verify} --repair"));
    for part in [
        r#""\x1b[2J" in database 0: the value is larger"#,
        "(2 skipped)",
    ] {
        assert!(!is_equal && text.contains(part), "{part}: {text}");
    }
    fails(&cluster, "verify dump.rdb", "cannot read dump.rdb");
}

const STREAM: &str = "XADD @ 1 a 1;XADD @ 2 a 2;XADD @ 3 a 3;XGROUP CREATE @ g 0;XGROUP CREATECONSUMER @ g d;\
    XREADGROUP GROUP g c COUNT 2 STREAMS @ >";
/// A value, a change of it, and what that is called.
const PLANTED: &[(&str, &str, &str)] = &[
    ("SET @ a", "DEL @", "missing"),
    ("SET @ a", "SET @ b", "value"),
    ("SADD @ a", "DEL @;RPUSH @ a", "type"),
    ("SET @ a", "EXPIRE @ 5000", "expiry"),
    ("SET @ a EX 5000", "PERSIST @", "expiry"),
    (
        "SET @ a PXAT 9000000000000",
        "PEXPIREAT @ 9000000000001",
        "expiry",
    ),
    ("RPUSH @ a b", "LMOVE @ @ LEFT RIGHT", "value"),
    ("SADD @ a b", "SREM @ a", "value"),
    ("HSET @ a 1 b 2", "HSET @ a 2 b 1", "value"),
    ("HSET @ a 1", "HEXPIRE @ 5000 FIELDS 1 a", "field_expiry"),
    ("ZADD @ 0.1 a", "ZADD @ 0.10000000000000002 a", "value"),
    ("PFADD @ a", "PFADD @ b", "value"),
    (STREAM, "XDEL @ 3", "value"),
    (STREAM, "XSETID @ 9", "stream_counters"),
    (STREAM, "XGROUP CREATE @ other 0", "groups"),
    (STREAM, "XGROUP SETID @ g 3", "groups"),
    (STREAM, "XGROUP DELCONSUMER @ g d", "groups"),
    (STREAM, "XACK @ g 1", "pending"),
    (STREAM, "XCLAIM @ g d 0 1 JUSTID", "pending"),
    (STREAM, "XCLAIM @ g c 0 1", "pending"),
];
