//! Chooses a decision record that has the same homes as a key of its transaction.
//!
//! Without a majority of that record's homes, nobody can tell a commit from an abort, and all its keys stay locked. This way,
//! that happens only if one of the keys has lost its own majority. A runner that is no home of the keys uses a record of its own.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use tokio::time::Instant;

use super::slots::DecisionSlot;
use super::{PAUSE, Transactions};
use crate::consensus::UpdateError;
use quorate_core::model::{Database, NodeTag, PartitionId, TransactionId};
use quorate_protocol::Liveness;

impl Transactions {
    /// Waits for a free decision record that can be written, beside one of these keys.
    pub(super) async fn slot(
        &self,
        keys: &[Bytes],
        is_term: bool,
    ) -> Result<DecisionSlot, UpdateError> {
        let node = &self.0.node;
        let until = self.step_deadline();
        let (slots, mark) = match is_term {
            true => (&self.0.term_slots, TransactionId::TERM_SLOT),
            false => (&self.0.slots, 0),
        };
        let first = TransactionId {
            coordinator: self.coordinator_tag(is_term),
            slot: 0,
            number: 0,
        }
        .decision_key();
        loop {
            self.follow_cuts();
            let view = Arc::clone(&node.view.borrow());
            let now = node.env.clock.monotonic();
            let partitions = keys.iter().map(|key| node.hashed(&view, key).partition);
            let mut key = first.to_vec();
            let partition_of = |slot| {
                TransactionId::set_slot(&mut key, slot | mark);
                node.hashed(&view, &key).partition
            };
            let numbers = candidates(
                node.liveness(&view, now),
                partitions.collect(),
                is_term,
                partition_of,
            );
            let taken = Arc::clone(slots).take(numbers.map(|slot| slot | mark));
            match timeout(self.0.updater.lock_wait_max(), taken).await {
                Ok(Some(mut slot)) => {
                    slot.last_loan = view.last_loan();
                    return Ok(slot);
                }
                Ok(None) if now < until && node.contacts.is_settling(now) => {
                    sleep(10 * PAUSE).await;
                }
                Ok(None) => return Err(UpdateError::NotApplied(self.0.updater.reach(&first))),
                Err(_elapsed) => return Err(UpdateError::Overloaded),
            }
        }
    }

    /// What stands for this node in the IDs of its transactions, or of its terms.
    pub(super) fn coordinator_tag(&self, is_term: bool) -> NodeTag {
        let node = &self.0.node;
        match is_term {
            true => TransactionId::runner_tag(node.self_tag, node.writer),
            false => node.writer,
        }
    }

    /// The key of this node's ledger with this number: beside one of these keys, and if possible on the runner.
    pub(super) fn ledger_key(&self, number: u32, runner: NodeTag, hashes: &[u64]) -> Option<Bytes> {
        let node = &self.0.node;
        let view = Arc::clone(&node.view.borrow());
        let name = [
            &node.writer.0.to_be_bytes()[..],
            &number.to_be_bytes(),
            &[0, 0],
        ]
        .concat();
        let mut key = Database::SYSTEM.key(&name).into_owned();
        let of_runner = Liveness {
            own: runner,
            ..node.liveness(&view, node.env.clock.monotonic())
        };
        let hashes = hashes.iter().take(KEYS_CONSIDERED);
        let partitions = hashes.map(|hash| view.params().partitions.of(*hash));
        let partition_of = |slot| {
            TransactionId::set_slot(&mut key, slot);
            node.hashed(&view, &key).partition
        };
        let slot = candidates(of_runner, partitions.collect(), true, partition_of).next()?;
        TransactionId::set_slot(&mut key, slot);
        Some(key.into())
    }
}

/// What a search asks of a decision record.
#[derive(Debug, Clone, Copy)]
enum Fit {
    /// Like `Beside`, and this node proposes its updates, which saves a round trip.
    Near,
    /// This node proposes its updates. A runner needs that, because its whole queue waits for each commit.
    Own,
    /// The record has the same homes as a key of the transaction.
    Beside,
    /// The record can be written. That is for keys that cannot be locked anyway.
    Writable,
}

/// The numbers of decision records for keys in these partitions, the best first. Low ones are preferred, so that few records exist.
fn candidates(
    liveness: Liveness<'_, Instant>,
    mut partitions: Vec<PartitionId>,
    is_of_runner: bool,
    mut partition_of: impl FnMut(u16) -> PartitionId,
) -> impl Iterator<Item = u16> {
    let Liveness { view, own, .. } = liveness;
    let is_writable = move |partition| {
        let reach = liveness.reach(partition);
        // A record that nobody has written in a loan is unknown.
        reach.got >= reach.need && view.loan(partition).is_none()
    };
    partitions.retain(|partition| is_writable(*partition));
    let is_home = partitions
        .iter()
        .any(|partition| view.homes(*partition).contains(&own));
    let searches = [
        is_home.then_some((Fit::Near, FEW_SLOTS)),
        is_of_runner.then_some((Fit::Own, FEW_SLOTS)),
        (!partitions.is_empty()).then_some((Fit::Beside, u16::MAX)),
        Some((Fit::Writable, FEW_SLOTS)),
    ];
    let slots = searches
        .into_iter()
        .flatten()
        .flat_map(|(fit, last)| (1..=last).map(move |slot| (fit, slot)));
    slots.filter_map(move |(fit, slot)| {
        let partition = partition_of(slot);
        let is_beside = || {
            partitions.iter().any(|key| {
                are_same(view.homes(*key), view.homes(partition))
                    && are_same(view.writers(*key), view.writers(partition))
            })
        };
        let fits = match fit {
            Fit::Near => view.homes(partition).first() == Some(&own) && is_beside(),
            Fit::Own => view.homes(partition).first() == Some(&own),
            Fit::Beside => is_beside(),
            Fit::Writable => true,
        };
        (fits && is_writable(partition)).then_some(slot)
    })
}

fn are_same(one: &[NodeTag], other: &[NodeTag]) -> bool {
    one.len() == other.len() && one.iter().all(|home| other.contains(home))
}

/// A small ring needs no higher numbers.
pub(super) const FEW_SLOTS: u16 = 512;
/// The most keys of a transaction that are considered when its decision record is chosen.
pub(super) const KEYS_CONSIDERED: usize = 8;
