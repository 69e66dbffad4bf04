//! A watcher's side: its watches, and its sessions with their homes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::entry::{HomeProgress, HomeWatch, Reports, WatchEnd, WatchRing};
use super::{KEY_BYTES_AT_ONCE, KEYS_AT_ONCE};
use crate::lease::Uptime;
use quorate_core::model::{Millis, NodeTag, Version};
use quorate_core::wire::{WantedWatch, WatchEdits, WatchId, WatchNotice, WatchedState};

/// The watches of one node. A *follower* `F` wants to know when one ends. One that is *patient* asks before it relies on its
/// watch, so it can outlast a delay that a cache cannot.
#[derive(Debug)]
pub struct WatchTable<F> {
    entries: BTreeMap<WatchId, Box<Entry<F>>>,
    links: BTreeMap<NodeTag, Link>,
    expiries: BTreeSet<(Millis, WatchId)>,
    /// The watches of caches whose keys are locked, and since when.
    locked: BTreeSet<(Uptime, WatchId)>,
    /// The homes that have been silent and may still hold notices from that time, and whether the open poll is from afterwards.
    behind: BTreeMap<NodeTag, bool>,
    ended: Vec<(Bytes, Vec<F>, WatchEnd)>,
    last_ticket: u64,
    bytes: usize,
    /// When to ask the homes that have refused, and to look for followers that have left.
    review_at: Option<Uptime>,
    /// The watches of caches, and their followers.
    counts: (usize, usize),
}

#[derive(Debug)]
struct Entry<F> {
    key: Bytes,
    waits_since: Option<u64>,
    reports: Reports,
    followers: Vec<F>,
}

#[derive(Debug, Default)]
struct Link {
    round: u64,
    session: Option<u64>,
    has_caches: bool,
    /// By ticket.
    unasked: BTreeMap<u64, WatchId>,
    dropped: Vec<(WatchId, u64)>,
    calls: usize,
}

/// A request to a home that is on its way.
#[derive(Debug)]
pub struct WatchCall {
    /// The home.
    pub home: NodeTag,
    /// See [`Watcher::round`](quorate_core::wire::Watcher::round).
    pub round: u64,
    asked: Vec<(u64, WatchId)>,
}

impl<F> Default for WatchTable<F> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            links: BTreeMap::new(),
            expiries: BTreeSet::new(),
            locked: BTreeSet::new(),
            behind: BTreeMap::new(),
            ended: Vec::new(),
            last_ticket: 0,
            bytes: 0,
            review_at: None,
            counts: (0, 0),
        }
    }
}

impl<F: PartialEq> WatchTable<F> {
    /// Adds a follower, and the watch if it is new.
    pub fn follow(
        &mut self,
        id: WatchId,
        key: &[u8],
        waits_since: Option<u64>,
        follower: F,
        ring: &WatchRing<'_>,
    ) {
        // Two keys with one hash take turns.
        if self.entries.get(&id).is_some_and(|entry| entry.key != key) {
            self.end(id, WatchEnd::Other);
        }
        let mut entry = self.take(id).unwrap_or_else(|| {
            Box::new(Entry {
                key: Bytes::copy_from_slice(key),
                waits_since,
                reports: Reports::default(),
                followers: Vec::with_capacity(1),
            })
        });
        if !entry.followers.contains(&follower) {
            entry.followers.push(follower);
        }
        self.ask(id, &mut entry.reports, ring);
        self.put(id, entry, ring);
    }

    /// Ends arbitrary watches of caches until all fit. Those of queues are limited by their number.
    pub fn make_room(&mut self, hash: u64, bytes_max: usize) {
        let from = WatchId {
            is_queue: false,
            hash: hash.wrapping_add(1),
        };
        while self.bytes > bytes_max
            && let Some((&id, _)) = self
                .entries
                .range(from..)
                .take(1)
                .chain(self.entries.first_key_value())
                .find(|(id, _)| !id.is_queue)
        {
            self.end(id, WatchEnd::Other);
        }
    }

    /// Ends a watch.
    pub fn end(&mut self, id: WatchId, why: WatchEnd) {
        if let Some(entry) = self.take(id) {
            self.finish(id, *entry, why);
        }
    }

    /// Whether a watch has this follower.
    pub fn has(&self, id: WatchId, follower: &F) -> bool {
        self.entries
            .get(&id)
            .is_some_and(|entry| entry.followers.contains(follower))
    }

    /// The state that the homes have agreed on.
    #[must_use]
    pub fn base(&self, id: WatchId) -> Option<WatchedState> {
        self.entries.get(&id)?.reports.base
    }

    /// The content version in the newest state of a followed key that any home has reported.
    ///
    /// # Errors
    /// If the watch has ended, or is about to because something has expired at `clock`.
    pub fn content(
        &self,
        id: WatchId,
        follower: &F,
        clock: Millis,
    ) -> Result<Option<Version>, WatchEnd> {
        let entry = self.entries.get(&id).filter(|entry| {
            entry.followers.contains(follower)
                && entry.reports.expires_at().is_none_or(|at| at > clock)
        });
        Ok(entry.ok_or(WatchEnd::Other)?.reports.newest.content())
    }

    /// Removes a follower, and the watch if it was the last one.
    pub fn unfollow(&mut self, id: WatchId, follower: &F, ring: &WatchRing<'_>) {
        if let Some(mut entry) = self.take(id) {
            entry.followers.retain(|other| other != follower);
            match entry.followers.is_empty() {
                true => self.finish(id, *entry, WatchEnd::Other),
                false => self.put(id, entry, ring),
            }
        }
    }

    /// The homes that serve caches. `None`: no cache follows a key.
    #[must_use]
    pub fn homes_of_caches(&self) -> Option<BTreeSet<NodeTag>> {
        let links = self.links.iter().filter(|(_, link)| link.has_caches);
        (self.counts.0 > 0).then(|| links.map(|(home, _)| *home).collect())
    }

    /// Ends the watches of caches that the other homes do not cover.
    pub fn on_silence(
        &mut self,
        is_silent: impl Fn(NodeTag) -> bool,
        is_patient: impl Fn(&F) -> bool,
        ring: &WatchRing<'_>,
    ) {
        let silent = self.links.keys().filter(|home| is_silent(**home));
        self.behind.extend(silent.map(|home| (*home, false)));
        let uncovered = self.entries.iter().filter(|(id, entry)| {
            !id.is_queue && entry.reports.depends_on(&is_silent, ring.need())
        });
        for id in Vec::from_iter(uncovered.map(|(id, _)| *id)) {
            if let Some(entry) = self.take(id) {
                self.dismiss(id, entry, WatchEnd::Other, &is_patient, ring);
            }
        }
    }

    /// A poll is about to leave. Returns whether its session serves caches; `None`: that was given up.
    pub fn on_poll(&mut self, home: NodeTag, round: u64, is_silent: bool) -> Option<bool> {
        let has_caches = self.has_caches(home, round)?;
        if let Some(is_new) = self.behind.get_mut(&home) {
            *is_new = !is_silent;
        }
        Some(has_caches)
    }

    /// A poll has brought so many notices, which have been applied.
    pub fn on_polled(&mut self, home: NodeTag, round: u64, notices: usize) {
        if notices < KEYS_AT_ONCE
            && self.has_caches(home, round).is_some()
            && self.behind.get(&home) == Some(&true)
        {
            self.behind.remove(&home);
        }
    }

    /// Whether homes that have been silent may still hold a notice for a watch.
    #[must_use]
    pub fn is_behind(&self, id: WatchId, ring: &WatchRing<'_>) -> bool {
        let is_behind = |home| self.behind.contains_key(&home);
        !self.behind.is_empty()
            && (self.entries.get(&id))
                .is_some_and(|entry| entry.reports.depends_on(is_behind, ring.need()))
    }

    /// The requests that are due. New watches come first, because clients wait for them.
    pub fn take_calls(&mut self, clock: Millis) -> Vec<(WatchCall, WatchEdits)> {
        let mut calls = Vec::new();
        for (&home, link) in &mut self.links {
            while link.calls < CALLS_MAX && !(link.unasked.is_empty() && link.dropped.is_empty()) {
                let mut asked = Vec::new();
                let mut wanted = Vec::new();
                let mut bytes = 0;
                while asked.len() < KEYS_AT_ONCE
                    && bytes < KEY_BYTES_AT_ONCE
                    && let Some((ticket, id)) = link.unasked.pop_last()
                {
                    if let Some(entry) = self.entries.get(&id) {
                        bytes += entry.key.len();
                        asked.push((ticket, id));
                        wanted.push(WantedWatch {
                            key: entry.key.clone(),
                            ticket,
                            waits_since: entry.waits_since,
                        });
                    }
                }
                let dropped = link
                    .dropped
                    .split_off(link.dropped.len().saturating_sub(KEYS_AT_ONCE));
                link.calls += 1;
                calls.push((
                    WatchCall {
                        home,
                        round: link.round,
                        asked,
                    },
                    WatchEdits {
                        wanted,
                        dropped,
                        clock,
                    },
                ));
            }
        }
        calls
    }

    /// A call has ended with a session and states, or has failed. Returns the session if it is new, and must be polled.
    pub fn on_reply(
        &mut self,
        call: &WatchCall,
        reply: Option<(u64, Vec<Option<WatchedState>>)>,
        ring: &WatchRing<'_>,
    ) -> Option<u64> {
        let link = self
            .links
            .get_mut(&call.home)
            .filter(|link| link.round == call.round)?;
        let (session, states) = reply.unzip();
        link.calls -= 1;
        if link.session.is_some() && link.session != session {
            self.on_lost(call.home, call.round, ring);
            return None;
        }
        let is_new = std::mem::replace(&mut link.session, session).is_none();
        let mut states = states.into_iter().flatten();
        for &(ticket, id) in &call.asked {
            let state = states.next().flatten();
            if state.is_none() {
                self.review_soon(ring.now);
            }
            if let Some(mut entry) = self.take(id) {
                entry.reports.on_reply(ticket, state, ring);
                self.put(id, entry, ring);
            }
        }
        session.filter(|_| is_new)
    }

    /// A home has sent a notice. One that arrives twice does no harm.
    pub fn on_notice(
        &mut self,
        notice: &WatchNotice,
        is_patient: impl Fn(&F) -> bool,
        ring: &WatchRing<'_>,
    ) {
        let Some(mut entry) = self.take(notice.id) else {
            return;
        };
        if entry.followers.iter().any(&is_patient)
            && let Some(state) = entry.reports.take_undecided(notice, ring.need())
        {
            return self.dismiss(notice.id, entry, WatchEnd::Changed(state), is_patient, ring);
        }
        match entry.reports.on_notice(notice, ring) {
            Ok(false) => {}
            Ok(true) => self.ask(notice.id, &mut entry.reports, ring),
            Err(why) => {
                // The other homes see the change too.
                entry.reports.homes.retain(|watch| {
                    why == WatchEnd::Other || watch.progress == HomeProgress::Asked
                });
                return self.finish(notice.id, *entry, why);
            }
        }
        self.put(notice.id, entry, ring);
    }

    /// Whether a session serves caches. `None`: it was given up.
    fn has_caches(&self, home: NodeTag, round: u64) -> Option<bool> {
        self.links
            .get(&home)
            .filter(|link| link.round == round)
            .map(|link| link.has_caches)
    }

    /// Gives up a session, and asks for its keys again.
    pub fn on_lost(&mut self, home: NodeTag, round: u64, ring: &WatchRing<'_>) {
        if self.has_caches(home, round).is_some() {
            self.links.remove(&home);
            self.review(ring, |_| true);
        }
    }

    /// Brings all watches in line with the ring, and ends those whose followers are gone.
    pub fn review(&mut self, ring: &WatchRing<'_>, is_there: impl Fn(&F) -> bool) {
        self.links.retain(|home, _| ring.reaches(*home));
        let mut behind = self.behind.clone();
        behind.retain(|home, _| self.links.contains_key(home));
        let is_valid = |links: &BTreeMap<NodeTag, Link>, id: WatchId, watch: &HomeWatch| {
            ring.homes(id.hash).contains(&watch.home)
                && links
                    .get(&watch.home)
                    .is_some_and(|link| link.round <= watch.ticket)
        };
        let due = self.entries.iter().filter(|(id, entry)| {
            entry.reports.homes.len() < ring.homes(id.hash).len()
                || !entry
                    .reports
                    .homes
                    .iter()
                    .all(|watch| is_valid(&self.links, **id, watch))
                || !entry.followers.iter().all(&is_there)
        });
        for id in Vec::from_iter(due.map(|(id, _)| *id)) {
            // The notices that it waits for may be gone with their session.
            if !id.is_queue && self.is_behind(id, ring) {
                self.end(id, WatchEnd::Other);
            }
            let Some(mut entry) = self.take(id) else {
                continue;
            };
            entry.followers.retain(&is_there);
            for of in std::mem::take(&mut entry.reports.homes) {
                if is_valid(&self.links, id, &of) {
                    entry.reports.homes.push(of);
                } else {
                    self.drop_at(id, &of);
                }
            }
            if entry.followers.is_empty() {
                self.finish(id, *entry, WatchEnd::Other);
            } else {
                self.ask(id, &mut entry.reports, ring);
                self.put(id, entry, ring);
            }
        }
        self.behind = behind;
    }

    /// Plans a [review](Self::review).
    pub fn review_soon(&mut self, now: Uptime) {
        self.review_at.get_or_insert(now + REVIEW_AFTER);
    }

    /// A database was flushed. As in Redis, that concerns all, except the patient followers of a missing key. Watches without
    /// a base get one from afterwards.
    pub fn on_flush(&mut self, cause: u64, is_patient: impl Fn(&F) -> bool, ring: &WatchRing<'_>) {
        let begun = self.entries.iter().filter(|(_, entry)| {
            entry.reports.base.is_some()
                || entry
                    .reports
                    .homes
                    .iter()
                    .any(|watch| watch.progress != HomeProgress::Asked)
        });
        for id in Vec::from_iter(begun.map(|(id, _)| *id)) {
            if let Some(entry) = self.take(id) {
                let is_missing = entry.reports.base.is_some_and(|base| base.kind.is_none());
                let stays = |follower: &F| is_missing && is_patient(follower);
                self.dismiss(id, entry, WatchEnd::Everything(cause), stays, ring);
            }
        }
    }

    /// Ends everything. Returns the homes with their rounds.
    pub fn end_all(&mut self) -> Vec<(NodeTag, u64)> {
        let links = std::mem::take(&mut self.links);
        self.behind.clear();
        while let Some((&id, _)) = self.entries.first_key_value() {
            self.end(id, WatchEnd::Other);
        }
        links
            .into_iter()
            .map(|(home, link)| (home, link.round))
            .collect()
    }

    /// Does what is due. Returns how soon there is more.
    pub fn tick(
        &mut self,
        ring: &WatchRing<'_>,
        is_there: impl Fn(&F) -> bool,
        is_patient: impl Fn(&F) -> bool,
    ) -> Option<Duration> {
        while let Some(&(_, id)) = self.expiries.first().filter(|(at, _)| *at <= ring.clock) {
            self.end(id, WatchEnd::Other);
        }
        while let Some(&(_, id)) = self
            .locked
            .first()
            .filter(|(since, _)| *since + LOCKED_MAX <= ring.now)
            && let Some(mut entry) = self.take(id)
        {
            entry.reports.locked_since = None;
            self.dismiss(id, entry, WatchEnd::Other, &is_patient, ring);
        }
        if self.review_at.take_if(|at| *at <= ring.now).is_some() {
            self.review(ring, is_there);
        }
        let unlock = self.locked.first().map(|(since, _)| *since + LOCKED_MAX);
        let expiry = self
            .expiries
            .first()
            .map(|(at, _)| Duration::from_millis((at.0 - ring.clock.0).min(CLOCK_CHECK_MS)));
        unlock
            .into_iter()
            .chain(self.review_at)
            .map(|at| at.saturating_sub(ring.now))
            .chain(expiry)
            .min()
    }

    /// Since when the latest lock has been known that was known at `until`, among the keys of a follower or of any.
    pub fn last_lock(&self, follower: Option<&F>, until: Uptime) -> Option<Uptime> {
        let mut known = self
            .locked
            .iter()
            .rev()
            .skip_while(|(since, _)| *since > until);
        known
            .find(|(_, id)| follower.is_none_or(|follower| self.has(*id, follower)))
            .map(|(since, _)| *since)
    }

    /// The watches that have ended since the last call.
    pub fn take_ended(&mut self) -> Vec<(Bytes, Vec<F>, WatchEnd)> {
        std::mem::take(&mut self.ended)
    }

    /// Whether nothing is watched.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// How many keys caches follow, and how many followers these have in all.
    #[must_use]
    pub const fn followed(&self) -> (usize, usize) {
        self.counts
    }

    /// About how much memory the watches of caches take.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Asks the homes that do not have this watch.
    fn ask(&mut self, id: WatchId, reports: &mut Reports, ring: &WatchRing<'_>) {
        for &home in ring.homes(id.hash) {
            if ring.reaches(home) && reports.homes.iter().all(|watch| watch.home != home) {
                self.last_ticket += 1;
                let ticket = self.last_ticket;
                let link = self.links.entry(home).or_insert_with(|| Link {
                    round: ticket,
                    ..Link::default()
                });
                link.unasked.insert(ticket, id);
                link.has_caches |= !id.is_queue;
                reports.homes.push(HomeWatch {
                    home,
                    ticket,
                    progress: HomeProgress::Asked,
                });
            }
        }
    }

    /// Takes an entry out of all lists and counts, so that it can be changed.
    fn take(&mut self, id: WatchId) -> Option<Box<Entry<F>>> {
        let entry = self.entries.remove(&id)?;
        if !id.is_queue {
            self.bytes -= entry.bytes();
            self.counts = (self.counts.0 - 1, self.counts.1 - entry.followers.len());
            if let Some(at) = entry.reports.expires_at() {
                self.expiries.remove(&(at, id));
            }
            if let Some(since) = entry.reports.locked_since {
                self.locked.remove(&(since, id));
            }
        }
        Some(entry)
    }

    /// Puts an entry back into the lists and counts, unless its watch has ended.
    fn put(&mut self, id: WatchId, mut entry: Box<Entry<F>>, ring: &WatchRing<'_>) {
        if let Err(why) = entry.reports.judge(ring.need()) {
            return self.finish(id, *entry, why);
        }
        if !id.is_queue {
            self.bytes += entry.bytes();
            self.counts = (self.counts.0 + 1, self.counts.1 + entry.followers.len());
            self.expiries
                .extend(entry.reports.expires_at().map(|at| (at, id)));
            self.locked
                .extend(entry.reports.locked_since.map(|since| (since, id)));
        }
        self.entries.insert(id, entry);
    }

    /// Ends a watch for all followers but those that stay.
    fn dismiss(
        &mut self,
        id: WatchId,
        mut entry: Box<Entry<F>>,
        why: WatchEnd,
        stays: impl Fn(&F) -> bool,
        ring: &WatchRing<'_>,
    ) {
        if !entry.followers.iter().any(&stays) {
            return self.finish(id, *entry, why);
        }
        let others = entry.followers.extract_if(.., |follower| !stays(follower));
        self.ended.push((entry.key.clone(), others.collect(), why));
        self.put(id, entry, ring);
    }

    fn finish(&mut self, id: WatchId, entry: Entry<F>, why: WatchEnd) {
        entry
            .reports
            .homes
            .iter()
            .for_each(|watch| self.drop_at(id, watch));
        self.ended.push((entry.key, entry.followers, why));
    }

    fn drop_at(&mut self, id: WatchId, of: &HomeWatch) {
        if let Some(link) = self.links.get_mut(&of.home)
            && link.round <= of.ticket
            && link.unasked.remove(&of.ticket).is_none()
        {
            link.dropped.push((id, of.ticket));
        }
    }
}

impl<F> Entry<F> {
    /// The memory of the entry, with its places in the lists.
    fn bytes(&self) -> usize {
        size_of::<Self>() + 80 + self.key.len() + self.followers.len() * size_of::<F>()
    }
}

/// The maximum number of calls to one home at a time.
const CALLS_MAX: usize = 16;
const REVIEW_AFTER: Duration = Duration::from_secs(5);
/// The coordinator of such a transaction may have died after its commit. The client's next read finds out.
const LOCKED_MAX: Duration = Duration::from_secs(2);
/// The clock of expiries may jump.
const CLOCK_CHECK_MS: u64 = 1_000;
