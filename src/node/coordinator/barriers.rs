//! Runs the transactions and messages of a pipeline, when they are not combined with other requests.

use futures_util::future::BoxFuture;

use super::request::{Action, Barrier, Outcome, Request, RequestError};
use super::together::Together;
use super::{Coordinator, Ran};
use crate::consensus::UpdateError;
use quorate_command::{Commands, Reply};

impl Coordinator {
    /// Runs one barrier, or several that publish.
    pub(super) async fn run_barriers(&self, requests: Vec<Request>) -> Vec<Outcome> {
        let mut messages = Vec::new();
        for request in requests {
            let Action::Barrier(barrier) = request.action else {
                continue;
            };
            match *barrier {
                Barrier::Fence => return vec![Outcome::Written],
                Barrier::Commands(commands) => {
                    return vec![
                        Box::pin(self.execute(commands))
                            .await
                            .map_or_else(Outcome::Failed, Outcome::Updated),
                    ];
                }
                Barrier::Publish(message) => messages.push(message),
            }
        }
        let received = self.broadcast().deliver(&messages).await;
        received
            .into_iter()
            .map(|clients| Outcome::Updated(Reply::integer(clients)))
            .collect()
    }

    /// Runs the update that a transaction on one key has become.
    pub fn run_update(&self, mut request: Request) -> BoxFuture<'_, Result<Reply, RequestError>> {
        Box::pin(async move {
            if let Some(ended) = self.transactions().unlocking().ended([&request.key]) {
                ended.await;
            }
            let hash = self.0.node.hasher.hash(&request.key);
            let (sent, mut ran) = (
                self.is_notifying()
                    .then(|| self.ask_for_events(&mut request)),
                Ran::new(1),
            );
            self.run_together(vec![request], usize::MAX, &mut ran).await;
            if let Some(closed) = self.0.node.recalls_closed([hash]) {
                closed.await;
            }
            if let Some(((key, action), outcome)) = sent.zip(ran.outcomes.first_mut()) {
                self.note_events(&key, action, outcome);
            }
            match ran.outcomes.pop() {
                Some(Outcome::Updated(reply)) => Ok(reply),
                Some(Outcome::Failed(error)) => Err(error),
                // One request has one outcome, and this one is an update.
                _ => Err(UpdateError::AnswerLost.into()),
            }
        })
    }

    /// Executes commands together: as one update if that is possible.
    pub fn execute(&self, commands: Commands) -> BoxFuture<'_, Result<Reply, RequestError>> {
        Box::pin(async move {
            match (Together {
                commands,
                watched: Vec::new(),
            })
            .into_update()
            {
                Ok(request) => self.run_update(request).await,
                Err(together) => self.run_commands(together).await,
            }
        })
    }
}
