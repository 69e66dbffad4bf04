//! Which keyspace events a command on several keys causes, in the order of Redis.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::facts::JointEvents;
use super::{MultiKeyCommand, States};
use crate::{Host, KeyEvent, Known, Reply};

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
    pub(super) fn of(multi_key: &MultiKeyCommand, states: &States) -> Self {
        let keys = multi_key.ring_keys(states.database());
        let values = keys
            .iter()
            .filter_map(|key| Some((key.clone(), states.of(key)?.known()?)));
        Self {
            values: values.collect(),
            keys,
        }
    }

    /// Notes the events of the command, which has returned this reply.
    pub(super) fn note(
        self,
        multi_key: &MultiKeyCommand,
        reply: &Reply,
        after: &States,
        host: &mut Host,
    ) {
        use {JointEvents as V, KeyEvent as E};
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
        match multi_key.operation.facts().events {
            _ if matches!(reply, Reply::Error(_)) => {}
            V::Read => of.read(keys),
            V::Merged(event) => {
                of.read(keys);
                of.changed(&[event], first);
            }
            V::Stored(event) => of.stored(event, first, &keys[1..]),
            V::Deleted => keys.iter().for_each(|key| of.changed(&[], key)),
            V::Written(events) if is_done => keys.iter().for_each(|key| of.changed(events, key)),
            // Redis deletes the target first, so it is always new.
            V::Copied if is_done => of.host.note(&[E::New, E::CopyTo], last),
            V::Copied => of.read(&keys[..1]),
            V::Moved(events) if is_done && first != last => of.moved(events, first, last),
            V::MovedElement(from, to) if is_done => {
                of.changed(to.push_events(), last);
                of.changed(from.pop_events(), first);
            }
            V::MovedMember if is_done && first != last => {
                of.changed(&[E::SRem], first);
                // The target may have had the member already.
                if of.before.get(last).copied() != of.now(last) {
                    of.changed(&[E::SAdd], last);
                }
            }
            V::Noted | V::Written(_) | V::Moved(_) | V::MovedElement(..) | V::MovedMember => {}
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
