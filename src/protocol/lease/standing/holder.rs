//! A holder's side of standing grants: when it may serve its settled records, and which may be settled.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use smallvec::SmallVec;

use super::payoff::StandingPayoff;
use crate::lease::{RENEWAL_GAP, REPORT_EVERY, SESSION_AT_HOLDER, Uptime, WARM_FOR};
use quorate_core::model::{Database, HlcTime, Keyspaces, Millis, NodeTag, Stamp};
use quorate_core::wire::{RecallPosition, StandingRenewal, StandingRenewed};

/// The standing grants that one home holds.
#[derive(Debug)]
pub struct StandingHolder {
    writer: NodeTag,
    need: usize,
    ring: u64,
    keyspaces: Keyspaces<bool>,
    /// Numbers attempts and calls.
    last_ticket: u64,
    sessions: BTreeMap<NodeTag, HeldSession>,
    /// Records that were settled in an earlier era are no longer.
    era: u64,
    /// By key hash: notices up to this time settle nothing.
    doubted: [HlcTime; DOUBT_BUCKETS],
    /// One bit for the keys with some hashes: the other homes know that they were read since that time.
    reported: (Vec<u64>, Uptime),
    payoff: StandingPayoff,
}

#[derive(Debug, Default)]
struct HeldSession {
    attempt: u64,
    /// `None`: it was not granted yet.
    applied: Option<RecallPosition>,
    /// The ticket of the latest call that was granted.
    last_granted: u64,
    /// No later recall has caused a doubt.
    last_doubt: u64,
    until: Uptime,
    next_call: Uptime,
    warm_until: Uptime,
    round_trip: Option<Duration>,
}

/// A renewal that is on its way.
#[derive(Debug, Clone)]
pub struct StandingCall {
    /// The other home.
    pub home: NodeTag,
    /// The renewal that is sent to the other home.
    pub renewal: StandingRenewal,
    ticket: u64,
    sent: Uptime,
}

/// What the sessions with the homes of a key allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StandingState {
    /// A record that was settled in this era may be served.
    Live(u64),
    /// A session must be renewed before a settled record may be served.
    Lapsed,
    /// Too few homes have granted a session.
    Missing,
}

impl StandingHolder {
    /// The holder of the process with this writer ID. With itself, it needs so many homes.
    #[must_use]
    pub fn new(writer: NodeTag, need: usize) -> Self {
        Self {
            writer,
            need,
            ring: 0,
            keyspaces: Keyspaces::default(),
            last_ticket: 0,
            sessions: BTreeMap::new(),
            era: 0,
            doubted: [HlcTime(0); DOUBT_BUCKETS],
            reported: Default::default(),
            payoff: StandingPayoff::default(),
        }
    }

    /// Sessions belong to one version of the ring.
    pub fn on_ring(&mut self, ring: u64) {
        if std::mem::replace(&mut self.ring, ring) != ring {
            self.sessions.clear();
        }
    }

    /// Sets `keyspace_local`. Sessions do not cover the keys that it leaves out.
    pub fn set_keyspaces(&mut self, keyspaces: Keyspaces<bool>) {
        self.keyspaces = keyspaces;
        self.sessions.clear();
    }

    /// The state of the sessions with a key's other homes. `now` must be read after the request has arrived.
    pub fn state(&self, others: &[NodeTag], now: Uptime) -> StandingState {
        let granted = others
            .iter()
            .filter_map(|home| self.sessions.get(home))
            .filter(|session| session.applied.is_some());
        let (granted, live) = granted.fold((1, 1), |(granted, live), session| {
            (granted + 1, live + usize::from(now < session.until))
        });
        match (granted >= self.need, live >= self.need) {
            (_, true) => StandingState::Live(self.era),
            (true, false) => StandingState::Lapsed,
            (false, false) => StandingState::Missing,
        }
    }

    /// The present era, if enough sessions are live for some keys to be served.
    #[must_use]
    pub fn live_era(&self, now: Uptime) -> Option<u64> {
        let live = self
            .sessions
            .values()
            .filter(|session| now < session.until)
            .count();
        (live + 1 >= self.need).then_some(self.era)
    }

    /// Whether a read of a key should use standing grants. The store has had so many `changes` since its start.
    pub fn is_for(&mut self, key: &[u8], changes: u64, now: Uptime) -> bool {
        if self.keyspaces.of(Database::split(key).1) == Some(false) {
            return false;
        }
        self.payoff.on_read(now);
        self.pays(changes, now)
    }

    /// Ends the sessions if they cost more than they save.
    fn pays(&mut self, changes: u64, now: Uptime) -> bool {
        let pays = self.payoff.pays(changes, now);
        if !pays {
            self.sessions.clear();
        }
        pays
    }

    /// A client reads a key with these other homes. Returns those that should be [called](Self::call) now.
    pub fn on_read(&mut self, others: &[NodeTag], now: Uptime) -> SmallVec<NodeTag, 2> {
        let mut due = SmallVec::new();
        for home in others {
            let session = self.sessions.entry(*home).or_default();
            session.warm_until = now + WARM_FOR;
            if session.take_turn(now) {
                due.push(*home);
            }
        }
        due
    }

    /// Whether the other homes should learn again that a key is in use. Of very many keys, some wait for a later turn.
    pub fn is_to_report(&mut self, key_hash: u64, now: Uptime) -> bool {
        let (bits, since) = &mut self.reported;
        if bits.is_empty() || now >= *since + REPORT_EVERY {
            *bits = vec![0; REPORTED_WORDS];
            *since = now;
        }
        let mixed = key_hash.rotate_left(since.subsec_millis());
        let word = &mut bits[bucket(mixed, REPORTED_WORDS)];
        let bit = 1 << (mixed >> 58);
        std::mem::replace(word, *word | bit) & bit == 0
    }

    /// The homes whose sessions are to be renewed because they were in use a moment ago. For `changes` see [`Self::is_for`].
    pub fn keep_warm(&mut self, changes: u64, now: Uptime) -> Vec<NodeTag> {
        let mut warm = self.warm(now);
        if warm.is_empty() || !self.pays(changes, now) {
            return Vec::new();
        }
        warm.retain(|home| {
            self.sessions
                .get_mut(home)
                .is_some_and(|session| session.take_turn(now))
        });
        warm
    }

    /// When [`Self::keep_warm`] has something to do next, unless a renewal gets lost.
    #[must_use]
    pub fn next_renewal(&self, now: Uptime) -> Option<Uptime> {
        let times = self.warm(now).into_iter();
        let due = |session: &HeldSession| {
            (session.next_call + SESSION_AT_HOLDER).saturating_sub(RENEWAL_GAP + session.margin())
        };
        times.map(|home| due(&self.sessions[&home])).min()
    }

    fn warm(&self, now: Uptime) -> Vec<NodeTag> {
        let warm = self
            .sessions
            .iter()
            .filter(|(_, session)| session.is_warm(now));
        let mut warm = Vec::from_iter(warm.map(|(home, _)| *home));
        warm.sort_by_key(|home| Reverse(self.sessions[home].warm_until));
        warm.truncate(WARM_SESSIONS);
        warm
    }

    /// Begins a renewal. `clock` is the time by which values expire.
    pub fn call(&mut self, home: NodeTag, clock: Millis, now: Uptime) -> StandingCall {
        self.last_ticket += 1;
        let session = self.sessions.entry(home).or_default();
        if session.attempt == 0 {
            session.attempt = self.last_ticket;
        }
        let renewal = StandingRenewal {
            holder: self.writer,
            ring: self.ring,
            attempt: session.attempt,
            applied: session.applied,
            clock,
            round_trip_ms: session
                .round_trip
                .and_then(|took| took.as_millis().try_into().ok()),
            keyspaces: self.keyspaces.clone(),
        };
        StandingCall {
            home,
            renewal,
            ticket: self.last_ticket,
            sent: now,
        }
    }

    /// A call has ended, and its recalls were applied. `None`: the home has refused it, or has not replied.
    pub fn on_reply(&mut self, call: &StandingCall, reply: Option<&StandingRenewed>, now: Uptime) {
        let is_current = |session: &&mut HeldSession| {
            session.attempt == call.renewal.attempt && session.last_granted < call.ticket
        };
        let Some(session) = self.sessions.get_mut(&call.home).filter(is_current) else {
            return;
        };
        let Some(reply) = reply else {
            if session.until <= call.sent {
                // Otherwise no read could settle a record for as long as this home is away.
                *session = HeldSession {
                    next_call: call.sent + SESSION_AT_HOLDER,
                    ..HeldSession::default()
                };
            }
            return;
        };
        let position = reply.recalls.position;
        if session
            .applied
            .replace(position)
            .is_none_or(|before| before.session != position.session)
        {
            self.era += 1;
            self.doubted = self.doubted.map(|until| until.max(reply.clock));
        }
        session.last_granted = call.ticket;
        session.until = call.sent + SESSION_AT_HOLDER;
        session.round_trip = Some(now.saturating_sub(call.sent));
    }

    /// A home has recalled a key of which this one holds nothing as new.
    pub fn on_doubt(
        &mut self,
        home: NodeTag,
        position: RecallPosition,
        key_hash: u64,
        stamp: Stamp,
    ) {
        let doubted = &mut self.doubted[bucket(key_hash, DOUBT_BUCKETS)];
        *doubted = stamp.value.hlc.max(*doubted);
        if let Some(session) = self.sessions.get_mut(&home) {
            session.last_doubt = session.last_doubt.max(position.number);
        }
    }

    /// The era in which a record with the stamp of a notice is settled, if it is. `reported`: those of its `others` homes that
    /// have reported the stamp to this one, and when. No doubt may be noted between this call and the settling.
    #[must_use]
    pub fn settles(
        &self,
        key_hash: u64,
        stamp: Stamp,
        others: &[NodeTag],
        reported: &[(NodeTag, RecallPosition)],
    ) -> Option<u64> {
        let confirms = |home: &NodeTag| {
            let granted = self
                .sessions
                .get(home)
                .and_then(|session| Some((session.applied?.session, session.last_doubt)));
            granted.is_none_or(|(session, last_doubt)| {
                reported
                    .iter()
                    .any(|(by, at)| by == home && at.session == session && at.number >= last_doubt)
            })
        };
        (stamp.value.hlc > self.doubted[bucket(key_hash, DOUBT_BUCKETS)]
            || others.iter().all(confirms))
        .then_some(self.era)
    }

    /// The version of the ring that its sessions belong to.
    #[must_use]
    pub const fn ring(&self) -> u64 {
        self.ring
    }

    /// Ends the session with a home.
    pub fn end_session(&mut self, home: NodeTag) {
        self.sessions.remove(&home);
    }

    /// Ends all sessions. Returns the homes and their sessions.
    pub fn end_all(&mut self) -> Vec<(NodeTag, u64)> {
        std::mem::take(&mut self.sessions)
            .into_iter()
            .filter_map(|(home, session)| Some((home, session.applied?.session)))
            .collect()
    }
}

impl HeldSession {
    fn is_warm(&self, now: Uptime) -> bool {
        now < self.warm_until.min(self.until)
    }

    /// How long before its end it is renewed. Round trips grow with the load, and so does the risk of being late.
    fn margin(&self) -> Duration {
        let round_trip = self.round_trip.unwrap_or(SESSION_AT_HOLDER);
        // In steps, so that the sessions of a quiet node are renewed together.
        if round_trip <= QUICK_MAX {
            SESSION_AT_HOLDER / 4
        } else {
            SESSION_AT_HOLDER / 2
        }
    }

    fn take_turn(&mut self, now: Uptime) -> bool {
        let is_due = now >= self.next_call && self.until <= now + self.margin();
        if is_due {
            self.next_call = now + RENEWAL_GAP;
        }
        is_due
    }
}

fn bucket(hash: u64, count: usize) -> usize {
    (hash % count as u64) as usize
}

/// At most 16 calls a second, whatever the size of the ring.
const WARM_SESSIONS: usize = 2;
const QUICK_MAX: Duration = Duration::from_millis(2);
const DOUBT_BUCKETS: usize = 64;
const REPORTED_WORDS: usize = 1_024;
