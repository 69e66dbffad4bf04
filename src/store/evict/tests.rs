use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::super::{Applied, Limits, Promised};
use super::follow::FOLLOWED_MAX;
use super::*;
use quorate_core::model::{Expiry, HlcTime, KeyHasher, NodeTag, Prior, Record, RecordRef, Stamp};

impl Store {
    /// Applies a record that a majority held at this floor.
    pub(crate) fn restore(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        floor: Version,
        now: Millis,
    ) -> Applied {
        let arriving = Arriving {
            confirmed_at: Some(floor),
            ..Arriving::new(record)
        };
        self.apply_arriving(key, arriving, now)
    }
}

/// All keys of these stores are in one group.
fn store() -> Store {
    let limits = Limits {
        partitions: 16,
        tombstone_age: Duration::from_secs(600),
    };
    Store::new(KeyHasher::new("test"), limits)
}

fn version(ms: u64) -> Version {
    Version {
        hlc: HlcTime::from_millis(Millis(ms)),
        node: NodeTag(2),
    }
}

fn name(number: u64) -> Vec<u8> {
    format!("key:{number}").into_bytes()
}

fn key<'a>(store: &Store, bytes: &'a [u8]) -> HashedKey<'a> {
    let hash = store.hasher.hash(bytes);
    HashedKey {
        bytes,
        hash,
        partition: store.partition_of(hash),
    }
}

fn put(store: &Store, number: u64, ms: u64) -> Applied {
    let record = Record::value(
        version(ms),
        None,
        Bytes::from_static(b"a value of some length"),
    );
    store.apply(key(store, &name(number)), (&record).into(), Millis(ms))
}

fn holds(store: &Store, number: u64) -> bool {
    store
        .summary(key(store, &name(number)), Millis(0))
        .is_some()
}

/// Whether the store holds the key with this number. Unlike `holds`, this does not count as a request.
fn holds_unused(store: &Store, number: u64) -> bool {
    store.usage(key(store, &name(number))).is_some()
}

fn short_keys(keys: &[(PartitionId, u32)]) -> Vec<u32> {
    keys.iter().map(|(_, key)| *key).collect()
}

fn evict(store: &Store, ms: u64) -> EvictedRecords {
    store.evict(0, Millis(ms), |_, _| EvictionTurn::Usual)
}

#[test]
fn tombstones_leave_before_older_values_even_if_only_volatile_keys_may() {
    for others in [EvictionTurn::Usual, EvictionTurn::Never] {
        let store = store();
        for number in 0..100 {
            put(&store, number, 1_000);
            let tombstone = Record::tombstone(version(2_000));
            store.apply(
                key(&store, &name(100 + number)),
                (&tombstone).into(),
                Millis(2_000),
            );
        }
        assert!(store.tombstone_bytes() > 0);
        store.evict(0, Millis(3_000), |_, has_end| {
            if has_end { EvictionTurn::Usual } else { others }
        });
        assert_eq!(
            (store.keys(), store.tombstones(), store.tombstone_bytes()),
            (100, 0, 0)
        );
        std::assert_matches!(put(&store, 100, 1_500), Applied::Superseded { .. });
    }
}

#[test]
fn a_lock_outlives_newer_values_but_not_for_ever() {
    let store = store();
    let ballot = Version {
        node: NodeTag(2).of_updates(),
        ..version(1_000)
    };
    let lock = Record::value(ballot, None, Bytes::from_static(b"token"));
    store.apply(key(&store, &name(0)), (&lock).into(), Millis(1_000));
    let fill = |numbers: std::ops::Range<u64>| {
        for number in numbers {
            let ms = 1_000 + number * 100;
            put(&store, number, ms);
            if store.keys() > 50 {
                evict(&store, ms);
            }
        }
    };
    fill(1..200);
    assert!(holds_unused(&store, 0) && !holds_unused(&store, 100));
    fill(200..4_000);
    assert!(!holds_unused(&store, 0));
}

#[test]
fn an_older_version_is_never_applied_after_an_eviction() {
    let store = store();
    put(&store, 1, 5_000);
    let bytes = name(1);
    let refused = Applied::Superseded {
        by: Prior::of(version(5_000)),
    };
    let one = key(&store, &bytes);
    assert_eq!(evict(&store, 9_000).keys.len(), 1);
    assert!(!holds(&store, 1));
    assert_eq!(store.eviction_floor(one.partition), version(5_000));
    assert_eq!(put(&store, 1, 4_000), refused);
    assert_eq!(put(&store, 1, 5_000), refused);
    // Neither is a ballot from before.
    let now = HlcTime::from_millis(Millis(9_000));
    let promised = store.promise(one, version(4_500), now, |_, _, _| ());
    assert_eq!(promised, Promised::Refused { by: version(5_000) });
    std::assert_matches!(put(&store, 1, 5_001), Applied::Applied { .. });
    // A change of expiry counts too: the record had a newer stamp than its value.
    let expiry = Expiry {
        version: version(7_000),
        at: None,
    };
    store.change_expiry(
        one,
        Expiry {
            at: Some(Millis(99_000)),
            ..expiry
        },
        Millis(7_000),
    );
    evict(&store, 9_000);
    assert_eq!(store.eviction_floor(one.partition), version(7_000));
    std::assert_matches!(put(&store, 1, 6_999), Applied::Superseded { .. });
}

/// If the floor stayed, the value that the expired record replaced could come back from a home that missed the write.
#[test]
fn an_expired_record_that_is_freed_raises_the_floor() {
    let store = store();
    let bytes = name(1);
    put(&store, 1, 3_000);
    evict(&store, 4_000);
    let brief = Record::value(version(6_000), Some(Millis(6_100)), Bytes::new());
    store.apply(key(&store, &bytes), (&brief).into(), Millis(6_000));
    for now in (10_000..60_000).step_by(1_000).map(Millis) {
        store.roll(0, Epoch::of(now), now);
    }
    assert!(!holds_unused(&store, 1));
    std::assert_matches!(put(&store, 1, 5_000), Applied::Superseded { .. });
}

#[test]
fn a_record_is_restored_only_at_the_floor_that_was_reported() {
    let store = store();
    put(&store, 1, 5_000);
    evict(&store, 9_000);
    let bytes = name(1);
    let one = key(&store, &bytes);
    let record = Record::value(version(4_000), None, Bytes::from_static(b"old"));
    let restore = |floor| store.restore(one, (&record).into(), version(floor), Millis(9_000));
    std::assert_matches!(restore(4_999), Applied::Superseded { .. });
    std::assert_matches!(restore(5_000), Applied::Applied { .. });
    assert!(holds(&store, 1));
}

#[test]
fn homes_that_follow_an_eviction_have_equal_digests() {
    let one = store();
    let other = store();
    for number in 0..2_000 {
        put(&one, number, 1_000 + number);
        put(&other, number, 1_000 + number);
    }
    // This one has a newer version of a key, and another key that the first one lacks.
    for number in [0, 5_000] {
        put(&other, number, 7_000);
    }
    for turn in 0..5 {
        let evicted = evict(&one, 9_000 + turn);
        assert!(evicted.keys.len() > 50, "{turn}: {}", evicted.keys.len());
        let keys: Vec<u32> = short_keys(&evicted.keys);
        let eviction = Eviction {
            group: 0,
            epoch: Epoch::of(Millis(9_000)),
            up_to: evicted.up_to,
            keys: &keys,
            all_but: None,
        };
        let dropped = other.follow_eviction(&eviction, true).unwrap();
        assert!(keys.len() as u64 - dropped <= 1, "{dropped}");
        assert_eq!(other.follow_eviction(&eviction, true), Some(0));
    }
    assert!(holds(&other, 0) && !holds(&one, 0) && holds(&other, 5_000));
    for number in [0, 5_000] {
        put(&one, number, 7_000);
    }
    for store in [&one, &other] {
        store.roll(0, Epoch::of(Millis(20_000)), Millis(20_000));
    }
    for partition in Store::partitions_of(0) {
        assert_eq!(one.digest(partition), other.digest(partition));
        assert_eq!(one.present(partition), other.present(partition));
    }
    assert_eq!(one.keys(), other.keys());
}

/// Regression test: the home kept the records, so that the digests differed.
#[test]
fn an_eviction_that_overtakes_writes_drops_them_when_they_arrive() {
    let one = store();
    let late = store();
    (0..100).for_each(|number| _ = put(&one, number, 1_000 + number));
    (0..10).for_each(|number| _ = put(&late, number, 1_000 + number));
    // Of this key it holds the version before.
    put(&late, 20, 900);
    let evicted = evict(&one, 9_000);
    let keys: Vec<u32> = short_keys(&evicted.keys);
    let eviction = Eviction {
        group: 0,
        epoch: Epoch::of(Millis(9_000)),
        up_to: evicted.up_to,
        keys: &keys,
        all_but: None,
    };
    assert!(keys.len() > 20);
    assert_eq!(late.follow_eviction(&eviction, true), Some(11));
    (10..100).for_each(|number| _ = put(&late, number, 1_000 + number));
    assert!((0..100).all(|number| holds(&late, number) == holds(&one, number)));
    std::assert_matches!(put(&late, 15, 9_001), Applied::Applied { .. });
    // A home that copies its records gets them in any order, and must take the old ones that stay.
    let copying = store();
    copying.set_copying(true);
    put(&copying, 99, 1_099);
    assert_eq!(copying.follow_eviction(&eviction, true), Some(0));
    (0..100)
        .rev()
        .for_each(|number| _ = put(&copying, number, 1_000 + number));
    assert_eq!(copying.keys(), 100);
}

#[test]
fn an_eviction_without_a_list_is_followed_only_by_equal_homes() {
    let one = store();
    let equal = store();
    let other = store();
    for number in 0..2_000 {
        for store in [&one, &equal, &other] {
            if number != 7 || !std::ptr::eq(store, &other) {
                put(store, number, 1_000 + number);
            }
        }
    }
    // This one stays, although it is among the oldest: it is requested twice.
    (0..2).for_each(|_| assert!(holds(&one, 0)));
    let evicted = evict(&one, 9_000);
    let rest: Vec<u32> = short_keys(&evicted.staying.unwrap());
    assert_eq!(rest.len(), 1);
    let mut check = EvictionCheck::default();
    for (partition, key) in evicted.keys {
        check.add(partition, key);
    }
    let eviction = Eviction {
        group: 0,
        epoch: Epoch::of(Millis(9_000)),
        up_to: evicted.up_to,
        keys: &rest,
        all_but: Some(check),
    };
    assert_eq!(other.follow_eviction(&eviction, true), None);
    assert_eq!(other.keys(), 1_999);
    // All writes to this one are late.
    let late = store();
    put(&late, 1_999, 2_999);
    assert_eq!(late.follow_eviction(&eviction, true), None);
    assert_eq!(
        equal.follow_eviction(&eviction, true),
        Some(u64::from(check.count))
    );
    assert!(holds(&equal, 0) && equal.keys() == one.keys());
    // A home that has evicted the same records needs no list.
    assert_eq!(equal.follow_eviction(&eviction, true), Some(0));
}

/// Regression test: other homes dropped both records, so that the digests differed.
#[test]
fn keys_with_the_same_short_hash_leave_together_or_not_at_all() {
    let hasher = store().hasher;
    let mut numbers = std::collections::BTreeMap::new();
    let short = |number| Store::key_in_group(hasher.hash(&name(number)));
    let twins = (1_000..).find_map(|number| Some((numbers.insert(short(number), number)?, number)));
    let (victim, twin) = twins.unwrap();
    for turn in [EvictionTurn::Usual, EvictionTurn::Never] {
        let store = store();
        for (number, ms) in [victim, twin].into_iter().chain(0..100).zip(1_000..) {
            put(&store, number, ms);
        }
        // It would stay, because it is requested twice.
        (0..2).for_each(|_| assert!(holds(&store, twin)));
        let turn_of = |key: &[u8], _| {
            if key == name(twin) {
                turn
            } else {
                EvictionTurn::Usual
            }
        };
        assert!(store.evict(0, Millis(9_000), turn_of).keys.len() > 20);
        let stay = turn == EvictionTurn::Never;
        assert_eq!((holds(&store, victim), holds(&store, twin)), (stay, stay));
    }
}

#[test]
fn a_follower_finds_old_records_in_any_segment() {
    let one = store();
    let other = store();
    for number in 0..3_000 {
        put(&one, number, 1_000 + number);
        // Here old records lie between young ones.
        let number = (2_999 + number * 7) % 3_000;
        put(&other, number, 1_000 + number);
    }
    let evicted = evict(&one, 9_000);
    assert_eq!(evicted.staying, Some(Vec::new()));
    let mut check = EvictionCheck::default();
    for (partition, key) in evicted.keys {
        check.add(partition, key);
    }
    let eviction = Eviction {
        group: 0,
        epoch: Epoch::of(Millis(9_000)),
        up_to: evicted.up_to,
        keys: &[],
        all_but: Some(check),
    };
    let dropped = other.follow_eviction(&eviction, true);
    assert_eq!(dropped, Some(check.count.into()));
    assert!((0..3_000).all(|number| holds(&one, number) == holds(&other, number)));
}

/// Regression test: the marks of removed entries used up its room, and it was doubled.
#[test]
fn the_table_of_a_full_store_does_not_grow() {
    let store = store();
    for number in 0..100_000 {
        put(&store, number, 1_000 + number);
        if store.keys() >= 3_100 {
            evict(&store, 2_000 + number);
        }
    }
    assert_eq!(store.groups.get(&0).unwrap().table.num_buckets(), 4_096);
}

#[test]
fn an_eviction_with_too_many_keys_is_refused() {
    let store = store();
    put(&store, 1, 1_000);
    let mine = Store::key_in_group(store.hasher.hash(&name(1)));
    let follow = |count: usize| {
        let eviction = Eviction {
            group: 0,
            epoch: Epoch::of(Millis(9_000)),
            up_to: version(9_000),
            keys: &vec![mine; count],
            all_but: None,
        };
        store.follow_eviction(&eviction, true)
    };
    assert_eq!(follow(FOLLOWED_MAX + 1), None);
    assert!(holds(&store, 1));
    // A repeated key counts once.
    assert_eq!(follow(FOLLOWED_MAX), Some(1));
}

#[test]
fn records_that_are_requested_stay() {
    let store = store();
    let mut now = 1_000;
    for number in 0..3_000 {
        now += 10;
        put(&store, number, now);
        for hot in 0..100 {
            holds(&store, hot);
        }
        if store.keys() > 1_000 {
            evict(&store, now);
        }
    }
    let hot = (0..100).filter(|number| holds(&store, *number)).count();
    assert!(hot >= 99, "{hot}");
    // Of the others, the newest.
    let newest = (2_900..3_000)
        .filter(|number| holds(&store, *number))
        .count();
    assert!(newest >= 80, "{newest}");
}

#[test]
fn a_record_that_returns_soon_is_kept_for_longer() {
    let store = store();
    for number in 0..1_000 {
        put(&store, number, 1_000 + number);
    }
    let gone = evict(&store, 9_000);
    assert!(!holds(&store, 0));
    put(&store, 0, 9_001);
    for number in 1_000..1_400 {
        put(&store, number, 8_000 + number);
    }
    // Twice as many turns as it takes to evict all new records.
    for _ in 0..6 {
        evict(&store, 20_000);
    }
    assert!(holds(&store, 0), "{}", gone.keys.len());
}

/// Regression test: it was evicted before its write had reached the other homes, which then kept it.
#[test]
fn a_record_that_has_just_returned_leaves_last() {
    let after_return = |returned: u64| {
        let store = store();
        (0..20).for_each(|number| _ = put(&store, number, 1_000 + number));
        // All become main records, so only the hand finds victims.
        (0..40).for_each(|number| assert!(holds(&store, number % 20)));
        evict(&store, 2_000);
        put(&store, returned, 3_000);
        while holds_unused(&store, returned) {
            evict(&store, 4_000);
        }
        put(&store, returned, 9_000);
        // Other victims of its turn may have replaced its ghost.
        let is_main = store.usage(key(&store, &name(returned))).unwrap().is_main;
        is_main.then_some((store, returned))
    };
    let cases = Vec::from_iter((100..130).filter_map(after_return));
    assert!(cases.len() >= 23, "{}", cases.len());
    for (store, returned) in cases {
        while store.keys() > 1 {
            evict(&store, 9_100);
            assert!(holds_unused(&store, returned));
        }
        evict(&store, 9_100);
        assert_eq!(store.keys(), 0);
    }
}

/// Regression test: only the home that had evicted a record knew it when it returned.
#[test]
#[ignore = "slow without optimisation"]
fn homes_that_take_turns_have_the_hit_ratio_of_a_single_store() {
    let hits = |homes: usize| {
        let stores: Vec<_> = (0..homes).map(|_| store()).collect();
        let mut rng = StdRng::seed_from_u64(1);
        let mut hits = 0;
        let mut turns = 0;
        for request in 0..60_000 {
            let now = 1_000 + 10 * request;
            // Half of the keys are never requested again, so the others seldom get two requests while they are small.
            let number = match request % 2 {
                0 => 1_000_000 + request,
                _ => rng.next_u64() % 700,
            };
            if stores.iter().filter(|store| holds(store, number)).count() == homes {
                hits += 1;
                continue;
            }
            stores.iter().for_each(|store| _ = put(store, number, now));
            if stores[0].keys() > 1_000 {
                turns += 1;
                let evicted = evict(&stores[turns % homes], now);
                let keys: Vec<u32> = short_keys(&evicted.keys);
                let eviction = Eviction {
                    group: 0,
                    epoch: Epoch::of(Millis(now)),
                    up_to: evicted.up_to,
                    keys: &keys,
                    all_but: None,
                };
                for store in &stores {
                    store.follow_eviction(&eviction, true);
                }
            }
        }
        hits
    };
    let of_one = hits(1);
    let of_three = hits(3);
    assert!(of_three + 300 >= of_one, "{of_three} hits, not {of_one}");
}

#[test]
fn expired_records_leave_first_and_only_volatile_ones_if_others_must_stay() {
    let store = store();
    for number in 0..100 {
        let ends = match number {
            0..30 => Some(Millis(5_000)),
            30..40 => Some(Millis(99_000)),
            _ => None,
        };
        let record = Record::value(version(1_000 + number), ends, Bytes::from_static(b"v"));
        store.apply(key(&store, &name(number)), (&record).into(), Millis(2_000));
    }
    // These are more than a turn evicts otherwise.
    assert_eq!(evict(&store, 6_000).keys.len(), 30);
    assert!((30..100).all(|number| holds(&store, number)));
    for _ in 0..20 {
        store.evict(0, Millis(7_000), |_, has_end| match has_end {
            true => EvictionTurn::Usual,
            false => EvictionTurn::Never,
        });
    }
    assert!((30..40).all(|number| !holds(&store, number)));
    assert!((40..100).all(|number| holds(&store, number)));
}

#[test]
fn some_keys_are_evicted_first_and_others_never() {
    let store = store();
    for number in 0..100 {
        put(&store, number, 1_000 + number);
    }
    let turn_of = |key: &[u8], _| match key {
        b"key:90" | b"key:91" => EvictionTurn::First,
        _ if key.ends_with(b"5") => EvictionTurn::Never,
        _ => EvictionTurn::Usual,
    };
    // It is in use, but still the first to go.
    assert!(holds(&store, 90));
    store.evict(0, Millis(9_000), turn_of);
    assert!(!holds(&store, 90) && !holds(&store, 91) && holds(&store, 80));
    for _ in 0..100 {
        store.evict(0, Millis(9_000), turn_of);
    }
    assert!((0..100).all(|number| holds(&store, number) == (number % 10 == 5)));
}

#[test]
fn a_store_that_copies_a_partition_takes_over_the_floor_of_its_source() {
    let store = store();
    put(&store, 1, 1_000);
    put(&store, 2, 2_000);
    put(&store, 3, 9_000);
    let kept = store.hasher.hash(&name(2));
    for partition in Store::partitions_of(0) {
        let epoch = Epoch::of(Millis(9_000));
        store.merge_floor(partition, version(5_000), |_, hash| hash == kept, epoch);
    }
    // The source has evicted the first key, or something newer of it.
    assert!(!holds(&store, 1) && holds(&store, 2) && holds(&store, 3));
    std::assert_matches!(put(&store, 1, 4_000), Applied::Superseded { .. });
}

#[test]
fn the_floor_of_a_wrong_clock_is_forgotten() {
    let store = store();
    put(&store, 1, 900_000);
    evict(&store, 900_001);
    let partition = key(&store, &name(1)).partition;
    store.forget_after(0, version(5_000));
    assert_eq!(store.eviction_floor(partition), version(5_000));
    let stamp = Stamp::fresh(version(6_000));
    put(&store, 1, 6_000);
    let held = store.summary(key(&store, &name(1)), Millis(0));
    assert_eq!(held.map(|held| held.stamp), Some(stamp));
}

/// A value of a megabyte and thousands of short ones make room for each other within a few turns.
#[test]
fn long_and_short_records_make_room_for_each_other() {
    let store = store();
    let long = Record::value(version(1_000), None, Bytes::from(vec![7; 1_000_000]));
    store.apply(key(&store, b"long"), (&long).into(), Millis(1_000));
    for number in 0..30_000 {
        put(&store, number, 2_000 + number);
    }
    let turns_for = |bytes| {
        let mut turns = 0;
        let mut freed = 0;
        while freed < bytes {
            freed += evict(&store, 50_000).bytes;
            turns += 1;
        }
        turns
    };
    // The long record is the oldest of its window.
    let windows = 30_000 * 8 / 7 / 4_096 + 8;
    let turns = turns_for(1_000_000);
    assert!(turns <= windows, "{turns}");
    assert!(store.summary(key(&store, b"long"), Millis(0)).is_none());
    let turns = turns_for(1_000_000);
    assert!(turns <= 120, "{turns}");
}

/// Regression test: a lock that one home had missed was taken for an evicted one.
#[test]
fn the_floor_does_not_count_for_keys_that_are_never_evicted() {
    let store = store();
    let lock = name(7);
    let exempt = lock.clone();
    let later = version(1_000);
    store.exempt(Box::new(move |key| (key == exempt).then_some(later)));
    let lock = key(&store, &lock);
    let other = key(&store, b"other");
    for key in [lock, other] {
        store.merge_floor(key.partition, version(5_000), |_, _| true, Epoch(0));
    }
    assert_eq!(store.summary_with_floor(lock, Millis(0)).1, version(1_000));
    assert_eq!(store.summary_with_floor(other, Millis(0)).1, version(5_000));
    // It may have been evicted before.
    let refused = Applied::Superseded {
        by: Prior::of(version(1_000)),
    };
    assert_eq!(put(&store, 7, 900), refused);
    std::assert_matches!(put(&store, 7, 4_000), Applied::Applied { .. });
}
