//! Guesses the values of keys that a script has not declared.
//!
//! With good guesses, one run shows all keys that the script uses. They are locked together, and the script runs again on
//! their real values. A wrong guess costs another run, never a wrong result.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::Transactions;
use super::snapshot::bytes_wanted;
use super::work::{Need, Work};
use quorate_command::{Change, Guess, State};
use quorate_core::model::lock;

/// The guesses of one run.
struct Guesses {
    transactions: Transactions,
    keys_left: usize,
    bytes: usize,
    /// The bytes of the answers about large values.
    received: Arc<AtomicUsize>,
    /// How many more keys of other homes may be taken to be missing. It grows with each run, so that a loop that searches
    /// for a key locks no more than a multiple of the keys that it needs.
    assumptions_left: usize,
    /// Whether to read such keys instead, because the script does not get far without their values.
    reads_remote: bool,
}

impl Transactions {
    /// The guesses for the next run.
    pub(super) fn guess(&self, work: &Work) -> Guess {
        let guesses = Mutex::new(Guesses {
            transactions: self.clone(),
            keys_left: work.keys_max.saturating_sub(work.keys.len()),
            bytes: 0,
            received: Arc::default(),
            assumptions_left: ASSUMPTIONS_MIN.max(2 * work.keys.len()),
            reads_remote: work.reads_remote(),
        });
        Arc::new(move |key| lock(&guesses).state(key))
    }
}

impl Work {
    /// See [`Guesses::reads_remote`].
    pub(super) const fn reads_remote(&self) -> bool {
        self.reruns >= RERUNS_ASSUMING && self.found_last < ASSUMPTIONS_MIN
    }
}

impl Guesses {
    /// `None` ends the run.
    fn state(&mut self, key: &Bytes) -> Option<State> {
        self.keys_left = self.keys_left.checked_sub(1)?;
        let inner = &self.transactions.0;
        // The transaction has copies of its own beside those of the guesses.
        let has_room = self.bytes < inner.node.read_bytes_max() / 4;
        let own = has_room.then(|| inner.updater.own_state(key)).flatten();
        let state = own.or_else(|| self.read_remote(key));
        if state.is_none() {
            self.assumptions_left = self.assumptions_left.checked_sub(1)?;
        }
        let state = state.unwrap_or_default();
        self.bytes += key.len() + state.copied_bytes();
        self.transactions.check_read(self.bytes).ok()?;
        Some(state)
    }

    /// Blocks the thread of the script. The wait counts towards its time limit, at which the run ends like any incomplete
    /// one.
    fn read_remote(&self, key: &Bytes) -> Option<State> {
        if !self.reads_remote {
            return None;
        }
        let node = &self.transactions.0.node;
        let updater = self.transactions.0.updater.clone();
        let owned = key.clone();
        let change = Change::ReadUpTo(bytes_wanted(Need::Value), None);
        let read = async move { updater.submit(&owned, change).ok()?.await.ok()?.ok() };
        let reply = node
            .env
            .tasks
            .block_on(read, node.timeout / READS_PER_TIMEOUT)??;
        let Some(summary) = reply.omitted() else {
            return State::of_reply(&reply, None);
        };
        let state = State::remote(&summary);
        state.set_asker(|| self.transactions.asker(key, &self.received));
        Some(state)
    }
}

/// The scripts of job queues find all their keys in as many runs, and a group shares the round trips between these.
const RERUNS_ASSUMING: u32 = 4;
const ASSUMPTIONS_MIN: usize = 128;
/// A read that takes longer than this part of the timeout probably waits for a lock.
const READS_PER_TIMEOUT: u32 = 20;
