//! Checks whether the history of one key is consistent: linearizable, or as `quorum` guarantees.
//!
//! Every write has a unique value, so the zone test of Gibbons and Korach, *Testing Shared
//! Memories* (SIAM Journal on Computing, 1997), decides linearizability in O(n log n): the write of
//! a value and its reads form a cluster. If some operation of a cluster ends before another begins,
//! the register must hold the value for all the time between them, the forward zone. Otherwise it must
//! hold it at some moment within the backward zone. A history is linearizable if and only if no read ends
//! before its write begins, no two forward zones overlap, and no backward zone lies within a forward one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// One operation of one client. Times are in any unit; `end < call` never holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    pub client: u32,
    pub call: u64,
    /// [`NEVER`] if there was no reply.
    pub end: u64,
    pub kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An acknowledged write of this value.
    Write(u64),
    /// A write that was not acknowledged: it took effect at some time after its call, or never.
    MaybeWrite(u64),
    /// A read that returned this value; [`ABSENT`] if the key did not exist.
    Read(u64),
}

/// The initial state of every key.
pub const ABSENT: u64 = 0;
pub const NEVER: u64 = u64::MAX;

/// Why a history is not consistent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub why: &'static str,
    /// The values concerned.
    pub values: Vec<u64>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (values {:?})", self.why, self.values)
    }
}

/// The write of a value and its reads.
#[derive(Debug, Clone, Copy)]
struct Cluster {
    value: u64,
    write_call: u64,
    is_written: bool,
    is_read: bool,
    /// The write may never have taken effect.
    is_optional: bool,
    first_end: u64,
    last_call: u64,
    first_read_end: u64,
}

impl Cluster {
    const fn new(value: u64) -> Self {
        Self {
            value,
            write_call: 0,
            is_written: value == ABSENT,
            is_read: false,
            is_optional: false,
            first_end: if value == ABSENT { 0 } else { NEVER },
            last_call: 0,
            first_read_end: NEVER,
        }
    }

    fn add(&mut self, operation: &Operation) {
        self.last_call = self.last_call.max(operation.call);
        match operation.kind {
            Kind::Write(_) => {
                (self.is_written, self.write_call) = (true, operation.call);
                self.first_end = self.first_end.min(operation.end);
            }
            Kind::MaybeWrite(_) => {
                (self.is_written, self.write_call) = (true, operation.call);
                self.is_optional = true;
            }
            Kind::Read(_) => {
                self.is_read = true;
                self.first_end = self.first_end.min(operation.end);
                self.first_read_end = self.first_read_end.min(operation.end);
            }
        }
    }

    const fn is_forward(&self) -> bool {
        self.first_end < self.last_call
    }
}

/// Whether the history is linearizable: each operation can have taken effect at one moment between its call
/// and its end.
pub fn check_linearizable(operations: &[Operation]) -> Result<(), Violation> {
    let clusters = clusters(operations)?;
    let (mut forward, backward): (Vec<Cluster>, Vec<Cluster>) =
        clusters.into_iter().partition(Cluster::is_forward);
    forward.sort_unstable_by_key(|cluster| (cluster.first_end, cluster.last_call));
    for pair in forward.windows(2) {
        // Zones are sorted by their beginnings: if any two overlap, two neighbours do.
        if pair[1].first_end < pair[0].last_call {
            return Err(Violation {
                why: "the key must have held both values at the same time",
                values: vec![pair[0].value, pair[1].value],
            });
        }
    }
    for cluster in backward {
        let (from, to) = (cluster.last_call, cluster.first_end);
        let before = forward.partition_point(|zone| zone.first_end < from);
        if let Some(zone) = before.checked_sub(1).map(|index| forward[index])
            && to < zone.last_call
        {
            return Err(Violation {
                why: "the key must have held the first value during the whole time in which it can \
                      have held the second",
                values: vec![zone.value, cluster.value],
            });
        }
    }
    Ok(())
}

fn clusters(operations: &[Operation]) -> Result<Vec<Cluster>, Violation> {
    let mut clusters = BTreeMap::from([(ABSENT, Cluster::new(ABSENT))]);
    for operation in operations {
        let (Kind::Write(value) | Kind::MaybeWrite(value) | Kind::Read(value)) = operation.kind;
        let cluster = clusters.entry(value).or_insert_with(|| Cluster::new(value));
        cluster.add(operation);
    }
    let mut kept = Vec::new();
    for (value, cluster) in clusters {
        let values = vec![value];
        if !cluster.is_written {
            let why = "a value was read that nobody wrote";
            return Err(Violation { why, values });
        }
        if cluster.is_read && cluster.first_read_end < cluster.write_call {
            let why = "a value was read before it was written";
            return Err(Violation { why, values });
        }
        if cluster.is_read || !(cluster.is_optional || value == ABSENT) {
            kept.push(cluster);
        }
    }
    Ok(kept)
}

/// Whether the reads satisfy the guarantees of `quorum`: each returned the last write acknowledged before it
/// or a later one, and no client's reads went back in time.
pub fn check_regular(operations: &[Operation]) -> Result<(), Violation> {
    let writes = writes(operations);
    // For each end of an acknowledged write: the latest call among the writes that had ended by then.
    let mut ended: Vec<(u64, u64, u64)> = Vec::new();
    for (value, (call, end)) in &writes {
        if *end != NEVER {
            ended.push((*end, *call, *value));
        }
    }
    ended.sort_unstable();
    let mut latest: Vec<(u64, u64, u64)> = Vec::new();
    for (end, call, value) in ended {
        let newest = latest
            .last()
            .map_or((0, ABSENT), |&(_, call, value)| (call, value));
        let (call, value) = newest.max((call, value));
        latest.push((end, call, value));
    }
    let mut seen: BTreeMap<u32, (u64, u64)> = BTreeMap::new();
    let mut in_order: Vec<&Operation> = operations.iter().collect();
    in_order.sort_by_key(|operation| operation.call);
    for operation in in_order {
        let Kind::Read(value) = operation.kind else {
            continue;
        };
        let Some(&(_, returned_end)) = writes.get(&value) else {
            let why = "a value was read that nobody wrote";
            return Err(Violation {
                why,
                values: vec![value],
            });
        };
        let before = latest.partition_point(|(end, ..)| *end < operation.call);
        if let Some(&(_, call, newer)) = before.checked_sub(1).map(|index| &latest[index])
            && returned_end < call
        {
            return Err(Violation {
                why: "a read returned the first value, although the newer second one had been \
                      acknowledged before the read began",
                values: vec![value, newer],
            });
        }
        let (call, _) = writes[&value];
        let last = seen.entry(operation.client).or_insert((0, ABSENT));
        if returned_end < last.0 {
            return Err(Violation {
                why: "one client read the second value and then the first, older one",
                values: vec![value, last.1],
            });
        }
        *last = (*last).max((call, value));
    }
    Ok(())
}

/// The number of reads, and how many of them returned a value that had provably been replaced before
/// they began. At level `one` that is no violation, but it is reported.
pub fn stale_reads(operations: &[Operation]) -> (u64, u64) {
    let writes = writes(operations);
    let acknowledged = |(&value, &(call, end)): (&u64, &(u64, u64))| {
        (end != NEVER && value != ABSENT).then_some((end, call))
    };
    let mut ended: Vec<(u64, u64)> = writes.iter().filter_map(acknowledged).collect();
    ended.sort_unstable();
    // The latest call among the writes that had ended by then.
    let mut latest = 0;
    for (_, call) in &mut ended {
        latest = latest.max(*call);
        *call = latest;
    }
    let (mut reads, mut stale) = (0, 0);
    for operation in operations {
        let Kind::Read(value) = operation.kind else {
            continue;
        };
        reads += 1;
        let before = ended.partition_point(|(end, _)| *end < operation.call);
        let newest = before.checked_sub(1).map_or_default(|index| ended[index].1);
        stale += u64::from(writes.get(&value).is_some_and(|(_, end)| *end < newest));
    }
    (reads, stale)
}

/// The call and the end of each value's write.
fn writes(operations: &[Operation]) -> BTreeMap<u64, (u64, u64)> {
    let mut writes = BTreeMap::from([(ABSENT, (0, 0))]);
    for operation in operations {
        match operation.kind {
            Kind::Write(value) => {
                writes.insert(value, (operation.call, operation.end));
            }
            Kind::MaybeWrite(value) => {
                writes.insert(value, (operation.call, NEVER));
            }
            Kind::Read(_) => {}
        }
    }
    writes
}

/// Whether some order of the operations explains what each has seen. This is the definition of linearizability,
/// checked by exhaustive search. It verifies the zone tests on short histories. Each operation has a call and an
/// end. One without a reply takes effect at any time after its call, or never. `step` returns the value after an
/// operation, or `None` if what the operation saw contradicts the value before it.
pub fn has_an_order(times: &[(u64, u64)], step: impl Fn(u64, usize) -> Option<u64>) -> bool {
    let (mut open, mut tried) = (vec![(0_u32, ABSENT)], BTreeSet::new());
    while let Some((done, held)) = open.pop() {
        if !tried.insert((done, held)) {
            continue;
        }
        let left = || (0..times.len()).filter(|index| done >> index & 1 == 0);
        let first_end = left().map(|index| times[index].1).min().unwrap_or(NEVER);
        if first_end == NEVER {
            return true;
        }
        let next = left().filter(|&index| times[index].0 < first_end);
        open.extend(next.filter_map(|index| Some((done | 1 << index, step(held, index)?))));
    }
    false
}
