//! Reads that are run as updates. They transfer no value that is not needed, or that this node holds.

use bytes::Bytes;

use super::{Action, Coordinator, Outcome, Request, RequestError, change};
use crate::command::{Change, Reply};
use crate::model::{Body, Kind, Record, Version};

impl Coordinator {
    /// The change that carries out a request. Its reply is for [`Self::outcome_of`].
    pub(super) fn change_of(&self, request: &Request) -> Change {
        if matches!(request.action, Action::Get) {
            self.0.updater.read_change(&request.key)
        } else if matches!(request.action, Action::Summary) && self.0.replica.is_ordered() {
            Change::ReadUpTo(0, None)
        } else {
            change(request.action.clone()).0
        }
    }

    /// The outcome of a request whose change has this reply.
    pub(super) async fn outcome_of(&self, request: &Request, reply: Reply) -> Outcome {
        match reply.omitted() {
            None => change(request.action.clone()).1.outcome(Ok(reply)),
            summary if matches!(request.action, Action::Summary) => Outcome::Summary(summary),
            // Boxed: its state is large.
            Some(_) => Box::pin(self.omitted_value(&request.key, reply)).await,
        }
    }

    async fn omitted_value(&self, key: &Bytes, reply: Reply) -> Outcome {
        let until = self.0.env.clock.monotonic() + self.0.config.timeout;
        let Ok(Some(state)) = self.0.updater.state_of(key, reply, None, until).await else {
            return Outcome::Failed(RequestError::Contended);
        };
        let Record { body, kind, .. } = state.record(Version::default());
        match body {
            Body::Large(large) => Outcome::Large(large),
            Body::Value(value) if kind == Kind::String => Outcome::Value(Some(value)),
            Body::Value(value) => Outcome::Collection(kind, value),
            Body::Tombstone => Outcome::Value(None),
        }
    }
}
