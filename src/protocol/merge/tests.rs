//! The classical histories, on replicas without a network.

use bytes::Bytes;

use super::*;
use quorate_core::model::{Dots, HlcTime, Kind, Mergeable, Millis, NodeTag, Packed, Version};
use quorate_core::wire::StatePart;

const LIMITS: EditLimits = EditLimits {
    siblings_max: 5,
    bytes_max: 1 << 20,
};

struct Home {
    actor: NodeTag,
    issuer: Issuer,
    state: Mergeable,
    now: Millis,
}

fn homes(kind: Kind) -> [Home; 3] {
    [1, 2, 3].map(|actor| Home {
        actor: NodeTag(actor),
        issuer: Issuer::default(),
        state: Mergeable::new(kind),
        now: Millis(1_000),
    })
}

impl Home {
    fn reply(&self, part: StatePart<'_>) -> MergeReply {
        let mut state = self.state.clone();
        reduce(&mut state, part);
        MergeReply::Held(Box::new(state), self.state.to_record().summary())
    }

    fn try_edit(&mut self, edit: Edit) -> Result<Mergeable, MergeError> {
        self.now.0 += 1;
        let members = edit.members()?;
        let members = members.as_deref().map(serde_bytes::Bytes::new);
        let part = members.map_or(StatePart::Lengths, StatePart::Members);
        let mut read = MergeRead::new(self.state.kind(), 1);
        read.on_reply(Source::CompleteHome, self.reply(part));
        let read = read.finish(HlcTime(0), self.now);
        let plan = edit.plan(&read, LIMITS, HlcTime::from_millis(self.now))?;
        let issued = plan.wanted().map(|wanted| {
            let hlc = HlcTime(wanted.after.0 + 1);
            let node = self.actor;
            self.issuer.issue(0, wanted, Version { hlc, node })
        });
        let delta = plan.finish(issued).expect("a change");
        self.state.merge(delta.clone());
        Ok(delta)
    }

    fn edit(&mut self, edit: Edit) -> Mergeable {
        self.try_edit(edit).unwrap()
    }

    /// Writes a value, and returns the context of a read after that.
    fn put(&mut self, context: &Dots, value: &str) -> Dots {
        self.edit(Edit::Put(context.clone(), value.to_owned().into(), None));
        self.state.seen().clone()
    }

    fn receive(&mut self, other: &Self) {
        self.state.merge(other.state.clone());
    }

    fn values(&self) -> Vec<Bytes> {
        let entries = self.state.entries().iter();
        let mut values: Vec<_> = entries.map(|(_, value)| value.clone()).collect();
        values.sort();
        values
    }
}

fn member(name: &str) -> Packed {
    Packed::new([name.as_bytes()].into_iter())
}

#[test]
fn the_cart_of_the_dynamo_paper_figure_3() {
    let [mut sx, mut sy, mut sz] = homes(Kind::Siblings);
    let d1 = sx.put(&Dots::default(), "D1");
    sy.receive(&sx);
    let d2 = sx.put(&d1, "D2");
    assert_eq!(sx.values(), ["D2"]);
    sy.put(&d2, "D3");
    sz.put(&d2, "D4");
    sx.receive(&sy);
    sx.receive(&sz);
    assert_eq!(sx.values(), ["D3", "D4"]);
    sx.put(&sx.state.seen().clone(), "D5");
    for mut home in [sy, sz] {
        home.receive(&sx);
        assert_eq!(home.values(), ["D5"]);
    }
}

#[test]
fn two_interleaved_stale_writers_leave_two_siblings_and_24_bytes_for_each_home() {
    let mut homes = homes(Kind::Siblings);
    let mut contexts = [Dots::default(), Dots::default()];
    for put in 0..10_000 {
        let edit = Edit::Put(contexts[put % 2].clone(), put.to_string().into(), None);
        let delta = homes[put % 3].edit(edit);
        for home in &mut homes {
            home.state.merge(delta.clone());
        }
        contexts[put % 2] = homes[0].state.seen().clone();
        assert!(homes[0].values().len() <= 2);
    }
    assert_eq!(homes[0].values(), ["9998", "9999"]);
    let mut encoded = Vec::new();
    contexts[1].encode(false, homes[0].state.written(), &mut encoded);
    assert_eq!(contexts[1].ranges().len(), 3);
    assert!(encoded.len() <= 3 * 24);
}

#[test]
fn a_wiped_coordinator_loses_neither_a_later_nor_a_blind_write() {
    let [mut a, mut b, _] = homes(Kind::Siblings);
    let first = a.put(&Dots::default(), "first");
    b.receive(&a);
    // Even its clock repeats itself.
    let [mut a, ..] = homes(Kind::Siblings);
    a.actor = NodeTag(4);
    a.put(&Dots::default(), "blind");
    a.put(&first, "second");
    b.receive(&a);
    assert_eq!(b.values(), ["blind", "second"]);
}

#[test]
fn a_tombstone_removes_what_it_saw_and_not_the_recreated_key() {
    let [mut a, mut deleting, mut stale] = homes(Kind::Siblings);
    let old = a.put(&Dots::default(), "old");
    stale.receive(&a);
    deleting.edit(Edit::Remove(old));
    // This home has purged the key, and the late tombstone is newer than the new value.
    a.state = Mergeable::new(Kind::Siblings);
    a.issuer = Issuer::default();
    a.put(&Dots::default(), "new");
    deleting.now.0 += 1_000;
    deleting.edit(Edit::Clear);
    a.receive(&deleting);
    a.receive(&stale);
    assert_eq!(a.values(), ["new"]);
}

#[test]
fn siblings_are_bounded_but_can_always_be_resolved() {
    let [mut a, ..] = homes(Kind::Siblings);
    let blind = |bytes| Edit::Put(Dots::default(), vec![0; bytes].into(), None);
    a.edit(blind(1 << 19));
    assert_eq!(a.try_edit(blind(3 << 18)), Err(MergeError::TooBig(1 << 20)));
    (0..4).for_each(|_| drop(a.edit(blind(1))));
    assert_eq!(a.try_edit(blind(1)), Err(MergeError::Siblings(5)));
    a.put(&a.state.seen().clone(), "all");
    assert_eq!(a.values(), ["all"]);
}

#[test]
fn a_deleted_counter_keeps_only_the_concurrent_increments() {
    let [mut a, mut b, _] = homes(Kind::Counter);
    a.edit(Edit::Add(100));
    b.receive(&a);
    b.edit(Edit::Clear);
    assert!(b.state.is_empty());
    a.edit(Edit::Add(-3));
    b.receive(&a);
    assert_eq!(b.state.count(), -3);
    assert_eq!(b.try_edit(Edit::Add(i64::MIN)), Err(MergeError::Overflow));
}

#[test]
fn expired_increments_do_not_return_from_a_home_that_missed_the_expiry() {
    let [mut a, mut stale, _] = homes(Kind::Counter);
    a.edit(Edit::Add(100));
    stale.receive(&a);
    stale.edit(Edit::Add(10));
    a.edit(Edit::Expire(Some(Millis(2_000))));
    a.now = Millis(2_000);
    a.edit(Edit::Add(1));
    a.receive(&stale);
    assert_eq!((a.state.count(), a.state.expires_at()), (1, None));
}

#[test]
fn a_value_is_evicted_unless_a_quorum_holds_it() {
    let [mut a, ..] = homes(Kind::Counter);
    a.edit(Edit::Add(100));
    for (holders, count) in [(1, 0), (2, 100)] {
        let mut read = MergeRead::new(Kind::Counter, 2);
        read.on_reply(Source::CompleteHome, MergeReply::Absent(a.state.written()));
        (0..holders).for_each(|_| read.on_reply(Source::CompleteHome, a.reply(StatePart::Whole)));
        assert_eq!(read.repair(), None);
        let mut next = read.finish(HlcTime(0), a.now).state.delta(HlcTime(0));
        next.merge(a.state.clone());
        assert_eq!(next.count(), count);
    }
}

#[test]
fn an_addition_wins_over_a_concurrent_removal_and_not_over_a_later_one() {
    let [mut a, mut b, _] = homes(Kind::MergeableSet);
    a.edit(Edit::Insert(member("x")));
    b.receive(&a);
    b.edit(Edit::Discard(member("x")));
    a.edit(Edit::Insert(member("x")));
    b.receive(&a);
    assert_eq!(b.values(), ["x"]);
    b.edit(Edit::Discard(member("x")));
    b.receive(&a);
    assert!(b.state.is_empty());
}

#[test]
fn the_delta_of_an_addition_does_not_grow_with_the_set() {
    let [mut a, ..] = homes(Kind::MergeableSet);
    let names: Vec<String> = (0..10_000).map(|number| number.to_string()).collect();
    a.edit(Edit::Insert(Packed::new(
        names.iter().map(String::as_bytes),
    )));
    let delta = a.edit(Edit::Insert(member(&"x".repeat(40))));
    assert_eq!(a.values().len(), 10_001);
    assert!(delta.to_record().value_bytes() <= 2 * 40);
}

#[test]
fn a_context_is_valid_only_unchanged_and_for_its_key_and_ring() {
    let [mut a, ..] = homes(Kind::Siblings);
    let context = a.put(&Dots::default(), "x");
    let key = ContextKey::new(7, b"cart");
    let signed = key.sign(&context);
    assert_eq!(key.open(&signed), Some(context));
    assert_eq!(ContextKey::new(8, b"cart").open(&signed), None);
    assert_eq!(ContextKey::new(7, b"card").open(&signed), None);
    for place in 0..signed.len() {
        let mut forged = signed.to_vec();
        forged[place] ^= 1;
        assert_eq!(key.open(&forged), None);
    }
}

#[test]
fn an_expiry_that_one_side_has_renewed_does_not_remove_its_sibling() {
    let [mut fresh, mut stale, _] = homes(Kind::Siblings);
    fresh.edit(Edit::Put(
        Dots::default(),
        "old".into(),
        Some(Millis(2_000)),
    ));
    stale.receive(&fresh);
    fresh.put(&fresh.state.seen().clone(), "renewed");
    stale.now = Millis(3_000);
    stale.put(&Dots::default(), "new");
    fresh.receive(&stale);
    assert_eq!(fresh.values(), ["new", "renewed"]);
}

#[test]
fn a_hint_with_only_an_expiry_is_not_an_emptied_set() {
    let [mut home, mut stand_in, _] = homes(Kind::MergeableSet);
    home.edit(Edit::Insert(member("a")));
    let mut read = MergeRead::new(Kind::MergeableSet, 2);
    read.on_reply(Source::IncompleteHome, home.reply(StatePart::Whole));
    stand_in.state = home.edit(Edit::Expire(Some(Millis(9_000))));
    read.on_reply(Source::StandIn, stand_in.reply(StatePart::Whole));
    assert!(read.finish(HlcTime(0), home.now).live_bytes > Some(0));
}

#[test]
fn a_counter_that_begins_again_after_a_purge_does_not_expire_with_the_old_one() {
    let [mut purged, mut late, _] = homes(Kind::Counter);
    purged.edit(Edit::Reset(5, Some(Millis(2_000))));
    late.receive(&purged);
    purged.state = Mergeable::new(Kind::Counter);
    purged.now = Millis(3_600_000);
    late.state.merge(purged.edit(Edit::Add(1)));
    late.state.drop_expired(purged.now);
    assert_eq!(late.state.count(), 1);
}
