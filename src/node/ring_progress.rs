//! How far a change of the ring is, and what one would move.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::copy_sizes::CopySizes;
use super::membership::Load;
use super::ring_error::{RingRequestError, parse_name};
use crate::model::{NodeId, NodeTag, PartitionId, lock};
use crate::ring::{Member, MemberState, Phase, Role, View};

/// A change of the ring that is in progress. Field names are part of the JSON output: do not change them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingChange {
    /// `join`, `leave`, `replace` for both, or `share` if nodes get another weight or zone.
    pub kind: String,
    /// The nodes that come or go.
    pub nodes: Vec<String>,
    /// `copying` while the next home nodes copy their data, then `switching`.
    pub phase: String,
    /// The bytes of records that were copied so far, about.
    pub moved_bytes: u64,
    /// How many there are to copy.
    pub total_bytes: u64,
    /// The time until all are copied, in seconds; `null` if it is not known yet.
    pub eta_s: Option<u64>,
    /// The bytes copied in a second, on average; `null` if it is not known yet, or all are copied.
    #[serde(default)]
    pub bytes_per_s: Option<u64>,
}

/// The data of the ring, as its nodes have published it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stored {
    /// The bytes of the records in some complete copies of partitions.
    pub bytes: u64,
    /// How many copies these are.
    pub copies: u64,
    /// Copies of partitions that a change of the ring needs, and that are not complete yet.
    pub missing: u64,
}

impl Stored {
    /// Sums up what the members have published. Bytes and copies come from the same moment of each, so it does not matter
    /// whether it has deleted its former partitions yet, or how old its load is.
    #[must_use]
    pub fn of<'a>(view: &View, load: impl Fn(&Member) -> Option<&'a Load>) -> Self {
        let mut stored = Self::default();
        for member in view.members() {
            let Some(load) = load(member) else {
                continue;
            };
            // After a restart, new writes fill partitions that are not complete.
            if !load.is_syncing {
                let homes = view.homes_held(member.tag) as u64;
                stored.bytes += load.bytes;
                stored.copies += load.partitions.map_or(homes, u64::from);
            }
            // Until it has published its progress in this ring, it has copied nothing.
            stored.missing += match load.ring == view.version() || view.phase() == Phase::Switching
            {
                true => load.missing,
                false => view.new_copies_by(member.tag),
            };
        }
        stored
    }

    /// The bytes of one copy of one partition, on average.
    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    fn bytes_per_copy(&self) -> f64 {
        self.bytes as f64 / self.copies.max(1) as f64
    }
}

/// Estimates how long a change still takes.
#[derive(Debug, Default)]
pub struct ChangeTimer(Mutex<Option<Begun>>);

#[derive(Debug, Clone, Copy)]
struct Begun {
    version: u64,
    at: Instant,
    missing: u64,
    /// How many copies are missing now, and since when.
    last: (u64, Instant),
}

impl ChangeTimer {
    /// Notes how many copies are missing in this version of the ring. Returns the time until there are none.
    pub fn note(&self, version: u64, missing: u64, now: Instant) -> Option<Duration> {
        let mut begun = lock(&self.0);
        let same = begun.filter(|begun| begun.version == version && begun.missing >= missing);
        let begun = begun.insert(same.unwrap_or(Begun {
            version,
            at: now,
            missing,
            last: (missing, now),
        }));
        if begun.last.0 != missing {
            begun.last = (missing, now);
        }
        let done = begun.missing - missing;
        let took = now.saturating_duration_since(begun.at).as_micros();
        let left = took * u128::from(missing) / u128::from(done).max(1);
        let left = Duration::from_micros(u64::try_from(left).unwrap_or(u64::MAX));
        (done > 0 || missing == 0).then_some(left)
    }

    /// Whether this version of the ring has lasted for a minute in which no partition was copied.
    #[must_use]
    pub fn has_stalled(&self, version: u64, now: Instant) -> bool {
        lock(&self.0)
            .is_some_and(|begun| begun.version == version && now >= begun.last.1 + STALLED_AFTER)
    }
}

/// When a node has last copied one of the partitions that it lacks.
#[derive(Debug, Default)]
pub struct SyncProgress(Mutex<Option<(usize, Instant)>>);

impl SyncProgress {
    /// Notes how many partitions are missing. Returns for how long it was as many.
    pub fn note(&self, missing: usize, now: Instant) -> Duration {
        let mut last = lock(&self.0);
        let (before, since) = *last.get_or_insert((missing, now));
        if before != missing {
            *last = Some((missing, now));
            return Duration::ZERO;
        }
        now.saturating_duration_since(since)
    }
}

impl RingChange {
    /// The change in a ring; `None` if it does not change. `left`: the time until all copies are made.
    #[must_use]
    pub fn of(view: &View, stored: Stored, left: Option<Duration>) -> Option<Self> {
        let in_state = |state| {
            let members = view.members().iter();
            let members = members.filter(move |member| member.state == state);
            members.map(|member| member.id.to_string())
        };
        let joining = in_state(MemberState::Joining).count();
        let leaving = in_state(MemberState::Leaving).count();
        let changed = view.members().iter().filter(|member| member.next.is_some());
        let changed = changed.map(|member| member.id.to_string());
        let phase = match view.phase() {
            Phase::Stable => return None,
            Phase::Copying => "copying",
            Phase::Switching => "switching",
        };
        let each = stored.bytes_per_copy() * copied_from(view);
        let copies = view.new_copies();
        Some(Self {
            kind: change_kind(joining, leaving).to_owned(),
            nodes: in_state(MemberState::Joining)
                .chain(in_state(MemberState::Leaving))
                .chain(changed)
                .collect(),
            phase: phase.to_owned(),
            moved_bytes: scaled(copies.saturating_sub(stored.missing), each),
            total_bytes: scaled(copies, each),
            eta_s: left.map(|left| left.as_secs()),
            bytes_per_s: left
                .filter(|left| !left.is_zero())
                .map(|left| scaled(stored.missing, each / left.as_secs_f64())),
        })
    }
}

/// The name of a change in which so many nodes join and leave.
pub(super) const fn change_kind(joining: usize, leaving: usize) -> &'static str {
    match (joining, leaving) {
        (0, 0) => "share",
        (_, 0) => "join",
        (0, _) => "leave",
        _ => "replace",
    }
}

/// The nodes from which a new home copies a partition. It is one if the home that it replaces is up. Otherwise it is all
/// homes that are up: see [`sync`](super::sync).
fn sources(view: &View, partition: PartitionId, next: NodeTag) -> Vec<NodeTag> {
    let is_up = |tag: &NodeTag| view.member(*tag).is_some_and(|member| member.reachable);
    if let Some(replaced) = view.replaced_by(partition, next).filter(is_up) {
        return vec![replaced];
    }
    let others = view.homes(partition).iter().copied();
    let others = others.filter(|home| is_up(home) && *home != next);
    others.collect()
}

/// How many nodes a new home copies a partition from, on average.
#[expect(clippy::cast_precision_loss, reason = "an estimate")]
fn copied_from(view: &View) -> f64 {
    let partitions = view.params().partitions.all();
    let counts = partitions.flat_map(|partition| {
        let next = view.others(partition).unwrap_or_default().iter();
        let new = next.filter(move |next| !view.homes(partition).contains(next));
        new.map(move |new| sources(view, partition, *new).len())
    });
    let (copies, sources) = counts.fold((0, 0), |(copies, all), of| (copies + 1, all + of));
    sources.max(1) as f64 / f64::from(copies.max(1))
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an estimate, and never negative"
)]
fn scaled(copies: u64, bytes_each: f64) -> u64 {
    (copies as f64 * bytes_each) as u64
}

const STALLED_AFTER: Duration = Duration::from_secs(60);

/// The most nodes that can join in one plan: placement takes longer the more there are.
pub const PLANNED_MAX: usize = 100;

/// What a change of the ring would move. Field names are part of the JSON output: do not change them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RingPlan {
    /// How many members there would be.
    pub members: usize,
    /// How much more than its share the fullest member holds now.
    pub balance_before: f64,
    /// The same after the change.
    pub balance_after: f64,
    /// The copies of partitions that are made.
    pub partitions: u64,
    /// Their bytes, about.
    pub bytes: u64,
    /// Which node copies from which.
    pub moves: Vec<PlannedMove>,
    /// About how many seconds it takes; `null` if that is not known.
    #[serde(default)]
    pub eta_s: Option<u64>,
}

/// What one node copies from another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMove {
    /// The node that has the data.
    pub from: String,
    /// The node that copies it.
    pub to: String,
    /// The number of partitions.
    pub partitions: u64,
    /// Their bytes, about.
    pub bytes: u64,
}

impl RingPlan {
    /// Adds the time that it takes if each node copies so many bytes in a second.
    #[must_use]
    pub fn at_pace(self, bytes_per_s: u64) -> Self {
        let mut received = BTreeMap::<&str, u64>::new();
        for moved in &self.moves {
            *received.entry(&moved.to).or_default() += moved.bytes;
        }
        let most = received.into_values().max().unwrap_or(0);
        Self {
            eta_s: Some(most.div_ceil(bytes_per_s.max(1))),
            ..self
        }
    }

    /// Plans that some nodes join and others leave.
    ///
    /// # Errors
    /// Says why this is not possible.
    pub fn new(
        view: &View,
        stored: Stored,
        sizes: &CopySizes,
        joining: &[String],
        leaving: &[String],
    ) -> Result<Self, RingRequestError> {
        if view.phase() != Phase::Stable {
            return Err(RingRequestError::Changing);
        }
        if joining.len() > PLANNED_MAX {
            return Err(RingRequestError::TooManyJoin(PLANNED_MAX));
        }
        let mut members = view.members().to_vec();
        for name in leaving {
            let member = members.iter_mut().find(|member| member.id.as_str() == name);
            let member = member.ok_or_else(|| RingRequestError::NoMember(name.clone()))?;
            member.state = MemberState::Leaving;
        }
        for name in joining {
            let id = parse_name(name)?;
            if members.iter().any(|member| member.id == id) {
                return Err(RingRequestError::IsMember(id));
            }
            members.push(newcomer(id));
        }
        let is_staying = |member: &&Member| member.state != MemberState::Leaving;
        let after: Vec<_> = members.iter().filter(is_staying).cloned().collect();
        if !after.iter().any(|member| member.role == Role::Member) {
            return Err(RingRequestError::NoneRemains);
        }
        let change = view.turn(view.version().wrapping_add(1), Phase::Copying, members);
        let bytes_of = sizes.of_each(view.params().partitions.count(), stored.bytes_per_copy());
        let (mut moves, mut copies) = (BTreeMap::<(NodeTag, NodeTag), (u64, f64)>::new(), 0);
        for partition in view.params().partitions.all() {
            let homes = change.homes(partition);
            let next = change.others(partition).unwrap_or_default();
            for &to in next.iter().filter(|next| !homes.contains(next)) {
                copies += 1;
                for from in sources(&change, partition, to) {
                    let moved = moves.entry((from, to)).or_default();
                    *moved = (moved.0 + 1, moved.1 + bytes_of(partition));
                }
            }
        }
        let name = |tag| {
            change
                .member(tag)
                .map_or_else(String::new, |m| m.id.to_string())
        };
        let up = |member: Member| Member {
            state: MemberState::Up,
            ..member
        };
        let after = after.into_iter().map(up).collect();
        let after = view.turn(view.version().wrapping_add(2), Phase::Stable, after);
        Ok(Self {
            members: after.members().len(),
            balance_before: view.balance(),
            balance_after: after.balance(),
            partitions: copies,
            bytes: moves.values().map(|(_, bytes)| scaled(1, *bytes)).sum(),
            eta_s: None,
            moves: moves
                .into_iter()
                .map(|((from, to), (partitions, bytes))| PlannedMove {
                    from: name(from),
                    to: name(to),
                    partitions,
                    bytes: scaled(1, bytes),
                })
                .collect(),
        })
    }
}

/// A node that could join, like the usual member: in no zone, with weight 1.
fn newcomer(id: NodeId) -> Member {
    Member {
        state: MemberState::Joining,
        ..Member::new(id)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::env::{Clock, SystemClock};
    use crate::ring::{Partitions, RingParams};

    fn ring(names: &[&str]) -> View {
        let member = |name: &&str| Member {
            state: MemberState::Up,
            ..newcomer(name.parse().unwrap())
        };
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(256).unwrap(),
            n: 3,
        };
        View::new(params, names.iter().map(member).collect())
    }

    #[test]
    fn a_plan_is_what_the_change_moves() {
        let ring = ring(&["a", "b", "c", "d"]);
        let stored = Stored {
            bytes: 3 * 256 * 1_000,
            copies: 3 * 256,
            missing: 0,
        };
        let plan = |joining: &[&str], leaving: &[&str]| {
            let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
            let (joining, leaving): (Vec<_>, Vec<_>) = (names(joining), names(leaving));
            RingPlan::new(&ring, stored, &CopySizes::default(), &joining, &leaving)
        };
        let joined = plan(&["e"], &[]).unwrap();
        assert_eq!(joined.members, 5);
        assert_eq!(joined.bytes, joined.partitions * 1_000);
        assert!(joined.moves.iter().all(|moved| moved.to == "e"));
        let sum: u64 = joined.moves.iter().map(|moved| moved.partitions).sum();
        assert!(
            sum == joined.partitions && (120..190).contains(&sum),
            "{sum}"
        );
        let left = plan(&[], &["a"]).unwrap();
        // Three nodes are left, and each of them holds everything.
        assert_eq!(
            left.partitions,
            ring.homes_held("a".parse::<NodeId>().unwrap().tag()) as u64
        );
        assert!(left.moves.iter().all(|moved| moved.from == "a"));
        // A dead node cannot be copied from: each partition comes from the two others that have it.
        let ring = ring.with_reachability(|id| id.as_str() != "a");
        let removed =
            RingPlan::new(&ring, stored, &CopySizes::default(), &[], &["a".to_owned()]).unwrap();
        assert_eq!(removed.partitions, left.partitions);
        assert_eq!(removed.bytes, left.bytes * 2);
        assert!(removed.moves.iter().all(|moved| moved.from != "a"));
        assert!(
            plan(&["a"], &[])
                .unwrap_err()
                .to_string()
                .contains("already")
        );
        assert!(
            plan(&[], &["x"])
                .unwrap_err()
                .to_string()
                .contains("no node `x`")
        );
        assert!(plan(&[], &["a", "b", "c", "d"]).is_err());
    }

    #[test]
    fn former_partitions_and_nodes_without_data_do_not_distort_a_plan() {
        let ring = ring(&["a", "b", "c", "d", "e"]);
        let load = |partitions: u32, bytes, is_syncing| Load {
            bytes,
            partitions: Some(partitions),
            is_syncing,
            ..Load::default()
        };
        // `a` and `b` have not deleted what they held before a join, `d` has restarted, and `e` has long been down.
        let (former, usual) = (load(256, 256_000, false), load(150, 150_000, false));
        let restarted = load(0, 7_000, true);
        let stored = Stored::of(&ring, |member| match member.id.as_str() {
            "a" | "b" => Some(&former),
            "c" => Some(&usual),
            "d" => Some(&restarted),
            _ => None,
        });
        let plan =
            RingPlan::new(&ring, stored, &CopySizes::default(), &["f".to_owned()], &[]).unwrap();
        assert_eq!(plan.bytes, plan.partitions * 1_000);
    }

    #[test]
    fn the_remaining_time_follows_from_what_is_done() {
        let (timer, at) = (ChangeTimer::default(), SystemClock.monotonic());
        let after = |seconds| at + Duration::from_secs(seconds);
        assert_eq!(timer.note(2, 100, at), None);
        assert_eq!(timer.note(2, 75, after(10)), Some(Duration::from_secs(30)));
        assert_eq!(timer.note(2, 0, after(30)), Some(Duration::ZERO));
        assert_eq!(timer.note(3, 50, after(40)), None, "another change");
    }

    #[test]
    fn the_rate_is_right_in_the_last_second() {
        let three = ring(&["a", "b", "c"]);
        let mut members = three.members().to_vec();
        members.push(newcomer("d".parse().unwrap()));
        let stored = Stored {
            bytes: 1_000,
            copies: 1,
            missing: 10,
        };
        let view = three.turn(2, Phase::Copying, members);
        let of = |left| RingChange::of(&view, stored, left).unwrap();
        let change = of(Some(Duration::from_millis(250)));
        assert_eq!(change.total_bytes - change.moved_bytes, 10_000);
        assert_eq!((change.eta_s, change.bytes_per_s), (Some(0), Some(40_000)));
        assert_eq!(of(None).bytes_per_s, None);
        assert_eq!(of(Some(Duration::ZERO)).bytes_per_s, None);
    }

    #[test]
    fn a_change_has_stalled_after_a_minute_without_a_copy() {
        let (timer, start) = (ChangeTimer::default(), SystemClock.monotonic());
        let later = start + STALLED_AFTER;
        timer.note(2, 100, start);
        timer.note(2, 100, later);
        assert!(timer.has_stalled(2, later));
        assert!(!timer.has_stalled(3, later), "the next phase has begun");
        timer.note(2, 99, later);
        assert!(!timer.has_stalled(2, later));
    }
}
