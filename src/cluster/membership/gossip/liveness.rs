//! Which nodes are alive. Pure: heartbeats, requests and time come in as events.
//!
//! Heartbeats travel slowly in a quiet ring, so their age says little. As in SWIM (Das, Gupta and Motivala, 2002), a node
//! is *suspected* when it does not reply, and the suspicion is gossiped. A greater heartbeat refutes it. Otherwise the node
//! counts as down, until its heartbeat grows again.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::gossip_id::GossipId;
use quorate_core::model::NodeTag;

/// The failure detector of one run of gossip.
#[derive(Debug)]
pub(crate) struct Liveness {
    own: GossipId,
    interval: Duration,
    nodes: BTreeMap<GossipId, Pulse>,
    observed_at: Option<Instant>,
}

#[derive(Debug)]
struct Pulse {
    heartbeat: u64,
    /// When the heartbeat last grew, or was first seen.
    advanced_at: Instant,
    /// Since when this node has been waiting for a message from it.
    unanswered_since: Option<Instant>,
    /// Since when another node has been waiting, which knew the present heartbeat.
    suspected_since: Option<Instant>,
    is_live: bool,
}

impl Liveness {
    pub(crate) const fn new(own: GossipId, interval: Duration) -> Self {
        Self {
            own,
            interval,
            nodes: BTreeMap::new(),
            observed_at: None,
        }
    }

    pub(crate) const fn set_interval(&mut self, interval: Duration) {
        self.interval = interval;
    }

    /// Takes over the heartbeats of all nodes that gossip knows. Returns whether one has come, gone or come alive.
    pub(crate) fn on_heartbeats(
        &mut self,
        heartbeats: &BTreeMap<GossipId, u64>,
        now: Instant,
    ) -> bool {
        // If this process has not run for a while, replies may be waiting in its own queues.
        let was_paused = self
            .observed_at
            .replace(now)
            .is_some_and(|at| now > at + self.reply_max() * 3);
        let before = self.nodes.len();
        self.nodes.retain(|id, _| heartbeats.contains_key(id));
        let mut has_changed = self.nodes.len() != before;
        for (&id, &heartbeat) in heartbeats.iter().filter(|(id, _)| **id != self.own) {
            let pulse = self.nodes.entry(id).or_insert_with(|| {
                has_changed = true;
                Pulse {
                    heartbeat,
                    advanced_at: now,
                    unanswered_since: None,
                    suspected_since: None,
                    is_live: false,
                }
            });
            if heartbeat > pulse.heartbeat {
                pulse.heartbeat = heartbeat;
                pulse.advanced_at = now;
                pulse.suspected_since = None;
                has_changed |= !std::mem::replace(&mut pulse.is_live, true);
            }
            if was_paused && pulse.is_live {
                pulse.unanswered_since = pulse.unanswered_since.and(Some(now));
                pulse.suspected_since = pulse.suspected_since.and(Some(now));
            }
        }
        has_changed
    }

    /// A message from this peer has been expected since this time.
    pub(crate) fn on_request(&mut self, peer: NodeTag, since: Instant) {
        for pulse in self.starts_of(peer).filter(|pulse| pulse.is_live) {
            pulse.unanswered_since = Some(pulse.unanswered_since.map_or(since, |at| at.min(since)));
        }
    }

    /// No message from this peer is expected any more.
    pub(crate) fn on_reply(&mut self, peer: NodeTag) {
        self.starts_of(peer)
            .for_each(|pulse| pulse.unanswered_since = None);
    }

    /// Takes over what [`Self::suspects`] has returned on another node. Reads at most [`SUSPECTS_MAX`] of them.
    pub(crate) fn on_suspects(&mut self, text: &str, now: Instant) {
        let since = now.checked_sub(self.reply_max()).unwrap_or(now);
        let parse = |word: &str| {
            let (tag, heartbeat) = word.split_once(':')?;
            Some((NodeTag(tag.parse().ok()?), heartbeat.parse::<u64>().ok()?))
        };
        for (peer, heartbeat) in text.split(' ').take(SUSPECTS_MAX).filter_map(parse) {
            // Not smaller heartbeats too: they may be those of its next start.
            for pulse in self
                .starts_of(peer)
                .filter(|pulse| pulse.heartbeat == heartbeat)
            {
                pulse.suspected_since.get_or_insert(since);
            }
        }
    }

    /// Marks the nodes as down that have been silent for too long. Returns whether there are new ones.
    pub(crate) fn conclude(&mut self, now: Instant) -> bool {
        let reply_max = self.reply_max();
        let mut has_changed = false;
        let mut nodes = self
            .nodes
            .iter_mut()
            .filter(|(_, pulse)| pulse.is_live)
            .peekable();
        let mut previous = None;
        while let Some((id, pulse)) = nodes.next() {
            // Of several starts of one node, a reply does not show which one runs.
            let next = nodes.peek().map(|(next, _)| next.tag);
            if [previous.replace(id.tag), next, Some(self.own.tag)].contains(&Some(id.tag)) {
                pulse
                    .suspected_since
                    .get_or_insert(now + reply_max * SILENT_REPLIES);
            }
            if now >= pulse.down_at(reply_max) {
                pulse.is_live = false;
                has_changed = true;
            }
        }
        has_changed
    }

    pub(crate) fn is_live(&self, id: GossipId) -> bool {
        id == self.own || self.nodes.get(&id).is_some_and(|pulse| pulse.is_live)
    }

    /// The other nodes, each with whether it is alive.
    pub(crate) fn all(&self) -> impl Iterator<Item = (GossipId, bool)> {
        self.nodes.iter().map(|(id, pulse)| (*id, pulse.is_live))
    }

    /// The live nodes whose reply is late.
    pub(crate) fn late(&self, now: Instant) -> impl Iterator<Item = GossipId> {
        let nodes = self.nodes.iter();
        nodes
            .filter(move |(_, pulse)| pulse.is_live && self.is_late(pulse, now))
            .map(|(id, _)| *id)
    }

    /// The nodes whose reply is late, as text for the others.
    pub(crate) fn suspects(&self, now: Instant) -> String {
        let mut late: Vec<_> = self
            .nodes
            .iter()
            .filter(|(_, pulse)| self.is_late(pulse, now))
            .collect();
        late.sort_by_key(|(_, pulse)| std::cmp::Reverse(pulse.unanswered_since));
        let words = late
            .iter()
            .take(SUSPECTS_MAX)
            .map(|(id, pulse)| format!("{}:{}", id.tag.0, pulse.heartbeat));
        words.collect::<Vec<_>>().join(" ")
    }

    /// The live nodes that are suspected, or whose heartbeat is older than `age_max`.
    pub(crate) fn doubted(&self, now: Instant, age_max: Duration) -> Vec<GossipId> {
        let is_doubted = |(_, pulse): &(&GossipId, &Pulse)| {
            self.is_late(pulse, now)
                || pulse.suspected_since.is_some()
                || now >= pulse.advanced_at + age_max
        };
        let live = self.nodes.iter().filter(|(_, pulse)| pulse.is_live);
        live.filter(is_doubted).map(|(id, _)| *id).collect()
    }

    /// When the first reply of a live node is late.
    pub(crate) fn reply_due(&self) -> Option<Instant> {
        let live = self.nodes.values().filter(|pulse| pulse.is_live);
        Some(live.filter_map(|pulse| pulse.unanswered_since).min()? + self.reply_max())
    }

    /// Whether there are so many nodes that gossip must save work, and news take longer.
    pub(crate) fn is_large(&self) -> bool {
        self.nodes.len() > SMALL_RING_MAX
    }

    fn is_late(&self, pulse: &Pulse, now: Instant) -> bool {
        pulse
            .unanswered_since
            .is_some_and(|since| now >= since + self.reply_max())
    }

    fn reply_max(&self) -> Duration {
        self.interval * if self.is_large() { 2 } else { 1 }
    }

    fn starts_of(&mut self, tag: NodeTag) -> impl Iterator<Item = &mut Pulse> {
        let first = GossipId {
            tag,
            incarnation: 0,
            addr: ([0; 4], 0).into(),
        };
        let from = self.nodes.range_mut(first..);
        from.map_while(move |(id, pulse)| (id.tag == tag).then_some(pulse))
    }
}

impl Pulse {
    fn down_at(&self, reply_max: Duration) -> Instant {
        let silence_max = reply_max * SILENT_REPLIES;
        let unanswered = self.unanswered_since.map(|since| {
            // The last heartbeats of a dead node arrive just after the ring has woken up. Later ones show that others reach it.
            if self.advanced_at > since + silence_max / 2 {
                self.advanced_at + silence_max * 2
            } else {
                since + silence_max
            }
        });
        let suspected = self.suspected_since.map(|since| since + silence_max);
        let unheard = self.advanced_at + reply_max * UNHEARD_REPLIES;
        unanswered
            .into_iter()
            .chain(suspected)
            .fold(unheard, Instant::min)
    }
}

/// A node is down after this many times the wait for one reply. It has been asked again meanwhile.
const SILENT_REPLIES: u32 = 4;
/// A node is down after its heartbeat has stood still for this many times the wait for one reply. This covers a node that no
/// other suspects, because none that is connected to it is left.
const UNHEARD_REPLIES: u32 = 40;
/// The most suspects that a node names: about a kilobyte of text.
const SUSPECTS_MAX: usize = 32;
const SMALL_RING_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    const INTERVAL: Duration = Duration::from_millis(300);

    fn id(tag: u64) -> GossipId {
        GossipId {
            tag: NodeTag(tag),
            incarnation: 1,
            addr: ([127, 0, 0, 1], 1).into(),
        }
    }

    /// Node 1 is alive, with the heartbeat 2.
    fn detector(now: Instant) -> Liveness {
        let mut liveness = Liveness::new(id(0), INTERVAL);
        assert!(
            !observe(&mut liveness, 1, now),
            "the first heartbeat may be old"
        );
        assert!(observe(&mut liveness, 2, now));
        liveness
    }

    fn observe(liveness: &mut Liveness, heartbeat: u64, now: Instant) -> bool {
        liveness.on_heartbeats(&[(id(1), heartbeat)].into(), now);
        liveness.conclude(now);
        liveness.is_live(id(1))
    }

    /// The first of twenty rounds in which node 1 is down.
    fn down_in(liveness: &mut Liveness, start: Instant, heartbeat: fn(u32) -> u32) -> Option<u32> {
        (1..20).find(|&round| !observe(liveness, heartbeat(round).into(), start + INTERVAL * round))
    }

    #[test]
    fn silence_counts_only_after_a_request_and_without_new_heartbeats() {
        let start = SystemClock.monotonic();
        assert_eq!(down_in(&mut detector(start), start, |_| 2), None);
        let after_request = |heartbeat| {
            let mut liveness = detector(start);
            liveness.on_request(NodeTag(1), start);
            down_in(&mut liveness, start, heartbeat)
        };
        assert_eq!(after_request(|_| 2), Some(4));
        assert_eq!(after_request(|_| 3), Some(4));
        assert_eq!(after_request(|round| 2 + round), None);
    }

    #[test]
    fn a_suspicion_spreads_unless_a_heartbeat_refutes_it() {
        let start = SystemClock.monotonic();
        let mut waiting = detector(start);
        waiting.on_request(NodeTag(1), start);
        assert_eq!(waiting.suspects(start), "");
        let after_suspicion = |heartbeat| {
            let mut other = detector(start);
            other.on_suspects(&waiting.suspects(start + INTERVAL), start + INTERVAL);
            down_in(&mut other, start, heartbeat)
        };
        assert_eq!(after_suspicion(|_| 2), Some(4));
        assert_eq!(after_suspicion(|_| 3), None);
    }

    #[test]
    fn a_pause_of_this_node_is_not_blamed_on_the_peer() {
        let start = SystemClock.monotonic();
        let mut liveness = detector(start);
        liveness.on_request(NodeTag(1), start);
        assert!(observe(&mut liveness, 2, start + INTERVAL * 10));
    }
}
