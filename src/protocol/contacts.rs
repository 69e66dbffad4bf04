//! What a node has learned about its peers from its own requests: how fast they are, and since when they are silent.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use smallvec::SmallVec;

use super::time_point::TimePoint;
use super::times::{
    LATE_FACTOR, LATE_MAX, LATE_MIN, NEWS_FOR, NO_VOTE_FOR, PROBED_EVERY, SLOW_MAX, SLOW_MIN,
    STORES_FOR, UNWATCHED_MAX, absent_after, late_after,
};
use quorate_core::model::{NodeTag, lock};
use quorate_core::ring::View;

/// The history of each peer. All requests of a node share it.
#[derive(Debug)]
pub struct Contacts<T> {
    peers: Mutex<BTreeMap<NodeTag, Peer<T>>>,
    /// When the ring, or the reachability of its members, last changed.
    view_changed: Mutex<Option<T>>,
}

impl<T> Default for Contacts<T> {
    fn default() -> Self {
        Self {
            peers: Mutex::default(),
            view_changed: Mutex::default(),
        }
    }
}

impl<T: TimePoint> Contacts<T> {
    /// A request was sent to a peer.
    pub fn on_sent(&self, peer: NodeTag, now: T) {
        let mut peers = self.peers();
        let peer = peers.entry(peer).or_default();
        if peer.silent_since.is_none()
            || peer.last_sent.is_none_or(|last| last + UNWATCHED_MAX < now)
        {
            peer.watched_since = Some(now);
        }
        peer.silent_since.get_or_insert(now);
        peer.last_sent = Some(now);
    }

    /// Another node has had no reply from a peer since this time. Returns whether that is news, and this node has had none either.
    pub fn on_silent_for_other(&self, peer: NodeTag, since: T, now: T) -> bool {
        let mut peers = self.peers();
        let peer = peers.entry(peer).or_default();
        let is_news = peer.last_answer.is_none_or(|(at, _)| at < since)
            && peer
                .silent_since
                .and(peer.watched_since)
                .is_none_or(|own| since + LATE_MIN < own);
        if is_news {
            peer.silent_since = Some(peer.silent_since.map_or(since, |own| own.min(since)));
            peer.watched_since = Some(since);
            peer.last_sent = Some(now);
        }
        is_news
    }

    /// Drops what is known of a peer.
    pub fn forget(&self, peer: NodeTag) {
        self.peers().remove(&peer);
    }

    /// A peer replied after this time.
    pub fn on_answer(&self, peer: NodeTag, took: Duration, now: T) {
        let mut peers = self.peers();
        let peer = peers.entry(peer).or_default();
        let since = peer.silent_since.and(peer.watched_since);

        let is_pause = |time: Duration| time > LATE_MAX.max(peer.latency.p95() * LATE_FACTOR);
        // All requests that a pause has held up count as one sample.
        let is_sample = peer.resumed_at.is_none_or(|at| now - at >= took);
        if since.is_some_and(|since| is_pause(now - since)) {
            peer.resumed_at = Some(now);
        }
        if is_sample {
            peer.latency.add(took);
        }
        peer.least = Some(peer.least.map_or(took, |least| least.min(took)));
        peer.silent_since = None;
        peer.unreachable = None;
        peer.last_answer = Some((now, took));
        peer.last_reply = Some((now, took));
    }

    /// A peer replied after this time, which says nothing about its latency: the call had large values, or much work.
    pub fn on_slow_answer(&self, peer: NodeTag, took: Duration, now: T) {
        self.peers().entry(peer).or_default().last_reply = Some((now, took));
    }

    /// The ring has changed, or what gossip says about its members.
    pub fn on_view(&self, before: &View, view: &View, now: T) {
        *lock(&self.view_changed) = Some(now);
        for member in before.members() {
            if !member.reachable && view.is_reachable(member.tag) {
                let mut peers = self.peers();
                let peer = peers.entry(member.tag).or_default();

                // It may be on another machine now.
                peer.least = None;
            }
        }
    }

    /// Whether the ring or the reachability of its members changed so recently that more nodes may be reachable in a moment.
    pub fn is_settling(&self, now: T) -> bool {
        lock(&self.view_changed).is_some_and(|at| now < at + NEWS_FOR)
    }

    /// A home has failed as a proposer.
    pub fn avoid(&self, home: NodeTag, until: T) {
        self.peers().entry(home).or_default().avoided_until = Some(until);
    }

    pub(super) fn is_avoided(&self, home: NodeTag, now: T) -> bool {
        self.peers()
            .get(&home)
            .is_some_and(|peer| peer.avoided_until > Some(now))
    }

    /// Whether a peer has not replied for longer than it usually takes.
    pub fn is_late(&self, peer: NodeTag, now: T) -> bool {
        self.peers()
            .get(&peer)
            .is_some_and(|peer| peer.is_silent(now))
    }

    /// The peers that are still answering what was sent before this time. They are busy, and will get to later requests.
    /// A `pause` between their replies is allowed, or longer if they are usually slow.
    pub fn working_off(&self, before: T, pause: Duration, now: T) -> SmallVec<NodeTag, 2> {
        let is_busy = |peer: &Peer<T>| {
            peer.last_reply.is_some_and(|(at, took)| {
                at < before + took && now - at <= pause.max(late_after(peer.latency.p95()))
            })
        };
        let peers = self.peers();
        let busy = peers.iter().filter(|(_, peer)| is_busy(peer));
        busy.map(|(&tag, _)| tag).collect()
    }

    /// Whether a peer is late and was not asked lately, so that nothing would show that it is back.
    pub fn needs_probe(&self, peer: NodeTag, now: T) -> bool {
        let is_asked =
            |peer: &Peer<T>| peer.last_sent.is_some_and(|last| now < last + PROBED_EVERY);
        self.peers()
            .get(&peer)
            .is_some_and(|peer| peer.is_silent(now) && !is_asked(peer))
    }

    /// A peer replied, but the time that it took does not depend on the peer alone and is not recorded.
    pub fn on_sign(&self, peer: NodeTag) {
        self.peers().entry(peer).or_default().silent_since = None;
    }

    /// A peer has refused to vote on an update, or has failed to.
    pub fn on_no_vote(&self, peer: NodeTag, now: T) {
        self.peers().entry(peer).or_default().votes_from = Some(now + NO_VOTE_FOR);
    }

    /// A request could not be sent because there is no connection to the peer. Returns whether this is
    /// recent, so that a new connection is likely within the time of a request.
    pub fn on_unreachable(&self, peer: NodeTag, now: T) -> bool {
        let mut peers = self.peers();
        let peer = peers.entry(peer).or_default();
        let known = peer.unreachable.filter(|known| now < known.last + NEWS_FOR);
        let since = known.map_or(now, |known| known.since);
        peer.unreachable = Some(Unreachable { since, last: now });
        now - since < NEWS_FOR
    }

    /// Peers that have not replied to a request for longer than they usually take. They are probably
    /// down, and gossip has not noticed yet.
    pub(super) fn silent(&self, now: T) -> SmallVec<NodeTag, 2> {
        let peers = self.peers();
        let silent = peers.iter().filter(|(_, peer)| peer.is_silent(now));
        silent.map(|(&tag, _)| tag).collect()
    }

    /// Whether a peer has timed out: it was asked lately, and has been silent for [`absent_after`].
    pub(super) fn is_absent(&self, peer: NodeTag, now: T, timeout: Duration) -> bool {
        let times = self
            .peers()
            .get(&peer)
            .and_then(|peer| peer.silent_since.zip(peer.last_sent));
        times.is_some_and(|(since, last)| {
            now >= since + absent_after(timeout) && now < last + timeout
        })
    }

    /// A peer has refused to vote because it has not synced yet.
    pub fn on_syncing(&self, peer: NodeTag, now: T) {
        self.peers().entry(peer).or_default().syncs_until = Some(now + NO_VOTE_FOR);
    }

    /// A peer has stored an undecided write while it syncs. Nobody knows then whether that counts, so a `SET` that meets another
    /// one would be uncertain. For 0.4.0; goes in 0.6.0.
    pub fn on_stored(&self, peer: NodeTag, now: T) {
        self.peers().entry(peer).or_default().stores_until = Some(now + STORES_FOR);
    }

    /// Whether a peer has done that lately, and should get writes only when they are decided.
    pub fn has_stored(&self, peer: NodeTag, now: T) -> bool {
        self.peers()
            .get(&peer)
            .is_some_and(|peer| peer.stores_until > Some(now))
    }

    /// Whether a peer has replied lately that it has not synced yet.
    pub(super) fn is_syncing(&self, peer: NodeTag, now: T) -> bool {
        self.peers()
            .get(&peer)
            .is_some_and(|peer| peer.syncs_until > Some(now))
    }

    /// Since when none of these peers has replied to a request; `now` if one has replied to its last one.
    pub fn silent_since(&self, asked: impl Iterator<Item = NodeTag>, now: T) -> T {
        let peers = self.peers();
        let since = |tag| peers.get(&tag).and_then(|peer| peer.silent_since);
        asked
            .map(|tag| since(tag).unwrap_or(now))
            .max()
            .unwrap_or(now)
    }

    /// Since when a peer has been asked again and again without a reply; `now` if it has not.
    pub fn failing_since(&self, peer: NodeTag, now: T) -> T {
        self.peers()
            .get(&peer)
            .and_then(|peer| peer.silent_since.and(peer.watched_since))
            .unwrap_or(now)
    }

    /// When all of these peers count as down, unless they reply until then. It is `now` if they do already.
    ///
    /// One that has never replied is taken to be like the slowest other peer. That is common: a node without clients sends
    /// requests only for the keys of which it is the first home.
    pub fn silent_from(&self, asked: impl Iterator<Item = NodeTag>, now: T) -> T {
        let peers = self.peers();
        let p95 = |peer: &Peer<T>| (peer.latency.samples > 0).then(|| peer.latency.p95());
        let slowest = || peers.values().filter_map(p95).max();
        let silent_from = |tag| {
            let peer = peers.get(&tag);
            let usual = peer.and_then(p95).or_else(slowest).unwrap_or(SLOW_MAX);
            peer.and_then(|peer| peer.silent_since).unwrap_or(now) + late_after(usual)
        };
        asked.map(silent_from).fold(now, T::max)
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeTag, Peer<T>>> {
        // std Mutex: never held across an await. One entry per member of the ring.
        lock(&self.peers)
    }

    /// How long to wait for any of these peers before it counts as slow.
    pub fn slow_after(&self, asked: impl Iterator<Item = NodeTag>) -> Duration {
        self.known_slow_after(asked).unwrap_or(SLOW_MAX)
    }

    /// How long to wait for any of these peers before it counts as slow; `None` if none has ever replied. A peer that has
    /// never replied does not prolong the wait for the others.
    pub fn known_slow_after(&self, asked: impl Iterator<Item = NodeTag>) -> Option<Duration> {
        // A batch has many requests for the same few peers.
        let mut distinct = SmallVec::<NodeTag, 8>::new();
        for peer in asked {
            if !distinct.contains(&peer) {
                distinct.push(peer);
            }
        }
        let peers = self.peers();
        let latencies = distinct
            .iter()
            .filter_map(|peer| Some(peers.get(peer)?.latency));
        let p95 = latencies
            .filter(|latency| latency.samples > 0)
            .map(Percentile::p95);
        Some(p95.max()?.clamp(SLOW_MIN, SLOW_MAX))
    }

    /// The least and the usual latency of a peer, which are zero if it has never replied. `None`: it is not expected to vote.
    pub(super) fn latencies(&self, peer: NodeTag, now: T) -> Option<[Duration; 2]> {
        match self.peers().get(&peer) {
            Some(peer) if peer.has_refused(now) || peer.is_silent(now) => None,
            Some(peer) => Some(
                peer.least
                    .map_or([Duration::ZERO; 2], |least| [least, peer.latency.p95()]),
            ),
            None => Some([Duration::ZERO; 2]),
        }
    }

    /// The `count` peers with the lowest latency among these, and how long to wait for them before they count as slow.
    /// `None`: too few of them are known to vote.
    pub(super) fn fastest(
        &self,
        of: impl Iterator<Item = NodeTag>,
        count: usize,
        now: T,
    ) -> Option<(SmallVec<NodeTag, 2>, Duration)> {
        let peers = self.peers();
        let known = of.filter_map(|tag| Some((peers.get(&tag)?, tag)));
        let voting = known.filter(|(peer, _)| peer.is_voting(now));
        let mut by_latency: SmallVec<(Percentile, NodeTag), 4> =
            voting.map(|(peer, tag)| (peer.latency, tag)).collect();
        by_latency.sort_unstable_by(|a, b| a.0.micros.total_cmp(&b.0.micros));
        let fastest = by_latency.get(..count)?;
        let slow_after = fastest.last()?.0.p95().clamp(SLOW_MIN, SLOW_MAX);
        Some((fastest.iter().map(|(_, tag)| *tag).collect(), slow_after))
    }
}

/// What is known of one peer.
#[derive(Debug)]
struct Peer<T> {
    latency: Percentile,
    /// The time of its quickest reply.
    least: Option<Duration>,
    /// When the first request after its last reply was sent.
    silent_since: Option<T>,
    last_sent: Option<T>,
    /// Like `silent_since`, but it begins again after a time without requests.
    watched_since: Option<T>,
    /// When the peer last replied to a call that shows its latency, and how long that took.
    last_answer: Option<(T, Duration)>,
    /// When the peer last replied to any call on keys, and how long that took.
    last_reply: Option<(T, Duration)>,
    /// When the peer last replied after a pause.
    resumed_at: Option<T>,
    unreachable: Option<Unreachable<T>>,
    /// The time until which the peer is not expected to vote.
    votes_from: Option<T>,
    syncs_until: Option<T>,
    /// See [`Contacts::on_stored`].
    stores_until: Option<T>,

    /// Until then other homes are preferred as proposers.
    avoided_until: Option<T>,
}

impl<T> Default for Peer<T> {
    fn default() -> Self {
        Self {
            latency: Percentile::default(),
            least: None,
            silent_since: None,
            last_sent: None,
            watched_since: None,
            last_answer: None,
            last_reply: None,
            resumed_at: None,
            unreachable: None,
            votes_from: None,
            syncs_until: None,
            stores_until: None,

            avoided_until: None,
        }
    }
}

impl<T: TimePoint> Peer<T> {
    fn is_voting(&self, now: T) -> bool {
        self.latency.samples > 0 && !self.has_refused(now) && !self.is_silent(now)
    }

    fn has_refused(&self, now: T) -> bool {
        self.votes_from.is_some_and(|from| from > now)
    }

    fn is_silent(&self, now: T) -> bool {
        let silent = self.silent_since.map(|since| now - since);
        silent.is_some_and(|silent| silent > LATE_MIN && silent > late_after(self.latency.p95()))
    }
}

/// A period without a connection to a peer: the first and the last request that could not be sent.
#[derive(Debug, Clone, Copy)]
struct Unreachable<T> {
    since: T,
    last: T,
}

/// A running estimate of the 95th percentile. Each sample moves it a little, and nineteen times as far up as down
/// (stochastic approximation, Robbins and Monro 1951). At first it is the largest sample: otherwise it would take hundreds
/// of replies until it is noticed soon that a new node is down.
#[derive(Debug, Clone, Copy)]
struct Percentile {
    micros: f64,
    /// The number of samples so far, up to [`FIRST_SAMPLES`].
    samples: u8,
}

impl Default for Percentile {
    fn default() -> Self {
        Self {
            micros: SLOW_MAX.as_secs_f64() * 1e6,
            samples: 0,
        }
    }
}

impl Percentile {
    fn add(&mut self, sample: Duration) {
        let sample = sample.as_secs_f64() * 1e6;
        let step = (self.micros * STEP).max(1.0);
        let estimate = match self.samples {
            0 => sample,
            1..FIRST_SAMPLES if sample <= LATE_MAX.as_secs_f64() * 1e6 => self.micros.max(sample),
            _ if sample > self.micros => self.micros + step * 0.95,
            _ => self.micros - step * 0.05,
        };
        self.samples = FIRST_SAMPLES.min(self.samples + 1);
        self.micros = estimate.clamp(1.0, 1e7);
    }

    fn p95(self) -> Duration {
        Duration::from_secs_f64(self.micros / 1e6)
    }
}

const STEP: f64 = 1.0 / 16.0;
/// One of twenty is above the 95th percentile.
const FIRST_SAMPLES: u8 = 20;

#[cfg(test)]
mod tests {
    use super::*;

    /// Any moment.
    const START: Duration = Duration::from_hours(1);

    #[test]
    fn the_estimate_nears_the_95th_percentile() {
        let mut estimate = Percentile::default();
        // 1 to 100 ms in a fixed shuffle, many times over.
        for number in 0..20_000u64 {
            estimate.add(Duration::from_millis(number * 37 % 100 + 1));
        }
        let p95 = estimate.p95().as_secs_f64() * 1e3;
        assert!((85.0..=102.0).contains(&p95), "{p95} ms");
    }

    #[test]
    fn a_peer_that_answers_only_large_calls_is_busy() {
        let contacts = Contacts::default();
        let ms = Duration::from_millis(1);
        contacts.on_answer(NodeTag(1), 2 * ms, START);
        contacts.on_slow_answer(NodeTag(1), 400 * ms, START + 300 * ms);
        let is_busy = |pause, now| {
            !contacts
                .working_off(START, pause * ms, START + now * ms)
                .is_empty()
        };
        assert!(is_busy(0, 320) && !is_busy(0, 330));
        assert!(is_busy(200, 500) && !is_busy(200, 501));
    }

    #[test]
    fn the_latency_of_a_new_peer_is_known_soon() {
        let contacts = Contacts::default();
        let new = NodeTag(1);
        assert_eq!(contacts.slow_after([new].into_iter()), SLOW_MAX);
        for ms in [2, 9, 3] {
            contacts.on_answer(new, Duration::from_millis(ms), START);
        }
        let slow_after = contacts.slow_after([new].into_iter());
        assert_eq!(slow_after, Duration::from_millis(9));
    }

    #[test]
    fn a_new_or_silent_peer_does_not_prolong_a_refused_request() {
        let contacts = Contacts::default();
        let now = START;
        let known = NodeTag(1);
        let new = NodeTag(2);
        contacts.on_answer(known, Duration::from_millis(2), now);
        contacts.on_sent(new, now);
        let wait = |now| contacts.silent_from([known, new].into_iter(), now) - now;
        assert_eq!(wait(now), LATE_MIN);
        let slow_after = contacts.slow_after([known, new].into_iter());
        assert_eq!(slow_after, Duration::from_millis(2));
        let later = now + 2 * LATE_MAX;
        contacts.on_sent(known, later);
        assert_eq!(wait(later + LATE_MIN / 5), LATE_MIN * 4 / 5);
        assert_eq!(wait(later + 2 * LATE_MIN), Duration::ZERO);
        // It was only paused.
        contacts.on_answer(new, 2 * LATE_MAX, later);
        assert_eq!(wait(later), LATE_MAX);
    }

    #[test]
    fn the_fastest_peers_are_known_to_vote() {
        let contacts = Contacts::default();
        let now = START;
        let [slow, fast, new] = [1, 2, 3].map(NodeTag);
        let millis = Duration::from_millis;
        contacts.on_answer(slow, millis(9), now);
        contacts.on_answer(fast, millis(2), now);
        contacts.on_sent(new, now);
        let fastest = |count, now| {
            let (peers, slow_after) =
                contacts.fastest([slow, fast, new].into_iter(), count, now)?;
            Some((peers.to_vec(), slow_after))
        };
        assert_eq!(fastest(1, now), Some((vec![fast], millis(2))));
        assert_eq!(fastest(2, now), Some((vec![fast, slow], millis(9))));
        assert_eq!(fastest(3, now), None);
        contacts.on_no_vote(fast, now);
        assert_eq!(fastest(1, now), Some((vec![slow], millis(9))));
        assert_eq!(fastest(1, now + NO_VOTE_FOR), Some((vec![fast], millis(2))));
        contacts.on_sent(fast, now);
        assert_eq!(fastest(1, now + NO_VOTE_FOR), Some((vec![slow], millis(9))));
    }

    #[test]
    fn a_peer_counts_as_slow_by_its_own_past() {
        let contacts = Contacts::default();
        let fast = NodeTag(1);
        let slow = NodeTag(2);
        for _ in 0..2_000 {
            contacts.on_answer(fast, Duration::from_micros(300), START);
            contacts.on_answer(slow, Duration::from_millis(8), START);
        }
        assert_eq!(contacts.slow_after([fast].into_iter()), SLOW_MIN);
        let both = contacts.slow_after([fast, slow].into_iter());
        assert!((Duration::from_millis(7)..Duration::from_millis(10)).contains(&both));
    }

    #[test]
    fn a_pause_does_not_make_a_peer_count_as_slow() {
        let contacts = Contacts::default();
        let peer = NodeTag(1);
        let millis = Duration::from_millis;
        contacts.on_answer(peer, millis(2), START);
        (0..70).for_each(|step| contacts.on_sent(peer, START + millis(10 * step)));
        for step in 0..70 {
            contacts.on_answer(peer, millis(700 - 10 * step), START + millis(700));
        }
        assert!(contacts.slow_after([peer].into_iter()) < millis(3));
    }

    #[test]
    fn a_peer_is_recently_unreachable_for_five_seconds() {
        let contacts = Contacts::default();
        let peer = NodeTag(1);
        let start = START;
        let at = |ms| start + Duration::from_millis(ms);
        for ms in (0..5_000).step_by(500) {
            assert!(contacts.on_unreachable(peer, at(ms)), "{ms}");
        }
        assert!(!contacts.on_unreachable(peer, at(5_000)));
        assert!(!contacts.on_unreachable(peer, at(9_900)));
        // A new period begins after a time without requests, or after a reply.
        assert!(contacts.on_unreachable(peer, at(15_000)));
        contacts.on_answer(peer, Duration::from_millis(1), at(15_001));
        assert!(contacts.on_unreachable(peer, at(21_000)));
    }
}
