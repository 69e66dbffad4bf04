//! Requests for mergeable values. `protocol::merge` explains their steps.

mod intent;
mod read;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::timeout_at;

use self::intent::Intent;
use super::as_update::AsUpdate;
use super::batch::Batch;
use super::batch::item::{Deferred, Mode};
use super::{Action, Coordinator, Inner, Outcome, Ran, Request, RequestError};
use crate::admission::of_plain;
use crate::consensus::UpdateError;
use crate::replica::Merging;
use quorate_core::model::{DotRange, HlcTime, Kind, Level, NodeTag, Record};
use quorate_core::wire::{Answer, DotsWanted, Operation, Refusal};
use quorate_net::{LARGE_BYTES, Lane};
use quorate_protocol::times::late_after;
use quorate_protocol::{EditLimits, MergeError};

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
    /// It has to be repeated as a large request of so many bytes. Nothing was changed.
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

impl Coordinator {
    /// Whether the value of a key is mergeable: see `keyspace_conflict`.
    #[inline]
    #[must_use]
    pub fn is_mergeable(&self, key: &[u8]) -> bool {
        self.0.node.merging.conflicts.kind_of(key).is_some()
    }

    /// The rules and the state for mergeable values.
    #[must_use]
    pub fn merging(&self) -> &Merging {
        &self.0.node.merging
    }

    /// Runs a request as nodes without a rule for its key do. As an update, it is in one order with their writes.
    async fn run_ordinary(&self, request: &Request) -> Outcome {
        let update = AsUpdate {
            shared: &self.0,
            request,
        };
        let pending = self
            .0
            .updater
            .submit_unchecked(&request.key, update.change());
        match self.0.wait_for_update(pending).await {
            Ok(reply) => update.outcome(reply).await,
            Err(error) => Outcome::Failed(error.into()),
        }
    }

    /// Runs requests for different mergeable values. Large ones are deferred, unless `large` is their length.
    pub(super) async fn run_merging(
        &self,
        requests: Vec<Request>,
        large: Option<usize>,
        ran: &mut Ran,
    ) {
        let conflicts = &self.0.node.merging.conflicts;
        let runs = requests.iter().map(|request| {
            let is_strict = request.level == Level::Linearizable;
            let merger = Merger {
                inner: &self.0,
                key: &request.key,
                kind: conflicts.kind_of(&request.key).unwrap_or(Kind::Siblings),
                level: request.level,
                is_sloppy: request.is_sloppy && !is_strict,
                large,
            };
            merger.run(request.action.clone())
        });
        let results = join_all(runs).await;
        for (result, request) in results.into_iter().zip(requests) {
            let outcome = match result {
                Ok((outcome, sloppy_writes)) => {
                    ran.sloppy_writes += sloppy_writes;
                    outcome
                }
                Err(Stopped::Failed(error)) => Outcome::Failed(error),
                Err(Stopped::Ordinary) => Box::pin(self.run_ordinary(&request)).await,
                Err(Stopped::Large(bytes)) => {
                    let place = ran.outcomes.len();
                    ran.deferred
                        .push((place, request, Deferred::Large { bytes }));
                    Outcome::Value(None)
                }
            };
            if let Outcome::Failed(RequestError::Merge(MergeError::Siblings(_))) = outcome {
                self.0
                    .stats
                    .siblings_refused
                    .fetch_add(1, Ordering::Relaxed);
            }
            ran.outcomes.push(outcome);
        }
    }
}

impl Merger<'_> {
    /// Returns the outcome, and how many writes needed stand-ins.
    async fn run(self, action: Action) -> Result<(Outcome, u64), Stopped> {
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
        let sloppy_writes = match prepared.delta {
            Some(delta) => self.write(delta).await?,
            None => 0,
        };
        Ok((prepared.outcome, sloppy_writes))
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

        let (shared, key) = (Arc::clone(inner), self.key.clone());
        let intent = self
            .work(move || Intent::of(shared, key, kind, action))
            .await??;
        let (read, issuer) = self.read(&intent).await.map_err(|stopped| match stopped {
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
        let (key_hash, wall) = (
            inner.node.hasher.hash(self.key),
            inner.node.env.clock.wall(),
        );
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
        let issue = Operation::Issue(ByteSlice::new(self.key), wanted);
        let slow = inner.node.contacts.slow_after([home].into_iter());
        let deadline = inner.node.env.clock.monotonic() + ISSUE_PATIENCE * late_after(slow);
        let call = inner.node.call(home, Lane::Foreground, deadline);
        let reply = call.ask(&issue, |answer| match answer {
            Answer::Issued(range) => Some(range),
            _ => None,
        });
        let range = timeout_at(deadline, reply).await.ok()??;
        self.observe(range.last.time).ok().map(|()| range)
    }

    /// Sends a delta or a state to the homes. Returns 1 if its quorum needed stand-ins.
    async fn write(&self, record: Record) -> Result<u64, RequestError> {
        let request = Request {
            key: self.key.clone(),
            action: Action::Merge(Box::new(record)),
            level: self.level,
            is_sloppy: self.is_sloppy,
        };
        let mut ran = Ran::new(1);
        Batch::run(self.inner, vec![request], Mode::Unordered, 0, &mut ran).await;
        match ran.outcomes.pop() {
            Some(Outcome::Failed(error)) => Err(error),
            _ => Ok(ran.sloppy_writes),
        }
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

fn refused(refusal: Refusal) -> Stopped {
    UpdateError::Refused(refusal).into()
}

/// Requests that run together. Each may hold a state of almost [`LARGE_BYTES`].
pub(super) const TOGETHER_MAX: usize = 8;
/// Clients can fill only this part of a record, because concurrent writes of others are added to theirs.
const MERGED_GROWTH_MAX: usize = 4;
/// To sort the members of a longer command may take a millisecond.
const LONG_COMMAND_BYTES: usize = 32 * 1024;
/// A dot that arrives too late leaves a gap in the value's ranges, so this waits longer than a read.
const ISSUE_PATIENCE: u32 = 2;
