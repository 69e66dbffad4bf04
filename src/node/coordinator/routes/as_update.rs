//! The route `AsUpdate`: a read or a plain write runs as an update.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::write_back::WriteBack;
use crate::admission::{Admitted, of_plain};
use crate::consensus::{PendingUpdate, UpdateError};
use crate::coordinator::Inner;
use crate::coordinator::batch::beyond_majority;
use crate::coordinator::changes::{change_of, outcome_of};
use crate::coordinator::request::{Action, Outcome, Request, RequestError};
use crate::coordinator::slot::{Next, Slot, refuse_all};
use quorate_command::{Change, PlainWrite, Reply};
use quorate_core::model::{Body, Kind, LARGE_COLLECTION_BYTES, Record, Version};
use quorate_core::wire::Refusal;
use quorate_protocol::{FirstTry, PlainStep, Presence, QuorumNotMet, Route, UpdateEnd};

/// Runs requests as updates. `admitted` is the turn of the batch that has not finished them, if there was one.
pub(in crate::coordinator) async fn run(
    shared: &Arc<Inner>,
    slots: &mut [&mut Slot],
    admitted: Option<Admitted>,
) {
    let node = &shared.node;
    let admitted = if let Some(admitted) = admitted {
        admitted
    } else {
        let writes = Vec::from_iter(slots.iter().map(|slot| &slot.request));
        let bytes = writes.iter().map(|write| write.action.bytes()).sum();
        WriteBack(shared).collect_hints(&writes).await;
        let Ok(admitted) = node.admission.admit(of_plain(slots.len(), bytes)).await else {
            return refuse_all(slots, RequestError::Overloaded);
        };
        admitted
    };
    let view = Arc::clone(&node.view.borrow());
    let is_all_well = node.liveness(&view, admitted.at).missing().is_empty();
    // All at the same time: one after the other, they could take a timeout each.
    let all_submitted = Vec::from_iter(slots.iter().map(|slot| {
        AsUpdate {
            shared,
            request: &slot.request,
        }
        .start(slot.first_try, is_all_well)
    }));
    for (slot, submitted) in slots.iter_mut().zip(all_submitted) {
        let update = AsUpdate {
            shared,
            request: &slot.request,
        };
        let Some(replied) =
            async { update.reply(slot.first_try, admitted.at, submitted?).await }.await
        else {
            slot.next = Next::Take(Route::StandIns);
            continue;
        };
        let is_unknown = matches!(replied, Err(UpdateError::NotApplied(why)) if why.refusal == Some(Refusal::Unknown));
        let is_blind = matches!(slot.request.action, Action::Set(_) | Action::Delete);
        if is_unknown && is_blind && slot.first_try == FirstTry::Skipped && !slot.was_unknown {
            slot.was_unknown = true;
            slot.next = Next::Take(Route::Quorum);
            continue;
        }
        update.count(replied.is_ok());
        let outcome = match replied {
            Ok(reply) => update.outcome(reply).await,
            Err(error) => Outcome::Failed(update.failure(slot.error(), error)),
        };
        let needs_more_homes = !slot.request.is_read()
            && !matches!(outcome, Outcome::Failed(_))
            && (beyond_majority(shared, &view, &slot.request) > Some(0)
                || (!is_all_well && update.presence().takes_hints()));
        slot.fill(outcome);
        if needs_more_homes {
            slot.next = Next::Take(Route::WriteBack);
        }
    }
}

/// A request that is run as an update.
#[derive(Clone, Copy)]
pub(super) struct AsUpdate<'a> {
    pub(super) shared: &'a Inner,
    pub(super) request: &'a Request,
}

type Submitted = Result<PendingUpdate, UpdateError>;

impl AsUpdate<'_> {
    /// Submits the update. `None`: the request goes through stand-ins instead.
    fn start(self, first: FirstTry, is_all_well: bool) -> Option<Submitted> {
        let presence = (!is_all_well && self.request.counts_stand_ins()).then(|| self.presence());
        (first.start(presence) != PlainStep::StandIns).then(|| self.submit(first))
    }

    fn submit(self, first: FirstTry) -> Submitted {
        let mut change = self.change();
        if !self.request.is_read() {
            let (tried, may_be_seen) = match first {
                FirstTry::Undecided {
                    version,
                    may_be_seen,
                } => (Some(version), may_be_seen),
                FirstTry::Prevented | FirstTry::Skipped | FirstTry::NoMajority => (None, false),
            };
            change = Change::Plain(Box::new(PlainWrite {
                change,
                tried,
                may_be_seen,
            }));
        }
        self.shared.updater.submit(&self.request.key, change)
    }

    /// Waits for the reply. `None`: the request goes on through stand-ins.
    async fn reply(
        self,
        first: FirstTry,
        begun: Instant,
        mut submitted: Submitted,
    ) -> Option<Result<Reply, UpdateError>> {
        let node = &self.shared.node;
        loop {
            // Without a reply, the node is stopping.
            let replied = async { submitted?.await.unwrap_or(Err(UpdateError::Uncertain)) }.await;
            let Err(error) = replied else {
                return Some(replied);
            };
            let presence = self.request.counts_stand_ins().then(|| self.presence());
            let has_time = node.env.clock.monotonic() < begun + node.timeout;
            match first.after(end_of(error), presence, has_time) {
                PlainStep::StandIns => return None,
                PlainStep::Reply => return Some(replied),
                PlainStep::Update(pause) => sleep(pause).await,
            }
            submitted = self.submit(first);
        }
    }

    fn presence(self) -> Presence {
        self.shared.node.presence(&self.request.key, true)
    }

    /// The error of a request whose update has failed. `before`: the error of its batch, if that has failed.
    pub(super) fn failure(self, before: Option<RequestError>, error: UpdateError) -> RequestError {
        let is_unknown = matches!(error, UpdateError::Uncertain | UpdateError::AnswerLost);
        match (before, error) {
            // Some homes may have accepted the write before.
            (Some(RequestError::Write(first)), UpdateError::NotApplied(why)) => {
                RequestError::Write(QuorumNotMet {
                    refusal: why.refusal.filter(|_| first.got > 0),
                    ..first
                })
            }
            // "Nothing was changed" would be true of the update alone.
            (
                Some(first @ RequestError::Write(_)),
                UpdateError::Busy | UpdateError::Locked | UpdateError::Overloaded,
            ) => first,
            (Some(first @ RequestError::Write(_)), _) if is_unknown => first,
            _ if is_unknown && self.request.is_read() => RequestError::Contended,
            _ if is_unknown => RequestError::Write(self.presence().shortfall()),
            _ => RequestError::Update(error),
        }
    }

    pub(super) fn count(self, is_met: bool) {
        let stats = &self.shared.stats;
        let outcomes = if self.request.is_read() {
            &stats.reads
        } else {
            &stats.writes
        };
        if is_met {
            outcomes.met.fetch_add(1, Ordering::Relaxed);
        } else {
            outcomes.not_met.fetch_add(1, Ordering::Relaxed);
            stats.quorums_not_met.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The change that carries out a request. Its reply is for [`Self::outcome`].
    pub(super) fn change(self) -> Change {
        if let Action::Query(reads) = &self.request.action
            && self.has_large_value()
        {
            Change::Together(reads.clone())
        } else if matches!(self.request.action, Action::Get | Action::Query(_)) {
            self.shared.updater.read_change(&self.request.key)
        } else if matches!(self.request.action, Action::Summary) {
            Change::ReadUpTo(0, None)
        } else {
            change_of(&self.request.action, self.shared.node.lead())
        }
    }

    fn has_large_value(self) -> bool {
        let now = self.shared.node.env.clock.monotonic();
        self.shared
            .updater
            .proposer()
            .known_bytes(&self.request.key, now)
            >= LARGE_COLLECTION_BYTES
    }

    /// The outcome of a request whose change has this reply.
    pub(super) async fn outcome(self, reply: Reply) -> Outcome {
        let reply = match (&self.request.action, reply) {
            (Action::Query(_), Reply::Array(replies)) => return Outcome::Answered(replies),
            // The replies are longer than the value may be.
            (Action::Query(_), Reply::Error(_)) => {
                let whole = self.shared.updater.submit(&self.request.key, Change::Read);
                let replied = self.shared.wait_for_update(whole).await;
                return replied.map_or_else(
                    |error| Outcome::Failed(error.into()),
                    |reply| outcome_of(&Action::Get, reply),
                );
            }
            (_, reply) => reply,
        };
        match reply.omitted() {
            None => outcome_of(&self.request.action, reply),
            summary if matches!(self.request.action, Action::Summary) => Outcome::Summary(summary),
            // Boxed: its state is large.
            Some(_) => Box::pin(self.omitted_value(&self.request.key, reply)).await,
        }
    }

    async fn omitted_value(self, key: &Bytes, reply: Reply) -> Outcome {
        let until = self.shared.node.env.clock.monotonic() + self.shared.node.timeout;
        let Ok(Some(state)) = self.shared.updater.state_of(key, reply, None, until).await else {
            return Outcome::Failed(RequestError::Contended);
        };
        let Record { body, kind, .. } = state.record(Version::default());
        match body {
            Body::Large(large)
                if kind == Kind::String && matches!(self.request.action, Action::Get) =>
            {
                Outcome::Value(Some(large.value().clone()))
            }
            Body::Large(large) => Outcome::Large(large),
            Body::Value(value) if kind == Kind::String => Outcome::Value(Some(value)),
            Body::Value(value) => Outcome::Collection(kind, value),
            Body::Tombstone => Outcome::Value(None),
        }
    }
}

const fn end_of(error: UpdateError) -> UpdateEnd {
    match error {
        UpdateError::Uncertain | UpdateError::AnswerLost => UpdateEnd::Unknown,
        UpdateError::NotApplied(why) => UpdateEnd::NotApplied(why.refusal),
        _ => UpdateEnd::Final,
    }
}
