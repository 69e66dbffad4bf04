//! `quorate import` and `quorate export`, with Redis as the source and as the judge.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use redis::{Commands, Connection, FromRedisValue};
use tempfile::TempDir;

use super::replies::Redis;
use crate::common::{
    Cluster, FEW_PARTITIONS, LONG_TIMEOUT, PATIENCE, QUORATE, connect, eventually, free_ports,
    quorate, skipped,
};

#[test]
fn data_is_equal_after_redis_quorate_file_and_redis() {
    let (Some(first), Some(last)) = (Redis::start(), Redis::start()) else {
        return skipped("import and export", NO_REDIS);
    };
    let cluster = Cluster::start(3, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    let (_dir, file) = temporary("all.resp");
    let source = &mut connect(&first.address);
    fill(source);
    let expected = contents(source);
    run::<()>(&mut cluster.connect(0), "SET list another-type EX 5000");
    for _ in 0..2 {
        let text = succeeds(&cluster, 0, &format!("import redis://{}", first.address));
        assert!(
            text.contains(&format!("imported {} keys, 0 skipped", expected.len())),
            "{text}"
        );
    }
    succeeds(&cluster, 1, &format!("export {file}"));
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let mut pipe = Command::new("redis-cli");
    pipe.args(["-u", &format!("redis://{}", last.address), "--pipe"]);
    assert!(
        pipe.stdin(File::open(&file).unwrap())
            .output()
            .unwrap()
            .status
            .success()
    );
    assert!(contents(&mut connect(&last.address)) == expected);

    run::<()>(&mut cluster.connect(0), "FLUSHALL");
    let text = succeeds(&cluster, 2, &format!("import {file} --match l?st"));
    assert!(text.contains("imported 2 keys"), "{text}");
    succeeds(&cluster, 2, &format!("import {file}"));
    assert!(contents(&mut cluster.connect(0)) == expected);
}

#[test]
fn a_truncated_or_damaged_export_is_refused_before_anything_is_written() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    let node = &mut cluster.connect(0);
    let (_dir, file) = temporary("all.resp");
    // More than one batch.
    let pairs = Vec::from_iter((0..1100).map(|number| (number, number)));
    pairs
        .chunks(100)
        .for_each(|pairs| node.mset::<_, _, ()>(pairs).unwrap());
    succeeds(&cluster, 0, &format!("export {file}"));
    run::<()>(node, "FLUSHALL");
    let whole = fs::read(&file).unwrap();
    let trailer = whole.iter().rposition(|&byte| byte == b'*').unwrap();
    for place in [
        0,
        20,
        whole.len() / 2,
        trailer - 3,
        trailer,
        whole.len() - 1,
    ] {
        let mut flipped = whole.clone();
        flipped[place] ^= 1;
        for bytes in [&whole[..place], &flipped[..]] {
            fs::write(&file, bytes).unwrap();
            fails(&cluster, &format!("import {file}"), "truncated or damaged");
        }
    }
    fs::write(
        &file,
        String::from_utf8(whole)
            .unwrap()
            .replace("export 1", "export 2"),
    )
    .unwrap();
    fails(&cluster, &format!("import {file}"), "format 2");
    assert_eq!(run::<u64>(node, "DBSIZE"), 0);
}

#[test]
#[ignore = "slow: real processes"]
fn a_failed_export_keeps_the_previous_file() {
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS]);
    let (dir, file) = temporary("all.resp");
    cluster
        .connect(0)
        .set::<_, _, ()>("long", "x".repeat(20_000))
        .unwrap();
    fs::write(&file, "previous").unwrap();
    // Writes fail at this limit as they do on a full disk.
    let mut limited = Command::new("sh");
    limited.args([
        "-c",
        "trap '' XFSZ; ulimit -f 1; exec \"$@\"",
        "sh",
        QUORATE,
    ]);
    let output = limited
        .args(["export", &file, "--node", &cluster.nodes[0].resp])
        .output()
        .unwrap();
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("too large"));

    // Two nodes come back empty. For all they know, the third still has the data.
    (0..3).for_each(|node| cluster.kill(node));
    cluster.restart(0);
    eventually("it listens", PATIENCE, || {
        std::net::TcpStream::connect(&cluster.nodes[0].resp).is_ok()
    });
    fails(&cluster, &format!("export {file}"), "NOQUORUM");
    cluster.restart(1);
    eventually("two nodes reply", PATIENCE, || {
        cluster.connect(0).get::<_, ()>("long").is_ok()
    });
    fails(
        &cluster,
        &format!("export {file}"),
        "keys may have been missed",
    );
    assert_eq!(fs::read_to_string(&file).unwrap(), "previous");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
#[ignore = "slow: real processes"]
fn skipped_keys_are_listed_with_the_reason() {
    let Some(redis) = Redis::start_with(&["--databases", "20"]) else {
        return skipped("skipped keys", NO_REDIS);
    };
    let cluster = Cluster::start(1, &["max_value_bytes=1MiB", LONG_TIMEOUT, FEW_PARTITIONS]);
    let source = &mut connect(&redis.address);
    source
        .rpush::<_, _, ()>("queue", vec!["x".repeat(1000); 2000])
        .unwrap();
    for line in [
        "SETRANGE \x1b[2J\n 2000000 x",
        &format!("SET {} 1", "k".repeat(70_000)),
        "SETRANGE long 2000000 x",
        "SET fine 1",
        "SELECT 17",
        "SET far 1",
    ] {
        run::<()>(source, line);
    }
    let text = succeeds(&cluster, 0, &format!("import redis://{}", redis.address));
    for part in [
        r#""\x1b[2J\n" in database 0: the value is larger"#,
        r#"kk"... in database 0: ERR"#,
        r#""long" in database 0: the value is larger"#,
        r#""queue" in database 0: the value is larger"#,
        r#""far" in database 17: there are only 16"#,
        "imported 1 keys, 5 skipped",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!(
        run::<Vec<String>>(&mut cluster.connect(0), "KEYS *"),
        ["fine"]
    );
}

#[test]
#[ignore = "slow: real processes"]
fn mergeable_values_and_the_expiry_of_fields_survive() {
    let rules = "keyspace_conflict=cart:=siblings,views:=counter,tags:=set";
    let cluster = Cluster::start(1, &[rules, LONG_TIMEOUT, FEW_PARTITIONS]);
    let node = &mut cluster.connect(0);
    let (_dir, file) = temporary("all.resp");
    eventually("the rules apply", PATIENCE, || {
        redis::cmd("QUORATE")
            .arg("SGET")
            .arg("cart:1")
            .exec(node)
            .is_ok()
    });
    for line in [
        "SET cart:1 a",
        "SET cart:1 b",
        "INCRBY views:1 7",
        "SADD tags:1 a b",
        "SET plain 1",
        "HSET h a 1 b 2",
        "HPEXPIREAT h 9000000000000 FIELDS 1 b",
    ] {
        run::<()>(node, line);
    }
    let expected = contents(node);
    succeeds(&cluster, 0, &format!("export {file}"));
    run::<()>(node, "FLUSHALL");
    for _ in 0..2 {
        succeeds(&cluster, 0, &format!("import {file}"));
        assert_eq!(contents(node), expected);
        assert_eq!(
            run::<(Vec<u8>, Vec<String>)>(node, "QUORATE SGET cart:1").1,
            ["b", "a"]
        );
        assert_eq!(
            run::<Vec<i64>>(node, "HPEXPIRETIME h FIELDS 2 a b"),
            [-1, 9_000_000_000_000]
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn tls_and_passwords_work_on_both_sides_and_no_password_is_shown() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let hash = quorate::front::resp_server::Password::hash(SECRET).unwrap();
    let files = [
        issued.cert.pem(),
        issued.signing_key.serialize_pem(),
        format!("{SECRET}\n"),
        hash,
    ]
    .map(|text| {
        let file = temporary("file");
        fs::write(&file.1, text).unwrap();
        fs::set_permissions(&file.1, fs::Permissions::from_mode(0o600)).unwrap();
        file
    });
    let [cert, key, password, hash] = files.each_ref().map(|file| &file.1);
    let port = free_ports(1);
    let options = format!(
        "--tls-port {port} --tls-cert-file {cert} --tls-key-file {key} --tls-auth-clients no --requirepass {SECRET}"
    );
    let Some(redis) = Redis::start_with(&Vec::from_iter(options.split(' '))) else {
        return skipped("import with TLS", NO_REDIS);
    };
    run::<()>(
        &mut connect(&format!(":{SECRET}@{}", redis.address)),
        "SET a 1",
    );
    let mut cluster = Cluster::start(
        1,
        &[
            &format!("resp_tls_cert={cert}"),
            &format!("resp_tls_key={key}"),
            &format!("resp_password_file={hash}"),
        ],
    );
    cluster.nodes[0].resp.insert_str(0, "rediss://");
    let import = format!("import --password-file {password} --ca-file {cert}");
    let url = format!("rediss://:{SECRET}@127.0.0.1:{port}");
    let trusting = format!("{import} --source-ca-file {cert}");
    assert!(succeeds(&cluster, 0, &format!("{trusting} {url}")).contains("imported 1 keys"));
    fails(&cluster, &format!("{import} {url}"), "certificate");
    fails(
        &cluster,
        &format!("import --password-file {password} {url}"),
        "--ca-file",
    );
    assert_bench_connects(&cluster.nodes[0].resp, cert);
    fails(
        &cluster,
        &format!("{trusting} {}", url.replace('@', "x@")),
        "authentication",
    );
    fails(&cluster, &format!("{import} {url}x"), "URL is invalid");
    fails(
        &cluster,
        &format!("{import} {url} {url}"),
        "unexpected argument",
    );
    fails(
        &cluster,
        &format!("{import} {}", url.replace("//", "/")),
        "neither a file",
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_long_list_that_rotates_meanwhile_arrives_whole() {
    let Some(redis) = Redis::start() else {
        return skipped("import of a changing list", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    let source = &mut connect(&redis.address);
    let elements = Vec::from_iter((0..5000).map(|number| format!("{number:0100}")));
    source.rpush::<_, _, ()>("list", &elements).unwrap();
    let stop = AtomicBool::new(false);
    let (text, is_done) = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                run::<()>(source, "RPOPLPUSH list list");
            }
        });
        let result = transfer(&cluster, 0, &format!("import redis://{}", redis.address));
        stop.store(true, Ordering::Relaxed);
        result
    });
    assert!(is_done, "{text}");
    let mut copied: Vec<String> = run(&mut cluster.connect(0), "LRANGE list 0 -1");
    copied.sort();
    assert!(copied == elements);
}

#[test]
#[ignore = "slow: real processes"]
fn all_primaries_of_a_redis_cluster_are_read() {
    let buses = [free_ports(1), free_ports(1)];
    let start = |bus: u16| {
        Redis::start_with(&[
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            &bus.to_string(),
        ])
    };
    let [Some(low), Some(high)] = buses.map(start) else {
        return skipped("import from a Redis Cluster", NO_REDIS);
    };
    let mut servers = [&low, &high].map(|redis| connect(&redis.address));
    run::<()>(&mut servers[0], "CLUSTER ADDSLOTSRANGE 0 8191");
    run::<()>(&mut servers[1], "CLUSTER ADDSLOTSRANGE 8192 16383");
    run::<()>(
        &mut servers[0],
        &format!(
            "CLUSTER MEET {} {}",
            high.address.replace(':', " "),
            buses[1]
        ),
    );
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    for (server, key) in servers.iter_mut().zip(["bar", "foo"]) {
        eventually("it takes writes", PATIENCE, || {
            server.set::<_, _, ()>(key, key).is_ok()
        });
    }
    succeeds(&cluster, 0, &format!("import redis://{}", low.address));
    assert_eq!(
        run::<Vec<String>>(&mut cluster.connect(0), "MGET bar foo"),
        ["bar", "foo"]
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_source_that_is_loading_or_syncing_is_copied_whole() {
    let slow = "--enable-debug-command yes --key-load-delay 500 --loading-process-events-interval-bytes 1024 --repl-diskless-sync-delay 2";
    let Some(primary) = Redis::start_with(&Vec::from_iter(slow.split(' '))) else {
        return skipped("import from a source that is loading", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    let source = &mut connect(&primary.address);
    for line in ["DEBUG POPULATE 3000", "SELECT 1", "DEBUG POPULATE 3000"] {
        run::<()>(source, line);
    }
    let imports_all = |redis: &Redis| {
        let text = succeeds(&cluster, 0, &format!("import redis://{}", redis.address));
        assert!(text.contains("imported 6000 keys, 0 skipped"), "{text}");
    };
    let watching = &mut connect(&primary.address);
    source.send_packed_command(b"DEBUG RELOAD\r\n").unwrap();
    eventually("it is loading", PATIENCE, || {
        run::<String>(watching, "INFO").contains("\nloading:1")
    });
    imports_all(&primary);

    let (host, port) = primary.address.split_once(':').unwrap();
    imports_all(&Redis::start_with(&["--replicaof", host, port]).unwrap());
}

#[test]
#[ignore = "slow: real processes"]
fn a_source_without_the_data_is_refused() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    let unused = free_ports(1).to_string();
    for (args, reason) in [
        (&["--sentinel"][..], "is a Sentinel"),
        (
            &["--replicaof", "127.0.0.1", &unused],
            "without a link to its primary",
        ),
        (
            &["--cluster-enabled", "yes", "--cluster-port", &unused],
            "knows no slots",
        ),
    ] {
        let Some(redis) = Redis::start_with(args) else {
            return skipped("import from a source without data", NO_REDIS);
        };
        fails(
            &cluster,
            &format!("import redis://{}", redis.address),
            reason,
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_user_with_few_rights_copies_what_it_may_read_and_the_rest_is_listed() {
    let Some(redis) = Redis::start() else {
        return skipped("import with few rights", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    let source = &mut connect(&redis.address);
    fill(source);
    for (rights, parts) in [
        (
            "~* +@read",
            [
                "imported 7 keys, 0 skipped",
                "skipped any keys in the databases [1, 2,",
            ],
        ),
        (
            "~s* +@read +select",
            [
                "imported 4 keys, 10 skipped",
                "\"list\" in database 15: NOPERM",
            ],
        ),
        ("~* +@all -@dangerous", ["imported 14 keys", " 0 skipped"]),
        (
            "~* +@read +select -memory",
            ["imported 14 keys", " 0 skipped"],
        ),
    ] {
        run::<()>(&mut cluster.connect(0), "FLUSHALL");
        run::<()>(
            source,
            &format!("ACL SETUSER reader reset on >{SECRET} {rights}"),
        );
        let text = succeeds(
            &cluster,
            0,
            &format!("import redis://reader:{SECRET}@{}", redis.address),
        );
        assert!(
            parts.iter().all(|part| text.contains(part)),
            "{rights}: {text}"
        );
    }
    assert!(contents(&mut cluster.connect(0)) == contents(source));
}

#[test]
#[ignore = "slow: real processes"]
fn a_sentinel_leads_to_its_primary() {
    let (Some(primary), Some(sentinel)) = (
        Redis::start_with(&["--requirepass", SECRET]),
        Redis::start_with(&["--sentinel"]),
    ) else {
        return skipped("import through a Sentinel", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    run::<()>(
        &mut connect(&format!(":{SECRET}@{}", primary.address)),
        "SET a 1",
    );
    let monitor = |name: &str| {
        let address = primary.address.replace(':', " ");
        run::<()>(
            &mut connect(&sentinel.address),
            &format!("SENTINEL MONITOR {name} {address} 1"),
        );
    };
    let import = format!("import redis://:{SECRET}@{}", sentinel.address);
    monitor("cache");
    assert!(succeeds(&cluster, 0, &import).contains("imported 1 keys"));
    monitor("jobs");
    fails(&cluster, &import, "with --primary");
    fails(
        &cluster,
        &format!("{import} --primary other"),
        "no primary `other`",
    );
    assert!(succeeds(&cluster, 0, &format!("{import} --primary jobs")).contains("imported 1 keys"));
}

#[test]
#[ignore = "slow: real processes"]
fn a_source_without_memory_is_read_in_pipelines_although_it_closes_idle_connections() {
    let args = [
        "--rename-command",
        "MEMORY",
        "",
        "--timeout",
        "1",
        "--enable-debug-command",
        "yes",
    ];
    let Some(redis) = Redis::start_with(&args) else {
        return skipped("import from a limited source", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    for line in ["SELECT 2;DEBUG POPULATE 3000", "SELECT 2;HSET hash a 1"] {
        let source = &mut connect(&redis.address);
        line.split(';')
            .for_each(|command| run::<()>(source, command));
    }
    // The first batch waits for so long that the source closes its connection.
    run::<()>(&mut cluster.connect(0), "CLIENT PAUSE 4000 WRITE");
    let text = succeeds(&cluster, 0, &format!("import redis://{}", redis.address));
    assert!(text.contains("imported 3001 keys, 0 skipped"), "{text}");
    let info: redis::InfoDict = run(&mut connect(&redis.address), "INFO stats");
    let reads: u64 = info.get("total_reads_processed").unwrap();
    assert!(reads < 300, "{reads} round trips");
}

#[test]
#[ignore = "slow: real processes"]
fn evictions_are_reported_through_a_proxy() {
    let Some(redis) = Redis::start_with(&["--enable-debug-command", "yes"]) else {
        return skipped("import into a full cluster", NO_REDIS);
    };
    let cluster = Cluster::start_dev(
        2,
        &["--nodes=1", "--proxies=1"],
        &["max_memory=96MiB", FEW_PARTITIONS, LONG_TIMEOUT],
    );
    let proxy = (0..2)
        .find(|node| cluster.log(*node).contains("attached to a ring"))
        .unwrap();
    let import = format!("import redis://{}", redis.address);
    let source = &mut connect(&redis.address);
    run::<()>(source, "DEBUG POPULATE 100 key 10000");
    assert!(!succeeds(&cluster, proxy, &import).contains("evicted"));
    run::<()>(source, "DEBUG POPULATE 12000 key 10000");
    let text = succeeds(&cluster, proxy, &import);
    assert!(text.contains("has evicted keys"), "{text}");
}

#[test]
#[ignore = "slow: real processes"]
fn users_without_info_export_what_they_may_read_at_one_command_per_page() {
    let (_users, users) = temporary("users.acl");
    let rules = [
        "reports on >s %R~* +@read +@connection -@dangerous",
        "shop on >s ~shop:* +@all -@dangerous",
        "blind on >s ~* +@all -get",
    ];
    fs::write(
        &users,
        String::from_iter(rules.map(|user| format!("user {user}\n"))),
    )
    .unwrap();
    let cluster = Cluster::start(
        1,
        &[&format!("acl_file={users}"), FEW_PARTITIONS, LONG_TIMEOUT],
    );
    let node = &mut cluster.connect(0);
    let pairs = Vec::from_iter((0..3000).map(|number| (format!("shop:{number}"), number)));
    node.mset::<_, _, ()>(&pairs).unwrap();
    run::<()>(node, "SET secret 1");
    let (_dir, file) = temporary("all.resp");
    let (_password, password) = temporary("password");
    let export = |user: &str| format!("export {file} --user {user} --password-file {password}");
    for (text, reason) in [
        ("", "no password"),
        ("s\nt\n", "several lines"),
        ("$argon2id$v=19$x", "a hash"),
    ] {
        fs::write(&password, text).unwrap();
        fails(&cluster, &export("reports"), reason);
    }
    fs::write(&password, "\u{feff}# for backups\r\n  \r\ns\r\n").unwrap();
    run::<()>(node, "CONFIG RESETSTAT");
    assert!(succeeds(&cluster, 0, &export("reports")).contains("exported 3001 keys"));
    let info: redis::InfoDict = run(node, "INFO stats");
    let commands: u64 = info.get("total_commands_processed").unwrap();
    assert!(commands < 100, "{commands} commands");
    assert!(
        succeeds(&cluster, 0, &(export("shop") + " --match shop:*")).contains("exported 3000 keys")
    );
    fails(
        &cluster,
        &export("shop"),
        "\"secret\" in database 0: NOPERM",
    );
    fails(&cluster, &(export("blind") + " --match secret"), "NOPERM");
}

#[test]
#[ignore = "slow: real processes"]
fn a_page_of_an_export_ends_where_it_is_full() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    let node = &mut cluster.connect(0);
    run::<()>(node, "SELECT 3");
    for key in 0..1000 {
        let () = node.set(key, vec![b'x'; 10_000]).unwrap();
    }
    let (mut cursor, mut keys) = (0_u64, Vec::new());
    loop {
        let page: Vec<Vec<String>>;
        (cursor, page) = run(node, &format!("QUORATE EXPORT {cursor} *"));
        assert!(page.len() * 10_000 <= 4 << 20, "{} keys", page.len());
        for entry in page {
            assert_eq!(entry.get(3).map(String::len), Some(10_000));
            keys.push(entry[0].parse::<u32>().unwrap());
        }
        if cursor == 0 {
            break;
        }
    }
    keys.sort_unstable();
    assert_eq!(keys, Vec::from_iter(0..1000));
}

#[test]
#[ignore = "slow: real processes"]
fn tls_to_a_port_without_it_is_named() {
    let Some(redis) = Redis::start() else {
        return skipped("import without TLS", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    for address in [&redis.address, &cluster.nodes[0].resp] {
        fails(
            &cluster,
            &format!("import rediss://{address}"),
            "does not answer with TLS",
        );
    }
}

#[test]
fn a_backup_replaces_the_oldest_only_if_it_succeeds() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    run::<()>(&mut cluster.connect(0), "SET a 1");
    let (dir, old) = temporary("quorate-20200101T000000Z.resp.zst");
    fs::write(&old, "").unwrap();
    let line = format!("export {} --compress --keep 1", dir.path().display());
    fails(
        &cluster,
        &format!("{line} --password-file {old}"),
        "no password",
    );
    assert!(fs::exists(&old).unwrap());
    assert!(succeeds(&cluster, 0, &line).contains("exported 1 keys"));
    assert!(!fs::exists(&old).unwrap() && dir.path().join("last-success.prom").exists());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
}

/// All types, with and without expiry. The collections of database 15 need several pages.
pub(super) fn fill(server: &mut Connection) {
    let binary = Vec::from_iter(0..=u8::MAX);
    for (database, length) in [(0, 3), (15, 1500)] {
        run::<()>(server, &format!("SELECT {database}"));
        let mut pipe = redis::pipe();
        pipe.set(&binary, &binary)
            .set("", "")
            .set("string", binary.repeat(length))
            .pexpire_at("string", 9_000_000_000_001);
        for number in 0..length {
            let element = [&binary, number.to_string().as_bytes()].concat();
            pipe.rpush("list", &element)
                .sadd("set", &element)
                .hset("hash", &element, number);
            pipe.zadd("zset", &element, format!("{number}.25"));
        }
        pipe.zadd("zset", "", "-inf")
            .pexpire_at("hash", 9_000_000_000_002)
            .exec(server)
            .unwrap();
    }
}

/// The type, expiry and elements of each key of each database.
type Contents = BTreeMap<(u32, Vec<u8>), (String, i64, Vec<Vec<u8>>)>;

pub(super) fn contents(server: &mut Connection) -> Contents {
    let mut all = Contents::new();
    for database in (0..16).rev() {
        run::<()>(server, &format!("SELECT {database}"));
        for key in run::<Vec<Vec<u8>>>(server, "KEYS *") {
            let kind: String = redis::cmd("TYPE").arg(&key).query(server).unwrap();
            let expiry = redis::cmd("PEXPIRETIME").arg(&key).query(server).unwrap();
            let mut items: Vec<Vec<u8>> = match &*kind {
                "string" => vec![server.get(&key).unwrap()],
                "list" => server.lrange(&key, 0, -1).unwrap(),
                "set" => server.smembers(&key).unwrap(),
                "hash" => server.hgetall(&key).unwrap(),
                "stream" => {
                    let all = redis::cmd("XRANGE")
                        .arg(&key)
                        .arg(&["-", "+"])
                        .query(server);
                    let entries: Vec<(Vec<u8>, Vec<Vec<u8>>)> = all.unwrap();
                    Vec::from_iter(
                        entries
                            .into_iter()
                            .flat_map(|(id, fields)| [vec![id], fields].concat()),
                    )
                }
                _ => server.zrange_withscores(&key, 0, -1).unwrap(),
            };
            match &*kind {
                "set" => items.sort(),
                "hash" => items.as_chunks_mut::<2>().0.sort(),
                _ => {}
            }
            all.insert((database, key), (kind, expiry, items));
        }
    }
    all
}

pub(super) fn run<T: FromRedisValue>(server: &mut Connection, line: &str) -> T {
    redis::Cmd::new()
        .arg(Vec::from_iter(line.split(' ')))
        .query(server)
        .expect(line)
}

pub(super) fn transfer(cluster: &Cluster, node: usize, line: &str) -> (String, bool) {
    let output = quorate(&Vec::from_iter(
        line.split(' ').chain(["--node", &cluster.nodes[node].resp]),
    ));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!text.contains(SECRET), "{text}");
    (text, output.status.success())
}

pub(super) fn succeeds(cluster: &Cluster, node: usize, line: &str) -> String {
    let (text, is_done) = transfer(cluster, node, line);
    assert!(is_done, "{line}: {text}");
    text
}

fn assert_bench_connects(url: &str, ca_file: &str) {
    let bench = format!(
        "bench --target {url} --ca-file {ca_file} --keys 100 --connections 2 --duration 200ms --warmup 0s"
    );
    let mut program = crate::common::program();
    let output = program
        .args(bench.split(' '))
        .env("QUORATE_BENCH_PASSWORD", SECRET)
        .output()
        .unwrap();
    assert_eq!(
        output.status.success(),
        cfg!(feature = "bench"),
        "{output:?}"
    );
}

pub(super) fn fails(cluster: &Cluster, line: &str, reason: &str) {
    let (text, is_done) = transfer(cluster, 0, line);
    assert!(!is_done && text.contains(reason), "{reason}: {text}");
}

pub(super) fn temporary(name: &str) -> (TempDir, String) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join(name).display().to_string();
    (dir, path)
}

const SECRET: &str = "open-sesame";
pub(super) const NO_REDIS: &str = "redis-server is not installed";
