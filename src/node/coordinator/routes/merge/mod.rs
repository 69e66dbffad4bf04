//! The route `Merge`: requests for mergeable values. `protocol::merge` explains their steps.

mod intent;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::timeout_at;

use self::intent::Intent;
use super::as_update::AsUpdate;
use crate::admission::of_plain;
use crate::consensus::UpdateError;
use crate::coordinator::Inner;
use crate::coordinator::batch::{self, Mode, Turn};
use crate::coordinator::request::{Action, Outcome, Request, RequestError};
use crate::coordinator::slot::{Deferred, Next, Slot};
use crate::coordinator::state_read::{StateRead, StateReply};
use quorate_core::model::{DotRange, HlcTime, Kind, Level, Mergeable, NodeTag, Record};
use quorate_core::wire::{DotsWanted, Refusal, call};
use quorate_net::{LARGE_BYTES, Lane};
use quorate_protocol::times::late_after;
use quorate_protocol::{EditLimits, MergeError, MergeRead, MergeReply, QuorumNotMet, Source};

/// One request in progress.
struct Merger<'a> {
    inner: &'a Arc<Inner>,
    key: &'a Bytes,
    kind: Kind,
    level: Level,
    is_sloppy: bool,
    /// The length of the request or of the state, if one of them is known to be large.
    large: Option<usize>,
}

/// Why a request has no outcome.
enum Stopped {
    /// The request has to be repeated as a large request of this many bytes. Nothing was changed.
    Large(usize),
    /// The rule does not apply: the key has a value of another type, or is new while some member lacks the rule.
    Ordinary,
    Failed(RequestError),
}

impl<E: Into<RequestError>> From<E> for Stopped {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// What is left to do when the state was read.
struct Prepared {
    outcome: Outcome,
    delta: Option<Record>,
    repair: Option<Record>,
}

/// Runs requests for different mergeable values. Those that turn out to be large are deferred.
pub(in crate::coordinator) async fn run(inner: &Arc<Inner>, slots: &mut [&mut Slot]) {
    join_all(slots.iter_mut().map(|slot| run_one(inner, slot))).await;
}

async fn run_one(inner: &Arc<Inner>, slot: &mut Slot) {
    let request = &slot.request;
    let merger = Merger {
        inner,
        key: &request.key,
        kind: inner
            .node
            .merging
            .conflicts
            .kind_of(&request.key)
            .unwrap_or(Kind::Siblings),
        level: request.level,
        is_sloppy: request.is_sloppy && request.level != Level::Linearizable,
        large: slot.large_bytes,
    };
    match merger.run(request.action.clone()).await {
        Ok((outcome, was_sloppy)) => {
            slot.was_sloppy = was_sloppy;
            slot.fill(outcome);
        }
        Err(Stopped::Failed(error)) => {
            if matches!(error, RequestError::Merge(MergeError::Siblings(_))) {
                inner.stats.siblings_refused.fetch_add(1, Ordering::Relaxed);
            }
            slot.fail(error);
        }
        Err(Stopped::Ordinary) => slot.fill(Box::pin(run_ordinary(inner, request)).await),
        Err(Stopped::Large(bytes)) => slot.defer(Deferred::Large { bytes }, None),
    }
}

/// Runs a request as nodes without a rule for its key do. As an update, it is in one order with their writes.
async fn run_ordinary(shared: &Inner, request: &Request) -> Outcome {
    let update = AsUpdate { shared, request };
    let pending = shared
        .updater
        .submit_unchecked(&request.key, update.change());
    match shared.wait_for_update(pending).await {
        Ok(reply) => update.outcome(reply).await,
        Err(error) => Outcome::Failed(error.into()),
    }
}

impl Merger<'_> {
    /// Returns the outcome, and whether its write has needed stand-ins.
    async fn run(self, action: Action) -> Result<(Outcome, bool), Stopped> {
        let prepared = self.prepare(action).await?;
        if let Some(state) = prepared.repair {
            self.inner
                .stats
                .read_repairs
                .fetch_add(1, Ordering::Relaxed);
            // The reply has all acknowledged writes even if this fails. A whole state would leave no room for deltas in a hint.
            let _repaired = Self {
                is_sloppy: false,
                ..self
            }
            .write(state)
            .await;
        }
        let was_sloppy = match prepared.delta {
            Some(delta) => self.write(delta).await?,
            None => false,
        };
        Ok((prepared.outcome, was_sloppy))
    }

    /// Does everything but the write, which has an admission of its own.
    async fn prepare(&self, action: Action) -> Result<Prepared, Stopped> {
        let Self { inner, kind, .. } = *self;
        let limits = EditLimits {
            siblings_max: inner.node.merging.conflicts.siblings_max,
            bytes_max: inner.node.value_bytes_max / MERGED_GROWTH_MAX,
        };
        let bytes = action.bytes();
        limits.check(bytes.saturating_sub(LARGE_BYTES))?;
        if bytes >= LONG_COMMAND_BYTES && self.large.is_none() {
            return Err(Stopped::Large(bytes.max(LARGE_BYTES)));
        }
        let admitted = inner
            .node
            .admission
            .admit(of_plain(1, self.large.unwrap_or(bytes)));
        let _admitted = admitted.await.or(Err(RequestError::Overloaded))?;

        let shared = Arc::clone(inner);
        let key = self.key.clone();
        let intent = self
            .work(move || Intent::of(shared, key, kind, action))
            .await??;
        let (read, issuer) =
            self.read(intent.state_read())
                .await
                .map_err(|stopped| match stopped {
                    Stopped::Failed(RequestError::Read(why)) if !intent.is_read() => {
                        UpdateError::NotApplied(why).into()
                    }
                    stopped => stopped,
                })?;
        let flushed = inner.node.flushes.of(self.key).unwrap_or_default().hlc;
        let now = inner.node.clock.tick(inner.node.env.clock.wall());
        if read.has_other_type(flushed, now.millis())
            || (read.is_absent() && inner.node.merging.is_disputed(self.key))
        {
            return Err(Stopped::Ordinary);
        }
        let evaluate = move || {
            let repair = read.repair().filter(|_| intent.repairs());
            let repair = repair.map(|state| state.to_record());
            let read = read.finish(flushed, now.millis());
            (intent.evaluate(&read, limits, now), repair)
        };
        let (evaluated, repair) = self.work(evaluate).await?;
        let (outcome, plan) = evaluated?;
        let issued = match plan.as_ref().and_then(|plan| plan.wanted()) {
            Some(wanted) => Some(self.issue(issuer, wanted).await?),
            None => None,
        };
        let encode = move || Some(plan?.finish(issued)?.to_record());
        Ok(Prepared {
            outcome,
            delta: self.work(encode).await?,
            repair,
        })
    }

    /// Gets dots from a home, so that the value has few actors. If that does not reply soon, this node issues them.
    async fn issue(&self, home: Option<NodeTag>, wanted: DotsWanted) -> Result<DotRange, Stopped> {
        let inner = self.inner;
        if let Some(home) = home.filter(|home| *home != inner.node.self_tag)
            && let Some(range) = self.issue_at(home, wanted).await
        {
            return Ok(range);
        }
        let key_hash = inner.node.hasher.hash(self.key);
        let wall = inner.node.env.clock.wall();
        let issued = inner.node.merging.issue(
            &inner.node.clock,
            inner.node.replica(),
            key_hash,
            wanted,
            wall,
        );
        issued.map_err(refused)
    }

    async fn issue_at(&self, home: NodeTag, wanted: DotsWanted) -> Option<DotRange> {
        let inner = self.inner;
        let key = ByteSlice::new(self.key);
        let slow = inner.node.contacts.slow_after([home].into_iter());
        let deadline = inner.node.env.clock.monotonic() + ISSUE_PATIENCE * late_after(slow);
        let call = inner.node.call(home, Lane::Foreground, deadline);
        let reply = call.ask(call::Issue { key, wanted }, |issued| Some(issued.range));
        let range = timeout_at(deadline, reply).await.ok()??;
        self.observe(range.last.time).ok().map(|()| range)
    }

    /// Reads a part of the state from the homes, or from stand-ins if these are not enough. Also returns the home that is to
    /// issue dots: this node or else the first one, of those that have replied.
    async fn read(&self, wanted: StateRead) -> Result<(MergeRead, Option<NodeTag>), Stopped> {
        let mut slot = self.slot(Action::Summary);
        slot.states = Some(Box::new(wanted));
        let turn = Turn {
            mode: Mode::Unordered,
            bytes: self.large.unwrap_or(0),
            lane: self.large.map_or(Lane::Foreground, |_| Lane::Large),
            takes_large: self.large.is_some(),
        };
        batch::run_admitted(self.inner, [&mut slot].into(), turn, usize::MAX, None).await;
        if let Next::Deferred(Deferred::Large { bytes }, _) = slot.next {
            return Err(Stopped::Large(bytes));
        }
        slot.error().map_or(Ok(()), Err)?;
        let StateRead { need, replies, .. } = *slot.states.unwrap_or_default();
        let homes = replies
            .iter()
            .filter(|reply| reply.source != Source::StandIn);
        let issuer = homes
            .min_by_key(|home| (home.from != self.inner.node.self_tag, home.number))
            .map(|home| home.from);
        let kind = self.kind;
        let read = self.work(move || merged(kind, need, replies)).await?;
        let got = read.replies().min(need.into()) as u8;
        if got < need {
            return Err(RequestError::Read(QuorumNotMet {
                need,
                got,
                refusal: None,
            })
            .into());
        }
        Ok((read, issuer))
    }

    /// Sends a delta or a state to the homes. Returns whether its quorum needed stand-ins.
    async fn write(&self, record: Record) -> Result<bool, RequestError> {
        let mut slot = self.slot(Action::Merge(Box::new(record)));
        batch::run(self.inner, &mut [&mut slot], Mode::Unordered, 0).await;
        slot.error().map_or(Ok(slot.was_sloppy), Err)
    }

    fn slot(&self, action: Action) -> Slot {
        Slot::new(
            &self.inner.node,
            Request {
                key: self.key.clone(),
                action,
                level: self.level,
                is_sloppy: self.is_sloppy,
            },
        )
    }

    /// Runs a computation, for a large request on a background thread.
    async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        if self.large.is_none() {
            return Ok(work());
        }
        let done = self.inner.node.env.tasks.compute(work).await;
        done.or(Err(RequestError::Overloaded))
    }

    fn observe(&self, time: HlcTime) -> Result<(), Refusal> {
        let observed = self
            .inner
            .node
            .clock
            .hlc
            .observe(time, self.inner.node.env.clock.wall());
        observed.or(Err(Refusal::ClockDrift))
    }
}

/// Merges the states that replicas have sent. One that cannot be decoded counts as no reply.
fn merged(kind: Kind, need: u8, replies: Vec<StateReply>) -> MergeRead {
    let mut read = MergeRead::new(kind, need);
    for StateReply {
        source,
        held,
        evicted,
        ..
    } in replies
    {
        let reply = match held {
            None => Some(MergeReply::Absent(evicted)),
            Some((_, summary)) if summary.kind != kind => Some(MergeReply::Other(summary)),
            Some((state, summary)) => Mergeable::decode(kind, state)
                .filter(|state| state.written() <= summary.stamp.value.hlc)
                .map(|state| MergeReply::Held(Box::new(state), summary)),
        };
        if let Some(reply) = reply {
            read.on_reply(source, reply);
        }
    }
    read
}

fn refused(refusal: Refusal) -> Stopped {
    UpdateError::Refused(refusal).into()
}

/// Clients can fill only this part of a record, because concurrent writes of others are added to theirs.
const MERGED_GROWTH_MAX: usize = 4;
/// To sort the members of a longer command may take a millisecond.
const LONG_COMMAND_BYTES: usize = 32 * 1024;
/// A dot that arrives too late leaves a gap in the value's ranges, so this waits longer than a read.
const ISSUE_PATIENCE: u32 = 2;
