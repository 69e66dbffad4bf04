//! Runs requests of a pipeline atomically, where their order would otherwise cost a round trip each.
//!
//! Requests on one key are *fused* into one update. Requests on several keys become a *group*, which is one transaction.
//! Either keeps any order that a pipeline promises. If it fails and has changed nothing, the requests run singly, each with its
//! own error and its stand-ins.

pub(super) mod choice;
mod commands;

use self::commands::{commands_of, outcome_of, updates_of};
use super::Coordinator;
use super::as_update::AsUpdate;
use super::copies::Copies;
use super::request::{Action, Barrier, Outcome, Request, RequestError, is_update};
use super::together::Together;
use crate::consensus::UpdateError;
use crate::transactions::Work;
use quorate_command::{Change, Reply};
use quorate_core::model::LARGE_COLLECTION_BYTES;

/// The outcome of a request, or the request if it still has to run.
pub(super) type Attempted<T> = Result<T, Box<Request>>;

/// The update that stands for these requests on one key.
pub(super) fn fuse(requests: &[Request]) -> Request {
    let updates = Vec::from_iter(
        requests
            .iter()
            .flat_map(|request| updates_of(&request.action)),
    );
    Request {
        key: requests[0].key.clone(),
        action: Action::Update(Change::Combined(replies_max(requests.len()), updates)),
        ..requests[0]
    }
}

impl Coordinator {
    pub(super) async fn run_group(&self, requests: Vec<Request>) -> Vec<Attempted<Outcome>> {
        let commands = Vec::from_iter(requests.iter().flat_map(commands_of));
        let plain = Vec::from_iter(
            requests
                .iter()
                .filter(|request| is_plain_write(request))
                .cloned(),
        );
        Copies(&self.0).collect_hints(&self.view(), &plain).await;
        let adjust = |work: &mut Work| {
            work.replies_max = Some(replies_max(requests.len()));
        };
        let outcome = match self
            .run_adjusted(
                Together {
                    commands,
                    watched: Vec::new(),
                },
                adjust,
            )
            .await
        {
            Ok((Ok(Reply::Array(replies)), _)) => {
                Copies(&self.0).leave_hints(&plain).await;
                Outcome::Updated(Reply::Array(replies))
            }
            Ok((reply, _)) => {
                reply.map_or_else(|error| Outcome::Failed(error.into()), Outcome::Updated)
            }
            Err(error) => Outcome::Failed(error),
        };
        self.separate(requests, outcome)
    }

    /// What follows for each request from the outcome of all.
    pub(super) fn separate(
        &self,
        requests: Vec<Request>,
        outcome: Outcome,
    ) -> Vec<Attempted<Outcome>> {
        let (mut replies, doubt) = match outcome {
            Outcome::Updated(Reply::Array(replies)) => (replies.into_iter(), None),
            Outcome::Failed(RequestError::Update(
                error @ (UpdateError::Uncertain | UpdateError::AnswerLost),
            )) => (Vec::new().into_iter(), Some(error)),
            _ => return requests.into_iter().map(Box::new).map(Err).collect(),
        };
        let outcomes = requests.into_iter().map(|request| {
            let is_keyless = matches!(
                request.barrier(),
                Some(Barrier::Fence | Barrier::Publish(_))
            );
            let update = AsUpdate {
                shared: &self.0,
                request: &request,
            };
            let outcome = match doubt {
                None => outcome_of(&request, &mut replies),
                Some(_) if is_keyless => return Err(Box::new(request)),
                // A read cannot be repeated either: it might see a later write of its pipeline.
                Some(error) if request.is_read() || is_plain_write(&request) => {
                    Outcome::Failed(update.failure(&Outcome::Written, error))
                }
                Some(error) => Outcome::Failed(error.into()),
            };
            if !is_keyless {
                update.count(doubt.is_none());
            }
            Ok(outcome)
        });
        outcomes.collect()
    }
}

pub(super) fn is_plain_write(request: &Request) -> bool {
    matches!(
        request.action,
        Action::Set { .. } | Action::Delete | Action::Expire { .. }
    ) && !is_update(request)
}

/// The replies arrive together. Longer ones are read singly, as fast as the client takes them.
fn replies_max(requests: usize) -> usize {
    requests.clamp(2, 128) * LARGE_COLLECTION_BYTES
}
