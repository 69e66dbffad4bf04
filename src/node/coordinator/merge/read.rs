//! Reads the state of a mergeable value from its homes, and from stand-ins if these are not enough.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{Instant, timeout_at};

use super::intent::Intent;
use super::{Merger, Stopped};
use crate::coordinator::RequestError;
use crate::coordinator::retries::Retries;
use crate::service::CallerRing;
use crate::service::own::{NO_VALUE, OwnReply, OwnRequest};
use quorate_core::model::{HlcTime, Level, Mergeable, NodeTag, PartitionId, Summary, majority};
use quorate_core::ring::View;
use quorate_core::wire::{Answer, Operation, Refusal, StatePart, StateWanted, from_wire};
use quorate_net::{CallError, Lane, Response, time_budget};
use quorate_protocol::times::late_after;
use quorate_protocol::{Liveness, MergeRead, MergeReply, QuorumNotMet, Source, needs_synced_homes};

/// One attempt, in one ring.
struct Reading<'a> {
    merger: &'a Merger<'a>,
    view: Arc<View>,
    partition: PartitionId,
    part: StatePart<'a>,
    /// Stand-ins know only of recent writes, and their silence does not prove that the key is missing.
    needs_home: bool,
    deadline: Instant,
    /// The homes whose replies count, this node first.
    homes: Vec<NodeTag>,
    need: u8,
    calls: FuturesUnordered<BoxFuture<'static, (NodeTag, Received)>>,
    /// Those of the nodes with a call that are neither late nor known to be down.
    awaited: Vec<NodeTag>,
    asked: Vec<NodeTag>,
    replied: Vec<NodeTag>,
    /// How many of them are homes that are still syncing.
    syncing: usize,
    refusal: Option<Refusal>,
    /// Another attempt may succeed in a moment.
    is_to_retry: bool,
}

/// The answer of a replica. The flags say whether it is complete.
enum Received {
    State(Bytes, Summary, bool),
    Absent(HlcTime, bool),
    Larger(usize),
    Failed(Option<Refusal>),
    Unreachable,
}

impl Received {
    fn of(answer: Answer<'_>, is_complete: bool, keep: impl FnOnce(&[u8]) -> Bytes) -> Self {
        match answer {
            Answer::State(state, summary) => Self::State(keep(state), summary, is_complete),
            Answer::Evicted(floor) => Self::Absent(from_wire(floor).hlc, is_complete),
            Answer::Larger(bytes) => Self::Larger(usize::try_from(bytes).unwrap_or(usize::MAX)),
            Answer::Refused(refusal) => Self::Failed(Some(refusal)),
            // Not a valid answer to this request: the same as none.
            _ => Self::Failed(None),
        }
    }
}

impl Merger<'_> {
    /// Reads a part of the state. Also returns the first home that has replied.
    pub(super) async fn read(
        &self,
        intent: &Intent,
    ) -> Result<(MergeRead, Option<NodeTag>), Stopped> {
        let (inner, stats) = (self.inner, &self.inner.stats);
        let timeout = time_budget(inner.node.timeout, self.large.unwrap_or(0));
        let mut retries = Retries::within(&inner.node, inner.node.env.clock.monotonic(), timeout);
        loop {
            let mut reading = Reading::new(self, intent, retries.deadline());
            let read = reading.run().await?;
            let has_moved = reading.refusal == Some(Refusal::OtherRing);
            let is_sloppy = intent.is_read() && reading.rests_on_stand_ins();
            let is_early = is_sloppy
                && self.level != Level::One
                && reading
                    .liveness()
                    .is_reconnecting(reading.replied.iter().copied());
            if read.is_complete() || (reading.has_enough(&read) && !has_moved && !is_early) {
                let outcome = if is_sloppy {
                    &stats.reads.sloppy
                } else {
                    &stats.reads.met
                };
                outcome.fetch_add(1, Ordering::Relaxed);
                stats
                    .sloppy_reads
                    .fetch_add(is_sloppy.into(), Ordering::Relaxed);
                stats
                    .incomplete_reads
                    .fetch_add((!read.is_complete()).into(), Ordering::Relaxed);
                let mut homes = reading.homes.into_iter();
                return Ok((read, homes.find(|home| reading.replied.contains(home))));
            }
            let ring = reading.view.version();
            if !((reading.is_to_retry || has_moved || is_early) && retries.pause_in(ring).await) {
                stats.reads.not_met.fetch_add(1, Ordering::Relaxed);
                stats.quorums_not_met.fetch_add(1, Ordering::Relaxed);
                return Err(Stopped::Failed(RequestError::Read(QuorumNotMet {
                    need: reading.need,
                    got: u8::try_from(read.replies())
                        .unwrap_or(u8::MAX)
                        .min(reading.need.saturating_sub(1)),
                    refusal: reading.refusal,
                })));
            }
        }
    }
}

impl<'a> Reading<'a> {
    fn new(merger: &'a Merger<'a>, intent: &'a Intent, deadline: Instant) -> Self {
        let inner = merger.inner;
        let view = Arc::clone(&inner.node.view.borrow());
        let partition = inner.node.hashed(&view, merger.key).partition;
        let zone = |tag| view.zone_of(tag);
        let is_near = |home: NodeTag| zone(home) == zone(inner.node.self_tag);
        let mut homes = view.homes(partition).to_vec();
        let near = homes.iter().filter(|home| is_near(**home)).count();
        let mut need = merger
            .level
            .read(inner.node.quorum, u8::try_from(near).unwrap_or(u8::MAX));
        need.count = view.needed(need.count);
        homes.retain(|home| !need.local_only || is_near(*home));
        homes.sort_by_key(|home| *home != inner.node.self_tag);
        Self {
            merger,
            view,
            partition,
            part: intent.part(),
            needs_home: !intent.only_adds(),
            deadline,
            is_to_retry: homes.len() < need.count.into(),
            homes,
            need: need.count,
            calls: FuturesUnordered::new(),
            awaited: Vec::new(),
            asked: Vec::new(),
            replied: Vec::new(),
            syncing: 0,
            refusal: None,
        }
    }

    /// Collects replies until there are enough, or no better ones can be expected.
    async fn run(&mut self) -> Result<MergeRead, Stopped> {
        let inner = self.merger.inner;
        let mut read = MergeRead::new(self.merger.kind, self.need);
        let slow = inner.node.contacts.slow_after(self.homes.iter().copied());
        let late = late_after(slow).min(inner.node.timeout / 4);
        let patience = time_budget(late, self.merger.large.unwrap_or(0));
        if self.need == 1 && self.homes.first() == Some(&inner.node.self_tag) {
            self.request(inner.node.self_tag);
        }
        while !read.is_complete() {
            if self.awaited.is_empty() && !self.request_more(&read) {
                let has_enough = self.has_enough(&read);
                if self.refusal == Some(Refusal::OtherRing)
                    || (has_enough && !self.waits_for_homes())
                {
                    break;
                }
            }
            let late = self
                .deadline
                .min(inner.node.env.clock.monotonic() + patience);
            match timeout_at(late, self.calls.next()).await {
                Ok(Some((from, received))) => read = self.on_received(read, from, received).await?,
                Err(_) if late < self.deadline => self.awaited.clear(),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(read)
    }

    /// Whether these replies will do if no better ones come.
    fn has_enough(&self, read: &MergeRead) -> bool {
        let need = usize::from(self.need);
        let has_synced = read.replies() >= need.min(majority(self.homes.len())) + self.syncing;
        let has_home = self.replied.iter().any(|node| self.homes.contains(node));
        let takes_hints = self.merger.level == Level::One && !read.is_absent();
        read.replies() >= need
            && (has_home || takes_hints || !self.needs_home)
            && (has_synced || !needs_synced_homes(self.merger.level, self.merger.is_sloppy))
    }

    fn rests_on_stand_ins(&self) -> bool {
        let homes = self.replied.iter().filter(|node| self.homes.contains(node));
        homes.count() < self.replied.len().min(self.need.into())
    }

    /// Whether a home is only late, and its reply is better than those of stand-ins and incomplete homes.
    fn waits_for_homes(&self) -> bool {
        let mut homes = self.homes.iter();
        let is_late =
            homes.any(|home| self.liveness().is_up(*home) && !self.replied.contains(home));
        // A write must be left enough time.
        let now = self.merger.inner.node.env.clock.monotonic();
        is_late && now + self.merger.inner.node.timeout / 2 < self.deadline
    }

    /// Asks the homes, or else further stand-ins. Returns whether there were any.
    fn request_more(&mut self, read: &MergeRead) -> bool {
        let is_new = |tag: &NodeTag| !self.asked.contains(tag);
        let mut next: Vec<_> = self.homes.iter().copied().filter(is_new).collect();
        if next.is_empty() && self.merger.is_sloppy && self.refusal != Some(Refusal::OtherRing) {
            let owed = Arc::clone(&self.merger.inner.owed.borrow());
            let holds = |tag| {
                self.homes
                    .iter()
                    .any(|home| owed.holders(*home).contains(&tag))
            };
            let missing = self.homes.len().saturating_sub(read.replies());
            let near = self.view.stand_ins(self.partition).take(STAND_INS_MAX);
            let up = near
                .filter(|tag| is_new(tag) && self.liveness().is_up(*tag))
                .enumerate();
            next.extend(
                up.filter_map(|(place, tag)| (place < missing || holds(tag)).then_some(tag)),
            );
        }
        next.iter().for_each(|tag| self.request(*tag));
        !next.is_empty()
    }

    fn liveness(&self) -> Liveness<'_, Instant> {
        let node = &self.merger.inner.node;
        node.liveness(&self.view, node.env.clock.monotonic())
    }

    fn request(&mut self, to: NodeTag) {
        let wanted = StateWanted {
            part: self.part,
            is_hinted: !self.homes.contains(&to),
            takes_large: self.merger.large.is_some(),
        };
        let operation = Operation::State(ByteSlice::new(self.merger.key), wanted);
        let received = match to == self.merger.inner.node.self_tag {
            true => self.serve_here(&operation),
            false => self.ask_peer(to, &operation),
        };
        self.calls
            .push(Box::pin(async move { (to, received.await) }));
        self.asked.push(to);
        if self.liveness().is_up(to) {
            self.awaited.push(to);
        }
    }

    fn serve_here(&self, operation: &Operation<'_>) -> BoxFuture<'static, Received> {
        let inner = Arc::clone(self.merger.inner);
        let request = OwnRequest {
            operation,
            value: &NO_VALUE,
            ring: &CallerRing::of(Some(self.view.version()), &inner.node.view),
            now: inner.node.env.clock.now(),
        };
        let keep = |answer: Answer<'_>, is_complete| {
            Received::of(answer, is_complete, Bytes::copy_from_slice)
        };
        let Some(service) = inner.node.service.clone() else {
            return Box::pin(async { Received::Unreachable });
        };
        let served = service.serve_own(request, keep);
        Box::pin(async move {
            let received = match served {
                OwnReply::Now(received) => Some(received),
                OwnReply::Later(slow) => slow.finish(&service, &inner.node.env.tasks, keep).await,
                OwnReply::Collection { .. } => None,
            };
            received.unwrap_or(Received::Failed(Some(Refusal::Busy)))
        })
    }

    fn ask_peer(&self, to: NodeTag, operation: &Operation<'_>) -> BoxFuture<'static, Received> {
        let inner = self.merger.inner;
        let shared = Arc::clone(inner);
        let read = move |response: &mut Response<'_>| {
            shared
                .node
                .clock
                .note(response.clock, shared.node.env.clock.wall());
            let answer = response.answers.read()?;
            let keep = |state: &[u8]| response.frame.slice_ref(state);
            Ok(Received::of(answer, response.is_complete, keep))
        };
        let lane = self.merger.large.map_or(Lane::Foreground, |_| Lane::Large);
        let called = inner
            .node
            .call(to, lane, self.deadline)
            .in_ring(self.view.version())
            .timed()
            .measured(true)
            .send_one(operation, read);
        Box::pin(async move {
            match async { called?.await }.await {
                Ok(received) => received,
                Err(CallError::Unreachable | CallError::ConnectionLost) => Received::Unreachable,
                Err(CallError::Busy | CallError::TooLong | CallError::TimedOut) => {
                    Received::Failed(None)
                }
            }
        })
    }

    async fn on_received(
        &mut self,
        mut read: MergeRead,
        from: NodeTag,
        received: Received,
    ) -> Result<MergeRead, Stopped> {
        let Merger {
            inner, kind, large, ..
        } = *self.merger;
        self.awaited.retain(|tag| *tag != from);
        let (newest, held, is_complete) = match received {
            Received::State(state, summary, is_complete) => {
                (summary.stamp.value.hlc, Some((state, summary)), is_complete)
            }
            Received::Absent(floor, is_complete) => (floor, None, is_complete),
            Received::Larger(bytes) if large.is_none() => return Err(Stopped::Large(bytes)),
            Received::Larger(_) => return Ok(read),
            Received::Failed(refusal) => {
                if self.refusal != Some(Refusal::OtherRing) {
                    self.refusal = refusal.or(self.refusal);
                }
                return Ok(read);
            }
            Received::Unreachable => {
                self.is_to_retry |= inner
                    .node
                    .contacts
                    .on_unreachable(from, inner.node.env.clock.monotonic());
                return Ok(read);
            }
        };
        if let Err(refusal) = self.merger.observe(newest) {
            self.refusal.get_or_insert(refusal);
            return Ok(read);
        }
        self.replied.push(from);
        self.syncing += usize::from(!is_complete && self.homes.contains(&from));
        let source = if !self.homes.contains(&from) {
            Source::StandIn
        } else if is_complete && inner.owed.borrow().holders(from).is_empty() {
            Source::CompleteHome
        } else {
            Source::IncompleteHome
        };
        let merge = move || {
            let reply = held.map_or(Some(MergeReply::Absent(newest)), |(state, summary)| {
                if summary.kind != kind {
                    return Some(MergeReply::Other(summary));
                }
                let state =
                    Mergeable::decode(kind, state).filter(|state| state.written() <= newest);
                Some(MergeReply::Held(Box::new(state?), summary))
            });
            if let Some(reply) = reply {
                read.on_reply(source, reply);
            }
            read
        };
        Ok(self.merger.work(merge).await?)
    }
}

/// How far down the preference list stand-ins are looked for.
const STAND_INS_MAX: usize = 32;
