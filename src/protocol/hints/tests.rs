//! Tests of the queues of hints.

use proptest::prelude::*;

use super::*;
use quorate_core::model::HlcTime;

const HOME: NodeTag = NodeTag(1);

fn version(hlc: u64) -> Version {
    Version {
        hlc: HlcTime(hlc),
        node: NodeTag(9),
    }
}

fn record(hlc: u64, length: usize) -> Record {
    Record::value(version(hlc), None, Bytes::from(vec![7; length]))
}

fn expiry(hlc: u64, at: u64) -> Expiry {
    Expiry {
        version: version(hlc),
        at: Some(Millis(at)),
    }
}

fn queues(bytes_max: u64) -> HintQueues {
    HintQueues::new(HintLimits {
        bytes_max,
        window: Duration::from_secs(10),
    })
}

fn keep(queues: &mut HintQueues, key: &str, hlc: u64) -> Kept {
    queues.keep(HOME, key.as_bytes(), (&record(hlc, 10)).into(), Millis(hlc))
}

/// Regression test: the hint of a removed node replaced the value that another home was still to get.
#[test]
fn a_value_and_its_expiry_are_both_restored_in_any_order() {
    let value = Missed::Write(record(5, 10));
    let change = Missed::Expiry(MissedExpiry {
        expiry: expiry(7, 900),
        of: Some(version(5)),
    });
    let earlier = Missed::Expiry(MissedExpiry {
        expiry: expiry(6, 100),
        of: Some(version(5)),
    });
    for all in [[&value, &change, &earlier], [&change, &earlier, &value]] {
        let mut queues = queues(10_000);
        for missed in all {
            let missed = missed.clone();
            let since = Millis(7);
            queues.restore(HOME, b"a", Hint { missed, since });
        }
        let held = queues.read(b"a").unwrap();
        assert_eq!((held.version, held.expiry), (version(5), expiry(7, 900)));
    }
}

/// Regression test: the change of expiry counted as newer than the whole hint.
#[test]
fn a_change_of_expiry_does_not_hide_a_restored_hint_that_has_both() {
    let change = |at, of| MissedExpiry {
        expiry: expiry(at, 900),
        of: Some(version(of)),
    };
    let both = Missed::ExpiryThenWrite(Box::new(change(8, 6)), record(5, 10));
    for (held_at, newest) in [(7, 8), (9, 9)] {
        let mut queues = queues(10_000);
        for missed in [Missed::Expiry(change(held_at, 6)), both.clone()] {
            let since = Millis(9);
            queues.restore(HOME, b"a", Hint { missed, since });
        }
        let held = &queues.get(HOME, b"a").unwrap().missed;
        assert_eq!(held.write().map(|held| held.version), Some(version(5)));
        assert_eq!(held.expiry(), Some(change(newest, 6)));
    }
}

/// Regression test: if no home had taken the value, the one that it had replaced came back when it expired.
#[test]
fn an_expired_value_that_hides_another_leaves_a_tombstone() {
    let mut queues = queues(10_000);
    for (key, covers) in [(&b"a"[..], true), (b"b", false)] {
        let mut record = record(5, 10);
        record.expiry.at = Some(Millis(50));
        record.covers = covers;
        queues.keep(HOME, key, (&record).into(), Millis(5));
    }
    assert_eq!(queues.expire(Millis(49), |_| false).hints.len(), 0);
    assert_eq!(queues.expire(Millis(50), |_| false).hints.len(), 1);
    let left = queues.oldest(HOME, 10_000);
    assert_eq!(left.len(), 1);
    let write = left[0].1.write().unwrap();
    assert!(!write.is_value() && write.version == version(5));
    assert_eq!(queues.expire(Millis(51), |_| false).hints.len(), 0);
}

#[test]
fn the_newest_hint_of_a_key_stays_and_goes_to_the_end() {
    let mut queues = queues(10_000);
    assert_eq!(keep(&mut queues, "a", 5), Kept::Kept(Prior::default()));
    keep(&mut queues, "b", 6);
    let held = |hlc| Prior {
        stamp: Some(Stamp::fresh(version(hlc))),
        live: true,
    };
    assert_eq!(keep(&mut queues, "a", 4), Kept::Superseded(held(5)));
    assert_eq!(keep(&mut queues, "a", 7), Kept::Kept(held(5)));
    let order: Vec<_> = queues
        .oldest(HOME, 10_000)
        .into_iter()
        .map(|(k, _)| k)
        .collect();
    assert_eq!(order, ["b", "a"]);
    assert!(
        !queues.remove(HOME, b"a", Stamp::fresh(version(5))),
        "replaced since"
    );
    assert!(queues.remove(HOME, b"a", Stamp::fresh(version(7))));
    assert_eq!(queues.summaries()[&HOME].count, 1);
}

#[test]
fn a_full_store_refuses_but_lets_values_be_replaced() {
    let mut queues = queues(2 * (HINT_BYTES + 11));
    keep(&mut queues, "a", 1);
    keep(&mut queues, "b", 2);
    assert_eq!(keep(&mut queues, "c", 3), Kept::Full);
    std::assert_matches!(keep(&mut queues, "a", 4), Kept::Kept(_));
    assert_eq!(queues.count(), 2);
    assert_eq!(queues.remove_all(HOME).len(), 2);
    assert_eq!((queues.count(), queues.bytes()), (0, 0));
}

#[test]
fn expired_and_too_old_hints_are_dropped() {
    let mut queues = queues(10_000);
    keep(&mut queues, "old", 1_000);
    let ends = Record::value(version(2), Some(Millis(12_000)), Bytes::new());
    queues.keep(HOME, b"ends", (&ends).into(), Millis(9_000));
    keep(&mut queues, "stays", 9_500);
    let Ended { hints, too_old } = queues.expire(Millis(12_000), |_| false);
    let keys: Vec<_> = hints.iter().map(|(_, key)| &key[..]).collect();
    assert_eq!((keys, too_old), (vec![&b"old"[..], b"ends"], 1));
    assert_eq!(queues.count(), 1);
}

fn missed(hlc: u64, at: u64, of: Option<u64>) -> MissedExpiry {
    let of = of.map(version);
    let expiry = expiry(hlc, at);
    MissedExpiry { expiry, of }
}

#[test]
fn a_change_of_expiry_is_merged_with_its_value_in_either_order() {
    for expiry_first in [false, true] {
        let mut queues = queues(10_000);
        let change = |queues: &mut HintQueues| {
            queues.keep_expiry(HOME, b"a", missed(7, 99_000, Some(5)), Millis(7))
        };
        if expiry_first {
            change(&mut queues);
            assert_eq!(queues.read(b"a"), None);
        }
        keep(&mut queues, "a", 5);
        if !expiry_first {
            change(&mut queues);
        }
        let held = queues.read(b"a").unwrap();
        assert_eq!((held.version, held.expiry), (version(5), expiry(7, 99_000)));
        // A newer value has its own expiry.
        keep(&mut queues, "a", 8);
        assert_eq!(queues.read(b"a").unwrap().expiry.at, None);
        std::assert_matches!(change(&mut queues), Kept::Superseded(_));
    }
}

/// The home held a value of version 3, whose expiry changed at 7. Then a node whose clock is behind
/// wrote a new value at 5, without an expiry.
#[test]
fn the_expiry_of_an_older_value_does_not_apply_to_a_later_write() {
    for of in [Some(3), None] {
        let mut queues = queues(10_000);
        queues.keep_expiry(HOME, b"a", missed(7, 9_000, of), Millis(7));
        keep(&mut queues, "a", 5);
        assert_eq!(queues.read(b"a").unwrap().expiry.at, None);
        let hint = queues.get(HOME, b"a").unwrap();
        let write = record(5, 10);
        let both = Missed::ExpiryThenWrite(Box::new(missed(7, 9_000, of)), write.clone());
        assert_eq!(hint.missed, both);
        let given = after_replay(&record(3, 1), &hint.missed);
        assert_eq!(given.stamp(), write.stamp());
        assert_eq!(given.expiry.at, None);
    }
}

/// The expiry of a value of version 3 changed at 7, while a node whose clock is behind wrote
/// another value at 5.
#[test]
fn a_later_change_of_expiry_of_an_older_value_is_ignored() {
    let mut queues = queues(10_000);
    keep(&mut queues, "a", 5);
    let kept = queues.keep_expiry(HOME, b"a", missed(7, 9_000, Some(3)), Millis(7));
    std::assert_matches!(kept, Kept::Kept(_));
    let hint = queues.get(HOME, b"a").unwrap();
    assert_eq!(hint.missed, Missed::Write(record(5, 10)));
    // The home has taken the later value itself.
    let missed = Missed::Expiry(missed(7, 9_000, Some(3)));
    assert_eq!(after_replay(&record(5, 10), &missed), record(5, 10));
}

/// What a home that held this record holds after a hint was replayed to it.
fn after_replay(held: &Record, missed: &Missed) -> Record {
    let mut held = held.clone();
    if let Some(MissedExpiry { expiry, of }) = missed.expiry()
        && held.stamp().newest() <= expiry.version
        && of.is_none_or(|changed| changed >= held.version)
    {
        held.expiry = expiry;
    }
    match missed.write() {
        Some(write) if write.stamp() > held.stamp() => write.clone(),
        _ => held,
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Set,
    Expire(u64),
    /// A late change of expiry, which belongs to the value before the current one.
    LateExpire(u64),
}

fn steps() -> impl Strategy<Value = Vec<(u64, Step)>> {
    let at = 9_000_u64..9_009;
    let late = at.clone().prop_map(Step::LateExpire);
    let step = prop_oneof![Just(Step::Set), at.prop_map(Step::Expire), late];
    // Clocks differ: versions do not always rise in the order of the commands.
    let versions = Just((2_u64..14).collect::<Vec<_>>()).prop_shuffle();
    (versions, prop::collection::vec(step, 1..8))
        .prop_map(|(versions, steps)| versions.into_iter().zip(steps).collect())
}

proptest! {
    /// The merge rule: after a hint was replayed, a home holds what a home would hold that received
    /// each command directly, or a state that other homes hold too. It never holds a value with an
    /// expiry that no other home has given it.
    #[test]
    fn a_hint_gives_no_value_an_expiry_that_no_home_has(steps in steps()) {
        let first = record(1, 1);
        let mut queues = queues(10_000);
        let mut home = first.clone();
        let mut before = None;
        for (hlc, step) in steps {
            match step {
                Step::Set => {
                    let write = record(hlc, 10);
                    queues.keep(HOME, b"a", (&write).into(), Millis(1));
                    if write.stamp() > home.stamp() {
                        before = Some(home.version.hlc.0);
                        home = write;
                    }
                }
                Step::LateExpire(at) => {
                    if before.is_some() {
                        queues.keep_expiry(HOME, b"a", missed(hlc, at, before), Millis(1));
                    }
                }
                Step::Expire(at) => {
                    let of = Some(home.version.hlc.0);
                    if home.stamp().newest() <= version(hlc) {
                        queues.keep_expiry(HOME, b"a", missed(hlc, at, of), Millis(1));
                        home.expiry = expiry(hlc, at);
                    }
                }
            }
        }
        let given = queues.get(HOME, b"a").map_or_else(|| first.clone(), |hint| after_replay(&first, &hint.missed));
        prop_assert!(given.stamp() <= home.stamp(), "{given:?} is newer than {home:?}");
        if given.version == home.version && given.expiry.version == home.expiry.version {
            prop_assert_eq!(given.expiry, home.expiry);
        }
    }
}

proptest! {
    /// For any hints in any order: the total of bytes is right, and for each key the newest hint is
    /// left.
    #[test]
    fn totals_are_right_and_the_newest_hint_is_stored(
        steps in prop::collection::vec((0u64..3, 0u8..6, 1u64..50, 0usize..40, any::<bool>()), 1..200)
    ) {
        let mut queues = queues(4_000);
        let mut newest = BTreeMap::new();
        for (home, key, hlc, length, is_write) in steps {
            let home = NodeTag(home);
            let stamp = Stamp::fresh(version(hlc));
            if is_write {
                let kept = queues.keep(home, &[key], (&record(hlc, length)).into(), Millis(hlc));
                if matches!(kept, Kept::Kept(_)) {
                    newest.insert((home, key), hlc);
                }
            } else if queues.remove(home, &[key], stamp) {
                prop_assert_eq!(newest.remove(&(home, key)), Some(hlc));
            }
            let all: u64 = queues.iter().map(|(_, key, hint)| size(key, hint)).sum();
            prop_assert_eq!(all, queues.bytes());
            prop_assert!(queues.bytes() <= 4_000);
            prop_assert_eq!(queues.summaries().values().map(|s| s.bytes).sum::<u64>(), all);
        }
        let kept: BTreeMap<_, _> = queues
            .iter()
            .map(|(home, key, hint)| ((home, key[0]), hint.missed.stamp().value.hlc.0))
            .collect();
        prop_assert_eq!(kept, newest);
    }
}
