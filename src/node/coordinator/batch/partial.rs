//! Reads that need only a part of their value, or none of it.
//!
//! They follow the protocol of all reads. But where that fetches a record, a home with a large value returns only the replies,
//! and the state machine gets a record without a value. So they differ only when a home needs a repair.

use bytes::Bytes;

use super::frames::{Expected, Purpose};
use super::item::{Item, Mode, PartialRead, Start};
use super::reply::ReplicaReply;
use super::{Batch, State};
use crate::coordinator::request::Action;
use crate::coordinator::slot::Deferred;
use crate::replica::Written;
use quorate_command::{Queries, Reply, Update};
use quorate_core::model::{Body, LARGE_COLLECTION_BYTES, Level, Record};
use quorate_core::wire::encode;
use quorate_net::LARGE_BYTES;
use quorate_protocol::{ReadOp, ReadReply};

impl PartialRead {
    /// Takes the reads out of an action. `None`: where it needs a record, it gets all of it.
    pub(super) fn of(start: &Start<'_>, action: &mut Action) -> Option<Box<Self>> {
        let node = &start.shared.node;
        // A home of the previous release cannot evaluate a read that it does not know.
        let needs_whole =
            |read: &Update| read.reads_all() || read.wire_version() > node.versions.oldest();
        let reads = match action {
            Action::Query(reads)
                if reads.iter().map(Update::bytes).sum::<usize>() < LARGE_BYTES
                    && !reads.iter().any(needs_whole) =>
            {
                std::mem::take(reads)
            }
            Action::Summary if !start.takes_large => Vec::new(),
            _ => return None,
        };
        let seed = if reads.iter().any(Update::is_random) {
            node.env.rng.next_u64()
        } else {
            0
        };
        let room = start.takes_large.then(|| match &reads[..] {
            [read] if read.returns_payload() => node.dumped_bytes_max(),
            _ => node.fetched_bytes_max(),
        });
        (start.mode == Mode::Ordered).then(|| {
            Box::new(Self {
                queries: Queries { reads, seed, room },
                ..Self::default()
            })
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut encoded = Vec::with_capacity(64);
        encode(&self.queries, &mut encoded);
        encoded.into()
    }
}

impl Item {
    /// The replies, if the value of this record has stayed on its home.
    pub(super) fn replies_for(&self, record: &Record) -> Option<&[Reply]> {
        let mut all = self.partial.as_ref()?.replies.iter();
        all.find(|(stamp, _)| *stamp == record.stamp())
            .map(|(_, replies)| &replies[..])
    }

    /// Frees the reply of a home that has turned out to be behind, if that of the newer value would not fit beside it. Should
    /// the read still end with the older value, it fails.
    #[inline]
    pub(super) fn drop_outdated_replies(&mut self) {
        let Some(room) = self
            .partial
            .as_ref()
            .and_then(|partial| partial.queries.room)
        else {
            return;
        };
        let open = self.read().filter(|op| op.outcome().is_none());
        let (Some(newest), Some(partial)) = (open.and_then(ReadOp::newest), &mut self.partial)
        else {
            return;
        };
        let outdated = partial
            .replies
            .iter_mut()
            .filter(|(stamp, _)| *stamp < newest.stamp);
        for reply in outdated.flat_map(|(_, replies)| replies) {
            if reply.bytes() > room / 2 {
                *reply = Reply::error(
                    "BUSY the value has changed while it was read; nothing was changed",
                );
            }
        }
    }

    /// Whether this replica will send a short answer, however large its value is.
    pub(super) fn is_evaluated_by(&self, replica: usize) -> bool {
        self.partial
            .as_ref()
            .is_some_and(|partial| !partial.is_put_off)
            && self.stand_in(replica).is_none()
    }
}

impl State {
    /// Keeps the replies of a home, and returns its answer as the state machine needs it.
    pub(super) fn on_evaluated(
        &mut self,
        item: usize,
        mut read: ReadReply,
        replies: Option<Vec<Reply>>,
    ) -> ReplicaReply {
        let may_be_deferred = self.items[item].may_be_deferred();
        let item = &mut self.items[item];
        let room = &mut self.parts[item.part].room;
        let (Some(partial), Some(held)) = (&mut item.partial, read.held) else {
            return ReplicaReply::Failed(None);
        };
        partial.is_put_off |= replies.is_none();
        let bytes = replies.iter().flatten().map(Reply::bytes).sum();
        if let Some(replies) = replies.filter(|_| !may_be_deferred || room.fits(bytes)) {
            room.keep(bytes);
            partial.replies.push((held.stamp, replies));
            read.record = Some(Record::without_value(held));
        }
        ReplicaReply::Read(read)
    }
}

impl Batch {
    /// Does without the repair of a large value, if the read is partial. Returns whether it does.
    pub(super) fn avoids_repair(&self, state: &mut State, number: usize, replica: usize) -> bool {
        let item = &state.items[number];
        let is_large = |record: &&Record| {
            item.partial.is_some()
                && (matches!(record.body, Body::Large(_)) || item.replies_for(record).is_some())
        };
        let Some(version) = item
            .read()
            .and_then(ReadOp::record)
            .filter(is_large)
            .map(|record| record.version)
        else {
            return false;
        };
        if item.read().is_some_and(|op| op.outcome().is_some()) {
            // The next update or anti-entropy repairs the home.
        } else if !version.is_plain() && matches!(item.level(), Level::Quorum | Level::Linearizable)
        {
            // The home has probably missed only a difference. If no others agree, the read continues as an update, which sends that.
            let expected = Expected {
                item: number,
                replica,
                purpose: Purpose::Repaired,
            };
            self.on_reply(
                state,
                expected,
                ReplicaReply::Written(Written::Promised(version)),
            );
        } else {
            let bytes = item.newest_bytes();
            state.defer(number, Deferred::Large { bytes });
            if let Some(partial) = &mut state.items[number].partial {
                partial.needs_whole = true;
            }
        }
        true
    }

    /// Lets a read that continues as an update know that its value is large.
    pub(super) fn note_large(&self, item: &Item) {
        if item.newest_bytes() >= LARGE_COLLECTION_BYTES {
            self.shared
                .updater
                .proposer()
                .note_large(&item.key, item.newest_bytes());
        }
    }
}
