//! Runs commands that only read on this node's cached values. `protocol::lease` says why they see one moment.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::Transactions;
use super::evaluation::{Basis, Effect};
use super::work::Work;
use crate::local_reads::LocalReads;
use quorate_command::{Pace, Reply, State, States};
use quorate_core::model::{Body, Database, Millis, Record, Summary, lock};

/// The state of each key that a run has read.
type Found = BTreeMap<Bytes, Option<Summary>>;

impl Transactions {
    /// The replies to the commands. `None`: nothing was done, because they write or need a key that is not leased. That is then
    /// among the keys of the work.
    pub(crate) async fn read_leased(
        &self,
        work: &mut Work,
        reads: &Arc<LocalReads>,
    ) -> Option<Vec<Reply>> {
        let until = self.step_deadline();
        let now = self.0.updater.expiry_time();
        let found = Arc::<Mutex<Found>>::default();
        let reader = Arc::clone(reads);
        let noted = Arc::clone(&found);
        let source = move |key: &Bytes| leased_state(&reader, key, now, &noted);
        let mut states = States::new(Database::default());
        states.set_source(Arc::new(source), std::iter::empty::<Bytes>());
        let trial = loop {
            let basis = Basis::Stored(&states);
            let trial = self.evaluate_once(work, basis, now, until).await.ok()?;
            if !matches!(trial.effect, Effect::Outgrown) || work.pace > Pace::Pooled {
                break trial;
            }
        };
        let Effect::Applied(_, states) = &trial.effect else {
            return None;
        };
        let found = std::mem::take(&mut *lock(&found));
        let needs_ring = {
            let mut notes = lock(&work.notes);
            !notes.messages.is_empty()
                || !notes.unlisted.is_empty()
                || notes.host.take_query().is_some()
                || !notes.host.take_uncounted().is_empty()
        };
        let is_as_found = |(key, held): (&Bytes, &Option<Summary>)| {
            !states.of(key).is_some_and(State::is_changed)
                && reads
                    .look_up_now(key)
                    .is_ok_and(|again| again.held == *held)
        };
        if needs_ring || !found.iter().all(is_as_found) {
            return None;
        }
        trial.report();
        let stats = reads.leases().stats();
        stats
            .local_reads
            .fetch_add(found.len() as u64, Ordering::Relaxed);
        match trial.effect {
            Effect::Applied(replies, _) => Some(replies),
            _ => None,
        }
    }
}

/// The state of a key under a lease.
fn leased_state(
    reads: &LocalReads,
    key: &Bytes,
    now: Millis,
    found: &Mutex<Found>,
) -> Option<State> {
    let cached = reads.look_up_now(key).ok()?;
    let body = cached.shared().or_else(|| cached.body())?;
    // A script may run again, and must then find the same.
    let first = *lock(found).entry(key.clone()).or_insert(cached.held);
    let record = cached
        .held
        .filter(|_| body != Body::Tombstone)
        .map(|held| Record {
            body,
            ..Record::without_value(held)
        });
    (first == cached.held).then(|| State::of(record.as_ref(), now))
}
