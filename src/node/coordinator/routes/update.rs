//! The route `Update`: the homes of a key decide a change by consensus.

use smallvec::SmallVec;

use super::as_update::AsUpdate;
use crate::admission::{Admitted, Overloaded, of_updates};
use crate::coordinator::Inner;
use crate::coordinator::changes::{change_of, outcome_of};
use crate::coordinator::request::{Action, RequestError};
use crate::coordinator::slot::{Next, Slot, refuse_all};
use quorate_command::{Change, Reply, StepReply};
use quorate_core::model::Lead;
use quorate_protocol::Route;

/// Submits all updates at once, and waits for their replies. Returns their turn, for scripts that go on as transactions.
pub(in crate::coordinator) async fn run(
    shared: &Inner,
    slots: &mut [&mut Slot],
) -> Option<Admitted> {
    // Requests that another route has failed have had their turn.
    let is_new = slots.iter().any(|slot| slot.outcome.is_none());
    let bytes = slots.iter().map(|slot| slot.request.action.bytes()).sum();
    let admitted = if is_new {
        let Ok(admitted) = admit(shared, slots.len(), bytes).await else {
            refuse_all(slots, RequestError::Overloaded);
            return None;
        };
        Some(admitted)
    } else {
        None
    };
    let submit = |slot: &mut &mut Slot| {
        shared.updater.submit(
            &slot.request.key,
            take_change(&mut slot.request.action, shared.node.lead()),
        )
    };
    let all_pending: SmallVec<_, 2> = slots.iter_mut().map(submit).collect();
    for (slot, pending) in slots.iter_mut().zip(all_pending) {
        match shared.wait_for_update(pending).await {
            // A script needs more than the key that it has named.
            Ok(Reply::Step(StepReply::Aborted)) if slot.request.action.script().is_some() => {
                slot.next = Next::Take(Route::Transaction);
            }
            Ok(reply) => slot.fill(outcome_of(&slot.request.action, reply)),
            Err(error) if slot.outcome.is_none() => slot.fail(error),
            Err(error) => slot.fail(
                AsUpdate {
                    shared,
                    request: &slot.request,
                }
                .failure(slot.error(), error),
            ),
        }
    }
    admitted
}

/// Waits until the given number of updates, which carry the given number of bytes, may begin.
pub(super) async fn admit(
    shared: &Inner,
    updates: usize,
    bytes: usize,
) -> Result<Admitted, Overloaded> {
    shared.wait_for_memory(bytes).await;
    shared
        .node
        .admission
        .admit(of_updates(updates, bytes))
        .await
}

/// The change that carries out an action. That of an update is moved out, because no later route needs it.
fn take_change(action: &mut Action, lead: Lead) -> Change {
    match action {
        Action::Update(Change::Update(update)) if update.script().is_some() => {
            Change::TryScript(update.clone())
        }
        Action::Update(change) => std::mem::replace(change, Change::Read),
        action => change_of(action, lead),
    }
}
