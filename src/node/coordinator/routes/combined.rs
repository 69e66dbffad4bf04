//! The routes `Fused` and `Group`: requests of a pipeline run atomically, where their order would cost a round trip each.
//!
//! Requests on one key are *fused* into one update. Requests on several keys become a *group*, which is one transaction.
//! Either keeps any order that a pipeline promises. If it fails and has changed nothing, the requests run singly, each with its
//! own error and its stand-ins.

use super::as_update::AsUpdate;
use super::sets::Sets;
use super::transaction::Together;
use super::update::admit;
use super::write_back::WriteBack;
use crate::consensus::UpdateError;
use crate::coordinator::changes::{commands_of, take_outcome, updates_of};
use crate::coordinator::request::{Action, Barrier, Outcome, Request, RequestError};
use crate::coordinator::slot::Slot;
use crate::coordinator::{Coordinator, Inner};
use crate::transactions::Work;
use quorate_command::{Change, Reply};
use quorate_core::model::{LARGE_COLLECTION_BYTES, lock};

/// Runs requests on one key as one update.
pub(in crate::coordinator) async fn run_fused(coordinator: &Coordinator, slots: &mut [&mut Slot]) {
    let shared = &coordinator.0;
    let writes = Vec::from_iter(plain_writes(slots).next().cloned());
    WriteBack(shared).collect_hints(&writes).await;
    let updates = slots
        .iter()
        .flat_map(|slot| updates_of(&slot.request.action));
    let change = Change::Combined(replies_max(slots.len()), updates.collect());
    let Ok(admitted) = admit(shared, 1, change.bytes()).await else {
        return slots.iter_mut().for_each(|slot| slot.leave_out());
    };
    let pending = shared.updater.submit(&slots[0].request.key, change);
    // The requests are counted one by one.
    let replied = async { pending?.await.unwrap_or(Err(UpdateError::Uncertain)) }.await;
    drop(admitted);
    if replied.is_ok() {
        WriteBack(shared).leave_hints(&writes).await;
    }
    separate(shared, slots, replied.map_err(RequestError::Update));
}

/// Runs requests as one transaction.
pub(in crate::coordinator) async fn run_group(coordinator: &Coordinator, slots: &mut [&mut Slot]) {
    let shared = &coordinator.0;
    let writes = Vec::from_iter(plain_writes(slots));
    WriteBack(shared).collect_hints(&writes).await;
    if coordinator.may_set_together()
        && let Some(sets) = Sets::of_slots(coordinator, slots)
        && let Some(replied) = coordinator.run_sets(sets).await
    {
        return separate(shared, slots, replied);
    }
    let together = Together {
        commands: slots
            .iter()
            .flat_map(|slot| commands_of(&slot.request))
            .collect(),
        watched: Vec::new(),
    };
    let replies_max = replies_max(slots.len());
    let steps = slots[0].steps.into();
    let adjust = |work: &mut Work| {
        work.replies_max = Some(replies_max);
        work.steps = Some(steps);
    };
    let ran = coordinator.run_adjusted(together, adjust).await;
    // A batch leaves its own hints.
    let needs_hints = matches!(&ran, Ok((Ok(Reply::Array(_)), notes)) if !lock(notes).was_pinned);
    if needs_hints {
        WriteBack(shared).leave_hints(&writes).await;
    }
    let replied = ran.and_then(|(replied, _)| Ok(replied?));
    separate(shared, slots, replied);
}

/// Gives each request what follows for it from the reply to all.
fn separate(shared: &Inner, slots: &mut [&mut Slot], replied: Result<Reply, RequestError>) {
    let (mut replies, doubt) = match replied {
        Ok(Reply::Array(replies)) => (replies.into_iter(), None),
        Err(RequestError::Update(error @ (UpdateError::Uncertain | UpdateError::AnswerLost))) => {
            (Vec::new().into_iter(), Some(error))
        }
        Ok(_) | Err(_) => return slots.iter_mut().for_each(|slot| slot.leave_out()),
    };
    for slot in slots {
        let request = &slot.request;
        let is_keyless = matches!(request.barrier(), Some(Barrier::Publish(_)));
        let update = AsUpdate { shared, request };
        if !is_keyless {
            update.count(doubt.is_none());
        }
        match doubt {
            None => slot.fill(take_outcome(request, &mut replies)),
            Some(_) if is_keyless => slot.leave_out(),
            // A read cannot be repeated either: it might see a later write of its pipeline.
            Some(error) if request.is_read() || is_plain_write(request) => {
                slot.fail(update.failure(None, error));
            }
            Some(error) => slot.fill(Outcome::Failed(error.into())),
        }
    }
}

fn plain_writes<'a>(slots: &'a [&mut Slot]) -> impl Iterator<Item = &'a Request> {
    slots
        .iter()
        .map(|slot| &slot.request)
        .filter(|request| is_plain_write(request))
}

fn is_plain_write(request: &Request) -> bool {
    matches!(
        request.action,
        Action::Set(_) | Action::Delete | Action::Expire { .. }
    ) && !request.is_update()
}

/// The replies arrive together. Longer ones are read singly, as fast as the client takes them.
fn replies_max(requests: usize) -> usize {
    requests.clamp(2, 128) * LARGE_COLLECTION_BYTES
}
