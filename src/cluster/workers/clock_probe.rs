//! Measures periodically how far the peers' wall clocks are from this node's.
//!
//! A peer's reading is taken as its time in the middle between request and response (Cristian,
//! *Probabilistic clock synchronization*, 1989), so the error is at most half the round trip. Between two
//! readings it is extrapolated with the monotonic clock, so a step of this machine's wall clock does not
//! distort it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use quorate_core::model::{HlcTime, Millis, NodeTag, lock};
use quorate_core::ring::{Role, View};
use quorate_core::wire::{Answer, Operation};
use quorate_env::until_tick;
use quorate_net::{CallError, Lane, Response};
use quorate_node::clock::agreed_clock::AgreedClock;
use quorate_node::clock::clock_verdict::{ClockOffset, Verdict, is_most};
use quorate_node::context::NodeContext;
use quorate_node::replica::Replica;

/// Requests the clocks of the peers and acts on them.
pub struct ClockProbe {
    node: NodeContext,
    replica: Arc<Replica>,
    agreed: Arc<AgreedClock>,
    readings: Mutex<BTreeMap<NodeTag, Reading>>,
    /// The reachable peers whose last probe has failed.
    unanswered: Mutex<BTreeSet<NodeTag>>,
    verdict: Mutex<Option<Verdict>>,
}

/// The clocks of a peer at one moment.
#[derive(Debug, Clone, Copy)]
struct Reading {
    machine: Millis,
    agreed: Millis,
    hybrid: Millis,
    at: Instant,
    error_ms: i64,
}

impl Reading {
    /// How far these clocks are ahead of `wall` at `now`.
    fn offset(&self, now: Instant, wall: Millis) -> ClockOffset {
        let since = now.saturating_duration_since(self.at);
        let ahead_ms = |theirs: Millis| {
            let theirs = theirs.saturating_add(since);
            i64::try_from(i128::from(theirs.0) - i128::from(wall.0)).unwrap_or(i64::MAX)
        };
        ClockOffset {
            ahead_ms: ahead_ms(self.machine),
            agreed_ahead_ms: ahead_ms(self.agreed),
            hybrid_ahead_ms: ahead_ms(self.hybrid),
            error_ms: self.error_ms,
        }
    }
}

impl ClockProbe {
    /// A probe without any readings yet.
    #[must_use]
    pub fn new(node: NodeContext, replica: Arc<Replica>, agreed: Arc<AgreedClock>) -> Arc<Self> {
        Arc::new(Self {
            node,
            replica,
            agreed,
            readings: Mutex::default(),
            unanswered: Mutex::default(),
            verdict: Mutex::default(),
        })
    }

    /// Probes for as long as the environment's tasks run: one peer after the other while all clocks are as expected, new
    /// peers at once, and all of them when a clock is stepped or this node's is wrong.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut view = self.node.view.clone();
            let mut requested = self.node.env.clock.monotonic();
            self.probe_all().await;
            let mut difference = self.correction_ms();
            loop {
                let changed = timeout(
                    until_tick(&*self.node.env.clock, POLL_INTERVAL),
                    view.changed(),
                )
                .await;
                if matches!(changed, Ok(Err(_))) {
                    return;
                }
                let view = Arc::clone(&view.borrow_and_update());
                let interval = if view.members().len() <= FEW {
                    INTERVAL_OF_FEW
                } else {
                    INTERVAL
                };
                let is_stepped = self.correction_ms().abs_diff(difference) > STEP_MS;
                let is_due = requested.elapsed() + POLL_INTERVAL / 2 >= interval;
                if is_due {
                    requested = self.node.env.clock.monotonic();
                }
                if changed.is_ok() || is_stepped || is_due {
                    if is_stepped || !self.probe_some(&view, is_due).await {
                        self.probe_all().await;
                    }
                    difference = self.correction_ms();
                }
            }
        })
    }

    /// Probes the peers without a reading, and if `is_due` the one with the oldest. Returns false if all must be probed:
    /// extrapolated readings are good enough to confirm this node's clock, but not to correct it.
    async fn probe_some(&self, view: &View, is_due: bool) -> bool {
        let before = self.readings().clone();
        let others = view.members().iter().filter(|_| is_due);
        let oldest = others
            .filter_map(|of| Some((before.get(&of.tag)?.at, of.tag)))
            .min();
        let oldest = oldest.map(|(_, peer)| peer);
        // An overloaded ring gets new views all the time. To ask again with each would keep it overloaded.
        let unanswered = lock(&self.unanswered).clone();
        self.read(view, |peer| {
            let is_unread = !before.contains_key(&peer);
            oldest == Some(peer) || (is_unread && (is_due || !unanswered.contains(&peer)))
        })
        .await;
        let clock = &self.node.env.clock;
        let (now, machine) = (clock.monotonic(), clock.machine_wall());
        let known = self.known_by(machine);
        let is_stepped = oldest.is_some_and(|peer| {
            let expected = before[&peer].offset(now, machine).ahead_ms;
            known
                .get(&peer)
                .is_some_and(|read| read.ahead_ms.abs_diff(expected) > STEP_MS)
        });
        let (drift_max, members) = (self.replica.clock.drift_max_ms(), Self::judges(view));
        let verdict = Verdict::of(known.into_values(), 0, drift_max, members);
        let is_fine = |of: Verdict| of.refusing == 0 && of.correction_ms.is_none_or(|ms| ms == 0);
        let is_confirmed = !is_stepped
            && is_fine(verdict)
            && self.verdict().is_none_or(is_fine)
            && self.replica.clock.ahead(clock.wall()).is_none();
        if is_confirmed {
            self.judge(members);
        }
        is_confirmed
    }

    /// How far the agreed clock is ahead of the machine's.
    fn correction_ms(&self) -> i64 {
        let (agreed, machine) = (
            self.node.env.clock.wall().0,
            self.node.env.clock.machine_wall().0,
        );
        i64::try_from(i128::from(agreed) - i128::from(machine)).unwrap_or(i64::MAX)
    }

    /// Probes all reachable peers, forgets the readings of the others, and acts on the result.
    pub fn probe_all(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let view = Arc::clone(&self.node.view.borrow());
            self.read(&view, |_| true).await;
            self.judge(Self::judges(&view));
        })
    }

    /// How many clocks count. An epoch from before 0.2.0 may still name proxies, which are not asked.
    fn judges(view: &View) -> usize {
        view.members()
            .iter()
            .filter(|of| of.role == Role::Member)
            .count()
    }

    /// Reads the clocks of some reachable peers, and forgets those of the unreachable ones.
    async fn read(&self, view: &View, is_wanted: impl Fn(NodeTag) -> bool) {
        let members = view.members().iter();
        let peers = members.filter(|member| member.reachable && member.tag != self.node.self_tag);
        let peers: Vec<NodeTag> = peers.map(|member| member.tag).collect();
        self.readings().retain(|peer, _| peers.contains(peer));
        lock(&self.unanswered).retain(|peer| peers.contains(peer) && !is_wanted(*peer));
        let calls: Vec<_> = peers
            .into_iter()
            .filter(|peer| is_wanted(*peer))
            .filter_map(|peer| Some((peer, self.request_clock(peer)?)))
            .collect();
        for (peer, reply) in calls {
            // Resolves at the call's deadline at the latest.
            let reading = reply.await.ok().flatten();
            lock(&self.unanswered).extend(reading.is_none().then_some(peer));
            let mut readings = self.readings();
            match reading {
                Some(reading) => _ = readings.insert(peer, reading),
                // The monotonic clock stops while a machine is suspended, so an old reading may be behind.
                None => _ = readings.remove(&peer),
            }
        }
    }

    /// Acts on the peers' clocks: corrects this node's agreed clock, resets its hybrid clock, or stops it from
    /// coordinating requests.
    fn judge(&self, members: usize) {
        let drift_max = self.replica.clock.drift_max_ms();
        let machine = self.node.env.clock.machine_wall();
        let verdict = |own_ahead| {
            let offsets = self.known_by(machine).into_values();
            Verdict::of(offsets, own_ahead, drift_max, members)
        };
        if let Some(correction_ms) = verdict(0).correction_ms {
            self.agreed
                .agree_on(Millis(machine.0.saturating_add_signed(correction_ms)));
        }
        let is_refused = || {
            let wall = self.node.env.clock.wall();
            let ahead = self.replica.clock.read(wall).millis().0;
            let ahead = i128::from(ahead) - i128::from(machine.0);
            let ahead = i64::try_from(ahead).unwrap_or(i64::MAX);
            (verdict(ahead), self.replica.clock.ahead(wall))
        };
        let (mut present, ahead) = is_refused();
        let may_drop = present.is_refused() && self.has_nobody_followed(drift_max, members);
        if may_drop && self.node.neighbours.is_proxy() {
            self.replica.clock.forget_followers();
        }
        if let Some(drift) = ahead.filter(|_| may_drop)
            && self.replica.drop_clock(self.node.env.clock.wall())
        {
            warn!(%drift, "hybrid clock reset to the wall clock, because most nodes refused it");
            present = is_refused().0;
        }
        let ahead_ms = present.is_refused().then(|| {
            let offsets = self.known_by(machine).into_values();
            let behind = offsets.map(|offset| offset.agreed_ahead_ms);
            let behind = behind.min().unwrap_or(0).min(0).unsigned_abs();
            behind.max(1)
        });
        if self.replica.clock.set_refused(ahead_ms) {
            match ahead_ms {
                Some(ahead_ms) => warn!(
                    ahead_ms,
                    "most nodes refuse this node's clock: it coordinates no requests until the clock is right"
                ),
                None => info!("the other nodes accept this node's clock again"),
            }
        }
        *lock(&self.verdict) = Some(present);
    }

    /// Whether a majority of the ring has replied and none of these peers has accepted a version that is too
    /// far ahead. A peer that has accepted one has a hybrid clock at least as new. Then this node's clock cannot
    /// be reset: the hybrid clocks run ahead together until the wall clock has caught up.
    fn has_nobody_followed(&self, drift_max_ms: i64, members: usize) -> bool {
        let limit_ms = self.correction_ms().saturating_add(drift_max_ms);
        let known = self.known();
        let is_sane = |offset: &ClockOffset| offset.hybrid_ahead_ms <= limit_ms;
        known.values().all(is_sane) && is_most(known.len(), members)
    }

    /// The result of the last probe, if there was one.
    #[must_use]
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        *lock(&self.verdict)
    }

    /// The known clock offsets, by peer.
    #[must_use]
    pub fn known(&self) -> BTreeMap<NodeTag, ClockOffset> {
        self.known_by(self.node.env.clock.machine_wall())
    }

    /// The known clock offsets relative to `wall`.
    fn known_by(&self, wall: Millis) -> BTreeMap<NodeTag, ClockOffset> {
        let now = self.node.env.clock.monotonic();
        let readings = self.readings();
        let offsets = readings.iter();
        offsets
            .map(|(&peer, reading)| (peer, reading.offset(now, wall)))
            .collect()
    }

    fn request_clock(
        &self,
        peer: NodeTag,
    ) -> Option<impl Future<Output = Result<Option<Reading>, CallError>> + use<>> {
        let clock = &self.node.env.clock;
        let mut operations = self.node.frame(clock.wall());
        operations.push(&Operation::Clock);
        let requested = clock.monotonic();
        let (clock, replica) = (Arc::clone(clock), Arc::clone(&self.replica));
        let read = move |response: &mut Response<'_>| {
            replica.clock.note(response.clock, clock.wall());
            let now = clock.monotonic();
            Ok(match response.answers.read()? {
                Answer::Clock(machine, agreed) => Some(Reading::new(
                    machine,
                    agreed,
                    response.clock,
                    requested,
                    now,
                )),
                _ => None,
            })
        };
        self.node
            .call(peer, Lane::Foreground, requested + ANSWER_MAX)
            .send(&operations, read)
            .ok()
    }

    fn readings(&self) -> MutexGuard<'_, BTreeMap<NodeTag, Reading>> {
        // std Mutex: never held across an await.
        lock(&self.readings)
    }
}

impl fmt::Debug for ClockProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClockProbe")
            .field("readings", &self.readings)
            .finish_non_exhaustive()
    }
}

impl Reading {
    /// The reading of a peer, with the times of the request and of the response.
    fn new(
        machine: Millis,
        agreed: Millis,
        hybrid: HlcTime,
        requested: Instant,
        replied: Instant,
    ) -> Self {
        let half = replied.saturating_duration_since(requested) / 2;
        Self {
            machine,
            agreed,
            hybrid: hybrid.millis(),
            at: requested + half,
            error_ms: i64::try_from(half.as_millis()).map_or(i64::MAX, |half| half + 1),
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(10);
/// In a small ring, frequent probes cost nearly nothing.
const INTERVAL_OF_FEW: Duration = Duration::from_secs(2);
const FEW: usize = 32;
/// How often to check whether the machine's clock was stepped.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STEP_MS: u64 = 500;
const ANSWER_MAX: Duration = Duration::from_secs(1);
