//! How far a change of the ring is.

use std::sync::Mutex;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::membership::Load;
use quorate_core::model::{NodeTag, PartitionId, lock};
use quorate_core::ring::{Member, MemberState, Phase, View, replaced_home};

/// A change of the ring that is in progress. Field names are part of the JSON output: do not change them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingChange {
    /// `join`, `leave`, `replace` for both, or `share` if nodes get another weight or zone.
    pub kind: String,
    /// The nodes that come or go.
    pub nodes: Vec<String>,
    /// What changes, in words.
    pub title: String,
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
    /// About how many hints must be delivered before the change can end.
    #[serde(default)]
    pub hints: u64,
    /// For a minute, no partition was copied and the hints have not become fewer.
    #[serde(default)]
    pub stalled: bool,
}

/// The data of the ring, as its nodes have published it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Stored {
    /// The bytes of the records in some complete replicas of partitions.
    pub bytes: u64,
    /// How many partition replicas those bytes belong to.
    pub copies: u64,
    /// Copies of partitions that a change of the ring needs, and that are not complete yet.
    pub missing: u64,
    /// The hints of the members whose hints a change waits for.
    pub hints: u64,
}

impl Stored {
    /// Sums up what the members have published. Bytes and copies come from the same moment of each, so it does not matter
    /// whether it has deleted its former partitions yet, or how old its load is.
    #[must_use]
    pub(crate) fn of<'a>(view: &View, load: impl Fn(&Member) -> Option<&'a Load>) -> Self {
        let mut stored = Self::default();
        for member in view.members() {
            let Some(load) = load(member) else {
                continue;
            };
            // After a restart, new writes fill partitions that are not complete.
            if !load.is_syncing {
                let homes = view.homes_held(member.tag) as u64;
                stored.bytes = stored.bytes.saturating_add(load.bytes);
                stored.copies += load.partitions.map_or(homes, u64::from);
            }
            let is_leaving = |member: &Member| member.state == MemberState::Leaving;
            let mut homes = load.hints_for.iter().filter_map(|home| view.member(*home));
            let is_waited_for =
                is_leaving(member) || homes.any(|home| home.reachable || is_leaving(home));
            if member.reachable && is_waited_for {
                stored.hints = stored.hints.saturating_add(load.hints_held);
            }
            // Until it has published its progress in this ring, the phase shows how much it has copied.
            let missing = match (load.ring == view.version(), view.phase()) {
                (true, _) => load.missing,
                (false, Phase::Switching) => 0,
                (false, Phase::Stable | Phase::Copying) => view.new_copies_by(member.tag),
            };
            stored.missing = stored.missing.saturating_add(missing);
        }
        stored
    }

    /// The bytes of one replica of one partition, on average.
    pub(super) fn bytes_per_copy(&self) -> f64 {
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
    /// How many copies are missing now.
    missing_now: u64,
    /// The fewest hints since the last copy. Clients may cause new ones all the time.
    hints: u64,
    /// When the change last made progress: `missing_now` changed, or `hints` fell.
    advanced: Instant,
}

impl ChangeTimer {
    /// Notes what is missing in this version of the ring. Returns the time until all copies are made.
    pub(crate) fn note(&self, version: u64, stored: Stored, now: Instant) -> Option<Duration> {
        let Stored { missing, hints, .. } = stored;
        let mut begun = lock(&self.0);
        let same = begun.filter(|begun| begun.version == version && begun.missing >= missing);
        let begun = begun.insert(same.unwrap_or(Begun {
            version,
            at: now,
            missing,
            missing_now: missing,
            hints,
            advanced: now,
        }));
        if begun.missing_now != missing || hints < begun.hints {
            begun.missing_now = missing;
            begun.hints = hints;
            begun.advanced = now;
        }
        let done = begun.missing - missing;
        let took = now.saturating_duration_since(begun.at).as_micros();
        let left = took * u128::from(missing) / u128::from(done).max(1);
        let left = Duration::from_micros(u64::try_from(left).unwrap_or(u64::MAX));
        (done > 0 || missing == 0).then_some(left)
    }

    /// Whether this version of the ring has lasted for a minute without progress: see [`RingChange::stalled`].
    #[must_use]
    pub(crate) fn has_stalled(&self, version: u64, now: Instant) -> bool {
        lock(&self.0)
            .is_some_and(|begun| begun.version == version && now >= begun.advanced + STALLED_AFTER)
    }
}

/// When a node has last copied one of the partitions that it lacks.
#[derive(Debug, Default)]
pub struct SyncProgress(Mutex<Option<(usize, Instant)>>);

impl SyncProgress {
    /// Notes how many partitions are missing. Returns for how long it was as many.
    pub(crate) fn note(&self, missing: usize, now: Instant) -> Duration {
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
    pub(crate) fn of(view: &View, stored: Stored, left: Option<Duration>) -> Option<Self> {
        let in_state = |state| {
            let members = view.members().iter();
            let members = members.filter(move |member| member.state == state);
            members.map(|member| member.id.to_string())
        };
        let changed = view.members().iter().filter(|member| member.next.is_some());
        let nodes = ChangeNodes {
            joining: in_state(MemberState::Joining).collect(),
            leaving: in_state(MemberState::Leaving).collect(),
            changed: changed.map(|member| member.id.to_string()).collect(),
        };
        let phase = match view.phase() {
            Phase::Stable => return None,
            Phase::Copying => "copying",
            Phase::Switching => "switching",
        };
        let each = stored.bytes_per_copy() * copied_from(view);
        let copies = view.new_copies();
        Some(Self {
            kind: nodes.kind().to_owned(),
            nodes: nodes.all(),
            title: nodes.title(),
            phase: phase.to_owned(),
            moved_bytes: scaled(copies.saturating_sub(stored.missing), each),
            total_bytes: scaled(copies, each),
            eta_s: left.map(|left| left.as_secs()),
            bytes_per_s: left
                .filter(|left| !left.is_zero())
                .map(|left| scaled(stored.missing, each / left.as_secs_f64())),
            hints: stored.hints,
            stalled: false,
        })
    }

    /// Sets whether the change has stalled. A stalled change has no rate and no estimated end.
    #[must_use]
    pub fn with_stalled(self, stalled: bool) -> Self {
        Self {
            stalled,
            eta_s: self.eta_s.filter(|_| !stalled),
            bytes_per_s: self.bytes_per_s.filter(|_| !stalled),
            ..self
        }
    }
}

/// The names of the nodes that a change is about.
#[derive(Debug)]
pub(crate) struct ChangeNodes {
    pub(crate) joining: Vec<String>,
    pub(crate) leaving: Vec<String>,
    /// The nodes that get another weight or zone.
    pub(crate) changed: Vec<String>,
}

impl ChangeNodes {
    /// The kind of the change, for programs.
    pub(crate) const fn kind(&self) -> &'static str {
        match (self.joining.len(), self.leaving.len()) {
            (0, 0) => "share",
            (_, 0) => "join",
            (0, _) => "leave",
            _ => "replace",
        }
    }

    pub(crate) fn all(&self) -> Vec<String> {
        [&self.joining[..], &self.leaving, &self.changed].concat()
    }

    /// The change in words, for people.
    pub(super) fn title(&self) -> String {
        let joining = self.joining.join(", ");
        let leaving = self.leaving.join(", ");
        let members = match (joining.is_empty(), leaving.is_empty()) {
            (true, true) => None,
            (false, true) => Some(format!("join of {joining}")),
            (true, false) => Some(format!("leave of {leaving}")),
            (false, false) => Some(format!("replacement of {leaving} by {joining}")),
        };
        let changed = self.changed.join(", ");
        let shares = (!changed.is_empty()).then(|| format!("zone or weight change of {changed}"));
        Vec::from_iter(members.into_iter().chain(shares)).join(" and ")
    }
}

/// The nodes from which a new home copies a partition. It is one if the home that it replaces is up. Otherwise it is all
/// homes that are up: see [`sync`](crate::sync).
pub(crate) fn sources(view: &View, partition: PartitionId, next: NodeTag) -> Vec<NodeTag> {
    let is_up = |tag: &NodeTag| view.member(*tag).is_some_and(|member| member.reachable);
    let [before, after] = sides(view, partition);
    if let Some(replaced) = replaced_home(before, after, next).filter(is_up) {
        return vec![replaced];
    }
    let others = before.iter().filter(|home| is_up(home) && **home != next);
    others.copied().collect()
}

/// The homes of a partition before and after the change.
fn sides(view: &View, partition: PartitionId) -> [&[NodeTag]; 2] {
    let homes = view.homes(partition);
    let others = view.others(partition).unwrap_or(homes);
    match view.phase() {
        Phase::Stable | Phase::Copying => [homes, others],
        Phase::Switching => [others, homes],
    }
}

/// How many nodes a new home copies a partition from, on average.
fn copied_from(view: &View) -> f64 {
    let partitions = view.params().partitions.all();
    let counts = partitions.flat_map(|partition| {
        let [before, after] = sides(view, partition);
        let new = after.iter().filter(|next| !before.contains(next));
        new.map(move |new| sources(view, partition, *new).len())
    });
    let (copies, sources) = counts.fold((0, 0), |(copies, all), count| (copies + 1, all + count));
    sources.max(1) as f64 / f64::from(copies.max(1))
}

pub(super) fn scaled(copies: u64, bytes_each: f64) -> u64 {
    (copies as f64 * bytes_each) as u64
}

const STALLED_AFTER: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use quorate_core::ring::{Partitions, RingParams};
    use quorate_env::{Clock, SystemClock};

    fn params() -> RingParams {
        RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(256).unwrap(),
            n: 3,
        }
    }

    fn lacking(missing: u64, hints: u64) -> Stored {
        Stored {
            missing,
            hints,
            ..Stored::default()
        }
    }

    #[test]
    fn sums_of_what_peers_publish_do_not_overflow() {
        let mut members = ["a", "b"].map(|name| Member::new(name.parse().unwrap()));
        members[0].state = MemberState::Leaving;
        members[1].state = MemberState::Leaving;
        let view = View::new(params(), Vec::new()).turn(2, Phase::Copying, members.to_vec());
        let load = Load {
            bytes: u64::MAX,
            hints_held: u64::MAX,
            missing: u64::MAX,
            ring: 2,
            ..Load::default()
        };
        let stored = Stored::of(&view, |_| Some(&load));
        assert_eq!([stored.bytes, stored.hints, stored.missing], [u64::MAX; 3]);
    }

    #[test]
    fn fewer_hints_than_before_are_progress() {
        let timer = ChangeTimer::default();
        let start = SystemClock.monotonic();
        let later = start + STALLED_AFTER;
        timer.note(2, lacking(0, 100), start);
        for (hints, has_stalled) in [(150, true), (120, true), (99, false)] {
            timer.note(2, lacking(0, hints), later);
            assert_eq!(timer.has_stalled(2, later), has_stalled, "{hints}");
        }
    }

    #[test]
    fn the_remaining_time_follows_from_what_is_done() {
        let timer = ChangeTimer::default();
        let at = SystemClock.monotonic();
        let after = |seconds| at + Duration::from_secs(seconds);
        assert_eq!(timer.note(2, lacking(100, 0), at), None);
        assert_eq!(
            timer.note(2, lacking(75, 0), after(10)),
            Some(Duration::from_secs(30))
        );
        assert_eq!(
            timer.note(2, lacking(0, 0), after(30)),
            Some(Duration::ZERO)
        );
        assert_eq!(
            timer.note(3, lacking(50, 0), after(40)),
            None,
            "another change"
        );
    }

    #[test]
    fn the_rate_is_right_in_the_last_second() {
        let mut members = ["a", "b", "c", "d"].map(|name| Member::new(name.parse().unwrap()));
        members[3].state = MemberState::Joining;
        let stored = Stored {
            bytes: 1_000,
            copies: 1,
            ..lacking(10, 0)
        };
        let view = View::new(params(), Vec::new()).turn(2, Phase::Copying, members.to_vec());
        let of = |left| RingChange::of(&view, stored, left).unwrap();
        let change = of(Some(Duration::from_millis(250)));
        assert_eq!(change.total_bytes - change.moved_bytes, 10_000);
        assert_eq!((change.eta_s, change.bytes_per_s), (Some(0), Some(40_000)));
        assert_eq!(of(None).bytes_per_s, None);
        assert_eq!(of(Some(Duration::ZERO)).bytes_per_s, None);
    }

    /// Regression test: the total of a removal halved at the switch, and the bar went back.
    #[test]
    fn the_total_stays_the_same_and_is_reached_at_the_switch() {
        let mut members = ["a", "b", "c", "d", "e"].map(|name| Member::new(name.parse().unwrap()));
        members[4].state = MemberState::Leaving;
        members[4].reachable = false;
        let load = Load {
            bytes: 1_000_000,
            partitions: Some(100),
            missing: 10,
            ring: 2,
            ..Load::default()
        };
        let of = |epoch, phase| {
            let view = View::new(params(), Vec::new()).turn(epoch, phase, members.to_vec());
            RingChange::of(&view, Stored::of(&view, |_| Some(&load)), None).unwrap()
        };
        let copying = of(2, Phase::Copying);
        let switching = of(3, Phase::Switching);
        assert!(copying.moved_bytes < copying.total_bytes);
        assert_eq!(switching.total_bytes, copying.total_bytes);
        assert_eq!(switching.moved_bytes, switching.total_bytes);
    }

    #[test]
    fn a_change_has_stalled_after_a_minute_without_a_copy() {
        let timer = ChangeTimer::default();
        let start = SystemClock.monotonic();
        let later = start + STALLED_AFTER;
        timer.note(2, lacking(100, 0), start);
        timer.note(2, lacking(100, 0), later);
        assert!(timer.has_stalled(2, later));
        assert!(!timer.has_stalled(3, later), "the next phase has begun");
        timer.note(2, lacking(99, 0), later);
        assert!(!timer.has_stalled(2, later));
    }
}
