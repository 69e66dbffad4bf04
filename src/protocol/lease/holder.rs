//! A holder's side of read leases: its cached values, and the sessions that make them valid.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::payoff::{Payoff, Wish};
use super::{
    EXPIRY_MARGIN, GRANT_AT_HOLDER, HITS_REPORTED, LONG_GRANT_FACTOR, RENEWAL_GAP, REPORT_EVERY,
    SESSION_AT_HOLDER, Uptime, WARM_FOR, WARM_SESSIONS,
};
use quorate_core::model::{ByKeyHash, Millis, NodeTag, Stamp};
use quorate_core::wire::{Granted, Renewal, Renewed};

/// The values that one node caches under read leases, and its sessions with their homes.
#[derive(Debug)]
pub struct Holder {
    payoff: Payoff,
    writer: NodeTag,
    need: usize,
    ring: u64,
    /// Numbers slots and calls in the order of their creation.
    last_ticket: u64,
    sessions: BTreeMap<NodeTag, Session>,
    slots: ByKeyHash<Box<Slot>>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Session {
    id: Option<u64>,
    until: Uptime,
    applied: u64,
    /// Replies to calls up to this ticket are void: the home has since learned that the session is over.
    void_up_to: u64,
    renewed_at: Uptime,
    /// Until then the session is renewed even without hits, if it is one of those that were used last.
    warm_until: Uptime,
}

/// A cached value, or the place for one that has been requested.
#[derive(Debug)]
struct Slot {
    key: Bytes,
    ticket: u64,
    /// The homes have not been asked yet.
    wish: Option<Wish>,
    /// The lease was taken at the first read of its key.
    is_early: bool,
    asked_at: Uptime,
    until: Uptime,
    /// Homes and sessions.
    grants: SmallVec<[(NodeTag, u64); 2]>,
    state: Granted,
    hits: u8,
    reported_at: Uptime,
}

/// A request to a home that is on its way.
#[derive(Debug, Clone)]
pub struct LeaseCall {
    /// The home.
    pub home: NodeTag,
    /// The renewal that is sent to the home.
    pub renewal: Renewal,
    ticket: u64,
    sent: Uptime,
    /// The hashes of the requested keys, and the tickets of their slots.
    slots: Vec<(u64, u64)>,
}

/// What a holder has of a key.
#[derive(Debug, PartialEq, Eq)]
pub enum Lookup {
    /// A valid cached value.
    Hit(LeaseHit),
    /// Grants are on their way.
    Requested,
    /// There is no valid cached value, and no grant is on its way.
    Missing,
}

/// A read that a cached value answers.
#[derive(Debug, PartialEq, Eq)]
pub struct LeaseHit {
    /// The state of the key.
    pub state: Granted,
    /// The homes should learn that the key is in use, so that they do not evict it.
    pub is_to_report: bool,
    /// The homes whose sessions should be renewed now.
    pub to_renew: SmallVec<[NodeTag; 2]>,
}

impl Holder {
    /// The holder of the process with this writer ID. A cached value needs `need` grants.
    #[must_use]
    pub fn new(writer: NodeTag, need: usize) -> Self {
        Self {
            payoff: Payoff::default(),
            writer,
            need,
            ring: 0,
            last_ticket: 0,
            sessions: BTreeMap::new(),
            slots: ByKeyHash::default(),
            bytes: 0,
        }
    }

    /// Looks for a cached value. `now` must be read after the request has arrived. `clock` is the time by which values
    /// expire.
    pub fn look_up(&mut self, key: &[u8], key_hash: u64, clock: Millis, now: Uptime) -> Lookup {
        let Some(slot) = self
            .slots
            .get_mut(&key_hash)
            .filter(|slot| slot.key == key && now < slot.until)
        else {
            return Lookup::Missing;
        };
        if slot.grants.len() < self.need {
            return Lookup::Requested;
        }
        if !slot.is_valid(&self.sessions, clock, now) {
            return Lookup::Missing;
        }
        slot.hits = slot.hits.saturating_add(1);
        let is_to_report = slot.hits <= HITS_REPORTED || now >= slot.reported_at + REPORT_EVERY;
        if is_to_report {
            slot.reported_at = now;
        }
        self.payoff.on_hit(slot.is_early && slot.hits == 1, now);
        let is_due = |home: &NodeTag| {
            self.sessions.get_mut(home).is_some_and(|session| {
                if self.payoff.pays() {
                    session.warm_until = now + WARM_FOR;
                }
                session.take_turn(now)
            })
        };
        let to_renew = slot
            .grants
            .iter()
            .map(|(home, _)| *home)
            .filter(is_due)
            .collect();
        Lookup::Hit(LeaseHit {
            state: slot.state.clone(),
            is_to_report,
            to_renew,
        })
    }

    /// Whether the holder has a valid cached value for a key, or one is on its way. This does not count as a read.
    #[must_use]
    pub fn has(&self, key: &[u8], key_hash: u64, clock: Millis, now: Uptime) -> bool {
        let slot = self
            .slots
            .get(&key_hash)
            .filter(|slot| slot.key == key && now < slot.until);
        slot.is_some_and(|slot| {
            slot.grants.len() < self.need || slot.is_valid(&self.sessions, clock, now)
        })
    }

    /// Sets the version of the ring. A cached value is kept only if `stays` is true for the hash of its key and each home
    /// that has granted it.
    pub fn on_ring(&mut self, ring: u64, stays: impl Fn(u64, NodeTag) -> bool) {
        let before = std::mem::replace(&mut self.ring, ring);
        if before == ring {
            return;
        }
        if ring.wrapping_sub(before) > EPOCHS_SKIPPED_MAX {
            self.end_all();
        }
        let moved = self.slots.iter().filter(|(hash, slot)| {
            slot.grants.len() < self.need
                || !slot.grants.iter().all(|(home, _)| stays(**hash, *home))
        });
        for hash in BTreeSet::from_iter(moved.map(|(hash, _)| *hash)) {
            self.remove(hash);
        }
    }

    /// Makes the slot for a key, if there is room. It must exist before the homes are asked, so that a recall which overtakes
    /// their replies finds something to remove.
    pub fn reserve(
        &mut self,
        key: &[u8],
        key_hash: u64,
        wish: Wish,
        now: Uptime,
        bytes_max: usize,
    ) -> bool {
        self.remove(key_hash);
        if self.bytes + Slot::BYTES + key.len() > bytes_max {
            return false;
        }
        self.last_ticket += 1;
        let slot = Slot {
            // A slice would keep the input of its client in memory.
            key: Bytes::copy_from_slice(key),
            ticket: self.last_ticket,
            wish: Some(wish),
            is_early: wish == Wish::Live,
            asked_at: now,
            until: now + SESSION_AT_HOLDER,
            grants: SmallVec::new(),
            state: Granted::default(),
            hits: 0,
            reported_at: now,
        };
        self.bytes += slot.bytes();
        self.slots.insert(key_hash, Box::new(slot));
        true
    }

    /// What a read without a cached value asks for.
    pub fn wish(&mut self, key_hash: u64, now: Uptime) -> Option<Wish> {
        self.payoff.wish(key_hash, now)
    }

    /// The homes have answered a read with this state.
    pub fn on_found(&mut self, key_hash: u64, found: Option<Stamp>) {
        self.payoff.on_found(key_hash, found);
    }

    /// What is to be asked for a key that has a new slot. It is returned once.
    pub fn take_wish(&mut self, key: &[u8], key_hash: u64) -> Option<Wish> {
        self.slots
            .get_mut(&key_hash)
            .filter(|slot| slot.key == key)?
            .wish
            .take()
    }

    /// A read has fetched a value. It completes a cached value of the same state, unless that rests on this node's `own`
    /// store.
    pub fn on_value(
        &mut self,
        key_hash: u64,
        stamp: Stamp,
        value: &Bytes,
        own: NodeTag,
        bytes_max: usize,
    ) {
        // The length is compared because the record of a partial read has no value.
        if let Some(slot) = self.slots.get_mut(&key_hash)
            && slot.state.held.is_some_and(|held| {
                held.stamp == stamp && held.value_bytes == Some(value.len() as u64)
            })
            && slot.state.value.is_none()
            && !slot.is_from(own)
            && self.bytes + value.len() <= bytes_max
        {
            self.bytes += value.len();
            slot.state.value = Some(value.clone());
        }
    }

    /// The homes whose sessions are to be renewed because they were in use a moment ago. This node's `own` costs no message.
    pub fn keep_warm(&mut self, own: NodeTag, now: Uptime) -> Vec<NodeTag> {
        let mut warm = Vec::from_iter(self.sessions.iter_mut().filter(|(_, of)| of.is_warm(now)));
        warm.sort_by_key(|(home, of)| (**home != own, Reverse(of.warm_until)));
        let count =
            WARM_SESSIONS + usize::from(warm.first().is_some_and(|(home, _)| **home == own));
        warm.into_iter()
            .take(count)
            .filter_map(|(home, of)| of.take_turn(now).then_some(*home))
            .collect()
    }

    /// Whether [`Self::keep_warm`] has anything to do.
    #[must_use]
    pub fn is_warm(&self, now: Uptime) -> bool {
        self.sessions.values().any(|of| of.is_warm(now))
    }

    /// Begins a renewal, which also asks for the keys with these hashes.
    pub fn call(
        &mut self,
        home: NodeTag,
        hashes: impl IntoIterator<Item = u64>,
        now: Uptime,
    ) -> LeaseCall {
        let void_up_to = self.last_ticket;
        self.last_ticket += 1;
        let session = self.sessions.entry(home).or_insert_with(|| Session {
            void_up_to,
            ..Session::default()
        });
        session.renewed_at = now;
        let with_ticket = |hash| (hash, self.slots.get(&hash).map_or(0, |slot| slot.ticket));
        LeaseCall {
            home,
            renewal: Renewal {
                holder: self.writer,
                ring: self.ring,
                session: session.id,
                applied: session.applied,
            },
            ticket: self.last_ticket,
            sent: now,
            slots: hashes.into_iter().map(with_ticket).collect(),
        }
    }

    /// A call has ended. `None`: the home has refused it, or has not replied.
    pub fn on_reply(&mut self, call: &LeaseCall, reply: Option<Renewed>, bytes_max: usize) {
        let reply = reply.filter(|reply| self.renew(call, reply));
        let (session, grants) =
            reply.map_or_else(Default::default, |reply| (reply.session, reply.grants));
        let mut grants = grants.into_iter();
        for &(hash, ticket) in &call.slots {
            let granted = grants.next().flatten().map(|granted| Granted {
                is_long: granted.is_long && self.bytes < bytes_max / 2,
                ..granted
            });
            let Some(slot) = self
                .slots
                .get_mut(&hash)
                .filter(|slot| slot.ticket == ticket)
            else {
                continue;
            };
            self.bytes -= slot.bytes();
            let is_added =
                granted.is_some_and(|granted| slot.add((call.home, session), granted, self.need));
            self.bytes += slot.bytes();
            if !is_added || self.bytes > bytes_max {
                self.remove(hash);
            }
        }
    }

    /// Prolongs a session, and applies its recalls in the same step. Returns whether the reply is valid.
    fn renew(&mut self, call: &LeaseCall, reply: &Renewed) -> bool {
        let Some(session) = self
            .sessions
            .get_mut(&call.home)
            .filter(|of| call.ticket > of.void_up_to)
        else {
            return false;
        };
        let is_new = session.id.replace(reply.session) != Some(reply.session);
        if is_new {
            session.until = Uptime::ZERO;
            session.applied = 0;
        }
        // Counted from the reply, a late one would revive a session that the home has waited out.
        session.until = session.until.max(call.sent + SESSION_AT_HOLDER);
        if reply.grants.iter().any(Option::is_some) {
            session.warm_until = session.warm_until.max(call.sent + WARM_FOR);
        }
        let applied = session.applied;
        session.applied = reply
            .recalls
            .last()
            .map_or(0, |(number, _)| *number)
            .max(applied);
        for &(_, hash) in reply.recalls.iter().filter(|(number, _)| *number > applied) {
            // The grants in this reply are newer than its recalls.
            if self
                .slots
                .get(&hash)
                .is_some_and(|slot| !call.slots.contains(&(hash, slot.ticket)))
            {
                self.remove(hash);
            }
        }
        true
    }

    /// A home has recalled a key.
    pub fn on_recall(&mut self, key_hash: u64) {
        if self.slots.contains_key(&key_hash) {
            self.payoff.on_recall();
            self.remove(key_hash);
        }
    }

    /// Drops the cached value of a key, or its slot.
    pub fn remove(&mut self, key_hash: u64) {
        if let Some(slot) = self.slots.remove(&key_hash) {
            self.bytes -= slot.bytes();
        }
    }

    /// Ends the session with a home, and with it all its grants.
    pub fn end_session(&mut self, home: NodeTag) {
        self.sessions.remove(&home);
    }

    /// Drops everything. Returns the homes and their sessions.
    pub fn end_all(&mut self) -> Vec<(NodeTag, u64)> {
        self.slots = ByKeyHash::default();
        self.bytes = 0;
        let sessions = std::mem::take(&mut self.sessions).into_iter();
        sessions
            .filter_map(|(home, session)| Some((home, session.id?)))
            .collect()
    }

    /// Frees what has run out.
    pub fn sweep(&mut self, now: Uptime) {
        self.sessions
            .retain(|_, session| now < session.renewed_at + GRANT_AT_HOLDER);
        self.slots.retain(|_, slot| {
            // A session that has only lapsed can be renewed.
            let stays = now < slot.until && slot.has_sessions(&self.sessions, Uptime::ZERO);
            self.bytes -= if stays { 0 } else { slot.bytes() };
            stays
        });
        self.slots.shrink_to(2 * self.slots.len());
        debug_assert_eq!(
            self.bytes,
            self.slots.values().map(|slot| slot.bytes()).sum::<usize>(),
            "the copies count with their size"
        );
    }

    /// Whether the holder has no sessions and no cached values.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.slots.is_empty()
    }

    /// About how much memory the cached values take.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Session {
    fn is_warm(&self, now: Uptime) -> bool {
        now < self.warm_until.min(self.until)
    }

    /// Whether a renewal is due. If so, the next one is not due for a moment.
    fn take_turn(&mut self, now: Uptime) -> bool {
        let is_due =
            self.until < now + SESSION_AT_HOLDER / 2 && now >= self.renewed_at + RENEWAL_GAP;
        if is_due {
            self.renewed_at = now;
        }
        is_due
    }
}

impl Slot {
    /// The size of a slot, with its entry in the table and the headers of its allocations.
    const BYTES: usize = size_of::<Self>() + 64;

    fn bytes(&self) -> usize {
        let value = self.state.value.as_ref().map_or(0, Bytes::len);
        Self::BYTES + self.key.len() + value
    }

    /// Adds a grant, unless it is for another state than those before: a state that too few homes hold may never be decided.
    fn add(&mut self, grant: (NodeTag, u64), granted: Granted, need: usize) -> bool {
        if self.is_from(grant.0) || (!self.grants.is_empty() && self.state.held != granted.held) {
            return false;
        }
        self.state = Granted {
            held: granted.held,
            is_long: granted.is_long && (self.grants.is_empty() || self.state.is_long),
            value: granted.value.or_else(|| self.state.value.take()),
        };
        self.grants.push(grant);
        if self.grants.len() == need {
            self.until = self.asked_at
                + GRANT_AT_HOLDER
                    * if self.state.is_long {
                        LONG_GRANT_FACTOR
                    } else {
                        1
                    };
        }
        true
    }

    fn is_valid(&self, sessions: &BTreeMap<NodeTag, Session>, clock: Millis, now: Uptime) -> bool {
        !self.time_to_live(clock).is_zero() && self.has_sessions(sessions, now)
    }

    fn has_sessions(&self, sessions: &BTreeMap<NodeTag, Session>, now: Uptime) -> bool {
        self.grants.iter().all(|(home, id)| {
            sessions
                .get(home)
                .is_some_and(|of| of.id == Some(*id) && now < of.until)
        })
    }

    fn is_from(&self, home: NodeTag) -> bool {
        self.grants.iter().any(|(of, _)| *of == home)
    }

    /// For how long the expiry of its value allows hits.
    fn time_to_live(&self, clock: Millis) -> Duration {
        let left = |at: Millis| {
            Duration::from_millis(at.0.saturating_sub(clock.0)).saturating_sub(EXPIRY_MARGIN)
        };
        self.state
            .held
            .and_then(|held| held.expires_at)
            .map_or(Duration::MAX, left)
    }
}

/// A partition that moves away and back takes more.
const EPOCHS_SKIPPED_MAX: u64 = 3;
