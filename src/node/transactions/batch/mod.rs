//! Batches: short transactions that pin their keys instead of locking them. `docs/design/order.md` has the protocol.
//!
//! A pin changes no record, so a batch takes two round trips, and one if it only sets keys. It waits for nobody for long. If it
//! meets others again and again, or has a large value, its commands run one by one or take locks.

mod attempt;
mod evaluation;
mod layout;
mod recovery;
mod release;
mod rounds;
mod sets;
mod slots;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use self::layout::BatchLayout;
pub(crate) use self::sets::KeyWrite;
pub(super) use self::sets::SetQueue;
pub(super) use self::slots::BatchSlots;
use super::group::CommitGroup;
use super::queues::Ticket;
use super::work::{Need, Work};
use super::{PAUSE, Transactions};
use crate::consensus::UpdateError;
use quorate_command::{Pace, Reply};
use quorate_core::model::{Record, lock};
use quorate_protocol::batch::{BATCH_BYTES_MAX, BATCH_KEYS_MAX, PINS_SINCE};

/// Sends decided records to all their homes, or leaves hints. That is built on transactions, so they know only this.
pub(crate) trait RecordWriter: Send + Sync {
    fn write_back(self: Arc<Self>, records: Vec<(Bytes, Record)>) -> BoxFuture<'static, ()>;
}

/// The coordinator owns the transactions.
pub(crate) type WeakRecordWriter = Weak<dyn RecordWriter>;

/// Why an attempt has no replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setback {
    /// Others use a key. Nothing was changed.
    Conflict,
    /// A transaction has locked a key. Nothing was changed.
    Locked,
    /// The batch cannot use pins. Nothing was changed.
    Unfit,
    /// The batch may be committed.
    Uncertain,
}

impl Work {
    /// Whether the transaction may use pins, as far as its commands show.
    pub(super) fn suits_pins(&self) -> bool {
        let mut multi_keys = self.slices.iter().flatten().map(|(_, multi_key)| multi_key);
        // Only a lock keeps the messages of a `MULTI` in the order of its writes, however long they take.
        let may_publish = self.steps.is_some();
        !self.is_read
            && !self.finds_keys
            && !self.notes_writes
            && self.pace != Pace::Long
            && self.watched.is_empty()
            && self.listings.is_empty()
            && self.forwarded.is_none()
            && (1..=BATCH_KEYS_MAX).contains(&self.keys.len())
            && self.bytes <= BATCH_BYTES_MAX
            && multi_keys.all(|multi_key| {
                multi_key.script().is_none() && (may_publish || multi_key.message().is_none())
            })
            && !lock(&self.notes).host.wants_reads()
    }

    /// Whether the transaction only sets, deletes or counts keys.
    pub(super) fn reads_no_value(&self) -> bool {
        self.needs().all(|(_, need)| need == Need::Version)
    }

    /// Whether the transaction stands for commands that take no longer one by one than with locks.
    pub(super) fn is_short_pipeline(&self) -> bool {
        self.steps.is_some_and(|steps| steps <= STEPS_OF_LOCKS)
    }
}

impl Transactions {
    /// Whether the homes of this ring take pins now.
    pub(crate) fn has_pins(&self) -> bool {
        let node = &self.0.node;
        node.view.borrow().members().len() > 1 && node.versions.all_know(PINS_SINCE)
    }
}

impl CommitGroup<'_> {
    /// Runs the transactions as a batch. Those that are left in the group need locks.
    pub(super) async fn run_pinned(&mut self) {
        let transactions = self.transactions;
        let inner = &transactions.0;
        let mut setback = Setback::Unfit;
        for conflicts in 0..ATTEMPTS_MAX {
            let works = Vec::from_iter(self.tickets.iter().map(|ticket| &ticket.work));
            let attempted = match BatchLayout::of(transactions, &works) {
                Some(layout) => self.attempt_pinned(layout).await,
                None => Err(Setback::Unfit),
            };
            setback = match attempted {
                Ok(()) => return,
                Err(setback) => setback,
            };
            if setback != Setback::Conflict {
                break;
            }
            inner.stats.repeated.fetch_add(1, Ordering::Relaxed);
            sleep((PAUSE * conflicts).mul_f64(inner.node.env.rng.fraction())).await;
        }
        if setback == Setback::Uncertain {
            return self.fail(UpdateError::Uncertain, |_| true);
        }
        if self.tickets.iter().any(|ticket| ticket.is_gathered) {
            // One of them must not make the others take locks.
            self.tickets.iter_mut().for_each(Ticket::leave_gathering);
            return self
                .tickets
                .drain(..)
                .for_each(|ticket| transactions.enqueue(ticket));
        }
        let steps_max = if setback == Setback::Unfit {
            STEPS_OF_LOCKS
        } else {
            STEPS_OF_BUSY_LOCKS
        };
        let may_cut = |steps: usize| steps <= steps_max;
        for ticket in self
            .tickets
            .extract_if(.., |ticket| ticket.work.steps.is_some_and(may_cut))
        {
            ticket.reply(Ok(Reply::NoArray));
        }
        for ticket in &mut self.tickets {
            ticket.suits_pins = false;
        }
    }
}

const ATTEMPTS_MAX: u32 = 3;
/// A transaction with locks takes about as long as so many steps of a pipeline.
const STEPS_OF_LOCKS: usize = 4;
/// If others use its keys, a transaction with locks takes about so many steps.
const STEPS_OF_BUSY_LOCKS: usize = 16;
