//! Sends requests to replicas: to peers through the outbox, to this node's own copy directly.

use std::sync::Arc;

use futures_util::future::join_all;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::Instant;

use super::frames::{Own, ReplicaRequest, Unsent};
use super::{Batch, Expected, Op, Purpose, ReplicaReply, State, count};
use crate::calls::outbox::FrameKeys;
use crate::service::CallerRing;
use crate::service::own::{NO_VALUE, OwnReply, OwnRequest};
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::model::{Expiry, RecordRef, Version};
use quorate_core::wire::{Operation, StateWanted, call, to_wire};
use quorate_env::Now;
use quorate_net::LARGE_BYTES;
use quorate_protocol::{ReadOp, ReadReply, Voters};

impl Batch {
    pub(super) fn start_all(&self, state: &mut State) {
        self.shared.updater.proposer().flush_notices();
        self.shared.node.send_notices();
        let dropped = self.drop_copies(state);
        for number in 0..state.items.len() {
            if number % PREFETCH_KEYS == 0 && number + 1 < state.items.len() {
                let next = state.items[number..].iter().take(PREFETCH_KEYS);
                let own = next.filter(|item| {
                    self.homes(item.partition)
                        .contains(&self.shared.node.self_tag)
                });
                if let Some(replica) = self.shared.node.replica() {
                    replica.prefetch(own.map(|item| &item.key));
                }
            }
            self.start_item(state, number);
        }
        self.ask_for_ages(state);
        self.ask_for_leases(state, dropped);
    }

    pub(super) fn start_item(&self, state: &mut State, number: usize) {
        if state.items[number].is_left_to_update() {
            return state.leave_to_update(number);
        }
        let homes = self.homes_of(&state.items[number]);
        let node = &self.shared.node;
        let now = state.now.monotonic;
        if let Op::Write { op, .. } = &mut state.items[number].operation {
            if homes
                .iter()
                .any(|home| !self.down.is_empty() && !self.is_reachable(*home))
            {
                op.spare(Voters::those(homes.len(), |home| {
                    !self.is_reachable(homes[home])
                }));
            } else if node.versions.has_older_callers() {
                op.spare(Voters::those(homes.len(), |home| {
                    node.contacts.has_stored(homes[home], now)
                }));
            }
        }
        // The local copy first: if it is newer than this write, that is known before anything is
        // sent.
        let local = homes.iter().position(|&home| self.is_self(home));
        // Its reply may make a read ask further homes, which must not be asked twice.
        let read = state.items[number].read();
        let asked = Voters::those(homes.len(), |replica| {
            read.is_none_or(|op| op.is_contacted(replica))
        });
        if let Some(local) = local {
            self.send_first(state, number, local);
        }
        for replica in
            (0..homes.len()).filter(|&replica| Some(replica) != local && asked.contains(replica))
        {
            self.send_first(state, number, replica);
        }
        if homes.is_empty() {
            // No member holds data yet: fail at once, as at the deadline, with no replies.
            return self.on_deadline(state, number);
        }
        // The stand-ins that a write had before it was retried with a newer version.
        let stand_ins = match &state.items[number].operation {
            Op::Write { op, .. } if op.may_restamp() => {
                op.stand_ins().map(|(number, _)| number).collect()
            }
            _ => Vec::new(),
        };
        for stand_in in stand_ins {
            self.send_first(state, number, stand_in);
        }
        self.replace_absent(state, number);
    }

    /// Sends the first request of an operation to one replica.
    pub(super) fn send_first(&self, state: &mut State, item: usize, replica: usize) {
        match &state.items[item].operation {
            Op::Read(op) => {
                if op.is_contacted(replica) {
                    let whole = op.is_read_in_full(replica);
                    self.send_read(state, item, replica, whole);
                }
            }
            Op::Write { op, .. } => {
                if op.is_contacted(replica) {
                    self.send_write(state, item, replica);
                }
            }
            Op::Expire(op) => {
                let expiry = op.expiry;
                self.send_expiry(state, item, replica, expiry);
            }
        }
    }

    /// Sends an operation to a replica. Returns the reply if the replica is this node itself and
    /// replies at once.
    fn send_to(
        &self,
        request: &ReplicaRequest<'_>,
        unsent: &mut Unsent,
        room: &mut super::Room,
        now: Now,
    ) -> Option<ReplicaReply> {
        let node = &self.shared.node;
        let Some(service) = node
            .service
            .as_ref()
            .filter(|_| request.to == node.self_tag)
        else {
            unsent.push(request);
            return None;
        };
        let own = OwnRequest {
            operation: &request.operation,
            value: request.value,
            ring: &CallerRing::of(Some(self.view.version()), &self.shared.node.view),
            now,
        };
        let served = service.serve_own(own, |answer, is_complete| {
            ReplicaReply::of(answer, is_complete, |record| {
                // Checked before the record is copied.
                room.fits(record.value_bytes()).then(|| record.to_record())
            })
        });
        match served {
            OwnReply::Now(reply) => Some(reply),
            OwnReply::Collection {
                record,
                is_complete,
            } => Some(ReplicaReply::Read(ReadReply {
                held: Some(record.summary()),
                record: Some(record),
                is_complete,
                floor: Version::default(),
            })),
            OwnReply::Later(operation) => {
                unsent.own.push((operation, request.expected));
                None
            }
        }
    }

    /// Completes the operations on this node itself that take a while. Their replies are handled like those of peers.
    pub(super) fn finish_own(self: &Arc<Self>, own: Own, deadline: Instant) {
        let all = join_all(own.into_iter().map(|(operation, expected)| {
            let batch = Arc::clone(self);
            async move {
                let (Some(service), env) = (&batch.shared.node.service, &batch.shared.node.env)
                else {
                    return;
                };
                let tasks = env.tasks.clone();
                let finished = operation.finish(service, &env.tasks, move |answer, is_complete| {
                    let keep = |value: &[u8]| tasks.free_aside(value.to_vec());
                    ReplicaReply::of(answer, is_complete, |record| {
                        Some(record.to_record_with(keep))
                    })
                });
                let reply = finished.await.unwrap_or(ReplicaReply::Failed(None));
                batch.with_state(env.clock.now(), deadline, |batch, state| {
                    batch.on_reply(state, expected, reply);
                });
            }
        }));
        self.shared.node.env.tasks.spawn(async { drop(all.await) });
    }

    pub(super) fn send_read(&self, state: &mut State, item: usize, replica: usize, whole: bool) {
        let expected = Expected {
            item,
            replica,
            purpose: Purpose::Held,
        };
        let to = self.replica(state, item, replica);
        let stands_in = state.items[item].stand_in(replica).is_some();
        // The length is known if the value is fetched for a repair.
        let is_large =
            whole && (self.takes_large || state.items[item].newest_bytes() >= LARGE_BYTES);
        let key = ByteSlice::new(&state.items[item].key);
        let partial = state.items[item].partial.as_ref().filter(|_| whole);
        let queries = partial.map(|partial| partial.encode());
        let operation = match (stands_in, whole) {
            _ if let Some(states) = &state.items[item].states => Operation::State(call::State {
                key,
                wanted: StateWanted {
                    part: states.part(),
                    is_hinted: stands_in,
                    takes_large: self.takes_large,
                },
            }),
            (false, true) if let Some(queries) = &queries => {
                if self.takes_large {
                    Operation::QueryLarge(call::QueryLarge {
                        key,
                        queries: ByteSlice::new(queries),
                    })
                } else {
                    Operation::Query(call::Query {
                        key,
                        queries: ByteSlice::new(queries),
                    })
                }
            }
            (false, true) if is_large => Operation::ReadLarge(call::ReadLarge { key }),
            (false, true) => Operation::Read(call::Read { key }),
            (false, false) => Operation::Summary(call::Summary { key }),
            (true, true) if is_large => Operation::HintedReadLarge(call::HintedReadLarge { key }),
            (true, true) => Operation::HintedRead(call::HintedRead { key }),
            (true, false) => Operation::HintedSummary(call::HintedSummary { key }),
        };
        let operation = if state.items[item].final_from == Some(replica) {
            operation.or_final()
        } else {
            operation
        };
        let keys = if stands_in {
            FrameKeys::StoodInFor
        } else if state.unsent.is_by_partition {
            FrameKeys::Of(state.items[item].partition)
        } else {
            FrameKeys::Any
        };
        let request = ReplicaRequest {
            to,
            is_urgent: true,
            operation,
            value: &NO_VALUE,
            expected,
            keys,
        };
        let room = &mut state.parts[state.items[item].part].room;
        let reply = self.send_to(&request, &mut state.unsent, room, state.now);
        if let Some(reply) = reply {
            self.on_reply(state, expected, reply);
        }
    }

    pub(super) fn send_write(&self, state: &mut State, item: usize, replica: usize) {
        let to = self.replica(state, item, replica);
        let stood_in_for = self.stood_in_for(state, item, replica);
        let Op::Write { op, payload } = &state.items[item].operation else {
            return;
        };
        let version = op.version();
        let expected = Expected {
            item,
            replica,
            purpose: Purpose::Written(version),
        };
        let quorum = self.shared.node.quorum;
        let is_overlooked =
            stood_in_for.is_some() && op.may_be_overlooked() && !payload.kind.is_mergeable();
        let record = RecordRef {
            version,
            expiry: Expiry {
                version: payload.expiry_version.unwrap_or(version),
                at: payload.expires_at,
            },
            value: payload.value.as_deref(),
            kind: payload.kind,
            // A read may then ask only homes that miss it. When it expires, the hint must still hide what it has replaced.
            covers: payload.value.is_some()
                && (is_overlooked
                    || (stood_in_for.is_some() && op.missed_by() >= quorum.r().into())),
        };
        let key = ByteSlice::new(&state.items[item].key);
        let request = ReplicaRequest {
            to,
            is_urgent: stood_in_for.is_none() || op.outcome().is_none(),
            operation: match stood_in_for {
                Some(home) => Operation::Hint(call::Hint {
                    home,
                    key,
                    record: record.into(),
                }),
                None if op.is_undecided() => Operation::WriteOnce(call::WriteOnce {
                    key,
                    record: record.into(),
                }),
                None => Operation::Write(call::Write {
                    key,
                    record: record.into(),
                }),
            },
            value: payload.value.as_ref().unwrap_or(&NO_VALUE),
            expected,
            keys: FrameKeys::Any,
        };
        let room = &mut state.parts[state.items[item].part].room;
        let reply = self.send_to(&request, &mut state.unsent, room, state.now);
        if let Some(reply) = reply {
            self.on_reply(state, expected, reply);
        }
    }

    pub(super) fn send_expiry(
        &self,
        state: &mut State,
        item: usize,
        replica: usize,
        expiry: Expiry,
    ) {
        let to = self.replica(state, item, replica);
        let stood_in_for = self.stood_in_for(state, item, replica);
        let expected = Expected {
            item,
            replica,
            purpose: Purpose::Expiry(expiry.version),
        };
        let key = ByteSlice::new(&state.items[item].key);
        let operation = match stood_in_for {
            Some(home) => {
                // If a home has applied the change, its reply shows which value was changed.
                let newest = state.items[item].read().and_then(ReadOp::newest);
                let of = newest.map(|summary| to_wire(summary.stamp.value));
                Operation::HintExpiry(call::HintExpiry {
                    home,
                    key,
                    expiry: expiry.into(),
                    of,
                })
            }
            None => Operation::Expire(call::Expire {
                key,
                expiry: expiry.into(),
                of: None,
            }),
        };
        let request = ReplicaRequest {
            to,
            is_urgent: true,
            operation,
            value: &NO_VALUE,
            expected,
            keys: FrameKeys::Any,
        };
        let room = &mut state.parts[state.items[item].part].room;
        let reply = self.send_to(&request, &mut state.unsent, room, state.now);
        if let Some(reply) = reply {
            self.on_reply(state, expected, reply);
        }
    }

    pub(super) fn repair(&self, state: &mut State, item: usize, replica: usize) {
        let home = self.homes_of(&state.items[item])[replica];
        let Some(record) = state.items[item].read().and_then(ReadOp::record) else {
            return;
        };
        count(&self.shared.stats.read_repairs, 1);
        let expected = Expected {
            item,
            replica,
            purpose: Purpose::Repaired,
        };
        let key = ByteSlice::new(&state.items[item].key);
        let request = ReplicaRequest {
            to: home,
            is_urgent: state.parts[state.items[item].part].unanswered > 0,
            operation: Operation::Write(call::Write {
                key,
                record: RecordRef::from(record).into(),
            }),
            value: record.whole().unwrap_or(&NO_VALUE),
            expected,
            keys: FrameKeys::Any,
        };
        let room = &mut state.parts[state.items[item].part].room;
        let reply = self.send_to(&request, &mut state.unsent, room, state.now);
        if let Some(reply) = reply {
            self.on_reply(state, expected, reply);
        }
    }
}
