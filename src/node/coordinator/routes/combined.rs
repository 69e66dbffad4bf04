//! The routes `Fused` and `Group`: requests of a pipeline run atomically, where their order would cost a round trip each.
//!
//! Requests on one key are *fused* into one update. Requests on several keys become a *group*, which is one transaction.
//! Either keeps any order that a pipeline promises. If it fails and has changed nothing, the requests run singly, each with its
//! own error and its stand-ins.

use super::as_update::AsUpdate;
use super::transaction::{Together, only_key};
use super::update::admit;
use super::write_back::WriteBack;
use crate::consensus::UpdateError;
use crate::coordinator::batch::beyond_majority;
use crate::coordinator::changes::{commands_of, take_outcome, updates_of};
use crate::coordinator::order::OrderFacts;
use crate::coordinator::request::{Action, Barrier, Outcome, Request, RequestError};
use crate::coordinator::slot::Slot;
use crate::coordinator::{Coordinator, Inner};
use crate::transactions::Work;
use quorate_command::{Change, Commands, Reply, Update};
use quorate_core::model::{LARGE_COLLECTION_BYTES, Level};

/// Runs the requests on each key as one update.
pub(in crate::coordinator) async fn run_fused(coordinator: &Coordinator, slots: &mut [&mut Slot]) {
    let shared = &coordinator.0;
    // The sort is stable, so the requests on a key keep their order.
    slots.sort_by(|a, b| a.request.key.cmp(&b.request.key));
    let mut keys = Vec::from_iter(slots.chunk_by_mut(|a, b| a.request.key == b.request.key));
    let first_write = |of_key: &[&mut Slot]| plain_writes(of_key).next().cloned();
    let writes = Vec::from_iter(keys.iter().filter_map(|of_key| first_write(of_key)));
    WriteBack(shared).collect_hints(&writes).await;
    let changes = Vec::from_iter(keys.iter().map(|of_key| {
        let updates = of_key
            .iter()
            .flat_map(|slot| updates_of(&slot.request.action));
        Change::Combined(replies_max(of_key.len()), updates.collect())
    }));
    let Ok(admitted) = admit(shared, keys.len(), changes.iter().map(Change::bytes).sum()).await
    else {
        return keys.into_iter().flatten().for_each(|slot| slot.leave_out());
    };
    let submit = |(of_key, change): (&&mut [&mut Slot], Change)| {
        shared.updater.submit(&of_key[0].request.key, change)
    };
    let all_pending = Vec::from_iter(keys.iter().zip(changes).map(submit));
    let mut written = Vec::new();
    for (of_key, pending) in keys.iter_mut().zip(all_pending) {
        // The requests are counted one by one.
        let replied = async { pending?.await.unwrap_or(Err(UpdateError::Uncertain)) }.await;
        written.extend(first_write(of_key).filter(|_| replied.is_ok()));
        separate(shared, of_key, replied.map_err(RequestError::Update));
    }
    drop(admitted);
    WriteBack(shared).leave_hints(&written).await;
}

/// Runs requests as one transaction.
pub(in crate::coordinator) async fn run_group(coordinator: &Coordinator, slots: &mut [&mut Slot]) {
    let shared = &coordinator.0;
    let writes = Vec::from_iter(plain_writes(slots).cloned());
    WriteBack(shared).collect_hints(&writes).await;
    let together = Together {
        commands: slots
            .iter()
            .flat_map(|slot| commands_of(&slot.request))
            .collect(),
        watched: Vec::new(),
    };
    let replies_max = replies_max(slots.len());
    let limit_replies = |work: &mut Work| work.replies_max = Some(replies_max);
    let ran = coordinator.run_adjusted(together, limit_replies).await;
    let replied = ran.and_then(|(replied, _)| Ok(replied?));
    if matches!(replied, Ok(Reply::Array(_))) {
        WriteBack(shared).leave_hints(&writes).await;
    }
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
        let is_keyless = matches!(
            request.barrier(),
            Some(Barrier::Fence | Barrier::Publish(_))
        );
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

impl OrderFacts for Coordinator {
    fn is_merged(&self, key: &[u8]) -> bool {
        self.is_mergeable(key)
    }

    fn may_group(&self) -> bool {
        let clock = &self.0.node.clock;
        clock.trust.is_set() && clock.refused_ahead_ms().is_none()
    }

    fn may_fuse(&self) -> bool {
        self.may_group() && !self.is_notifying()
    }

    fn is_one_update(&self, commands: &Commands) -> bool {
        only_key(commands, &[]).is_some()
    }

    fn may_combine(&self, request: &Request) -> bool {
        // One unknown key would fail them all, although a write of it succeeds by itself.
        let has_voters = |key: &[u8]| {
            !self.is_mergeable(key)
                && !self.0.node.is_lent(key)
                && self.0.node.presence(key, false).has_voters()
        };
        let fits = match (&request.action, request.barrier()) {
            (_, Some(Barrier::Commands(commands))) => {
                return commands
                    .iter()
                    .flat_map(|(database, multi_key)| multi_key.ring_keys(*database))
                    .all(|key| has_voters(&key));
            }
            (_, Some(Barrier::Fence | Barrier::Publish(_))) => return true,
            (Action::Update(Change::Update(update)), _) => {
                !matches!(update, Update::Fill(_) | Update::Siblings(_))
            }
            (Action::Update(_) | Action::Merge(_), _) => false,
            _ => {
                !matches!(request.level, Level::One | Level::All)
                    && beyond_majority(&self.0, &self.view(), request) == Some(0)
            }
        };
        fits && request.action.bytes() < REQUEST_BYTES_MAX && has_voters(&request.key)
    }
}

/// The transfer of a longer request takes more time than its round trips.
const REQUEST_BYTES_MAX: usize = 8 * LARGE_COLLECTION_BYTES;
