//! A holder's side of read leases: its cached values, and the calls that get them and keep them valid.

use std::collections::BTreeSet;

use super::copy::{CopySlot, memory_of};
use super::payoff::{KeyUse, Payoff};
use super::sessions::{HeldSessions, HomeList, HomeSession};
use super::{HITS_REPORTED, REPORT_EVERY, SESSION_AT_HOLDER, Uptime, oldest_quarter};
use quorate_core::model::{Body, ByKeyHash, Millis, NodeTag, Stamp, Summary};
use quorate_core::wire::{LeaseWanted, Renewal, Renewed};

/// The values that one node caches under read leases, and its sessions with their homes.
#[derive(Debug)]
pub struct Holder {
    payoff: Payoff,
    writer: NodeTag,
    need: usize,
    ring: u64,
    /// Numbers slots and calls in the order of their creation.
    last_ticket: u64,
    sessions: HeldSessions,
    slots: ByKeyHash<Box<CopySlot>>,
    bytes: usize,
    /// The next sweep would find no slot that is of no use.
    is_tidy: bool,
    lacks_room: bool,
}

/// A request to a home that is on its way.
#[derive(Debug, Clone)]
pub struct LeaseCall {
    /// The home.
    pub home: NodeTag,
    /// The renewal that is sent to the home.
    pub renewal: Renewal,
    /// The calls of a holder have rising tickets.
    pub ticket: u64,
    sent: Uptime,
    /// The hashes of the requested keys, and the tickets of their slots.
    slots: Vec<(u64, u64)>,
}

/// What a holder has of a key.
#[derive(Debug, PartialEq, Eq)]
pub enum Lookup {
    /// A valid cached value.
    Hit(LeaseHit),
    /// A cached value whose sessions have lapsed. These homes should be called now.
    Lapsed(HomeList),
    /// Grants are on their way.
    Requested,
    /// There is no valid cached value, and no grant is on its way.
    Missing,
}

/// A read that a cached value answers.
#[derive(Debug, PartialEq, Eq)]
pub struct LeaseHit {
    /// The state of the key.
    pub held: Option<Summary>,
    /// The value, unless the holder has only the state.
    pub value: Option<Body>,
    /// The homes should learn that the key is in use, so that they do not evict it.
    pub is_to_report: bool,
    /// The homes whose sessions should be renewed now.
    pub to_renew: HomeList,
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
            sessions: HeldSessions::default(),
            slots: ByKeyHash::default(),
            bytes: 0,
            is_tidy: true,
            lacks_room: false,
        }
    }

    /// Looks for a cached value. `now` must be read after the request has arrived. `clock` is the time by which values
    /// expire.
    pub fn look_up(&mut self, key: &[u8], key_hash: u64, clock: Millis, now: Uptime) -> Lookup {
        let is_of_use = |slot: &&mut Box<CopySlot>| slot.key == key && slot.lasts(self.need, now);
        let Some(slot) = self.slots.get_mut(&key_hash).filter(is_of_use) else {
            return Lookup::Missing;
        };
        if !slot.is_complete(self.need) {
            return Lookup::Requested;
        }
        let Some(until) = valid_until(slot, &self.sessions).filter(|_| !slot.is_expiring(clock))
        else {
            return Lookup::Missing;
        };
        if until <= now {
            return Lookup::Lapsed(self.sessions.wake(slot.homes(), now));
        }
        self.payoff.on_hit(key, key_hash, &mut slot.earnings);
        let is_to_report =
            slot.earnings.hits <= HITS_REPORTED.into() || now >= slot.used_at + REPORT_EVERY;
        if is_to_report {
            slot.used_at = now;
        }
        Lookup::Hit(LeaseHit {
            held: slot.held,
            value: slot.value().map(|(_, value)| value.clone()),
            is_to_report,
            to_renew: self.sessions.on_hit(slot.homes(), now),
        })
    }

    /// Whether the holder has a cached value for a key that is valid or has only lapsed, or one is on its way. This does not
    /// count as a read.
    #[must_use]
    pub fn has(&self, key: &[u8], key_hash: u64, clock: Millis, now: Uptime) -> bool {
        self.slots.get(&key_hash).is_some_and(|slot| {
            slot.key == key
                && slot.lasts(self.need, now)
                && !slot.is_expiring(clock)
                && valid_until(slot, &self.sessions).is_some()
        })
    }

    /// If a cached value lacks only replies that are on their way: since when they are, and the length of the value if that is here.
    #[must_use]
    pub fn awaited(&self, key_hash: u64, now: Uptime) -> Option<(Uptime, Option<usize>)> {
        let slot = self.slots.get(&key_hash).filter(|slot| !slot.is_writing)?;
        let bytes = slot.value().map(|(_, value)| memory_of(value));
        if !slot.is_complete(self.need) {
            let is_missing = !slot.grants.is_empty() && slot.held.is_none();
            return Some((slot.used_at, bytes.or_else(|| is_missing.then_some(0))));
        }
        let mut since = None;
        for grant in &slot.grants {
            let session = self.sessions.of(*grant)?;
            if session.until <= now {
                since = since.max(Some(session.unanswered_since?));
            }
        }
        Some((since?, bytes.or(Some(0))))
    }

    /// Whether a read of a part of a value should fetch all of it, for its cached value. That is true once.
    pub fn is_to_fetch(&mut self, key_hash: u64, own: NodeTag, bytes_max: usize) -> bool {
        self.slots.get_mut(&key_hash).is_some_and(|slot| {
            let bytes = slot.held.and_then(|held| held.value_bytes?.try_into().ok());
            bytes.is_some_and(|bytes| Self::may_keep(bytes, bytes_max))
                && !slot.is_from(own)
                && slot.is_to_fetch()
        })
    }

    /// Whether a value of this length is kept, if there is room.
    #[must_use]
    pub const fn may_keep(bytes: usize, bytes_max: usize) -> bool {
        bytes <= bytes_max / VALUE_SHARE
    }

    /// Whether a key has a slot for which this home was asked.
    #[must_use]
    pub fn has_asked(&self, home: NodeTag, key_hash: u64) -> bool {
        let slot = self.slots.get(&key_hash);
        slot.is_some_and(|slot| slot.asked.contains(&home))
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
            slot.grants.len() < self.need || !slot.homes().all(|home| stays(**hash, home))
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
        wanted_lease: LeaseWanted,
        now: Uptime,
        bytes_max: usize,
    ) -> bool {
        self.remove(key_hash);
        if !self.has_room(CopySlot::BYTES + key.len(), bytes_max) {
            return false;
        }
        self.last_ticket += 1;
        let slot = CopySlot::new(key, self.last_ticket, wanted_lease, now);
        self.bytes += slot.bytes();
        self.slots.insert(key_hash, Box::new(slot));
        self.is_tidy = false;
        true
    }

    /// Notes a request, and makes a slot if a lease is likely to pay. Returns whether it did.
    pub fn consider(
        &mut self,
        key: &[u8],
        key_hash: u64,
        usage: KeyUse,
        now: Uptime,
        bytes_max: usize,
    ) -> bool {
        let Some(earnings) = self.payoff.wanted_lease(key, key_hash, usage) else {
            return false;
        };
        let is_made = self.reserve(key, key_hash, usage.wanted_lease(), now, bytes_max);
        if let Some(slot) = self.slots.get_mut(&key_hash) {
            slot.earnings = earnings;
        }
        is_made
    }

    /// Takes what is to be asked for a key that has a new slot. `homes` chooses whom to ask; without any, the slot is dropped.
    pub fn take_wanted(
        &mut self,
        key: &[u8],
        key_hash: u64,
        homes: impl FnOnce() -> Option<HomeList>,
    ) -> Option<(LeaseWanted, HomeList)> {
        let slot = self
            .slots
            .get_mut(&key_hash)
            .filter(|slot| slot.key == key)?;
        let wanted_lease = slot.wanted_lease.take()?;
        let Some(homes) = homes() else {
            self.remove(key_hash);
            return None;
        };
        slot.asked.clone_from(&homes);
        Some((wanted_lease, homes))
    }

    /// The homes have answered a read with this state. Returns whether a slot lacks its value, and does not rest on this node's `own`
    /// store.
    pub fn on_found(&mut self, key_hash: u64, found: Option<Stamp>, own: NodeTag) -> bool {
        self.payoff.on_found(key_hash, found);
        let both = self.slots.get(&key_hash).zip(found);
        both.is_some_and(|(slot, stamp)| slot.takes(stamp) && !slot.asked.contains(&own))
    }

    /// Completes a slot with the value of this state, if it lacks that and there is room. Returns whether it did.
    pub fn on_value(&mut self, key_hash: u64, stamp: Stamp, value: Body, bytes_max: usize) -> bool {
        let bytes = memory_of(&value);
        let fits = Self::may_keep(bytes, bytes_max) && self.has_room(bytes, bytes_max);
        let slot = self.slots.get_mut(&key_hash);
        let Some(slot) = slot.filter(|slot| fits && slot.takes(stamp)) else {
            return false;
        };
        self.bytes += bytes;
        slot.set_value(stamp, value);
        true
    }

    /// This node's write of this state is acknowledged, and no node serves an older one any more.
    pub fn on_written(&mut self, key_hash: u64, stamp: Stamp) {
        if let Some(slot) = self.slots.get_mut(&key_hash)
            && slot.value().is_some_and(|(valued, _)| valued == stamp)
        {
            slot.is_writing = false;
        }
    }

    /// The homes whose sessions are to be renewed because they were in use a moment ago.
    pub fn keep_warm(&mut self, now: Uptime) -> HomeList {
        self.sessions.keep_warm(now)
    }

    /// When [`Self::keep_warm`] has something to do next.
    #[must_use]
    pub fn next_renewal(&self, now: Uptime) -> Option<Uptime> {
        self.sessions.next_renewal(now)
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
        let session = self
            .sessions
            .all
            .entry(home)
            .or_insert_with(|| HomeSession {
                void_up_to,
                used_at: now,
                ..HomeSession::default()
            });
        session.renewed_at = now;
        session.unanswered_since.get_or_insert(now);
        let with_ticket = |hash| {
            (
                hash,
                self.slots.get(&hash).map_or_default(|slot| slot.ticket),
            )
        };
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
        let reply = self.renew(call, reply);
        let (session, grants) = reply.map_or_default(|reply| (reply.session, reply.grants));
        let mut grants = grants.into_iter();
        for &(hash, ticket) in &call.slots {
            let granted = grants.next().flatten();
            let Some(slot) = self
                .slots
                .get_mut(&hash)
                .filter(|slot| slot.ticket == ticket)
            else {
                continue;
            };
            self.bytes -= slot.bytes();
            let is_added = granted.is_some_and(|granted| slot.add((call.home, session), granted));
            self.bytes += slot.bytes();
            if !is_added || !self.has_room(0, bytes_max) {
                self.lose(hash);
            }
        }
    }

    /// Prolongs a session, and applies its recalls in the same step. Returns the reply if it is valid.
    fn renew(&mut self, call: &LeaseCall, reply: Option<Renewed>) -> Option<Renewed> {
        let session = self.sessions.all.get_mut(&call.home);
        let session = session.filter(|session| call.ticket > session.void_up_to)?;
        session.unanswered_since = None;
        let Some(reply) = reply else {
            if session.until <= call.sent {
                // Its keys are to be leased from other homes.
                self.end_session(call.home);
            }
            return None;
        };
        if session.id.replace(reply.session) != Some(reply.session) {
            session.until = Uptime::ZERO;
            session.applied = 0;
            self.is_tidy = false;
        }
        // Counted from the reply, a late one would revive a session that the home has waited out.
        session.until = session.until.max(call.sent + SESSION_AT_HOLDER);
        let applied = session.applied;
        let last = reply.recalls.last().map_or_default(|(number, _)| *number);
        session.applied = last.max(applied);
        for &(_, hash) in reply.recalls.iter().filter(|(number, _)| *number > applied) {
            // The grants in this reply are newer than its recalls.
            let slot = self.slots.get(&hash);
            if slot.is_some_and(|slot| !call.slots.contains(&(hash, slot.ticket))) {
                self.on_recall(call.home, hash);
            }
        }
        Some(reply)
    }

    /// A home has recalled a key.
    pub fn on_recall(&mut self, home: NodeTag, key_hash: u64) {
        if self.has_asked(home, key_hash) {
            self.lose(key_hash);
        }
    }

    fn lose(&mut self, key_hash: u64) {
        if let Some(slot) = self.slots.get(&key_hash) {
            self.payoff.on_loss(key_hash, slot.earnings);
            self.remove(key_hash);
        }
    }

    /// Drops the cached value of a key, or its slot. Returns the homes that were asked for it.
    pub fn remove(&mut self, key_hash: u64) -> HomeList {
        self.slots
            .remove(&key_hash)
            .map_or_else(HomeList::new, |slot| {
                self.bytes -= slot.bytes();
                slot.asked
            })
    }

    /// Ends the session with a home, and with it all its grants.
    pub fn end_session(&mut self, home: NodeTag) {
        self.is_tidy &= self.sessions.all.remove(&home).is_none();
    }

    /// Drops everything. Returns the homes and their sessions.
    pub fn end_all(&mut self) -> Vec<(NodeTag, u64)> {
        self.slots = ByKeyHash::default();
        self.bytes = 0;
        let sessions = std::mem::take(&mut self.sessions).all.into_iter();
        sessions
            .filter_map(|(home, session)| Some((home, session.id?)))
            .collect()
    }

    /// Whether something has found no room since the last call.
    pub fn take_lack_of_room(&mut self) -> bool {
        std::mem::take(&mut self.lacks_room)
    }

    /// Frees what is of no use any more. If memory is short, also about a quarter of the rest: what was read longest ago.
    pub fn sweep(&mut self, now: Uptime, is_short: bool) {
        let has_ended = self.sessions.sweep(now);
        if self.is_tidy && !has_ended && !is_short {
            return;
        }
        let times = self.slots.values().map(|slot| slot.used_at);
        let evicted = oldest_quarter(times).filter(|_| is_short);
        self.is_tidy = true;
        self.slots.retain(|_, slot| {
            let stays = slot.lasts(self.need, now)
                && valid_until(slot, &self.sessions).is_some()
                && Some(slot.used_at) > evicted;
            self.bytes -= if stays { 0 } else { slot.bytes() };
            self.is_tidy &= !stays || slot.lasts(self.need, Uptime::MAX - SESSION_AT_HOLDER);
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
        self.sessions.all.is_empty() && self.slots.is_empty()
    }

    /// About how much memory the cached values take.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    const fn has_room(&mut self, bytes: usize, bytes_max: usize) -> bool {
        let has_room = self.bytes + bytes <= bytes_max;
        self.lacks_room |= !has_room;
        has_room
    }
}

/// Until when the sessions of a slot's grants count, unless they are renewed. `None`: one has ended.
fn valid_until(slot: &CopySlot, sessions: &HeldSessions) -> Option<Uptime> {
    let mut grants = slot.grants.iter();
    grants.try_fold(Uptime::MAX, |until, grant| {
        Some(until.min(sessions.of(*grant)?.until))
    })
}

/// A partition that moves away and back takes more.
const EPOCHS_SKIPPED_MAX: u64 = 3;
/// One value may take this part of the memory for cached values.
const VALUE_SHARE: usize = 4;
