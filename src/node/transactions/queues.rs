//! Transactions of one node that use the same keys wait in one queue, not at the homes of these keys.
//!
//! A transaction joins the oldest queue that has one of its keys, and draws later users of all its keys there. Two queues may
//! still have a key in common; its lock keeps them apart. Batches that are ready at the same time share a queue in any case.
//! Admission control limits how many transactions wait.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tokio::time::Instant;

use super::work::{Location, Work};
use crate::consensus::{ReplyTo, UpdateError};
use crate::trace::{self, Wait};
use quorate_command::Reply;
use quorate_core::model::{KeyHasher, lock};

/// The number of a queue; later ones are greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId(u64);

/// A transaction that has no reply yet.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Ticket {
    pub(super) work: Work,
    pub(super) until: Instant,
    /// True if the transaction must be a group of its own.
    pub(super) is_alone: bool,
    /// True while the transaction may take pins instead of locks.
    pub(super) suits_pins: bool,
    /// True if the transaction may join a queue with which it shares no key, and if it has.
    may_gather: bool,
    pub(super) is_gathered: bool,
    /// When the transaction was last queued.
    queued_at: Instant,
    reply_to: ReplyTo,
    claim: Option<KeyClaim>,
}

/// All queues of a node. Its mutexes are never held across an await, and `open` is locked first.
pub(super) struct Queues {
    hasher: KeyHasher,
    open: Mutex<OpenQueues>,
    users: Arc<Users>,
    /// Callers that are ready at the same time share a batch of up to so many keys.
    gathered_keys: AtomicUsize,
}

#[derive(Default)]
struct OpenQueues {
    waiting: BTreeMap<QueueId, VecDeque<Ticket>>,
    /// Wakes the terms that wait for the next transaction of their queue.
    bells: BTreeMap<QueueId, Arc<Notify>>,
    last: QueueId,
    /// A queue of batches that has not begun, with the number of its keys and the size of its commands.
    gathering: Option<(QueueId, usize, usize)>,
}

/// By the hash of a key.
type Users = Mutex<HashMap<u64, KeyUsers>>;

#[derive(Default)]
struct KeyUsers {
    /// The queue of the last ticket that has claimed the key.
    queue: QueueId,
    claims: usize,
    /// How many of the claims are those of transactions without a reply.
    unanswered: usize,
}

/// Counts a ticket among the users of its keys until it is dropped.
pub(super) struct KeyClaim {
    hashes: Vec<u64>,
    is_answered: bool,
    users: Arc<Users>,
}

/// What a term finds in its queue.
pub(super) enum NextInTerm {
    Ticket(Box<Ticket>),
    /// A transaction that takes locks of its own.
    Other,
    /// Nothing. This rings for the next transaction.
    Nothing(Arc<Notify>),
}

impl Ticket {
    pub(super) const fn new(work: Work, now: Instant, until: Instant, reply_to: ReplyTo) -> Self {
        Self {
            is_alone: work.notes_writes,
            suits_pins: false,
            may_gather: true,
            is_gathered: false,
            work,
            until,
            queued_at: now,
            reply_to,
            claim: None,
        }
    }

    /// The transaction's group begins. Until now it has waited for earlier transactions on its keys.
    pub(super) fn on_turn(&mut self, now: Instant) {
        let queued_at = std::mem::replace(&mut self.queued_at, now);
        self.reply_to.waits.add(Wait::Lock, now - queued_at);
    }

    /// Sends the result, with what the running task has waited for on behalf of the group.
    pub(super) fn reply(mut self, result: Result<Reply, UpdateError>) {
        self.reply_to.waits.add_all(trace::current_waits());
        self.reply_to.send(result);
    }

    /// Prepares the transaction for a queue with only those that share its keys.
    pub(super) fn leave_gathering(&mut self) {
        self.may_gather = false;
        self.is_gathered = false;
        self.claim = None;
    }

    /// Nothing was done, and the transaction is to run elsewhere.
    pub(super) fn redirect(self, to: Location) {
        let reply = self.work.redirect(to);
        self.reply(Ok(reply));
    }

    /// Lets the keys draw later transactions to this queue after the reply too, for as long as the claim is kept.
    pub(super) fn keep_claim(&mut self) -> Option<KeyClaim> {
        let mut claim = self.claim.take()?;
        let mut users = lock(&claim.users);
        for hash in &claim.hashes {
            users.entry(*hash).and_modify(|users| users.unanswered -= 1);
        }
        drop(users);
        claim.is_answered = true;
        Some(claim)
    }
}

impl OpenQueues {
    /// The queue that a batch of this size joins to share its messages. `None`: it begins the next one.
    fn gather(&mut self, more_keys: usize, more_bytes: usize, keys_max: usize) -> Option<QueueId> {
        if let Some((queue, keys, bytes)) = &mut self.gathering
            && *keys + more_keys <= keys_max
            && *bytes + more_bytes <= GATHERED_BYTES_MAX
        {
            *keys += more_keys;
            *bytes += more_bytes;
            return Some(*queue);
        }
        self.gathering = Some((QueueId(self.last.0 + 1), more_keys, more_bytes));
        None
    }
}

impl Queues {
    pub(super) fn new(hasher: KeyHasher) -> Self {
        Self {
            hasher,
            open: Mutex::default(),
            users: Arc::default(),
            gathered_keys: AtomicUsize::new(GATHERED_KEYS_MAX),
        }
    }

    /// How many keys of different callers a batch may have now.
    pub(super) fn gathered_keys(&self) -> usize {
        self.gathered_keys.load(Ordering::Relaxed)
    }

    /// The homes have replied to the pins of so many keys. One key that others use holds up all callers of a batch, so fewer
    /// share one while that happens.
    pub(super) fn on_pinned(&self, keys: usize, has_met_others: bool) {
        let next = if has_met_others {
            self.gathered_keys().min(keys / 2)
        } else {
            GATHERED_KEYS_MAX.min(self.gathered_keys() + GATHERED_KEYS_STEP)
        };
        self.gathered_keys.store(next, Ordering::Relaxed);
    }

    /// Adds a transaction. Returns its queue if that is new, and needs a task.
    pub(super) fn push(&self, mut ticket: Ticket) -> Option<QueueId> {
        let hashes = self.hashes(&ticket.work);
        let mut open = lock(&self.open);
        let mut found = self.oldest(&open, &hashes);
        if found.is_none() && ticket.suits_pins && ticket.may_gather {
            found = open.gather(hashes.len(), ticket.work.bytes, self.gathered_keys());
            ticket.is_gathered = found.is_some();
        }
        open.last.0 += u64::from(found.is_none());
        let queue = found.unwrap_or(open.last);
        ticket.claim = Some(self.claim(queue, hashes));
        open.waiting.entry(queue).or_default().push_back(ticket);
        if let Some(bell) = open.bells.remove(&queue) {
            bell.notify_one();
        }
        found.is_none().then_some(queue)
    }

    /// Claims the keys that a running transaction has found. Returns `false` instead if an older queue has one of them.
    pub(super) fn claim_more(&self, queue: QueueId, ticket: &mut Ticket) -> bool {
        let hashes = self.hashes(&ticket.work);
        let open = lock(&self.open);
        let is_oldest = self
            .oldest(&open, &hashes)
            .is_none_or(|other| other >= queue);
        if is_oldest {
            ticket.claim = Some(self.claim(queue, hashes));
        }
        is_oldest
    }

    /// Whether further batches may still join a queue.
    pub(super) fn is_gathering(&self, queue: QueueId) -> bool {
        lock(&self.open)
            .gathering
            .is_some_and(|(gathering, ..)| gathering == queue)
    }

    /// Takes the first transaction of a queue. If there is none, closes the queue.
    pub(super) fn pop(&self, queue: QueueId) -> Option<Ticket> {
        let mut open = lock(&self.open);
        open.gathering
            .take_if(|(gathering, ..)| *gathering == queue);
        let first = open.waiting.get_mut(&queue)?.pop_front();
        if first.is_none() {
            open.waiting.remove(&queue);
            open.bells.remove(&queue);
        }
        first
    }

    /// Takes the first transaction of a queue, if it can join a term.
    pub(super) fn next_in_term(&self, queue: QueueId) -> NextInTerm {
        let mut open = lock(&self.open);
        let waiting = open.waiting.entry(queue).or_default();
        match waiting.pop_front_if(|ticket| ticket.work.is_of_term()) {
            Some(ticket) => NextInTerm::Ticket(Box::new(ticket)),
            None if waiting.is_empty() => {
                NextInTerm::Nothing(Arc::clone(open.bells.entry(queue).or_default()))
            }
            None => NextInTerm::Other,
        }
    }

    /// Shows the transactions that have last joined a queue.
    pub(super) fn show_latest(&self, queue: QueueId, mut show: impl FnMut(&Work)) {
        let open = lock(&self.open);
        let waiting = open.waiting.get(&queue).into_iter().flatten();
        waiting
            .rev()
            .take(LATEST)
            .for_each(|ticket| show(&ticket.work));
    }

    /// The keys among these that transactions without a reply use.
    pub(super) fn busy(&self, hashes: &[u64]) -> Vec<u64> {
        let users = lock(&self.users);
        let is_busy = |hash: &u64| users.get(hash).is_some_and(|users| users.unanswered > 0);
        hashes.iter().copied().filter(is_busy).collect()
    }

    /// Moves waiting transactions into a group, while it names at most `keys_max` keys.
    pub(super) fn fill(&self, queue: QueueId, group: &mut Vec<Ticket>, keys_max: usize) {
        let mut open = lock(&self.open);
        let Some(waiting) = open.waiting.get_mut(&queue) else {
            return;
        };
        let is_of_term = group.first().is_some_and(|first| first.work.is_of_term());
        let suits_pins = group.first().is_some_and(|first| first.suits_pins);
        let mut keys = 0;
        let mut bytes = 0;
        let fitting = group.iter().chain(&*waiting).take_while(|ticket| {
            keys += ticket.work.keys.len().max(1);
            bytes += ticket.work.bytes;
            !ticket.is_alone
                && ticket.work.is_of_term() == is_of_term
                && (ticket.suits_pins || !suits_pins)
                && keys <= keys_max
                && bytes <= GROUP_BYTES_MAX
        });
        let count = fitting.count().saturating_sub(group.len());
        group.extend(waiting.drain(..count));
    }

    /// Puts transactions of a group back at the front of its queue.
    pub(super) fn put_back(&self, queue: QueueId, tickets: Vec<Ticket>) {
        let mut open = lock(&self.open);
        let waiting = open.waiting.entry(queue).or_default();
        for ticket in tickets.into_iter().rev() {
            waiting.push_front(ticket);
        }
    }

    fn hashes(&self, work: &Work) -> Vec<u64> {
        let ledger = work.forwarded.iter().map(|(key, _)| key);
        let keys = work.keys.keys().chain(ledger);
        keys.map(|key| self.hasher.hash(key)).collect()
    }

    fn oldest(&self, open: &OpenQueues, hashes: &[u64]) -> Option<QueueId> {
        let users = lock(&self.users);
        let queues = hashes
            .iter()
            .filter_map(|hash| Some(users.get(hash)?.queue));
        queues
            .filter(|queue| open.waiting.contains_key(queue))
            .min()
    }

    fn claim(&self, queue: QueueId, hashes: Vec<u64>) -> KeyClaim {
        let mut users = lock(&self.users);
        for hash in &hashes {
            let of_key = users.entry(*hash).or_default();
            of_key.queue = queue;
            of_key.claims += 1;
            of_key.unanswered += 1;
        }
        KeyClaim {
            hashes,
            is_answered: false,
            users: Arc::clone(&self.users),
        }
    }
}

impl Drop for KeyClaim {
    fn drop(&mut self) {
        let mut users = lock(&self.users);
        for hash in &self.hashes {
            if let Entry::Occupied(mut of_key) = users.entry(*hash) {
                of_key.get_mut().claims -= 1;
                of_key.get_mut().unanswered -= usize::from(!self.is_answered);
                if of_key.get().claims == 0 {
                    of_key.remove();
                }
            }
        }
    }
}

/// With longer commands, a commit costs little compared with their transfer.
const GROUP_BYTES_MAX: usize = 256 * 1024;
/// So many transactions at the end of a queue probably include the latest transaction of each sender.
const LATEST: usize = 64;
/// A home serves a batch of this size in well under a millisecond.
const GATHERED_KEYS_MAX: usize = 512;
pub(super) const GATHERED_BYTES_MAX: usize = 64 * 1024;
const GATHERED_KEYS_STEP: usize = 2;
