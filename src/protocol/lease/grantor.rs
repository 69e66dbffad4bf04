//! A home's side of read leases: who may serve which key, and which recalls are open.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use smallvec::SmallVec;

use super::delays::HolderDelays;
use super::{ALL_KEYS, SESSION_AT_HOME, SLEEP_MAX, Uptime, oldest_quarter};
use quorate_core::model::{ByKeyHash, Millis, NodeTag};
use quorate_core::wire::{CachedMark, Renewal, Renewed};

/// The grants of one home. It forgets none that may be in use: when it is full, it grants nothing until a sweep has made room.
#[derive(Debug, Default)]
pub struct Grantor {
    sessions: BTreeMap<u64, Session>,
    /// The session of each process, by its writer ID.
    of_holders: BTreeMap<NodeTag, u64>,
    last_session: u64,
    last_recall: u64,
    keys: ByKeyHash<GrantedKey>,
    /// The grants and unacknowledged recalls; too many until the next sweep if sessions have ended.
    entries: usize,
    /// Sessions with something to push.
    unpushed: BTreeSet<u64>,
    /// No recall is open from then on.
    open_until: Uptime,
    /// No granted value expires before this.
    first_expiry: Option<Millis>,
    /// Some grants may belong to sessions that have ended.
    has_orphans: bool,
    lacks_room: bool,
}

/// A key that a holder asks for.
#[derive(Debug, Clone, Copy)]
pub struct GrantRequest {
    /// The holder's session.
    pub session: u64,
    /// The ticket of its call, or [`u64::MAX`] if that has none.
    pub ticket: u64,
    /// The hash of the key.
    pub key_hash: u64,
    /// When the value expires.
    pub expires_at: Option<Millis>,
    /// The holder waits for the open recalls itself, because it is writing the key.
    pub is_writer: bool,
}

#[derive(Debug, Default)]
struct Session {
    node: NodeTag,
    holder: NodeTag,
    ring: u64,
    until: Uptime,
    /// The session is not renewed any more, and ends when the holder has acknowledged that.
    is_revoked: bool,
    /// The unacknowledged recalls by their numbers: the hash of the key, and since when requests wait for it, if they do.
    recalls: BTreeMap<u64, (u64, Option<Uptime>)>,
    last_recall: u64,
    last_pushed: u64,
    delays: HolderDelays,
}

#[derive(Debug, Default)]
struct GrantedKey {
    grants: SmallVec<Grant, 1>,
    /// See [`CachedMark::number`].
    last_recall: u64,
    expires_at: Option<Millis>,
}

#[derive(Debug)]
struct Grant {
    session: u64,
    /// See [`GrantRequest::ticket`].
    ticket: u64,
    granted_at: Uptime,
    /// The number of its recall, and until when that is open.
    recall: Option<(u64, Uptime)>,
}

impl Grant {
    /// Until when its recall is open, if it is.
    fn open_until(&self, now: Uptime) -> Option<Uptime> {
        let (_, until) = self.recall?;
        (now < until).then_some(until)
    }
}

/// Recalls to be sent to a holder, once. If they are lost, the next renewal carries them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecallPush {
    /// The node of the holder.
    pub node: NodeTag,
    /// The writer ID of its process.
    pub holder: NodeTag,
    /// The hashes of the keys. `None`: the whole session.
    pub hashes: Option<Vec<u64>>,
    session: u64,
    numbers: RangeInclusive<u64>,
}

impl Grantor {
    /// `seed` must differ between the starts of a node, so that no session is taken for one of an earlier process.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            last_session: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            last_recall: seed,
            ..Self::default()
        }
    }

    /// Begins or prolongs a session, if the holder has this home's `ring` or the next. The reply has no grants yet.
    pub fn renew(
        &mut self,
        node: NodeTag,
        renewal: Renewal,
        ring: u64,
        now: Uptime,
    ) -> Option<Renewed> {
        if renewal.ring.wrapping_sub(ring) > 1 {
            return None;
        }
        let id = self.session_of(node, renewal, now)?;
        if renewal.session == Some(id) {
            self.acknowledge(id, 0..=renewal.applied, now);
        }
        let session = self.sessions.get_mut(&id)?;
        if session.is_revoked || session.delays.is_barred(now) {
            return None;
        }
        session.until = session.until.max(now + SESSION_AT_HOME);
        let recalls = session
            .recalls
            .iter()
            .map(|(number, (hash, _))| (*number, *hash));
        Some(Renewed {
            session: id,
            recalls: recalls.collect(),
            grants: Vec::new(),
        })
    }

    fn session_of(
        &mut self,
        node: NodeTag,
        Renewal { holder, ring, .. }: Renewal,
        now: Uptime,
    ) -> Option<u64> {
        if let Some(&id) = self.of_holders.get(&holder) {
            let session = self.sessions.get_mut(&id)?;
            if !session.is_revoked || now < session.until {
                // A holder drops the cached values of keys that move before it names another ring.
                session.ring = ring;
                return Some(id);
            }
            self.end(holder, id);
        }
        if self.sessions.len() >= SESSIONS_MAX {
            let (id, oldest) = self
                .sessions
                .iter()
                .min_by_key(|(_, session)| session.until)?;
            (oldest.until <= now).then_some(())?;
            self.end(oldest.holder, *id);
        }
        assert!(
            self.sessions.len() < SESSIONS_MAX,
            "the oldest session has made room"
        );
        self.last_session = self.last_session.wrapping_add(1);
        self.of_holders.insert(holder, self.last_session);
        self.sessions.insert(
            self.last_session,
            Session {
                node,
                holder,
                ring,
                ..Session::default()
            },
        );
        Some(self.last_session)
    }

    /// Grants a key, if that is possible. It must not change between reading its state and this call.
    pub fn grant(&mut self, request: GrantRequest, now: Uptime, bytes_max: usize) -> bool {
        let GrantRequest { session, .. } = request;
        let is_valid = self
            .sessions
            .get(&session)
            .is_some_and(|session| !session.is_revoked);
        let is_in_the_way = |grant: &Grant| {
            let is_others = grant.session != session;
            grant.open_until(now).is_some()
                && !(is_others && request.is_writer)
                && self.sessions.contains_key(&grant.session)
        };
        let known = self.keys.get(&request.key_hash);
        if !is_valid || known.is_some_and(|key| key.grants.iter().any(is_in_the_way)) {
            return false;
        }
        if self.bytes() + ENTRY_BYTES > bytes_max {
            self.lacks_room = true;
            return false;
        }
        let key = self.keys.entry(request.key_hash).or_default();
        let mut ticket = request.ticket;
        self.entries -= key.grants.len();
        key.grants.retain(|grant| {
            if grant.session == session {
                // This call may be the earlier one.
                ticket = ticket.max(grant.ticket);
            }
            grant.session != session && grant.recall.is_none_or(|(_, until)| now < until)
        });
        key.grants.push(Grant {
            session,
            ticket,
            granted_at: now,
            recall: None,
        });
        debug_assert!(
            key.grants
                .iter()
                .filter(|grant| grant.session == session)
                .count()
                == 1,
            "a session has one grant of a key"
        );
        self.entries += key.grants.len();
        key.expires_at = earlier(key.expires_at, request.expires_at);
        self.first_expiry = earlier(self.first_expiry, request.expires_at);
        true
    }

    /// The holder of a session does not use its grant of a key any more, if a call before this `ticket` has asked for that.
    pub fn release(&mut self, id: u64, ticket: u64, key_hash: u64, now: Uptime) {
        let is_released = |grant: &Grant| grant.session == id && grant.ticket < ticket;
        let Some((number, _)) = self
            .take_grant(key_hash, is_released)
            .and_then(|grant| grant.recall)
        else {
            return;
        };
        if let Some(session) = self.sessions.get_mut(&id) {
            self.entries -= usize::from(session.recalls.remove(&number).is_some());
            if session.recalls.is_empty() && !session.is_revoked {
                self.unpushed.remove(&id);
            }
        }
        self.calm_down(now);
    }

    fn take_grant(&mut self, key_hash: u64, is_it: impl Fn(&Grant) -> bool) -> Option<Grant> {
        let key = self.keys.get_mut(&key_hash)?;
        let grant = key.grants.remove(key.grants.iter().position(is_it)?);
        self.entries -= 1;
        if key.grants.is_empty() {
            self.keys.remove(&key_hash);
        }
        Some(grant)
    }

    /// The open recalls of a key.
    #[must_use]
    pub fn mark(&self, hash: u64, now: Uptime) -> Option<CachedMark> {
        let key = self.keys.get(&hash)?;
        let mut open = key
            .grants
            .iter()
            .filter(|grant| grant.open_until(now).is_some())
            .filter_map(|grant| self.sessions.get(&grant.session));
        let first = open.next()?;
        Some(CachedMark {
            hash,
            number: key.last_recall,
            holder: open.next().is_none().then_some(first.holder),
        })
    }

    /// How many holders get no session because they were slow.
    #[must_use]
    pub fn barred(&self, now: Uptime) -> usize {
        self.sessions
            .values()
            .filter(|session| session.delays.is_barred(now))
            .count()
    }

    /// Whether a change of this key may have to be recalled.
    #[must_use]
    pub fn is_granted(&self, key_hash: u64) -> bool {
        self.keys.contains_key(&key_hash)
    }

    /// A key has changed, or was evicted. Returns how many grants are recalled.
    pub fn recall(&mut self, key_hash: u64, now: Uptime) -> u64 {
        let Some(key) = self.keys.get_mut(&key_hash) else {
            return 0;
        };
        key.expires_at = None;
        let mut count = 0;
        for grant in key.grants.iter_mut().filter(|grant| grant.recall.is_none()) {
            let Some(session) = self.sessions.get_mut(&grant.session) else {
                continue;
            };
            session.last_recall += 1;
            grant.recall = Some((session.last_recall, session.until));
            let is_open = now < session.until;
            session.is_revoked |= session.recalls.len() >= RECALLS_MAX;
            if !session.is_revoked {
                session
                    .recalls
                    .insert(session.last_recall, (key_hash, is_open.then_some(now)));
                self.entries += 1;
            }
            if is_open {
                self.unpushed.insert(grant.session);
                self.open_until = self.open_until.max(session.until);
            }
            self.last_recall = self.last_recall.wrapping_add(1);
            key.last_recall = self.last_recall;
            count += 1;
        }
        debug_assert!(
            self.open_until(key_hash, now) <= Some(self.open_until),
            "writers wait for every recall"
        );
        count
    }

    /// Recalls a key whose value has expired at this time of the hybrid clock.
    pub fn recall_if_expired(&mut self, key_hash: u64, clock: Millis, now: Uptime) -> u64 {
        let expires_at = self.keys.get(&key_hash).and_then(|key| key.expires_at);
        match expires_at {
            Some(at) if at <= clock => self.recall(key_hash, now),
            _ => 0,
        }
    }

    /// Recalls all sessions. See [`ALL_KEYS`].
    pub fn revoke_all(&mut self, now: Uptime) {
        for (id, session) in &mut self.sessions {
            if !std::mem::replace(&mut session.is_revoked, true) && now < session.until {
                self.unpushed.insert(*id);
                self.open_until = self.open_until.max(session.until);
            }
        }
    }

    /// Until when a recall of this key is open at most. `None`: none is.
    #[must_use]
    pub fn open_until(&self, key_hash: u64, now: Uptime) -> Option<Uptime> {
        let grants = self
            .keys
            .get(&key_hash)
            .into_iter()
            .flat_map(|key| &key.grants);
        let until_of = |grant: &Grant| {
            let until = grant.open_until(now)?;
            self.sessions.contains_key(&grant.session).then_some(until)
        };
        let mut until = grants.filter_map(until_of).max();
        if key_hash == ALL_KEYS {
            let revoked = self.sessions.values().filter(|session| session.is_revoked);
            until = until.max(revoked.map(|session| session.until).max());
        }
        until.filter(|until| now < *until)
    }

    /// Whether no recall is open or due. Only `true` is certain.
    #[must_use]
    pub fn is_calm(&self, clock: Millis, now: Uptime) -> bool {
        self.open_until <= now && self.first_expiry.is_none_or(|at| clock < at)
    }

    /// Whether a session of another ring than this one may be in use.
    #[must_use]
    pub fn has_sessions_before(&self, ring: u64, now: Uptime) -> bool {
        self.sessions
            .values()
            .any(|session| session.ring != ring && now < session.until)
    }

    /// Whether there are recalls to be sent.
    #[must_use]
    pub fn has_pushes(&self) -> bool {
        !self.unpushed.is_empty()
    }

    /// Takes the recalls to be sent to one holder: this one, or any.
    pub fn take_push(&mut self, holder: Option<NodeTag>) -> Option<RecallPush> {
        let id = match holder {
            Some(holder) => self.unpushed.take(self.of_holders.get(&holder)?)?,
            None => self.unpushed.pop_first()?,
        };
        let session = self.sessions.get_mut(&id)?;
        let first = std::mem::replace(&mut session.last_pushed, session.last_recall) + 1;
        let hashes = session.recalls.range(first..).map(|(_, (hash, _))| *hash);
        Some(RecallPush {
            node: session.node,
            holder: session.holder,
            hashes: (!session.is_revoked).then(|| hashes.collect()),
            session: id,
            numbers: first..=session.last_recall,
        })
    }

    /// The holder has applied these recalls.
    pub fn on_acknowledged(&mut self, push: &RecallPush, now: Uptime) {
        match push.hashes {
            Some(_) => self.acknowledge(push.session, push.numbers.clone(), now),
            None => self.end(push.holder, push.session),
        }
    }

    fn acknowledge(&mut self, id: u64, numbers: RangeInclusive<u64>, now: Uptime) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        let closed = Vec::from_iter(session.recalls.extract_if(numbers, |_, _| true));
        if let Some(opened) = closed.iter().find_map(|(_, (_, opened))| *opened) {
            session.delays.on_wait(opened, now);
            session.delays.on_round_trip(now.saturating_sub(opened));
        }
        for (number, (hash, _)) in closed {
            self.entries -= 1;
            self.take_grant(hash, |grant| {
                grant.session == id && grant.recall.is_some_and(|(recalled, _)| recalled == number)
            });
        }
        self.calm_down(now);
    }

    fn calm_down(&mut self, now: Uptime) {
        let is_quiet = |session: &Session| {
            session.until <= now || (session.recalls.is_empty() && !session.is_revoked)
        };
        if now < self.open_until && self.sessions.values().all(is_quiet) {
            self.open_until = now;
        }
    }

    /// A holder uses no grant of this session any more.
    pub fn end(&mut self, holder: NodeTag, session: u64) {
        if self.of_holders.get(&holder) == Some(&session) {
            self.of_holders.remove(&holder);
            self.sessions.remove(&session);
            self.unpushed.remove(&session);
            self.has_orphans = true;
        }
    }

    /// Whether a grant has found no room since the last call.
    pub fn take_lack_of_room(&mut self) -> bool {
        std::mem::take(&mut self.lacks_room)
    }

    /// Frees what is of no use any more, and recalls what has expired at `clock`. If memory is short, the oldest quarter of the
    /// grants goes too: it is recalled, or its sessions are forgotten if they have lapsed since.
    pub fn sweep(&mut self, clock: Millis, now: Uptime, is_short: bool) {
        assert_eq!(
            self.of_holders.len(),
            self.sessions.len(),
            "each holder has one session"
        );
        debug_assert!(
            now < self.open_until
                || self
                    .keys
                    .keys()
                    .all(|hash| self.open_until(*hash, now).is_none()),
            "a grantor with an open recall is not calm"
        );
        let grants = self.keys.values().flat_map(|key| &key.grants);
        let oldest =
            is_short.then(|| oldest_quarter(grants.map(|grant| grant.granted_at)).unwrap_or(now));
        let sessions = self.sessions.len();
        self.sessions.retain(|_, session| {
            let is_old = oldest.is_some_and(|oldest| session.until <= oldest + SESSION_AT_HOME);
            let is_over = session.is_revoked || is_old || now >= session.until + SLEEP_MAX;
            now < session.until || !is_over || session.delays.is_barred(now)
        });
        self.has_orphans |= self.sessions.len() < sessions;
        if self.has_orphans || is_short || self.first_expiry.is_some_and(|at| at <= clock) {
            self.recall_old(clock, oldest, now);
            self.drop_unused(now);
        }
    }

    /// Recalls the keys that have expired, or have a grant that is no younger than `oldest`.
    fn recall_old(&mut self, clock: Millis, oldest: Option<Uptime>, now: Uptime) {
        let is_old = |key: &GrantedKey| {
            let mut times = key.grants.iter().map(|grant| grant.granted_at);
            key.expires_at.is_some_and(|at| at <= clock) || times.any(|at| Some(at) <= oldest)
        };
        let old = self.keys.iter().filter(|(_, key)| is_old(key));
        for hash in BTreeSet::from_iter(old.map(|(hash, _)| *hash).take(RECALLS_MAX / 2)) {
            self.recall(hash, now);
        }
    }

    fn drop_unused(&mut self, now: Uptime) {
        let counted = self.entries;
        self.has_orphans = false;
        self.of_holders
            .retain(|_, id| self.sessions.contains_key(id));
        self.unpushed.retain(|id| self.sessions.contains_key(id));
        self.entries = self
            .sessions
            .values()
            .map(|session| session.recalls.len())
            .sum();
        self.first_expiry = None;
        self.keys.retain(|_, key| {
            key.grants.retain(|grant| {
                grant.recall.is_none_or(|(_, until)| now < until)
                    && self.sessions.contains_key(&grant.session)
            });
            self.entries += key.grants.len();
            self.first_expiry = earlier(self.first_expiry, key.expires_at);
            !key.grants.is_empty()
        });
        assert!(
            self.entries <= counted,
            "the memory of every grant and recall is counted"
        );
        self.keys.shrink_to(2 * self.keys.len());
    }

    /// Whether the grantor has no sessions and no grants.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.keys.is_empty()
    }

    /// About how much memory the grantor takes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.entries * ENTRY_BYTES
    }
}

fn earlier(one: Option<Millis>, other: Option<Millis>) -> Option<Millis> {
    one.into_iter().chain(other).min()
}

const ENTRY_BYTES: usize = size_of::<(u64, GrantedKey)>();
const SESSIONS_MAX: usize = 4_096;

/// A session with more unacknowledged recalls is revoked.
pub(super) const RECALLS_MAX: usize = 16_384;
