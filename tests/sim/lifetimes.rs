//! A TTL lasts as long as it says, by the true time, whatever the clock of one node does.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::env::SeededRng;
use tokio::time::{sleep, sleep_until};

use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

/// What happens to the clock of a node.
#[derive(Debug, Clone, Copy)]
enum Mishap {
    /// It restarts with a clock that is ahead by so many milliseconds.
    Starts(i64),
    Steps(i64),
    /// Its machine is paused for so long, and its clocks go on from where they were.
    StandsStill(Duration),
}

struct Run<'a> {
    ring: &'a Deployed,
    rng: SeededRng,
    victim: usize,
    /// The victim runs, and takes requests.
    is_open: Cell<bool>,
    is_over: Cell<bool>,
    checked: Cell<u64>,
    violation: RefCell<Option<String>>,
}

/// Returns how many lifetimes were checked.
pub(crate) fn run(seed: u64) -> Result<u64, String> {
    run_seed_with(seed, async move || {
        let members = [3, 3, 4, 5][usize::try_from(seed % 4).unwrap()];
        let ring = Box::pin(Deployed::start(seed, members, None, &[])).await;
        let rng = SeededRng::from_seed(seed);
        let run = Run {
            victim: usize::try_from(rng.next_u64() % ring.spare as u64).unwrap(),
            ring: &ring,
            rng,
            is_open: true.into(),
            is_over: false.into(),
            checked: 0.into(),
            violation: None.into(),
        };
        let clients = join_all((0..2 * ring.spare).map(|client| run.client(client)));
        tokio::join!(biased; Box::pin(run.mishaps()), clients);
        run.violation
            .take()
            .map_or_else(|| Ok(run.checked.get()), Err)
    })
}

impl Run<'_> {
    fn pick<T: Copy>(&self, all: &[T]) -> T {
        all[usize::try_from(self.rng.next_u64() % all.len() as u64).unwrap()]
    }

    async fn mishaps(&self) {
        for _ in 0..2 {
            sleep(SECOND.mul_f64(0.5 + self.rng.fraction())).await;
            let offset = self.pick(&[-60_000, -9_000, -400, 400, 4_000, 9_000, 60_000]);
            let pause = self.pick(&[SECOND / 2, 3 * SECOND, 12 * SECOND, 20 * SECOND]);
            let mishaps = [
                Mishap::Starts(offset),
                Mishap::Steps(offset),
                Mishap::StandsStill(pause),
            ];
            self.strike(self.pick(&mishaps)).await;
            // Before the node can have compared clocks.
            let first = self.pick(&WRITES);
            self.check_one(self.victim, &format!("first{}", self.rng.next_u64()), first)
                .await;
            sleep(SECOND).await;
            if let Err(why) = self.ring.settle().await {
                self.violation.borrow_mut().get_or_insert(why);
            }
        }
        self.is_over.set(true);
    }

    async fn strike(&self, mishap: Mishap) {
        let ring = self.ring;
        let victim = self.victim;
        let clock = ring.cluster().nodes[victim].clock.clone();
        let network = ring.cluster().network.clone();
        let tag = ring.cluster().tag(victim);
        self.is_open.set(false);
        match mishap {
            Mishap::Starts(offset) => {
                ring.cluster_mut().crash(victim);
                sleep(SECOND / 2).await;
                clock.set_offset(offset);
                ring.cluster_mut().start_node(victim, &Memory::Kept);
            }
            Mishap::Steps(offset) => clock.set_offset(offset),
            Mishap::StandsStill(time) => {
                network.set_paused(tag, true);
                clock.set_still(true);
                sleep(time).await;
                clock.set_still(false);
                network.set_paused(tag, false);
            }
        }
        self.is_open.set(true);
    }

    async fn client(&self, client: usize) {
        let node = client / 2;
        for number in (0..).take_while(|_| !self.is_over.get()) {
            if node != self.victim || self.is_open.get() {
                self.check_one(node, &format!("k{client}-{number}"), self.pick(&WRITES))
                    .await;
            }
            sleep(SECOND / 20).await;
        }
    }

    /// Gives a new key a TTL through one node, and looks through another just before and after its end.
    async fn check_one(&self, writer: usize, key: &str, write: &str) {
        let ttl = Duration::from_millis(self.pick(&[500, 1_000, 2_500]));
        let write = write
            .replace("KEY", key)
            .replace("TTL", &ttl.as_millis().to_string());
        let begun = now();
        let reply = self.ring.send(writer, &write).await;
        let acknowledged = now();
        if reply.starts_with('-') {
            return;
        }
        let readers = Vec::from_iter((0..self.ring.spare).filter(|node| *node != self.victim));
        let exists = async || {
            self.ring
                .send(self.pick(&readers), &format!("EXISTS {key}"))
                .await
        };
        let mut wrong = None;
        sleep_until(begun + ttl - 2 * SLACK).await;
        if exists().await == "0" && now() < begun + ttl - SLACK {
            wrong = Some("has expired early");
        }
        sleep_until(acknowledged + ttl + SLACK).await;
        if exists().await == "1" {
            wrong = Some("has outlived its TTL");
        }
        self.checked.set(self.checked.get() + 1);
        if let Some(wrong) = wrong {
            let victim = self.victim;
            let why =
                format!("`{write}` through n{writer} {wrong}, with the clock of n{victim} wrong");
            self.violation.borrow_mut().get_or_insert(why);
        }
    }
}

#[test]
fn a_ttl_lasts_as_long_as_it_says() {
    Family::Lifetimes.check(0);
}

/// A proxy goes on after 20 s, further behind than a reply can move its clock, and takes its homes for down.
#[test]
fn a_refused_write_waits_for_the_correction_of_its_clock() {
    Family::Lifetimes.check(8_000_054);
}

#[test]
#[ignore = "slow: many seeds"]
fn no_wrong_clock_shortens_or_lengthens_a_ttl() {
    let checked = Family::Lifetimes.run_all(series(SEEDS), run);
    assert!(checked.iter().all(|count| *count > 20), "{checked:?}");
}

const WRITES: [&str; 6] = [
    "SET KEY v PX TTL",
    "SET KEY v NX PX TTL",
    "SET KEY v;PEXPIRE KEY TTL",
    "SET KEY v;GETEX KEY PX TTL",
    "HSET KEY f v;HPEXPIRE KEY TTL FIELDS 1 f",
    "MULTI;SET KEY v PX TTL;SET KEY+ v PX TTL;EXEC",
];
/// A home accepts an expiry that is early by 100 ms.
const SLACK: Duration = Duration::from_millis(120);
const SEEDS: u64 = 60;
