//! Runs the transactions that other nodes send to this member, and keeps their receipts.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::evaluation::Effect;
use super::group::CommitGroup;
use super::locks::LockSet;
use super::queues::Ticket;
use super::work::{Location, Messenger, Notes, Work};
use super::{Transactions, lock};
use crate::consensus::{UpdateError, reply_channel};
use quorate_command::{Host, Pace, Reply, SentCommand, State, Write};
use quorate_core::wire::Refusal;
use quorate_protocol::runner::{ForwardedTransaction, Ledger, Receipt, Served};

impl Transactions {
    /// Runs a forwarded transaction of this size.
    ///
    /// # Errors
    /// If this node takes no transactions now.
    pub(crate) async fn run_forwarded(
        &self,
        forwarded: ForwardedTransaction,
        bytes: usize,
        messenger: Arc<dyn Messenger>,
    ) -> Result<Served, Refusal> {
        if !self.may_run_terms() {
            return Err(Refusal::Busy);
        }
        let Some(_room) = self.0.forwarded.try_acquire(bytes + OVERHEAD_BYTES) else {
            return Ok(Served::Back);
        };
        for (member, millis) in &forwarded.silent {
            self.on_silent(*member, *millis);
        }
        let work = match self.work_of(forwarded, messenger) {
            Ok(work) => work,
            Err(served) => return Ok(served),
        };
        let busy = self.0.queues.busy(&self.hashes(&work));
        let notes = Arc::clone(&work.notes);
        let now = self.0.node.env.clock.monotonic();
        let (reply_to, reply) = reply_channel();
        self.enqueue(Ticket::new(
            work,
            now,
            now + self.order_wait_max(),
            reply_to,
        ));
        // Without a reply, the node is stopping.
        let reply = reply.await.unwrap_or(Err(UpdateError::Uncertain));
        let mut notes = lock(&notes);
        Ok(match (reply, notes.redirect) {
            (_, Some(Location::Runner(other))) => Served::Referred(other),
            (_, Some(Location::Any)) => Served::Frozen,
            (Ok(Reply::Array(replies)), None) => Served::Done {
                receipt: Receipt {
                    replies,
                    events: events_of(&mut notes),
                    messages: Vec::new(),
                },
                receivers: std::mem::take(&mut notes.receivers),
                busy,
            },
            (Err(UpdateError::Uncertain | UpdateError::AnswerLost), _) => Served::InDoubt,
            // The sender finds out why.
            (Ok(_) | Err(_), _) => Served::Back,
        })
    }

    fn work_of(
        &self,
        mut forwarded: ForwardedTransaction,
        messenger: Arc<dyn Messenger>,
    ) -> Result<Work, Served> {
        let node = &self.0.node;
        let names = self.0.updater.proposer().script_names();
        for source in forwarded
            .commands
            .iter_mut()
            .filter_map(SentCommand::source_mut)
        {
            if forwarded.has_names {
                *source = names.source(source).ok_or(Served::NoScript)?;
            } else {
                names.name(source);
            }
        }
        let commands = forwarded.commands.into_iter().map(SentCommand::received);
        let commands = commands.collect::<Option<_>>().ok_or(Served::Back)?;
        let mut work = Work::new(commands, Vec::new(), node.env.rng.next_u64(), messenger);
        lock(&work.notes).host = Host::new(forwarded.wants_events);
        work.replies_max = forwarded.replies_max;
        work.keys_max = self.keys_max();
        work.place = Location::Runner(node.self_tag);
        work.forwarded = Some((forwarded.ledger, forwarded.number));
        if !work.may_move() || self.check(&work).is_err() {
            return Err(Served::Back);
        }
        self.0.key_usage.predict(&mut work);
        Ok(work)
    }

    /// A forwarded transaction that has waited for so long goes back to its sender.
    pub(super) fn order_wait_max(&self) -> Duration {
        self.0.updater.lock_wait_max() / 3
    }

    /// For how long a ledger is kept after its last commit. By then, its sender has got its replies or given up.
    pub(super) fn ledger_lasts(&self) -> Duration {
        2 * self.0.updater.lock_wait_max()
    }

    /// Adds the result of a run to the ledger, if the work is a forwarded transaction. Returns `false` if the transaction has to go back instead.
    pub(super) fn add_receipt(
        &self,
        work: &Work,
        effect: &Effect,
        locks: &mut LockSet<'_>,
    ) -> bool {
        let Some((key, number)) = &work.forwarded else {
            return true;
        };
        let replies = match effect {
            Effect::Applied(replies, _) => replies.clone(),
            Effect::Refused(_) => return false,
            Effect::NeedsKeys(_) | Effect::Lacking(_) | Effect::Outgrown => return true,
        };
        let mut notes = lock(&work.notes);
        let receipt = Receipt {
            replies,
            events: events_of(&mut notes),
            messages: notes.messages.clone(),
        };
        let ledger = locks.ledgers.get_mut(key).and_then(Option::as_mut);
        let first = ledger.and_then(|ledger| ledger.add(*number, &receipt));
        notes.first_message = first.map(|first| (self.0.node.hasher.hash(key), first));
        first.is_some()
    }

    /// What the ledgers of a term hold now.
    pub(super) fn ledger_writes(&self, locks: &LockSet<'_>) -> Vec<(Bytes, Write)> {
        let expires_at = self.0.node.ring_time().saturating_add(self.ledger_lasts());
        let writes = locks.ledgers.iter().filter_map(|(key, ledger)| {
            let value = ledger.as_ref()?.encode();
            Some((key.clone(), Write::of_string(value, expires_at)))
        });
        writes.collect()
    }
}

impl CommitGroup<'_> {
    /// Decodes the ledgers that the group has locked, and drops the receipts that their senders have got.
    pub(super) fn read_ledgers(&self, locks: &mut LockSet<'_>) {
        for (key, _) in self
            .tickets
            .iter()
            .filter_map(|ticket| ticket.work.forwarded.as_ref())
        {
            locks.ledgers.entry(key.clone()).or_insert_with(|| {
                let held = locks.states.of(key).and_then(State::whole)?;
                Ledger::decode(&held.value)
            });
        }
        let mut acknowledge = |work: &Work| {
            if let Some((key, number)) = &work.forwarded
                && let Some(Some(ledger)) = locks.ledgers.get_mut(key)
            {
                ledger.acknowledge(*number);
            }
        };
        self.tickets
            .iter()
            .for_each(|ticket| acknowledge(&ticket.work));
        self.transactions
            .0
            .queues
            .show_latest(self.queue, acknowledge);
    }
}

impl LockSet<'_> {
    /// Where a transaction has to go, if it cannot run in this term.
    pub(super) fn refuses(&self, work: &Work) -> Option<Location> {
        if work.is_of_term() && work.pace == Pace::Long {
            // All senders would wait for it, and only its client's node could kill it.
            return Some(Location::Here);
        }
        let (key, number) = work.forwarded.as_ref()?;
        let ledger = self.ledgers.get(key).and_then(Option::as_ref);
        let is_admitted = ledger.is_some_and(|ledger| ledger.admits(*number));
        (!is_admitted).then_some(Location::Any)
    }
}

fn events_of(notes: &mut Notes) -> Vec<(u8, Bytes)> {
    let events = notes.host.take_events();
    let numbered = events
        .iter()
        .map(|(event, key)| (*event as u8, key.clone()));
    let numbered = numbered.collect();
    notes.host.set_events(events);
    numbered
}

/// About the memory of a forwarded transaction besides its commands.
const OVERHEAD_BYTES: usize = 2_048;
/// The transactions that wait on a member.
pub(super) const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;
