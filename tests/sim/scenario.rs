//! Scenarios: settings in which the interleaving that shows a breakage is frequent.
//!
//! In the usual runs some breakages show only once in hundreds of seeds, and each change of timing moves those seeds.
//! A scenario changes how often things happen, never what is checked. A control run has the same scenario without the
//! breakage, and must pass.

use std::time::Duration;

use crate::breakage::Breakage;
use crate::ring::{self, Late};
use crate::world::faults::{self, Fault};
use crate::world::network::Weather;

/// What a seed is run with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    Usual,
    Broken(Breakage),
    /// Everything as with this breakage, but nothing is broken.
    Control(Breakage),
}

impl Variant {
    /// What is broken.
    pub(crate) const fn breakage(self) -> Option<Breakage> {
        match self {
            Self::Broken(breakage) => Some(breakage),
            Self::Usual | Self::Control(_) => None,
        }
    }

    /// The breakage that the run is set up for.
    pub(crate) const fn target(self) -> Option<Breakage> {
        match self {
            Self::Broken(breakage) | Self::Control(breakage) => Some(breakage),
            Self::Usual => None,
        }
    }

    /// The scenario of that breakage, if it needs one.
    pub(crate) fn scenario(self) -> Option<Scenario> {
        self.target().and_then(Scenario::showing)
    }
}

/// The cluster, the load and the faults of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scenario {
    pub(crate) nodes: u8,
    pub(crate) clients: u32,
    /// Of each kind; in `evictions`, of each client.
    pub(crate) keys: usize,
    pub(crate) virtual_time: Duration,
    pub(crate) faults: &'static [Fault],
    pub(crate) fault_pace: faults::Pace,
    /// For as long as the clients run.
    pub(crate) weather: Weather,
    /// Only for `updates`: each client sends two updates of a new key at a time, and nothing else.
    pub(crate) has_pairs: bool,
    /// Only for `updates`: it runs before the clients start.
    pub(crate) interleaving: Option<Interleaving>,
    /// If the ring changes.
    pub(crate) ring_pace: ring::Pace,
    /// Only for `evictions`: the memory limit of all nodes but the first, which has a quarter of it.
    pub(crate) memory: Option<u64>,
}

/// Requests and faults in a fixed order, where random ones would not meet. The seed decides the delays of messages.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Interleaving {
    /// A busy proposer leaves the ring, and does not learn of it.
    ProposerLeaves,
    /// A contended key is handed over to its second home, while the first one goes on.
    SecondHomeTakesOver,
}

impl Scenario {
    /// What the usual runs have in common. Each family has its own cluster and load.
    pub(crate) const USUAL: Self = Self {
        nodes: 3,
        clients: 4,
        keys: 2,
        virtual_time: Duration::from_secs(60),
        faults: &Fault::ALL,
        fault_pace: faults::Pace::USUAL,
        weather: Weather::USUAL,
        ring_pace: ring::Pace::USUAL,
        has_pairs: false,
        interleaving: None,
        memory: None,
    };

    /// A short run in which nothing fails.
    const CALM: Self = Self {
        virtual_time: Duration::from_secs(15),
        faults: &[],
        ..Self::USUAL
    };

    /// Many writes reach only two homes, and most keys rest until their homes have changed.
    const MOVES: Self = Self {
        nodes: 5,
        clients: 8,
        keys: 64,
        virtual_time: Duration::from_secs(30),
        weather: Weather::losing(0.12),
        ring_pace: ring::Pace::QUICK,
        ..Self::CALM
    };

    /// Proposers meet before a key is handed over, and their messages overtake each other.
    const RACES: Self = Self {
        clients: 16,
        keys: 8,
        weather: Weather {
            jitter_ms: 40,
            ..Weather::USUAL
        },
        ..Self::CALM
    };

    /// Nothing happens but this. Messages are fast and reliable, so that a proposer keeps its promise.
    const fn only(interleaving: Interleaving, nodes: u8) -> Self {
        Self {
            nodes,
            clients: 0,
            keys: 1,
            virtual_time: Duration::ZERO,
            weather: Weather {
                duplication: 0.0,
                jitter_ms: 1,
                ..Weather::losing(0.0)
            },
            interleaving: Some(interleaving),
            ..Self::CALM
        }
    }

    /// The scenario of a breakage that the usual runs seldom show.
    #[expect(clippy::too_many_lines, reason = "a table with one row per breakage")]
    fn showing(breakage: Breakage) -> Option<Self> {
        Some(match breakage {
            // A write that one home has missed is lost by another, because its homes are dropped at once.
            Breakage::RingFromOlder => Self::MOVES,
            // The same, because it is lost while it is copied.
            Breakage::RingCopyUnchecked => Self {
                weather: Weather {
                    page_loss: 0.5,
                    ..Self::MOVES.weather
                },
                ..Self::MOVES
            },
            // A read gets no reply from the only home that has the key, while the others still copy.
            Breakage::RingReadsEarly => Self {
                weather: Weather {
                    bulk_loss: 0.6,
                    ..Self::MOVES.weather
                },
                ..Self::MOVES
            },
            // A node that sleeps through a change writes to the former homes.
            Breakage::RingOlderServed => Self {
                nodes: 6,
                keys: 8,
                ring_pace: ring::Pace {
                    late: Late::Outsiders,
                    ..ring::Pace::QUICK
                },
                ..Self::MOVES
            },
            // A home promises a ballot, learns of an epoch, and votes for an older ballot of that epoch. The result under
            // the newer one has reached only its proposer, which finds it again unless a third update comes first.
            Breakage::RingForgetsPromises => Self {
                nodes: 4,
                has_pairs: true,
                weather: Weather {
                    // A home also forgets its lineages, and would apply a duplicate again. That is not what is looked for.
                    duplication: 0.0,
                    ..Self::RACES.weather
                },
                ring_pace: ring::Pace {
                    late: Late::InTurn,
                    // New homes cannot copy keys that are promised all the time.
                    tries: 1,
                    ..ring::Pace::QUICK
                },
                ..Self::RACES
            },
            // The small node evicts a write that another home has missed, and is replaced. The other nodes evict nothing,
            // so the new home gets no floor later either.
            Breakage::RingFloorUncopied => Self {
                nodes: 4,
                keys: 16,
                virtual_time: Duration::from_secs(12),
                memory: Some(16_000),
                ..Self::MOVES
            },
            // The small node evicts a write that other homes have missed, and a read gets no reply from those that hold it.
            Breakage::OneVoucher => Self {
                nodes: 5,
                clients: 64,
                keys: 4,
                memory: Some(32_000),
                weather: Weather::losing(0.25),
                ..Self::CALM
            },
            // The same, and the next read gets no reply from the small node.
            Breakage::EvictionNotAccepted => Self {
                nodes: 4,
                clients: 96,
                keys: 3,
                virtual_time: Duration::from_secs(12),
                memory: Some(40_000),
                weather: Weather {
                    jitter_ms: 20,
                    ..Weather::losing(0.2)
                },
                ..Self::CALM
            },
            // A node that is cut off stores the only copy of a write as a hint, and restarts before its disk has synced
            // anything. The key is not written again.
            Breakage::HintsUnsynced => Self {
                nodes: 5,
                clients: 24,
                keys: 128,
                virtual_time: Duration::from_secs(5),
                faults: &[Fault::Isolate, Fault::Isolate, Fault::CrashWithData],
                fault_pace: faults::Pace {
                    gap_ms: 300,
                    lasts_ms: 1_000,
                },
                ..Self::CALM
            },
            // One home has missed a write, and another one loses it before the key is used again.
            Breakage::CountAmnesiac => Self {
                keys: 32,
                faults: &[Fault::CrashWithoutData],
                fault_pace: faults::Pace {
                    gap_ms: 1_000,
                    lasts_ms: 300,
                },
                weather: Weather::losing(0.1),
                ..Self::CALM
            },
            // Pipelines of several nodes preempt each other.
            Breakage::BatchFailureIsAccepted => Self {
                virtual_time: Duration::from_secs(5),
                ..Self::RACES
            },
            // The first home is late, so the next one replies that the key exists. It is deleted, and the first home adds it.
            Breakage::OpenUnsaid => Self {
                nodes: 5,
                clients: 16,
                keys: 8,
                faults: &[Fault::Pause],
                fault_pace: faults::Pace {
                    gap_ms: 600,
                    lasts_ms: 500,
                },
                ..Self::CALM
            },
            // A value that only its proposer holds expires at once, and the other homes hold the one before it.
            Breakage::ExpiredNotWrittenBack => Self {
                clients: 24,
                keys: 24,
                virtual_time: Duration::from_secs(30),
                weather: Weather::losing(0.3),
                ..Self::CALM
            },
            Breakage::OfferAfterRingChange => Self::only(Interleaving::ProposerLeaves, 4),
            Breakage::TwoMasters => Self::only(Interleaving::SecondHomeTakesOver, 3),
            _ => return None,
        })
    }
}
