//! A short transaction on a node that is alone needs no locks and no decision record.
//!
//! It runs on copies of the records that it uses. The store then takes all its writes together, unless one of those records has
//! changed meanwhile. A transaction that takes longer, or keeps losing such races, locks its keys as on a ring.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::time::Instant;

use super::Transactions;
use super::evaluation::{Basis, Effect};
use super::messages::AfterCommit;
use super::work::Work;
use crate::consensus::UpdateError;
use crate::context::NodeContext;
use quorate_command::{Pace, Reply, State, States};
use quorate_core::model::{Database, Millis, Record, Stamp, Version, lock};
use quorate_net::LARGE_BYTES;
use quorate_store::Replacement;

/// The stamp and the size of each record that a run has read.
type Found = BTreeMap<Bytes, (Option<Stamp>, usize)>;

impl Transactions {
    /// Runs a transaction directly on the store, if this node is alone. `None`: nothing was done, and it needs locks.
    pub(super) async fn run_directly(
        &self,
        work: &mut Work,
        until: Instant,
    ) -> Result<Option<Reply>, UpdateError> {
        let node = &self.0.node;
        // The caches of clients need to know what was read and written.
        if !self.is_alone()
            || work.forwarded.is_some()
            || work.notes_writes
            || lock(&work.notes).host.wants_reads()
        {
            return Ok(None);
        }
        for _ in 0..TRIES_MAX {
            if work.pace != Pace::Brief {
                break;
            }
            let now = self.0.updater.expiry_time();
            let found = Arc::<Mutex<Found>>::default();
            let reader = Arc::clone(node);
            let noted = Arc::clone(&found);
            let source = move |key: &Bytes| stored_state(&reader, key, now, &noted);
            let watched = work.watched.iter().map(|watched| &watched.key);
            let listed = work.keys.keys().take_while(|_| !work.listings.is_empty());
            let mut states = States::new(Database::default());
            states.set_source(Arc::new(source), watched.chain(listed));
            if !states.missing().is_empty() {
                break;
            }
            let mut trial = self
                .evaluate(work, Basis::Stored(&states), now, until)
                .await?;
            let (reply, states) = match std::mem::replace(&mut trial.effect, Effect::Outgrown) {
                Effect::Applied(replies, states) => (Reply::Array(replies), states),
                Effect::Refused(reply) => return Ok(Some(reply)),
                Effect::NeedsKeys(_) | Effect::Lacking(_) | Effect::Outgrown => break,
            };
            let mut after = AfterCommit::default();
            after.add(work);
            let _in_order = self.turn_to_publish(&after).await;
            let is_written = self.write_directly(&states, &lock(&found));
            match is_written {
                Some(true) => {}
                Some(false) => continue,
                None => break,
            }
            trial.report();
            self.0
                .stats
                .committed
                .fetch_add((!work.is_read).into(), Ordering::Relaxed);
            after.publish().await;
            return Ok(Some(reply));
        }
        Ok(None)
    }

    /// On a node that is alone, no locks keep the messages of transactions in the order of their writes, so this does.
    pub(super) async fn turn_to_publish(
        &self,
        after: &AfterCommit,
    ) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        if after.has_messages() && self.is_alone() {
            Some(self.0.publishing.lock().await)
        } else {
            None
        }
    }

    pub(super) fn is_alone(&self) -> bool {
        let node = &self.0.node;
        node.alone_in(&node.view.borrow()).is_some()
    }

    /// Returns whether the records were still those that were found. `None`: the writes may have to be refused.
    fn write_directly(&self, states: &States, found: &Found) -> Option<bool> {
        let node = &self.0.node;
        let view = Arc::clone(&node.view.borrow());
        let replica = &node
            .alone_in(&view)
            .filter(|_| found.len() <= KEYS_MAX)?
            .replica;
        let wall = node.env.clock.wall();
        let newest = found
            .values()
            .filter_map(|(stamp, _)| Some((*stamp)?.newest().hlc))
            .max();
        node.clock
            .hlc
            .observe(newest.unwrap_or_default(), wall)
            .ok()?;
        let version = Version {
            hlc: node.clock.tick(wall),
            node: node.clock.writer(node.writer),
        };
        let mut growth = 0;
        let mut all = Vec::with_capacity(found.len());
        for (key, &(held, bytes)) in found {
            let changed = states.of(key).filter(|state| state.is_changed());
            if let Some(state) = changed.filter(|state| state.listed().is_some()) {
                growth += (key.len() + state.held_bytes()).saturating_sub(bytes);
            }
            all.push(Replacement {
                key: node.hashed(&view, key),
                held,
                record: changed.map(|state| state.record(version)),
            });
        }
        // That is the limit on the writes of any transaction.
        (growth <= node.result_bytes_max() / 2).then_some(())?;
        replica.replace_together(&all, growth, wall)
    }
}

/// The state of a key in the store. `None`: it is locked, or too long to be copied at once.
fn stored_state(
    node: &NodeContext,
    key: &Bytes,
    now: Millis,
    found: &Mutex<Found>,
) -> Option<State> {
    let replica = node.replica()?;
    let hashed = node.hashed(&node.view.borrow(), key);
    let record = match replica.collection(hashed) {
        Some(shared) => Some(shared),
        None => replica.read(hashed, |held| {
            let is_short = held.is_none_or(|held| held.value_bytes() < LARGE_BYTES);
            is_short.then(|| held.map(|held| held.to_record()))
        })?,
    };
    let state = State::of(record.as_ref(), now);
    let bytes = state
        .listed()
        .map_or_default(|_| key.len() + state.held_bytes());
    // A script may run again, and must then find the same.
    let stamp = record.as_ref().map(Record::stamp);
    let first = lock(found).entry(key.clone()).or_insert((stamp, bytes)).0;
    (state.lock().is_none() && first == stamp).then_some(state)
}

const TRIES_MAX: usize = 8;
/// Others wait while the store takes so many records: about a tenth of a millisecond.
const KEYS_MAX: usize = 256;
