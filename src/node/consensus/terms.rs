//! Those who wait for the lock of a term ask its runner to end it.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use tokio_util::sync::CancellationToken;

use super::Updater;
use quorate_core::model::{NodeTag, TransactionId, lock};
use quorate_core::wire::call;
use quorate_net::Lane;
use quorate_protocol::runner::TERM_MAX;

/// The terms that this node runs. Each has a decision record, and these are few.
pub(super) type OpenTerms = Mutex<HashMap<TransactionId, Arc<Requests>>>;

/// Resolves when the keys of a term are unlocked.
pub(super) type TermEnd = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// What others want of a term.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// Somebody waits for one of its keys.
    pub(crate) to_end: CancellationToken,
    gap: Mutex<Duration>,
    ended: CancellationToken,
}

/// A term of this node. When it is dropped, those who have asked for its end try again.
pub(crate) struct OpenTerm<'a> {
    updater: &'a Updater,
    id: TransactionId,
    pub(crate) requests: Arc<Requests>,
}

impl Updater {
    pub(crate) fn open_term(&self, id: TransactionId) -> OpenTerm<'_> {
        let requests = Arc::default();
        lock(&self.0.terms).insert(id, Arc::clone(&requests));
        OpenTerm {
            updater: self,
            id,
            requests,
        }
    }

    /// Ends a term of this node after its present group, and leaves its keys free for `gap`. Resolves when they are unlocked.
    pub fn end_term(&self, id: TransactionId, gap: Duration) -> TermEnd {
        let Some(requests) = lock(&self.0.terms).get(&id).cloned() else {
            return Box::pin(std::future::ready(()));
        };
        let mut longest = lock(&requests.gap);
        *longest = gap.min(2 * TERM_MAX).max(*longest);
        requests.to_end.cancel();
        Box::pin(requests.ended.clone().cancelled_owned())
    }

    /// The member that runs a term. `None`: it is a single transaction.
    pub(crate) fn runner_of(&self, id: TransactionId) -> Option<NodeTag> {
        let view = id.may_be_term().then(|| self.0.node.view.borrow())?;
        let mut members = view.members().iter().map(|member| member.tag);
        members.find(|member| id.is_term_of(*member))
    }

    /// Has a runner do [`Self::end_term`]. Also resolves if the call fails.
    pub(super) fn ask_to_end(&self, runner: NodeTag, id: TransactionId, gap: Duration) -> TermEnd {
        let node = &self.0.node;
        if runner == node.self_tag {
            return self.end_term(id, gap);
        }
        let gap_us = u32::try_from(gap.as_micros()).unwrap_or(u32::MAX);
        let deadline = node.env.clock.monotonic() + node.timeout;
        let call = node.call(runner, Lane::Foreground, deadline);
        Box::pin(call.notify(call::EndTerm { id, gap_us }).map(drop))
    }
}

impl OpenTerm<'_> {
    /// The keys are unlocked. Returns for how long they are to stay so.
    pub(crate) fn end(self) -> Duration {
        *lock(&self.requests.gap)
    }
}

impl Drop for OpenTerm<'_> {
    fn drop(&mut self) {
        lock(&self.updater.0.terms).remove(&self.id);
        self.requests.ended.cancel();
    }
}
