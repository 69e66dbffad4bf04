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
pub(crate) struct Operation {
    pub(crate) client: u32,
    pub(crate) call: u64,
    /// [`NEVER`] if there was no reply.
    pub(crate) end: u64,
    pub(crate) kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An acknowledged write of this value.
    Write(u64),
    /// A write that was not acknowledged: it took effect at some time after its call, or never.
    MaybeWrite(u64),
    /// A read that returned this value; [`ABSENT`] if the key did not exist.
    Read(u64),
}

/// The initial state of every key.
pub(crate) const ABSENT: u64 = 0;
pub(crate) const NEVER: u64 = u64::MAX;

/// Why a history is not consistent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) why: &'static str,
    /// The values concerned.
    pub(crate) values: Vec<u64>,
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
pub(crate) fn check_linearizable(operations: &[Operation]) -> Result<(), Violation> {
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
pub(crate) fn check_regular(operations: &[Operation]) -> Result<(), Violation> {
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
pub(crate) fn stale_reads(operations: &[Operation]) -> (u64, u64) {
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
        let newest = before.checked_sub(1).map_or(0, |index| ended[index].1);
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
pub(crate) fn has_an_order(times: &[(u64, u64)], step: impl Fn(u64, usize) -> Option<u64>) -> bool {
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

#[cfg(test)]
mod tests {
    use quorate::env::SeededRng;

    use super::*;

    fn op(client: u32, call: u64, end: u64, kind: Kind) -> Operation {
        Operation {
            client,
            call,
            end,
            kind,
        }
    }

    use Kind::{MaybeWrite, Read, Write};

    #[test]
    fn reads_beside_a_write_may_see_either_value() {
        let history = [
            op(1, 10, 20, Write(1)),
            op(2, 30, 60, Write(2)),
            op(3, 35, 40, Read(1)),
            op(3, 45, 50, Read(2)),
        ];
        assert_eq!(check_linearizable(&history), Ok(()));
    }

    #[test]
    fn a_new_value_does_not_give_way_to_the_old_one() {
        let history = [
            op(1, 10, 20, Write(1)),
            op(2, 30, 60, Write(2)),
            op(3, 35, 40, Read(2)),
            op(4, 45, 50, Read(1)),
        ];
        assert!(check_linearizable(&history).is_err());
        // It satisfies `quorum`, though: the write had not ended, and each client saw only one value.
        assert_eq!(check_regular(&history), Ok(()));
    }

    #[test]
    fn stale_reads_and_lost_writes_are_seen() {
        let stale = [
            op(1, 10, 20, Write(1)),
            op(1, 30, 40, Write(2)),
            op(2, 50, 60, Read(1)),
        ];
        assert!(check_linearizable(&stale).is_err());
        assert!(check_regular(&stale).is_err());
        assert_eq!(stale_reads(&stale), (1, 1));
        let lost = [op(1, 10, 20, Write(1)), op(2, 30, 40, Read(ABSENT))];
        assert!(check_linearizable(&lost).is_err());
        assert!(check_regular(&lost).is_err());
    }

    #[test]
    fn an_unanswered_write_takes_effect_late_or_never() {
        let never = [op(1, 10, NEVER, MaybeWrite(1)), op(2, 20, 30, Read(ABSENT))];
        assert_eq!(check_linearizable(&never), Ok(()));
        let late = [
            op(1, 10, NEVER, MaybeWrite(1)),
            op(2, 20, 30, Read(ABSENT)),
            op(2, 40, 50, Read(1)),
        ];
        assert_eq!(check_linearizable(&late), Ok(()));
        let back = [
            op(1, 10, NEVER, MaybeWrite(1)),
            op(2, 20, 30, Read(1)),
            op(2, 40, 50, Read(ABSENT)),
        ];
        assert!(check_linearizable(&back).is_err());
    }

    #[test]
    fn values_that_were_never_written_are_found() {
        assert!(check_linearizable(&[op(1, 10, 20, Read(7))]).is_err());
        let early = [op(1, 10, 20, Read(7)), op(2, 30, 40, Write(7))];
        assert!(check_linearizable(&early).is_err());
    }

    fn search_finds_an_order(history: &[Operation]) -> bool {
        let step = |held, index: usize| match history[index].kind {
            Write(value) | MaybeWrite(value) => Some(value),
            Read(value) => (value == held).then_some(held),
        };
        let times = history
            .iter()
            .map(|operation| (operation.call, operation.end));
        has_an_order(&times.collect::<Vec<_>>(), step)
    }

    /// A history of an atomic register, in which some reads may have been falsified.
    fn random_history(rng: &SeededRng) -> Vec<Operation> {
        let below = |bound: u64| rng.next_u64() % bound;
        let count = 2 + below(10);
        let mut operations: Vec<(u64, Operation)> = (1..=count)
            .map(|number| {
                // The last digits make all moments distinct, so that the order of two is always defined.
                let moment = |at: u64, digit: u64| at * 100 + 3 * number + digit;
                let at = 300 + below(count * 100);
                let call = moment(at - 1 - below(200), 0);
                let end = moment(at + 1 + below(200), 2);
                let kind = match below(8) {
                    0..3 => Write(number),
                    3 => MaybeWrite(number),
                    _ => Read(ABSENT),
                };
                let end = if matches!(kind, MaybeWrite(_)) {
                    NEVER
                } else {
                    end
                };
                (moment(at, 1), op(0, call, end, kind))
            })
            .collect();
        operations.sort_by_key(|(at, _)| *at);
        let (mut held, mut values) = (ABSENT, vec![ABSENT]);
        for (_, operation) in &mut operations {
            match &mut operation.kind {
                Write(value) => held = *value,
                // Half of them never take effect.
                MaybeWrite(value) if value.is_multiple_of(2) => held = *value,
                MaybeWrite(_) => {}
                Read(value) => *value = held,
            }
            values.push(held);
        }
        for (_, operation) in &mut operations {
            if let Read(value) = &mut operation.kind
                && below(3) == 0
            {
                *value = values[usize::try_from(below(values.len() as u64)).unwrap()];
            }
        }
        operations
            .into_iter()
            .map(|(_, operation)| operation)
            .collect()
    }

    #[test]
    #[ignore = "slow: many operations"]
    fn the_zone_test_agrees_with_a_search_over_all_orders() {
        let histories = std::env::var("QUORATE_CHECKER_HISTORIES").ok();
        let histories: u64 = histories.map_or(200_000, |text| text.parse().unwrap());
        let rng = SeededRng::from_seed(7);
        let mut linearizable = 0;
        for _ in 0..histories {
            let history = random_history(&rng);
            let zones = check_linearizable(&history);
            assert_eq!(
                zones.is_ok(),
                search_finds_an_order(&history),
                "{history:#?}"
            );
            linearizable += u64::from(zones.is_ok());
        }
        println!("{histories} histories, {linearizable} of them linearizable");
        assert!((histories / 5..histories * 4 / 5).contains(&linearizable));
    }

    #[test]
    #[ignore = "slow: many operations"]
    fn a_million_operations_are_checked_quickly() {
        let operations: Vec<Operation> = (0..1_000_000u64)
            .map(|number| {
                let value = number / 2 + 1;
                let kind = if number.is_multiple_of(2) {
                    Write(value)
                } else {
                    Read(value)
                };
                op(0, 10 * number + 1, 10 * number + 9, kind)
            })
            .collect();
        assert_eq!(check_linearizable(&operations), Ok(()));
    }
}
