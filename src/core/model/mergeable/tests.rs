//! The laws of merging.

use proptest::prelude::*;

use super::*;

const KINDS: [Kind; 3] = [Kind::Siblings, Kind::Counter, Kind::MergeableSet];

fn merged(a: &Mergeable, b: &Mergeable) -> Mergeable {
    let mut a = a.clone();
    a.merge(b.clone());
    a
}

/// Three replicas, each of which has received some of the deltas that they made.
fn replicas() -> impl Strategy<Value = [Mergeable; 3]> {
    let step = (0..3usize, 0..8u8, any::<i64>(), any::<[bool; 3]>());
    (0..3usize, prop::collection::vec(step, 0..40)).prop_map(|(kind, steps)| {
        let kind = KINDS[kind];
        let mut states = [(); 3].map(|()| Mergeable::new(kind));
        let mut issued = [None::<DotRange>; 3];
        for (ms, (writer, action, amount, receivers)) in (10..).zip(steps) {
            let now = HlcTime::from_millis(Millis(ms));
            let mut delta = states[writer].delta(now);
            match action {
                0 => delta.remove(states[writer].seen()),
                1 => delta.raise_floor(HlcTime::from_millis(Millis(ms - 8))),
                2 => delta.expire(Some(Millis(ms + 2))),
                3 => issued[writer] = None,
                _ => {
                    let actor = NodeTag(writer as u64);
                    let mut range = DotRange::from(Dot { time: now, actor });
                    range.after = issued[writer].map_or(range.after, |before| before.last);
                    let mut values = vec![Bytes::from(amount.to_string())];
                    if kind == Kind::Counter {
                        range.born = issued[writer].map_or(now, |before| before.born);
                        range.last.total = range.after.total.wrapping_add(amount);
                        values.clear();
                    }
                    issued[writer] = Some(range);
                    delta.add(range, values);
                }
            }
            let receivers = states.iter_mut().zip(receivers).filter(|(_, is)| *is);
            receivers.for_each(|(state, _)| state.merge(delta.clone()));
        }
        states
    })
}

proptest! {
    #[test]
    fn merging_is_commutative_idempotent_and_associative([a, b, c] in replicas()) {
        prop_assert_eq!(merged(&a, &b), merged(&b, &a));
        prop_assert_eq!(&merged(&a, &a), &a);
        prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
    }

    #[test]
    fn records_have_equal_stamps_only_for_equal_states([a, b, _] in replicas()) {
        let record = a.to_record();
        prop_assert_eq!(record.stamp() == b.to_record().stamp(), a == b);
        prop_assert_eq!(Mergeable::of((&record).into()), Some(a));
    }

    #[test]
    fn a_record_expires_when_nothing_is_left([mut a, _, _] in replicas(), now in 1..60u64) {
        let record = a.to_record();
        a.drop_expired(Millis(now));
        prop_assert_eq!(record.is_expired(Millis(now)), a.is_empty());
    }
}

#[test]
fn a_record_cannot_hide_a_time_that_is_later_than_its_version() {
    let mut record = Mergeable::new(Kind::Siblings).delta(HlcTime(9)).to_record();
    record.version.hlc = HlcTime(8);
    assert_eq!(Mergeable::of((&record).into()), None);
}
