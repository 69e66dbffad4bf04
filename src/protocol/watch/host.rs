//! A home's side of watches: who watches which key, and which notices are not acknowledged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::{KEYS_AT_ONCE, POLL_GRACE, poll_hold};
use crate::lease::delays::HolderDelays;
use crate::lease::{ALL_KEYS, SESSION_AT_HOME, Uptime};
use quorate_core::model::NodeTag;
use quorate_core::wire::{WantedWatch, WatchId, WatchNotice, WatchedState, Watcher};

/// The watches at one home. A poll that waits leaves a `W`, which is dropped when it has news.
#[derive(Debug)]
pub struct WatchHost<W> {
    /// The writer ID of this process, which needs no polls.
    own: NodeTag,
    sessions: BTreeMap<NodeTag, Session<W>>,
    /// The ticket of each watch of each watcher, and since when it waits.
    watches: BTreeMap<(WatchId, NodeTag), (u64, u64)>,
    /// The notices that requests wait for: the hash of the key, the watcher and a number.
    open: BTreeSet<(u64, NodeTag, u64)>,
    /// The queues whose first watcher was woken, with the end of its turn.
    turns: BTreeMap<u64, (Uptime, WatchedState)>,
    last_number: u64,
    unacknowledged: usize,
}

#[derive(Debug)]
struct Session<W> {
    id: u64,
    round: u64,
    has_caches: bool,
    /// When the next poll is expected at the latest.
    poll_due: Uptime,
    poll: Option<W>,
    /// With their times and their numbers in [`WatchHost::open`].
    notices: VecDeque<(Option<WatchNotice>, Uptime, u64)>,
    acknowledged: u64,
    delays: HolderDelays,
}

impl<W> WatchHost<W> {
    /// `seed` must differ between the starts of a node.
    #[must_use]
    pub const fn new(own: NodeTag, seed: u64) -> Self {
        Self {
            own,
            sessions: BTreeMap::new(),
            watches: BTreeMap::new(),
            open: BTreeSet::new(),
            turns: BTreeMap::new(),
            last_number: seed >> 1,
            unacknowledged: 0,
        }
    }

    /// Finds or begins the session of a watcher.
    pub fn session(&mut self, watcher: Watcher, now: Uptime) -> Option<u64> {
        self.end(Watcher {
            round: watcher.round.checked_sub(1)?,
            ..watcher
        });
        if !self.sessions.contains_key(&watcher.writer) && self.sessions.len() < SESSIONS_MAX {
            self.last_number += 1;
            let session = Session {
                id: self.last_number,
                round: watcher.round,
                has_caches: false,
                poll_due: now + SESSION_AT_HOME,
                poll: None,
                notices: VecDeque::new(),
                acknowledged: 0,
                delays: HolderDelays::default(),
            };
            self.sessions.insert(watcher.writer, session);
        }
        self.sessions
            .get(&watcher.writer)
            .filter(|session| session.round == watcher.round)
            .map(|session| session.id)
    }

    /// Ends the session of this round or an earlier one.
    pub fn end(&mut self, Watcher { writer, round }: Watcher) {
        if self
            .sessions
            .get(&writer)
            .is_some_and(|session| session.round <= round)
            && let Some(session) = self.sessions.remove(&writer)
        {
            self.unacknowledged -= session.notices.len();
            self.watches.retain(|(_, watcher), _| *watcher != writer);
            self.open.retain(|(_, watcher, _)| *watcher != writer);
        }
    }

    /// Adds a watch, in place of an arbitrary one of a cache if there is no room. The key must not change meanwhile.
    pub fn add(
        &mut self,
        writer: NodeTag,
        hash: u64,
        wanted: &WantedWatch,
        now: Uptime,
        bytes_max: usize,
    ) -> Option<()> {
        if self.watches.len() * WATCH_BYTES >= bytes_max {
            let from = (
                WatchId {
                    is_queue: false,
                    hash: hash.wrapping_add(1),
                },
                NodeTag(0),
            );
            let (&other, _) = self
                .watches
                .range(from..)
                .take(1)
                .chain(self.watches.first_key_value())
                .find(|((id, _), _)| !id.is_queue)?;
            self.notify(other, None, true, now);
        }
        let session = self.sessions.get_mut(&writer)?;
        let is_queue = wanted.waits_since.is_some();
        if !is_queue && !std::mem::replace(&mut session.has_caches, true) {
            session.poll = None;
        }
        let watch = self
            .watches
            .entry((WatchId { is_queue, hash }, writer))
            .or_default();
        *watch = (*watch).max((wanted.ticket, wanted.waits_since.unwrap_or(0)));
        Some(())
    }

    /// Removes a watch, unless it has a later ticket.
    pub fn remove(&mut self, writer: NodeTag, id: WatchId, ticket: u64) {
        if self
            .watches
            .get(&(id, writer))
            .is_some_and(|(own, _)| *own <= ticket)
        {
            self.watches.remove(&(id, writer));
        }
    }

    /// Whether anybody watches a key.
    #[must_use]
    pub fn is_watched(&self, hash: u64) -> bool {
        [false, true]
            .into_iter()
            .any(|is_queue| self.watchers(WatchId { is_queue, hash }).next().is_some())
    }

    /// A key has a new state, or none after an eviction. Without `is_change`, it was locked or unlocked, or is still missing.
    pub fn on_record(
        &mut self,
        hash: u64,
        state: Option<WatchedState>,
        is_change: bool,
        now: Uptime,
    ) {
        let cache = WatchId {
            is_queue: false,
            hash,
        };
        let queue = WatchId {
            is_queue: true,
            hash,
        };
        for (_, writer) in Vec::from_iter(self.watchers(cache)) {
            self.notify((cache, writer), state, is_change, now);
        }
        if !is_change {
            return;
        }
        self.turns.remove(&hash);
        if let Some(state) = state.filter(|state| state.kind.is_some())
            && let Some((_, first)) = self.watchers(queue).min()
        {
            self.notify((queue, first), Some(state), true, now);
            self.turns.insert(hash, (now + TURN, state));
        }
    }

    /// A database was flushed.
    pub fn on_flush(&mut self, now: Uptime) {
        for writer in Vec::from_iter(
            self.sessions
                .iter()
                .filter(|(_, session)| session.has_caches)
                .map(|(writer, _)| *writer),
        ) {
            self.push(writer, None, now);
        }
    }

    /// A poll has arrived, which acknowledges so many notices. Returns how long it may wait; `None`: the session is gone.
    pub fn on_poll(
        &mut self,
        writer: NodeTag,
        id: u64,
        taken: u64,
        poll: W,
        now: Uptime,
    ) -> Option<Duration> {
        self.sessions
            .get(&writer)
            .filter(|session| session.id == id && session.acknowledged <= taken)?;
        self.acknowledge(writer, taken, now);
        let session = self.sessions.get_mut(&writer)?;
        let hold = poll_hold(session.has_caches);
        session.poll_due = now + hold;
        session.poll = session.notices.is_empty().then_some(poll);
        Some(hold)
    }

    /// The next notices of a watcher, with its session and the number of those before them.
    #[must_use]
    pub fn notices(&self, writer: NodeTag) -> Option<(u64, u64, Vec<Option<WatchNotice>>)> {
        let session = self.sessions.get(&writer)?;
        Some((
            session.id,
            session.acknowledged,
            session
                .notices
                .iter()
                .take(KEYS_AT_ONCE)
                .map(|(notice, ..)| *notice)
                .collect(),
        ))
    }

    /// A watcher has applied so many notices of its session.
    pub fn acknowledge(&mut self, writer: NodeTag, taken: u64, now: Uptime) {
        let Some(session) = self.sessions.get_mut(&writer) else {
            return;
        };
        let mut first = None;
        while session.acknowledged < taken
            && let Some((notice, at, number)) = session.notices.pop_front()
        {
            session.acknowledged += 1;
            self.unacknowledged -= 1;
            if self.open.remove(&(
                notice.map_or(ALL_KEYS, |notice| notice.id.hash),
                writer,
                number,
            )) {
                first.get_or_insert(at);
            }
        }
        if let Some(at) = first {
            session.delays.on_wait(at, now);
            session.delays.on_round_trip(now.saturating_sub(at));
        }
    }

    /// Until when requests on a key wait at most for its notices up to a number, and the number of the last one.
    #[must_use]
    pub fn open_until(&self, hash: u64, up_to: u64, now: Uptime) -> Option<(Uptime, u64)> {
        let open = self
            .open
            .range((hash, NodeTag(0), 0)..=(hash, NodeTag(u64::MAX), u64::MAX));
        // From the oldest notice of any key, so that a watcher that is gone is waited for once.
        open.filter_map(|(_, writer, number)| {
            Some((
                self.sessions.get(writer)?.notices.front()?.1 + SESSION_AT_HOME,
                *number,
            ))
        })
        .filter(|(until, number)| now < *until && *number <= up_to)
        .reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))
    }

    /// No notice so far has a greater number.
    #[must_use]
    pub const fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Whether any request may have to wait.
    #[must_use]
    pub fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether [`Self::tick`] is due within a moment.
    #[must_use]
    pub fn has_turns(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Ends the turns and sessions that are over. Returns how soon there is more.
    pub fn tick(&mut self, now: Uptime) -> Option<Duration> {
        for (hash, (_, state)) in
            Vec::from_iter(self.turns.extract_if(.., |_, (until, _)| *until <= now))
        {
            let id = WatchId {
                is_queue: true,
                hash,
            };
            for (_, writer) in Vec::from_iter(self.watchers(id)) {
                self.notify((id, writer), Some(state), true, now);
            }
        }
        for (writer, _) in Vec::from_iter(self.session_ends().filter(|(_, end)| *end <= now)) {
            self.end(Watcher {
                writer,
                round: u64::MAX,
            });
        }
        let ends = self
            .session_ends()
            .map(|(_, end)| end)
            .chain(self.turns.values().map(|(until, _)| *until));
        Some(ends.min()?.saturating_sub(now))
    }

    /// About how much memory the watches take; 0 if nothing is watched.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.watches.len() * WATCH_BYTES + self.unacknowledged * NOTICE_BYTES
    }

    fn session_ends(&self) -> impl Iterator<Item = (NodeTag, Uptime)> {
        self.sessions
            .iter()
            .filter(|(writer, _)| **writer != self.own)
            .map(|(writer, session)| (*writer, session.poll_due + POLL_GRACE))
    }

    /// The watchers of a watch, each with the time since which it waits.
    fn watchers(&self, id: WatchId) -> impl Iterator<Item = (u64, NodeTag)> {
        self.watches
            .range((id, NodeTag(0))..=(id, NodeTag(u64::MAX)))
            .map(|((_, writer), (_, since))| (*since, *writer))
    }

    fn notify(
        &mut self,
        watch: (WatchId, NodeTag),
        state: Option<WatchedState>,
        is_last: bool,
        now: Uptime,
    ) {
        let found = if is_last {
            self.watches.remove(&watch)
        } else {
            self.watches.get(&watch).copied()
        };
        if let Some((ticket, _)) = found {
            self.push(
                watch.1,
                Some(WatchNotice {
                    id: watch.0,
                    ticket,
                    state,
                    is_last,
                }),
                now,
            );
        }
    }

    fn push(&mut self, writer: NodeTag, notice: Option<WatchNotice>, now: Uptime) {
        let Some(session) = self.sessions.get_mut(&writer) else {
            return;
        };
        self.last_number += 1;
        self.unacknowledged += 1;
        session.notices.push_back((notice, now, self.last_number));
        session.poll = None;
        let is_own = writer == self.own;
        let is_prompt =
            is_own || (now < session.poll_due + SESSION_AT_HOME && !session.delays.is_barred(now));
        if is_prompt && notice.is_none_or(|notice| !notice.id.is_queue) {
            self.open.insert((
                notice.map_or(ALL_KEYS, |notice| notice.id.hash),
                writer,
                self.last_number,
            ));
        }
        if !is_own && self.unacknowledged > NOTICES_MAX && session.notices.len() > KEYS_AT_ONCE {
            self.end(Watcher {
                writer,
                round: u64::MAX,
            });
        }
    }
}

const WATCH_BYTES: usize = 72;
const NOTICE_BYTES: usize = 160;
const SESSIONS_MAX: usize = 4_096;
/// Beyond this many in all, a session that is far behind ends. Its watcher asks again.
const NOTICES_MAX: usize = 16_384;
/// Far longer than a pop takes.
const TURN: Duration = Duration::from_millis(50);
