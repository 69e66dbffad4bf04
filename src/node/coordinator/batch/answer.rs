//! Passes the answers of replicas to the state machines.

use super::{Batch, Expected, Op, Purpose, ReplicaReply, State};
use crate::replica::Written;
use quorate_core::model::{Body, NodeTag, Prior, Stamp, Summary, Version};
use quorate_core::wire::Refusal;
use quorate_protocol::ReadReply;
use quorate_store::ExpiryChange;

impl Batch {
    /// Handles the answer of one replica to one operation.
    pub(super) fn on_reply(&self, state: &mut State, expected: Expected, reply: ReplicaReply) {
        let reply = match reply {
            ReplicaReply::Evaluated(read, replies) => {
                state.on_evaluated(expected.item, read, replies)
            }
            reply if state.items[expected.item].states.is_some() => {
                let Some(reply) = self.on_state(state, expected, reply) else {
                    return;
                };
                reply
            }
            reply => reply,
        };
        if let Some(ages) = &mut state.items[expected.item].ages {
            ages.on_reply(expected.replica);
        }
        // This node will know the new homes in a moment.
        let is_other_ring = matches!(reply, ReplicaReply::Failed(Some(Refusal::OtherRing)));
        state.items[expected.item].is_to_retry |= is_other_ring;
        match &state.items[expected.item].operation {
            Op::Read(_) => {
                self.on_read_reply(state, expected, reply);
                state.items[expected.item].drop_outdated_replies();
            }
            Op::Write { .. } => self.on_write_reply(state, expected, reply),
            Op::Expire(_) => self.on_expire_reply(state, expected, reply),
        }
    }

    pub(super) fn on_read_reply(
        &self,
        state: &mut State,
        expected: Expected,
        mut reply: ReplicaReply,
    ) {
        let Expected {
            item,
            replica,
            purpose,
        } = expected;
        let is_read = matches!(state.items[item].operation, Op::Read(_));
        if let ReplicaReply::Read(read_reply) = &mut reply
            && let Some(record) = &read_reply.record
        {
            let bytes = match record.body {
                // It shares the memory of the store.
                Body::Large(_) => 0,
                Body::Value(_) | Body::Tombstone => record.value_bytes(),
            };
            if state.items[item].may_be_deferred() && !state.room(item).fits(bytes) {
                // Do not hold it while waiting for other values: it is read again in its turn.
                read_reply.record = None;
            } else {
                state.room(item).keep(bytes);
            }
        }
        let flushed = self.shared.node.flushes.of(&state.items[item].key);
        let Some(op) = state.items[item].read_mut() else {
            return;
        };
        if let Some(up_to) = flushed {
            op.on_flush(up_to);
        }
        let mut is_contended = false;
        let mut actions = std::mem::take(&mut state.spare_reads);
        let reply = match flushed {
            Some(up_to) => without_flushed(reply, up_to),
            None => reply,
        };
        match (purpose, reply) {
            (Purpose::Held | Purpose::Final, ReplicaReply::Read(read_reply)) => {
                match self.observe(read_reply.held) {
                    Ok(()) if matches!(purpose, Purpose::Final) => {
                        op.on_final(replica, read_reply, &mut actions);
                    }
                    Ok(()) => op.on_reply(replica, read_reply, &mut actions),
                    // A version that other replicas would refuse does not count as a reply.
                    Err(refusal) => op.on_failed(replica, Some(refusal), &mut actions),
                }
            }
            // The replica holds something newer, which may be the result of an update of an older state than the one
            // read. Then the state read was never decided, and must not be returned. A strict read has to find out.
            (Purpose::Repaired, ReplicaReply::Written(Written::Superseded(_)))
                if op.is_strict() =>
            {
                op.on_promised(replica, &mut actions);
                is_contended = true;
            }
            // The replica holds something newer by now.
            (Purpose::Repaired, ReplicaReply::Written(Written::Superseded(by)))
                if is_read && op.on_overtaken(replica, by, &mut actions) => {}
            // An update is in progress there, perhaps of an older state than the one read. Unless a quorum
            // accepts the state read, it may be gone in a moment, and must not be returned. So the key is
            // read again, as an update. The same applies if the key changes faster than it can be read.
            (
                Purpose::Repaired,
                ReplicaReply::Written(Written::Promised(_) | Written::Superseded(_)),
            ) if is_read => {
                op.on_promised(replica, &mut actions);
                is_contended = true;
            }
            (Purpose::Repaired, ReplicaReply::Written(_)) => op.on_repaired(replica, &mut actions),
            (_, ReplicaReply::Failed(refusal)) => op.on_failed(replica, refusal, &mut actions),
            // Not a valid answer to this request: the same as none.
            _ => op.on_failed(replica, None, &mut actions),
        }
        state.items[item].is_contended |= is_contended;
        self.perform_read(state, item, actions);
    }

    pub(super) fn on_expire_reply(
        &self,
        state: &mut State,
        expected: Expected,
        reply: ReplicaReply,
    ) {
        let Expected {
            item,
            replica,
            purpose,
        } = expected;
        let flushed = self.shared.node.flushes.of(&state.items[item].key);
        let Op::Expire(op) = &mut state.items[item].operation else {
            return;
        };
        if let Some(up_to) = flushed {
            op.on_flush(up_to);
        }
        let reply = match flushed {
            Some(up_to) => without_flushed(reply, up_to),
            None => reply,
        };
        let Purpose::Expiry(version) = purpose else {
            return self.on_read_reply(state, expected, reply);
        };
        if op.expiry.version != version {
            // This is the reply to an earlier attempt.
            return;
        }
        match reply {
            ReplicaReply::Expiry {
                change:
                    ExpiryChange::Done {
                        now_held,
                        expired_at_before,
                    },
                is_complete,
            } => {
                op.note_before(now_held, expired_at_before);
                let mut actions = Vec::new();
                let read_reply = ReadReply {
                    held: now_held,
                    record: None,
                    is_complete,
                    floor: Version::default(),
                };
                op.read.on_reply(replica, read_reply, &mut actions);
                self.perform_read(state, item, actions);
            }
            ReplicaReply::Expiry {
                change: ExpiryChange::Superseded { by },
                ..
            } => self.restamp_expiry(state, expected, by),
            // It holds nothing, and has evicted something.
            ReplicaReply::Read(read_reply) => {
                let mut actions = Vec::new();
                op.read.on_reply(replica, read_reply, &mut actions);
                self.perform_read(state, item, actions);
            }
            other => self.on_read_reply(state, expected, other),
        }
    }

    pub(super) fn on_write_reply(
        &self,
        state: &mut State,
        expected: Expected,
        reply: ReplicaReply,
    ) {
        let Expected {
            item,
            replica,
            purpose,
        } = expected;
        let is_superseded = matches!(&reply, ReplicaReply::Written(Written::Superseded(_)));
        let may_restamp =
            matches!(&state.items[item].operation, Op::Write { op, .. } if op.may_restamp());
        let is_overtaken = is_superseded && may_restamp && state.has_later_write(item);
        if matches!(reply, ReplicaReply::Stored)
            && let Some(home) = self.view.homes(state.items[item].partition).get(replica)
        {
            self.shared
                .node
                .contacts
                .on_stored(*home, state.now.monotonic);
        }
        let flushed = self.shared.node.flushes.of(&state.items[item].key);
        let Op::Write { op, payload } = &mut state.items[item].operation else {
            return;
        };
        let Purpose::Written(version) = purpose else {
            return;
        };
        if let Some(up_to) = flushed {
            op.on_flush(up_to);
        }
        if let Some(sample) = &mut state.sample
            && sample.item == item
            && matches!(reply, ReplicaReply::Written(_))
        {
            sample.on_arrival(replica, self.shared.node.env.clock.monotonic());
        }
        let mut actions = std::mem::take(&mut state.spare_writes);
        let reply = match flushed {
            Some(up_to) => without_flushed(reply, up_to),
            None => reply,
        };
        match reply {
            ReplicaReply::Written(Written::Applied(prior)) => {
                op.on_applied(replica, version, prior, &mut actions);
            }
            ReplicaReply::Stored => op.on_stored(replica, &mut actions),
            // A version that other replicas would refuse does not supersede this write.
            ReplicaReply::Written(Written::Superseded(by)) if !self.is_sane(by) => {
                op.on_failed(replica, version, Some(Refusal::ClockDrift), &mut actions);
            }
            // A delta is superseded if its key was flushed or evicted, as it could be a moment later.
            ReplicaReply::Written(Written::Superseded(by))
                if is_overtaken || payload.kind.is_mergeable() =>
            {
                op.on_overtaken(replica, version, by, &mut actions);
            }
            ReplicaReply::Written(Written::Superseded(by)) => {
                op.on_superseded(replica, version, by, &mut actions);
            }
            ReplicaReply::Written(Written::Promised(ballot))
                if (ballot.node == NodeTag::NO_WRITER || self.is_sane(Prior::of(ballot)))
                    && !payload.kind.is_mergeable() =>
            {
                if let Some(ttl) = &mut payload.ttl {
                    ttl.on_refused(version, ballot, state.now.monotonic);
                }
                op.on_promised(replica, version, ballot, &mut actions);
            }
            ReplicaReply::Failed(refusal) => op.on_failed(replica, version, refusal, &mut actions),
            // Not a valid answer to this request: the same as none.
            _ => op.on_failed(replica, version, None, &mut actions),
        }
        self.perform_write(state, item, actions);
    }
}

/// A reply without flushed records: a replica that missed the flush still returns them.
fn without_flushed(reply: ReplicaReply, up_to: Version) -> ReplicaReply {
    let is_flushed = |stamp: Stamp| stamp.value <= up_to;
    let held = |held: Option<Summary>| held.filter(|summary| !is_flushed(summary.stamp));
    match reply {
        ReplicaReply::Read(read_reply) => ReplicaReply::Read(ReadReply {
            held: held(read_reply.held),
            record: read_reply
                .record
                .filter(|record| !is_flushed(record.stamp())),
            is_complete: read_reply.is_complete,
            floor: read_reply.floor,
        }),
        ReplicaReply::Written(Written::Applied(prior)) if prior.stamp.is_some_and(is_flushed) => {
            ReplicaReply::Written(Written::Applied(Prior::default()))
        }
        ReplicaReply::Expiry {
            change:
                ExpiryChange::Done {
                    now_held,
                    expired_at_before,
                },
            is_complete,
        } => ReplicaReply::Expiry {
            change: ExpiryChange::Done {
                now_held: held(now_held),
                expired_at_before: expired_at_before.filter(|_| held(now_held).is_some()),
            },
            is_complete,
        },
        ReplicaReply::Stored
        | ReplicaReply::Written(_)
        | ReplicaReply::Evaluated(..)
        | ReplicaReply::State(..)
        | ReplicaReply::Larger(_)
        | ReplicaReply::Expiry { .. }
        | ReplicaReply::Failed(_) => reply,
    }
}
