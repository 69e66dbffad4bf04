//! Checks that the commands on one key, from any number of clients, fit one order.
//!
//! A value lists the numbers of the commands that have built it, so replies show which of the failed ones have taken effect.

use std::collections::BTreeSet;

/// The numbers of the commands in a value. It is empty if the key is missing.
pub(super) type Value = Vec<u64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Read,
    Set,
    /// The value may expire at any time.
    SetBriefly,
    SetIfMissing,
    Append,
    Delete,
}

#[derive(Debug, Clone)]
pub(super) struct Call {
    /// Also the moment of its start, on the same count as `ended`.
    pub(super) id: u64,
    pub(super) effect: Effect,
    /// `None`: it has failed, and may take effect at any later time, or never.
    pub(super) ended: Option<u64>,
    /// The value that it has found, if its reply shows that.
    pub(super) found: Option<Value>,
    pub(super) text: String,
}

impl Call {
    fn after(&self, old: &Value) -> Option<Value> {
        self.found
            .as_ref()
            .is_none_or(|found| found == old)
            .then(|| match self.effect {
                Effect::SetIfMissing if !old.is_empty() => old.clone(),
                Effect::Read => old.clone(),
                Effect::Set | Effect::SetBriefly | Effect::SetIfMissing => vec![self.id],
                Effect::Append => [old, &[self.id][..]].concat(),
                Effect::Delete => Vec::new(),
            })
    }
}

/// `may_evict`: the key may vanish at any time, and a read may miss it while it is being evicted.
pub(super) fn check(calls: &[Call], may_evict: bool) -> Result<(), String> {
    let first_seen = |id: u64| {
        let showing = calls
            .iter()
            .filter(|call| call.found.as_ref().is_some_and(|found| found.contains(&id)));
        showing.filter_map(|call| call.ended).min()
    };
    let is_miss = |call: &Call| call.effect == Effect::Read && call.found == Some(Value::new());
    let sure = calls
        .iter()
        .filter(|call| !(may_evict && is_miss(call)))
        .filter_map(|call| Some((call, call.ended.or_else(|| first_seen(call.id))?)));
    let mut sure = Vec::from_iter(sure);
    sure.sort_by_key(|(call, _)| call.id);
    let is_brief = |call: &&Call| call.effect == Effect::SetBriefly;
    let brief = BTreeSet::from_iter(calls.iter().filter(is_brief).map(|call| call.id));
    let failed = calls.iter().filter(|call| {
        call.ended.is_none()
            && (call.effect == Effect::Delete || (is_brief(call) && first_seen(call.id).is_none()))
    });
    let mut deletes = Vec::from_iter(failed.map(|call| call.id));
    deletes.sort_unstable();
    // The calls that are left, the value, and how many failed deletes have taken effect.
    let mut todo = vec![(Vec::from_iter(0..sure.len()), Value::new(), 0)];
    let mut seen = BTreeSet::new();
    let mut least = sure.len();
    while let Some((left, value, used)) = todo.pop() {
        least = least.min(left.len());
        let Some(first_end) = left.iter().map(|place| sure[*place].1).min() else {
            return Ok(());
        };
        let is_free = may_evict || value.first().is_some_and(|id| brief.contains(id));
        let may_vanish = !value.is_empty()
            && (is_free || deletes.get(used).is_some_and(|begun| *begun < first_end));
        let vanished =
            may_vanish.then(|| (left.clone(), Value::new(), used + usize::from(!is_free)));
        let begun = left
            .iter()
            .take_while(|place| sure[**place].0.id < first_end);
        let steps = begun.filter_map(|&next| {
            let rest = Vec::from_iter(left.iter().copied().filter(|place| *place != next));
            Some((rest, sure[next].0.after(&value)?, used))
        });
        todo.extend(
            vanished
                .into_iter()
                .chain(steps)
                .filter(|state| seen.insert(state.clone())),
        );
    }
    let stuck = sure[sure.len() - least].0.id;
    let lines = Vec::from_iter(
        calls
            .iter()
            .map(|call| format!("{}-{:?} {}", call.id, call.ended, call.text)),
    );
    Err(format!(
        "no order fits, from about {stuck} on:\n{}",
        lines.join("\n")
    ))
}

#[test]
fn a_stale_read_is_found_and_a_failed_write_may_come_late() {
    let call = |id, effect, ended, found: Option<&[u64]>| Call {
        id,
        effect,
        ended,
        found: found.map(<[_]>::to_vec),
        text: String::new(),
    };
    let sets = |second| {
        [
            call(1, Effect::Set, Some(2), None),
            call(3, Effect::Set, second, None),
        ]
    };
    let reads = [
        call(5, Effect::Read, Some(6), Some(&[1])),
        call(7, Effect::Read, Some(8), Some(&[3])),
    ];
    assert!(check(&[sets(Some(4)), reads.clone()].concat(), true).is_err());
    assert_eq!(check(&[sets(None), reads].concat(), false), Ok(()));
    let missed = [
        call(5, Effect::Read, Some(6), Some(&[])),
        call(7, Effect::Read, Some(8), Some(&[])),
    ];
    let calls = [sets(Some(4)), missed].concat();
    assert_eq!(
        [false, true].map(|may_evict| check(&calls, may_evict).is_ok()),
        [false, true]
    );
}
