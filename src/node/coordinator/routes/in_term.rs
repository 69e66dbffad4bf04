//! An update of a key that transactions keep busy goes to their runner, so that its term need not end for it.

use super::transaction::Together;
use crate::consensus::UpdateError;
use crate::coordinator::Coordinator;
use crate::coordinator::request::{Action, Outcome, Request, RequestError};
use crate::coordinator::slot::Slot;
use crate::transactions::Work;
use quorate_command::{Change, MultiKeyCommand, Reply, Update};
use quorate_core::model::Database;
use quorate_protocol::{ProposerChoice, ProposerFacts};

/// Returns `false` if nothing was done, and the update is to take its own route.
pub(in crate::coordinator) async fn run(coordinator: &Coordinator, slot: &mut Slot) -> bool {
    let Request { key, action, .. } = &slot.request;
    let (updates, is_single) = match action {
        Action::Update(change @ Change::Update(_)) => (change.updates(), true),
        Action::Update(Change::Together(updates)) => (&updates[..], false),
        _ => return false,
    };
    let (database, name) = Database::split(key);
    let is_plain = |update: &Update| !matches!(update, Update::Fill(_) | Update::Siblings(_));
    // The events of an update come with its reply, and those of a transaction do not.
    let can_join_term = slot.outcome.is_none()
        && coordinator.transactions().is_in_terms(key)
        && !database.is_hidden()
        && !coordinator.is_notifying()
        && updates.iter().all(is_plain);
    let facts = ProposerFacts {
        can_join_term,
        ..ProposerFacts::default()
    };
    if ProposerChoice::choose(facts) != ProposerChoice::Runner {
        return false;
    }
    let command = |update: &Update| {
        (
            database,
            MultiKeyCommand::of_update(key.slice_ref(name), update.clone()),
        )
    };
    let together = Together {
        commands: updates.iter().map(command).collect(),
        watched: Vec::new(),
    };
    let ran = coordinator.run_adjusted(together, |work: &mut Work| work.is_update = true);
    let replied = match ran.await {
        Ok((Ok(Reply::Array(mut replies)), _)) if is_single => {
            Ok(replies.pop().unwrap_or(Reply::Nil))
        }
        Ok((replied @ (Ok(Reply::Array(_)) | Err(UpdateError::Uncertain)), _)) => replied,
        Ok(_) | Err(_) => return false,
    };
    coordinator.0.count_update(&replied);
    let failed = |error| Outcome::Failed(RequestError::Update(error));
    slot.fill(replied.map_or_else(failed, Outcome::Updated));
    true
}
