//! A clean stop is never worse than a crash.
//!
//! A seed chooses an order in which two or three members go down and start again, the time between these steps, and the
//! settings. That schedule runs once for each way to choose between a stop and a kill for its members.
//!
//! No kill may keep more keys than a stop in its place. But if all members are told to stop, they do not wait for each other,
//! whereas they cannot know at once that a killed one is gone. Such a run need only be as good as killing all of them.
//!
//! A stop that waits also delays that member's start. If the last member is told to stop meanwhile, the nodes cannot tell this
//! from the end of the cluster, which must be quick. Only two images save such a run, whereas the kills never left the ring empty.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::app::copy_patience;
use quorate::env::SeededRng;
use support::scale::{part_of, share};
use tokio::time::{Instant, sleep};

use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};
use crate::share::SHARES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Down(usize),
    Start(usize),
}

#[derive(Debug)]
struct Schedule {
    /// Each step, with the pause before it.
    steps: Vec<(Duration, Step)>,
    /// The operator waits for the end of each process, and not only before starting it again.
    waits_for_exits: bool,
    continues: bool,
    persists: bool,
}

impl Schedule {
    fn of(seed: u64) -> Self {
        let rng = SeededRng::from_seed(seed);
        let orders = [orders(&[], 2), orders(&[], 3)].concat();
        assert_eq!(orders.len() as u64, ORDERS);
        let order = &orders[usize::try_from(seed / 8 % ORDERS).unwrap()];
        // The first member by name leads the ring's changes.
        let mut members = [0, 1, 2];
        members.sort_by_cached_key(|_| rng.next_u64());
        let spacing = usize::try_from(seed / 8 / ORDERS).unwrap();
        let pause = || {
            let any = PAUSES_MS[usize::try_from(rng.next_u64() % 5).unwrap()];
            Duration::from_millis(PAUSES_MS.get(spacing).copied().unwrap_or(any))
        };
        let steps = order.iter().map(|step| match *step {
            Step::Down(place) => (pause(), Step::Down(members[place])),
            Step::Start(place) => (pause(), Step::Start(members[place])),
        });
        Self {
            steps: steps.collect(),
            continues: seed & 1 != 0,
            persists: seed & 2 != 0,
            waits_for_exits: seed & 4 != 0,
        }
    }

    fn members(&self) -> Vec<usize> {
        let down = |(_, step): &(Duration, Step)| match *step {
            Step::Down(member) => Some(member),
            Step::Start(_) => None,
        };
        self.steps.iter().filter_map(down).collect()
    }

    fn time_of(&self, wanted: Step) -> Duration {
        let place = self.steps.iter().position(|(_, step)| *step == wanted);
        self.steps[..=place.unwrap()]
            .iter()
            .map(|(pause, _)| *pause)
            .sum()
    }
}

/// All ways to finish an order in which so many members go down, the first one first, and start again.
fn orders(begun: &[Step], members: usize) -> Vec<Vec<Step>> {
    if begun.len() == 2 * members {
        return vec![begun.to_vec()];
    }
    let down = (0..members)
        .take_while(|member| begun.contains(&Step::Down(*member)))
        .count();
    let starts = (0..down)
        .map(Step::Start)
        .filter(|start| !begun.contains(start));
    let next = starts.chain((down < members).then_some(Step::Down(down)));
    next.flat_map(|step| orders(&[begun, &[step]].concat(), members))
        .collect()
}

/// One run of a schedule.
struct Run<'a> {
    ring: Deployed,
    schedule: &'a Schedule,
    killed: &'a [usize],
    /// Since when each member runs, unless it was told to stop.
    goes_on: [Cell<Option<Instant>>; 3],
    /// While no member goes on: until when a stop may still wait.
    waits_end_by: Cell<Option<Instant>>,
    /// At some time no member went on, or only one that had not connected to the others yet.
    has_stopped_all: Cell<bool>,
    /// A stop has waited for as long as it may.
    has_given_up: Cell<bool>,
    violation: Cell<Option<String>>,
}

impl Run<'_> {
    async fn operate(&self) {
        let schedule = self.schedule;
        if schedule.waits_for_exits {
            for (pause, step) in &schedule.steps {
                sleep(*pause).await;
                match *step {
                    Step::Down(member) => self.take_down(member).await,
                    Step::Start(member) => self.start(member),
                }
            }
            return;
        }
        join_all(schedule.members().into_iter().map(async |member| {
            let down_at = schedule.time_of(Step::Down(member));
            sleep(down_at).await;
            self.take_down(member).await;
            sleep(schedule.time_of(Step::Start(member)) - down_at).await;
            self.start(member);
        }))
        .await;
    }

    fn start(&self, member: usize) {
        self.ring.cluster_mut().start_node(member, &Memory::Kept);
        self.goes_on[member].set(Some(now()));
        self.waits_end_by.set(None);
    }

    async fn take_down(&self, member: usize) {
        self.goes_on[member].set(None);
        let longest = self.goes_on.iter().filter_map(Cell::get).min();
        if longest.is_none() {
            let is_killed = self.killed.contains(&member);
            let wait_max = if is_killed { NOTICED_WITHIN } else { QUICK };
            self.waits_end_by.set(Some(now() + wait_max));
        }
        if longest.is_none_or(|since| now() < since + CONNECTED_WITHIN) {
            self.has_stopped_all.set(true);
        }
        if self.killed.contains(&member) {
            self.ring.cluster_mut().crash(member);
            // Otherwise a kill would win only because the next start is earlier.
            return sleep(GOODBYE).await;
        }
        let status = self.ring.cluster().status(member).unwrap().clone();
        let patience = copy_patience(&self.ring.cluster().settings(member));
        let begun = now();
        status.outlast_copies(patience).await;
        let waited = now() - begun;
        if waited >= patience.sync {
            self.has_given_up.set(true);
        }
        if waited > patience.sync + patience.removal + QUICK {
            self.violation
                .set(Some(format!("n{member} has waited for {waited:?}")));
        }
        if self.waits_end_by.get().is_some_and(|end| now() > end) {
            self.violation.set(Some(format!(
                "n{member} has waited although no member goes on"
            )));
        }
        status.drain(true).await;
        if self.schedule.persists {
            self.ring.cluster_mut().kill(member);
        } else {
            self.ring.cluster_mut().crash(member);
        }
    }

    /// Returns the first error of an application that keeps counting.
    async fn count(&self, is_over: &Cell<bool>) -> Option<String> {
        while !is_over.get() {
            let reply = self.ring.send(self.ring.proxies[0], "INCR count").await;
            if reply.starts_with('-') {
                return Some(reply);
            }
            sleep(SECOND / 2).await;
        }
        None
    }
}

struct Outcome {
    kept: usize,
    has_stopped_all: bool,
}

/// Runs a schedule in which these members are killed, and the others are stopped.
async fn kept_keys(seed: u64, schedule: &Schedule, killed: &[usize]) -> Result<Outcome, String> {
    let settings = [
        (schedule.continues, "on_loss=continue"),
        (schedule.continues, "auto_remove_after=20s"),
        (schedule.persists, "persist=shutdown"),
    ];
    let settings = Vec::from_iter(
        settings
            .into_iter()
            .filter_map(|(is_set, line)| is_set.then_some(line)),
    );
    // With such a seed, all nodes have this release and only these settings.
    let ring = Box::pin(Deployed::start(28 * seed, 3, None, &settings)).await;
    let started = now();
    let keys = Vec::from_iter((0..KEYS).map(|key| format!("k{key}")));
    let sets = Vec::from_iter(keys.iter().map(|key| format!("SET {key} v")));
    assert_eq!(ring.send(0, &sets.join(";")).await, "OK");
    ring.until(|cluster| cluster.view().continues() == schedule.continues && cluster.has_agreed())
        .await?;
    sleep(SECOND).await;
    let first_epoch = ring.cluster().view().epoch();
    let run = Run {
        ring,
        schedule,
        killed,
        goes_on: [Some(started); 3].map(Cell::new),
        has_stopped_all: false.into(),
        waits_end_by: None.into(),
        has_given_up: false.into(),
        violation: None.into(),
    };
    let is_over = Cell::new(false);
    let operated = async {
        Box::pin(run.operate()).await;
        is_over.set(true);
    };
    let ((), failed) = join(operated, Box::pin(run.count(&is_over))).await;
    let ring = &run.ring;
    ring.until(|cluster| {
        cluster.has_agreed() && cluster.view().members().len() == 3 && cluster.is_complete()
    })
    .await?;
    sleep(6 * SECOND).await;
    let reply = ring.send(0, &format!("EXISTS {}", keys.join(" "))).await;
    let kept = reply
        .parse()
        .map_err(|error| format!("EXISTS: {reply}: {error}"))?;
    (0..ring.spare).for_each(|node| ring.cluster_mut().crash(node));
    if let Some(violation) = run.violation.take() {
        return Err(violation);
    }
    if killed.is_empty() && !run.has_given_up.get() && !run.has_stopped_all.get() {
        if kept < KEYS {
            return Err(format!(
                "{kept} of {KEYS} keys are left, although no stop had to give up"
            ));
        }
        // Members with images do not wait for one that is down, and a ring of two needs both.
        let has_shrunk = ring.cluster().view().epoch() != first_epoch;
        if let Some(error) = failed.filter(|_| !schedule.persists && !has_shrunk) {
            return Err(format!(
                "an update has failed, although no stop had to give up: {error}"
            ));
        }
    }
    Ok(Outcome {
        kept,
        has_stopped_all: run.has_stopped_all.get(),
    })
}

/// Returns how many keys were kept, by the set of the members that were killed.
pub(crate) fn run(seed: u64) -> Result<Vec<usize>, String> {
    let schedule = Schedule::of(seed);
    let members = schedule.members();
    let killed_in = |set: usize| {
        Vec::from_iter(
            (0..members.len())
                .filter(|bit| set >> bit & 1 == 1)
                .map(|bit| members[bit]),
        )
    };
    let mut outcomes = Vec::new();
    for set in 0..1 << members.len() {
        let killed = killed_in(set);
        let simulate = async move || Box::pin(kept_keys(seed, &Schedule::of(seed), &killed)).await;
        let failed = |why| format!("{why}; killed: {:?}; {schedule:?}", killed_in(set));
        outcomes.push(run_seed_with(seed, simulate).map_err(failed)?);
    }
    let kept = Vec::from_iter(outcomes.iter().map(|outcome| outcome.kept));
    let all = kept.len() - 1;
    for crashed in 0..=all {
        // Some of its kills become stops.
        let stopped = (0..crashed).filter(|set| set & !crashed == 0);
        let has_two_images = |set: usize| schedule.persists && set.count_ones() < 2;
        let is_fair =
            |set| crashed == all && (outcomes[all].has_stopped_all || has_two_images(set));
        let mut compared = stopped.filter(|set| is_fair(*set) || !outcomes[*set].has_stopped_all);
        if let Some(worse) = compared.find(|set| kept[*set] < kept[crashed]) {
            return Err(format!(
                "{} keys are left if {:?} are killed, but {} if only {:?} are; {schedule:?}",
                kept[crashed],
                killed_in(crashed),
                kept[worse],
                killed_in(worse)
            ));
        }
    }
    Ok(kept)
}

/// The seed of a schedule. `settings`: 1 continues, 2 persists, 4 waits for exits.
const fn seed_of(order: u64, spacing: u64, settings: u64) -> u64 {
    (spacing * ORDERS + order) * 8 + settings
}

/// One member stops for a reboot, and another one is restarted ten seconds later.
#[test]
fn a_stop_waits_for_a_member_that_has_stopped_before() {
    Family::Stops.check(seed_of(1, 3, 1));
}

/// A removed member has just come back, and the only other one restarts. Gossip has not noticed either.
#[test]
fn a_stop_waits_for_a_removed_member_that_is_back() {
    Family::Stops.check(seed_of(3, 23, 1));
}

#[test]
#[ignore = "slow: many seeds"]
fn restarts_that_do_not_wait_for_each_other_lose_nothing() {
    // Each member in turn, at once and with processes that come up late; two at the same time; all at the same time.
    for (order, spacing) in [(3, 0), (3, 2), (1, 0), (ORDERS - 1, 0)] {
        Family::Stops.run_all(seed_of(order, spacing, 0)..seed_of(order, spacing, 8), run);
    }
}

#[test]
#[ignore = "slow: many seeds"]
fn in_no_order_and_at_no_spacing_is_a_stop_worse_than_a_kill() {
    let count = seed_of(0, PAUSES_MS.len() as u64 + 1, 0);
    let seeds = share().map_or_else(|| series(count), |_| 0..count);
    let kept = Family::Stops.run_all(part_of(seeds, SHARES), run);
    let helped = kept
        .iter()
        .filter(|kept| kept.first() > kept.last())
        .count();
    // In a share, all schedules may be of a kind in which a stop cannot help.
    assert!(
        share().is_some() || helped > kept.len() / 4,
        "stops have kept more than kills in {helped} of {}",
        kept.len()
    );
}

/// Three with two members, and fifteen with three.
const ORDERS: u64 = 18;
/// The longest is more than `auto_remove_after`. After these, seeds mix them.
const PAUSES_MS: [u64; 5] = [0, 400, 2_000, 10_000, 25_000];
/// How long a stop announces itself: two rounds of gossip.
const GOODBYE: Duration = Duration::from_millis(600);
const CONNECTED_WITHIN: Duration = Duration::from_millis(200);
const KEYS: usize = 40;
/// A stop that does not wait takes no longer.
const QUICK: Duration = Duration::from_secs(3);
/// A killed member seems slow until gossip has noticed, for three seconds. A stop then ends with its present census
/// or the next, and each waits half a second for that member.
const NOTICED_WITHIN: Duration = Duration::from_secs(4);
