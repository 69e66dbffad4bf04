//! The order in which the requests of a pipeline take effect.
//!
//! Requests are sent in *waves*. A wave begins when the one before it has its outcomes.
//!
//! - Requests on one key take effect in their order. Even two reads could overtake each other, so equal ones share one
//!   outcome.
//! - A write that commonly announces other writes (a flag, a queue entry, the release of a lock) waits for earlier writes
//!   of the other kinds. These barriers are one-way: later writes to other keys may go ahead, so a thousand pairs of
//!   `HSET job` and `RPUSH queue` take two waves.
//! - A transaction, or a script that may become one, runs alone, and so do consecutive messages.
//!
//! Where that takes many waves, requests are [combined](super::PipelineOrder).

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::coordinator::request::{Action, Barrier, Request};
use crate::coordinator::slot::Slot;
use quorate_command::{Change, KeyUpdate, ListUpdate, SortedSetUpdate, StringUpdate, Update};
use quorate_core::model::Level;
use quorate_protocol::Combination;

/// How the first requests of a pipeline are run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::coordinator) struct Schedule {
    /// How many requests the schedule covers.
    pub(in crate::coordinator) count: usize,
    /// The wave of each request, counted from 0. Empty if all are in one wave.
    pub(in crate::coordinator) waves: Vec<Option<usize>>,
    /// The reads that follow another read of their key, in the order of their places.
    pub(in crate::coordinator) rereads: Vec<Reread>,
    /// How each request is combined with others of its wave. Empty if none is.
    pub(in crate::coordinator) combinations: Vec<Combination>,
}

/// A read that follows another read of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::coordinator) struct Reread {
    pub(in crate::coordinator) place: usize,
    /// The place of the read before it.
    pub(in crate::coordinator) follows: usize,
    /// True if this read takes the outcome of the read before it instead of being sent.
    pub(in crate::coordinator) is_shared: bool,
}

/// Whether all earlier requests precede a request, and all later ones follow it.
pub(super) fn is_full_barrier(request: &Request) -> bool {
    Class::of(request) == Class::Transaction
}

impl Schedule {
    /// Puts as many of the first requests as possible into waves, and at least one. Mergeable values are not mixed with others.
    /// `fused` says which requests are fused, and may be empty.
    pub(super) fn of_slots(
        slots: &[&mut Slot],
        fused: &[bool],
        is_mergeable: impl Fn(&[u8]) -> bool,
    ) -> Self {
        let [first, _, ..] = slots else {
            return Self {
                count: slots.len(),
                ..Self::default()
            };
        };
        if is_full_barrier(&first.request) {
            let is_message =
                |slot: &&&mut Slot| matches!(slot.request.barrier(), Some(Barrier::Publish(_)));
            return Self {
                count: slots.iter().take_while(is_message).count().max(1),
                ..Self::default()
            };
        }
        let is_merging = is_mergeable(&first.request.key);
        let count_max = if is_merging {
            MERGED_AT_ONCE
        } else {
            usize::MAX
        };
        let alike = slots
            .iter()
            .take(count_max)
            .take_while(|slot| is_mergeable(&slot.request.key) == is_merging);
        let mut schedule = Self::of(alike.enumerate().map(|(place, slot)| {
            let class = match Class::of(&slot.request) {
                _ if fused.get(place) == Some(&true) => Class::Fused,
                Class::Query(_)
                | Class::Get(_)
                | Class::Summary(_)
                | Class::Write
                | Class::Update
                    if is_merging =>
                {
                    Class::Alone
                }
                class => class,
            };
            Access {
                key_hash: slot.hash,
                class,
                kind: WriteKind::of(&slot.request.action),
            }
        }));
        let combination = |is_fused: &bool| {
            if *is_fused {
                Combination::WithItsKey
            } else {
                Combination::Single
            }
        };
        schedule.combinations = fused.iter().map(combination).collect();
        for reread in &mut schedule.rereads {
            // Different keys may have the same hash.
            let read = &slots[reread.place].request;
            let before = &slots[reread.follows].request;
            reread.is_shared &= read.key == before.key && read.is_sloppy == before.is_sloppy;
        }
        schedule
    }

    /// One wave, in which the `members` are a group. The other requests get no place.
    pub(super) fn of_group(members: &[bool]) -> Self {
        let combination = |is_member: &bool| {
            if *is_member {
                Combination::WithOtherKeys
            } else {
                Combination::Single
            }
        };
        Self {
            count: members.len(),
            waves: members
                .iter()
                .map(|is_member| is_member.then_some(0))
                .collect(),
            rereads: Vec::new(),
            combinations: members.iter().map(combination).collect(),
        }
    }

    /// The wave of the request at this place. `None`: it is left for a later schedule.
    pub(in crate::coordinator) fn wave_of(&self, place: usize) -> Option<usize> {
        self.waves.get(place).copied().unwrap_or(Some(0))
    }

    pub(in crate::coordinator) fn wave_count(&self) -> usize {
        self.waves.iter().flatten().max().map_or(1, |last| last + 1)
    }

    /// Takes O(n log n) time for the n requests that it covers.
    fn of(accesses: impl Iterator<Item = Access>) -> Self {
        let mut schedule = Self::default();
        let mut keys = LastAccesses::default();
        let mut barriers = Barriers::default();
        for access in accesses {
            if access.class == Class::Transaction {
                schedule.count = schedule.count.max(1);
                break;
            }
            let last = keys.entry(access.key_hash);
            let wave_of = |place: usize| schedule.wave_of(place).unwrap_or(0);
            let earliest = match last.map(|(before, place)| (before, wave_of(place))) {
                None => 0,
                Some((before, wave)) if before.class.travels_with(access.class) => wave,
                // At most two waves read, because each may fill the room for values.
                Some((before, 0)) if before.class.is_read() && access.class.is_read() => 1,
                // A read whose value does not fit is repeated after all waves, so none of them may write its key.
                Some((before, _)) if before.kind.is_none() || access.kind.is_none() => break,
                Some((_, wave)) => wave + 1,
            };
            let wave = barriers.place(access, earliest);
            if let Some((before, follows)) = last.replace((access, schedule.count))
                && access.class.is_read()
            {
                schedule.rereads.push(Reread {
                    place: schedule.count,
                    follows,
                    is_shared: before.class == access.class,
                });
            }
            if wave > 0 || !schedule.waves.is_empty() {
                schedule.waves.resize(schedule.count, Some(0));
                schedule.waves.push(Some(wave));
            }
            schedule.count += 1;
        }
        schedule
    }
}

/// What the order of a request depends on.
#[derive(Debug, Clone, Copy)]
struct Access {
    key_hash: u64,
    class: Class,
    /// The kind of write. `None`: the request only reads.
    kind: Option<WriteKind>,
}

/// Which operations on one key keep their order within a wave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    Get(Level),
    Dump(Level),
    Summary(Level),
    Query(Level),
    Write,
    /// Updates have a queue of their own.
    Update,
    Fused,
    /// An operation whose result depends on the current value.
    Alone,
    /// A barrier, or a script that may use other keys or publish. Then that runs again, as a transaction.
    Transaction,
}

impl Class {
    fn of(request: &Request) -> Self {
        match &request.action {
            Action::Get => Self::Get(request.level),
            Action::Dump => Self::Dump(request.level),
            Action::Summary => Self::Summary(request.level),
            Action::Query(_) => Self::Query(request.level),
            Action::Barrier(_) => Self::Transaction,
            Action::Update(Change::Update(Update::Script(script))) if !script.is_confined() => {
                Self::Transaction
            }
            _ if request.is_update() => Self::Update,
            Action::Set(_) => Self::Write,
            Action::Delete | Action::Expire { .. } | Action::Update(_) | Action::Merge(_) => {
                Self::Alone
            }
        }
    }

    const fn is_read(self) -> bool {
        matches!(
            self,
            Self::Get(_) | Self::Dump(_) | Self::Summary(_) | Self::Query(_)
        )
    }

    fn travels_with(self, other: Self) -> bool {
        self == other && self != Self::Alone
    }
}

/// A write waits for earlier writes of the other kinds, unless it is `Other`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Set,
    Delete,
    Push,
    SortedAdd,
    Script,
    Other,
}

impl WriteKind {
    const COUNT: usize = Self::Other as usize + 1;

    const fn of(action: &Action) -> Option<Self> {
        match action {
            Action::Query(_) | Action::Get | Action::Dump | Action::Summary => None,
            Action::Set(_) => Some(Self::Set),
            Action::Delete => Some(Self::Delete),
            Action::Update(Change::Update(update)) if update.is_read() => None,
            Action::Update(Change::Update(update)) => Some(Self::of_update(update)),
            Action::Expire { .. } | Action::Update(_) | Action::Barrier(_) | Action::Merge(_) => {
                Some(Self::Other)
            }
        }
    }

    const fn of_update(update: &Update) -> Self {
        match update {
            Update::String(StringUpdate::Set(_)) => Self::Set,
            Update::String(StringUpdate::GetDelete) | Update::Key(KeyUpdate::Delete(_)) => {
                Self::Delete
            }
            Update::List(ListUpdate::Push(..)) => Self::Push,
            Update::Stream(update) if update.is_add() => Self::Push,
            Update::SortedSet(SortedSetUpdate::Add(..)) => Self::SortedAdd,
            Update::Script(_) => Self::Script,
            // A command is a barrier only if it is listed above.
            _ => Self::Other,
        }
    }
}

/// The last wave with each kind of write.
#[derive(Debug, Default)]
struct Barriers([Option<LastWave>; WriteKind::COUNT]);

#[derive(Debug, Clone, Copy)]
struct LastWave {
    wave: usize,
    /// The hash of the key, if all writes of this kind in the wave have the same one.
    only_key: Option<u64>,
}

impl Barriers {
    /// Puts a request into the first wave from `earliest` on that the writes of other keys allow.
    fn place(&mut self, access: Access, earliest: usize) -> usize {
        let Some(kind) = access.kind else {
            return earliest;
        };
        let mut wave = earliest;
        let key = Some(access.key_hash);
        let own = self.0[kind as usize].take();
        if kind != WriteKind::Other {
            for last in self.0.iter().flatten() {
                wave = wave.max(last.wave + usize::from(last.only_key != key));
            }
        }
        self.0[kind as usize] = Some(match own {
            Some(last) if last.wave > wave => last,
            Some(last) if last.wave == wave && last.only_key != key => LastWave {
                wave,
                only_key: None,
            },
            Some(_) | None => LastWave {
                wave,
                only_key: key,
            },
        });
        wave
    }
}

/// The last request on each key, and its place.
#[derive(Debug, Default)]
struct LastAccesses {
    first_hashes: SmallVec<u64, SCANNED_MAX>,
    first: SmallVec<Option<(Access, usize)>, SCANNED_MAX>,
    further: BTreeMap<u64, Option<(Access, usize)>>,
}

impl LastAccesses {
    fn entry(&mut self, key_hash: u64) -> &mut Option<(Access, usize)> {
        if let Some(place) = self.first_hashes.iter().position(|hash| *hash == key_hash) {
            return &mut self.first[place];
        }
        let place = self.first.len();
        if place == SCANNED_MAX {
            return self.further.entry(key_hash).or_default();
        }
        self.first_hashes.push(key_hash);
        self.first.push(None);
        &mut self.first[place]
    }
}

/// Requests for mergeable values that run together. Each may hold a state that is almost large.
const MERGED_AT_ONCE: usize = 8;
/// Up to this many keys, a linear search is faster than a map.
const SCANNED_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// The waves of the first commands of a pipeline. Keys are numbers.
    fn waves(pipeline: &str) -> Vec<usize> {
        let accesses = pipeline.split("; ").map(|command| {
            let words: Vec<&str> = command.split(' ').collect();
            let action = match words[0] {
                "GET" => Action::Get,
                "TTL" => Action::Summary,
                "DEL" => Action::Delete,
                "SET" => Action::set(Bytes::new(), None),
                _ => Action::Update(Change::of(command)),
            };
            let key = words[if words[0] == "EVAL" { 3 } else { 1 }];
            let request = Request {
                key: Bytes::new(),
                action,
                level: Level::Quorum,
                is_sloppy: false,
            };
            Access {
                key_hash: key.parse().unwrap(),
                class: Class::of(&request),
                kind: WriteKind::of(&request.action),
            }
        });
        let schedule = Schedule::of(accesses);
        (0..schedule.count)
            .filter_map(|place| schedule.wave_of(place))
            .collect()
    }

    #[test]
    fn a_barrier_waits_for_earlier_writes_of_other_kinds() {
        for barrier in ["SET 2", "DEL 2", "LPUSH 2 x", "ZADD 2 1 x", "SETNX 2 x"] {
            assert_eq!(waves(&format!("HSET 1 f v; {barrier}")), [0, 1]);
            assert_eq!(waves(&format!("{barrier}; HSET 1 f v")), [0, 0]);
        }
        assert_eq!(waves("SET 1; RPUSH 2 x; DEL 3; SET 4"), [0, 1, 2, 3]);
        assert_eq!(waves("SET 1; GET 2; SET 3; SET 1; GET 2"), [0; 5]);
    }

    #[test]
    fn a_thousand_jobs_take_two_waves() {
        let pairs = (1..=1_000).map(|job| format!("HSET {job} f v; RPUSH 0 {job}"));
        let pipeline = Vec::from_iter(pairs).join("; ");
        assert_eq!(waves(&pipeline), [0, 1].repeat(1_000));
    }

    #[test]
    fn no_request_overtakes_one_on_its_key() {
        assert_eq!(waves("INCR 1; RPUSH 2 x; LPOP 2; INCR 1"), [0, 1, 1, 0]);
        assert_eq!(waves("SET 1; INCR 1; SET 1"), [0, 1, 2]);
        assert_eq!(waves("LPUSH 1 x; LTRIM 1 0 9; LPUSH 1 y"), [0; 3]);
        assert_eq!(waves("LPOP 1; LPOP 2; LPUSH 1 y"), [0, 0, 1]);
        assert_eq!(waves("GET 1; TTL 1; GET 2; TTL 2; GET 1"), [0, 1, 0, 1]);
        assert_eq!(waves("GET 1; SET 1"), [0]);
        assert_eq!(waves("INCR 1; GET 1"), [0]);
    }

    #[test]
    fn a_script_runs_alone_unless_it_is_confined_to_its_key() {
        let other = "EVAL redis.call('incr',ARGV[1]) 1 1 2";
        assert_eq!(waves(&format!("{other}; GET 2")), [0]);
        assert_eq!(waves(&format!("GET 2; {other}")), [0]);
        let own = "EVAL redis.call('incr',KEYS[1]) 1";
        assert_eq!(waves(&format!("{own} 1; {own} 2; {own} 1")), [0; 3]);
    }
}
