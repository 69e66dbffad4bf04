//! What a home does when a watched key changes, and its answers to polls.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout, timeout_at};

use super::{Watches, WeakFollower};
use quorate_core::model::{HashedKey, NodeTag, Stamp, Summary, Version, lock};
use quorate_core::wire::{ChangedKey, PrefixPosition, WatchNotice, WatchedState};
use quorate_protocol::{ALL_KEYS, SESSION_AT_HOME, Uptime, WatchHost, poll_hold};

impl Watches {
    /// Whether any change may be of interest.
    pub(crate) fn is_active(&self) -> bool {
        self.host_bytes.load(Ordering::SeqCst) > 0 || self.is_logging()
    }

    /// Whether any prefix is watched.
    #[must_use]
    pub fn is_logging(&self) -> bool {
        self.is_logging.load(Ordering::SeqCst)
    }

    /// A record was replaced or evicted.
    pub(crate) fn on_record(
        &self,
        key: HashedKey<'_>,
        before: Option<Summary>,
        after: Option<Summary>,
    ) {
        let before = before.map_or_default(WatchedState::from);
        let after = after.map(WatchedState::from);
        let now = after.unwrap_or_default();
        let is_change = !before.is_like(now);
        if is_change {
            self.log(key.bytes, after);
        }
        // `WATCH` also wants to know of a value that has come and gone within one record.
        let is_written = after.is_some() && before.stamp.content() != now.stamp.content();
        if (is_change || is_written || before.is_locked || now.is_locked)
            && lock(&self.host).is_watched(key.hash)
        {
            self.with_host(|host, now| host.on_record(key.hash, after, is_change, now));
        }
    }

    /// A key was pinned under this ballot, or is no longer. Its watchers take that for a lock, or for an unlock without a write.
    pub(crate) fn on_pin(
        &self,
        key: HashedKey<'_>,
        held: Option<Summary>,
        ballot: Version,
        is_locked: bool,
    ) {
        if lock(&self.host).is_watched(key.hash) {
            let held = held.map_or_default(WatchedState::from);
            let stamp = Stamp {
                value: if is_locked { ballot } else { ballot.next() },
                expiry: held.stamp.content().unwrap_or_default(),
            };
            let state = WatchedState {
                stamp,
                is_locked,
                ..held
            };
            self.with_host(|host, now| host.on_record(key.hash, Some(state), false, now));
        }
    }

    /// Notes a change for the watchers of prefixes.
    pub fn log(&self, key: &[u8], state: Option<WatchedState>) {
        if self.is_logging() && lock(&self.log).note(key, state, self.changes_bytes_max()) {
            self.logged.notify_waiters();
        }
    }

    /// Resolves when the watchers at this home know of the flushes that it knows.
    pub(crate) async fn report_flush(&self) {
        self.with_host(WatchHost::on_flush);
        self.logged.notify_waiters();
        self.closed(&[ALL_KEYS]).await;
    }

    /// Changes the host. This node's own notices are applied at once.
    pub(crate) fn with_host<T>(
        &self,
        change: impl FnOnce(&mut WatchHost<oneshot::Sender<()>>, Uptime) -> T,
    ) -> T {
        let mut host = lock(&self.host);
        let now = self.now();
        let had_open = host.has_open();
        let had_turns = host.has_turns();
        let result = change(&mut host, now);
        while let Some((_, before, notices)) = host
            .notices(self.writer)
            .filter(|(.., notices)| !notices.is_empty())
        {
            self.apply(&notices);
            host.acknowledge(self.writer, before + notices.len() as u64, now);
        }
        self.host_bytes.store(host.bytes(), Ordering::SeqCst);
        self.has_open.store(host.has_open(), Ordering::SeqCst);
        if host.has_turns() && !had_turns {
            self.wake.notify_one();
        }
        drop(host);
        if had_open {
            self.acknowledged.notify_waiters();
        }
        result
    }

    /// Applies the notices of a home to the table.
    pub(crate) fn apply(&self, notices: &[Option<WatchNotice>]) {
        self.with_table(self.clock.wall(), |table, ring| {
            notices
                .iter()
                .flatten()
                .for_each(|notice| table.on_notice(notice, WeakFollower::is_patient, ring));
        });
        self.wake.notify_one();
    }

    /// Answers a poll.
    pub(crate) async fn next_notices(
        &self,
        writer: NodeTag,
        session: u64,
        taken: u64,
    ) -> Option<Vec<Option<WatchNotice>>> {
        let (poll, news) = oneshot::channel();
        let hold = self.with_host(|host, now| host.on_poll(writer, session, taken, poll, now))?;
        let _elapsed = timeout(hold, news).await;
        let (id, before, notices) = lock(&self.host).notices(writer)?;
        ((id, before) == (session, taken)).then_some(notices)
    }

    /// Answers a poll for prefixes, when there are changes or `is_due`.
    pub(crate) async fn next_changes(
        &self,
        prefixes: &[Bytes],
        mut from: Option<PrefixPosition>,
        is_due: impl Fn() -> bool,
    ) -> Option<(PrefixPosition, Option<Vec<ChangedKey>>)> {
        let end = self.clock.monotonic() + poll_hold(true);
        lock(&self.log).want(prefixes, self.now())?;
        if !self.is_logging.swap(true, Ordering::SeqCst) {
            self.wake.notify_one();
        }
        loop {
            let logged = self.logged.notified();
            let (next, changes) = lock(&self.log).read(prefixes, from, self.now());
            if is_due()
                || changes.as_ref().is_none_or(|changes| !changes.is_empty())
                || self.clock.monotonic() >= end
            {
                return Some((next, changes));
            }
            from = Some(next);
            if timeout_at(end, logged).await.is_ok() {
                sleep(GATHER).await;
            }
        }
    }

    /// Whether any request may have to wait for a notice.
    pub(crate) fn has_open(&self) -> bool {
        self.has_open.load(Ordering::SeqCst)
    }

    /// The number of the last notice that requests on a key wait for.
    pub(crate) fn open_number(&self, hash: u64) -> Option<u64> {
        let host = self.has_open().then(|| lock(&self.host))?;
        Some(host.open_until(hash, u64::MAX, self.now())?.1)
    }

    /// Resolves when the present notices about these keys are acknowledged, or overdue.
    pub(crate) async fn closed(&self, hashes: &[u64]) {
        if !self.has_open() {
            return;
        }
        let last = lock(&self.host).last_number();
        let end = self.now() + SESSION_AT_HOME;
        for &hash in hashes {
            loop {
                let acknowledged = self.acknowledged.notified();
                let now = self.now();
                let Some((until, _)) = lock(&self.host)
                    .open_until(hash, last, now)
                    .filter(|_| now < end)
                else {
                    break;
                };
                let _elapsed = timeout(until.min(end) - now, acknowledged).await;
            }
        }
    }

    /// Does what is due for a home. Returns how soon there is more.
    pub(crate) fn tick_home(&self) -> Option<Duration> {
        let of_host = self.with_host(WatchHost::tick);
        let mut log = lock(&self.log);
        let of_log = log.tick(self.now());
        self.is_logging.store(of_log.is_some(), Ordering::SeqCst);
        of_host.into_iter().chain(of_log).min()
    }
}

/// Changes within this time share a message.
const GATHER: Duration = Duration::from_millis(1);
