//! Measures periodically how far the peers' wall clocks are from this node's.
//!
//! A peer's reading is taken as its time in the middle between request and response (Cristian,
//! *Probabilistic clock synchronization*, 1989), so the error is at most half the round trip. Between two
//! readings it is extrapolated with the uptime, so a step of this machine's wall clock does not
//! distort it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};

use super::lead_file::store_leads;
use crate::membership::until_check_in;
use quorate_core::model::{HlcTime, Lead, Millis, NodeTag, lock};
use quorate_core::ring::{Role, View};
use quorate_core::wire::call;
use quorate_env::{Clock, until_tick};
use quorate_net::{CallError, Lane, Response};
use quorate_node::clock::agreed_clock::{AgreedClock, MachineTime};
use quorate_node::clock::clock_verdict::{ClockOffset, Verdict, is_most};
use quorate_node::clock::correction::{Correction, KnownClocks};
use quorate_node::clock::trust::JUMP_MS;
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
    /// The offset of the agreed clock that the log has named last, in milliseconds.
    logged_ms: AtomicI64,
    /// The lead of the agreed clock, for the disk.
    lead: watch::Sender<Lead>,
}

/// The clocks of a peer at one moment.
#[derive(Debug, Clone, Copy)]
struct Reading {
    machine: Millis,
    agreed: Millis,
    hybrid: Millis,
    /// The uptime of this machine at the moment of the reading.
    at: Duration,
    error_ms: i64,
}

impl Reading {
    /// How far the peer's clocks in this reading are ahead of this machine's clock.
    fn offset(&self, now: MachineTime) -> ClockOffset {
        let ahead_ms = |theirs| now.behind_ms(theirs, self.at);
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
            lead: watch::Sender::new(agreed.lead()),
            agreed,
            readings: Mutex::default(),
            unanswered: Mutex::default(),
            verdict: Mutex::default(),
            logged_ms: AtomicI64::new(0),
        })
    }

    /// Keeps the machine's clock out of the hybrid clock until a time is agreed on. Call it before the node sends anything.
    pub fn distrust_machine(&self) {
        let env = &self.node.env;
        env.tasks.spawn_named(
            "the writer of leads",
            store_leads(self.lead.subscribe(), env.clone()),
        );
        self.replica.clock.trust.unset();
        let view = Arc::clone(&self.node.view.borrow());
        self.correct(&view, false);
    }

    /// Probes for as long as the environment's tasks run: one peer after the other while all clocks are as expected, new
    /// peers at once, and all of them when a clock has jumped or this node's is wrong.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let clock = &*self.node.env.clock;
            let trust = &self.replica.clock.trust;
            let mut views = self.node.view.clone();
            let mut requested = clock.monotonic();
            self.probe_all().await;
            trust.watch_for_jumps(true);
            let mut difference = self.correction_ms();
            loop {
                let is_urgent = !trust.is_set() && !lock(&self.unanswered).is_empty();
                let pause = match (is_urgent, self.node.neighbours.is_proxy()) {
                    (true, _) => until_tick(clock, RETRY),
                    (false, true) => until_check_in(&self.node),
                    (false, false) => until_tick(clock, POLL_INTERVAL),
                };
                let is_changed = tokio::select! {
                    biased;
                    changed = views.changed() => if changed.is_ok() { true } else { return },
                    () = trust.until_jump() => false,
                    () = sleep(pause) => false,
                };
                let view = Arc::clone(&views.borrow_and_update());
                let interval = if view.members().len() <= FEW {
                    INTERVAL_OF_FEW
                } else {
                    INTERVAL
                };
                let is_due = requested.elapsed() + POLL_INTERVAL * 3 / 4 >= interval;
                if is_due {
                    requested = clock.monotonic();
                }
                let has_jumped = trust.has_jumped();
                let is_in_doubt = has_jumped
                    || !trust.is_set()
                    || self.correction_ms().abs_diff(difference) > STEP_MS;
                if is_changed || is_in_doubt || is_due {
                    if is_in_doubt || !self.probe_some(&view, is_due).await {
                        self.probe_all().await;
                    }
                    let before = std::mem::replace(&mut difference, self.correction_ms());
                    if has_jumped || (is_due && !trust.has_jumped()) {
                        // If the jump was another node's, it would otherwise cause one probe after the other.
                        trust.watch_for_jumps(!has_jumped || difference > before + 1);
                    }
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
            .filter_map(|member| Some((before.get(&member.tag)?.at, member.tag)))
            .min();
        let oldest = oldest.map(|(_, peer)| peer);
        // An overloaded ring gets new views all the time. To ask again with each would keep it overloaded.
        let unanswered = lock(&self.unanswered).clone();
        self.read(view, |peer| {
            let is_unread = !before.contains_key(&peer);
            oldest == Some(peer) || (is_unread && (is_due || !unanswered.contains(&peer)))
        })
        .await;
        let now = self.agreed.machine_time();
        let known = self.known_by(now);
        let is_stepped = oldest.is_some_and(|peer| {
            let expected = before[&peer].offset(now).ahead_ms;
            known
                .get(&peer)
                .is_some_and(|read| read.ahead_ms.abs_diff(expected) > STEP_MS)
        });
        let agreed_ms = self.agreed.offset_ms(now).unwrap_or(0);
        let is_right = |wanted: Correction| {
            wanted.offset_ms.abs_diff(agreed_ms) < JUMP_MS && wanted.lead_ms == self.lead_ms()
        };
        let drift_max = self.replica.clock.drift_max_ms();
        let verdict = Verdict::of(
            known.into_values(),
            agreed_ms,
            drift_max,
            Self::judges(view),
        );
        let is_confirmed = !is_stepped
            && self.wanted(view, now, true).is_none_or(is_right)
            && verdict.refusing == 0
            && self.verdict().is_none_or(|before| before.refusing == 0)
            && self
                .replica
                .clock
                .ahead(self.node.env.clock.wall())
                .is_none();
        if is_confirmed {
            self.judge(view);
        }
        is_confirmed
    }

    /// How far the agreed clock is ahead of the machine's.
    fn correction_ms(&self) -> i64 {
        let now = self.agreed.machine_time();
        self.agreed.offset_ms(now).unwrap_or(0)
    }

    /// Probes all reachable peers, forgets the readings of the others, and acts on the result.
    pub fn probe_all(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let view = Arc::clone(&self.node.view.borrow());
            self.read(&view, |_| true).await;
            self.judge(&view);
        })
    }

    /// How many clocks count. An epoch from before 0.2.0 may still name proxies, which are not asked.
    fn judges(view: &View) -> usize {
        view.members()
            .iter()
            .filter(|member| member.role == Role::Member)
            .count()
    }

    /// Reads the clocks of some reachable peers, and forgets those of the unreachable ones.
    async fn read(&self, view: &View, is_wanted: impl Fn(NodeTag) -> bool) {
        let members = view.members().iter();
        let peers = members.filter(|member| member.reachable && member.tag != self.node.self_tag);
        let peers: Vec<NodeTag> = peers.map(|member| member.tag).collect();
        self.readings().retain(|peer, _| peers.contains(peer));
        lock(&self.unanswered).retain(|peer| peers.contains(peer) && !is_wanted(*peer));
        let ask = |peer| {
            let reply = self.request_clock(peer);
            // Resolves at the call's deadline at the latest.
            async move { (peer, async { reply?.await.ok()? }.await) }
        };
        let wanted = peers.into_iter().filter(|peer| is_wanted(*peer));
        let mut replies: FuturesUnordered<_> = wanted.map(ask).collect();
        let is_urgent = !self.replica.clock.trust.is_set() || self.replica.clock.trust.has_jumped();
        if is_urgent {
            // They say nothing about the time for which this machine may have stood still.
            self.readings().clear();
        }
        while let Some((peer, reading)) = replies.next().await {
            lock(&self.unanswered).extend(reading.is_none().then_some(peer));
            match reading {
                Some(reading) => _ = self.readings().insert(peer, reading),
                None => _ = self.readings().remove(&peer),
            }
            if is_urgent {
                self.correct(view, false);
            }
        }
    }

    fn lead_ms(&self) -> i64 {
        i64::try_from(self.agreed.lead().ms()).unwrap_or(i64::MAX)
    }

    /// What the agreed clock should show. `is_complete`: no further reply is awaited.
    fn wanted(&self, view: &View, now: MachineTime, is_complete: bool) -> Option<Correction> {
        let own = view.member(self.node.self_tag);
        let is_member = own.is_some_and(|own| own.role == Role::Member);
        let members = Self::judges(view);
        let known = KnownClocks {
            peers: &Vec::from_iter(self.known_by(now).into_values()),
            is_complete,
            agreed_ms: self.agreed.offset_ms(now),
            lead_ms: self.lead_ms(),
            is_member,
            is_alone: is_member && members == 1 && !view.waits_for_ring(),
            members,
            drift_max_ms: self.replica.clock.drift_max_ms(),
        };
        known.correction()
    }

    /// Corrects the agreed clock, if enough is known.
    fn correct(&self, view: &View, is_complete: bool) {
        let now = self.agreed.machine_time();
        let Some(wanted) = self.wanted(view, now, is_complete) else {
            return;
        };
        let wanted_ms = wanted.offset_ms;
        let clock = &self.replica.clock;
        let before_ms = self.agreed.offset_ms(now);
        let moved_ms = wanted_ms.saturating_sub(before_ms.unwrap_or_else(|| self.lead_ms()));
        // Peers refuse a clock that is this far ahead, so none has followed it.
        let is_refused = moved_ms < -clock.drift_max_ms() && !self.readings().is_empty();
        if before_ms.is_none() || is_refused {
            self.agreed.step(now, wanted_ms);
        } else if moved_ms != 0 {
            self.agreed.slew(now, wanted_ms);
        }
        self.set_lead(Lead::from_ms(wanted.lead_ms.unsigned_abs()));
        clock.trust.set();
        self.log_correction(wanted_ms.saturating_sub(wanted.lead_ms), moved_ms);
    }

    fn set_lead(&self, lead: Lead) {
        self.agreed.set_lead(lead);
        if self
            .lead
            .send_if_modified(|before| std::mem::replace(before, lead) != lead)
        {
            info!(
                lead_ms = lead.ms(),
                "the machines' clocks are behind the ring's time: TTLs go on as they were, and clients get the machines' time"
            );
        }
    }

    /// `civil_ms`: how far civil time is ahead of this machine's clock.
    fn log_correction(&self, civil_ms: i64, moved_ms: i64) {
        let error_ms = self
            .readings()
            .values()
            .map(|reading| reading.error_ms)
            .max();
        let is_certain =
            |ms: i64| ms.unsigned_abs() > JUMP_MS + 2 * error_ms.unwrap_or(0).unsigned_abs();
        let since_logged_ms = civil_ms.saturating_sub(self.logged_ms.load(Ordering::Relaxed));
        if is_certain(since_logged_ms) || moved_ms.unsigned_abs() > STEP_MS {
            self.logged_ms.store(civil_ms, Ordering::Relaxed);
            let machine_ahead_ms = civil_ms.saturating_neg();
            if is_certain(civil_ms) {
                warn!(
                    machine_ahead_ms,
                    moved_ms,
                    "corrected this node's clock: its machine disagrees with the other members"
                );
            } else {
                info!(
                    machine_ahead_ms,
                    moved_ms, "corrected this node's clock: it agrees with its machine"
                );
            }
        }
    }

    /// Acts on the peers' clocks: corrects this node's agreed clock, resets its hybrid clock, or stops it from
    /// coordinating requests.
    fn judge(&self, view: &View) {
        self.correct(view, true);
        let members = Self::judges(view);
        let drift_max = self.replica.clock.drift_max_ms();
        let machine = self.agreed.machine_time();
        let verdict = |own_ahead| {
            let offsets = self.known_by(machine).into_values();
            Verdict::of(offsets, own_ahead, drift_max, members)
        };
        let is_refused = || {
            let wall = self.node.env.clock.wall();
            let ahead = self
                .replica
                .clock
                .read(wall)
                .millis()
                .ahead_of(machine.wall());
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
        self.known_by(self.agreed.machine_time())
    }

    /// The known clock offsets relative to this time of the machine.
    fn known_by(&self, now: MachineTime) -> BTreeMap<NodeTag, ClockOffset> {
        let readings = self.readings();
        let offsets = readings.iter();
        offsets
            .map(|(&peer, reading)| (peer, reading.offset(now)))
            .collect()
    }

    fn request_clock(
        &self,
        peer: NodeTag,
    ) -> Option<impl Future<Output = Result<Option<Reading>, CallError>> + use<>> {
        let clock = &self.agreed;
        let mut operations = self.node.frame(clock.wall());
        operations.push(call::Clock);
        let deadline = clock.monotonic() + ANSWER_MAX;
        let requested = clock.running_for();
        let clock = Arc::clone(clock);
        let replica = Arc::clone(&self.replica);
        let read = move |response: &mut Response<'_>| {
            replica.clock.note(response.clock, clock.wall());
            // After a step forwards, older readings would make this node refuse its own writes.
            replica
                .clock
                .note_peer(peer, response.clock, clock.monotonic());
            let now = clock.running_for();
            let clocks = response.reply_to::<call::Clock>()?.ok();
            Ok(clocks.map(|clocks| {
                Reading::new(
                    clocks.machine,
                    clocks.agreed,
                    response.clock,
                    requested,
                    now,
                )
            }))
        };
        self.node
            .call(peer, Lane::Foreground, deadline)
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
        requested: Duration,
        replied: Duration,
    ) -> Self {
        let half = replied.saturating_sub(requested) / 2;
        Self {
            machine,
            agreed,
            hybrid: hybrid.millis(),
            at: requested + half,
            error_ms: half.as_millis() as i64 + 1,
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(10);
/// In a small ring, frequent probes cost nearly nothing.
const INTERVAL_OF_FEW: Duration = Duration::from_secs(2);
const FEW: usize = 32;
/// How often a member checks whether its machine's clock was stepped. A proxy does so when it checks in, and is awake anyway.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Requests wait for the first agreed time, so a failed probe is repeated soon.
const RETRY: Duration = Duration::from_millis(100);
const STEP_MS: u64 = 500;
const ANSWER_MAX: Duration = Duration::from_secs(1);
