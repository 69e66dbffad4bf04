//! Short commands whose state or reply is a product of two inputs, through a proxy.

use redis::{Connection, Value};
use support::{Cluster, FEW_PARTITIONS};

use super::{command, must, peak_mib, repeat};

const PROXY: usize = 3;

#[test]
#[ignore = "slow: real processes"]
fn many_entries_go_to_a_long_name() {
    within_the_memory(|client| deliver(client, 80_000, "g", "#4096"));
}

#[test]
#[ignore = "slow: real processes"]
fn huge_names_and_repeated_fields_stay_within_the_memory() {
    within_the_memory(|client| {
        deliver(client, 10_000, "g", "#65536");
        deliver(client, 1_000, "g", "#2000000");
        deliver(client, 300, "#4000000", "c");
        repeat_field(client, 1_000_000, 2_000);
        repeat_field(client, 4_000, 200_000);
    });
}

fn within_the_memory(run: impl FnOnce(&mut Connection)) {
    let settings = [
        "max_memory=256MiB",
        "background_nice=1",
        FEW_PARTITIONS,
        super::PATIENT,
    ];
    let cluster = Cluster::start_dev(4, &["--nodes=3", "--proxies=1"], &settings);
    run(&mut cluster.connect(PROXY));
    let peaks = [0, 1, 2, PROXY].map(|node| peak_mib(&cluster, node));
    println!("peaks in MiB: {peaks:?}");
    assert!(peaks.iter().all(|peak| *peak <= 256), "{peaks:?}");
}

/// One consumer reads all entries, and another one claims them. Then the stream is dumped and restored.
fn deliver(client: &mut Connection, count: usize, group: &str, consumer: &str) {
    repeat(client, 0..count, "XADD s 1-% f v");
    repeat(client, 0..1, &format!("XGROUP CREATE s {group} 0"));
    let read = format!("XREADGROUP GROUP {group} a{consumer} STREAMS s >");
    let [(_, entries)]: [(String, Vec<Value>); 1] = must(client, &read);
    assert_eq!(entries.len(), count);
    let mut next = "0-0".to_owned();
    for _ in 0..count.div_ceil(10_000) {
        let claim = format!("XAUTOCLAIM s {group} b{consumer} 0 {next} COUNT 10000 JUSTID");
        (next, _, _) = must::<(String, Value, Value)>(client, &claim);
    }
    assert_eq!(next, "0-0");
    let payload: Vec<u8> = must(client, "DUMP s");
    let restore = command("RESTORE s 0")
        .arg(payload)
        .arg("REPLACE")
        .exec(client);
    restore.unwrap();
    let (pending, .., owners): (usize, String, String, Vec<(String, usize)>) =
        must(client, &format!("XPENDING s {group}"));
    assert_eq!((pending, owners.len(), owners[0].1), (count, 1, count));
    assert!(owners[0].0.starts_with('b'));
    let listed = command(&format!("XPENDING s {group} - + {count}")).query::<Vec<Value>>(client);
    if owners[0].0.len() * count > 256 << 20 {
        assert_eq!(listed.unwrap_err().code(), Some("TOOBIG"));
    } else {
        assert_eq!(listed.unwrap().len(), count);
    }
    repeat(client, 0..1, "DEL s");
}

fn repeat_field(client: &mut Connection, bytes: usize, times: usize) {
    repeat(
        client,
        0..1,
        &format!("HSETEX h EX 9999 FIELDS 1 f #{bytes}"),
    );
    let get = |times| format!("HGETEX h PERSIST FIELDS {times}{}", " f".repeat(times));
    let refused = command(&get(times)).exec(client).unwrap_err();
    assert_eq!(refused.code(), Some("TOOBIG"), "{refused}");
    assert!(must::<[i64; 1]>(client, "HTTL h FIELDS 1 f")[0] > 0);
    let values: Vec<String> = must(client, &get(20));
    assert_eq!(values, vec!["x".repeat(bytes); 20]);
    assert_eq!(must::<[i64; 1]>(client, "HTTL h FIELDS 1 f"), [-1]);
}
