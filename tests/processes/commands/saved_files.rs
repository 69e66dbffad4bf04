//! The files that `quorate import` reads and `quorate export` writes.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};

use redis::{Commands, Connection};
use support::redis_server::Redis;
use support::transfer::{
    NO_REDIS, contents, fails, fill, gzipped, run, shell, succeeds, temporary,
};
use support::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT, connect, skipped};
use xxhash_rust::xxh3::Xxh3;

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
        assert_eq!(stream_of(node), stream_of(source), "{name}");
        run::<()>(node, "DEL timed timed-large exact exact-large stream");
        assert!(contents(node) == expected, "{name}");
    }
}

/// The entries of the key `stream`, and the IDs that its group has yet to acknowledge.
fn stream_of(server: &mut Connection) -> (redis::Value, Vec<String>) {
    let pending: Vec<(String, String, i64, i64)> = run(server, "XPENDING stream group - + 10");
    let ids = Vec::from_iter(pending.into_iter().map(|(id, ..)| id));
    (run(server, "XRANGE stream - +"), ids)
}

/// Regression test: after an entry of 16,383 bytes, the next one was misread.
#[test]
#[ignore = "slow: real processes"]
fn sizes_around_every_boundary_of_every_encoding_are_read_exactly() {
    let cluster = Cluster::start(1, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    let node = &mut cluster.connect(0);
    for server in [
        Redis::installed("redis-6/bin/redis-server", &[]),
        Redis::start(),
        Redis::installed("redis-8/bin/redis-server", &[]),
        Redis::valkey(&[]),
    ] {
        let Some(server) = server else {
            skipped("boundaries of RDB encodings", "a server is not installed");
            continue;
        };
        let source = &mut connect(&server.address);
        let keys = fill_boundaries(source);
        run::<()>(node, "FLUSHALL");
        let text = succeeds(&cluster, 0, &format!("import {}", save(source)));
        assert!(text.contains(" 0 skipped"), "{text}");
        for (key, read) in keys {
            let [theirs, ours] = [&mut *source, &mut *node].map(|server| {
                let mut items: Vec<Vec<u8>> = run(server, &read.replace("KEY", &key));
                if !key.starts_with("list") {
                    items.sort_unstable();
                }
                items
            });
            assert!(theirs == ours && !ours.is_empty(), "{key}");
        }
    }
}

/// Stores packed collections with strings, numbers and counts at which an encoding changes. Returns their keys, each with the
/// command that reads it.
fn fill_boundaries(server: &mut Connection) -> Vec<(String, &'static str)> {
    for setting in [
        "hash-max-ziplist",
        "zset-max-ziplist",
        "set-max-listpack",
        "set-max-intset",
    ] {
        for limit in ["value", "entries"] {
            // Not every server has all of them.
            let set = redis::cmd("CONFIG")
                .arg(("SET", format!("{setting}-{limit}"), 3_000_000))
                .exec(server);
            assert!(set.is_ok() || setting.starts_with("set"), "{set:?}");
        }
    }
    run::<()>(server, "CONFIG SET list-max-ziplist-size -5");
    let lengths = [64, 128, 254, 4_096, 16_384]
        .into_iter()
        .flat_map(|edge| edge - 12..edge + 2);
    let lengths = lengths.chain([0, 1, 2_097_145, 2_097_146, 2_097_147]);
    let mut groups = Vec::from_iter(
        lengths.map(|length| vec!["x".repeat(length), "b".to_owned(), "job-2".to_owned()]),
    );
    for bits in [3, 4, 7, 12, 15, 23, 31, 63] {
        let around = [-1, 1]
            .into_iter()
            .flat_map(|sign| (-1..=1).map(move |step| sign * (1_i128 << bits) + step));
        groups.push(around.clone().map(|number| number.to_string()).collect());
        let inside = around.filter(|number| (-(1 << bits)..1 << bits).contains(number));
        groups.push(inside.map(|number| number.to_string()).collect());
    }
    groups.push((0..14).map(|number| number.to_string()).collect());
    let mut keys = Vec::new();
    for (number, items) in groups.iter().enumerate() {
        let [list, set, hash, sorted] =
            ["list", "set", "hash", "sorted"].map(|kind| format!("{kind}:{number}"));
        let mut pipeline = redis::pipe();
        pipeline.rpush(&list, items).sadd(&set, items);
        for (place, item) in items.iter().enumerate() {
            pipeline
                .hset(&hash, format!("f{place}"), item)
                .zadd(&sorted, item, place);
        }
        pipeline.exec(server).unwrap();
        keys.extend([
            (list, "LRANGE KEY 0 -1"),
            (set, "SMEMBERS KEY"),
            (hash, "HGETALL KEY"),
            (sorted, "ZRANGE KEY 0 -1 WITHSCORES"),
        ]);
    }
    // The count of a packed collection has two bytes. To grow a hash beyond that takes the servers half a minute.
    run::<()>(server, "CONFIG SET list-max-ziplist-size 100000");
    run::<()>(server, "CONFIG SET list-compress-depth 1");
    let () = server
        .rpush(
            "list:many",
            Vec::from_iter((0..70_000).map(|number| number % 10)),
        )
        .unwrap();
    keys.push(("list:many".to_owned(), "LRANGE KEY 0 -1"));
    keys
}

fn write_unusual_files(dir: &std::path::Path) {
    let string = |bytes: &[u8]| {
        [
            &[0x80][..],
            &u32::try_from(bytes.len()).unwrap().to_be_bytes(),
            bytes,
        ]
        .concat()
    };
    let write = |name: &str, header: &[u8], record: &[&[u8]]| {
        fs::write(
            dir.join(name),
            [header, &record.concat(), b"\xff\0\0\0\0\0\0\0\0"].concat(),
        )
        .unwrap();
    };
    write(
        "a.rdb",
        b"REDIS0009",
        &[b"\x09\x03old", &string(b"\x01\x01f\x01\0v\xff")],
    );
    // A ziplist with more entries than its count holds.
    let mut entries = Vec::new();
    let mut last = 0;
    for number in 0..80_000 {
        let entry = [
            &[if number == 0 { 0 } else { 7 }, 5][..],
            format!("{number:05}").as_bytes(),
        ]
        .concat();
        last = 10 + entries.len();
        entries.extend(entry);
    }
    let [all, last] =
        [entries.len() + 11, last].map(|bytes| u32::try_from(bytes).unwrap().to_le_bytes());
    write(
        "b.rdb",
        b"REDIS0009",
        &[
            b"\x0d\x04many",
            &string(&[&all[..], &last, b"\xff\xff", &entries, b"\xff"].concat()),
        ],
    );
    write("base.rdb", b"REDIS0011", &[b"\xfa\x08aof-base\x011"]);
    let field = |number: u32| {
        [
            string(number.to_string().as_bytes()),
            b"\x01v".to_vec(),
            9_000_000_000_000_u64.to_le_bytes().to_vec(),
        ]
        .concat()
    };
    let fields = Vec::from_iter((0..20_000).flat_map(field));
    write(
        "timed.rdb",
        b"VALKEY080",
        &[
            b"\x16",
            &string(&[b'k'; 30_000]),
            b"\x80",
            &20_000_u32.to_be_bytes(),
            &fields,
        ],
    );
    let mut long = zstd::Encoder::new(Vec::new(), 0).unwrap();
    long.window_log(31).unwrap();
    long.write_all(&fs::read(dir.join("a.rdb")).unwrap())
        .unwrap();
    fs::write(dir.join("a.zst"), long.finish().unwrap()).unwrap();
}

/// Regression test: these were called damaged, or ran the importer out of memory.
#[test]
#[ignore = "slow: real processes"]
fn unusual_but_good_files_are_imported() {
    let cluster = Cluster::start(1, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    let node = &mut cluster.connect(0);
    let (dir, _) = temporary("");
    write_unusual_files(dir.path());
    for (line, part) in [
        (
            "! $Q import a.rdb missing.rdb $NODE",
            "nothing was imported from missing.rdb",
        ),
        ("$Q import a.rdb b.rdb $NODE", "imported 2 keys"),
        ("cat a.rdb b.rdb | $Q import - $NODE", "imported 2 keys"),
        ("$Q import a.zst $NODE", "imported 1 keys"),
        ("$Q import base.rdb $NODE", "0 keys, 1 skipped"),
        (
            "ulimit -d 300000; $Q import timed.rdb --match none $NODE",
            "imported 0 keys",
        ),
    ] {
        let (text, is_done) = shell(
            &cluster,
            &format!("cd {} || exit; {line}", dir.path().display()),
        );
        assert!(is_done && text.contains(part), "{line}: {text}");
    }
    assert_eq!(node.hget("old", "f"), Ok("v".to_owned()));
    assert_eq!(node.hlen("many"), Ok(40_000));
}

/// Regression test: the hashes that the release candidates of Redis 7.4 saved were called damaged.
#[test]
#[ignore = "slow: real processes"]
fn hashes_with_the_first_format_of_field_expiry_are_imported_as_redis_loads_them() {
    const AT: u64 = 9_000_000_000_000;
    let file = [
        &b"REDIS0012\xfe\0\x16\x05table\x02\x81"[..],
        &AT.to_be_bytes(),
        b"\x01a\x011\0\x01b\x012",
        b"\x17\x06packed\x1d\x1d\0\0\0\x06\0\x81a\x02\x01\x01\xf4",
        &AT.to_le_bytes(),
        b"\x09\x81b\x02\x02\x01\0\x01\xff\xff\0\0\0\0\0\0\0\0",
    ]
    .concat();
    let check = |server: &mut Connection| {
        for key in ["table", "packed"] {
            let times: Vec<i64> = run(server, &format!("HPEXPIRETIME {key} FIELDS 2 a b"));
            assert_eq!(times, [AT.cast_signed(), -1], "{key}");
            assert_eq!(server.hmget(key, &["a", "b"]), Ok((1, 2)), "{key}");
        }
    };
    let (_dir, path) = temporary("dump.rdb");
    fs::write(&path, &file).unwrap();
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    assert!(succeeds(&cluster, 0, &format!("import {path}")).contains("imported 2 keys"));
    check(&mut cluster.connect(0));

    let debug = ["--enable-debug-command", "yes"];
    let Some(server) = Redis::installed("redis-8/bin/redis-server", &debug) else {
        return skipped("early hashes in Redis 8", "that server needs micromamba");
    };
    let control = &mut connect(&server.address);
    fs::write(save(control), &file).unwrap();
    run::<()>(control, "DEBUG RELOAD NOSAVE");
    check(control);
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
    assert!(succeeds(&cluster, 0, &import).contains("imported 1105 keys"));
    fails(&cluster, &format!("export {file}"), "it is an RDB file");
    assert_eq!(fs::read(&file).unwrap(), gzipped(&whole));
    // Valkey sends no fields that expire to a redis-cli that does not know them.
    run::<()>(source, "DEL timed timed-large");
    let (host, port) = server.address.split_once(':').unwrap();
    let (text, is_done) = shell(
        &cluster,
        &format!("redis-cli -h {host} -p {port} --rdb - | $Q import - $NODE"),
    );
    assert!(is_done && text.contains("imported 1103 keys"), "{text}");
}

#[test]
#[ignore = "slow: real processes"]
fn an_oversized_value_is_skipped_by_its_declared_length() {
    const BYTES: u32 = 400 << 20;
    // A string may be as large as a collection, which has an eighth of this.
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, "max_memory=2GiB"]);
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
