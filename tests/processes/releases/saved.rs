//! What a ring of a release has left after a clean stop: images, hints and proxies in its data directories, and an export.
//! The archive also has the output of `quorate init`, without the private keys.

use std::fs;
use std::path::Path;

use quorate::app::bundle::read_settings;
use quorate::env::{Clock, SystemClock};
use quorate::net::{CertificateAuthority, Existing};
use redis::{Commands, Connection};
use support::releases::{HintedRing, KEYS, file_of};
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, connect, eventually, free_ports, program, signal};
use tokio::runtime::Runtime;

use super::stored::{start, unpack};

const RELEASES: [&str; 4] = [
    FIRST_RELEASE,
    "74082347-saved",
    "b036c872-saved",
    "2353c733-saved",
];
const WITH_STREAMS: &[&str] = RELEASES.split_at(2).1;
/// It had neither HyperLogLogs nor a lasting `CONFIG SET`.
const FIRST_RELEASE: &str = "6ac89314-saved";

#[test]
#[ignore = "slow: real processes"]
fn images_hints_proxies_exports_and_bundles_open_whole() {
    if let Ok(name) = std::env::var("QUORATE_RECORD_RELEASE") {
        return record(&name);
    }
    for release in RELEASES {
        let dir = tempfile::tempdir().unwrap();
        check_ring(release, dir.path());
        let data = dir.path().join("data");
        let single = Cluster::start(1, &[CONFLICTS, LOAD_TIMEOUT]);
        succeeds(
            &data,
            &format!("import export.resp --node {}", single.nodes[0].resp),
        );
        check_values(release, &mut single.connect(0));
        check_bundles(&data.join("quorate-cluster"));
    }
}

fn check_ring(release: &str, dir: &Path) {
    let (clock, hinted) = unpack(release, dir);
    let ports = free_ports(6);
    let runtime = Runtime::new().unwrap();
    let start = |node| runtime.block_on(Box::pin(start(settings(dir, ports, node), clock)));
    let mut nodes = Vec::from([0, 1, 2, 4, 5].map(start));
    let hints = |summary: String| {
        summary
            .rsplit(' ')
            .nth(1)
            .unwrap()
            .parse::<usize>()
            .unwrap()
    };
    assert!(hinted.len() > 100);
    eventually("the hints are read", PATIENCE, || {
        nodes
            .iter()
            .map(|node| hints(node.summary()))
            .sum::<usize>()
            >= hinted.len()
    });
    nodes.push(start(3));
    eventually(
        "all are ready, and the hints are replayed",
        PATIENCE,
        || {
            nodes.iter().all(|node| {
                node.summary().starts_with("ready; 6 of 6") && hints(node.summary()) == 0
            })
        },
    );
    let proxy = &mut connect(&format!("127.0.0.1:{}", ports + 4));
    assert_eq!(run(proxy, "QUORATE FETCH page TAGS 1 shop"), "hit html nil");
    check_values(release, proxy);
    if release != FIRST_RELEASE {
        eventually("the override is known", PATIENCE, || {
            run(proxy, "CONFIG GET maxmemory-policy") == "maxmemory-policy volatile-lru"
        });
    }
    for node in nodes {
        runtime.block_on(Box::pin(node.stop(PATIENCE)));
    }
}

fn check_values(release: &str, client: &mut Connection) {
    for number in 0..KEYS {
        assert_eq!(client.get(format!("key:{number}")), Ok(Some(number)));
    }
    if release != FIRST_RELEASE {
        assert_eq!(run(client, "PFCOUNT visitors"), "3");
    }
    assert_eq!(client.lrange("long", 0, -1), Ok(Vec::from_iter(0..LONG)));
    if WITH_STREAMS.contains(&release) {
        for (_, read, expected) in STREAMS {
            assert_eq!(run(client, read), expected, "{read}");
        }
    }
    for (_, read, expected) in VALUES {
        assert_eq!(run(client, read), expected, "{read}");
    }
}

fn check_bundles(dir: &Path) {
    let settings = read_settings(Some(&dir.join("a")), Vec::new())
        .unwrap()
        .settings;
    assert_eq!(
        (
            settings.cluster.as_str(),
            settings.node.as_str(),
            settings.partitions
        ),
        ("blue", "a", 256)
    );
    assert_eq!(settings.quic_listen.to_string(), "127.0.7.2:7479");

    // New keys take the places of those that were left out.
    let now = SystemClock.wall();
    let certs = dir.join("certs");
    for name in ["ca.pem", "ca.crl", "a.pem"] {
        fs::remove_file(certs.join(name)).unwrap();
    }
    let authority = CertificateAuthority::create("blue", 3_650, now).unwrap();
    authority.save(&certs).unwrap();
    authority.revoke(&[], &certs, 3_650, now).unwrap();
    let issued = authority.issue(&"quorate://blue/node/a".parse().unwrap(), &[], 365, now);
    issued.unwrap().save(&certs, Existing::Keep).unwrap();
    for (from, to) in [
        ("ca.pem", "ca.pem"),
        ("ca.crl", "ca.crl"),
        ("a.pem", "node.pem"),
        ("a.key", "node.key"),
    ] {
        fs::copy(certs.join(from), dir.join("a").join(to)).unwrap();
    }
    succeeds(dir, "config check a");
    succeeds(dir, "init --dir . d=127.0.7.5");
    let added = fs::read_to_string(dir.join("d/quorate.toml")).unwrap();
    assert!(
        added.contains("127.0.7.2") && added.contains("partitions = 256"),
        "{added}"
    );
}

fn record(release: &str) {
    let mut ring = HintedRing::start_with(6, settings);
    let client = &mut connect(&ring.address(4));
    let missed = run(client, "QUORATE FETCH page TAGS 1 shop");
    run(
        client,
        &format!(
            "QUORATE FILL page {} html PX 86400000",
            missed.rsplit(' ').next().unwrap()
        ),
    );
    run(client, "PFADD visitors a b c");
    run(
        &mut connect(&ring.address(0)),
        "CONFIG SET maxmemory-policy volatile-lru",
    );
    let () = client.rpush("long", Vec::from_iter(0..LONG)).unwrap();
    for id in 1..=1_000 {
        run(client, &format!("XADD events {id}-0 number {id}"));
    }
    for line in STREAMS
        .iter()
        .chain(&VALUES)
        .flat_map(|(writes, ..)| writes.split("; "))
    {
        run(client, line);
    }
    let data = ring.dir.path().join("data");
    succeeds(
        &data,
        &format!("export export.resp --node {}", ring.address(0)),
    );
    succeeds(
        &data,
        "init --cluster blue --set partitions=256 a=127.0.7.2 b=127.0.7.3 c=127.0.7.4",
    );
    ring.save(&file_of(&format!("{release}-saved"), "tar.gz"), |node| {
        signal(node.id(), "-TERM");
    });
}

fn settings(dir: &Path, ports: u16, node: u16) -> Vec<String> {
    let role = if node < 4 {
        "persist=shutdown"
    } else {
        "role=proxy"
    };
    let mut all = support::releases::settings(dir, ports, node);
    all.extend([role, CONFLICTS].map(str::to_owned));
    all
}

fn succeeds(dir: &Path, line: &str) {
    let output = program()
        .args(line.split(' '))
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

/// The words of the reply.
fn run(client: &mut Connection, line: &str) -> String {
    fn text(reply: redis::Value) -> String {
        match reply {
            redis::Value::Array(items) => Vec::from_iter(items.into_iter().map(text)).join(" "),
            redis::Value::Nil => "nil".to_owned(),
            reply => redis::from_redis_value(reply).unwrap(),
        }
    }
    text(
        redis::Cmd::new()
            .arg(Vec::from_iter(line.split(' ')))
            .query(client)
            .expect(line),
    )
}

/// Writes, a read, and its reply.
const VALUES: [(&str, &str, &str); 12] = [
    (
        "SET timed v EXAT 4102444800",
        "EXPIRETIME timed",
        "4102444800",
    ),
    ("SET gone v; DEL gone", "GET gone", "nil"),
    ("INCRBY count 41", "INCR count", "42"),
    ("HSET hash a 1 b 2", "HMGET hash a b", "1 2"),
    (
        "HEXPIREAT hash 4102444800 FIELDS 1 a",
        "HEXPIRETIME hash FIELDS 2 a b",
        "4102444800 -1",
    ),
    ("SADD set a b", "SMISMEMBER set a b c", "1 1 0"),
    (
        "ZADD ranks 2 a 1.5 b",
        "ZRANGE ranks 0 -1 WITHSCORES",
        "b 1.5 a 2",
    ),
    ("SET cart:ada milk", "GET cart:ada", "milk"),
    ("INCRBY likes:post 7", "GET likes:post", "7"),
    ("SELECT 3", "SELECT 3", "OK"),
    ("SET flushed v; FLUSHDB", "GET flushed", "nil"),
    ("SET other v", "KEYS *", "other"),
];
/// Like [`VALUES`]. The stream `events` is long enough to be stored in runs.
const STREAMS: [(&str, &str, &str); 5] = [
    (
        "XDEL events 999-0",
        "XRANGE events 998 +",
        "998-0 number 998 1000-0 number 1000",
    ),
    ("XTRIM events MINID 11", "XLEN events", "989"),
    (
        "XGROUP CREATE events g 0; XREADGROUP GROUP g ada COUNT 3 STREAMS events >; XACK events g 12-0; XCLAIM events g bob 0 13-0",
        "XPENDING events g",
        "2 11-0 13-0 ada 1 bob 1",
    ),
    (
        "XGROUP CREATE events late 500",
        "XREADGROUP GROUP late c COUNT 1 STREAMS events >",
        "events 501-0 number 501",
    ),
    (
        "XADD emptied MAXLEN 0 7-7 f v",
        "XADD emptied 7-* f v",
        "7-8",
    ),
];
const CONFLICTS: &str = "keyspace_conflict=cart:=siblings,likes:=counter";
/// Enough elements for a list that is stored in runs.
const LONG: u32 = 5_000;
