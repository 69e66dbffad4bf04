//! Tells a transaction that was never decided from one whose decision was lost with its partition.
//!
//! The second kind may have been committed. The values behind its locks may be outdated, so its keys are deleted.

use std::sync::Arc;

use super::Updater;
use crate::calls::collector::Collector;
use crate::replica::voting_delay;
use quorate_core::model::{KeyLock, majority};
use quorate_core::wire::call;

impl Updater {
    /// `None`: too few homes of the decision have replied.
    pub(super) async fn is_decision_lost(&self, lock: KeyLock) -> Option<bool> {
        let node = &self.0.node;
        let key = lock.id.decision_key();
        if node
            .flushes
            .of(&key)
            .is_some_and(|emptied| emptied.hlc >= lock.begun)
        {
            return Some(true);
        }
        let now = node.env.clock.now();
        // Homes that have restarted since could not have voted sooner, unless they have the only copy.
        let may_be = node.quorum.n() == 1
            || lock
                .begun
                .millis()
                .saturating_add(voting_delay(node.timeout))
                <= now.wall;
        let Some(replica) = node.replica().filter(|_| may_be) else {
            return Some(false);
        };
        let view = Arc::clone(&node.view.borrow());
        let partition = view.params().partitions.of(node.hasher.hash(&key));
        let homes = view.homes(partition);
        let (collector, mut replies) = Collector::new(homes.len(), |response| {
            Ok(response.reply_to::<call::HasLost>()? == Ok(call::Loss::Possible))
        });
        let mut operations = node.frame(now.wall);
        operations.push(call::HasLost {
            partition,
            since: lock.begun,
        });
        let mut answers = Vec::new();
        for &home in homes {
            if home == node.self_tag {
                answers.push(replica.seals.lost_until(partition) > lock.begun);
            } else {
                collector.call(node, home, &operations, now.monotonic + node.timeout);
            }
        }
        drop(collector);
        // Most homes have noticed a loss: only the last ones to sync have found enough complete copies.
        while answers.len() < majority(homes.len()) {
            answers.push(replies.recv().await?.1);
        }
        Some(answers.contains(&true))
    }
}
