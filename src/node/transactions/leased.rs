//! Runs commands that only read on this node's cached values. `protocol::lease` says why they see one moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::Transactions;
use super::evaluation::{Basis, Effect};
use super::work::Work;
use crate::drivers::leases::LocalReads;
use quorate_command::{Pace, Reply, State, States};
use quorate_core::model::{Body, Database, Millis, Record, Summary, lock};

/// The keys that a run has used.
#[derive(Default)]
struct Used {
    found: BTreeMap<Bytes, Option<Summary>>,
    /// The keys without a cached value. They count as missing, so that the run goes on and shows the others.
    lacking: BTreeSet<Bytes>,
}

impl Transactions {
    /// The replies to the commands. `None`: nothing was done, because they write, or need keys that are not leased. Those are then
    /// among the keys of the work.
    pub(crate) async fn read_leased(
        &self,
        work: &mut Work,
        reads: &Arc<LocalReads>,
    ) -> Option<Vec<Reply>> {
        let until = self.step_deadline();
        let now = self.0.updater.expiry_time();
        let used = Arc::<Mutex<Used>>::default();
        let reader = Arc::clone(reads);
        let noted = Arc::clone(&used);
        let source = move |key: &Bytes| Some(lock(&noted).state_of(&reader, key, now));
        let mut states = States::new(Database::default());
        states.set_source(Arc::new(source), std::iter::empty::<Bytes>());
        let trial = loop {
            let basis = Basis::Stored(&states);
            let trial = self.evaluate_once(work, basis, now, until).await.ok()?;
            let is_outgrown = matches!(trial.effect, Effect::Outgrown);
            if !is_outgrown || work.pace > Pace::Pooled || !lock(&used).lacking.is_empty() {
                break trial;
            }
        };
        let Effect::Applied(_, states) = &trial.effect else {
            return None;
        };
        let Used { found, lacking } = std::mem::take(&mut *lock(&used));
        let is_changed = |key| states.of(key).is_some_and(State::is_changed);
        if found.keys().chain(&lacking).any(is_changed) || needs_ring(work) {
            return None;
        }
        if !lacking.is_empty() {
            work.add_undeclared(lacking);
            return None;
        }
        let is_as_found = |(key, held): (&Bytes, &Option<Summary>)| {
            reads
                .look_up_now(key)
                .is_ok_and(|again| again.held == *held)
        };
        found.iter().all(is_as_found).then_some(())?;
        trial.report();
        let local_reads = &reads.leases().stats().local_reads;
        local_reads.fetch_add(found.len() as u64, Ordering::Relaxed);
        match trial.effect {
            Effect::Applied(replies, _) => Some(replies),
            _ => None,
        }
    }
}

/// Whether the last run has published something, or asked about the whole ring.
fn needs_ring(work: &Work) -> bool {
    let mut notes = lock(&work.notes);
    !notes.messages.is_empty()
        || !notes.unlisted.is_empty()
        || notes.host.take_query().is_some()
        || !notes.host.take_uncounted().is_empty()
}

impl Used {
    fn state_of(&mut self, reads: &LocalReads, key: &Bytes, now: Millis) -> State {
        let leased = reads.look_up_now(key).ok().and_then(|cached| {
            let body = cached.shared().or_else(|| cached.body())?;
            // A script may run again, and must then find the same.
            let first = *self.found.entry(key.clone()).or_insert(cached.held);
            (first == cached.held).then_some((cached.held, body))
        });
        let Some((held, body)) = leased else {
            self.lacking.insert(key.clone());
            return State::of(None, now);
        };
        let held = held.filter(|_| body != Body::Tombstone);
        let record = held.map(|held| Record {
            body,
            ..Record::without_value(held)
        });
        State::of(record.as_ref(), now)
    }
}
