//! Proxies that keep their cached values while they sleep, and take leases with their own writes.

mod costs;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::env::SeededRng;
use tokio::time::{sleep, timeout};

use crate::breakage::Breakage;
use crate::cluster::{Memory, now};
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

const TRIP: Duration = Duration::from_millis(20);
const KEYS: u64 = 6;

#[test]
#[ignore = "slow: many seeds"]
fn no_holder_wakes_up_with_an_older_value() {
    let local = Family::Sleepers.run_all(series(24), |seed| run(seed, None));
    assert!(
        local.iter().sum::<u64>() > 2 * local.len() as u64,
        "{local:?}"
    );
}

struct World {
    ring: Deployed,
    rng: SeededRng,
    /// The value of each key that exists.
    values: BTreeMap<u64, u64>,
    last: u64,
}

/// Returns how many reads were local right after a sleep.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<u64, String> {
    run_seed_with(seed, async move || {
        let members = 3 + u8::try_from(seed % 3).unwrap();
        let mut world = World {
            ring: Box::pin(Deployed::start(seed, members, breakage, &[])).await,
            rng: SeededRng::from_seed(seed),
            values: BTreeMap::new(),
            last: 0,
        };
        world.ring.set_delay(10);
        let mut local = 0;
        for round in 0..3 {
            world.take_leases().await?;
            sleep(SECOND * u32::try_from(1 + world.below(12)).unwrap()).await;
            Box::pin(world.disturb((seed + round) % 6)).await;
            for _ in 0..3 {
                let node = world.any_but_the_sleeper();
                world.change(node).await;
            }
            local += world.read_all(world.ring.proxies[0]).await?;
            world.race().await?;
        }
        Ok(local)
    })
}

impl World {
    /// The sleeper gets each key by a read or by a write.
    async fn take_leases(&mut self) -> Result<(), String> {
        let sleeper = self.ring.proxies[0];
        for _ in 0..KEYS {
            self.change(sleeper).await;
        }
        for _ in 0..4 {
            self.read_all(sleeper).await?;
        }
        Ok(())
    }

    /// Something happens to the ring. Sooner or later it must answer again.
    async fn disturb(&mut self, what: u64) {
        let ring = &self.ring;
        match what {
            0 => {
                ring.must(0, "FLUSHALL").await;
                self.values.clear();
            }
            1 => {
                for member in ring.members.clone() {
                    ring.cluster_mut().kill(member);
                    ring.cluster_mut().start_node(member, &Memory::Nothing);
                    ring.settle().await.unwrap();
                    sleep(3 * SECOND).await;
                }
            }
            2 if !ring.cluster().is_up(ring.spare) => {
                ring.start_spare();
                ring.settle().await.unwrap();
            }
            3 => {
                split(&ring.cluster(), &ring.proxies[..1], true);
                self.change(0).await;
                sleep(SECOND / 2).await;
                split(&self.ring.cluster(), &self.ring.proxies[..1], false);
            }
            _ => {}
        }
        sleep(SECOND).await;
    }

    /// A holder that is cut off may serve its value until the write has waited it out. Nobody may show the new one before that.
    async fn race(&mut self) -> Result<(), String> {
        let [holder, other] = self.ring.proxies;
        self.last += 1;
        let key = format!("race:{}", self.last);
        let get = format!("GET {key}");
        self.ring.must(holder, &format!("SET {key} old")).await;
        self.ring.must(holder, &get).await;
        split(&self.ring.cluster(), &[holder], true);
        let ring = &self.ring;
        let set = format!("SET {key} new");
        let is_shown = async {
            sleep(2 * TRIP).await;
            // A read that is given up leaves its lease behind.
            while timeout(2 * TRIP, ring.send(other, &get)).await.as_deref() != Ok("new") {}
        };
        let mut write = Box::pin(ring.must(0, &set));
        let is_written = tokio::select! {
            biased;
            _ = &mut write => true,
            () = is_shown => false,
        };
        let found = timeout(TRIP / 2, ring.send(holder, &get)).await;
        if !is_written {
            write.await;
        }
        split(&ring.cluster(), &[holder], false);
        sleep(SECOND).await;
        match found.as_deref() {
            Ok("old") => Err(format!("n{holder} reads the old value of {key}")),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    async fn change(&mut self, node: usize) {
        self.last += 1;
        let [key, second] = [0; 2].map(|_| self.below(KEYS));
        let value = self.last;
        let command = match self.below(6) {
            0 => format!("DEL k:{key}"),
            1 => format!("GETSET k:{key} {value}"),
            2 => format!("MULTI;SET k:{key} {value};SET k:{second} {value};EXEC"),
            3 => format!("SET k:{key} {value} EX 3600"),
            _ => format!("SET k:{key} {value}"),
        };
        self.ring.must(node, &command).await;
        self.values.insert(key, value);
        if command.starts_with("DEL") {
            self.values.remove(&key);
        } else if command.starts_with("MULTI") {
            self.values.insert(second, value);
        }
    }

    /// Reads each key in some way. Returns how many reads took no time.
    async fn read_all(&self, node: usize) -> Result<u64, String> {
        let shown = |key| {
            self.values
                .get(&key)
                .map_or_else(|| "nil".to_owned(), u64::to_string)
        };
        let mut local = 0;
        for key in 0..KEYS {
            let next = (key + 1) % KEYS;
            let both = format!("{} {}", shown(key), shown(next));
            let (read, expected) = match self.below(5) {
                0 => (format!("MGET k:{key} k:{next}"), both),
                1 => (format!("MULTI;GET k:{key};GET k:{next};EXEC"), both),
                2 => (
                    format!("EVAL return~redis.call('GET',KEYS[1]) 1 k:{key}"),
                    shown(key),
                ),
                _ => (format!("GET k:{key}"), shown(key)),
            };
            let begun = now();
            let found = self.ring.must(node, &read).await;
            if found != expected {
                return Err(format!("n{node} replies {found} to {read}, not {expected}"));
            }
            local += u64::from(now() == begun);
        }
        Ok(local)
    }

    fn any_but_the_sleeper(&self) -> usize {
        [0, 1, self.ring.proxies[1]][usize::try_from(self.below(3)).unwrap()]
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }
}
