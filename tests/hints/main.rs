//! Hints on a real disk, stored by a process that is killed at a random moment.
//!
//! `QUORATE_TEST_SCALE=25 cargo test --test hints` runs more rounds.

#![cfg(test)]

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::app::{Doors, Memory, Node, assemble};
use quorate::cluster::membership::{MemoryBoard, MemoryDirectory};
use quorate::config::{Settings, Sources};
use quorate::env::{Env, RealDisk, SeededRng, SystemClock, Tasks};
use quorate::model::{HlcTime, NodeTag, Record, Version};
use quorate::net::MemoryNetwork;
use quorate::node::replica::Written;
use quorate::node::state::handoff::{Handoff, HintReply, MissedRef, NewHint};
use quorate::ring::{Partitions, RingParams, View};
use tokio::sync::watch;
use tokio::time::sleep;

/// A single node with its hints in `dir`. `None` while the directory is locked.
fn open(dir: &Path) -> Option<Node> {
    let named = [
        "node=writer",
        "cluster=kill",
        "partitions=1",
        "n=1",
        "r=1",
        "w=1",
        "hint_sync=always",
        "ca_file=none",
        "cert_file=none",
        "key_file=none",
    ];
    let sources = Sources {
        set: named.map(str::to_owned).to_vec(),
        ..Sources::default()
    };
    let settings = Settings::load(&sources).unwrap().settings;
    let params = RingParams {
        cluster: settings.cluster.clone(),
        partitions: Partitions::new(settings.partitions).unwrap(),
        n: 1,
    };
    let view = watch::Sender::new(Arc::new(View::new(params, Vec::new())));
    let tasks = Tasks::new();
    let network = MemoryNetwork::new(tasks.clone(), Duration::ZERO);
    let doors = Doors {
        env: Env {
            clock: Arc::new(SystemClock),
            rng: SeededRng::from_seed(1),
            tasks,
            disk: Arc::new(RealDisk::open(dir).unwrap()),
        },
        transport: Arc::new(network.transport(settings.node.tag())),
        directory: Arc::new(MemoryDirectory::new(
            settings.node.clone(),
            1,
            view,
            MemoryBoard::default(),
        )),
        certificate_until: watch::Sender::new(None).subscribe(),
        memory_limit: Arc::default(),
        memory: Memory::Complete,
    };
    // The previous process is dead, but its lock may exist for a moment longer.
    assemble(&settings, doors).ok()
}

fn key(number: u64) -> Vec<u8> {
    format!("key-{number:08}").into_bytes()
}

/// Stores hints until it is killed, and prints which ones were acknowledged. First it prints the hints that it
/// found from the previous round.
#[tokio::test]
async fn child() {
    let Some((round, dir)) = std::env::var("QUORATE_KILL_CHILD").ok().and_then(|text| {
        let (round, dir) = text.split_once(' ')?;
        Some((round.parse::<u64>().ok()?, dir.to_owned()))
    }) else {
        return;
    };
    let mut out = std::io::stdout().lock();
    let node = loop {
        match open(Path::new(&dir)) {
            Some(node) => break node,
            None => sleep(Duration::from_millis(5)).await,
        }
    };
    let handoff = &node.status.handoff;
    let before = NodeTag(round.saturating_sub(1));
    let found = handoff.numbers(before);
    let damaged = handoff.journal_health().damaged;
    writeln!(out, "\nfound {damaged} {found:?}").unwrap();
    // The hints of the previous round are no longer needed.
    handoff.drop_all(before);
    let rng = SeededRng::from_seed(round);
    let mut next = 0;
    loop {
        let count = 1 + rng.next_u64() % 20;
        let version = Version {
            hlc: HlcTime::default(),
            node: NodeTag(1),
        };
        let length = usize::try_from(rng.next_u64() % 600).unwrap();
        let record = Record::value(version, None, Bytes::from(vec![7; length]));
        let keys: Vec<_> = (next..next + count).map(key).collect();
        let hints: Vec<_> = keys
            .iter()
            .map(|key| NewHint {
                home: NodeTag(round),
                key,
                missed: MissedRef::Write((&record).into()),
            })
            .collect();
        for reply in handoff.keep(&hints).await {
            std::assert_matches!(reply, HintReply::Written(Written::Applied(_)));
        }
        next += count;
        writeln!(out, "\nkept {next}").unwrap();
        out.flush().unwrap();
    }
}

/// The numbers of the hints for a home.
trait Numbers {
    fn numbers(&self, home: NodeTag) -> Vec<u64>;
}

impl Numbers for Handoff {
    fn numbers(&self, home: NodeTag) -> Vec<u64> {
        let count = self
            .summaries()
            .get(&home)
            .map_or_default(|hints| hints.count);
        // Numbers have no gaps. The margin covers a batch that was not stored completely.
        (0..count + 100)
            .filter(|&number| self.summary(&key(number)).is_some())
            .collect()
    }
}

/// Starts the writer of a round. Returns its further output, the number of damaged entries, and the hints that it
/// found from the previous round.
fn start(round: u64, dir: &Path) -> (Child, impl Iterator<Item = String>, u64, BTreeSet<u64>) {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["child", "--exact", "--nocapture", "--test-threads=1"])
        .env("QUORATE_KILL_CHILD", format!("{round} {}", dir.display()))
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let found = lines.find(|line| line.starts_with("found "));
    let found = found.expect("the journal opens");
    let mut words = found.split_ascii_whitespace().skip(1);
    let damaged = words.next().unwrap().parse().unwrap();
    let numbers = words
        .map(|word| word.trim_matches(['[', ']', ',']))
        .filter(|word| !word.is_empty())
        .map(|word| word.parse().unwrap());
    let numbers = numbers.collect();
    (child, lines, damaged, numbers)
}

#[test]
fn no_acknowledged_hint_is_lost_to_a_kill() {
    let rounds = support::scale::scaled(40);
    let dir = tempfile::tempdir().unwrap();
    let rng = SeededRng::from_seed(9);
    let (mut kept, mut all, mut torn) = (0, 0, 0);
    for round in 1..=rounds + 1 {
        let (mut child, mut lines, damaged, found) = start(round, dir.path());
        torn += damaged;
        let lost: Vec<u64> = (0..kept).filter(|number| !found.contains(number)).collect();
        assert!(lost.is_empty(), "round {round} lost {lost:?} of {kept}");
        // Wait until some batches have been acknowledged, and a random time longer.
        let (mut batches, wanted) = (0, 1 + rng.next_u64() % 12);
        kept = 0;
        let number = |line: &str| line.strip_prefix("kept ")?.parse().ok();
        while batches < wanted {
            let line = lines.next().expect("it writes until it is killed");
            if let Some(number) = number(&line) {
                kept = number;
                batches += 1;
            }
        }
        let spins = rng.next_u64() % 400_000;
        (0..spins).for_each(|spin| _ = std::hint::black_box(spin));
        child.kill().unwrap();
        // Hints that it reported before it was killed count as well.
        kept = lines
            .filter_map(|line| number(&line))
            .last()
            .unwrap_or(kept);
        child.wait().unwrap();
        all += kept;
    }
    println!("{rounds} rounds, {all} hints acknowledged, 0 lost; {torn} torn entries found");
}
