//! Sends each command in extreme shapes to small nodes. None may exceed its memory, and a refusal may change nothing.
//!
//! `QUORATE_SHAPES_SEED` repeats one seed, and `QUORATE_SHAPES` keeps only the shapes that begin with one of its words.

mod request;
mod table;

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::env::{Clock, SeededRng, SystemClock};
use redis::Connection;
use support::resp::encode;
use support::scale::{part_of, scaled};
use support::{Cluster, FEW_PARTITIONS};

use self::request::{BUSY_KEY, KEY, Sizes, Wrapper, pick};
use self::table::{FAMILIES, Family};
use super::{must, peak_mib};

/// An unoptimised program needs some 70 MiB of this by itself.
const MEMORY_MIB: u64 = 160;
const PEAK_PERCENT: u64 = 105;
#[test]
fn each_command_has_a_shape() {
    let names = Vec::from_iter(names().into_iter().map(str::to_lowercase));
    let all = quorate::command::commands().map(|facts| facts.name);
    let missing = Vec::from_iter(all.filter(|name| !names.iter().any(|other| other == name)));
    assert_eq!(missing, [""; 0]);
}

#[test]
#[ignore = "slow: real processes"]
fn no_shape_takes_a_node_past_its_memory() {
    let names = Vec::from_iter(part_of(names(), 6)).join(" ");
    run_seeds([0], &[false], Some(&names));
}

/// Regression test: eviction began only after these had taken the node to 1.15 times its limit.
#[test]
#[ignore = "slow: real processes"]
fn a_full_node_evicts_before_it_builds_long_replies() {
    let names = "SORT SMEMBERS ZREVRANGEBYSCORE";
    run_seeds([6], &[false], Some(names));
}

/// Regression test: these took a node that was full of kept keys to 1.4 times its limit.
#[test]
#[ignore = "slow: real processes"]
fn a_node_that_cannot_evict_refuses_what_has_no_room() {
    let names = "SORT ZADD MSETEX SUBSCRIBE";
    run_seeds([10], &[false], Some(names));
}

#[test]
#[ignore = "slow: real processes"]
fn no_shape_of_many_seeds_takes_a_node_past_its_memory() {
    let seeds = (1..).filter(|seed| Filling::of(*seed) == Filling::Nothing);
    run_seeds(seeds.take(scaled(1) as usize), &[false, true], None);
}

#[test]
#[ignore = "slow: real processes"]
fn no_shape_takes_a_full_node_past_its_memory() {
    for filling in [Filling::Cache, Filling::Kept] {
        let seeds = (0..).filter(|seed| Filling::of(*seed) == filling);
        run_seeds(seeds.take(scaled(1).div_ceil(2) as usize), &[false], None);
    }
}

/// What the members are kept full of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Filling {
    Nothing,
    /// Keys that they may evict.
    Cache,
    /// Keys that must stay.
    Kept,
}

impl Filling {
    const fn of(seed: u64) -> Self {
        [Self::Nothing, Self::Cache, Self::Kept][(seed / 4 % 3) as usize]
    }
}

/// `forms`: for each pass, whether the values have many short elements in place of a few long ones. `names`: only these commands.
fn run_seeds(seeds: impl IntoIterator<Item = u64>, forms: &[bool], names: Option<&str>) {
    let chosen = std::env::var("QUORATE_SHAPES_SEED").ok();
    let chosen = chosen.map(|seed| vec![seed.parse::<u64>().unwrap()]);
    let wanted = std::env::var("QUORATE_SHAPES").ok();
    let mut faults = Vec::new();
    for seed in chosen.unwrap_or_else(|| Vec::from_iter(seeds)) {
        let mut trial = Trial::start(seed);
        for family in &FAMILIES {
            trial.run(family, forms, wanted.as_deref().or(names));
        }
        trial.cluster.assert_no_panic();
        println!(
            "seed {seed}: {} requests, {} refused, at most {} MiB",
            trial.sent, trial.refused, trial.peak_mib
        );
        faults.append(&mut trial.faults);
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

struct Trial {
    seed: u64,
    /// How many keys were written to fill the members.
    filled: usize,
    cluster: Cluster,
    client: Connection,
    sent: usize,
    refused: usize,
    peak_mib: u64,
    faults: Vec<String>,
}

/// What a node has replied.
#[derive(Default)]
struct Replies {
    errors: Vec<String>,
    /// One reply at least is neither an error nor a status.
    has_result: bool,
}

impl Trial {
    /// Four members and a proxy, so that one member is no home; for every fourth seed, a node that is alone.
    fn start(seed: u64) -> Self {
        let memory = format!("max_memory={MEMORY_MIB}MiB");
        let events = format!("notify_keyspace_events={}", ["", "KEAm"][seed as usize % 2]);
        let eviction = match Filling::of(seed) {
            Filling::Cache => "cache=9",
            Filling::Nothing | Filling::Kept => "cache=none",
        };
        let settings = [
            &memory,
            &events,
            eviction,
            "background_nice=1",
            FEW_PARTITIONS,
            super::PATIENT,
        ];
        let cluster = if seed % 4 == 2 {
            Cluster::start(1, &settings)
        } else {
            Cluster::start_dev(5, &["--nodes=4", "--proxies=1"], &settings)
        };
        let mut subscriber = TcpStream::connect(&cluster.nodes[0].resp).unwrap();
        subscriber.write_all(b"PSUBSCRIBE __key*\r\n").unwrap();
        std::thread::spawn(move || io::copy(&mut subscriber, &mut io::sink()));
        Self {
            seed,
            filled: 0,
            client: cluster.connect(0),
            cluster,
            sent: 0,
            refused: 0,
            peak_mib: 0,
            faults: Vec::new(),
        }
    }

    fn run(&mut self, family: &Family, forms: &[bool], wanted: Option<&str>) {
        let is_wanted =
            |shape| wanted.is_none_or(|all| all.split(' ').any(|name| name == name_of(shape)));
        for &has_many in forms.iter().take(1 + usize::from(family.rounds > 0)) {
            let rng = self.rng(family.shapes, has_many);
            let element = if family.few.starts_with("HSET") || has_many {
                1
            } else {
                WORD_BYTES
            };
            let names = [element, pick(&rng, &[1, WORD_BYTES / 4]), WORD_BYTES / 4];
            let mut built_bytes = usize::MAX;
            for shape in lines(family.shapes).filter(|shape| is_wanted(shape)) {
                if self.value_bytes() < built_bytes / 2 {
                    self.build(family, has_many, names);
                    built_bytes = self.value_bytes();
                }
                self.fill();
                self.try_shape(shape, has_many, names);
                let () = must(
                    &mut self.client,
                    if family.rounds > 0 {
                        "DEL d"
                    } else {
                        "FLUSHDB"
                    },
                );
            }
        }
    }

    /// The choices for a shape do not depend on the other shapes.
    fn rng(&self, shape: &str, has_many: bool) -> SeededRng {
        let start = 2 * self.seed + u64::from(has_many);
        SeededRng::from_seed(shape.bytes().fold(start, |hash, byte| {
            hash.wrapping_mul(1_000_003) ^ u64::from(byte)
        }))
    }

    fn value_bytes(&mut self) -> usize {
        must::<Option<usize>>(&mut self.client, &format!("MEMORY USAGE {KEY}")).unwrap_or(0)
    }

    fn build(&mut self, family: &Family, has_many: bool, names: [usize; 3]) {
        let is_kept = Filling::of(self.seed) == Filling::Kept;
        let () = must(
            &mut self.client,
            if is_kept { "FLUSHALL" } else { "FLUSHDB" },
        );
        if is_kept {
            // The memory is freed in the background.
            std::thread::sleep(Duration::from_millis(500));
        }
        let (commands, rounds) = if has_many {
            (family.many, family.rounds)
        } else {
            (family.few, 1)
        };
        for round in 0..rounds {
            let sizes = Sizes {
                names,
                word: WORD_BYTES,
                key: 1,
                number: 0,
                times: 10_000,
                first: round * 10_000,
            };
            for command in lines(commands) {
                match redis::Cmd::new()
                    .arg(sizes.words(command))
                    .exec(&mut self.client)
                {
                    Err(error) if error.code() != Some("BUSYGROUP") => panic!("{command}: {error}"),
                    _ => {}
                }
            }
        }
    }

    fn try_shape(&mut self, shape: &str, has_many: bool, names: [usize; 3]) {
        let rng = &self.rng(shape, has_many);
        let times = pick(rng, &[2, if has_many { 5 } else { 40 }]);
        let wrapper = pick(
            rng,
            &[
                Wrapper::Alone,
                Wrapper::Alone,
                Wrapper::Multi(times),
                Wrapper::Script(times),
                Wrapper::Busy(times),
            ],
        );
        let sizes = Sizes {
            names,
            word: pick(rng, &[4_000, WORD_BYTES, 3 * WORD_BYTES]),
            key: pick(rng, &[1, 65_000]),
            number: pick(rng, &[100_000, 1_000_000]),
            // Lua passes no more arguments.
            times: if matches!(wrapper, Wrapper::Script(_)) {
                1_500
            } else {
                pick(rng, &[30, 2_000, 200_000, 1_000_000])
            },
            first: 0,
        };
        let node = pick(rng, &[0, 1, 2, 3, 4, 4, 4]) % self.cluster.nodes.len();
        let request = wrapper.around(sizes.words(shape));
        let case = format!(
            "seed {}: {shape}, {wrapper:?} to node {node}, many: {has_many}, {sizes:?}",
            self.seed
        );

        let () = must(&mut self.client, &format!("WATCH {KEY} d"));
        self.reset_peaks();
        let before = self.peaks();
        let begun = SystemClock.monotonic();
        let replies = self.send(node, wrapper, &request, &case);
        let is_unchanged = redis::pipe()
            .atomic()
            .ping()
            .query::<Option<(String,)>>(&mut self.client)
            .unwrap()
            .is_some();
        let peaks = self.peaks();
        let error = replies.errors.last().map_or("", String::as_str);
        println!(
            "{case}: {:.1?}, from {before:?} to {peaks:?} MiB {error:.90}",
            SystemClock.monotonic() - begun
        );

        let peak = peaks.iter().copied().max().unwrap();
        let is_refused = !replies.has_result
            && ["TOOBIG", "OOM", "EXECABORT"]
                .iter()
                .any(|code| error.starts_with(code));
        self.sent += 1;
        self.refused += usize::from(is_refused);
        self.peak_mib = self.peak_mib.max(peak);
        if peak * 100 > MEMORY_MIB * PEAK_PERCENT {
            self.faults.push(format!("{case}: {peaks:?} MiB"));
        }
        if is_refused && !is_unchanged {
            self.faults
                .push(format!("{case}: has changed a key, but {error}"));
        }
        if let Some(error) = replies
            .errors
            .iter()
            .find(|error| error.starts_with("UNCERTAIN"))
        {
            self.faults.push(format!("{case}: {error}"));
        }
    }

    /// Writes to another database until the first member has to evict, or a member is full.
    fn fill(&mut self) {
        if Filling::of(self.seed) == Filling::Nothing {
            return;
        }
        let evicted = || {
            self.cluster
                .metric(0, "quorate_evicted_bytes_total")
                .unwrap()
        };
        let before = evicted();
        let client = &mut self.cluster.connect(0);
        let () = must(client, "SELECT 9");
        while evicted() == before {
            let mut writes = redis::pipe();
            for number in self.filled..self.filled + 100 {
                writes.set(format!("filler{number}"), &[b'x'; 8_000]);
            }
            self.filled += 100;
            if let Err(error) = writes.exec(client) {
                // Keys that are never evicted have filled a member.
                return assert!(error.to_string().contains("OOM"), "{error}");
            }
        }
    }

    fn peaks(&self) -> Vec<u64> {
        Vec::from_iter((0..self.cluster.nodes.len()).map(|node| peak_mib(&self.cluster, node)))
    }

    fn reset_peaks(&self) {
        for node in &self.cluster.nodes {
            std::fs::write(format!("/proc/{}/clear_refs", node.pid), "5").unwrap();
        }
    }

    fn send(&self, node: usize, wrapper: Wrapper, request: &[u8], case: &str) -> Replies {
        let cluster = &self.cluster;
        let is_over = AtomicBool::new(false);
        let use_busy_key = |node| {
            let keys = format!(
                "EVAL redis.call('incr',KEYS[1])~redis.call('exists',KEYS[2]) 2 {BUSY_KEY} other"
            );
            let client = &mut cluster.connect(node);
            while !is_over.load(Ordering::Relaxed) {
                drop(super::command(&keys).exec(client));
                std::thread::sleep(Duration::from_millis(2));
            }
        };
        let stream = TcpStream::connect(&cluster.nodes[node].resp).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(300)))
            .unwrap();
        std::thread::scope(|scope| {
            if matches!(wrapper, Wrapper::Busy(_)) {
                scope.spawn(|| use_busy_key(node));
                scope.spawn(|| use_busy_key((node + 1) % cluster.nodes.len()));
                std::thread::sleep(Duration::from_millis(60));
            }
            // As its container would, before it harms the machine.
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_millis(10));
                    for node in 0..cluster.nodes.len() {
                        if peak_mib(cluster, node) > 4 * MEMORY_MIB {
                            cluster.kill(node);
                            panic!("{case}: node {node} has far too much memory");
                        }
                    }
                }
            });
            // A node closes the connection after some refusals.
            scope.spawn(|| {
                (&stream)
                    .write_all(request)
                    .and_then(|()| (&stream).write_all(&encode(&["QUIT"])))
            });
            let replies = read_replies(&stream);
            is_over.store(true, Ordering::Relaxed);
            drop(stream.shutdown(Shutdown::Both));
            replies
        })
    }
}

/// Reads until the connection ends, or until more has come than a node could hold.
fn read_replies(stream: &TcpStream) -> Replies {
    let mut input = BufReader::new(stream.take(MEMORY_MIB << 20));
    let mut replies = Replies::default();
    let mut line = Vec::new();
    loop {
        line.clear();
        match input.read_until(b'\n', &mut line) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                replies
                    .errors
                    .push("UNCERTAIN there is no reply".to_owned());
                return replies;
            }
            Ok(0) | Err(_) => return replies,
            Ok(_) => {}
        }
        let text = || String::from_utf8_lossy(line[1..].trim_ascii()).into_owned();
        replies.has_result |= !matches!(line[0], b'-' | b'+');
        if line[0] == b'-' {
            replies.errors.push(text());
        } else if matches!(line[0], b'$' | b'=')
            && let Ok(length) = text().parse::<u64>()
        {
            drop(io::copy(
                &mut input.by_ref().take(length + 2),
                &mut io::sink(),
            ));
        }
    }
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.split(';')
        .map(str::trim)
        .filter(|line| !line.is_empty())
}

/// The commands that have shapes.
fn names() -> BTreeSet<&'static str> {
    let shapes = FAMILIES.iter().flat_map(|family| lines(family.shapes));
    shapes.map(name_of).collect()
}

fn name_of(shape: &str) -> &str {
    shape.split(' ').next().unwrap()
}

const WORD_BYTES: usize = 1_000_000;
