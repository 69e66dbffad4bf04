//! Measures how evenly partitions are placed, how many move when a node joins or leaves, and how long
//! placement takes, beside consistent hashing with 256 virtual nodes for each node.
//!
//! Run `cargo bench --bench placement`. An argument sets the number of partitions, 4096 by default.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Instant;

use quorate::model::{NodeId, NodeTag, PartitionId};
use quorate::ring::{Candidate, Partitions, Placement};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const HOMES: u8 = 3;
/// Placement depends on the names of the nodes, so one set of names is not representative.
const TRIALS: u32 = 8;
const VIRTUAL_NODES: u64 = 256;

fn main() -> anyhow::Result<()> {
    // Cargo adds `--bench`.
    let count = std::env::args().skip(1).find(|arg| !arg.starts_with("--"));
    let partitions = Partitions::new(count.map_or(Ok(4_096), |count| count.parse())?)?;
    let mut out = io::stdout().lock();
    writeln!(out, "{} partitions, n = {HOMES}", partitions.count())?;
    writeln!(
        out,
        "fullest: load of the fullest node / its share; join, leave: homes moved / least possible;"
    )?;
    writeln!(
        out,
        "each as best-worst of {TRIALS} sets of names; ms: the slowest placement; hashing: consistent hashing"
    )?;
    for is_mixed in [false, true] {
        let kind = match is_mixed {
            false => "equal members",
            true => "members in 5 zones, with weights 1 to 3",
        };
        writeln!(out, "\n{kind}")?;
        writeln!(
            out,
            "{:>7} {:>12} {:>12} {:>12} {:>6} {:>15} {:>12}",
            "members", "fullest", "join", "leave", "ms", "hashing:fullest", "join"
        )?;
        for members in [3, 5, 10, 30, 50, 99, 100, 101, 200, 300, 1_000] {
            let rows = (0..TRIALS).map(|trial| measure((members, is_mixed), trial, partitions));
            let rows: Vec<Row> = rows.collect::<anyhow::Result<_>>()?;
            let range = |value: fn(&Row) -> f64| {
                let worst = rows.iter().map(value).fold(f64::MIN, f64::max);
                let best = rows.iter().map(value).fold(f64::MAX, f64::min);
                format!("{best:.3}-{worst:.3}")
            };
            let millis = rows.iter().map(|row| row.millis).fold(0.0, f64::max);
            writeln!(
                out,
                "{members:>7} {:>12} {:>12} {:>12} {millis:>6.1} {:>15} {:>12}",
                range(|row| row.fullest),
                range(|row| row.join),
                range(|row| row.leave),
                range(|row| row.hashing.0),
                range(|row| row.hashing.1),
            )?;
        }
    }
    Ok(())
}

struct Row {
    fullest: f64,
    join: f64,
    leave: f64,
    millis: f64,
    /// The fullest node and the homes moved by a join with consistent hashing.
    hashing: (f64, f64),
}

fn measure(
    (count, is_mixed): (usize, bool),
    trial: u32,
    partitions: Partitions,
) -> anyhow::Result<Row> {
    const ZONES: [&str; 5] = ["a", "b", "c", "d", "e"];
    const WEIGHTS: [u32; 3] = [1, 2, 3];
    let member = |number: usize| {
        let tag = format!("node-{trial}-{number}").parse::<NodeId>()?.tag();
        Ok(Candidate {
            tag,
            place: tag,
            weight: if is_mixed { WEIGHTS[number % 3] } else { 1 },
            zone: if is_mixed { ZONES[number % 5] } else { "" },
        })
    };
    let members: Vec<_> = (0..=count).map(member).collect::<anyhow::Result<_>>()?;
    #[expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
    let start = Instant::now();
    let placement = Placement::new(&members[..count], HOMES, partitions);
    let millis = start.elapsed().as_secs_f64() * 1_000.0;
    let few = homes(&placement, partitions);
    let more = homes(&Placement::new(&members, HOMES, partitions), partitions);
    let (few_hashed, more_hashed) = (
        consistent_hashing(&members[..count], partitions),
        consistent_hashing(&members, partitions),
    );
    let new = members[count].tag;
    // Not the one that has joined: that would only undo the join. Each trial takes another one, as far as there are any.
    let mut rest = members.clone();
    let gone = rest.remove(usize::try_from(trial)? % count).tag;
    let after_leave = homes(&Placement::new(&rest, HOMES, partitions), partitions);
    Ok(Row {
        fullest: fullest(&few, &members[..count]),
        join: moved(&few, &more, new),
        leave: moved(&more, &after_leave, gone),
        millis,
        hashing: (
            fullest(&few_hashed, &members[..count]),
            moved(&few_hashed, &more_hashed, new),
        ),
    })
}

type Homes = Vec<Vec<NodeTag>>;

fn homes(placement: &Placement, partitions: Partitions) -> Homes {
    let homes = |partition: PartitionId| placement.homes(partition).to_vec();
    partitions.all().map(homes).collect()
}

/// The first distinct nodes on a ring of hashes, in distinct zones while there are any.
fn consistent_hashing(members: &[Candidate<'_>], partitions: Partitions) -> Homes {
    let mut ring = BTreeMap::new();
    for member in members {
        for number in 0..VIRTUAL_NODES * u64::from(member.weight) {
            let point = xxh3_64_with_seed(&number.to_le_bytes(), member.tag.0);
            ring.insert(point, member);
        }
    }
    let zones = members.iter().map(|member| member.zone);
    let zones = zones.collect::<std::collections::BTreeSet<_>>().len();
    let homes = |partition: PartitionId| {
        let point = xxh3_64_with_seed(&partition.0.to_le_bytes(), 1);
        let mut homes: Vec<&Candidate<'_>> = Vec::new();
        for (_, member) in ring.range(point..).chain(ring.range(..point)) {
            let is_zone_taken =
                homes.len() < zones && homes.iter().any(|home| home.zone == member.zone);
            if !is_zone_taken && !homes.iter().any(|home| home.tag == member.tag) {
                homes.push(member);
            }
            if homes.len() == usize::from(HOMES).min(members.len()) {
                break;
            }
        }
        homes.iter().map(|home| home.tag).collect()
    };
    partitions.all().map(homes).collect()
}

/// The load of the fullest node relative to its share.
fn fullest(homes: &Homes, members: &[Candidate<'_>]) -> f64 {
    let slots: usize = homes.iter().map(Vec::len).sum();
    let weights: u32 = members.iter().map(|member| member.weight).sum();
    let mut held = BTreeMap::<NodeTag, usize>::new();
    for home in homes.iter().flatten() {
        *held.entry(*home).or_default() += 1;
    }
    let fullness = |member: &Candidate<'_>| {
        let share = slots as f64 * f64::from(member.weight) / f64::from(weights);
        held.get(&member.tag).copied().unwrap_or(0) as f64 / share
    };
    members.iter().map(fullness).fold(0.0, f64::max)
}

/// The homes that a partition has after the change and did not have before, over all partitions, relative to the least:
/// those that the joining node gets, or that the leaving node had.
fn moved(before: &Homes, after: &Homes, changed: NodeTag) -> f64 {
    let is_new = |(had, has): (&Vec<NodeTag>, &Vec<NodeTag>)| {
        has.iter().filter(|home| !had.contains(home)).count()
    };
    let moved: usize = before.iter().zip(after).map(is_new).sum();
    let least = before.iter().chain(after).flatten();
    moved as f64 / least.filter(|home| **home == changed).count().max(1) as f64
}
