//! Transactions of one node that use the same keys wait in one queue, not at the homes of these keys.
//!
//! A transaction joins the oldest queue that has one of its keys, and draws later users of all its keys there. Two queues may
//! still have a key in common; its lock keeps them apart. Admission control limits how many transactions wait.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use super::work::Work;
use crate::consensus::{ReplyTo, UpdateError};
use crate::trace::{self, Wait};
use quorate_command::Reply;
use quorate_core::model::{KeyHasher, lock};

/// The number of a queue; later ones are greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId(u64);

/// A transaction that has no reply yet.
pub(super) struct Ticket {
    pub(super) work: Work,
    pub(super) until: Instant,
    /// True if the transaction must be a group of its own.
    pub(super) is_alone: bool,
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
}

#[derive(Default)]
struct OpenQueues {
    waiting: BTreeMap<QueueId, VecDeque<Ticket>>,
    last: QueueId,
}

/// By the hash of a key: the queue of the last ticket that has claimed it, and how many tickets use it.
type Users = Mutex<HashMap<u64, (QueueId, usize)>>;

/// Counts a ticket among the users of its keys until it is dropped.
struct KeyClaim {
    hashes: Vec<u64>,
    users: Arc<Users>,
}

impl Ticket {
    pub(super) const fn new(work: Work, now: Instant, until: Instant, reply_to: ReplyTo) -> Self {
        Self {
            is_alone: work.notes_writes,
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
}

impl Queues {
    pub(super) fn new(hasher: KeyHasher) -> Self {
        Self {
            hasher,
            open: Mutex::default(),
            users: Arc::default(),
        }
    }

    /// Adds a transaction. Returns its queue if that is new, and needs a task.
    pub(super) fn push(&self, mut ticket: Ticket) -> Option<QueueId> {
        let hashes = self.hashes(&ticket.work);
        let mut open = lock(&self.open);
        let found = self.oldest(&open, &hashes);
        open.last.0 += u64::from(found.is_none());
        let queue = found.unwrap_or(open.last);
        ticket.claim = Some(self.claim(queue, hashes));
        open.waiting.entry(queue).or_default().push_back(ticket);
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

    /// Takes the first transaction of a queue. If there is none, closes the queue.
    pub(super) fn pop(&self, queue: QueueId) -> Option<Ticket> {
        let mut open = lock(&self.open);
        let first = open.waiting.get_mut(&queue)?.pop_front();
        if first.is_none() {
            open.waiting.remove(&queue);
        }
        first
    }

    /// Moves waiting transactions into a group, while it names at most `keys_max` keys.
    pub(super) fn fill(&self, queue: QueueId, group: &mut Vec<Ticket>, keys_max: usize) {
        let mut open = lock(&self.open);
        let Some(waiting) = open.waiting.get_mut(&queue) else {
            return;
        };
        let mut keys = 0;
        let mut bytes = 0;
        let fitting = group.iter().chain(&*waiting).take_while(|ticket| {
            keys += ticket.work.keys.len().max(1);
            bytes += ticket.work.bytes;
            !ticket.is_alone && keys <= keys_max && bytes <= GROUP_BYTES_MAX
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
        work.keys.keys().map(|key| self.hasher.hash(key)).collect()
    }

    fn oldest(&self, open: &OpenQueues, hashes: &[u64]) -> Option<QueueId> {
        let users = lock(&self.users);
        let queues = hashes.iter().filter_map(|hash| Some(users.get(hash)?.0));
        queues
            .filter(|queue| open.waiting.contains_key(queue))
            .min()
    }

    fn claim(&self, queue: QueueId, hashes: Vec<u64>) -> KeyClaim {
        let mut users = lock(&self.users);
        for hash in &hashes {
            let of_key = users.entry(*hash).or_default();
            *of_key = (queue, of_key.1 + 1);
        }
        KeyClaim {
            hashes,
            users: Arc::clone(&self.users),
        }
    }
}

impl Drop for KeyClaim {
    fn drop(&mut self) {
        let mut users = lock(&self.users);
        for hash in &self.hashes {
            if let Entry::Occupied(mut of_key) = users.entry(*hash) {
                of_key.get_mut().1 -= 1;
                if of_key.get().1 == 0 {
                    of_key.remove();
                }
            }
        }
    }
}

/// With longer commands, a commit costs little compared with their transfer.
const GROUP_BYTES_MAX: usize = 256 * 1024;
