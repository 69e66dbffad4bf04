//! Starts a cluster, canaries and attackers, and checks that no node freezes, dies or uses too much memory.

use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use quorate::env::{Clock, SeededRng, SystemClock};
use tokio::time::Instant;

use super::attack::{self, Orders, PREFIX, Sent, pause};
use super::canary::{Canary, Late, Seen};
use super::classes::CLASSES;
use super::closes;
use super::pulse::{Delays, HELD_UP, Pulse};
use support::{Cluster, Node, OTHER};

/// The settings from environment variables.
struct Options {
    seed: u64,
    time: Duration,
    p99_min: Duration,
    growth_bytes_max: u64,
    only: Vec<String>,
    table: Option<String>,
}

/// Everything that was observed during the run.
struct Watch {
    options: Options,
    cluster: Cluster,
    canaries: Vec<Canary>,
    pulse: Pulse,
    total: Vec<Seen>,
    attackers: Attackers,
    resident_before: Vec<u64>,
    resident_most: Vec<u64>,
    /// The last values of each node.
    delays: Vec<Delays>,
    /// Freezes do not end the run: they are reported at its end.
    freezes: Vec<String>,
    last_freeze: Option<Instant>,
    late_shown: usize,
    start: Instant,
}

pub(crate) fn run() {
    let options = Options::read();
    println!("hostile clients: QUORATE_HOSTILE_SEED={}", options.seed);
    // One serving thread per node: if it is blocked, that shows at once, on a machine of any size.
    // The default niceness, unlike in other tests: it is a part of the defence.
    let settings = ["threads=1", "connections_max=20000", "background_nice=10"];
    let cluster = Cluster::start(3, &settings);
    let canary = |name, node: usize| Canary::start(name, &cluster.nodes[node].resp);
    let canaries = vec![canary("attacked", 0), canary("other", 1)];
    let pulse = Pulse::start(cluster.nodes.iter().map(|node| node.pid).collect());
    // Measure the latency without attackers, to take the speed of this machine into account.
    pause(WARM_UP);
    canaries.iter().for_each(|canary| drop(canary.take()));
    pause(QUIET);
    let quiet: Vec<Seen> = canaries.iter().map(Canary::take).collect();
    let p99_max: Vec<Duration> = quiet
        .iter()
        .map(|seen| options.p99_min.max(5 * seen.p99()))
        .collect();
    println!(
        "p99 without attackers {:?}, allowed {p99_max:?}",
        quiet.iter().map(Seen::p99).collect::<Vec<_>>()
    );
    if options.only.is_empty() {
        closes::run(&cluster.nodes[0], &canaries, &pulse);
    }
    let resident = cluster.nodes.iter().map(resident_bytes);
    let resident: Vec<u64> = resident.map(Option::unwrap).collect();
    let delays = cluster.nodes.iter().map(|node| Delays::of(&node.http));
    let mut watch = Watch {
        attackers: Attackers::start(&options, &cluster.nodes[0]),
        total: canaries.iter().map(|_| Seen::new()).collect(),
        delays: delays.map(Option::unwrap_or_default).collect(),
        options,
        canaries,
        pulse,
        cluster,
        resident_most: resident.clone(),
        resident_before: resident,
        freezes: Vec::new(),
        last_freeze: None,
        late_shown: 0,
        start: SystemClock.monotonic(),
    };
    let outcome = watch.watch().and_then(|()| watch.verdict(&p99_max));
    if let Err(failure) = outcome {
        let report = watch.report(&failure);
        panic!("{report}");
    }
}

impl Options {
    fn read() -> Self {
        let text = |name: &str| std::env::var(format!("QUORATE_HOSTILE_{name}")).ok();
        let number = |name: &str| text(name).map(|text| text.parse::<u64>().unwrap());
        let only: Vec<String> = text("ONLY")
            .iter()
            .flat_map(|only| only.split(',').map(str::to_owned))
            .collect();
        for name in &only {
            assert!(
                CLASSES.iter().any(|(class, _)| class == name),
                "no class `{name}`: {:?}",
                CLASSES.iter().map(|(name, _)| name).collect::<Vec<_>>()
            );
        }
        Self {
            seed: number("SEED").unwrap_or_else(|| SeededRng::from_system().unwrap().next_u64()),
            time: Duration::from_secs(number("SECONDS").unwrap_or(20)),
            p99_min: Duration::from_millis(number("P99_MS").unwrap_or_else(p99_ms)),
            growth_bytes_max: number("GROWTH_MB").map_or(GROWTH_BYTES_MAX, |mb| mb << 20),
            only,
            table: text("TABLE"),
        }
    }
}

impl Watch {
    /// Watches until the time is over, or until a failure from which a node does not recover.
    fn watch(&mut self) -> Result<(), String> {
        let (mut row_at, mut delays_at) = (ROW, DELAYS);
        self.row(
            "| s | canary | p50 | p99 | longest | resident MB of each node | sent | freezes |",
        );
        self.row("| --- | --- | --- | --- | --- | --- | --- | --- |");
        while self.start.elapsed() < self.options.time {
            pause(LOOK);
            self.look()?;
            let elapsed = self.start.elapsed();
            if elapsed >= delays_at {
                delays_at = elapsed + DELAYS;
                self.look_at_delays();
            }
            if elapsed >= row_at && elapsed < self.options.time {
                row_at += ROW;
                self.rows();
            }
            if self.freezes.len() >= FREEZES_MAX {
                break;
            }
        }
        self.look()?;
        self.look_at_delays();
        self.rows();
        Ok(())
    }

    fn look(&mut self) -> Result<(), String> {
        let late = |canary: &Canary| {
            let late = canary.take_late();
            let name = canary.name().to_owned();
            late.into_iter().map(move |late| (name.clone(), late))
        };
        let late: Vec<_> = self.canaries.iter().flat_map(late).collect();
        for (name, late) in late {
            self.on_late(&name, &late);
        }
        for canary in &self.canaries {
            if let Some(wrong) = canary.wrong() {
                return Err(format!("canary `{}`: wrong reply: {wrong}", canary.name()));
            }
        }
        for number in 0..self.cluster.nodes.len() {
            let Some(resident) = resident_bytes(&self.cluster.nodes[number]) else {
                let log = self.cluster.log(number);
                let lines: Vec<&str> = log.lines().rev().take(15).collect();
                return Err(format!(
                    "death: node {number} is gone; its log, newest first: {lines:#?}"
                ));
            };
            self.resident_most[number] = self.resident_most[number].max(resident);
            let before = self.resident_before[number];
            if resident > before + self.options.growth_bytes_max {
                let (before, now) = (before >> 20, resident >> 20);
                return Err(format!(
                    "growth: node {number} from {before} to {now} MB resident"
                ));
            }
        }
        Ok(())
    }

    /// A canary had to wait: finds out whether a node was blocked, or had no processor.
    fn on_late(&mut self, name: &str, late: &Late) {
        let spent = self.pulse.spent(late.begun, late.begun + late.took);
        let (what, took) = (late.what, late.took);
        let mut text = format!("canary `{name}` has waited {took:.0?} for {what}; {spent}");
        let to_ms = late.begun_ms + u64::try_from(took.as_millis()).unwrap();
        // The time in which a node was ready to run but had no processor does not count as a freeze.
        if took.saturating_sub(spent.starved()) > FREEZE || took > FREEZE_STARVED {
            for (number, node) in self.cluster.nodes.iter().enumerate() {
                let delays = Delays::of(&node.http).unwrap_or_default();
                let since = delays.since(self.delays[number]);
                _ = write!(text, "\n node {number}: {since}");
            }
            self.on_freeze(text, late.begun_ms, to_ms);
        } else if self.late_shown < LATE_SHOWN_MAX {
            self.late_shown += 1;
            println!("{text}");
        }
    }

    /// Looks for threads of nodes that were delayed, even if no canary noticed.
    fn look_at_delays(&mut self) {
        for number in 0..self.cluster.nodes.len() {
            let Some(delays) = Delays::of(&self.cluster.nodes[number].http) else {
                continue;
            };
            let since = delays.since(std::mem::replace(&mut self.delays[number], delays));
            if since.held_up == 0 {
                continue;
            }
            let lately = 3 * DELAYS;
            let starved = self.pulse.starved_most(number, HELD_UP, lately);
            let text = format!(
                "node {number}: {since}; within {HELD_UP:?} its thread has lacked a processor for at \
                 most {starved:.0?}"
            );
            if starved > HELD_UP / 2 {
                println!("no processor: {text}");
                continue;
            }
            let now_ms = SystemClock.wall().0;
            let lately_ms = u64::try_from(lately.as_millis()).unwrap();
            self.on_freeze(text, now_ms - lately_ms, now_ms);
        }
    }

    fn on_freeze(&mut self, text: String, from_ms: u64, to_ms: u64) {
        let now = SystemClock.monotonic();
        let last = self.last_freeze.replace(now);
        if last.is_some_and(|last| now.saturating_duration_since(last) < SAME_FREEZE) {
            println!("the same freeze: {text}");
            return;
        }
        let sent = self.attackers.ask(&format!("sent {from_ms} {to_ms}"));
        let skipped = sent.len().saturating_sub(SHOWN);
        println!(
            "\nFREEZE after {:.1?}: {text}\nsent before and not replied to by then, or sent meanwhile \
             ({skipped} lines left out):\n{}\n",
            self.start.elapsed(),
            sent[..SHOWN.min(sent.len())].join("\n")
        );
        self.freezes.push(text);
    }

    /// Adds what the canaries have seen since the last call to the table and to the total.
    fn rows(&mut self) {
        let seconds = self.start.elapsed().as_secs();
        let resident = self.cluster.nodes.iter().map(resident_bytes);
        let resident = resident.map(|bytes| (bytes.unwrap_or(0) >> 20).to_string());
        let resident = resident.collect::<Vec<_>>().join(" / ");
        let (sent, freezes) = (self.attackers.count().requests, self.freezes.len());
        for number in 0..self.canaries.len() {
            let seen = self.canaries[number].take();
            let name = self.canaries[number].name();
            let (p50, p99, longest) = (seen.p50(), seen.p99(), seen.longest());
            let row = format!(
                "| {seconds} | {name} | {p50:.1?} | {p99:.1?} | {longest:.1?} | {resident} | {sent} | \
                 {freezes} |"
            );
            self.row(&row);
            self.total[number].add(seen);
        }
        self.late_shown = 0;
    }

    fn row(&self, row: &str) {
        println!("{row}");
        if let Some(path) = &self.options.table {
            let file = fs::OpenOptions::new().append(true).create(true).open(path);
            writeln!(file.unwrap(), "{row}").unwrap();
        }
    }

    /// Checks everything that was observed.
    fn verdict(&mut self, p99_max: &[Duration]) -> Result<(), String> {
        let sent = self.attackers.count();
        println!("sent: {sent:?}");
        println!(
            "resident MB at most: {:?}",
            self.resident_most
                .iter()
                .map(|b| b >> 20)
                .collect::<Vec<_>>()
        );
        for ((seen, canary), &p99_max) in self.total.iter().zip(&self.canaries).zip(p99_max) {
            let name = canary.name();
            let count = seen.latencies.len();
            let (p99, longest) = (seen.p99(), seen.longest());
            println!(
                "canary `{name}`: {count} requests, p99 {p99:?}, longest {longest:?}, {} hang-ups, {} resets",
                seen.hang_ups, seen.resets
            );
            if let Some(wrong) = seen.wrong.first() {
                return Err(format!("canary `{name}`: wrong reply: {wrong}"));
            }
            if p99 > p99_max {
                return Err(format!(
                    "canary `{name}`: p99 {p99:?}, more than {p99_max:?}"
                ));
            }
            // Each flush removes both keys of a canary.
            if seen.resets > 2 * sent.flushes {
                return Err(format!(
                    "canary `{name}` lost its keys {} times, {} flushes",
                    seen.resets, sent.flushes
                ));
            }
            let errors = seen.errors;
            if errors * ERRORS_ONE_IN > count {
                return Err(format!(
                    "canary `{name}`: {errors} errors of {count}: {:?}",
                    seen.first_errors
                ));
            }
        }
        if let Some(freeze) = self.freezes.first() {
            return Err(format!(
                "{} freezes; the first: {freeze}",
                self.freezes.len()
            ));
        }
        if self.options.only.is_empty() {
            let unattacked: Vec<_> = CLASSES
                .iter()
                .filter(|(name, _)| !sent.classes.contains_key(*name))
                .map(|(name, _)| name)
                .collect();
            if !unattacked.is_empty() || !sent.missing.is_empty() {
                return Err(format!(
                    "not attacked: classes {unattacked:?}, commands {:?}",
                    sent.missing
                ));
            }
        }
        Ok(())
    }

    /// What is needed to find the cause: the seed, the last requests, and how to run the test again.
    fn report(&mut self, failure: &str) -> String {
        let Options { seed, only, .. } = &self.options;
        let mut text = format!(
            "{failure}\n\nafter {:?}, seed {seed}, classes {only:?}\n",
            self.start.elapsed()
        );
        let resident = |bytes: &[u64]| bytes.iter().map(|bytes| bytes >> 20).collect::<Vec<_>>();
        _ = writeln!(
            text,
            "resident MB before {:?}, at most {:?}",
            resident(&self.resident_before),
            resident(&self.resident_most)
        );
        let now_ms = SystemClock.wall().0;
        let sent = format!("sent {} {now_ms}", now_ms - LATELY_MS);
        let recent = self.attackers.ask(&sent);
        let mut classes: Vec<&str> = recent
            .iter()
            .filter_map(|line| line.split(' ').nth(2))
            .collect();
        classes.sort_unstable();
        classes.dedup();
        let skipped = recent.len().saturating_sub(SHOWN);
        _ = writeln!(
            text,
            "sent in the seconds before ({skipped} lines left out), newest last:\n{}",
            recent[skipped..].join("\n")
        );
        _ = writeln!(text, "classes at work: {}", classes.join(","));
        _ = writeln!(
            text,
            "again: QUORATE_HOSTILE_SEED={seed} QUORATE_HOSTILE_ONLY={} .ci/run hostile",
            classes.join(",")
        );
        text
    }
}

/// The process of the attackers.
struct Attackers {
    child: Child,
    orders: ChildStdin,
    replies: BufReader<ChildStdout>,
}

impl Attackers {
    fn start(options: &Options, node: &Node) -> Self {
        let resp: std::net::SocketAddr = node.resp.parse().unwrap();
        let orders = Orders {
            resp,
            http: node.http.parse().unwrap(),
            // `quorate dev` uses this port.
            quic: (resp.ip(), resp.port() + 100).into(),
            seed: options.seed,
            only: options.only.clone(),
        };
        let mut child = Command::new("nice")
            .args(["-n", "10"])
            .arg(std::env::current_exe().unwrap())
            .args(["--ignored", "--nocapture", "--exact"])
            .arg("tests::hostile_clients_stop_no_node_and_no_canary_notices_them")
            .env(attack::VARIABLE, serde_json::to_string(&orders).unwrap())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        Self {
            orders: child.stdin.take().unwrap(),
            replies: BufReader::new(child.stdout.take().unwrap()),
            child,
        }
    }

    /// The lines of a reply.
    fn ask(&mut self, what: &str) -> Vec<String> {
        if writeln!(self.orders, "{what}").is_err() {
            return vec!["the attackers are gone".to_owned()];
        }
        let lines = self.replies.by_ref().lines().map_while(Result::ok);
        let ours = lines.filter_map(|line| line.strip_prefix(PREFIX).map(str::to_owned));
        ours.take_while(|line| line != ".").collect()
    }

    fn count(&mut self) -> Sent {
        let lines = self.ask("count");
        serde_json::from_str(&lines.concat()).unwrap()
    }
}

impl Drop for Attackers {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

/// The resident memory of a node. `None`: it is dead.
fn resident_bytes(node: &Node) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid)).ok()?;
    // A zombie process has no such line.
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    let kilobytes: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kilobytes << 10)
}

const WARM_UP: Duration = Duration::from_secs(1);
const QUIET: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(100);
const ROW: Duration = Duration::from_secs(60);
const DELAYS: Duration = Duration::from_secs(1);
/// A longer wait is a freeze, not counting the time in which the node had no processor.
const FREEZE: Duration = Duration::from_secs(1);
/// A longer wait is always a freeze.
const FREEZE_STARVED: Duration = Duration::from_secs(5);
/// Both canaries and the scheduler metric report the same freeze within this time.
const SAME_FREEZE: Duration = Duration::from_secs(3);
/// The run ends after this many.
const FREEZES_MAX: usize = 10;
const LATE_SHOWN_MAX: usize = 10;
const LATELY_MS: u64 = 8_000;
/// Unoptimised, a node's own code is ten times slower: 64 to 137 ms were measured while compilers ran on the
/// machine.
fn p99_ms() -> u64 {
    if is_optimised() { 50 } else { 100 }
}

/// Whether the program under test is optimised. A program that cargo did not build is assumed to be.
pub(crate) fn is_optimised() -> bool {
    !cfg!(debug_assertions) || std::env::var_os(OTHER).is_some()
}

const ERRORS_ONE_IN: u64 = 1_000;
const SHOWN: usize = 200;
/// How much memory a node may use beyond what it has when idle: 24 keys with values of the maximum size (16 MiB),
/// 300 MiB of replies for clients that do not read, and as much for requests in flight, replaced values and memory
/// that the allocator has not returned yet.
const GROWTH_BYTES_MAX: u64 = 1 << 30;
