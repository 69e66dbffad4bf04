//! Watches of all keys with a prefix.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::entry::WatchRing;
use super::{KEY_BYTES_AT_ONCE, KEYS_AT_ONCE, POLL_GRACE, poll_hold};
use crate::lease::Uptime;
use quorate_core::model::{Database, NodeTag, Version};
use quorate_core::wire::{ChangedKey, PrefixPosition, WatchedState};

/// The keys that have changed on a member lately, as far as a watcher wants them. Each watcher knows its own position.
#[derive(Debug, Default)]
pub struct PrefixLog {
    id: u64,
    /// The wanted prefixes, and until when each is wanted.
    prefixes: BTreeMap<Bytes, Uptime>,
    changes: VecDeque<ChangedKey>,
    /// The number of the first entry in `changes`.
    first: u64,
    bytes: usize,
}

impl PrefixLog {
    /// `id` must differ between the starts of a node.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    /// Logs these prefixes until a watcher's next poll. `None`: there are too many.
    pub fn want(&mut self, prefixes: &[Bytes], now: Uptime) -> Option<()> {
        for prefix in prefixes {
            if self.prefixes.len() >= PREFIXES_MAX && !self.prefixes.contains_key(prefix) {
                return None;
            }
            self.prefixes
                .insert(prefix.clone(), now + poll_hold(true) + POLL_GRACE);
        }
        Some(())
    }

    /// Notes a change. Returns whether it is wanted.
    pub fn note(&mut self, key: &[u8], state: Option<WatchedState>, bytes_max: usize) -> bool {
        if !Self::matches(self.prefixes.keys(), key) {
            return false;
        }
        self.bytes += key.len() + CHANGE_BYTES;
        self.changes.push_back((Bytes::copy_from_slice(key), state));
        self.shrink(bytes_max);
        true
    }

    /// The next position, and the changes up to it. `None`: some were missed.
    #[must_use]
    pub fn read(
        &self,
        prefixes: &[Bytes],
        from: Option<PrefixPosition>,
        now: Uptime,
    ) -> (PrefixPosition, Option<Vec<ChangedKey>>) {
        let end = PrefixPosition {
            log: self.id,
            next: self.first + self.changes.len() as u64,
            issued: now,
        };
        let from = from.unwrap_or(end);
        let is_valid = from.log == self.id
            && now.saturating_sub(from.issued) < POLL_GRACE
            && from.next <= end.next;
        let Some(Ok(skipped)) = from
            .next
            .checked_sub(self.first)
            .filter(|_| is_valid)
            .map(usize::try_from)
        else {
            return (end, None);
        };
        let mut next = from.next;
        let mut found = Vec::new();
        let mut bytes = 0;
        for change in self.changes.range(skipped..) {
            next += 1;
            if Self::matches(prefixes, &change.0) {
                bytes += change.0.len();
                found.push(change.clone());
            }
            if found.len() >= KEYS_AT_ONCE || bytes >= KEY_BYTES_AT_ONCE {
                break;
            }
        }
        (PrefixPosition { next, ..end }, Some(found))
    }

    /// Forgets what nobody wants. Returns how soon there is more; `None`: nothing is logged.
    pub fn tick(&mut self, now: Uptime) -> Option<Duration> {
        self.prefixes.retain(|_, until| now < *until);
        if self.prefixes.is_empty() {
            self.shrink(0);
            self.changes = VecDeque::new();
        }
        Some(self.prefixes.values().min()?.saturating_sub(now))
    }

    /// Whether a key, as the ring uses it, has one of these prefixes in its database.
    pub fn matches(prefixes: impl IntoIterator<Item: AsRef<[u8]>>, key: &[u8]) -> bool {
        let (database, name) = Database::split(key);
        !database.is_hidden()
            && prefixes
                .into_iter()
                .any(|prefix| name.starts_with(prefix.as_ref()))
    }

    fn shrink(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some((key, _)) = self.changes.pop_front()
        {
            self.bytes -= key.len() + CHANGE_BYTES;
            self.first += 1;
        }
    }
}

/// Turns the reports of a key's homes into one. After the first alone, a client could still read the old value.
#[derive(Debug, Default)]
pub struct PrefixTally {
    /// The changes that are being tallied, by the hash of the key and its content version.
    open: BTreeMap<ChangeId, Reported>,
    /// The changes in `open`, ordered by age.
    order: BTreeMap<(Uptime, ChangeId), ChangedKey>,
    bytes: usize,
}

type ChangeId = (u64, Option<Version>);

#[derive(Debug)]
struct Reported {
    since: Uptime,
    homes: SmallVec<NodeTag, 3>,
    has_counted: bool,
}

impl PrefixTally {
    /// A member has reported a change of the key with this hash. Adds the changes that count from now on.
    pub fn on_report(
        &mut self,
        member: NodeTag,
        hash: u64,
        change: ChangedKey,
        ring: &WatchRing<'_>,
        counted: &mut Vec<ChangedKey>,
    ) {
        let id = (hash, change.1.and_then(|state| state.stamp.content()));
        let homes = ring.homes(hash);
        if !homes.contains(&member) {
            return;
        }
        if self
            .open
            .get(&id)
            .is_some_and(|open| open.homes.contains(&member))
        {
            counted.extend(self.close(id));
        }
        let reported = self.open.entry(id).or_insert_with(|| {
            self.bytes += change.0.len() + 2 * CHANGE_BYTES;
            self.order.insert((ring.now, id), change.clone());
            Reported {
                since: ring.now,
                homes: SmallVec::new(),
                has_counted: false,
            }
        });
        reported.homes.push(member);
        if reported.homes.len() >= ring.need()
            && !std::mem::replace(&mut reported.has_counted, true)
        {
            counted.push(change);
        }
        if reported.homes.len() >= homes.len() {
            counted.extend(self.close(id));
        }
    }

    /// The changes that too few homes have reported in time. The others may have done so earlier, or be down.
    pub fn take_overdue(&mut self, now: Uptime, bytes_max: usize) -> Vec<ChangedKey> {
        let mut overdue = Vec::new();
        while let Some((&(since, id), _)) = self.order.first_key_value()
            && (since + WAIT_MAX <= now || self.bytes > bytes_max)
        {
            overdue.extend(self.close(id));
        }
        overdue
    }

    /// Returns the change if it has not counted yet.
    fn close(&mut self, id: ChangeId) -> Option<ChangedKey> {
        let reported = self.open.remove(&id)?;
        let change = self.order.remove(&(reported.since, id))?;
        self.bytes -= change.0.len() + 2 * CHANGE_BYTES;
        (!reported.has_counted).then_some(change)
    }
}

const CHANGE_BYTES: usize = size_of::<ChangedKey>() + 32;
/// The maximum number of prefixes. Each write is compared with all of them.
const PREFIXES_MAX: usize = 1_024;
const WAIT_MAX: Duration = Duration::from_secs(1);
