//! What goes wrong, when and for how long.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate::env::SeededRng;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Memory, now};
use crate::scenario::Scenario;
use crate::world::capacity::Capacity;
use crate::world::network::Weather;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fault {
    CutOneWay,
    CutBothWays,
    Isolate,
    Split,
    CrashWithData,
    CrashWithoutData,
    CrashWithOldData,
    Pause,
    ClockOffset,
    ClockHour,
    ClockDrift,
    ClockStepBack,
    SlowNode,
    Loss,
    Duplication,
    Reordering,
    MembershipLies,
    DiskError,
    DiskLosesWrite,
    ClockWrongAtStart,
    ClockStill,
    Overload,
}

impl Fault {
    pub(crate) const ALL: [Self; 22] = [
        Self::CutOneWay,
        Self::CutBothWays,
        Self::Isolate,
        Self::Split,
        Self::CrashWithData,
        Self::CrashWithoutData,
        Self::CrashWithOldData,
        Self::Pause,
        Self::ClockOffset,
        Self::ClockHour,
        Self::ClockDrift,
        Self::ClockStepBack,
        Self::SlowNode,
        Self::Loss,
        Self::Duplication,
        Self::Reordering,
        Self::MembershipLies,
        Self::DiskError,
        Self::DiskLosesWrite,
        Self::ClockWrongAtStart,
        Self::ClockStill,
        Self::Overload,
    ];

    pub(crate) const fn loses_memory(self) -> bool {
        matches!(
            self,
            Self::CrashWithData
                | Self::CrashWithoutData
                | Self::CrashWithOldData
                | Self::DiskLosesWrite
                | Self::ClockWrongAtStart
        )
    }
}

impl Fault {
    /// The memory is lost, but not what is synced to the disk.
    pub(crate) const fn keeps_disk(self) -> bool {
        matches!(
            self,
            Self::CrashWithData | Self::CrashWithOldData | Self::ClockWrongAtStart
        )
    }

    pub(crate) const fn is_of_clocks(self) -> bool {
        matches!(
            self,
            Self::ClockOffset
                | Self::ClockHour
                | Self::ClockDrift
                | Self::ClockStepBack
                | Self::ClockWrongAtStart
                | Self::ClockStill
        )
    }
}

/// About the longest time between two faults, and about the longest that one lasts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) gap_ms: u64,
    pub(crate) lasts_ms: u64,
}

impl Pace {
    pub(crate) const USUAL: Self = Self {
        gap_ms: 5_000,
        lasts_ms: 6_000,
    };
}

/// The end of a fault: what to undo, and when.
struct Cure {
    after_ms: u64,
    undo: Undo,
}

enum Undo {
    Link(usize, usize),
    Believe(usize, usize),
    Start(usize, Memory),
    Resume(usize),
    Clock(usize),
    Standstill(usize),
    Slow(usize),
    Capacity(usize),
    Weather,
    Disk(usize),
}

/// The faults of one run.
pub(crate) struct Faults {
    rng: SeededRng,
    cures: Vec<Cure>,
    next_ms: u64,
    now_ms: u64,
    pub(crate) counts: BTreeMap<Fault, u64>,
    pub(crate) log: Vec<(u64, String)>,
    /// The faults that may occur. A node loses its memory only while all nodes are complete.
    kinds: Vec<Fault>,
    pace: Pace,
    /// The weather at the start.
    weather: Weather,
    /// How many more times a node may lose its memory.
    pub(crate) losses_left: u64,
    /// A member dies for good at the first of these milliseconds at which the ring can bear it. That is one of the losses.
    pub(crate) death_ms: Option<Range<u64>>,
}

impl Faults {
    pub(crate) fn new(seed: u64, kinds: Vec<Fault>) -> Self {
        Self {
            rng: SeededRng::from_seed(seed ^ 0x0066_6175_6c74),
            cures: Vec::new(),
            next_ms: 1_000,
            now_ms: 0,
            counts: BTreeMap::new(),
            log: Vec::new(),
            kinds,
            pace: Pace::USUAL,
            weather: Weather::USUAL,
            losses_left: u64::MAX,
            death_ms: None,
        }
    }

    /// The same faults, at the pace and in the weather of a scenario.
    pub(crate) fn during(self, scenario: &Scenario) -> Self {
        Self {
            pace: scenario.fault_pace,
            weather: scenario.weather,
            ..self
        }
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    fn node(&self, cluster: &Cluster) -> usize {
        usize::try_from(self.below(cluster.nodes.len() as u64)).unwrap()
    }

    /// Lets faults begin and end until then.
    pub(crate) async fn run(&mut self, cluster: &Mutex<Cluster>, until: Instant) {
        let cluster = || cluster.lock().unwrap_or_else(PoisonError::into_inner);
        cluster().network.lock().weather = self.weather;
        while now() < until {
            sleep(TICK).await;
            self.advance(TICK, &mut cluster());
        }
    }

    /// Advances the time: ends faults that are over and starts those that are due.
    pub(crate) fn advance(&mut self, by: Duration, cluster: &mut Cluster) {
        self.now_ms += u64::try_from(by.as_millis()).unwrap();
        let now = self.now_ms;
        let (due, cures) = std::mem::take(&mut self.cures)
            .into_iter()
            .partition(|cure| cure.after_ms <= now);
        self.cures = cures;
        let due: Vec<Cure> = due;
        for cure in due {
            Self::undo(cure.undo, cluster);
        }
        if self.death_ms.as_ref().is_some_and(|ms| ms.contains(&now))
            && self.losses_left > 0
            && let Some(node) = cluster.lose_member()
        {
            self.death_ms = None;
            self.losses_left -= 1;
            self.log.push((now, format!("n{node} dies for good")));
            cluster.network.note((now, node));
        }
        if self.next_ms <= now && !self.kinds.is_empty() {
            self.next_ms = now + self.pace.gap_ms / 10 + self.below(self.pace.gap_ms);
            self.strike(cluster);
        }
        // From time to time, save what a later restart with old data will find.
        if now.is_multiple_of(2_000) {
            let node = self.node(cluster);
            cluster.remember(node);
        }
    }

    /// Undoes everything.
    pub(crate) fn heal(&mut self, cluster: &mut Cluster) {
        for cure in std::mem::take(&mut self.cures) {
            Self::undo(cure.undo, cluster);
        }
        cluster.network.heal();
        cluster
            .sidecars
            .iter()
            .for_each(|sidecars| sidecars.end_faults());
        for one in 0..cluster.nodes.len() {
            for other in 0..one {
                cluster.cut(one, other, false);
            }
        }
        for node in &cluster.nodes {
            node.clock.set_offset(0);
        }
    }

    #[expect(clippy::too_many_lines, reason = "one short match arm per fault")]
    fn strike(&mut self, cluster: &mut Cluster) {
        let kind = self.below(self.kinds.len() as u64);
        let fault = self.kinds[usize::try_from(kind).unwrap()];
        let (mut one, other) = (self.node(cluster), self.node(cluster));
        if matches!(fault, Fault::ClockWrongAtStart | Fault::ClockStill) {
            // Always the same node, so that most clocks stay right.
            one = 0;
        }
        if fault == Fault::ClockHour {
            // Always the same node: what it writes while its clock is an hour ahead is refused by
            // the others for an hour, and a quorum of good nodes must remain.
            one = 0;
        }
        if fault.loses_memory() && !(cluster.is_complete() && cluster.is_up(one)) {
            return;
        }
        if fault.loses_memory() && !matches!(fault, Fault::CrashWithData | Fault::ClockWrongAtStart)
        {
            if self.losses_left == 0 {
                return;
            }
            self.losses_left -= 1;
        }
        if one == other
            && matches!(
                fault,
                Fault::CutOneWay | Fault::CutBothWays | Fault::MembershipLies
            )
        {
            return;
        }
        *self.counts.entry(fault).or_default() += 1;
        let lasts = self.pace.lasts_ms / 20 + self.below(self.pace.lasts_ms);
        self.log.push((
            self.now_ms,
            format!("{fault:?} n{one} n{other} for {lasts} ms"),
        ));
        cluster
            .network
            .note((self.now_ms, format!("{fault:?}"), one, other, lasts));
        let after_ms = self.now_ms + lasts;
        let mut cure = |undo| self.cures.push(Cure { after_ms, undo });
        match fault {
            Fault::CutOneWay => {
                cluster.cut(one, other, true);
                cure(Undo::Link(one, other));
            }
            Fault::CutBothWays => {
                for (a, b) in [(one, other), (other, one)] {
                    cluster.cut(a, b, true);
                    cure(Undo::Link(a, b));
                }
            }
            Fault::Isolate | Fault::Split => {
                // A split leaves two nodes together on one side.
                let side = |node: usize| node == one || (fault == Fault::Split && node == other);
                for a in 0..cluster.nodes.len() {
                    for b in 0..cluster.nodes.len() {
                        if side(a) != side(b) {
                            cluster.cut(a, b, true);
                            cure(Undo::Link(a, b));
                        }
                    }
                }
            }
            Fault::CrashWithData | Fault::CrashWithoutData | Fault::CrashWithOldData => {
                cluster.kill(one);
                cure(Undo::Start(
                    one,
                    match fault {
                        Fault::CrashWithData => Memory::Kept,
                        Fault::CrashWithoutData => Memory::Nothing,
                        _ => Memory::Earlier,
                    },
                ));
            }
            Fault::DiskError => {
                // If most logs of a key fail, its producers are refused. `crashes` tests that.
                if one == 0 && cluster.quorum().n() >= 3 {
                    cluster.nodes[one].disk.set_failing(true);
                } else {
                    cluster.nodes[one].disk.fail_beside_log();
                }
                cure(Undo::Disk(one));
            }
            Fault::DiskLosesWrite => {
                cluster.kill(one);
                cluster.nodes[one].disk.lose_last_write();
                cure(Undo::Start(one, Memory::Kept));
            }
            Fault::Pause => {
                cluster.network.set_paused(cluster.tag(one), true);
                cure(Undo::Resume(one));
            }
            Fault::ClockWrongAtStart => {
                cluster.kill(one);
                let offset = i64::try_from(self.rng.next_u64() % 18_000).unwrap() - 9_000;
                cluster.nodes[one].clock.set_offset(offset);
                cure(Undo::Start(one, Memory::Kept));
            }
            Fault::ClockStill => {
                cluster.network.set_paused(cluster.tag(one), true);
                cluster.nodes[one].clock.set_still(true);
                cure(Undo::Standstill(one));
                cure(Undo::Resume(one));
            }
            Fault::ClockOffset => {
                let offset = i64::try_from(self.rng.next_u64() % 10_000).unwrap() - 5_000;
                cluster.nodes[one].clock.set_offset(offset);
            }
            Fault::ClockHour => {
                let sign = if self.rng.next_u64().is_multiple_of(2) {
                    1
                } else {
                    -1
                };
                cluster.nodes[one].clock.set_offset(sign * 3_600_000);
                cure(Undo::Clock(one));
            }
            Fault::ClockDrift => {
                let ppm = i64::try_from(self.rng.next_u64() % 200_000).unwrap() - 100_000;
                cluster.nodes[one].clock.set_drift(ppm);
                cure(Undo::Clock(one));
            }
            Fault::ClockStepBack => cluster.nodes[one].clock.set_offset(-4_000),
            Fault::SlowNode => {
                let slow = Duration::from_millis(20 + self.rng.next_u64() % 100);
                cluster.network.set_slow(cluster.tag(one), slow);
                cure(Undo::Slow(one));
            }
            Fault::Overload => {
                // From 20 to 200 frames a second, which is less than the clients of a run ask for.
                let rate = u32::try_from(10_000 + self.rng.next_u64() % 90_000).unwrap();
                let capacity = match self.rng.next_u64() % 2 {
                    0 => Capacity {
                        link: rate,
                        processor: u32::MAX,
                    },
                    _ => Capacity {
                        link: u32::MAX,
                        processor: rate,
                    },
                };
                cluster.network.capacities().set(cluster.tag(one), capacity);
                cure(Undo::Capacity(one));
            }
            Fault::Loss | Fault::Duplication | Fault::Reordering => {
                let mut state = cluster.network.lock();
                let weather = &mut state.weather;
                match fault {
                    Fault::Loss => weather.loss = 0.15,
                    Fault::Duplication => weather.duplication = 0.3,
                    _ => weather.jitter_ms = 80,
                }
                drop(state);
                cure(Undo::Weather);
            }
            Fault::MembershipLies => {
                cluster
                    .network
                    .believe_away(cluster.tag(one), cluster.tag(other), true);
                cure(Undo::Believe(one, other));
            }
        }
    }

    fn undo(undo: Undo, cluster: &mut Cluster) {
        match undo {
            Undo::Link(a, b) => cluster.cut(a, b, false),
            Undo::Believe(a, b) => {
                cluster
                    .network
                    .believe_away(cluster.tag(a), cluster.tag(b), false);
            }
            Undo::Start(node, memory) => cluster.start_node(node, &memory),
            Undo::Resume(node) => cluster.network.set_paused(cluster.tag(node), false),
            Undo::Clock(node) => cluster.nodes[node].clock.set_offset(0),
            Undo::Standstill(node) => cluster.nodes[node].clock.set_still(false),
            Undo::Slow(node) => cluster.network.set_slow(cluster.tag(node), Duration::ZERO),
            Undo::Capacity(node) => cluster.network.capacities().lift(cluster.tag(node)),
            Undo::Disk(node) => cluster.nodes[node].disk.set_failing(false),
            Undo::Weather => cluster.network.lock().weather = Weather::USUAL,
        }
    }
}

const TICK: Duration = Duration::from_millis(100);
