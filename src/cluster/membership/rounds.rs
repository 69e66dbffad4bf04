//! The task of membership: when it gossips, and when it updates the roster.
//!
//! Gossip is *awake* for a few rounds after each piece of news, and while a node is in doubt. Otherwise it is *quiet*: the
//! node begins one exchange in [`QUIET_INTERVALS`] intervals, whatever the size of the ring, and leaves the roster alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chitchat::Chitchat;
use tokio::time::{Instant, sleep_until};

use super::gossip::gossip_id::GossipId;
use super::gossip::liveness::Liveness;
use super::gossip::partners::{Partners, sample};
use super::gossip::signals::{GossipEvents, Urgency};
use super::introductions::Introductions;
use super::published::SUSPECTS_KEY;
use super::{Gossip, Inner};
use quorate_core::model::{NodeId, NodeTag, lock};
use quorate_env::until_tick;

/// What the task remembers between its steps.
pub(super) struct Rounds {
    inner: Arc<Inner>,
    gossip: Arc<Gossip>,
    liveness: Liveness,
    partners: Partners,
    /// The seeds that are addresses.
    seeds: BTreeSet<SocketAddr>,
    introductions: Introductions,
    connected: Arc<BTreeMap<NodeId, SocketAddr>>,
    table_digest: String,
    awake_until: Instant,
    urgent_until: Instant,
    /// When the next round is due while gossip is awake.
    round_at: Instant,
    /// When the next round is due while gossip is quiet.
    quiet_round_at: Instant,
    /// When the roster is updated even without an event.
    update_at: Instant,
    /// Many new nodes are connecting: the roster is not updated for each of them.
    is_crowded: bool,
    /// Until then most nodes are new, and busy connecting to each other.
    rush_until: Instant,
}

impl Rounds {
    pub(super) fn new(inner: Arc<Inner>) -> Self {
        let gossip = inner.gossip();
        let now = inner.env.clock.monotonic();
        let roster = inner.roster();
        let mut introductions = Introductions::default();
        introductions
            .known
            .extend(roster.table().entries().map(|entry| entry.id.clone()));
        let table_digest = roster.digest().to_owned();
        drop(roster);
        Self {
            liveness: Liveness::new(gossip.id, inner.config.gossip_interval),
            seeds: inner
                .config
                .seeds
                .iter()
                .filter_map(|seed| seed.parse().ok())
                .collect(),
            inner,
            gossip,
            partners: Partners::default(),
            introductions,
            connected: Arc::default(),
            table_digest,
            awake_until: now,
            urgent_until: now,
            round_at: now,
            quiet_round_at: now,
            update_at: now,
            is_crowded: false,
            rush_until: now,
        }
    }

    pub(super) async fn run(mut self) {
        let inner = Arc::clone(&self.inner);
        let mut connected = inner.net.peers();
        let mut record = inner.keeper.watch();
        let mut proxies = inner.proxies.subscribe();
        let mut peers = Arc::default();
        let mut has_changed = true;
        loop {
            if std::mem::take(&mut has_changed) || connected.has_changed().unwrap_or(false) {
                let mut gossiping = BTreeMap::clone(&connected.borrow_and_update());
                let attached = proxies.borrow_and_update();
                gossiping.retain(|id, _| !attached.contains(&id.tag()));
                peers = Arc::new(gossiping);
            }
            self.step(Arc::clone(&peers)).await;
            let now = inner.env.clock.monotonic();
            let is_awake = now < self.awake_until;
            let next = if !is_awake {
                let next = self.quiet_round_at.min(self.update_at);
                self.liveness.reply_due().map_or(next, |due| due.min(next))
            } else if now < self.rush_until {
                self.round_at
            } else if self.liveness.is_large() {
                self.round_at.min(now + 3 * TICK)
            } else {
                self.round_at.min(now + TICK)
            };
            tokio::select! {
                biased;
                _ = record.changed() => {
                    // Nodes that act by the new epoch refuse this one until it does the same.
                    inner.publish_view().await;
                    inner.signals.on_news(Urgency::Normal);
                }
                changed = connected.changed(), if !self.is_crowded => {
                    if changed.is_err() {
                        return;
                    }
                    has_changed = true;
                }
                _ = proxies.changed() => has_changed = true,
                () = inner.signals.next(), if !is_awake => {}
                () = sleep_until(next) => {}
            }
        }
    }

    async fn step(&mut self, peers: Arc<BTreeMap<NodeId, SocketAddr>>) {
        let gossip = self.inner.gossip();
        let interval = self.interval();
        if !Arc::ptr_eq(&gossip, &self.gossip) {
            self.liveness = Liveness::new(gossip.id, interval);
            self.gossip = Arc::clone(&gossip);
        }
        let mut events = self.inner.signals.take();
        let now = self.inner.env.clock.monotonic();
        if !Arc::ptr_eq(&peers, &self.connected) {
            let lost = self.connected.keys().filter(|id| !peers.contains_key(*id));
            events.silent.extend(lost.map(|id| (id.tag(), now)));
            let urgency = if peers == self.connected {
                Urgency::Routine
            } else {
                Urgency::Normal
            };
            events.news = events.news.max(Some(urgency));
            self.connected = peers;
        }
        let observe = |chitchat: &mut Chitchat| self.observe(chitchat, &events, now);
        let news = gossip
            .chitchat
            .with_chitchat(observe)
            .await
            .max(events.news);
        let doubted = self.doubted(now);
        let was_awake = now < self.awake_until;
        if was_awake || news.is_some() || !doubted.is_empty() || now >= self.update_at {
            self.update(now).await;
        }
        if was_awake || news.is_some() {
            self.inner.changes.send_replace(());
        }
        let is_searching = self.partners.live.is_empty() && !self.partners.unproven.is_empty();
        // While replicas are being compared, their digests must arrive within an epoch.
        let is_comparing = news.is_some() && self.inner.is_comparing.load(Ordering::Relaxed);
        if news >= Some(Urgency::Normal) || is_searching || is_comparing || !doubted.is_empty() {
            self.awake_until = now + self.pace(now) * AWAKE_INTERVALS;
        }
        if news == Some(Urgency::Urgent) {
            self.urgent_until = self.awake_until;
        }
        if now < self.awake_until {
            if now >= self.round_at {
                self.round(&doubted, was_awake, now);
            }
        } else if now >= self.quiet_round_at {
            self.quiet_round(now);
        }
    }

    /// Passes heartbeats, replies and suspicions to the failure detector. Returns whether that is news.
    fn observe(
        &mut self,
        chitchat: &Chitchat,
        events: &GossipEvents,
        now: Instant,
    ) -> Option<Urgency> {
        // Validation admits no other ids.
        let states = chitchat.node_states().iter();
        let states: Vec<_> = states
            .filter_map(|(id, state)| Some((GossipId::from_chitchat(id)?, state)))
            .collect();
        let heartbeats = states
            .iter()
            .map(|(id, state)| (*id, state.heartbeat().into()));
        let mut has_changed = self.liveness.on_heartbeats(&heartbeats.collect(), now);
        for (&peer, &since) in &events.silent {
            self.liveness.on_request(peer, since);
        }
        for &peer in events
            .replied
            .iter()
            .filter(|peer| !events.silent.contains_key(peer))
        {
            self.liveness.on_reply(peer);
        }
        if events.news.is_some() || now < self.awake_until || has_changed {
            for (_, state) in states.iter().filter(|(id, _)| *id != self.gossip.id) {
                if let Some(suspects) = state.get(SUSPECTS_KEY) {
                    self.liveness.on_suspects(suspects, now);
                }
            }
        }
        has_changed |= self.liveness.conclude(now);
        has_changed.then_some(Urgency::Normal)
    }

    fn doubted(&self, now: Instant) -> Vec<GossipId> {
        self.liveness
            .doubted(now, self.interval() * OVERDUE_INTERVALS)
    }

    /// Updates the roster, acts on it, and publishes the view and this node's state.
    async fn update(&mut self, now: Instant) {
        let inner = Arc::clone(&self.inner);
        let gossip = Arc::clone(&self.gossip);
        let read = |chitchat: &mut Chitchat| inner.read_gossip(chitchat, &gossip, &self.liveness);
        gossip.chitchat.with_chitchat(read).await;
        let (mut todo, is_settled) = {
            let mut roster = inner.roster();
            roster.on_connected(now, &self.connected);
            let todo = roster.conclude(now);
            if roster.has_rush() {
                self.rush_until = now + RUSH_LASTS;
            }
            if self.table_digest != roster.digest() {
                roster.digest().clone_into(&mut self.table_digest);
                inner.table_changed.notify_one();
            }
            let known = &mut self.introductions.known;
            known.retain(|id| roster.table().get(id).is_some());
            known.extend(self.connected.keys().cloned());
            // Without a ring, the claim follows lookups and dials, which are no news.
            let is_settled =
                todo.meet.is_empty() && roster.is_settled(now) && roster.ring_id().is_some();
            (todo, is_settled)
        };
        let has_queue = self
            .introductions
            .pace(&inner.config.id, &mut todo.meet, now);
        self.is_crowded = now < self.rush_until || (has_queue && self.liveness.is_large());
        self.liveness.set_interval(self.pace(now));
        // Each new connection changes the tables of both its nodes.
        todo.fetch.take_if(|_| self.is_crowded && has_queue);
        inner.perform(todo);
        inner.publish_view().await;
        self.choose_partners();
        let suspects = self.liveness.suspects(now);
        let publish = |chitchat: &mut Chitchat| {
            chitchat.self_node_state().set(SUSPECTS_KEY, &suspects);
            inner.publish_state(chitchat, &self.table_digest);
            inner.publish_digests(chitchat, gossip.incarnation);
        };
        gossip.publish(publish).await;
        let is_settled = is_settled && lock(&inner.digests).is_done();
        self.update_at = now
            + if is_settled {
                UPDATE_PAUSE_MAX
            } else {
                3 * TICK
            };
    }

    fn choose_partners(&mut self) {
        let inner = &self.inner;
        let own = self.gossip.id;
        let seeds = self.seeds.iter().copied();
        let mut unproven: BTreeSet<_> = seeds
            .chain(self.liveness.all().map(|(id, _)| id.addr))
            .collect();
        let mut alive = BTreeSet::new();
        for (id, _) in self.liveness.all().filter(|(_, is_live)| *is_live) {
            alive.insert(id.tag);
            unproven.remove(&id.addr);
        }
        let mut live = BTreeMap::new();
        for (id, &addr) in &*self.connected {
            if alive.contains(&id.tag()) {
                live.insert(id.tag(), addr);
                unproven.remove(&addr);
            } else {
                inner.net.probe(id.tag());
                unproven.insert(addr);
            }
        }
        unproven.remove(&own.addr);
        self.partners = Partners::new(own.tag, live, unproven.into_iter().collect());
    }

    /// Gossips with a few nodes, and with some of those that are in doubt.
    fn round(&mut self, doubted: &[GossipId], was_awake: bool, now: Instant) {
        // Once a large ring is awake, all its nodes fetch news too.
        let is_thrifty = self.liveness.is_large() && was_awake && now >= self.urgent_until;
        let count = if is_thrifty { 1 } else { FAN_OUT };
        let rng = &self.inner.env.rng;
        let doubted = doubted
            .iter()
            .map(|id| id.tag)
            .filter(|tag| self.partners.live.contains_key(tag));
        let mut chosen = BTreeSet::from_iter(sample(doubted.collect(), count, rng));
        chosen.iter().for_each(|&peer| self.inner.net.probe(peer));
        chosen.extend(sample(
            self.partners.live.keys().copied().collect(),
            count,
            rng,
        ));
        self.exchange(chosen, now);
        // A node without a connection is no partner, but only its reply ends the wait for it.
        let late = self
            .liveness
            .late(now)
            .filter(|id| !self.partners.live.contains_key(&id.tag));
        for id in sample(late.collect(), count, &self.inner.env.rng) {
            self.inner.gossip_with(id.addr);
        }
        self.round_at = now + self.pace(now);
    }

    fn quiet_round(&mut self, now: Instant) {
        let period_ms = (self.interval() * QUIET_INTERVALS).as_millis().max(1);
        let wall_ms = u128::from(self.inner.env.clock.machine_wall().0);
        let number = ((wall_ms + period_ms / 2) / period_ms) as u64;
        let stale = self
            .liveness
            .doubted(now, self.interval() * STALE_INTERVALS);
        let stale = sample(stale, 1, &self.inner.env.rng)
            .into_iter()
            .map(|id| id.tag);
        self.exchange(
            stale.chain(self.partners.quiet_partner(self.gossip.id.tag, number)),
            now,
        );
    }

    fn exchange(&mut self, peers: impl IntoIterator<Item = NodeTag>, now: Instant) {
        let Partners { live, unproven, .. } = &self.partners;
        let env = &self.inner.env;
        for (&peer, &addr) in peers
            .into_iter()
            .filter_map(|peer| live.get_key_value(&peer))
        {
            self.liveness.on_request(peer, now);
            self.inner.gossip_with(addr);
        }
        // All nodes together try each of these about once per round.
        // Seeds are drawn separately, so that many dead nodes do not hide them.
        let (seeds, others): (Vec<_>, _) =
            unproven.iter().partition(|addr| self.seeds.contains(*addr));
        for addresses in [seeds, others] {
            if env.rng.next_u64() % (live.len() as u64 + 1) < addresses.len() as u64 {
                let count = if live.is_empty() { FAN_OUT } else { 1 };
                for addr in sample(addresses, count, &env.rng) {
                    self.inner.gossip_with(addr);
                }
            }
        }
        self.quiet_round_at =
            env.clock.monotonic() + until_tick(&*env.clock, self.interval() * QUIET_INTERVALS);
    }

    /// The time between two rounds while gossip is awake. In a rush, late replies would raise doubts, and these more messages.
    fn pace(&self, now: Instant) -> Duration {
        self.interval()
            * if now < self.rush_until {
                QUIET_INTERVALS
            } else {
                1
            }
    }

    fn interval(&self) -> Duration {
        self.inner.config.gossip_interval
    }
}

/// The partners in one round.
const FAN_OUT: usize = 3;
/// One round of all nodes misses one in twenty of them, so four rounds miss one in 160,000. That one fetches the news in
/// its next quiet round.
const AWAKE_INTERVALS: u32 = 4;
const QUIET_INTERVALS: u32 = 5;
/// From when the new nodes know their ring, until they have joined it and compared their digests.
const RUSH_LASTS: Duration = Duration::from_secs(60);
/// A node whose heartbeat has this age is added to a quiet round.
const STALE_INTERVALS: u32 = 22;
/// At this age gossip wakes up, before the node would count as down.
const OVERDUE_INTERVALS: u32 = 32;
/// A third of a gossip round, so that news is processed before the next round.
const TICK: Duration = Duration::from_millis(100);
/// How late the roster may drop what a former node has published.
const UPDATE_PAUSE_MAX: Duration = Duration::from_secs(20);
