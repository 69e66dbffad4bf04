//! Brings a key's sloppy write from the stand-ins before the key is updated.
//!
//! Safety does not depend on this. But an update that misses the write is discarded when the hint arrives.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::timeout_at;

use super::Updater;
use quorate_command::Step;
use quorate_core::model::{NodeTag, Record};
use quorate_core::wire::{FrameError, call};
use quorate_net::{Lane, Response, time_budget};
use quorate_protocol::Contact;
use quorate_protocol::times::absent_after;

/// What a stand-in has of a key.
enum Hinted {
    Nothing,
    Whole(Record),
    /// A value of this length, which it has left out.
    Large(u64),
}

impl Hinted {
    fn read(
        reply: Result<call::ReadReply<'_>, call::NoReply>,
        response: &Response<'_>,
    ) -> Result<Self, FrameError> {
        Ok(match reply {
            Ok(call::ReadReply::Record { record: Some(hint) }) => {
                Self::Whole(response.keep(hint.into()))
            }
            Ok(call::ReadReply::Summary { held: Some(hint) }) => {
                Self::Large(hint.value_bytes.unwrap_or(0))
            }
            _ => Self::Nothing,
        })
    }
}

impl Updater {
    /// The nodes that may hold a sloppy write of a key, and answer. Usually there are none.
    pub(crate) fn sloppy_stand_ins(&self, key: &[u8]) -> Vec<NodeTag> {
        let node = &self.0.node;
        let owed = self.0.owed.borrow();
        if owed.sloppy().is_empty() {
            return Vec::new();
        }
        let view = Arc::clone(&node.view.borrow());
        let liveness = node.liveness(&view, node.env.clock.monotonic());
        let partition = node.hashed(&view, key).partition;
        let holds = |tag: &NodeTag| {
            owed.sloppy().contains(tag)
                && view
                    .homes(partition)
                    .iter()
                    .any(|home| owed.stand_ins(*home).contains(tag))
        };
        // After a change of the ring, a stand-in may be a home.
        view.homes(partition)
            .iter()
            .copied()
            .chain(view.stand_ins(partition))
            .filter(|tag| holds(tag) && liveness.contact(*tag) >= Contact::Late)
            .take(ASKED_MAX)
            .collect()
    }

    /// Applies the newest write that these nodes hold, if that is possible now.
    pub(super) async fn catch_up(&self, key: &Bytes, stand_ins: Vec<NodeTag>) {
        let node = &self.0.node;
        if !node.presence(key, false).has_voters() {
            return;
        }
        let hints = join_all(
            stand_ins
                .into_iter()
                .map(|stand_in| self.hint_at(stand_in, key)),
        )
        .await;
        let Some(hint) = hints
            .into_iter()
            .flatten()
            .filter(|hint| hint.is_sloppy)
            .max_by_key(Record::stamp)
        else {
            return;
        };
        let until = node.env.clock.monotonic() + absent_after(node.timeout);
        let _left_to_its_holder = self.step(key.clone(), self.replay_step(&hint), until).await;
    }

    /// The step that applies a sloppy hint. Its ballot must be newer, so the clock is moved past the hint if that is allowed.
    pub(crate) fn replay_step(&self, hint: &Record) -> Step {
        let node = &self.0.node;
        let _too_far_ahead = node.clock.admit(hint.stamp(), node.env.clock.wall());
        Step::Replay(Box::new(hint.into()))
    }

    async fn hint_at(&self, stand_in: NodeTag, key: &Bytes) -> Option<Record> {
        let node = &self.0.node;
        if stand_in == node.self_tag {
            return node
                .service
                .as_ref()?
                .handoff
                .read(key, |hint| hint.cloned());
        }
        let key = ByteSlice::new(key);
        let mut bytes = 0;
        for lane in [Lane::Foreground, Lane::Large] {
            let deadline =
                node.env.clock.monotonic() + time_budget(absent_after(node.timeout), bytes);
            let call = node.call(stand_in, lane, deadline).timed();
            let reply = match lane {
                Lane::Large => call.send_one(call::HintedReadLarge { key }, Hinted::read),
                _ => call.send_one(call::HintedRead { key }, Hinted::read),
            };
            match timeout_at(deadline, reply.ok()?).await.ok()?.ok()? {
                Hinted::Nothing => break,
                Hinted::Whole(hint) => return Some(hint),
                Hinted::Large(length) => bytes = node.value_bytes_max.min(length.try_into().ok()?),
            }
        }
        None
    }
}

/// A write goes to the first stand-ins of its key that it can reach.
const ASKED_MAX: usize = 8;
