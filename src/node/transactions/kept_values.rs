//! Large values of other homes that a runner keeps from one term to the next, so that it need not send them its commands.
//!
//! A value is used only if the lock of the next term finds its content version. It is fetched when the exchanges about it have cost as
//! much as that does, so a value that others keep changing costs at most twice as much.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use quorate_command::{Reply, Sighting, State};
use quorate_core::model::{
    LARGE_COLLECTION_BYTES, MemoryLimit, MemoryShare, Record, Version, lock,
};
use quorate_env::{BytePermit, ByteSemaphore};

pub(super) struct KeptValues {
    of: Mutex<BTreeMap<Bytes, (Kept, Instant)>>,
    room: ByteSemaphore,
}

enum Kept {
    /// The value is on its homes, and there were so many exchanges about it.
    Remote(usize),
    Value(
        Record,
        #[expect(dead_code, reason = "it holds the memory")] BytePermit,
    ),
}

impl KeptValues {
    pub(super) fn new(memory: &Arc<MemoryLimit>) -> Self {
        Self {
            of: Mutex::default(),
            room: ByteSemaphore::new(memory, MemoryShare::Updates, BYTES_MAX),
        }
    }

    /// Counts an exchange about a value of this size. Returns whether to fetch the value instead.
    pub(super) fn is_worth_fetching(&self, key: &Bytes, bytes: usize, now: Instant) -> bool {
        let mut all = lock(&self.of);
        if bytes > VALUE_BYTES_MAX || (all.len() >= KEYS_MAX && !all.contains_key(key)) {
            return false;
        }
        let before = match all.get(key) {
            Some((Kept::Remote(exchanges), _)) => *exchanges,
            Some((Kept::Value(..), _)) | None => 0,
        };
        let is_worth_it = before * EXCHANGE_BYTES > bytes && self.room.try_acquire(bytes).is_some();
        let exchanges = if is_worth_it { 0 } else { before + 1 };
        all.insert(Bytes::copy_from_slice(key), (Kept::Remote(exchanges), now));
        is_worth_it
    }

    /// The state that a lock has found, if its reply omits a value that is kept here.
    pub(super) fn state_of(&self, key: &Bytes, reply: &Reply) -> Option<State> {
        match &lock(&self.of).get(key)?.0 {
            Kept::Value(record, _) => State::of_reply(reply, Some(record)),
            Kept::Remote(_) => None,
        }
    }

    /// Whether a term is to [keep](Self::keep) the state of a key.
    pub(super) fn wants(&self, key: &Bytes, state: &State) -> bool {
        !state.is_remote()
            && (LARGE_COLLECTION_BYTES..=VALUE_BYTES_MAX).contains(&state.held_bytes())
            && lock(&self.of).contains_key(key)
    }

    /// A key was unlocked in this state.
    pub(super) fn keep(&self, key: &Bytes, state: &State, seen: Sighting, now: Instant) {
        let mut all = lock(&self.of);
        let (Some((kept, used)), Some(version)) = (all.get_mut(key), seen.version) else {
            return;
        };
        *used = now;
        // Frees the memory of the earlier value.
        *kept = Kept::Remote(0);
        if let Some(permit) = self.room.try_acquire(state.held_bytes()) {
            *kept = Kept::Value(record_of(state, version), permit);
        }
    }

    /// Drops what no term has used lately.
    pub(super) fn sweep(&self, now: Instant) {
        lock(&self.of).retain(|_, (_, used)| now < *used + KEPT_FOR);
    }
}

fn record_of(state: &State, content_version: Version) -> Record {
    let mut record = state.record(content_version);
    record.expiry.version = content_version;
    record
}

/// An exchange with the homes costs about as much as to fetch so many bytes.
const EXCHANGE_BYTES: usize = 32 * 1024;
/// All other transactions of the queue wait while a value is fetched.
const VALUE_BYTES_MAX: usize = 4 * 1024 * 1024;
const BYTES_MAX: usize = 32 * 1024 * 1024;
const KEYS_MAX: usize = 256;
const KEPT_FOR: Duration = Duration::from_secs(5);
