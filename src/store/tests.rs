use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use quorate_core::model::{
    Body, Digest, Expiry, HlcTime, KeyLock, Kind, LockedValue, NodeTag, Record, Stamp,
    TransactionId, Version,
};

const NOW: Millis = Millis(1_000);

fn store() -> Store {
    let limits = Limits {
        partitions: 16,
        tombstone_age: Duration::from_secs(600),
    };
    Store::new(KeyHasher::new("test"), limits)
}

fn key(store: &Store, bytes: &'static [u8]) -> HashedKey<'static> {
    let hash = store.hasher.hash(bytes);
    HashedKey {
        bytes,
        hash,
        partition: PartitionId(u16::try_from(hash >> 60).unwrap()),
    }
}

fn version(hlc: u64) -> Version {
    Version {
        hlc: HlcTime(hlc),
        node: NodeTag(1),
    }
}

fn value(hlc: u64, ends: Option<u64>, text: &'static str) -> Record {
    Record::value(
        version(hlc),
        ends.map(Millis),
        Bytes::from_static(text.as_bytes()),
    )
}

fn put(store: &Store, name: &'static [u8], record: &Record) -> Applied {
    store.apply(key(store, name), record.into(), NOW)
}

fn held(store: &Store, name: &'static [u8], now: u64) -> Option<Record> {
    store.read(key(store, name), Millis(now), |record| {
        record.map(|r| r.to_record())
    })
}

#[test]
fn only_newer_writes_are_applied() {
    let store = store();
    assert_eq!(
        put(&store, b"k", &value(5, None, "a")),
        Applied::Applied {
            prior: Prior::default()
        }
    );
    let by = Prior {
        stamp: Some(Stamp::fresh(version(5))),
        live: true,
    };
    assert_eq!(
        put(&store, b"k", &value(4, None, "b")),
        Applied::Superseded { by }
    );
    assert_eq!(held(&store, b"k", 1_000), Some(value(5, None, "a")));
    assert_eq!(
        put(&store, b"k", &value(6, None, "c")),
        Applied::Applied { prior: by }
    );
    assert_eq!((store.keys(), store.tombstones()), (1, 0));
}

#[test]
fn a_delete_leaves_a_tombstone_that_older_writes_cannot_pass() {
    let store = store();
    put(&store, b"k", &value(5, None, "a"));
    put(&store, b"k", &Record::tombstone(version(7)));
    std::assert_matches!(put(&store, b"k", &value(6, None, "b")), Applied::Superseded { by } if !by.live);
    assert_eq!(
        held(&store, b"k", 1_000).map(|r| r.body),
        Some(Body::Tombstone)
    );
    assert_eq!((store.keys(), store.tombstones()), (0, 1));
}

#[test]
fn an_expired_record_is_never_returned_and_freed_by_the_sweep() {
    let store = store();
    let k = key(&store, b"k");
    put(&store, b"k", &value(5, Some(2_000), "a"));
    assert!(held(&store, b"k", 1_999).is_some());
    assert_eq!(held(&store, b"k", 2_000), None);
    assert_eq!(store.roll(0, Epoch(0), Millis(3_499)).freed, 0);
    // Regression test: a sweep right after the expiry left nothing to send a notification about.
    assert_eq!(store.expired(0, Millis(1_900), Millis(2_400)).len(), 1);
    assert_eq!(store.roll(0, Epoch(0), Millis(3_500)).freed, 1);
    assert_eq!((store.keys(), store.bytes()), (0, 0));
    // It expired so soon after the write that digests never counted it.
    assert_eq!(store.digest(k.partition), Digest::default());
}

#[test]
fn a_change_of_expiry_keeps_the_value_and_loses_to_newer_writes() {
    let store = store();
    let k = key(&store, b"k");
    put(&store, b"k", &value(5, None, "a"));
    let expiry = |hlc, at: Option<u64>| Expiry {
        version: version(hlc),
        at: at.map(Millis),
    };
    let superseded = store.change_expiry(k, expiry(4, Some(9_000)), NOW);
    assert_eq!(
        superseded,
        ExpiryChange::Superseded {
            by: Stamp::fresh(version(5))
        }
    );
    let ExpiryChange::Done {
        now_held: Some(summary),
        expired_at_before: None,
    } = store.change_expiry(k, expiry(6, Some(9_000)), NOW)
    else {
        panic!("the expiry is newer than the value")
    };
    assert_eq!(
        summary.stamp,
        Stamp {
            value: version(5),
            expiry: version(6)
        }
    );
    assert_eq!(summary.expires_at, Some(Millis(9_000)));
    // The value is still that of the write at 5: a write at 6 or later replaces it, including its
    // expiry.
    put(&store, b"k", &value(7, None, "b"));
    assert_eq!(held(&store, b"k", 9_000), Some(value(7, None, "b")));
    let absent = store.change_expiry(key(&store, b"absent"), expiry(8, Some(9_000)), NOW);
    assert_eq!(
        absent,
        ExpiryChange::Done {
            now_held: None,
            expired_at_before: None
        }
    );
}

proptest! {
    /// Replicas that received the same writes in any order hold the same and have the same digest. Only
    /// the flag that a record leaves a tombstone may differ until they have synced.
    #[test]
    fn digests_agree_when_contents_do(
        writes in prop::collection::vec((0usize..5, 1u64..50, prop::option::of(500u64..5_000), any::<bool>()), 0..40),
        seed in any::<u64>(),
    ) {
        const NAMES: [&[u8]; 5] = [b"a", b"b", b"c", b"d", b"e"];
        let record = |hlc: u64, ends: Option<u64>, delete: bool| {
            if delete { Record::tombstone(version(hlc)) } else { value(hlc, ends, "v") }
        };
        let mut once = BTreeMap::new();
        for &(name, hlc, ends, delete) in &writes {
            // Each version belongs to a single write.
            once.entry(hlc).or_insert((name, ends, delete));
        }
        let forward = store();
        let shuffled = store();
        let mut order: Vec<_> = once.iter().collect();
        for (hlc, (name, ends, delete)) in &order {
            put(&forward, NAMES[*name], &record(**hlc, *ends, *delete));
        }
        order.sort_by_key(|(hlc, _)| (*hlc ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        for (hlc, (name, ends, delete)) in &order {
            put(&shuffled, NAMES[*name], &record(**hlc, *ends, *delete));
        }
        for name in NAMES {
            for (from, to) in [(&forward, &shuffled), (&shuffled, &forward)] {
                if let Some(record) = held(from, name, 0) {
                    put(to, name, &record);
                }
            }
        }
        let mut bytes = 0;
        for name in NAMES {
            let k = key(&forward, name);
            prop_assert_eq!(held(&forward, name, 0), held(&shuffled, name, 0));
            prop_assert_eq!(forward.digest(k.partition), shuffled.digest(k.partition));
            bytes += forward.groups.get(&group_of(k.partition)).map_or_default(|p| p.find(k).map_or_default(|(_, packed)| packed.bytes()));
        }
        prop_assert_eq!(forward.bytes(), bytes);
        prop_assert_eq!(forward.keys() + forward.tombstones(), shuffled.keys() + shuffled.tombstones());
    }
}

/// The start of this epoch.
fn start_of(number: u64) -> u64 {
    number * u64::try_from(Epoch::DURATION.as_millis()).unwrap()
}

/// A version written in this millisecond.
fn at(ms: u64) -> Version {
    Version {
        hlc: HlcTime::from_millis(Millis(ms)),
        node: NodeTag(1),
    }
}

fn roll(store: &Store, epoch: u64) -> Rolled {
    store.roll(0, Epoch(epoch), Epoch(epoch).end())
}

#[test]
fn a_digest_covers_the_writes_up_to_its_epoch() {
    let one = store();
    let other = store();
    let k = key(&one, b"k");
    for store in [&one, &other] {
        roll(store, 9);
        store.apply(
            k,
            (&Record::value(at(start_of(8)), None, Bytes::new())).into(),
            NOW,
        );
        roll(store, 10);
    }
    let before = one.digest(k.partition);
    assert_eq!(before, other.digest(k.partition));
    // Writes after the digest epoch change nothing until the digest advances.
    let later = Record::value(at(start_of(11) + 5), None, Bytes::new());
    one.apply(k, (&later).into(), NOW);
    assert_eq!(one.digest(k.partition), before);
    roll(&one, 11);
    assert_ne!(one.digest(k.partition), before);
    roll(&other, 11);
    assert_eq!(other.digest(k.partition), before);
    // Late writes count at once.
    other.apply(k, (&later).into(), NOW);
    assert_eq!(one.digest(k.partition), other.digest(k.partition));
    // A clock that was set back.
    roll(&one, 10);
    assert_eq!(one.digest(k.partition), Digest::default());
    roll(&one, 12);
    assert_eq!(one.digest(k.partition), other.digest(k.partition));
}

#[test]
fn records_that_expire_soon_are_not_counted() {
    let one = store();
    let other = store();
    let k = key(&one, b"k");
    let ends = start_of(30);
    for store in [&one, &other] {
        let record = Record::value(at(start_of(1)), Some(Millis(ends)), Bytes::new());
        store.apply(k, (&record).into(), NOW);
        roll(store, 10);
        assert_ne!(store.digest(k.partition), Digest::default());
        assert!(!store.states(k.partition, Epoch(10)).is_empty());
        roll(store, 25);
        assert_eq!(store.digest(k.partition), Digest::default());
        assert!(store.states(k.partition, Epoch(25)).is_empty());
    }
    // One frees expired records by a clock that is ahead.
    assert_eq!(one.roll(0, Epoch(27), Millis(ends + 1_500)).freed, 1);
    assert_eq!(roll(&other, 27).freed, 0);
    assert_eq!(one.digest(k.partition), other.digest(k.partition));
    assert_eq!((one.keys(), other.keys()), (0, 1));
}

#[test]
fn a_record_that_expires_before_the_one_it_replaced_leaves_a_tombstone() {
    let long = Record::value(at(start_of(1)), None, Bytes::from_static(b"long"));
    let short = Record::value(
        at(start_of(2)),
        Some(Millis(start_of(5))),
        Bytes::from_static(b"short"),
    );
    for order in [[&long, &short], [&short, &long]] {
        let store = store();
        let k = key(&store, b"k");
        for record in order {
            store.apply(k, record.into(), NOW);
        }
        roll(&store, 3);
        let digest = store.digest(k.partition);
        assert_ne!(digest, Digest::default(), "it is counted until it expires");
        assert_eq!(roll(&store, 9).freed, 1);
        assert_eq!((store.keys(), store.tombstones()), (0, 1));
        assert_eq!(
            store.digest(k.partition),
            digest,
            "its expiry changes nothing"
        );
        // A replica that missed the second write cannot bring the first one back.
        std::assert_matches!(store.apply(k, (&long).into(), NOW),
            Applied::Superseded { by } if !by.live);
        // Neither does a replica that has not freed the value yet bring it back.
        let late = Record {
            kind: Kind::String,
            covers: false,
            ..short.clone()
        };
        store.apply(k, (&late).into(), Millis(start_of(10)));
        roll(&store, 12);
        assert_eq!((store.keys(), store.tombstones()), (0, 1));
    }
    // If the last record expires after the ones that it replaced, there is no tombstone.
    let store = store();
    let k = key(&store, b"k");
    for (written, ends) in [(1, 4), (2, 5), (3, 6)] {
        let record = Record::value(
            at(start_of(written)),
            Some(Millis(start_of(ends))),
            Bytes::new(),
        );
        store.apply(k, (&record).into(), NOW);
    }
    roll(&store, 9);
    assert_eq!((store.keys(), store.tombstones()), (0, 0));
}

#[test]
fn old_tombstones_are_left_out_of_digests_and_purged_on_request() {
    let store = store();
    let k = key(&store, b"k");
    store.apply(k, (&Record::tombstone(at(start_of(1)))).into(), NOW);
    roll(&store, 2);
    assert_ne!(store.digest(k.partition), Digest::default());
    assert!(!store.has_aged(k.partition));
    assert_eq!(store.purge(&[k.partition]), 0);
    // Ten minutes.
    roll(&store, 148);
    assert_eq!(store.digest(k.partition), Digest::default());
    assert!(store.has_aged(k.partition));
    assert_eq!(
        store.states(k.partition, Epoch(148)).len(),
        1,
        "others may need it"
    );
    let other = PartitionId((k.partition.0 + 1) % 16);
    assert_eq!(store.purge(&[other]), 0);
    assert_eq!(store.purge(&[k.partition]), 1);
    assert_eq!((store.tombstones(), store.bytes()), (0, 0));
    assert!(!store.has_aged(k.partition));
}

#[test]
fn a_partition_is_cleared_and_its_neighbours_are_not() {
    let store = store();
    let a = key(&store, b"a");
    let b = key(&store, b"b");
    assert_ne!(a.partition, b.partition);
    for k in [a, b] {
        store.apply(
            k,
            (&Record::value(at(start_of(1)), None, Bytes::new())).into(),
            NOW,
        );
    }
    roll(&store, 2);
    let digest = store.digest(b.partition);
    assert_eq!(
        (store.clear(&[a.partition]), store.clear(&[a.partition])),
        (1, 0)
    );
    assert_eq!(
        (store.keys(), store.digest(a.partition)),
        (1, Digest::default())
    );
    assert_eq!(store.digest(b.partition), digest);
    assert_eq!(store.scrub(0), Scrubbed::default());
}

#[test]
fn damaged_records_are_found_and_removed() {
    let store = store();
    let names: [&[u8]; 3] = [b"a", b"b", b"c"];
    for name in names {
        let long = Bytes::from(vec![7; 5_000]);
        for value in [Bytes::from_static(b"short"), long] {
            let version = at(start_of(1) + value.len() as u64);
            store.apply(
                key(&store, name),
                (&Record::value(version, None, value)).into(),
                NOW,
            );
        }
        roll(&store, 2);
        assert_eq!(store.scrub(0), Scrubbed::default());
    }
    for (name, at) in [(b"a" as &[u8], 0), (b"b", 40)] {
        let k = key(&store, if name == b"a" { b"a" } else { b"b" });
        assert!(store.alter(k, |bytes| bytes[at] ^= 4));
        let found = store.scrub(0);
        assert_eq!((found.damaged, found.partitions), (1, vec![k.partition]));
        assert_eq!(held(&store, k.bytes, 0), None);
    }
    assert_eq!(store.keys(), 1);
    assert_eq!(store.scrub(0), Scrubbed::default());
}

proptest! {
    /// A fault anywhere in a record, including its flags and lengths, destroys that record and no
    /// other.
    #[test]
    fn damage_anywhere_in_a_record_destroys_only_that_record(
        victim in 0u8..40, at_byte in any::<prop::sample::Index>(), flip in 1u8.., deleted in 0u8..40,
    ) {
        let store = store();
        let names: Vec<&'static [u8]> = (0..40u8).map(|n| &*format!("key-{n}").into_bytes().leak()).collect();
        let mut held_before = Vec::new();
        // Hashes decide the partition of a key; in tests one group holds all partitions.
        for (n, name) in names.iter().enumerate() {
            let value = Bytes::from(vec![7; n * 7]);
            let record = Record::value(at(start_of(1) + n as u64), None, value);
            store.apply(key(&store, name), (&record).into(), NOW);
            held_before.push(held(&store, name, 0));
        }
        let k = key(&store, names[usize::from(victim)]);
        let is_altered = store.alter(k, |bytes| {
            let place = at_byte.index(bytes.len());
            bytes[place] ^= flip;
        });
        prop_assert!(is_altered);
        // Other operations read the group, or close holes in it, meanwhile.
        for n in (0..40u8).filter(|n| *n != victim && n.is_multiple_of(2)) {
            let name = names[usize::from(n)];
            let record = Record::value(at(start_of(1) + 100 + u64::from(n)), None, Bytes::from(vec![8; 900]));
            store.apply(key(&store, name), (&record).into(), NOW);
            held_before[usize::from(n)] = held(&store, name, 0);
        }
        let _shown = store.states(k.partition, Epoch(0));
        let _left = store.scan(k.partition, None, |_, _| true);
        let gone = deleted != victim;
        if gone {
            let k = key(&store, names[usize::from(deleted)]);
            store.apply(k, (&Record::tombstone(at(start_of(1) + 1_000))).into(), NOW);
            held_before[usize::from(deleted)] = held(&store, k.bytes, 0);
        }
        let damaged: u64 = (0..store.groups()).map(|group| store.scrub(group).damaged).sum();
        prop_assert_eq!(damaged, 1);
        for (n, name) in names.iter().enumerate() {
            let expected = if n == usize::from(victim) { &None } else { &held_before[n] };
            prop_assert_eq!(&held(&store, name, 0), expected, "{}", n);
        }
        prop_assert_eq!(store.keys(), 39 - u64::from(gone));
        prop_assert_eq!(store.tombstones(), u64::from(gone));
        for group in 0..store.groups() {
            prop_assert_eq!(store.scrub(group), Scrubbed::default());
        }
    }

    /// After any operations in any order, the digests are the same as if they are computed from
    /// scratch.
    #[test]
    fn incremental_digests_equal_a_recount(
        steps in prop::collection::vec((0usize..4, 0u64..12, prop::option::of(0u64..60), 0u8..4), 1..60),
    ) {
        const NAMES: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];
        let store = store();
        let mut now = 10;
        let mut epoch = 5;
        for (number, (name, ahead, ends, what)) in steps.into_iter().enumerate() {
            now += u64::from(what == 3);
            let version = at(start_of(now + ahead).saturating_sub(start_of(3)) + number as u64);
            let ends = ends.map(|ends| Millis(start_of(now + ends)));
            let k = key(&store, NAMES[name]);
            match what {
                0 => { store.apply(k, (&Record::tombstone(version)).into(), NOW); }
                1 => { store.change_expiry(k, Expiry { version, at: ends }, NOW); }
                2 => { store.apply(k, (&Record::value(version, ends, Bytes::new())).into(), NOW); }
                _ => {
                    epoch = if ahead == 0 { epoch - 1 } else { now - 1 };
                    store.roll(0, Epoch(epoch), Millis(start_of(now)));
                }
            }
            prop_assert_eq!(store.scrub(0), Scrubbed::default());
        }
    }
}

proptest! {
    #[test]
    fn a_record_packed_before_is_applied_like_any_other(
        writes in prop::collection::vec((1u64..20, prop::option::of(900u64..2_000), any::<bool>(), any::<bool>()), 1..30),
    ) {
        let copied = store();
        let ready = store();
        for (hlc, ends, is_long, is_deleted) in writes {
            let text = if is_long { "long ".repeat(20_000) } else { "short".to_owned() };
            let mut record = Record::value(version(hlc), ends.map(Millis), Bytes::from(text));
            if is_deleted {
                record.body = Body::Tombstone;
            }
            let at = key(&ready, b"k");
            let packed = ReadyRecord::new(b"k", (&record).into());
            let applied = ready.apply_ready(at, (&record).into(), packed, NOW);
            prop_assert_eq!(put(&copied, b"k", &record), applied);
            prop_assert_eq!(held(&copied, b"k", 0), held(&ready, b"k", 0));
            prop_assert_eq!(copied.keys(), ready.keys());
            prop_assert_eq!(copied.bytes(), ready.bytes());
        }
    }
}

#[test]
fn a_change_of_expiry_of_an_older_value_leaves_a_newer_one_alone() {
    let store = store();
    let k = key(&store, b"k");
    put(&store, b"k", &value(5, None, "new"));
    let expiry = Expiry {
        version: version(7),
        at: Some(Millis(9_000)),
    };
    let change = |of| store.change_expiry_of(k, expiry, Some(of), NOW);
    let ends = |change| match change {
        ExpiryChange::Done { now_held, .. } => now_held.unwrap().expires_at,
        other @ ExpiryChange::Superseded { .. } => panic!("{other:?}"),
    };
    assert_eq!(ends(change(version(3))), None);
    assert_eq!(ends(change(version(5))), Some(Millis(9_000)));
}

/// Regression test: a young lock was seen once, and then nobody looked for it again.
#[test]
fn locked_keys_are_looked_for_until_they_are_old() {
    let store = store();
    let id = TransactionId {
        coordinator: NodeTag(1),
        slot: 1,
        number: 1,
    };
    let begun = HlcTime::from_millis(Millis(1_000));
    let lock = KeyLock { id, begun };
    let record = Record {
        kind: Kind::Locked,
        ..Record::value(at(1_000), None, LockedValue::header(&lock, None))
    };
    assert!(!store.take_has_locked());
    put(&store, b"k", &record);
    let locked = |before| {
        let groups = 0..store.groups();
        groups
            .flat_map(|group| store.locked(group, Millis(before)))
            .count()
    };
    for (before, expected) in [(500, 0), (1_000, 0), (1_001, 1)] {
        assert!(store.take_has_locked());
        assert_eq!(locked(before), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    /// With more keys and expiries than a catalog keeps.
    #[test]
    fn counts_and_listings_are_those_of_a_pass(
        steps in prop::collection::vec((0..120_u8, 0..8_u8, 0..400_u64, 0..3_usize), 300..600),
    ) {
        use quorate_core::model::Database;
        let store = store();
        for (time, (name, action, ttl, length)) in (1_000..).zip(steps) {
            let database = Database::try_from(i64::from(name % 10 == 0)).unwrap();
            let bytes = database.key(&[b'k', name]).into_owned();
            let hash = store.hasher.hash(&bytes);
            let key = HashedKey { bytes: &bytes, hash, partition: store.partition_of(hash) };
            let now = Millis(time);
            let version = version(time);
            let at = (ttl < 300).then_some(Millis(time + ttl));
            match action {
                0 => drop(store.apply(key, (&Record::tombstone(version)).into(), now)),
                1 => drop(store.change_expiry(key, Expiry { version, at }, now)),
                2 => drop(store.evict_key(key, version, store.digest_epoch())),
                _ => drop(store.apply(key, (&Record::value(version, at, vec![0; [1, 9, 9_000][length]].into())).into(), now)),
            }
            if ttl % 8 != 0 {
                continue;
            }
            let mut hashes = Vec::new();
            let mut live = 0;
            let mut ttls = 0;
            store.sizes(0, |sized| {
                if Database::split(sized.key).0 == database {
                    hashes.push(store.hasher.hash(sized.key));
                    live += u64::from(Summary::of(sized.record).is_live(now));
                    ttls += sized.record.expiry.at.map_or_default(|at| at.0.saturating_sub(time));
                }
            });
            let mut counted = Vec::new();
            let mut listed = Vec::new();
            store.count_keys(0, now, true, &mut counted);
            let counted = counted.iter().flat_map(|partition| &partition.databases).filter(|counts| counts.0 == database.number());
            prop_assert_eq!(counted.fold((0, 0), |sum, counts| (sum.0 + counts.1.keys, sum.1 + counts.1.ttl_ms)), (live, ttls));
            store.list_in_order(0, database, 0..=u64::MAX, |record| {
                listed.push(record.position().0);
                std::ops::ControlFlow::Continue(())
            });
            hashes.sort_unstable();
            prop_assert_eq!(listed, hashes);
        }
    }
}
