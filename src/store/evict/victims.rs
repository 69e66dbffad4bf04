//! The choice of the records that one turn evicts. The parent module describes the policy.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Range;

use super::super::{Group, Slot};
use super::fresh::{Evictable, fresh_buckets};
use super::recent::RecentTurns;
use quorate_core::model::{EvictionTurn, HlcTime, Millis};

impl Evictable {
    const fn age(&self) -> Reverse<u64> {
        Reverse(self.written)
    }
}

/// Candidates, the oldest first. Most turns need a few of them, so they are sorted a part at a time.
#[derive(Debug)]
struct ByAge {
    /// The last `sorted` are the oldest ones, in ascending order.
    candidates: Vec<Evictable>,
    sorted: usize,
}

impl ByAge {
    fn oldest(&mut self) -> Option<Evictable> {
        if self.sorted == 0 && !self.candidates.is_empty() {
            self.sorted = (self.candidates.len() * 2).div_ceil(7);
            let from = self.candidates.len() - self.sorted;
            let (_, _, older) = self
                .candidates
                .select_nth_unstable_by_key(from, Evictable::age);
            older.sort_unstable_by_key(Evictable::age);
        }
        self.candidates.last().copied()
    }

    fn remove_oldest(&mut self) -> Option<Evictable> {
        self.oldest()?;
        self.sorted -= 1;
        self.candidates.pop()
    }
}

/// The records of a window.
#[derive(Debug, Default)]
struct Window {
    small: Vec<Evictable>,
    /// In the order of their buckets.
    main: Vec<Evictable>,
    /// The oldest of the main records that are too young for the hand.
    young_main: Option<Evictable>,
    /// The tombstones in the window. Each is in `small` or `main` too.
    tombstones: Vec<Evictable>,
    bytes: u64,
}

impl Window {
    /// Takes out the records that are spared as fresh.
    fn spare_fresh(&mut self, usual_bytes: u64, now: Millis) {
        let fresh = fresh_buckets(
            [&self.small, &self.main, self.young_main.as_slice()],
            usual_bytes,
            now,
        );
        if !fresh.is_empty() {
            let may_leave = |one: &Evictable| fresh.binary_search(&one.bucket).is_err();
            self.small.retain(may_leave);
            self.main.retain(may_leave);
            self.young_main = self.young_main.filter(may_leave);
        }
    }

    /// Treats unused main records as small ones, if nearly all are unused.
    fn demote_idle(&mut self) {
        let used = self.main.iter().filter(|one| one.is_used).count();
        if used < self.main.len() / USED_PART {
            self.small
                .extend(self.main.extract_if(.., |one| !one.is_used));
        }
    }
}

/// What a turn knows of its store.
#[derive(Debug, Clone, Copy)]
pub(super) struct Turn<'a> {
    pub(super) is_only_home: bool,
    pub(super) now: Millis,
    pub(super) groups: u16,
    pub(super) recent: &'a RecentTurns,
}

/// The records that a turn evicts, by their buckets.
#[derive(Debug, Default)]
pub(super) struct Victims {
    pub(super) small: Vec<usize>,
    pub(super) expired: Vec<usize>,
    pub(super) main: Vec<usize>,
    pub(super) bytes: u64,
    pub(super) examined: usize,
    /// The age and the bucket of every record of the group, if the turn has looked at all of them.
    pub(super) all: Option<Vec<(u64, usize)>>,
}

/// Chooses the records to evict from the window whose turn it is.
pub(super) fn choose(
    group: &mut Group,
    Turn {
        is_only_home,
        now,
        groups,
        recent,
    }: Turn<'_>,
    turn_of: &impl Fn(&[u8], bool) -> EvictionTurn,
) -> Victims {
    let buckets = group.table.num_buckets();
    let windows = buckets.div_ceil(WINDOW).max(1);
    let evictions = group.evictions.get_or_insert_default();
    evictions.hands.resize(windows, 0);
    let turn = evictions.next;
    let mut number = 0;
    let mut window = Window::default();
    let mut victims = Victims::default();
    // A table that has shrunk may have empty windows.
    for turn in turn..turn + windows {
        number = turn % windows;
        let first = number * WINDOW;
        let buckets = first..(first + WINDOW).min(buckets);
        victims.all = (windows == 1).then(Vec::new);
        window = examine(group, buckets, now, &mut victims, turn_of);
        if window.bytes + victims.bytes > 0 {
            break;
        }
    }
    if let Some(evictions) = &mut group.evictions {
        evictions.next = number + 1;
    }
    let dead_bytes = victims.bytes + window.tombstones.iter().map(|one| one.bytes).sum::<u64>();
    let has_many_dead = dead_bytes > (window.bytes + victims.bytes) / DEAD_PART;
    if has_many_dead {
        recent.on_many_dead(groups, victims.examined);
    }
    if has_many_dead || recent.take_pass() {
        victims
            .expired
            .extend(window.tombstones.iter().map(|one| one.bucket));
        victims.bytes = dead_bytes;
        return victims;
    }
    window.spare_fresh(recent.usual_bytes(groups, window.bytes), now);
    window.demote_idle();
    let first = number * WINDOW;
    let part = if is_only_home { PART_ALONE } else { PART };
    let wanted = (window.bytes + victims.bytes) / part;
    let spared = Millis(now.0.saturating_sub(SPARED_MS));
    let mut small_bytes: u64 = window.small.iter().map(|one| one.bytes).sum();
    let mut small = ByAge {
        candidates: window.small,
        sorted: 0,
    };
    while victims.bytes < wanted
        && let Some(oldest) = small.oldest()
        && (small_bytes > window.bytes / SMALL_PART || window.main.is_empty())
        && HlcTime(oldest.written).millis() < spared
    {
        small.remove_oldest();
        small_bytes -= oldest.bytes;
        let Some(slot) = group.table.get_bucket_mut(oldest.bucket) else {
            continue;
        };
        if slot.uses() >= USES_OF_MAIN && oldest.written != 0 {
            slot.set_main();
        } else {
            victims.small.push(oldest.bucket);
            victims.bytes += oldest.bytes;
        }
    }
    turn_hand(group, number, first, &window.main, wanted, &mut victims);
    if victims.bytes == 0 {
        // Only young records are left.
        if let Some(young) = small.remove_oldest().or(window.young_main) {
            victims.small.push(young.bucket);
            victims.bytes += young.bytes;
        }
    }
    victims
}

/// What the turn of another home means for the records that stay in the window of this bucket. That home has promoted
/// only the older ones, but to find those would take as long as a turn.
pub(super) fn promote(group: &mut Group, bucket: usize) {
    let first = bucket - bucket % WINDOW;
    for bucket in first..(first + WINDOW).min(group.table.num_buckets()) {
        if let Some(slot) = group.table.get_bucket_mut(bucket)
            && !slot.is_main()
            && slot.uses() >= USES_OF_MAIN
        {
            slot.set_main();
        }
    }
}

/// Collects the records in these buckets. Those that have expired are evicted at once.
fn examine(
    group: &Group,
    buckets: Range<usize>,
    now: Millis,
    victims: &mut Victims,
    turn_of: &impl Fn(&[u8], bool) -> EvictionTurn,
) -> Window {
    let mut window = Window::default();
    let spared = Millis(now.0.saturating_sub(MAIN_SPARED_MS));
    let mut slots = Vec::with_capacity(buckets.len().min(group.table.len()));
    slots.extend(buckets.filter_map(|bucket| Some((bucket, group.table.get_bucket(bucket)?))));
    victims.examined += slots.len();
    window.small.reserve_exact(slots.len());
    if let Some(all) = &mut victims.all {
        all.reserve_exact(slots.len());
    }
    for (&(bucket, slot), packed) in group.slab.get_all(&slots, |(_, slot)| slot.place()) {
        if packed.is_unreadable() {
            continue;
        }
        let bytes = packed.bytes();
        let written = packed.stamp().newest().hlc.0;
        if let Some(all) = &mut victims.all {
            all.push((written, bucket));
        }
        let turn = turn_of(
            packed.key(),
            packed.expires_at().is_some() || !packed.is_value(),
        );
        if turn == EvictionTurn::Never {
            // Nor if it has expired: it may have to leave a tombstone.
            continue;
        }
        if packed.is_expired(now) {
            victims.expired.push(bucket);
            victims.bytes += bytes;
            continue;
        }
        let is_first = turn == EvictionTurn::First;
        let candidate = Evictable {
            // As if it were the oldest.
            written: if is_first { 0 } else { written },
            bucket,
            bytes,
            is_updated: !is_first && packed.is_value() && packed.stamp().value.is_computed(),
            has_expiry: !is_first && packed.expires_at().is_some(),
            is_used: slot.uses() > 0,
        };
        if !packed.is_value() && HlcTime(written).millis().0 + SPARED_MS < now.0 {
            window.tombstones.push(candidate);
        }
        window.bytes += bytes;
        if !slot.is_main() || is_first {
            window.small.push(candidate);
        } else if HlcTime(written).millis() < spared {
            window.main.push(candidate);
        } else if window.young_main.is_none_or(|it| written < it.written) {
            window.young_main = Some(candidate);
        }
    }
    window
}

/// Moves the hand of a window through its main records until enough is evicted. One that was requested stays and
/// loses a request, so there are at most four rounds.
fn turn_hand(
    group: &mut Group,
    number: usize,
    first: usize,
    main: &[Evictable],
    wanted: u64,
    victims: &mut Victims,
) {
    let Some(hand) = group
        .evictions
        .as_mut()
        .and_then(|evictions| evictions.hands.get_mut(number))
    else {
        return;
    };
    let from = main.partition_point(|one| one.bucket < first + usize::from(*hand));
    let mut ahead: VecDeque<_> = main[from..].iter().chain(&main[..from]).collect();
    while victims.bytes < wanted
        && let Some(one) = ahead.pop_front()
    {
        let slot = group.table.get_bucket_mut(one.bucket);
        if slot.is_some_and(Slot::take_use) {
            ahead.push_back(one);
        } else {
            victims.main.push(one.bucket);
            victims.bytes += one.bytes;
            *hand = u16::try_from(one.bucket - first + 1).expect("the record is in the window");
        }
    }
}

/// Buckets: few enough for a turn of a millisecond. If the whole group fits, other homes need no list of its victims.
pub(super) const WINDOW: usize = 16_384;
/// A turn evicts this part of a window.
const PART: u64 = 3;
/// A turn evicts one in this many parts of a window if no other home must learn of it. The hit ratio is up to 0.2 points
/// higher than with `PART`; messages would be a tenth longer per record.
const PART_ALONE: u64 = 4;
/// A turn leaves this part of a window to small records. Until the next turn, they also get all that it has freed.
const SMALL_PART: u64 = 50;
/// To evict this part of a window is worth a turn.
const DEAD_PART: u64 = 16;
/// Main records count as idle if less than this part of them was requested since the hand has passed.
const USED_PART: usize = 8;
/// The number of requests that promote a small record to a main one.
const USES_OF_MAIN: u32 = 2;
/// Nearly always, a write has reached all reachable homes within this time.
const SPARED_MS: u64 = 50;
/// The hand takes records of any age, so it loses nothing if it spares them for longer.
const MAIN_SPARED_MS: u64 = 250;
