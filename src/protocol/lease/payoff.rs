//! Which reads ask for a lease: repeated ones, for as long as hits make up for grants, recalls and renewals.
//!
//! A grant is charged when it is requested, so one that is never used stays a loss. While leases do not pay, none is taken.
//! The account is then kept for the leases that would have been, from the states that repeated reads find.

use std::time::Duration;

use super::{Uptime, WARM_FOR};
use quorate_core::model::Stamp;

/// What a read asks of the homes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// A lease if the key exists. One that is missing at its first read is usually about to be written.
    Live,
    /// A lease in any case.
    Any,
    /// A lease in any case, together with the value, which the read itself does not fetch.
    Value,
}

/// How well the leases of a node have paid lately.
#[derive(Debug)]
pub(super) struct Payoff {
    /// What all leases have saved. They are taken while this is positive.
    balance: i32,
    /// What it would save to take them at the first read instead of the second.
    first_balance: i32,
    /// The renewals up to this time are charged.
    charged_until: Uptime,
    /// By key hash. Empty until the first read.
    recent: Vec<RecentRead>,
    draw: u32,
}

/// A key that was read without a cached value.
#[derive(Debug, Clone, Copy, Default)]
struct RecentRead {
    hash: u64,
    /// In seconds of uptime: a read before this time repeats the last one.
    until: u32,
    is_repeated: bool,
    /// Some bits of the state that a lease would hold.
    state: Option<u8>,
}

impl Default for Payoff {
    fn default() -> Self {
        Self {
            balance: BALANCE_MAX,
            first_balance: -FIRST_BALANCE_MAX,
            charged_until: Uptime::ZERO,
            recent: Vec::new(),
            draw: 0,
        }
    }
}

impl Payoff {
    pub(super) const fn pays(&self) -> bool {
        self.balance > 0
    }

    /// A cached value has answered a read. `is_second_read`: only a lease from the first read could do that.
    pub(super) fn on_hit(&mut self, is_second_read: bool, now: Uptime) {
        self.charge_renewals(now);
        self.add(HIT);
        if is_second_read {
            self.add_to_first(SECOND_READ);
        }
    }

    pub(super) fn on_recall(&mut self) {
        self.add(-RECALL);
    }

    /// What a read without a cached value asks for.
    pub(super) fn wish(&mut self, key_hash: u64, now: Uptime) -> Option<Wish> {
        self.recent.resize(RECENT_READS, RecentRead::default());
        let second = u32::try_from(now.as_secs()).unwrap_or(u32::MAX);
        let before = self.recent[place_of(key_hash)];
        let is_recent = second < before.until;
        let read = RecentRead {
            hash: key_hash,
            until: second.saturating_add(RECENT_FOR_SECONDS),
            ..RecentRead::default()
        };
        if !is_recent || before.hash != key_hash {
            return self.wish_at_first(read, is_recent);
        }
        if !before.is_repeated {
            self.add_to_first(SECOND_READ);
        }
        let pays = self.pays();
        let state = before.state.filter(|_| !pays);
        self.recent[place_of(key_hash)] = RecentRead {
            is_repeated: true,
            state,
            ..read
        };
        self.charge_renewals(now);
        if state.is_none() {
            self.add(-GRANT);
        }
        pays.then_some(Wish::Any)
    }

    fn wish_at_first(&mut self, read: RecentRead, is_place_taken: bool) -> Option<Wish> {
        // Steps of the golden ratio fall into no rhythm with a client's loop.
        self.draw = self.draw.wrapping_add(0x9e37_79b9);
        let is_remembered = !is_place_taken || self.draw < u32::MAX / REPLACED_ONE_IN;
        if is_remembered {
            self.recent[place_of(read.hash)] = read;
        }
        let is_leased = self.pays() && self.first_balance > 0;
        if is_leased {
            self.add(-GRANT);
        }
        if is_remembered || is_leased {
            self.add_to_first(-FIRST_READ);
        }
        is_leased.then_some(Wish::Live)
    }

    /// The homes have answered a read with this state.
    pub(super) fn on_found(&mut self, key_hash: u64, found: Option<Stamp>) {
        if self.pays() {
            return;
        }
        let is_repeated = |read: &&mut RecentRead| read.hash == key_hash && read.is_repeated;
        let Some(read) = self.recent.get_mut(place_of(key_hash)).filter(is_repeated) else {
            return;
        };
        let time = found.map_or(0, |stamp| stamp.newest().hlc.0);
        let state = time.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()[0];
        match read.state.replace(state) {
            Some(before) if before == state => self.add(HIT),
            Some(_) => self.add(-RECALL - GRANT),
            None => {}
        }
    }

    /// Each use of a lease keeps its sessions renewed for a while.
    fn charge_renewals(&mut self, now: Uptime) {
        if now >= self.charged_until + RENEWALS_COST_ONE_IN {
            let renewed_for = WARM_FOR.min(now - self.charged_until);
            let cost = renewed_for.as_millis() / RENEWALS_COST_ONE_IN.as_millis();
            self.add(-i32::try_from(cost).unwrap_or(BALANCE_MAX));
            self.charged_until = now;
        }
    }

    fn add(&mut self, saved: i32) {
        self.balance = (self.balance + saved).clamp(BALANCE_MIN, BALANCE_MAX);
    }

    fn add_to_first(&mut self, saved: i32) {
        self.first_balance =
            (self.first_balance + saved).clamp(-FIRST_BALANCE_MAX, FIRST_BALANCE_MAX);
    }
}

fn place_of(key_hash: u64) -> usize {
    (key_hash % RECENT_READS as u64) as usize
}

/// A hit saves a call to one home.
const HIT: i32 = 16;
/// A grant costs a call to a second home.
const GRANT: i32 = 16;
/// A recall costs calls from two homes, which often share their frames with others, and it delays the writer.
const RECALL: i32 = 24;
/// Renewals are 16 calls a second. No client waits for them, so each costs half of what a hit saves.
const RENEWALS_COST_ONE_IN: Duration = Duration::from_millis(8);
const BALANCE_MAX: i32 = 256 * HIT;
const BALANCE_MIN: i32 = -32 * HIT;

/// Leases are taken at the first read while more than three keys in four are read again.
const FIRST_READ: i32 = 3;
const SECOND_READ: i32 = 4;
const FIRST_BALANCE_MAX: i32 = 256;

/// The table takes 128 KiB.
const RECENT_READS: usize = 8_192;
const RECENT_FOR_SECONDS: u32 = 10;
/// If more keys are read than the table has places, some stay long enough to show whether keys are read again.
const REPLACED_ONE_IN: u32 = 16;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use quorate_core::model::{HlcTime, Version};

    use super::*;

    /// A node whose leases are always granted.
    struct Reader {
        payoff: Payoff,
        /// The leased keys, and whether a hit would be their second read.
        leased: BTreeMap<u64, bool>,
        writes: BTreeMap<u64, u64>,
        now: Uptime,
        drawn: u64,
    }

    /// How many of 1,000 reads have taken a lease, and how many were hits.
    #[derive(Debug, Default, PartialEq, Eq)]
    struct Shares {
        grants: u64,
        hits: u64,
    }

    impl Reader {
        fn new() -> Self {
            Self {
                payoff: Payoff::default(),
                leased: BTreeMap::new(),
                writes: BTreeMap::new(),
                now: Uptime::ZERO,
                drawn: 0,
            }
        }

        /// Reads random keys at this interval, while other nodes write `writes_percent` as often.
        fn run(&mut self, reads: u64, keys: u64, writes_percent: u64, gap: Duration) -> Shares {
            let mut counted = Shares::default();
            for _ in 0..reads {
                self.now += gap;
                if self.below(100) < writes_percent {
                    let key = self.below(keys);
                    self.write(key);
                }
                let key = self.below(keys);
                self.read(key, &mut counted);
            }
            Shares {
                grants: 1_000 * counted.grants / reads,
                hits: 1_000 * counted.hits / reads,
            }
        }

        fn below(&mut self, bound: u64) -> u64 {
            self.drawn += 1;
            BuildHasherDefault::<DefaultHasher>::default().hash_one(self.drawn) % bound
        }

        fn write(&mut self, key: u64) {
            *self.writes.entry(key).or_default() += 1;
            if self.leased.remove(&key).is_some() {
                self.payoff.on_recall();
            }
        }

        fn read(&mut self, key: u64, counted: &mut Shares) {
            if let Some(is_second_read) = self.leased.get_mut(&key) {
                counted.hits += 1;
                return self.payoff.on_hit(std::mem::take(is_second_read), self.now);
            }
            if let Some(wish) = self.payoff.wish(key, self.now) {
                counted.grants += 1;
                self.leased.insert(key, wish == Wish::Live);
            }
            let version = Version {
                hlc: HlcTime(self.writes.get(&key).copied().unwrap_or(0)),
                ..Version::default()
            };
            self.payoff.on_found(key, Some(Stamp::fresh(version)));
        }
    }

    const QUICK: Duration = Duration::from_micros(50);

    #[test]
    fn the_second_read_within_a_short_time_takes_the_lease() {
        let mut payoff = Payoff::default();
        let wishes = [0, 1, 20, 21].map(|second| payoff.wish(7, Duration::from_secs(second)));
        assert_eq!(wishes, [None, Some(Wish::Any), None, Some(Wish::Any)]);
    }

    #[test]
    fn the_first_read_takes_the_lease_only_while_most_keys_are_read_again() {
        let mut reader = Reader::new();
        let mut hits_of = |keys: std::ops::Range<u64>, reads| {
            let mut counted = Shares::default();
            for key in keys.flat_map(|key| std::iter::repeat_n(key, reads)) {
                reader.read(key, &mut counted);
            }
            counted
        };
        assert_eq!(hits_of(0..100, 5).hits, 300);
        hits_of(100..1_000, 5);
        assert_eq!(hits_of(1_000..1_100, 5).hits, 400);
        assert!(hits_of(2_000..3_000, 1).grants < 100);
    }

    #[test]
    fn a_load_that_gains_nothing_takes_hardly_any_lease_until_it_changes() {
        for (keys, writes_percent) in [(1_000_000, 0), (100, 100), (10_000, 100)] {
            let mut reader = Reader::new();
            reader.run(20_000, keys, writes_percent, QUICK);
            let wasted = reader.run(100_000, keys, writes_percent, QUICK);
            assert!(wasted.grants <= 10, "{keys} keys: {wasted:?}");
            reader.run(500, 10, 0, QUICK);
            assert_eq!(reader.run(1_000, 10, 0, QUICK).hits, 1_000, "{keys} keys");
        }
    }

    #[test]
    fn keys_that_are_read_much_more_than_written_are_cached() {
        for (keys, writes_percent) in [(100, 5), (50_000, 0)] {
            let mut reader = Reader::new();
            reader.run(400_000, keys, writes_percent, QUICK);
            let shares = reader.run(10_000, keys, writes_percent, QUICK);
            assert!(shares.hits > 900, "{keys} keys: {shares:?}");
        }
    }

    #[test]
    fn rare_hits_do_not_make_up_for_the_renewals() {
        for (gap_ms, pays) in [(1_000, false), (50, true)] {
            let mut reader = Reader::new();
            reader.run(1_000, 1, 0, Duration::from_millis(gap_ms));
            assert_eq!(reader.payoff.pays(), pays, "{gap_ms} ms");
        }
    }
}
