//! Keyspace notifications: messages about what happened to keys, for subscribers of `__keyevent@0__:expired` and similar
//! channels.
//!
//! They are switched on for the whole ring: see [`RingPolicy`](crate::policy::RingPolicy).

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::Notify;

use quorate_command::{EventClasses, KeyEvent};
use quorate_core::model::{ChannelKind, Database, PartitionId, Published, lock};

/// Whose subscribers a message is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// The subscribers of all nodes.
    Ring,
    /// The subscribers of this node.
    Own,
    /// The subscribers of this node, and of the nodes that are not homes of this partition.
    NonHomes(PartitionId),
}

/// Which messages this node sends, and those that it has yet to send.
#[derive(Debug, Default)]
pub struct KeyEvents {
    wanted: AtomicU16,
    waiting: Mutex<Waiting>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    events: VecDeque<(KeyEvent, Bytes, Audience)>,
    bytes: usize,
}

impl KeyEvents {
    /// Sets which messages are wanted.
    pub(crate) fn set(&self, classes: EventClasses) {
        self.wanted.store(classes.bits(), Ordering::Relaxed);
    }

    /// Which messages are wanted.
    #[must_use]
    pub fn wanted(&self) -> EventClasses {
        EventClasses::of_bits(self.wanted.load(Ordering::Relaxed))
    }

    /// Whether messages about such events are wanted.
    #[must_use]
    pub fn wants(&self, event: KeyEvent) -> bool {
        let wanted = self.wanted();
        // Checked for each command: mostly nothing is wanted.
        wanted.bits() != 0 && wanted.has(event.class()) && (wanted.has(b'K') || wanted.has(b'E'))
    }

    /// Whether any event that commands cause is wanted.
    #[must_use]
    pub fn follows_commands(&self) -> bool {
        let wanted = self.wanted.load(Ordering::Relaxed);
        wanted & OF_COMMANDS != 0 && wanted & CHANNELS != 0
    }

    /// Something happened to a key, which has the prefix of its database. If too many events wait, it is left out.
    pub fn note(&self, event: KeyEvent, key: &[u8]) {
        self.note_for(Audience::Ring, event, key);
    }

    /// Notes an event for the subscribers of some nodes.
    pub fn note_for(&self, audience: Audience, event: KeyEvent, key: &[u8]) {
        if !self.wants(event) || Database::split(key).0.is_hidden() {
            return;
        }
        let mut waiting = lock(&self.waiting);
        let bytes = key.len() + EVENT_BYTES;
        if waiting.bytes + bytes <= WAITING_BYTES_MAX {
            waiting.bytes += bytes;
            let event = (event, Bytes::copy_from_slice(key), audience);
            waiting.events.push_back(event);
            drop(waiting);
            self.arrived.notify_one();
        }
    }

    /// The next messages. Waits until there are some.
    pub fn next(&self) -> BoxFuture<'_, Vec<(Audience, Published)>> {
        Box::pin(async move {
            loop {
                let events: Vec<_> = {
                    let mut waiting = lock(&self.waiting);
                    let mut bytes = 0;
                    let size = |(_, key, _): &(KeyEvent, Bytes, Audience)| key.len() + EVENT_BYTES;
                    let fits = |event: &&(KeyEvent, Bytes, Audience)| {
                        // At least one, however long.
                        let is_first = bytes == 0;
                        bytes += size(event);
                        is_first || bytes <= BYTES_AT_ONCE
                    };
                    let count = waiting.events.iter().take_while(fits).count();
                    let events: Vec<_> = waiting.events.drain(..count).collect();
                    waiting.bytes -= events.iter().map(size).sum::<usize>();
                    events
                };
                if !events.is_empty() {
                    let messages = events.iter().flat_map(|(event, key, audience)| {
                        self.messages(*event, key)
                            .map(|message| (*audience, message))
                    });
                    return messages.collect();
                }
                self.arrived.notified().await;
            }
        })
    }

    fn messages(&self, event: KeyEvent, key: &Bytes) -> impl Iterator<Item = Published> {
        let wanted = self.wanted();
        let (database, name) = Database::split(key);
        let number = database.number();
        let event = event.name().as_bytes();
        let of_key = wanted.has(b'K').then(|| {
            let channel = [format!("__keyspace@{number}__:").as_bytes(), name].concat();
            (channel.into(), Bytes::from_static(event))
        });
        let of_event = wanted.has(b'E').then(|| {
            let channel = [format!("__keyevent@{number}__:").as_bytes(), event].concat();
            (channel.into(), key.slice_ref(name))
        });
        let messages = of_key.into_iter().chain(of_event);
        messages.map(|(channel, text)| Published {
            kind: ChannelKind::Channel,
            channel,
            text,
        })
    }
}

/// `g$lshz`, `n` and `m`.
const OF_COMMANDS: u16 = 0b10_0100_0011_1111;
/// `K` and `E`.
const CHANNELS: u16 = 0b01_1000_0000_0000;
/// How much memory events may use until they are sent.
const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// What an event uses besides its key.
const EVENT_BYTES: usize = 64;
/// A node that is silent delays the next messages, so many go together.
const BYTES_AT_ONCE: usize = 128 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_shown_as_in_redis() {
        for (given, shown) in [
            ("KEA", "AKE"),
            ("Ex", "xE"),
            ("E$xlg", "g$lxE"),
            ("KEgm", "gKEm"),
            ("nKE", "nKE"),
            ("g$lshzxetdE", "AE"),
            ("", ""),
        ] {
            let classes = EventClasses::from_letters(given.as_bytes()).unwrap();
            assert_eq!(classes.to_string(), shown);
        }
        assert_eq!(EventClasses::of_bits(OF_COMMANDS).to_string(), "g$lshznm");
        assert_eq!(EventClasses::of_bits(CHANNELS).to_string(), "KE");
        assert_eq!(EventClasses::from_letters(b"Eq"), None);
    }

    #[tokio::test]
    async fn only_wanted_events_become_messages() {
        let events = KeyEvents::default();
        events.note(KeyEvent::Expired, b"k");
        events.set(EventClasses::from_letters(b"KEx").unwrap());
        events.note(KeyEvent::Del, b"k");
        events.note(KeyEvent::Expired, &Database::SYSTEM.key(b"k"));
        events.note(KeyEvent::Expired, &Database::try_from(3).unwrap().key(b"k"));
        let expected = [
            ("__keyspace@3__:k", "expired"),
            ("__keyevent@3__:expired", "k"),
        ];
        let expected = expected.map(|(channel, text)| Published {
            kind: ChannelKind::Channel,
            channel: Bytes::from(channel),
            text: Bytes::from(text),
        });
        assert_eq!(
            events.next().await,
            expected.map(|message| (Audience::Ring, message))
        );
        events.set(EventClasses::default());
        assert!(!events.wants(KeyEvent::Expired));
    }

    #[test]
    fn events_that_nobody_sends_do_not_fill_the_memory() {
        let events = KeyEvents::default();
        events.set(EventClasses::from_letters(b"EA").unwrap());
        for _ in 0..1_000 {
            events.note(KeyEvent::Set, &[b'k'; 60_000]);
        }
        assert!(lock(&events.waiting).bytes <= WAITING_BYTES_MAX);
        assert!(lock(&events.waiting).events.len() > 10);
    }
}
