//! Refuses writes that a full home has no room for, or that most homes cannot save, before their values are sent anywhere.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;

use super::slot::Slot;
use super::{Action, RequestError};
use crate::context::NodeContext;
use quorate_command::{Commands, Update};
use quorate_core::model::WriteRole;
use quorate_core::wire::Refusal;
use quorate_protocol::{QuorumNotMet, Route};

/// A plain write that was admitted. It counts against the headroom of all homes until this is dropped.
pub(super) struct AdmittedWrite<'a>(&'a NodeContext, usize);

/// Fails the requests that do not fit. What other updates add is known only when they are evaluated.
pub(super) async fn refuse_unfit<'a>(
    node: &'a Arc<NodeContext>,
    slots: &mut [&mut Slot],
) -> Vec<Option<AdmittedWrite<'a>>> {
    let mut checks = Vec::new();
    for slot in slots
        .iter_mut()
        .filter(|slot| slot.route().is_some_and(|route| route != Route::Fused))
    {
        checks.push(admit(node, slot));
    }
    join_all(checks).await
}

async fn admit<'a>(node: &'a Arc<NodeContext>, slot: &mut Slot) -> Option<AdmittedWrite<'a>> {
    let key = &slot.request.key;
    let is_mergeable = node.merging.conflicts.kind_of(key).is_some();
    let (bytes, replaces) = match &slot.request.action {
        Action::Set(set) => (set.value.len(), !is_mergeable),
        Action::Update(change) if change.role() == Some(WriteRole::Producer) => {
            let updates = change.updates();
            let may_free = updates
                .iter()
                .any(|update| update.role() == Some(WriteRole::Consumer));
            let certain = updates
                .iter()
                .filter(|_| !may_free)
                .map(Update::certain_growth)
                .sum();
            (
                if is_mergeable {
                    change.bytes()
                } else {
                    certain
                },
                false,
            )
        }
        _ => return None,
    };
    if bytes + usize::from(replaces) > 0 && node.cannot_save(key) {
        slot.fail(RequestError::Unsaved);
        return None;
    }
    if !node.admits(key, bytes, replaces).await {
        slot.fail(OUT_OF_MEMORY);
        return None;
    }
    replaces.then(|| AdmittedWrite::of(node, bytes))
}

/// Refuses a transaction that frees nothing, if one of its pushes does not fit. Then it needs no locks.
pub(super) async fn check_transaction(
    node: &Arc<NodeContext>,
    commands: &Commands,
) -> Result<(), RequestError> {
    let may_free = commands.iter().any(|(_, multi_key)| {
        multi_key.script().is_some() || multi_key.role() == Some(WriteRole::Consumer)
    });
    if let Some((database, multi_key)) = commands
        .iter()
        .find(|(_, multi_key)| !may_free && multi_key.certain_growth() > 0)
        && let Some(key) = multi_key.ring_keys(*database).pop()
    {
        if node.cannot_save(&key) {
            return Err(RequestError::Unsaved);
        }
        if !node.admits(&key, multi_key.certain_growth(), false).await {
            return Err(OUT_OF_MEMORY);
        }
    }
    Ok(())
}

impl<'a> AdmittedWrite<'a> {
    pub(super) fn of(node: &'a NodeContext, bytes: usize) -> Self {
        let on_the_way = &node.full_homes.on_the_way;
        on_the_way.fetch_add(bytes, Ordering::Relaxed);
        Self(node, bytes)
    }
}

impl Drop for AdmittedWrite<'_> {
    fn drop(&mut self) {
        self.0
            .full_homes
            .on_the_way
            .fetch_sub(self.1, Ordering::Relaxed);
    }
}

const OUT_OF_MEMORY: RequestError = RequestError::Write(QuorumNotMet {
    need: 1,
    got: 0,
    refusal: Some(Refusal::OutOfMemory),
});
