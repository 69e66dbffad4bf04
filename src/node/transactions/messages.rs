//! What transactions publish.
//!
//! Messages are delivered between the commit and the unlock. So a subscriber that gets one finds all its writes, and the
//! messages of the next transaction on one of its keys come later.

use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::work::{Messenger, Notes, Work};
use crate::state::pubsub::repeatable_id;
use quorate_command::Reply;
use quorate_core::model::{Published, lock};

/// What the transactions of a group need after the commit, while no other node may unlock their keys.
#[derive(Default)]
pub(super) struct AfterCommit {
    messenger: Option<Arc<dyn Messenger>>,
    publishers: Vec<Arc<Mutex<Notes>>>,
    /// See [`Work::notes_writes`].
    pub(super) writer: Option<Arc<Mutex<Notes>>>,
}

impl AfterCommit {
    pub(super) fn add(&mut self, applied: &Work) {
        if !lock(&applied.notes).messages.is_empty() {
            self.messenger = Some(Arc::clone(&applied.messenger));
            self.publishers.push(Arc::clone(&applied.notes));
        }
        if applied.notes_writes {
            self.writer = Some(Arc::clone(&applied.notes));
        }
    }

    pub(super) const fn has_messages(&self) -> bool {
        !self.publishers.is_empty()
    }

    /// Delivers the messages of all transactions together.
    pub(super) async fn publish(&self) {
        let Some(messenger) = &self.messenger else {
            return;
        };
        let messages = Vec::from_iter(
            self.publishers
                .iter()
                .flat_map(|notes| lock(notes).messages.clone()),
        );
        let ids = Vec::from_iter(self.publishers.iter().flat_map(|notes| {
            let notes = lock(notes);
            let first = notes.first_message;
            (0..notes.messages.len() as u64)
                .map(move |place| first.map(|(ledger, first)| repeatable_id(ledger, first + place)))
        }));
        let mut counts = messenger.deliver(&messages, &ids).await.into_iter();
        for notes in &self.publishers {
            let mut notes = lock(notes);
            notes.receivers = counts.by_ref().take(notes.messages.len()).collect();
        }
    }
}

impl Work {
    /// Counts the receivers that its scripts have had to guess. Returns whether there were any such channels.
    pub(super) async fn count_receivers(&self) -> bool {
        let channels = lock(&self.notes).host.take_uncounted();
        if channels.is_empty() {
            return false;
        }
        let probes = Vec::from_iter(channels.iter().cloned().map(|(kind, channel)| Published {
            kind,
            channel,
            text: Bytes::new(),
        }));
        let counts = self.messenger.count(&probes).await;
        lock(&self.notes)
            .host
            .receivers
            .extend(channels.into_iter().zip(counts));
        true
    }

    /// Gives each `PUBLISH` outside a script its reply, in place of the number of its message.
    pub(crate) fn fill_in_receivers(&self, replies: &mut [Reply]) {
        let notes = lock(&self.notes);
        for ((_, multi_key), reply) in self.slices.iter().flatten().zip(replies) {
            if let (Some(_), Reply::Integer(number)) = (multi_key.message(), &*reply) {
                let count = usize::try_from(*number)
                    .ok()
                    .and_then(|number| notes.receivers.get(number));
                *reply = Reply::integer(count.copied().unwrap_or(0));
            }
        }
    }
}
