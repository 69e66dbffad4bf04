//! Runs many seeds in parallel, or a single one. A seed always gives the same run.
//!
//! A seed in which the view of the cluster changes runs in its own process. When several tasks wait for the view,
//! tokio wakes them in a random order. That order depends on the entropy of the thread, which comes from the
//! seed (see `entropy`), and on the number of runtimes that the process has started before.

use std::collections::VecDeque;
use std::ops::Range;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::breakage::Breakage;
use crate::cluster::Membership;
use crate::run::{self, NOT_CAUGHT_UP, Setting};
use crate::scenario::Variant;
use crate::{evictions, merging, mixed, races, ring, stalls, transfers, updates, zombies};
use support::scale::scaled;

/// The test that a seed belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Levels,
    Zombies,
    Updates,
    Mixed,
    Evictions,
    Transfers,
    Merging,
    Stalls,
    Races,
    Batches,
    Pins,
    Leases,
    Losses,
    Fills,
    Images,
    StandIns,
    Splits,
    Loans,
    Standing,
    Finals,
    Sleepers,
    Lifetimes,
    Backlogs,
    Stops,
    Crashes,
    Queues,
}

impl Family {
    const ALL: [Self; 26] = [
        Self::Levels,
        Self::Zombies,
        Self::Updates,
        Self::Mixed,
        Self::Evictions,
        Self::Transfers,
        Self::Merging,
        Self::Stalls,
        Self::Races,
        Self::Batches,
        Self::Pins,
        Self::Leases,
        Self::Losses,
        Self::Fills,
        Self::Images,
        Self::StandIns,
        Self::Splits,
        Self::Loans,
        Self::Standing,
        Self::Finals,
        Self::Sleepers,
        Self::Lifetimes,
        Self::Backlogs,
        Self::Stops,
        Self::Crashes,
        Self::Queues,
    ];

    /// The family that `one_seed` runs.
    pub(crate) fn wanted() -> Self {
        let Ok(name) = std::env::var(FAMILY) else {
            return Self::Levels;
        };
        let found = Self::ALL.into_iter().find(|f| format!("{f:?}") == name);
        found.unwrap_or_else(|| panic!("{FAMILY} is one of {:?}", Self::ALL))
    }

    /// Runs seeds on all processors, and some of them twice. Stops at the first failure.
    pub(crate) fn run_all<T: Serialize + DeserializeOwned + Send>(
        self,
        seeds: impl Iterator<Item = u64>,
        run: impl Fn(u64) -> Result<T, String> + Sync,
    ) -> Vec<T> {
        let left = Mutex::new(VecDeque::from_iter(seeds));
        let results = Mutex::new(Vec::new());
        let run_next = || {
            loop {
                let Some(seed) = left.lock().unwrap().pop_front() else {
                    return;
                };
                let result = self.run(seed, &run).unwrap_or_else(|why| {
                    left.lock().unwrap().clear();
                    panic!("seed {seed}: {why}\n{}", self.replay(seed))
                });
                // One without gossip and one with it.
                if matches!(seed % 100, 0 | 19) {
                    let again = self.run(seed, &run).expect("it passed before");
                    let [first, second] = [&result, &again].map(|result| in_json(result));
                    assert_eq!(first, second, "two runs of seed {seed} differ");
                }
                results.lock().unwrap().push(result);
            }
        };
        on_all_processors(run_next);
        results.into_inner().unwrap()
    }

    /// Runs one seed, which must pass.
    pub(crate) fn check(self, seed: u64) {
        if let Some(why) = self.violation(seed, Variant::Usual) {
            panic!("seed {seed}: {why}\n{}", self.replay(seed));
        }
    }

    fn run<T: DeserializeOwned>(
        self,
        seed: u64,
        run: impl Fn(u64) -> Result<T, String>,
    ) -> Result<T, String> {
        if self.has_views(seed, Variant::Usual) {
            self.run_apart(seed, Variant::Usual).unwrap_or_else(Err)
        } else {
            run(seed)
        }
    }

    /// Whether the view of the cluster changes during the run of a seed.
    fn has_views(self, seed: u64, variant: Variant) -> bool {
        let has_gossip = match self {
            Self::Levels => Setting::of(seed, variant).membership == Membership::Gossip,
            Self::Zombies | Self::Evictions | Self::Merging | Self::Leases => false,
            Self::Updates | Self::Mixed | Self::Transfers => seed % 10 == 9,
            // Connections wait for their server's settings and shutdown in the same way.
            Self::Stalls
            | Self::Races
            | Self::Batches
            | Self::Pins
            | Self::Losses
            | Self::Images
            | Self::Backlogs => true,
            Self::StandIns
            | Self::Splits
            | Self::Loans
            | Self::Standing
            | Self::Finals
            | Self::Sleepers
            | Self::Lifetimes => true,
            // So do native clients for their own.
            Self::Fills | Self::Stops | Self::Crashes | Self::Queues => true,
        };
        has_gossip
            || (variant.breakage().is_none() && crate::world::sidecars::are_in(seed))
            || (self != Self::Zombies && ring::changes_in(seed, variant.target()))
    }

    /// Runs the test `one_seed` in its own process. `Err`: it crashed.
    fn run_apart<T: DeserializeOwned>(
        self,
        seed: u64,
        variant: Variant,
    ) -> Result<Result<T, String>, String> {
        let program = std::env::current_exe().expect("the path of this program");
        let mut command = Command::new(program);
        command
            .args(["--exact", "one_seed", "--nocapture"])
            .env(FAMILY, format!("{self:?}"))
            .env("QUORATE_SIM_SEED", seed.to_string())
            .env_remove(BREAKAGE)
            .env_remove(CONTROL);
        match variant {
            Variant::Usual => {}
            Variant::Broken(breakage) => _ = command.env(BREAKAGE, format!("{breakage:?}")),
            Variant::Control(breakage) => _ = command.env(CONTROL, format!("{breakage:?}")),
        }
        let output = command.output().expect("a process for the seed");
        let text = String::from_utf8_lossy(&output.stdout);
        let Some((_, result)) = text.split_once(RESULT) else {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        };
        let line = result.lines().next().unwrap_or_default();
        Ok(serde_json::from_str(line).expect("the printed result is valid JSON"))
    }

    /// The first of these seeds that detects a breakage, and the violation.
    pub(crate) fn first_to_notice(
        self,
        breakage: Breakage,
        seeds: Range<u64>,
    ) -> Option<(u64, String)> {
        first(seeds, |seed| {
            let violation = self.violation(seed, Variant::Broken(breakage));
            // A wrong clock and a broken replica may keep a node from completing its sync. That breaks no guarantee to
            // clients.
            violation.filter(|why| !why.starts_with(NOT_CAUGHT_UP))
        })
    }

    /// The first of these seeds that fails in the scenario of a breakage although nothing is broken, and why.
    pub(crate) fn first_to_fail_control(
        self,
        breakage: Breakage,
        seeds: Range<u64>,
    ) -> Option<(u64, String)> {
        first(seeds, |seed| {
            self.violation(seed, Variant::Control(breakage))
        })
    }

    /// Why a seed fails, if it does.
    fn violation(self, seed: u64, variant: Variant) -> Option<String> {
        if self.has_views(seed, variant) {
            let result = self.run_apart::<IgnoredAny>(seed, variant);
            let result = result.unwrap_or_else(|why| {
                panic!("seed {seed} crashed with {variant:?}, which proves nothing: {why}")
            });
            return result.err();
        }
        let breakage = variant.breakage();
        match self {
            Self::Levels => run::run(seed, Setting::of(seed, variant)).err(),
            Self::Zombies => zombies::run(seed, breakage).err(),
            Self::Updates => updates::run(seed, variant).err(),
            Self::Mixed => mixed::run(seed, variant).err(),
            Self::Evictions => evictions::run(seed, variant).err(),
            Self::Merging => merging::run(seed, breakage).err(),
            Self::Transfers => transfers::run(seed, breakage).err(),
            Self::Races => races::run(seed, variant).err(),
            Self::Batches => races::run_batches(seed, variant).err(),
            Self::Pins => crate::pins::cases::run(seed).err(),
            Self::Fills => crate::fills::run(seed, breakage).err(),
            Self::Leases => crate::leases::run(seed, breakage).err(),
            Self::Losses => crate::losses::run(seed, breakage).err(),
            Self::Images => crate::restarts::run(seed, breakage).err(),
            Self::Standing => crate::standing::run(seed, breakage).err(),
            Self::Finals => crate::finals::run(seed, breakage).err(),
            Self::Sleepers => crate::sleepers::run(seed, breakage).err(),
            Self::Backlogs => crate::backlogs::run(seed).err(),
            Self::Stalls => stalls::run(seed).err(),
            Self::Queues => crate::queues::run(seed, breakage).err(),
            Self::Crashes => crate::crashes::run(seed).err(),
            Self::Stops => crate::stops::run(seed).err(),
            Self::Lifetimes => crate::lifetimes::run(seed).err(),
            Self::StandIns => crate::stand_ins::cases::run(seed, breakage).err(),
            Self::Splits => crate::stand_ins::splits::run(seed, breakage).err(),
            Self::Loans => crate::stand_ins::loans::run(seed).err(),
        }
    }

    /// The command line that runs a seed again.
    fn replay(self, seed: u64) -> String {
        let always = match std::env::var_os("QUORATE_SIM_RING_ALWAYS") {
            Some(_) => "QUORATE_SIM_RING_ALWAYS=1 ",
            None => "",
        };
        format!(
            "replay it with {always}{FAMILY}={self:?} QUORATE_SIM_SEED={seed} cargo test --test sim one_seed \
             -- --nocapture"
        )
    }
}

/// The seeds of a test that runs `count` of them at scale 1. With `QUORATE_SIM_SHORT`, a long series has only its first half.
pub(crate) fn series(count: u64) -> Range<u64> {
    let first = crate::variable("QUORATE_SIM_FIRST").unwrap_or(0);
    let is_halved = count >= LONG_SERIES_MIN && std::env::var_os("QUORATE_SIM_SHORT").is_some();
    first..first + scaled(if is_halved { count.div_ceil(2) } else { count })
}

/// The first seed for which `run` returns something, and what it returned. Seeds run on all processors.
fn first<T: Send>(seeds: Range<u64>, run: impl Fn(u64) -> Option<T> + Sync) -> Option<(u64, T)> {
    let next = AtomicU64::new(seeds.start);
    let found: Mutex<Option<(u64, T)>> = Mutex::new(None);
    on_all_processors(|| {
        loop {
            // Seeds are handed out in order: once one was found, all before it have been started.
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end || found.lock().unwrap().is_some() {
                return;
            }
            let Some(result) = run(seed) else {
                continue;
            };
            let mut found = found.lock().unwrap();
            if found.as_ref().is_none_or(|(first, _)| seed < *first) {
                *found = Some((seed, result));
            }
        }
    });
    found.into_inner().unwrap()
}

fn on_all_processors(work: impl Fn() + Sync) {
    let workers = std::thread::available_parallelism().map_or(2, usize::from);
    std::thread::scope(|scope| {
        (0..workers).for_each(|_| drop(scope.spawn(&work)));
    });
}

/// Prints the result of a single seed, for people and for [`Family::run_all`].
pub(crate) fn show<T: Serialize>(result: Result<T, String>) {
    println!("\n{RESULT}{}", in_json(&result));
    if let Err(why) = result {
        panic!("{why}");
    }
}

fn in_json(result: &impl Serialize) -> String {
    serde_json::to_string(result).expect("a result can be serialized")
}

/// What `one_seed` runs with.
pub(crate) fn wanted_variant() -> Variant {
    let named = |variable: &str| {
        let name = std::env::var(variable).ok()?;
        let found = Breakage::named(&name);
        Some(found.unwrap_or_else(|| panic!("{variable}: there is no breakage `{name}`")))
    };
    let control = named(CONTROL).map_or(Variant::Usual, Variant::Control);
    named(BREAKAGE).map_or(control, Variant::Broken)
}

/// A shorter series has about one seed for each of its cases.
const LONG_SERIES_MIN: u64 = 25;
const FAMILY: &str = "QUORATE_SIM_FAMILY";
const BREAKAGE: &str = "QUORATE_SIM_BREAKAGE";
const CONTROL: &str = "QUORATE_SIM_CONTROL";
/// Not just `result: `, which the harness also prints after a panic.
const RESULT: &str = "result of the seed: ";
