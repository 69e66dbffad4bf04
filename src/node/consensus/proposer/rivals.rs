//! What a proposer does when another one works on the same key. Safety depends on none of this.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::Proposer;
use super::homes::{Homes, is_large};
use super::large::LargePromise;
use super::round::Round;
use crate::consensus::budget::ROUNDS;
use crate::context::NodeContext;
use crate::peers::ring_wait::wait_for_ring;
use quorate_core::model::{HashedKey, LARGE_COLLECTION_BYTES, Stamp, Version, lock};
use quorate_protocol::times::late_after;
use quorate_protocol::{ProposerChoice, ProposerFacts, ProposerRole, UpdateOp};

impl Proposer {
    /// Sets whether this node is about to stop.
    pub fn set_stopping(&self, is_stopping: bool) {
        self.0.is_stopping.store(is_stopping, Ordering::Relaxed);
    }

    /// Whether this node proposes for others. If it has just started, it may not even know the ring. If it is about to stop,
    /// gossip informs the others at different times, and they would not agree on the first home meanwhile.
    #[must_use]
    pub fn is_willing(&self, now: Instant) -> bool {
        self.0
            .node
            .replica()
            .is_none_or(|replica| replica.has_waited(now))
            && !self.0.is_stopping.load(Ordering::Relaxed)
    }

    /// Updates of a key begin now. Returns whether this node has lately met another proposer on it.
    pub(in crate::consensus) fn has_rival(&self, key: &[u8], now: Instant) -> bool {
        let key_hash = self.0.node.hasher.hash(key);
        lock(&self.0.node.busy_keys).on_update(key_hash, now)
    }

    /// Whether updates that have come to this home only because it is near are for the key's first home instead.
    #[must_use]
    pub fn declines_near(&self, key: HashedKey<'_>, held_bytes: u64, now: Instant) -> bool {
        let node = &self.0.node;
        let facts = ProposerFacts {
            has_rival: self.has_rival(key.bytes, now),
            is_large: held_bytes >= LARGE_COLLECTION_BYTES as u64,
            ..ProposerFacts::default()
        };
        ProposerChoice::choose(facts) == ProposerChoice::FirstHome
            && node
                .liveness(&node.view.borrow(), now)
                .is_preceded(key.partition)
    }

    /// Another proposer has preempted updates of this node's clients.
    pub(crate) fn on_preempted(&self, key: &[u8]) {
        self.0.stats.preemptions.fetch_add(1, Ordering::Relaxed);
        self.hand_over(key);
    }

    /// Leaves the next updates of a key to its first home, which serves all nodes in turn.
    pub(in crate::consensus) fn hand_over(&self, key: &[u8]) {
        let node = &self.0.node;
        let is_new =
            lock(&node.busy_keys).on_rival(node.hasher.hash(key), node.env.clock.monotonic());
        self.0
            .stats
            .handovers
            .fetch_add(is_new.into(), Ordering::Relaxed);
    }

    /// A home has promised with a large value that this node lacks. Returns whether other homes propose instead. They bring
    /// this one up to date meanwhile, whereas all clients of the key would wait while it fetched the value.
    pub(super) fn gives_way(
        &self,
        op: &UpdateOp,
        promise: &LargePromise,
        round: &Round<'_>,
    ) -> bool {
        let kept = self.kept_replies();
        if promise.bytes < FETCHED_BYTES_MAX
            || round.homes.own().is_none()
            || op
                .with_unrecorded_replies()
                .any(|id| !kept.covers(id.coordinator))
        {
            return false;
        }
        let key_hash = self.0.node.hasher.hash(round.key);
        let held = round.homes.held();
        held < Some(promise.held.stamp)
            && lock(&self.0.large_keys).on_behind(
                key_hash,
                held,
                promise.bytes,
                round.homes.now.monotonic,
            )
    }

    /// True if this proposer has given way on a key, and has received nothing newer since. Its ballots would only get
    /// in the way of what it lacks.
    pub(super) fn is_behind(&self, key_hash: u64, homes: &Homes<'_>) -> bool {
        let large_keys = lock(&self.0.large_keys);
        let behind_at = large_keys.behind_at(key_hash, homes.now.monotonic).copied();
        drop(large_keys);
        behind_at.is_some_and(|outdated| outdated == homes.held())
    }

    /// Whether another home should apply these updates: see [`ProposerRole::gives_up`].
    pub(super) fn leaves_to_others(&self, op: &UpdateOp, round: &Round<'_>) -> bool {
        let node = &self.0.node;
        let role = ProposerRole {
            is_for_own_clients: round.is_own,
            is_home: round.homes.own().is_some(),
        };
        let view = Arc::clone(&node.view.borrow());
        let liveness = node.liveness(&view, round.homes.now.monotonic);
        role.gives_up(op, &liveness, node.hashed(&view, round.key).partition)
    }

    /// A home that is down must not hold up a round that needs all others: after a refusal, or for a lineage that a
    /// majority lacks. Two proposers whose rounds all take that long would preempt each other without end.
    pub(super) fn end_soon(&self, op: &UpdateOp, round: &mut Round<'_>) {
        let is_refused = op.is_refused();
        if !(is_refused || op.waits_for_lineage()) || op.proposal().is_some_and(is_large) {
            return;
        }
        let NodeContext {
            env,
            contacts,
            timeout,
            ..
        } = &*self.0.node;
        let now = env.clock.monotonic();
        let rest = round.homes.peers(op.unreplied()).map(|(_, tag)| tag);
        round.end_soon(if !is_refused {
            // What they know is lost otherwise. So each gets the time of a whole round, but only once.
            contacts.silent_since(rest, now) + *timeout / ROUNDS
        } else if op.may_pass_next_round() || op.offered().is_some() {
            contacts.silent_from(rest, now)
        } else {
            // Another round would need the same homes.
            now + late_after(contacts.slow_after(rest))
        });
    }

    /// Waits for about this time, randomly varied because other proposers may be retrying as well. A change of the
    /// ring ends the pause, also one that came during the round.
    async fn pause(&self, about: Duration, round: &Round<'_>) {
        if about.is_zero() || self.0.node.view.borrow().version() != round.homes.ring() {
            return;
        }
        let env = &self.0.node.env;
        let pause = about.mul_f64(0.5 + env.rng.fraction());
        let until = (env.clock.monotonic() + pause).min(round.budget.deadline());
        wait_for_ring(&self.0.node.view, until).await;
    }

    /// Pauses before another round.
    ///
    /// Pauses double so that proposers that preempt each other get out of step. That does not help against one that keeps
    /// succeeding: it would only keep the key for longer.
    pub(super) async fn back_off(
        &self,
        op: &UpdateOp,
        round: &Round<'_>,
        pause: Duration,
        rival: &mut Rival,
    ) {
        let has_won = op.is_preempted() && rival.has_won(round.homes.held(), op.ballot());
        let pause = if has_won {
            pause.min(PAUSE_AFTER_LOSS)
        } else {
            pause
        };
        self.pause(pause, round).await;
    }
}

/// The last result of another proposer that this node's copy has shown.
#[derive(Debug, Default)]
pub(super) struct Rival(Option<Stamp>);

impl Rival {
    /// Whether there is a new one. `own`: the ballot of the round that has failed.
    fn has_won(&mut self, held: Option<Stamp>, own: Version) -> bool {
        held.is_some_and(|held| held.value != own && self.0.replace(held) != Some(held))
    }
}

/// A shorter value is fetched within some milliseconds.
const FETCHED_BYTES_MAX: usize = 1024 * 1024;
/// As long as the first pause.
const PAUSE_AFTER_LOSS: Duration = Duration::from_millis(2);
