//! A grantor's side of standing grants: which changes the other homes may not know of.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use crate::lease::delays::HolderDelays;
use crate::lease::grantor::RECALLS_MAX;
use crate::lease::{EXPIRY_MARGIN, SESSION_AT_HOME, SLEEP_MAX, Uptime};
use crate::snapshot::Ages;
use quorate_core::model::{
    ByKeyHash, Database, HashedKey, Keyspaces, Millis, NodeTag, PartitionId, Stamp, Version,
};
use quorate_core::wire::{
    HomeReports, RecallPosition, SettledNotice, StandingRecalls, StandingRenewal,
};

/// The standing grants that one home has given.
#[derive(Debug)]
pub struct StandingGrantor {
    /// One session for each process of a holder.
    sessions: Vec<StandingSession>,
    /// Numbers sessions and recalls.
    last_number: u64,
    /// Learns until when each recall was open, once that is forgotten here.
    ages: Arc<Ages>,
}

/// Whether a session covers each partition.
pub type GrantScope = Vec<bool>;

#[derive(Debug, Default)]
struct StandingSession {
    id: u64,
    node: NodeTag,
    holder: NodeTag,
    attempt: u64,
    ring: u64,
    scope: GrantScope,
    keyspaces: Keyspaces<bool>,
    until: Uptime,
    /// The holder serves no value that expires by this time.
    horizon: Millis,
    /// Changes are no longer queued.
    is_revoked: bool,
    has_push: bool,
    /// The latest unacknowledged recall of each key hash.
    queued: ByKeyHash<QueuedRecall>,
    /// The recalls that requests wait for.
    wanted: BTreeMap<(u64, Stamp), AwaitedRecall>,
    delays: HolderDelays,
}

#[derive(Debug, Clone, Copy)]
struct QueuedRecall {
    stamp: Stamp,
    number: u64,
    open_until: Uptime,
}

#[derive(Debug)]
struct AwaitedRecall {
    recall: QueuedRecall,
    since: Uptime,
    is_pushed: bool,
}

/// Recalls to be sent to a holder, once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandingPush {
    /// The node of the holder.
    pub node: NodeTag,
    /// The writer ID of its process.
    pub holder: NodeTag,
    /// `None`: the whole session.
    pub recalls: Option<StandingRecalls>,
    session: u64,
}

impl StandingGrantor {
    /// `first_number` should be above all numbers of this node's earlier processes, and must not be one of them.
    #[must_use]
    pub const fn new(first_number: u64, ages: Arc<Ages>) -> Self {
        Self {
            sessions: Vec::new(),
            last_number: first_number,
            ages,
        }
    }

    /// Begins or prolongs a session. `clock` is the time by which values expire.
    pub fn renew(
        &mut self,
        node: NodeTag,
        renewal: StandingRenewal,
        scope: impl FnOnce() -> GrantScope,
        clock: Millis,
        now: Uptime,
    ) -> Option<StandingRecalls> {
        let place = self
            .sessions
            .iter()
            .position(|session| session.holder == renewal.holder);
        let session = match place {
            Some(place) => &mut self.sessions[place],
            None if self.sessions.len() >= SESSIONS_MAX => return None,
            None => self.sessions.push_mut(StandingSession {
                holder: renewal.holder,
                is_revoked: true,
                ..StandingSession::default()
            }),
        };
        session.on_renewal(&renewal, now, &self.ages);
        let horizon = renewal.clock.saturating_add(EXPIRY_MARGIN);
        if renewal.attempt < session.attempt
            || session.delays.is_barred(now)
            || horizon <= clock.saturating_add(SESSION_AT_HOME)
        {
            return None;
        }
        if renewal.attempt > session.attempt || (session.is_revoked && session.until <= now) {
            self.last_number += 1;
            self.ages.touch_all(session.until.min(now));
            *session = StandingSession {
                id: self.last_number,
                node,
                holder: renewal.holder,
                attempt: renewal.attempt,
                ring: renewal.ring,
                scope: scope(),
                keyspaces: renewal.keyspaces,
                delays: session.delays,
                ..StandingSession::default()
            };
        }
        if session.is_revoked {
            return None;
        }
        session.until = now + SESSION_AT_HOME;
        session.horizon = session.horizon.max(horizon);
        let mut keys = Vec::from_iter(
            session
                .queued
                .iter()
                .map(|(hash, recall)| (*hash, recall.stamp)),
        );
        // The order of the groups in a store.
        keys.sort_unstable();
        Some(StandingRecalls {
            position: RecallPosition {
                session: session.id,
                number: self.last_number,
            },
            keys,
        })
    }

    /// The records of a key below this stamp are outdated.
    pub fn recall(&mut self, key: HashedKey<'_>, stamp: Stamp, bytes_max: usize) {
        self.last_number += 1;
        for session in self
            .sessions
            .iter_mut()
            .filter(|session| session.covers(key))
        {
            let recall = QueuedRecall {
                stamp,
                number: self.last_number,
                open_until: session.until,
            };
            let queued = session.queued.entry(key.hash).or_insert(recall);
            *queued = QueuedRecall {
                stamp: stamp.max(queued.stamp),
                ..recall
            };
            if session.queued.len() > RECALLS_MAX {
                session.revoke();
            }
        }
        if self.bytes() > bytes_max
            && let Some(longest) = self
                .sessions
                .iter_mut()
                .max_by_key(|session| session.queued.len())
        {
            longest.revoke();
        }
    }

    /// Revokes the sessions whose holders may serve values that have expired by this time.
    pub fn on_clock(&mut self, clock: Millis, now: Uptime) {
        self.sessions
            .iter_mut()
            .filter(|session| now < session.until && session.horizon <= clock)
            .for_each(StandingSession::revoke);
    }

    /// Revokes all sessions.
    pub fn revoke_all(&mut self) {
        self.sessions.iter_mut().for_each(StandingSession::revoke);
    }

    /// How far the session of a node has come.
    #[must_use]
    pub fn position(&self, node: NodeTag) -> Option<RecallPosition> {
        let session = self
            .sessions
            .iter()
            .filter(|session| session.node == node && !session.is_revoked)
            .map(|session| session.id)
            .max()?;
        Some(RecallPosition {
            session,
            number: self.last_number,
        })
    }

    /// Adds the open recalls to reports whose stamps were read before.
    pub fn mark(&self, reports: &mut HomeReports, now: Uptime) {
        for session in self.sessions.iter().filter(|session| now < session.until) {
            let bit = 1 << reports.holders.len();
            let mut is_named = false;
            for key in &mut reports.keys {
                let Some(stamp) = session.open(key.hash, now) else {
                    continue;
                };
                key.unaware |= bit;
                is_named = true;
                if Some(stamp) > key.held {
                    key.recalled = key.recalled.max(Some(stamp));
                    key.counts = false;
                }
            }
            let left = u16::try_from((session.until - now).as_millis() + 1)
                .expect("a session is shorter than a second");
            reports
                .holders
                .extend(is_named.then_some((session.holder, left)));
        }
    }

    /// The nodes that may serve their records under a session.
    pub fn nodes(&self, now: Uptime) -> impl Iterator<Item = NodeTag> {
        let live = self
            .sessions
            .iter()
            .filter(move |session| now < session.until);
        live.map(|session| session.node)
    }

    /// Whether a recall of a key is open.
    #[must_use]
    pub fn is_open(&self, key_hash: u64, now: Uptime) -> bool {
        self.sessions
            .iter()
            .any(|session| session.open(key_hash, now).is_some())
    }

    /// Until when the recalls of a key are or were open, as far as they are still queued.
    #[must_use]
    pub fn open_until(&self, key_hash: u64) -> Option<Uptime> {
        let of_session = |session: &StandingSession| {
            let queued = session.queued.get(&key_hash);
            let revoked = session.is_revoked.then_some(session.until);
            queued.map(|recall| recall.open_until).max(revoked)
        };
        self.sessions.iter().filter_map(of_session).max()
    }

    /// A request waits for the open recalls of these keys. Returns the number for [`Self::awaited_until`].
    pub fn on_wait(&mut self, hashes: &[u64], now: Uptime) -> u64 {
        for session in &mut self.sessions {
            for hash in hashes {
                if let Some(&recall) = session
                    .queued
                    .get(hash)
                    .filter(|recall| now < recall.open_until)
                {
                    let awaited = AwaitedRecall {
                        recall,
                        since: now,
                        is_pushed: false,
                    };
                    session
                        .wanted
                        .entry((*hash, recall.stamp))
                        .or_insert(awaited);
                    session.has_push = true;
                }
            }
            if session.wanted.len() > RECALLS_MAX {
                session.revoke();
            }
        }
        self.last_number
    }

    /// Until when such a request has to wait for a key at most. `None`: no longer.
    #[must_use]
    pub fn awaited_until(&self, key_hash: u64, number: u64, now: Uptime) -> Option<Uptime> {
        let of_session = |session: &StandingSession| {
            let recalls = session
                .wanted
                .range((key_hash, Stamp::default())..=(key_hash, ABOVE_ALL))
                .map(|(_, wanted)| wanted.recall);
            let ends = recalls
                .filter(|recall| recall.number <= number)
                .map(|recall| recall.open_until);
            ends.chain(session.is_revoked.then_some(session.until))
                .max()
        };
        self.sessions
            .iter()
            .filter_map(of_session)
            .max()
            .filter(|until| now < *until)
    }

    /// Whether [`Self::take_pushes`] may return any.
    #[must_use]
    pub fn has_pushes(&self) -> bool {
        self.sessions.iter().any(|session| session.has_push)
    }

    /// Takes the recalls to be sent.
    pub fn take_pushes(&mut self, now: Uptime) -> Vec<StandingPush> {
        let number = self.last_number;
        self.sessions
            .iter_mut()
            .filter_map(|session| session.take_push(number, now))
            .collect()
    }

    /// The holder has applied these recalls.
    pub fn on_acknowledged(&mut self, push: &StandingPush, now: Uptime) {
        let Some(recalls) = &push.recalls else {
            return self.end(push.holder, push.session, now);
        };
        for session in self
            .sessions
            .iter_mut()
            .filter(|session| session.id == push.session)
        {
            for &(hash, stamp) in &recalls.keys {
                session.on_known(hash, stamp, now, &self.ages);
            }
        }
    }

    /// Ends the recalls of the homes that a notice lists. Another one may only have been waited out, and renew later.
    pub fn on_notice(&mut self, notice: &SettledNotice, now: Uptime) {
        for session in self
            .sessions
            .iter_mut()
            .filter(|session| notice.holders.contains(&session.holder))
        {
            session.on_known(notice.hash, notice.stamp, now, &self.ages);
        }
    }

    /// A holder no longer uses this session.
    pub fn end(&mut self, holder: NodeTag, session: u64, now: Uptime) {
        for session in self
            .sessions
            .iter_mut()
            .filter(|known| (known.holder, known.id) == (holder, session))
        {
            session.revoke();
            session.until = session.until.min(now);
        }
    }

    /// Whether a session of another ring than this one may be in use.
    #[must_use]
    pub fn has_sessions_before(&self, ring: u64, now: Uptime) -> bool {
        self.sessions
            .iter()
            .any(|session| session.ring != ring && now < session.until)
    }

    /// The writer IDs of the holders that get no session because they were slow.
    pub fn barred(&self, now: Uptime) -> impl Iterator<Item = NodeTag> {
        self.sessions
            .iter()
            .filter(move |session| session.delays.is_barred(now))
            .map(|session| session.holder)
    }

    /// Frees what has run out.
    pub fn sweep(&mut self, now: Uptime) {
        let kept_for = |is_revoked| if is_revoked { REVOKED_FOR } else { SLEEP_MAX };
        self.sessions
            .retain(|session| now < session.until + kept_for(session.is_revoked));
    }

    /// Whether the grantor knows of no session.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// About how much memory the recalls take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.sessions
            .iter()
            .map(|session| (session.queued.len() + session.wanted.len()) * RECALL_BYTES)
            .sum()
    }
}

impl StandingSession {
    fn covers(&self, key: HashedKey<'_>) -> bool {
        let PartitionId(partition) = key.partition;
        !self.is_revoked
            && self.scope.get(usize::from(partition)) == Some(&true)
            && self.keyspaces.of(Database::split(key.bytes).1) != Some(false)
    }

    /// The stamp of a key's open recall.
    fn open(&self, key_hash: u64, now: Uptime) -> Option<Stamp> {
        if self.is_revoked {
            return (now < self.until).then_some(ABOVE_ALL);
        }
        self.queued
            .get(&key_hash)
            .filter(|recall| now < recall.open_until)
            .map(|recall| recall.stamp)
    }

    fn on_renewal(&mut self, renewal: &StandingRenewal, now: Uptime, ages: &Ages) {
        if let Some(ms) = renewal.round_trip_ms {
            self.delays.on_round_trip(Duration::from_millis(ms.into()));
        }
        // A holder that hears nothing never acknowledges, but keeps its session alive.
        if let Some(first) = self.wanted.values().min_by_key(|wanted| wanted.since) {
            self.delays.on_wait(first.since, now);
        }
        let applied = renewal
            .applied
            .filter(|position| position.session == self.id)
            .map_or_default(|position| position.number);
        self.queued.retain(|hash, recall| {
            if recall.number <= applied {
                ages.touch(*hash, || recall.open_until.min(now));
            }
            recall.number > applied
        });
        self.queued.shrink_to(4 * self.queued.len() + 64);
        self.wanted
            .retain(|_, wanted| wanted.recall.number > applied && now < wanted.recall.open_until);
    }

    /// The holder serves nothing below this stamp.
    fn on_known(&mut self, key_hash: u64, stamp: Stamp, now: Uptime, ages: &Ages) {
        if let Entry::Occupied(queued) = self.queued.entry(key_hash)
            && queued.get().stamp <= stamp
        {
            let recall = queued.remove();
            ages.touch(key_hash, || recall.open_until.min(now));
        }
        if self.wanted.is_empty() {
            return;
        }
        for (_, awaited) in self
            .wanted
            .extract_if((key_hash, Stamp::default())..=(key_hash, stamp), |_, _| {
                true
            })
        {
            self.delays.on_wait(awaited.since, now);
        }
    }

    fn take_push(&mut self, number: u64, now: Uptime) -> Option<StandingPush> {
        if !std::mem::take(&mut self.has_push) || self.until <= now {
            return None;
        }
        let keys = Vec::from_iter(self.wanted.iter_mut().filter_map(|(key, wanted)| {
            (!std::mem::replace(&mut wanted.is_pushed, true)).then_some(*key)
        }));
        let position = RecallPosition {
            session: self.id,
            number,
        };
        (self.is_revoked || !keys.is_empty()).then(|| StandingPush {
            node: self.node,
            holder: self.holder,
            recalls: (!self.is_revoked).then_some(StandingRecalls { position, keys }),
            session: self.id,
        })
    }

    fn revoke(&mut self) {
        self.has_push |= !std::mem::replace(&mut self.is_revoked, true);
        self.queued = ByKeyHash::default();
        self.wanted.clear();
    }
}

/// No report closes a mark with this stamp.
const ABOVE_ALL: Stamp = Stamp::fresh(Version::MAX);
/// The maximum number of sessions: a report has one bit for each.
const SESSIONS_MAX: usize = u64::BITS as usize;
/// The memory of a queued recall, including the unused part of its table.
const RECALL_BYTES: usize = 96;
/// As long as a holder can be barred.
const REVOKED_FOR: Duration = Duration::from_secs(60);
