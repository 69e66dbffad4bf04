//! An estimate of the hit ratio that this store would have with another memory limit.
//!
//! Miniature simulations (Waldspurger, Saemundsson, Ahmad, Park, *Cache Modeling and Optimization using Miniature
//! Simulations*, USENIX ATC 2017): a small part of the keys, chosen by their hash, is followed through caches that are
//! smaller in the same proportion. They store no values, only sizes.
//!
//! A read that misses in the simulation, but found the record here, is followed by a write in a real cache: the
//! application computes the value again. So the record is added then.
//!
//! There is one simulation for each limit, and one for the present limit. The result is the hit ratio that was observed
//! for the chosen keys, plus the difference between two simulations. So what they leave out does not matter much.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

use super::super::packed::Packed;
use quorate_core::model::{Millis, RecordRef, lock};

/// The estimated hit ratio with another memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct HitEstimate {
    /// The limit, as a multiple of the present one.
    pub factor: f64,
    /// The part of the reads that would find a value, 0 to 1.
    pub hit_ratio: f64,
}

/// The simulations of a store.
#[derive(Debug)]
pub(crate) struct Estimate {
    /// Keys whose hash has none of these bits are chosen. All bits: nothing is simulated.
    mask: AtomicU64,
    caches: Mutex<Simulated>,
}

#[derive(Debug, Default)]
struct Simulated {
    /// One for each of `FACTORS`.
    caches: [Cache; FACTORS.len()],
    /// The time of the last call of [`Estimate::resize`].
    now: Millis,
    reads: f64,
    /// Reads that found a value in this store.
    hits: f64,
}

impl Default for Estimate {
    fn default() -> Self {
        Self {
            mask: AtomicU64::new(u64::MAX),
            caches: Mutex::default(),
        }
    }
}

impl Estimate {
    /// Whether the accesses of this key are simulated.
    #[inline]
    pub(crate) fn follows(&self, key_hash: u64) -> bool {
        key_hash & self.mask.load(Ordering::Relaxed) == 0
    }

    /// Whether there are simulations.
    pub(crate) fn is_running(&self) -> bool {
        self.mask.load(Ordering::Relaxed) != u64::MAX
    }

    /// Sets how many records there are, and how many bytes of records each limit allows.
    /// `None`: most of the memory is free. All limits would give the same hit ratio, and nothing is simulated.
    pub(crate) fn resize(&self, held: Option<(u64, [u64; FACTORS.len()])>, now: Millis) {
        let mask = self.mask.load(Ordering::Relaxed);
        let Some((records, room)) = held else {
            if mask != u64::MAX {
                self.mask.store(u64::MAX, Ordering::Relaxed);
                *self.lock() = Simulated::default();
            }
            return;
        };
        // One record in 2^shift is followed. The shift changes late, so that it does not change often.
        let followed = (records / FOLLOWED_PART).clamp(FOLLOWED_MIN, FOLLOWED_ENOUGH);
        let shift = (records / followed).checked_ilog2().unwrap_or(0);
        let present = mask.count_ones();
        let shift = match present {
            64 => shift,
            _ if shift == present || shift + 1 == present => present,
            _ => shift,
        };
        let wanted = (1 << shift) - 1;
        let mut simulated = self.lock();
        simulated.now = now;
        for (cache, room) in simulated.caches.iter_mut().zip(room) {
            cache.room = room >> shift;
            cache.records_max = (followed * RECORDS_PER_FOLLOWED) as usize;
            cache.now = now;
            if mask != wanted {
                cache.retain(|key_hash| key_hash & wanted == 0);
            }
            cache.evict();
        }
        self.mask.store(wanted, Ordering::Relaxed);
    }

    /// A key was read. `found`: the bytes and the end of its value here.
    #[cold]
    pub(crate) fn on_read(&self, key_hash: u64, found: Option<Followed>) {
        let mut simulated = self.lock();
        let now = simulated.now;
        let found = found.filter(|value| value.is_live(now));
        if simulated.reads >= READS_MAX {
            // Old reads count less and less.
            simulated.reads /= 2.0;
            simulated.hits /= 2.0;
            for cache in &mut simulated.caches {
                cache.hits /= 2.0;
            }
        }
        simulated.reads += 1.0;
        if found.is_some() {
            simulated.hits += 1.0;
        }
        for cache in &mut simulated.caches {
            if cache.read(key_hash, now) {
                cache.hits += 1.0;
            } else if let Some(found) = found {
                cache.write(key_hash, found);
            }
        }
    }

    /// A value was written (`Some`) or deleted.
    #[cold]
    pub(crate) fn on_write(&self, key_hash: u64, value: Option<Followed>) {
        for cache in &mut self.lock().caches {
            match value {
                Some(value) => cache.write(key_hash, value),
                None => cache.delete(key_hash),
            }
        }
    }

    /// The result, from the smallest limit to the largest. Empty: there were too few reads, or most memory is free.
    pub(crate) fn report(&self) -> Vec<HitEstimate> {
        let simulated = self.lock();
        if simulated.reads < READS_MIN {
            return Vec::new();
        }
        let present = simulated.caches[PRESENT].hits;
        let estimate = |(factor, cache): (f64, &Cache)| HitEstimate {
            factor,
            hit_ratio: ((simulated.hits + cache.hits - present) / simulated.reads).clamp(0.0, 1.0),
        };
        FACTORS
            .into_iter()
            .zip(&simulated.caches)
            .map(estimate)
            .collect()
    }

    /// About how many bytes the simulations take.
    pub(crate) fn bytes(&self) -> u64 {
        self.lock().caches.iter().map(Cache::memory).sum::<usize>() as u64
    }

    fn lock(&self) -> MutexGuard<'_, Simulated> {
        lock(&self.caches)
    }
}

/// What a simulation must know of a value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Followed {
    pub(crate) bytes: u64,
    pub(crate) expires_at: Option<Millis>,
}

impl Followed {
    pub(crate) fn of(packed: Packed<'_>) -> Self {
        Self {
            bytes: packed.bytes(),
            expires_at: packed.expires_at(),
        }
    }

    /// `None`: it is a tombstone.
    pub(crate) fn written(record: RecordRef<'_>, bytes: u64) -> Option<Self> {
        let expires_at = record.expiry.at;
        record.value.map(|_| Self { bytes, expires_at })
    }

    fn is_live(&self, now: Millis) -> bool {
        self.expires_at.is_none_or(|end| end > now)
    }
}

/// A simulated cache: S3-FIFO with its queues, and with one bit for the requests of a record. Its hit ratio is within about
/// a point of that of [`super`].
#[derive(Debug, Default)]
struct Cache {
    room: u64,
    records_max: usize,
    now: Millis,
    /// How many entries the last sweep has left.
    swept: usize,
    held: HashMap<u64, Entry>,
    /// Keys by the time when they were added. Those that have left `held` since are skipped.
    small: VecDeque<u64>,
    main: VecDeque<u64>,
    small_bytes: u64,
    bytes: u64,
    /// Keys that were evicted from `small`, the newest last.
    ghosts: VecDeque<u64>,
    hits: f64,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    value: Followed,
    place: Place,
    is_used: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Small,
    Main,
    /// Evicted from `small` not long ago.
    Ghost,
}

impl Cache {
    /// The memory that it takes.
    fn memory(&self) -> usize {
        let queued = self.small.capacity() + self.main.capacity() + self.ghosts.capacity();
        self.held.capacity() * size_of::<(u64, Entry)>() + queued * size_of::<u64>()
    }

    /// Simulates a read, and returns whether it is a hit. A hit marks the key as used.
    fn read(&mut self, key_hash: u64, now: Millis) -> bool {
        let Some(entry) = self.held.get_mut(&key_hash) else {
            return false;
        };
        let is_held = entry.place != Place::Ghost && entry.value.bytes > 0;
        let is_hit = is_held && entry.value.is_live(now);
        entry.is_used |= is_hit;
        is_hit
    }

    fn write(&mut self, key_hash: u64, value: Followed) {
        if self.held.len() >= self.swept + self.swept / 2 + SWEEP_MIN {
            self.sweep();
        }
        let mut place = Place::Small;
        if let Some(entry) = self.held.get_mut(&key_hash) {
            if entry.place != Place::Ghost {
                let before = std::mem::replace(&mut entry.value, value).bytes;
                entry.is_used = true;
                let entry = *entry;
                self.count(entry.place, before, entry.value.bytes);
                return self.evict();
            }
            place = Place::Main;
        }
        let entry = Entry {
            value,
            place,
            is_used: false,
        };
        self.held.insert(key_hash, entry);
        self.queue(place).push_back(key_hash);
        self.count(place, 0, value.bytes);
        self.evict();
    }

    /// Simulates a deletion. The key stays in its queue, without bytes, until the next sweep.
    fn delete(&mut self, key_hash: u64) {
        if let Some(entry) = self.held.get_mut(&key_hash) {
            let before = std::mem::take(&mut entry.value.bytes);
            let place = entry.place;
            self.count(place, before, 0);
        }
    }

    /// Drops deleted and expired values, which would otherwise stay for as long as there is room.
    fn sweep(&mut self) {
        let is_dead = |entry: &Entry| entry.value.bytes == 0 || !entry.value.is_live(self.now);
        let dead = self.held.iter().filter(|(_, entry)| is_dead(entry));
        let dead: HashSet<u64> = dead.map(|(key_hash, _)| *key_hash).collect();
        if !dead.is_empty() {
            self.retain(|key_hash| !dead.contains(&key_hash));
        }
        self.swept = self.held.len();
    }

    fn retain(&mut self, is_kept: impl Fn(u64) -> bool) {
        let held = std::mem::take(&mut self.held);
        self.bytes = 0;
        self.small_bytes = 0;
        for (key_hash, entry) in held.into_iter().filter(|(key_hash, _)| is_kept(*key_hash)) {
            self.count(entry.place, 0, entry.value.bytes);
            self.held.insert(key_hash, entry);
        }
        for queue in [&mut self.small, &mut self.main, &mut self.ghosts] {
            queue.retain(|key_hash| is_kept(*key_hash));
        }
    }

    fn evict(&mut self) {
        while self.bytes > self.room || self.small.len() + self.main.len() > self.records_max {
            let is_small = self.small_bytes > self.room / SMALL_PART || self.main.is_empty();
            let place = if is_small { Place::Small } else { Place::Main };
            let Some(key_hash) = self.queue(place).pop_front() else {
                return;
            };
            let Some(mut entry) = self.held.remove(&key_hash) else {
                continue;
            };
            self.count(place, entry.value.bytes, 0);
            let is_used = std::mem::take(&mut entry.is_used);
            entry.place = match (place, is_used) {
                _ if entry.value.bytes == 0 => continue,
                (_, true) => Place::Main,
                (_, false) => Place::Ghost,
            };
            self.held.insert(key_hash, entry);
            self.queue(entry.place).push_back(key_hash);
            self.count(entry.place, 0, entry.value.bytes);
            self.drop_ghosts();
        }
    }

    /// As many ghosts as records are remembered.
    fn drop_ghosts(&mut self) {
        while self.ghosts.len() > (self.small.len() + self.main.len()).max(1) {
            let oldest = self.ghosts.pop_front();
            if let Some(key_hash) = oldest
                && self
                    .held
                    .get(&key_hash)
                    .is_some_and(|entry| entry.place == Place::Ghost)
            {
                self.held.remove(&key_hash);
            }
        }
    }

    const fn queue(&mut self, place: Place) -> &mut VecDeque<u64> {
        match place {
            Place::Small => &mut self.small,
            Place::Main => &mut self.main,
            Place::Ghost => &mut self.ghosts,
        }
    }

    const fn count(&mut self, place: Place, before: u64, after: u64) {
        match place {
            Place::Small => self.small_bytes = self.small_bytes + after - before,
            Place::Main => {}
            Place::Ghost => return,
        }
        self.bytes = self.bytes + after - before;
    }
}

/// The limits that are simulated, as multiples of the present one.
pub(crate) const FACTORS: [f64; 4] = [0.5, 1.0, 2.0, 4.0];
/// The position of the present limit.
const PRESENT: usize = 1;
/// At least so many records are followed, if there are that many.
const FOLLOWED_MIN: u64 = 512;
/// Each takes more than a kilobyte in all simulations together, so a small store follows only this part of its records.
const FOLLOWED_PART: u64 = 256;
const FOLLOWED_ENOUGH: u64 = 2_048;
/// The limit of a simulation, whatever its values weigh: a sample of four times the size, in four times the memory, and as
/// much again.
const RECORDS_PER_FOLLOWED: u64 = 32;
const SWEEP_MIN: usize = 256;
const SMALL_PART: u64 = 10;
/// An estimate from fewer reads would be noise.
const READS_MIN: f64 = 500.0;
const READS_MAX: f64 = 200_000.0;

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    const KEYS: u64 = 20_000;
    const BYTES: u64 = 100;

    /// Half the keys, in memory for `percent` of them.
    fn held(percent: u64) -> (u64, [u64; 4]) {
        let room = KEYS / 2 * BYTES * percent / 100;
        (KEYS / 2, [room / 2, room, 2 * room, 4 * room])
    }

    /// Requests for random keys, all equally likely, of which the store holds every second one.
    fn request(estimate: &Estimate, count: usize, expires_at: Option<Millis>) {
        let mut rng = StdRng::seed_from_u64(7);
        for _ in 0..count {
            let key = (rng.next_u64() % KEYS).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            let key_hash = key ^ (key >> 29);
            let value = Followed {
                bytes: BYTES,
                expires_at,
            };
            let is_held = rng.next_u64().is_multiple_of(2);
            if estimate.follows(key_hash) {
                estimate.on_read(key_hash, is_held.then_some(value));
                if !is_held {
                    estimate.on_write(key_hash, Some(value));
                }
            }
        }
    }

    #[test]
    #[ignore = "slow without optimisation"]
    fn without_preferred_keys_the_hit_ratio_is_the_part_that_fits() {
        let estimate = Estimate::default();
        request(&estimate, 1_000, None);
        assert_eq!(estimate.report(), [], "most of the memory is free");
        estimate.resize(Some(held(100)), Millis(1));
        request(&estimate, 1_000_000, None);
        let report = estimate.report();
        for (estimate, wanted) in report.iter().zip([0.25, 0.5, 1.0, 1.0]) {
            assert!((estimate.hit_ratio - wanted).abs() < 0.05, "{report:?}");
        }
        assert!(estimate.bytes() < 2 << 20, "{}", estimate.bytes());
        // Half the memory.
        estimate.resize(Some(held(50)), Millis(1));
        request(&estimate, 3_000_000, None);
        let report = estimate.report();
        assert!(
            (report[2].hit_ratio - report[1].hit_ratio - 0.25).abs() < 0.05,
            "{report:?}"
        );
        estimate.resize(None, Millis(1));
        assert_eq!((estimate.report(), estimate.bytes()), (Vec::new(), 0));
    }

    #[test]
    fn expired_and_deleted_values_are_no_hits() {
        let estimate = Estimate::default();
        estimate.resize(Some(held(200)), Millis(10));
        request(&estimate, 100_000, Some(Millis(10)));
        assert!(
            estimate
                .report()
                .iter()
                .all(|estimate| estimate.hit_ratio < 0.01)
        );
        let estimate = Estimate::default();
        estimate.resize(Some(held(200)), Millis(10));
        let value = Followed {
            bytes: BYTES,
            expires_at: None,
        };
        for _ in 0..1_000 {
            estimate.on_write(0, Some(value));
            estimate.on_write(0, None);
            estimate.on_read(0, None);
        }
        assert!(
            estimate
                .report()
                .iter()
                .all(|estimate| estimate.hit_ratio < 0.01)
        );
        assert!(estimate.bytes() < 10_000);
    }

    #[test]
    fn keys_that_come_and_go_leave_nothing_behind() {
        for expires_at in [None, Some(Millis(5))] {
            let estimate = Estimate::default();
            estimate.resize(Some((0, [1 << 30; 4])), Millis(10));
            for key_hash in 0..10_000 {
                estimate.on_write(
                    key_hash,
                    Some(Followed {
                        bytes: BYTES,
                        expires_at,
                    }),
                );
                if expires_at.is_none() {
                    estimate.on_write(key_hash, None);
                }
            }
            assert!(estimate.bytes() < 200_000, "{}", estimate.bytes());
        }
    }

    #[test]
    fn fewer_keys_are_followed_when_there_are_more() {
        let estimate = Estimate::default();
        for (records, followed) in [
            (750, 1),
            (1_024, 2),
            (5_000, 8),
            (2_050, 8),
            (1_500, 2),
            (300_000, 256),
            (2_100_000, 1_024),
        ] {
            estimate.resize(Some((records, [1 << 30; 4])), Millis(1));
            let of = (0..1_024)
                .filter(|key_hash| estimate.follows(*key_hash))
                .count();
            assert_eq!(of, 1_024 / followed, "{records}");
        }
    }
}
