//! `quorate import` and `quorate export`, with Redis as the source and as the judge.

use std::fs::{self};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use redis::Commands;
use support::redis_server::Redis;
use support::transfer::{
    NO_REDIS, SECRET, contents, fails, fill, run, succeeds, temporary, transfer,
};
use support::{
    Cluster, FEW_PARTITIONS, LONG_TIMEOUT, PATIENCE, built_program, connect, eventually,
    free_ports, skipped,
};

#[test]
#[ignore = "slow: real processes"]
fn a_failed_export_keeps_the_previous_file() {
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS, "persist=off"]);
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
        built_program(),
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
        cluster.reachable(0).iter().filter(|is_up| **is_up).count() == 2
    });
    fails(
        &cluster,
        &format!("export {file}"),
        "too few homes are up and have their data",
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
        &[
            "max_memory=96MiB",
            "cache=all",
            FEW_PARTITIONS,
            LONG_TIMEOUT,
        ],
    );
    let proxy = (0..2)
        .find(|node| cluster.log(*node).contains("attached to a ring"))
        .unwrap();
    let import = format!("import redis://{}", redis.address);
    let source = &mut connect(&redis.address);
    run::<()>(source, "DEBUG POPULATE 100 key 10000");
    assert!(!succeeds(&cluster, proxy, &import).contains("evicted"));
    run::<()>(source, "DEBUG POPULATE 12000 key 10000");
    let (text, is_ok) = transfer(&cluster, proxy, &import);
    assert!(!is_ok && text.contains("has evicted keys"), "{text}");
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

fn assert_bench_connects(url: &str, ca_file: &str) {
    let bench = format!(
        "bench --target {url} --ca-file {ca_file} --keys 100 --connections 2 --duration 200ms --warmup 0s"
    );
    let mut program = support::program();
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
