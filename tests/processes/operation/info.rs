//! `INFO`, as monitoring tools read it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use redis::Commands;
use support::redis_server::Redis;
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, SCRIPT_TIMEOUT, call, connect, eventually,
    free_ports, skipped,
};

#[test]
#[ignore = "slow: real processes"]
fn the_exporter_reports_the_same_counts_as_for_redis() {
    let Some((redis, exporter)) = Redis::start().zip(Exporter::start()) else {
        return skipped(
            "INFO against Redis",
            "redis-server or prometheus-redis-exporter is not installed",
        );
    };
    let calls = run_workload(&redis.address);
    let expected = exporter.counts(&redis.address);
    assert_eq!(expected["redis_db_keys_expiring{db=\"db0\"}"], "100");
    assert_eq!(expected["redis_expired_keys_total"], "5");
    let order = field_names(&redis.address);
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes, &[FEW_PARTITIONS, LOAD_TIMEOUT, SCRIPT_TIMEOUT]);
        let address = &cluster.nodes[0].resp;
        let own_calls = run_workload(address);
        assert_eq!(own_calls, calls, "{nodes} nodes");
        assert_eq!(exporter.counts(address), expected, "{nodes} nodes");
        // In a ring, a script runs and is counted again if its round of consensus is repeated.
        if nodes == 1 {
            assert_eq!(counted(address, SCRIPTS), counted(&redis.address, SCRIPTS));
        }
        assert_eq!(lookups(address), lookups(&redis.address), "{nodes} nodes");
        let names = field_names(address);
        let places = names
            .iter()
            .filter_map(|name| order.iter().position(|known| known == name));
        assert!(
            places.clone().count() > 50 && places.is_sorted(),
            "{names:?}"
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn info_counts_bytes_time_and_subscribers() {
    let cluster = Cluster::start(1, &[]);
    let (address, mut client) = (&cluster.nodes[0].resp, cluster.connect(0));
    let mut listener = cluster.connect(0);
    let mut listener = listener.as_pubsub();
    listener.subscribe(&["a", "b"]).unwrap();
    listener.psubscribe("c*").unwrap();
    let () = client.set("k", "v".repeat(100_000)).unwrap();
    let () = client.mget(&["k", "k"]).unwrap();
    // Bytes are counted after they are sent, so another connection could ask too early.
    let text: String = redis::cmd("INFO").arg("all").query(&mut client).unwrap();
    let number = |name| field(&text, name).parse::<u64>().unwrap();
    assert!((100_000..102_000).contains(&number("total_net_input_bytes")));
    assert!((200_000..202_000).contains(&number("total_net_output_bytes")));
    assert_eq!(
        ["pubsub_clients", "pubsub_channels", "pubsub_patterns"].map(number),
        [1, 2, 1]
    );
    assert!(number("used_memory_peak") >= number("used_memory_rss"));
    assert!(!field(&text, "cmdstat_set").contains("usec=0,"));
    assert_eq!(field(&text, "run_id").len(), 40);
    eventually("there is a rate", PATIENCE, || {
        field(&info(address, "stats"), "instantaneous_ops_per_sec") != "0"
    });
}

/// Returns what `INFO` has counted, once the short-lived keys have expired.
fn run_workload(address: &str) -> Vec<String> {
    let lasting = (0..100).map(|key| format!("SET ttl:{key} v EX 1000;"));
    let expiring = (0..5).map(|key| format!("SET short:{key} v PX 300;"));
    let calls = counted(
        address,
        &(lasting.chain(expiring).collect::<String>() + WORKLOAD),
    );
    eventually("keys have expired", PATIENCE, || {
        field(&info(address, "stats"), "expired_keys") == "5"
    });
    // This does not count as another expiry.
    let () = connect(address).set("short:0", "again").unwrap();
    eventually("all keys are counted", PATIENCE, || {
        info(address, "keyspace").contains("db0:keys=105,")
    });
    calls
}

/// The hits and misses of some reads.
fn lookups(address: &str) -> [String; 2] {
    counted(
        address,
        "GET ttl:0;EXISTS ttl:0 ttl:1 absent;TTL absent;TYPE ttl:0;STRLEN ttl:0;MEMORY USAGE ttl:0;HGET absent f",
    );
    let text = info(address, "stats");
    ["keyspace_hits", "keyspace_misses"].map(|name| field(&text, name).to_owned())
}

/// Sends commands as one pipeline. Returns the lines of `INFO` about them, without times.
fn counted(address: &str, commands: &str) -> Vec<String> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let requests = format!("CONFIG RESETSTAT;{commands};INFO all;QUIT;");
    stream
        .write_all(requests.replace(';', "\r\n").as_bytes())
        .unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    let starts = ["cmdstat_", "errorstat_", "total_commands", "total_error"];
    let lines = replies
        .lines()
        .filter(|line| starts.iter().any(|start| line.starts_with(start)));
    let untimed = |line: &str| {
        Vec::from_iter(line.split(',').filter(|part| !part.starts_with("usec"))).join(",")
    };
    let mut lines = Vec::from_iter(lines.map(untimed));
    lines.sort();
    lines
}

pub(super) fn info(address: &str, section: &str) -> String {
    redis::cmd("INFO")
        .arg(section)
        .query(&mut connect(address))
        .unwrap()
}

/// Empty if there is no such field.
pub(super) fn field<'a>(info: &'a str, name: &str) -> &'a str {
    let value = info
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default()
}

/// With the titles of the sections.
fn field_names(address: &str) -> Vec<String> {
    let text = info(address, "default");
    let names = text.lines().filter_map(|line| line.split(':').next());
    names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

struct Exporter {
    process: Child,
    address: String,
}

impl Exporter {
    /// `None`: it is not installed.
    fn start() -> Option<Self> {
        let address = format!("127.0.0.1:{}", free_ports(1));
        let process = Command::new("prometheus-redis-exporter")
            .args(["-redis.addr=", "-web.listen-address", &address])
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let exporter = Self { process, address };
        eventually("the exporter listens", PATIENCE, || {
            TcpStream::connect(&exporter.address).is_ok()
        });
        Some(exporter)
    }

    /// The counts of keys, expiries and calls, except those of the commands with which the test polls.
    fn counts(&self, target: &str) -> BTreeMap<String, String> {
        // HTTP/1.0 has no chunks.
        let mut stream = TcpStream::connect(&self.address).unwrap();
        write!(
            stream,
            "GET /scrape?target=redis://{target} HTTP/1.0\r\n\r\n"
        )
        .unwrap();
        let page = std::io::read_to_string(stream).unwrap();
        assert!(
            page.contains("\nredis_up 1") && page.contains("\nredis_cpu_user_seconds_total"),
            "{page}"
        );
        let starts = [
            "db_keys",
            "expired_keys",
            "commands_total",
            "commands_failed",
            "commands_rejected",
        ];
        let series = page.lines().filter_map(|line| line.split_once(' '));
        series
            .filter(|(name, _)| {
                starts
                    .iter()
                    .any(|start| name.starts_with(&format!("redis_{start}")))
            })
            .filter(|(name, _)| !name.contains("info\""))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

const WORKLOAD: &str = "SET a 1;GET a;GET none;HSET h f v;GET h;INCR h;HGET a f;GET;SET a b c;NOSUCH;PING;\
    MSET b 1 c 2;MGET a b;CLIENT ID;CLIENT NOSUCH;CLIENT;CONFIG GET;OBJECT ENCODING a;SELECT 99;\
    MULTI;INCR a;INCR b;INCR h;SET a b c;PING;MULTI;EXEC;MULTI;INCR h;EXEC;\
    MULTI;GET a;GET;EXEC;MULTI;GET a;DISCARD;EXEC;DISCARD;EVAL 'return 1' 0;\
    MULTI;EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0;EXEC;EVALSHA ffff 0;\
    SELECT 3;SET x 1;SET y 1 EX 500;SET z 1;DEL z;SELECT 4;SET x 1;FLUSHDB";

const SCRIPTS: &str = r#"EVAL "redis.call('incr', KEYS[1]) return redis.call('get', KEYS[1])" 1 a
EVAL "redis.call('incr', KEYS[1]) return redis.call('get', 'b')" 1 a
EVAL "return redis.call('incr', KEYS[1])" 1 h
EVAL "return redis.pcall('incr', KEYS[1])" 1 h
EVAL "redis.pcall('incr', KEYS[1]) redis.pcall('get') redis.pcall('multi') return 1" 1 h
EVAL "return redis.error_reply('MINE text')" 0"#;

#[test]
#[ignore = "slow: real processes"]
fn the_list_of_clients_shows_their_last_command_and_idle_time() {
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes, &[FEW_PARTITIONS, LOAD_TIMEOUT]);
        let [busy, observer] = &mut [0, 0].map(|node| cluster.connect(node));
        let id: u64 = redis::cmd("CLIENT").arg("ID").query(busy).unwrap();
        let mut shown = |name: &str| {
            let list = ("LIST", "ID", id);
            let line: String = redis::cmd("CLIENT").arg(list).query(observer).unwrap();
            let mut fields = line.split(' ').filter_map(|field| field.split_once('='));
            fields.find(|field| field.0 == name).unwrap().1.to_owned()
        };
        for (request, command, multi) in [
            ("SET k 1", "set", "-1"),
            ("GET k", "get", "-1"),
            ("INCR k", "incr", "-1"),
            ("MGET k j", "mget", "-1"),
            ("RENAME k j", "rename", "-1"),
            ("CLIENT GETNAME", "client|getname", "-1"),
            ("MULTI", "multi", "0"),
            ("GET k", "get", "1"),
            ("NOSUCH", "NULL", "1"),
            ("EXEC", "exec", "-1"),
        ] {
            call(busy, request);
            assert_eq!([shown("cmd"), shown("multi")], [command, multi]);
        }
        // A wait in a blocking command ends with its reply.
        for request in ["GET k", "SET k 1", "BLPOP none 3"] {
            eventually("the client is idle", PATIENCE, || {
                shown("idle").parse::<u64>().unwrap() >= 2
            });
            call(busy, request);
            assert!(shown("idle").parse::<u64>().unwrap() < 2, "{request}");
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn gauges_of_clients_and_scripts_move_as_in_valkey() {
    let valkey = Redis::valkey(&[]);
    let cluster = Cluster::start(3, &[FEW_PARTITIONS, LOAD_TIMEOUT, SCRIPT_TIMEOUT]);
    let control = valkey.as_ref().map(|valkey| &valkey.address);
    for address in control.into_iter().chain([&cluster.nodes[0].resp]) {
        let open = |requests: &str| {
            let mut stream = TcpStream::connect(address).unwrap();
            let lines = requests.replace(';', "\r\n") + "\r\n";
            stream.write_all(lines.as_bytes()).unwrap();
            stream
        };
        let reaches = |name: &str, value: &str| {
            eventually(&format!("{name} is {value}"), PATIENCE, || {
                field(&info(address, "default"), name) == value
            });
        };
        let mut waiters = Vec::new();
        let steps = [
            ("BLPOP a b 0", "2"),
            ("BZPOPMIN b c 0", "3"),
            ("XREAD BLOCK 0 STREAMS c d d 0 0 0", "4"),
            (
                "XGROUP CREATE e g 0 MKSTREAM;XREADGROUP GROUP g w BLOCK 0 STREAMS e >",
                "5",
            ),
            ("XREAD BLOCK 0 STREAMS d e 0 0", "5"),
        ];
        for (requests, keys) in steps {
            waiters.push(open(requests));
            reaches("blocked_clients", &waiters.len().to_string());
            reaches("total_blocking_keys", keys);
        }
        for (_, keys) in steps.into_iter().rev() {
            reaches("total_blocking_keys", keys);
            waiters.pop();
            reaches("blocked_clients", &waiters.len().to_string());
        }
        reaches("total_blocking_keys", "0");
        let mut watcher =
            open("WATCH a b;EVAL 'return 1' 0;SCRIPT LOAD 'return 2';EVAL 'return 2' 0");
        reaches("watching_clients", "1");
        reaches("number_of_cached_scripts", "2");
        watcher
            .write_all(b"SCRIPT FLUSH\r\nMULTI\r\nEXEC\r\n")
            .unwrap();
        reaches("watching_clients", "0");
        reaches("number_of_cached_scripts", "0");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn info_shows_the_rates_of_bytes_and_what_memory_is_used_for() {
    let cluster = Cluster::start(1, &[SCRIPT_TIMEOUT]);
    let address = &cluster.nodes[0].resp;
    let mut client = cluster.connect(0);
    let number = |name: &str| {
        field(&info(address, "default"), name)
            .parse::<f64>()
            .unwrap()
    };
    let value = "v".repeat(1 << 20);
    eventually("input has a rate", PATIENCE, || {
        let () = client.set("k", &value).unwrap();
        number("instantaneous_input_kbps") > 500.0
    });
    assert!(number("instantaneous_output_kbps") < number("instantaneous_input_kbps"));
    eventually("only output has a rate", PATIENCE, || {
        let _value: String = client.get("k").unwrap();
        number("instantaneous_output_kbps") > 500.0 && number("instantaneous_input_kbps") < 100.0
    });
    let mut unfinished = TcpStream::connect(address).unwrap();
    write!(unfinished, "*2\r\n$4\r\nECHO\r\n$2000000\r\n{value}").unwrap();
    eventually("the input counts", PATIENCE, || {
        number("mem_clients_normal") > 1e6
    });
    let script = ("LOAD", "return 1");
    redis::cmd("SCRIPT").arg(script).exec(&mut client).unwrap();
    let text = info(address, "memory");
    assert_eq!(field(&text, "used_memory_scripts"), "8");
    let [used, resident, excess, ratio, system] = [
        "used_memory",
        "used_memory_rss",
        "mem_fragmentation_bytes",
        "mem_fragmentation_ratio",
        "total_system_memory",
    ]
    .map(|name| field(&text, name).parse::<f64>().unwrap());
    assert!((used + excess - resident).abs() < 1.0, "{text}");
    assert!((resident / used - ratio).abs() < 0.01, "{text}");
    assert!(system > resident, "{text}");
}
