//! Which keyspace events a command on several keys causes, in the order of Redis.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::events::{of_list, of_write};
use super::super::{Host, KeyEvent, Known, ListUpdate, NewExpiry, Reply};
use super::operands::Combined;
use super::sets::SetsJoint;
use super::sorted_sets::RankedJoint;
use super::{Joint, JointOperation, States};

/// The keys of a command as they were before it.
pub(super) struct Before {
    /// The keys as the ring uses them, in the order of the arguments.
    keys: Vec<Bytes>,
    values: BTreeMap<Bytes, Known>,
}

/// Compares keys before and after a command, and notes the events.
struct Comparison<'a> {
    before: BTreeMap<Bytes, Known>,
    after: &'a States,
    host: &'a mut Host,
}

impl Before {
    pub(super) fn of(joint: &Joint, states: &States) -> Self {
        let keys = joint.ring_keys(states.database());
        let values = keys
            .iter()
            .filter_map(|key| Some((key.clone(), states.of(key)?.known()?)));
        Self {
            values: values.collect(),
            keys,
        }
    }

    /// Notes the events of the command, which has returned this reply.
    pub(super) fn note(self, joint: &Joint, reply: &Reply, after: &States, host: &mut Host) {
        use {JointOperation as O, KeyEvent as E};
        let keys = &self.keys[..];
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
            return;
        };
        let mut of = Comparison {
            before: self.values,
            after,
            host,
        };
        let is_done = !matches!(reply, Reply::Nil | Reply::Integer(0));
        match &joint.operation {
            _ if matches!(reply, Reply::Error(_)) => {}
            // The commands that they consist of have noted theirs.
            O::One(_) | O::Script(_) | O::Pop(_) | O::Blocking(_) | O::Streams(_) => {}
            O::HllMerge => {
                of.read(keys);
                of.changed(&[E::PfAdd], first);
            }
            O::HllCount | O::Get | O::Exists | O::Subsequence(_) => of.read(keys),
            O::Sets(SetsJoint::Combine(_, false) | SetsJoint::Count(_)) => of.read(keys),
            O::Ranked(
                RankedJoint::Combine {
                    is_stored: false, ..
                }
                | RankedJoint::Count(_),
            ) => of.read(keys),
            O::Sets(SetsJoint::Combine(how, true)) => {
                let event = match how {
                    Combined::Union => E::SUnionStore,
                    Combined::Intersection => E::SInterStore,
                    Combined::Difference => E::SDiffStore,
                };
                of.stored(event, first, &keys[1..]);
            }
            O::Ranked(RankedJoint::Combine { how, .. }) => {
                let event = match how {
                    Combined::Union => E::ZUnionStore,
                    Combined::Intersection => E::ZInterStore,
                    Combined::Difference => E::ZDiffStore,
                };
                of.stored(event, first, &keys[1..]);
            }
            O::Ranked(RankedJoint::StoreRange(..)) => of.stored(E::ZRangeStore, first, &keys[1..]),
            O::StorePlaces(_, event) => of.stored(*event, first, &keys[1..]),
            O::Sort(sort) if sort.is_stored => of.stored(E::SortStore, first, &keys[1..]),
            O::Sort(_) => of.read(keys),
            O::Bits(_) => of.stored(E::Set, first, &keys[1..]),
            O::Delete => keys.iter().for_each(|key| of.changed(&[], key)),
            O::Set(_) => of.written(NewExpiry::Never, keys),
            O::SetAll(set) if is_done => of.written(set.expiry, keys),
            // Redis deletes the target first, so it is always new.
            O::Copy(..) if is_done => of.host.note(&[E::New, E::CopyTo], last),
            O::Copy(..) => of.read(&keys[..1]),
            O::Rename(_) if is_done && first != last => {
                of.moved([E::RenameFrom, E::RenameTo], first, last);
            }
            O::Move(_) if is_done => of.moved([E::MoveFrom, E::MoveTo], first, last),
            O::MoveElement(from, to) if is_done => {
                let (push, pop) = of_list(&ListUpdate::Move(*from, *to)).split_at(1);
                of.changed(push, last);
                of.changed(pop, first);
            }
            O::Sets(SetsJoint::Move(_)) if is_done && first != last => {
                of.changed(&[E::SRem], first);
                // The target may have had the member already.
                if of.before.get(last).copied() != of.now(last) {
                    of.changed(&[E::SAdd], last);
                }
            }
            O::Publish(_) | O::SetAll(_) | O::Rename(_) | O::Move(_) => {}
            O::MoveElement(..) | O::Sets(SetsJoint::Move(_)) => {}
        }
    }
}

impl Comparison<'_> {
    fn now(&self, key: &Bytes) -> Option<Known> {
        self.after.of(key)?.known()
    }

    fn read(&mut self, keys: &[Bytes]) {
        for key in keys.iter().filter(|key| !self.before.contains_key(*key)) {
            self.host.note(&[KeyEvent::KeyMiss], key);
        }
    }

    fn written(&mut self, expiry: NewExpiry, keys: &[Bytes]) {
        keys.iter()
            .for_each(|key| self.changed(of_write(expiry), key));
    }

    /// Notes that a value has gone to another key, which always counts as new.
    fn moved(&mut self, [left, arrived]: [KeyEvent; 2], source: &Bytes, target: &Bytes) {
        self.host.note(&[KeyEvent::New], target);
        self.host.note(&[left], source);
        self.host.note(&[arrived], target);
    }

    /// An empty result deletes the target.
    fn stored(&mut self, event: KeyEvent, target: &Bytes, sources: &[Bytes]) {
        self.read(sources);
        self.changed(self.now(target).map(|_| event).as_slice(), target);
    }

    /// Notes events of a key, and that it was created or deleted: once, however often the command names it.
    fn changed(&mut self, events: &[KeyEvent], key: &Bytes) {
        let now = self.now(key);
        if now.is_some_and(|now| self.before.insert(key.clone(), now).is_none()) {
            self.host.note(&[KeyEvent::New], key);
        }
        self.host.note(events, key);
        if now.is_none() && self.before.remove(key).is_some() {
            self.host.note(&[KeyEvent::Del], key);
        }
    }
}
