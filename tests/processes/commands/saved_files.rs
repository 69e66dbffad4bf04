//! The files that `quorate import` reads and `quorate export` writes.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::process::Command;

use redis::{Commands, Connection};
use xxhash_rust::xxh3::Xxh3;

use super::replies::Redis;
use super::transfer::{NO_REDIS, contents, fails, fill, run, succeeds, temporary};
use crate::common::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT, connect, program, skipped};

#[test]
#[ignore = "slow: real processes"]
fn rdb_files_of_each_server_give_equal_data() {
    let Some(judge) = Redis::start() else {
        return skipped("RDB files", NO_REDIS);
    };
    let control = &mut connect(&judge.address);
    fill_each_encoding(control);
    let expected = contents(control);
    let cluster = Cluster::start(1, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    let node = &mut cluster.connect(0);
    // With these policies, each key is saved with its idle time or its frequency.
    let policy = |name| ["--maxmemory-policy", name];
    for (name, server) in [
        (
            "Redis 6",
            Redis::installed("redis-6/bin/redis-server", &policy("allkeys-lru")),
        ),
        (
            "Redis",
            Redis::start_with(&["--rdbchecksum", "no", "--rdbcompression", "no"]),
        ),
        (
            "Redis 8",
            Redis::installed("redis-8/bin/redis-server", &policy("allkeys-lfu")),
        ),
        ("Valkey", Redis::valkey(&[])),
    ] {
        let Some(server) = server else {
            skipped(
                &format!("RDB files of {name}"),
                "that server needs micromamba",
            );
            continue;
        };
        let source = &mut connect(&server.address);
        fill_each_encoding(source);
        let extras = add_extras(source);
        run::<()>(node, "FLUSHALL");
        let text = succeeds(&cluster, 0, &format!("import {}", save(source)));
        for (notice, is_there) in [
            ("\"stream\" in database 0: the type stream", true),
            ("the type array", extras.contains(&"ARSET")),
            ("functions", extras.contains(&"FUNCTION")),
        ] {
            assert_eq!(text.contains(notice), is_there, "{name}: {text}");
        }
        assert_eq!(
            extras.contains(&"HPEXPIREAT"),
            name == "Redis 8" || name == "Valkey"
        );
        for key in ["timed", "timed-large"] {
            let times: Vec<i64> = run(node, &format!("HPEXPIRETIME {key} FIELDS 3 a b c"));
            if extras.contains(&"HPEXPIREAT") {
                assert_eq!(
                    times,
                    [9_000_000_000_000, -1, 9_000_000_000_777],
                    "{name}: {key}"
                );
            }
            assert_eq!(node.hget(key, "b"), Ok(2));
        }
        for key in ["exact", "exact-large"] {
            assert_eq!(
                run::<Vec<f64>>(node, &format!("ZMSCORE {key} a b c")),
                [0.1, -1e300, 5e-324]
            );
        }
        run::<()>(node, "DEL timed timed-large exact exact-large");
        assert!(contents(node) == expected, "{name}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_truncated_or_damaged_rdb_file_is_refused_before_anything_is_written() {
    let Some(server) = Redis::valkey(&[]).or_else(Redis::start) else {
        return skipped("damaged RDB files", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    let source = &mut connect(&server.address);
    // More than one batch.
    let pairs = Vec::from_iter((0..1100).map(|number| (number, number)));
    source.mset::<_, _, ()>(&pairs).unwrap();
    add_extras(source);
    let whole = fs::read(save(source)).unwrap();
    let (_dir, file) = temporary("dump.rdb");
    let import = format!("import {file}");
    let is_intact = |packed: &[u8]| unpacked(packed).is_some_and(|content| content == whole);
    for whole in [gzipped(&whole), zstd_of(&whole), whole.clone()] {
        let places = (3..whole.len())
            .step_by(whole.len() / 12)
            .chain([whole.len() - 9, whole.len() - 1]);
        for place in places {
            let mut flipped = whole.clone();
            flipped[place] ^= 0x40;
            // Only a magic number makes a file a compressed one.
            let is_magic = place == 3 && whole.starts_with(b"(");
            // Both formats have bits that do not affect the content.
            let damaged = [&whole[..place], &flipped[..]].into_iter();
            for bytes in damaged.filter(|bytes| !is_intact(bytes)) {
                fs::write(&file, bytes).unwrap();
                let reason = if is_magic {
                    "nothing was imported"
                } else {
                    "truncated or damaged"
                };
                fails(&cluster, &import, reason);
            }
        }
    }
    fs::write(&file, [&whole[..], b"*1\r\n$8\r\nFLUSHALL\r\n"].concat()).unwrap();
    fails(&cluster, &import, "append-only file");
    assert_eq!(run::<u64>(&mut cluster.connect(0), "DBSIZE"), 0);

    fs::write(&file, gzipped(&whole)).unwrap();
    assert!(succeeds(&cluster, 0, &import).contains("imported 1104 keys"));
    fails(&cluster, &format!("export {file}"), "it is an RDB file");
    assert_eq!(fs::read(&file).unwrap(), gzipped(&whole));
    // Valkey sends no fields that expire to a redis-cli that does not know them.
    run::<()>(source, "DEL timed timed-large");
    let (host, port) = server.address.split_once(':').unwrap();
    let (text, is_done) = shell(
        &cluster,
        &format!("redis-cli -h {host} -p {port} --rdb - | $Q import - $NODE"),
    );
    assert!(is_done && text.contains("imported 1102 keys"), "{text}");
}

#[test]
fn exports_go_through_pipes_and_are_compressed() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    let node = &mut cluster.connect(0);
    let (dir, _) = temporary("");
    for (line, part) in [
        (
            "$Q export - $NODE | $Q import - $NODE",
            "exported 1 keys to standard output",
        ),
        (
            "$Q export /dev/stdout --compress $NODE | $Q import /dev/stdin $NODE",
            "imported 1 keys",
        ),
        (
            "$Q export a.gz --compress $NODE && gzip -t a.gz && $Q import a.gz $NODE",
            "imported 1 keys",
        ),
        (
            "$Q export a.zst --compress $NODE && $Q import - $NODE < a.zst",
            "imported 1 keys",
        ),
        (
            "$Q export - --compress=gzip $NODE | gzip -d | grep -c greeting",
            "1\n",
        ),
        (
            "$Q export b.gz $NODE && grep -q greeting b.gz",
            "warning: b.gz will not be what its name says: add --compress",
        ),
        ("$Q export b.rdb $NODE", "warning: b.rdb will not be"),
        (
            "! $Q export - $NODE > /dev/full",
            "cannot export to standard output",
        ),
        (
            "$Q export - $NODE | head -c 60 | { ! $Q import - $NODE; }",
            "from standard input: it is truncated",
        ),
        (
            "$Q export - $NODE | tr -d '\\r' | { ! $Q import - $NODE; }",
            "changed its line ends",
        ),
        ("yes | { ! $Q import - $NODE; }", "one command per line"),
        ("! $Q import . $NODE", "it is a directory"),
    ] {
        run::<()>(node, "SET greeting hello");
        let (text, is_done) = shell(&cluster, &format!("cd {}; {line}", dir.path().display()));
        assert!(is_done && text.contains(part), "{line}: {text}");
    }
    let (_dir, file) = temporary("other");
    for (content, reason) in [
        (
            &b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"[..],
            "append-only file",
        ),
        (b"file appendonly.aof.1.base.rdb seq 1 type b\n", "manifest"),
        (b"\xfd7zXZ\0\0\x04", "compressed with xz"),
        (b"[{\"key\": \"value\"}]", "it is JSON"),
        (b"REDIS0099\xf0", "from a newer server"),
        (b"VALKEY080\xf3", "migration of slots"),
    ] {
        for bytes in [content.to_vec(), gzipped(content)] {
            fs::write(&file, bytes).unwrap();
            fails(&cluster, &format!("import {file}"), reason);
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn an_oversized_value_is_skipped_by_its_declared_length() {
    const BYTES: u32 = 400 << 20;
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    let head = format!(
        "*2\r\n$4\r\nECHO\r\n$16\r\nquorate-export 1\r\n*3\r\n$3\r\nSET\r\n$4\r\nhuge\r\n${BYTES}\r\n"
    );
    let tail = "\r\n*3\r\n$3\r\nSET\r\n$4\r\nfine\r\n$1\r\n1\r\n";
    let mut checksum = Xxh3::new();
    checksum.update(head.as_bytes());
    let zeros = vec![0; 1 << 20];
    (0..BYTES >> 20).for_each(|_| checksum.update(&zeros));
    checksum.update(tail.as_bytes());
    let tail = format!(
        "{tail}*2\r\n$4\r\nECHO\r\n$35\r\nquorate-export end {:016x}\r\n",
        checksum.digest()
    );
    let rdb_tail = b"\0\x04fine\x011\xff\0\0\0\0\0\0\0\0";
    let length = [&[0x80][..], &BYTES.to_be_bytes()].concat();
    for (head, tail) in [
        (head.into_bytes(), tail.as_bytes()),
        ([&b"REDIS0011\0\x04huge"[..], &length].concat(), rdb_tail),
        // Compressed, and 4 GB when it is unpacked.
        (
            [&b"REDIS0011\0\x04huge\xc3"[..], &length, b"\x80\xf0\0\0\0"].concat(),
            rdb_tail,
        ),
    ] {
        let (_dir, path) = temporary("huge");
        let mut file = File::create(&path).unwrap();
        file.write_all(&head).unwrap();
        file.seek(SeekFrom::Current(BYTES.into())).unwrap();
        file.write_all(tail).unwrap();
        let (text, is_done) = shell(
            &cluster,
            &format!("ulimit -v 400000; $Q import {path} $NODE"),
        );
        let parts = [
            "\"huge\" in database 0: the value is larger",
            "imported 1 keys, 1 skipped",
        ];
        assert!(
            is_done && parts.iter().all(|part| text.contains(part)),
            "{text}"
        );
    }
}

/// Adds small values to those of [`fill`], with numbers and strings of each length that the compact encodings tell apart.
fn fill_each_encoding(server: &mut Connection) {
    fill(server);
    run::<()>(server, "SELECT 0");
    let powers = [0, 4, 7, 8, 12, 13, 15, 16, 23, 24, 31, 32, 62].map(|power| 1_i64 << power);
    let numbers = Vec::from_iter(powers.iter().flat_map(|at| [at - 1, *at, -at, -at - 1]));
    let mut pipe = redis::pipe();
    for number in &numbers {
        pipe.set(number, number)
            .rpush("numbers", number)
            .hset("fields", number, number)
            .sadd("mixed", &[number.to_string(), "x".to_owned()])
            .zadd("ranks", number, number % 1_000_000);
        for bits in [16, 32, 64] {
            if i128::from(*number).abs() < 1 << (bits - 1) {
                pipe.sadd(format!("integers-{bits}"), number);
            }
        }
    }
    for length in [
        0, 63, 64, 125, 126, 253, 254, 4095, 4096, 16_377, 16_378, 16_379, 16_384, 70_000,
    ] {
        pipe.rpush("lengths", &["x".repeat(length), "behind".to_owned()]);
    }
    pipe.zadd("ranks", "last", "inf").exec(server).unwrap();
}

/// Adds what only some servers have. Returns the names of the commands that this one has accepted.
fn add_extras(server: &mut Connection) -> Vec<&'static str> {
    let long = "x".repeat(100);
    let lines = [
        "HSET timed a 1 b 2 c 3",
        "HSET timed-large a 1 b 2 c LONG",
        "HPEXPIREAT timed 9000000000000 FIELDS 1 a",
        "HPEXPIREAT timed 9000000000777 FIELDS 1 c",
        "HPEXPIREAT timed-large 9000000000000 FIELDS 1 a",
        "HPEXPIREAT timed-large 9000000000777 FIELDS 1 c",
        "ZADD exact 0.1 a -1e300 b 5e-324 c",
        "ZADD exact-large 0.1 a -1e300 b 5e-324 c 0 LONG",
        "XADD stream 1-1 a 1",
        "XADD stream 2-1 b LONG",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group reader STREAMS stream >",
        "XNACK stream group FAIL IDS 1 1-1",
        "XADD stream IDMP producer once * c 3",
        "ARSET array 0 hello 1 3.5 LONG",
        "ARINSERT array more",
        "FUNCTION LOAD #!lua\tname=library\nredis.register_function('f',function()end)",
    ];
    let accepted = lines.into_iter().filter(|line| {
        let line = line.replace("LONG", &long);
        let words = line.split(' ').map(|word| word.replace('\t', " "));
        redis::Cmd::new()
            .arg(Vec::from_iter(words))
            .exec(server)
            .is_ok()
    });
    accepted
        .map(|line| line.split(' ').next().unwrap())
        .collect()
}

/// Returns the path of the RDB file.
fn save(server: &mut Connection) -> String {
    run::<()>(server, "SAVE");
    run::<(String, String)>(server, "CONFIG GET dir").1 + "/dump.rdb"
}

fn gzipped(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn unpacked(packed: &[u8]) -> Option<Vec<u8>> {
    let mut content = Vec::new();
    match flate2::read::GzDecoder::new(packed).read_to_end(&mut content) {
        Ok(_) => Some(content),
        Err(_) => zstd::decode_all(packed).ok(),
    }
}

fn zstd_of(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 0).unwrap()
}

/// Runs a line with the program as `$Q`, and the option that names the first node as `$NODE`.
fn shell(cluster: &Cluster, line: &str) -> (String, bool) {
    let output = Command::new("sh")
        .args(["-c", line])
        .env("Q", program().get_program())
        .env("NODE", format!("--node={}", cluster.nodes[0].resp))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (text, output.status.success())
}
