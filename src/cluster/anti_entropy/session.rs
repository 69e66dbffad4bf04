//! The requesting side of a comparison: compares several partitions at once, and then transfers the records
//! that differ.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_bytes::Bytes as ByteSlice;
use thiserror::Error;
use tokio::time::sleep_until;
use tracing::{debug, warn};

use super::{AntiEntropy, lock};
use crate::stubs::Stub;
use quorate_core::model::{Epoch, HashedKey, NodeTag, PartitionId, RecordRef, Stamp, check_key};
use quorate_core::wire::call::{CallReply, NoReply, WriteReply};
use quorate_core::wire::{Answer, FrameError, FrameReader, Refusal, StateWords, WireRecord, call};
use quorate_net::{CallError, Lane, Operations, Response};
use quorate_node::replica::Written;
use quorate_protocol::{Differences, Exchange, STATE_BYTES};
use quorate_store::Store;

/// Why a comparison with a peer has failed.
#[derive(Debug, Error)]
pub(super) enum SessionError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Malformed(#[from] FrameError),
    #[error("{0}")]
    Refused(Refusal),
    #[error("unexpected answer from the peer")]
    Unexpected,
}

/// A comparison in progress.
struct Session {
    partition: PartitionId,
    exchange: Exchange,
}

/// One key whose record must be transferred.
#[derive(Debug, Clone, Copy)]
struct Move {
    partition: PartitionId,
    hash: u64,
    way: Way,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// Request the record from the peer.
    Fetch,
    /// Request the peer's record if it is newer; otherwise send this node's record.
    Compare,
    /// Send this node's record to the peer.
    Push,
}

/// A peer's answer to one operation.
#[derive(Debug)]
enum Got {
    States(Vec<StateWords>, bool),
    Records(u32, Vec<u8>),
    /// The peer holds the record now. Before, it held one with this stamp.
    Applied(Option<Stamp>),
    Superseded,
    Refused(Refusal),
}

impl AntiEntropy {
    /// Compares partitions with a peer and transfers missing and newer records, in both directions.
    pub(super) async fn reconcile(
        &self,
        peer: NodeTag,
        partitions: &[PartitionId],
    ) -> Result<(), SessionError> {
        let epoch = self.parts.store.digest_epoch();
        let mut moves = VecDeque::new();
        let mut unfinished = None;
        // One group after the other, because the peer keeps the states of only one.
        for neighbours in partitions.chunk_by(|a, b| Store::group(*a) == Store::group(*b)) {
            let mut sessions = self.begin(neighbours, epoch).await;
            while !sessions.is_empty() {
                let mut operations = self.operations();
                for session in &sessions {
                    operations.push(call::States {
                        partition: session.partition,
                        epoch,
                        after: session.exchange.after(),
                    });
                }
                let answers = self.call(peer, &operations, Kind::Compare).await?;
                if answers.len() != sessions.len() {
                    return Err(SessionError::Unexpected);
                }
                for (mut session, answer) in std::mem::take(&mut sessions).into_iter().zip(answers)
                {
                    match session.on_answer(answer) {
                        Ok(Some(differences)) => {
                            self.found(peer, &differences);
                            moves.extend(moves_of(session.partition, &differences));
                        }
                        Ok(None) => sessions.push(session),
                        Err(why) => unfinished = Some(why),
                    }
                    tokio::task::yield_now().await;
                }
            }
        }
        self.perform(peer, moves).await?;
        unfinished.map_or(Ok(()), Err)
    }

    /// Begins a comparison for each of these partitions of one group.
    async fn begin(&self, partitions: &[PartitionId], epoch: Epoch) -> Vec<Session> {
        let group = Store::group(partitions[0]);
        debug_assert!(partitions.iter().all(|other| Store::group(*other) == group));
        let mut states = self.parts.store.group_states(group, epoch);
        let mut sessions = Vec::new();
        for &partition in partitions {
            let exchange = Exchange::new(states.remove(&partition).unwrap_or_default());
            sessions.push(Session {
                partition,
                exchange,
            });
            // Let other tasks run in between.
            tokio::task::yield_now().await;
        }
        sessions
    }

    fn found(&self, peer: NodeTag, differences: &Differences) {
        let count = differences.count() as u64;
        let stats = &self.stats;
        let outcome = match count {
            0 => &stats.equal,
            _ => &stats.repaired,
        };
        outcome.fetch_add(1, Ordering::Relaxed);
        stats.differences.fetch_add(count, Ordering::Relaxed);
        stats.fallbacks.fetch_add(1, Ordering::Relaxed);
        let mut peers = lock(&self.peers);
        let progress = peers.entry(peer).or_default();
        progress.sessions += 1;
        progress.differences += count;
    }

    /// Transfers records, one frame after another.
    async fn perform(&self, peer: NodeTag, mut moves: VecDeque<Move>) -> Result<(), SessionError> {
        while !moves.is_empty() {
            let mut operations = self.operations();
            let mut requested = Vec::new();
            let mut fetches = 0;
            let mut stubs = Vec::new();
            while let Some(next) = moves.front() {
                let is_full = operations.bytes() >= FRAME_BYTES || fetches >= FETCHES;
                if is_full {
                    break;
                }
                let stamps = self.push_move(next, &mut operations, &mut stubs);
                fetches += usize::from(next.way != Way::Push);
                requested.extend(stamps.into_iter().map(|sent| (*next, sent)));
                moves.pop_front();
            }
            self.move_long(peer, std::mem::take(&mut stubs), Way::Push)
                .await;
            if requested.is_empty() {
                // These records do not exist any more.
                continue;
            }
            let answers = self.call(peer, &operations, Kind::Records).await?;
            if answers.len() != requested.len() {
                return Err(SessionError::Unexpected);
            }
            // Keys that one side holds and the other has evicted.
            let mut fixed = 0;
            let mut evicted = Vec::new();
            for ((requested, sent), answer) in requested.into_iter().zip(answers) {
                match answer {
                    Got::Records(0, _) if requested.way == Way::Compare => moves.push_back(Move {
                        way: Way::Push,
                        ..requested
                    }),
                    Got::Records(count, records) => {
                        fixed += self.take(count, &records, &mut evicted, &mut stubs)?;
                        if requested.way == Way::Compare && is_mergeable(&records) {
                            // Each side may lack something.
                            moves.push_back(Move {
                                way: Way::Push,
                                ..requested
                            });
                        }
                    }
                    // Another home may have sent the same record since the comparison.
                    Got::Applied(prior) => fixed += u64::from(prior != sent),
                    Got::Superseded => {
                        let Move {
                            partition, hash, ..
                        } = requested;
                        let store = &self.parts.store;
                        store.find(partition, hash, true, |key, _| evicted.push(key.to_vec()));
                    }
                    // The response was full.
                    Got::Refused(Refusal::Busy) => moves.push_back(requested),
                    Got::Refused(refusal) => debug!(%refusal, "a peer refused a record"),
                    Got::States(..) => return Err(SessionError::Unexpected),
                }
            }
            self.count_fixed(peer, fixed + self.settle_evicted(&evicted).await);
            self.move_long(peer, stubs, Way::Fetch).await;
        }
        Ok(())
    }

    fn count_fixed(&self, peer: NodeTag, fixed: u64) {
        self.stats.fixed.fetch_add(fixed, Ordering::Relaxed);
        lock(&self.peers).entry(peer).or_default().fixed += fixed;
    }

    /// Transfers long collections, within the rate limit.
    async fn move_long(&self, peer: NodeTag, stubs: Vec<Stub>, way: Way) {
        let node = &self.parts.node;
        let replica = &self.parts.replica;
        for stub in stubs {
            let moved = if stub.is_in_use(node) {
                None
            } else if way == Way::Push {
                Box::pin(stub.push(node, replica, peer)).await
            } else if stub.arrives(node, replica).await {
                None
            } else {
                Box::pin(stub.fetch(node, replica, peer)).await
            };
            let Some((written, bytes)) = moved else {
                continue;
            };
            let fixed = if matches!(written, Written::Applied(_)) {
                1
            } else {
                Box::pin(self.settle_evicted(&[stub.key.to_vec()])).await
            };
            self.count_fixed(peer, fixed);
            self.stats.record_bytes.fetch_add(bytes, Ordering::Relaxed);
            sleep_until(self.pace.take(bytes, node.env.clock.monotonic())).await;
        }
    }

    /// Adds the operations for one transfer. Returns, for each, the stamp of the record that it sends.
    fn push_move(
        &self,
        next: &Move,
        operations: &mut Operations,
        stubs: &mut Vec<Stub>,
    ) -> Vec<Option<Stamp>> {
        let Move {
            partition,
            hash,
            way,
        } = *next;
        let store = &self.parts.store;
        if way == Way::Push {
            let mut stamps = Vec::new();
            let wall = self.parts.node.env.clock.wall();
            store.find(partition, hash, true, |key, record| {
                if self.parts.replica.is_in_progress(record, wall) {
                    return;
                }
                if record.is_stub() {
                    return stubs.push(Stub::of(key, record));
                }
                stamps.push(Some(record.stamp()));
                operations.push(call::Write {
                    key: ByteSlice::new(key),
                    record: record.into(),
                });
            });
            return stamps;
        }
        let mut held: Option<Stamp> = None;
        if way == Way::Compare {
            // If several keys have this hash, use the oldest stamp, so that no newer record is missed.
            store.find(partition, hash, true, |_, record| {
                let stamp = record.stamp();
                held = Some(held.map_or(stamp, |held| held.min(stamp)));
            });
        }
        operations.push(call::Fetch {
            partition,
            hash,
            than: Some(held.unwrap_or_default()),
        });
        vec![None]
    }

    /// Stores records of a peer. Returns how many of them were newer. Adds the keys that this node has evicted.
    fn take(
        &self,
        count: u32,
        records: &[u8],
        evicted: &mut Vec<Vec<u8>>,
        stubs: &mut Vec<Stub>,
    ) -> Result<u64, SessionError> {
        let wall = self.parts.node.env.clock.wall();
        let partitions = self.parts.node.view.borrow().params().partitions;
        let mut reader = FrameReader::new(records);
        let mut taken = 0;
        for _ in 0..count {
            let (key, record): (&ByteSlice, WireRecord<'_>) = reader.read()?;
            check_key(key).map_err(FrameError::from)?;
            let hash = self.parts.node.hasher.hash(key);
            let key = HashedKey {
                bytes: key,
                hash,
                partition: partitions.of(hash),
            };
            let record = RecordRef::from(record);
            if self.parts.replica.is_in_progress(record, wall) {
                continue;
            }
            if record.is_stub() {
                stubs.push(Stub::of(key.bytes, record));
                continue;
            }
            match self.parts.replica.write(key, record, wall) {
                Ok(Written::Applied(prior)) => {
                    taken += u64::from(prior.stamp != Some(record.stamp()));
                }
                Ok(Written::Superseded(_)) if self.parts.replica.summary(key).is_none() => {
                    evicted.push(key.bytes.to_vec());
                }
                // This node holds a newer record, or an update will write one soon.
                Ok(Written::Superseded(_) | Written::Promised(_)) => {}
                Err(refusal) => debug!(%refusal, "skipped a record"),
            }
        }
        Ok(taken)
    }

    fn operations(&self) -> Operations {
        let wall = self.parts.node.env.clock.wall();
        self.parts.node.frame(wall)
    }

    /// Sends operations to a peer, and then pauses for as long as the rate limit requires.
    async fn call(
        &self,
        peer: NodeTag,
        operations: &Operations,
        kind: Kind,
    ) -> Result<Vec<Got>, SessionError> {
        let clock = &self.parts.node.env.clock;
        let begun = clock.monotonic();
        let deadline = begun + CALL_MAX;
        let replied = self
            .parts
            .node
            .call(peer, Lane::Bulk, deadline)
            .send(operations, read_all);
        let replied = match replied {
            Ok(replied) => replied.await,
            Err(error) => Err(error),
        };
        let (answers, received) = replied?;
        let bytes = (operations.bytes() + received) as u64;
        let counter = match kind {
            Kind::Compare => &self.stats.compare_bytes,
            Kind::Records => &self.stats.record_bytes,
        };
        counter.fetch_add(bytes, Ordering::Relaxed);
        lock(&self.peers).entry(peer).or_default().bytes += bytes;
        let now = clock.monotonic();
        let took = now.saturating_duration_since(begun);
        let pause = self.pace.take(bytes, begun).max(now + took * PAUSE_FACTOR);
        sleep_until(pause).await;
        Ok(answers)
    }
}

/// The counter to which the bytes of a call are added.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Compare,
    Records,
}

impl Session {
    /// Processes an answer. Returns the differences once they are known.
    fn on_answer(&mut self, answer: Got) -> Result<Option<Differences>, SessionError> {
        match answer {
            Got::States(states, has_more) => Ok(self.exchange.on_states(&states, has_more)),
            Got::Refused(refusal) => Err(SessionError::Refused(refusal)),
            Got::Records(..) | Got::Applied(_) | Got::Superseded => Err(SessionError::Unexpected),
        }
    }
}

/// Whether the first of these records is a mergeable value.
fn is_mergeable(records: &[u8]) -> bool {
    let first = FrameReader::new(records).read::<(&ByteSlice, WireRecord<'_>)>();
    first.is_ok_and(|(_, record)| RecordRef::from(record).kind.is_mergeable())
}

fn moves_of(partition: PartitionId, differences: &Differences) -> Vec<Move> {
    let Differences {
        missing,
        differing,
        extra,
    } = differences;
    let ways = [
        (missing, Way::Fetch),
        (differing, Way::Compare),
        (extra, Way::Push),
    ];
    let moves = ways.into_iter().flat_map(|(hashes, way)| {
        hashes.iter().map(move |&hash| Move {
            partition,
            hash,
            way,
        })
    });
    moves.collect()
}

fn read_all(response: &mut Response<'_>) -> Result<(Vec<Got>, usize), FrameError> {
    let bytes = response.frame.len();
    let answers = (0..response.count).map(|_| read(response));
    Ok((answers.collect::<Result<_, _>>()?, bytes))
}

fn read(response: &mut Response<'_>) -> Result<Got, FrameError> {
    let answer: Answer<'_> = response.answers.read()?;
    Ok(match answer.reply_to::<call::Write<'_>>() {
        Ok(WriteReply::Applied { prior }) => Got::Applied(prior.stamp),
        Ok(WriteReply::Superseded { .. }) => Got::Superseded,
        Err(NoReply::Refused(refusal)) => Got::Refused(refusal),
        _ if let Some(call::StatePage { states, has_more }) = CallReply::of(answer) => {
            let (words, _) = states.as_chunks::<{ STATE_BYTES / 2 }>();
            let (states, _) = words.as_chunks();
            let states = states
                .iter()
                .map(|&[key, state]| (u64::from_le_bytes(key), u64::from_le_bytes(state)));
            Got::States(states.collect(), has_more)
        }
        _ if let Some(call::Fetched { count, records, .. }) = CallReply::of(answer) => {
            Got::Records(count, records.to_vec())
        }
        _ => {
            warn!("unexpected answer from a peer to a repair request");
            Got::Refused(Refusal::NoSession)
        }
    })
}

/// About a millisecond of work for the peer.
pub(super) const FRAME_BYTES: usize = 16 * 1024;
/// Records requested per frame: 16 kB with records of usual size.
const FETCHES: usize = 64;
pub(super) const CALL_MAX: Duration = Duration::from_secs(5);
/// Measured with a million differences and all cores busy: the p99 of requests is 0.9 to 1.3 times
/// what it is without repairs.
const PAUSE_FACTOR: u32 = 8;
