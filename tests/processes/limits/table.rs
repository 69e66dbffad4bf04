//! Crosses each row of the table of limits through a small proxy, and expects the error that the row names.

use std::io::{Read, Write};
use std::net::TcpStream;

use Crossing::{Each, Other, Repeat, Script, Wide};
use redis::Connection;
use support::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT, PATIENCE, eventually};

use super::{command, must, repeat};

const MEMBER: usize = 0;
const PROXY: usize = 1;
const CLOSED: &str = "the connection is closed";

/// How a test crosses a limit.
enum Crossing {
    /// Sends these commands again and again until one fails. `%` stands for the number of the round.
    Repeat(&'static [&'static str]),
    /// Sends a beginning, followed by so many arguments. `%` stands for the number of each.
    Wide(&'static str, &'static str, usize),
    /// Runs a script that takes the only job of a list first. The job must stay.
    Script(&'static str),
    /// Sends a command on one new connection after the other.
    Each(&'static str),
    Other(fn(&Cluster) -> String),
}

const CROSSINGS: [(&str, Crossing); 42] = [
    ("size of a `MULTI`", Other(long_transaction)),
    (
        "key",
        Script("redis.pcall('set', string.rep('k', 65537), 1)"),
    ),
    ("string", Repeat(&["SET s #4194305"])),
    ("command", Wide("MSET", "#1000000", 18)),
    ("arguments", Other(|cluster| raw(cluster, "*4194305\r\n"))),
    ("options", Wide("SET k v", "NX", 1_025)),
    ("collection", Repeat(&["RPUSH list #1000000"])),
    ("stream", Repeat(&["XADD stream * f #1000000"])),
    ("mergeable value", Repeat(&["SADD tags:a %#500000"])),
    ("siblings", Repeat(&["QUORATE SSET cart:a  %"])),
    ("reply from another node", Repeat(&["LRANGE list 0 -1"])),
    ("reply", Other(repeated_field)),
    ("work of a command", Other(many_draws)),
    ("`KEYS`", Repeat(&["SET long%#60000 v", "KEYS long*"])),
    (
        "random entries",
        Script("redis.pcall('srandmember', 'set', -1048577)"),
    ),
    ("matches of `LPOS`", Other(many_matches)),
    ("`LCS`", Repeat(&["MSET a #4001 b #4000", "LCS a b"])),
    (
        "pattern",
        Script("redis.pcall('keys', string.rep('?', 1025))"),
    ),
    ("queued commands", Other(long_queue)),
    ("keys of a `MULTI`", Other(wide_transaction)),
    ("watched keys", Wide("WATCH", "%", 32_769)),
    ("keys of a script", Wide("EVAL return 32769", "%", 32_769)),
    ("keys of `SORT`", Other(many_weights)),
    (
        "bytes written together",
        Script("for i = 1, 9 do redis.pcall('setbit', 'bits' .. i, 8000000, 1) end"),
    ),
    (
        "bytes read together",
        Repeat(&[
            "SETBIT part% 32000000 1",
            "BITOP OR all part0 part1 part2 part3 part4 part5 part6 part7 part8 part9",
        ]),
    ),
    ("source of a script", Repeat(&["EVAL #1048577 0"])),
    (
        "time of a script",
        Script("while true do pcall(math.abs, 1) end"),
    ),
    (
        "memory of a script",
        Script("pcall(string.rep, 'x', 200000000)"),
    ),
    (
        "nesting in a script",
        Script("pcall(cjson.decode, string.rep('[', 200) .. string.rep(']', 200))"),
    ),
    (
        "`PUBSUB` in a script",
        Script("for i = 1, 257 do redis.pcall('pubsub', 'numsub', i) end"),
    ),
    ("keys of a blocking command", Wide("BLPOP", "1", 4_098)),
    ("blocked clients", Other(many_waiters)),
    (
        "channel",
        Script("redis.pcall('publish', string.rep('c', 1025), 1)"),
    ),
    ("subscriptions", Other(many_patterns)),
    ("`MONITOR`", Each("MONITOR")),
    (
        "tracked prefixes",
        Repeat(&["HELLO 3", "CLIENT TRACKING ON BCAST PREFIX %:"]),
    ),
    ("tags", Wide("QUORATE FETCH page TAGS 17", "%", 17)),
    ("client name", Repeat(&["CLIENT SETNAME #1025"])),
    ("connections", Each("PING")),
    ("unread replies", Other(unread)),
    (
        "unfinished command",
        Other(|cluster| raw(cluster, "*2\r\n$4\r\nECHO\r\n")),
    ),
    ("memory", Other(full)),
];

#[test]
#[ignore = "slow: real processes"]
fn each_limit_gives_its_error() {
    let args = [
        "--nodes=1",
        "--proxies=1",
        "--set-on=node-1:max_memory=64MiB",
    ];
    let settings = [
        "max_memory=384MiB",
        "eviction=none",
        "keyspace_conflict=cart:=siblings,tags:=set",
        "connections_max=50",
        "script_timeout=2s",
        "unread_timeout=2s",
        "unfinished_timeout=2s",
        "background_nice=1",
        FEW_PARTITIONS,
        LONG_TIMEOUT,
    ];
    let cluster = Cluster::start_dev(2, &args, &settings);
    let mut rows = documented();
    for (name, crossing) in CROSSINGS {
        let error = crossing.run(&cluster);
        println!("{name}: {error:.200}");
        let place = rows.iter().position(|(row, _)| *row == name).expect(name);
        if error.contains(rows[place].1) {
            rows.remove(place);
        }
        if name == "collection" {
            assert_is_warned_of(&cluster);
        }
    }
    assert_eq!(rows, [], "these errors were not seen");
}

/// The name of each row, and the text of its error.
fn documented() -> Vec<(&'static str, &'static str)> {
    let page = include_str!("../../../docs/reference/limits.md");
    let rows = page.lines().filter(|line| line.starts_with('|')).skip(2);
    Vec::from_iter(rows.map(|row| {
        let cells = Vec::from_iter(row.split('|').map(str::trim));
        (cells[1], cells[4].split('`').nth(1).unwrap_or(cells[4]))
    }))
}

fn assert_is_warned_of(cluster: &Cluster) {
    assert!(cluster.metric(MEMBER, "quorate_largest_value_percent") > Some(90));
    for node in [MEMBER, PROXY] {
        eventually("doctor warns", PATIENCE, || {
            let (text, _) = cluster.doctor(node);
            let mut lines = text.lines();
            lines.any(|line| line.contains("% of its size limit") && !line.contains("list"))
        });
    }
}

impl Crossing {
    /// The error that the proxy replies with.
    fn run(&self, cluster: &Cluster) -> String {
        match *self {
            Repeat(commands) => {
                let client = &mut cluster.connect(PROXY);
                let mut all =
                    (0..500).flat_map(|round| commands.iter().map(move |words| (round, words)));
                all.find_map(|(round, words)| {
                    error_of(client, &words.replace('%', &round.to_string()))
                })
                .unwrap_or_default()
            }
            Wide(beginning, argument, count) => error_of(
                &mut cluster.connect(PROXY),
                &wide(beginning, argument, count),
            )
            .unwrap_or_default(),
            Script(source) => {
                let client = &mut cluster.connect(PROXY);
                repeat(client, 0..1, "RPUSH jobs job");
                let source = format!("redis.call('lpop', 'jobs') {source}").replace(' ', "~");
                let error = error_of(client, &format!("EVAL {source} 0"));
                assert_eq!(must::<Vec<String>>(client, "LPOP jobs 2"), ["job"]);
                error.unwrap_or_default()
            }
            Each(words) => until_refused(cluster, &format!("{words}\r\n")),
            Other(cross) => cross(cluster),
        }
    }
}

fn error_of(client: &mut Connection, words: &str) -> Option<String> {
    let error = command(words).exec(client).err()?;
    Some(match error.code() {
        Some(code) => format!("{code} {}", error.detail().unwrap_or_default()),
        None => error.to_string(),
    })
}

fn wide(beginning: &str, argument: &str, count: usize) -> String {
    let arguments = (0..count).map(|number| argument.replace('%', &number.to_string()));
    format!("{beginning} {}", Vec::from_iter(arguments).join(" "))
}

fn repeated_field(cluster: &Cluster) -> String {
    let client = &mut cluster.connect(PROXY);
    repeat(client, 0..1, "HSET repeated f #1000000");
    error_of(client, &wide("HGETEX repeated FIELDS 100", "f", 100)).unwrap_or_default()
}

fn many_draws(cluster: &Cluster) -> String {
    let client = &mut cluster.connect(PROXY);
    repeat(client, 0..1, "SADD drawn a");
    error_of(client, "SRANDMEMBER drawn -1000000").unwrap_or_default()
}

fn many_weights(cluster: &Cluster) -> String {
    let client = &mut cluster.connect(PROXY);
    must::<usize>(client, &wide("RPUSH ids", "%", 32_768));
    error_of(client, "SORT ids BY weight:* STORE ids").unwrap_or_default()
}

fn open(cluster: &Cluster, request: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(&cluster.nodes[PROXY].resp).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(request).unwrap();
    stream
}

/// Reads up to the first error.
fn first_error(stream: TcpStream) -> String {
    let lines = std::io::BufRead::lines(std::io::BufReader::new(stream));
    let mut lines = lines.map(|line| line.expect("an error, or the end"));
    lines
        .find(|line| line.starts_with('-'))
        .unwrap_or_else(|| CLOSED.to_owned())
}

fn raw(cluster: &Cluster, request: &str) -> String {
    let mut text = String::new();
    open(cluster, request.as_bytes())
        .read_to_string(&mut text)
        .unwrap();
    text + CLOSED
}

/// Keeps each connection open, and returns the first error.
fn until_refused(cluster: &Cluster, request: &str) -> String {
    let mut held = Vec::new();
    loop {
        let mut stream = open(cluster, request.as_bytes());
        let mut reply = [0; 200];
        let length = stream.read(&mut reply).unwrap();
        if reply[0] == b'-' {
            drop((held, stream));
            eventually("they are closed", PATIENCE, || {
                cluster.metric(PROXY, "quorate_connections_open") == Some(0)
            });
            return String::from_utf8_lossy(&reply[..length]).into_owned();
        }
        held.push(stream);
    }
}

fn many_matches(cluster: &Cluster) -> String {
    let client = &mut cluster.connect(PROXY);
    repeat(client, 0..33, &wide("RPUSH same", "x", 32_768));
    error_of(client, "LPOS same x COUNT 0").unwrap_or_default()
}

fn long_queue(cluster: &Cluster) -> String {
    let client = &mut cluster.connect(PROXY);
    let () = must(client, "MULTI");
    (0..100)
        .find_map(|_| error_of(client, "SET s #1000000"))
        .unwrap_or_default()
}

/// The queue of the proxy holds no more than two strings, so this asks the member.
fn long_transaction(cluster: &Cluster) -> String {
    let client = &mut cluster.connect(MEMBER);
    let () = must(client, "MULTI");
    repeat(client, 0..115_000, "SET bulk% #280");
    let error = error_of(client, "EXEC");
    assert_eq!(must::<usize>(client, "DBSIZE"), 0);
    error.unwrap_or_default()
}

fn wide_transaction(cluster: &Cluster) -> String {
    let client = &mut cluster.connect(PROXY);
    for words in [
        "RPUSH jobs job",
        "MULTI",
        &wide("DEL", "%", 32_769),
        "LPOP jobs",
        "RPUSH done job",
    ] {
        let () = must(client, words);
    }
    let error = error_of(client, "EXEC");
    assert_eq!(must::<Vec<String>>(client, "LPOP jobs 2"), ["job"]);
    error.unwrap_or_default()
}

fn many_waiters(cluster: &Cluster) -> String {
    let pop = command(&(wide("BLPOP", "wait%", 4_000) + " 0")).get_packed_command();
    let waiters = Vec::from_iter((0..8).map(|_| open(cluster, &pop)));
    let client = &mut cluster.connect(PROXY);
    let mut error = None;
    eventually("they wait", PATIENCE, || {
        error = error_of(client, &(wide("BLPOP", "wait%", 4_000) + " 0.001"));
        error.is_some()
    });
    drop(waiters);
    error.unwrap_or_default()
}

fn many_patterns(cluster: &Cluster) -> String {
    first_error(open(
        cluster,
        &command(&wide("PSUBSCRIBE", "*%*", 2_000)).get_packed_command(),
    ))
}

fn unread(cluster: &Cluster) -> String {
    let client = &mut cluster.connect(PROXY);
    let () = must(client, "SET s #1000000");
    let request = format!("CLIENT SETNAME idle\r\n{}", "GET s\r\n".repeat(100));
    let _stream = open(cluster, request.as_bytes());
    for is_listed in [true, false] {
        eventually("it comes and goes", PATIENCE, || {
            must::<String>(client, "CLIENT LIST").contains("name=idle") == is_listed
        });
    }
    CLOSED.to_owned()
}

fn full(cluster: &Cluster) -> String {
    let () = must(&mut cluster.connect(MEMBER), "CONFIG SET maxmemory 64mb");
    Repeat(&["SET page% #100000"]).run(cluster)
}
