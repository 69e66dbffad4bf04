//! Caches and queues on all nodes, during faults and a join. No cache stays stale, and no element is lost or left.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{join, join_all};
use quorate::env::SeededRng;
use tokio::time::{Instant, sleep, timeout_at};

use super::Listener;
use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::deployed::{Deployed, SECOND};
use crate::scenario::Scenario;
use crate::seeds::series;
use crate::world::faults::{Fault, Faults, Pace};

#[test]
#[ignore = "slow: many seeds"]
fn no_change_is_missed() {
    for seed in series(6) {
        println!("seed {seed}");
        with_ring(
            seed,
            if seed % 2 == 0 { 3 } else { 5 },
            &[],
            async move |ring| {
                let world = World {
                    until: now() + 12 * SECOND,
                    rng: SeededRng::from_seed(seed),
                    ring,
                    taken: RefCell::default(),
                    unknown: Cell::new(0),
                };
                let nodes = || 0..world.ring.spare;
                let (caches, pushed, ..) = tokio::join!(
                    join_all(nodes().map(|node| world.cache(node))),
                    Box::pin(world.push()),
                    join_all(nodes().map(|node| world.work(node))),
                    world.disturb(seed),
                );
                for (key, value) in caches.into_iter().flatten().flatten() {
                    assert_eq!(
                        world.ring.must(0, &format!("GET {key}")).await,
                        value,
                        "{key} is stale"
                    );
                }
                assert_eq!(world.ring.must(0, "EXISTS q0 q1").await, "0");
                let lost = Vec::from_iter(pushed.difference(&world.taken.borrow()).cloned());
                assert!(
                    lost.len() <= world.unknown.get() && pushed.len() > lost.len(),
                    "{lost:?}"
                );
            },
        );
    }
}

struct World {
    ring: Deployed,
    rng: SeededRng,
    until: Instant,
    taken: RefCell<BTreeSet<String>>,
    /// Pops whose result is unknown.
    unknown: Cell<usize>,
}

impl World {
    async fn disturb(&self, seed: u64) {
        use Fault as F;
        let kinds = vec![
            F::CutOneWay,
            F::CutBothWays,
            F::Split,
            F::CrashWithData,
            F::Pause,
            F::SlowNode,
            F::Loss,
            F::Reordering,
        ];
        let mut faults = Faults::new(seed, kinds).during(&Scenario {
            fault_pace: Pace {
                gap_ms: 2_000,
                lasts_ms: 2_500,
            },
            ..Scenario::USUAL
        });
        self.ring.start_spare();
        while now() < self.until {
            sleep(SECOND / 10).await;
            self.ring.cluster_mut().note_epochs();
            faults.advance(SECOND / 10, &mut self.ring.cluster_mut());
        }
        faults.heal(&mut self.ring.cluster_mut());
        println!("{:?}", faults.log);
    }

    /// What the client still has at the end. Each key changes at most once after its read, so nothing hides a missed notice.
    async fn cache(&self, node: usize) -> Option<BTreeMap<String, String>> {
        let mode = if self.below(3) == 0 {
            format!(" BCAST PREFIX {node}:")
        } else {
            String::new()
        };
        let mut client = self
            .ring
            .listen(node, &format!("HELLO 3;CLIENT TRACKING ON{mode}"))
            .await;
        let mut cache = BTreeMap::new();
        for number in (20_usize..).take_while(|_| now() < self.until) {
            let key = format!("{node}:{number}");
            if self.below(2) == 0 {
                self.send(&format!("SET {key} 1")).await;
            }
            let write = [
                "SET @ 5",
                "INCR @",
                "DEL @",
                "MULTI;INCR @;INCR other;EXEC",
                "PEXPIRE @ 100",
            ][self.below(5)];
            let write = write.replace('@', &format!("{node}:{}", number - number % 2 * 20));
            client.begin(&format!("GET {key}")).await;
            let value = join(reply(&mut client, &mut cache), self.send(&write))
                .await
                .0?;
            cache.extend((!value.starts_with('-')).then(|| (key, value.replace('_', "nil"))));
            sleep(SECOND / 20).await;
        }
        timeout_at(self.end(), reply(&mut client, &mut cache))
            .await
            .is_err()
            .then_some(cache)
    }

    async fn push(&self) -> BTreeSet<String> {
        let mut pushed = BTreeSet::new();
        for number in (0..u64::MAX).take_while(|_| now() < self.until) {
            if !self
                .send(&format!("RPUSH q{} {number}", self.below(2)))
                .await
                .starts_with('-')
            {
                pushed.insert(number.to_string());
            }
            sleep(SECOND.mul_f64(self.rng.fraction() / 10.0)).await;
        }
        pushed
    }

    async fn work(&self, node: usize) {
        while now() < self.end() {
            // The last one waits for ever, so only a notice can serve it.
            let kinds = if now() + SECOND < self.until { 4 } else { 1 };
            let pop = [
                "BLPOP q0 q1 0",
                "BRPOP q1 0.02",
                "BLMOVE q0 done LEFT LEFT 0.5",
                "BLMPOP 0.1 2 q1 q0 LEFT",
            ][self.below(kinds)];
            let Ok(replies) = timeout_at(self.end(), self.ring.exchange(node, pop)).await else {
                return;
            };
            match replies.as_ref().map(|replies| replies[0].as_str()) {
                Some("nil") => {}
                Some(taken) if !taken.starts_with('-') => assert!(
                    self.taken
                        .borrow_mut()
                        .insert(taken.rsplit(' ').next().unwrap().to_owned()),
                    "{taken} twice"
                ),
                error => {
                    self.unknown.update(|count| {
                        count + usize::from(error.is_none_or(|text| text.starts_with("-UNCERTAIN")))
                    });
                    sleep(SECOND).await;
                }
            }
        }
    }

    async fn send(&self, commands: &str) -> String {
        self.ring.send(self.below(self.ring.spare), commands).await
    }

    fn end(&self) -> Instant {
        self.until + 25 * SECOND
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }
}

/// The next reply, after the invalidations before it were applied.
async fn reply(client: &mut Listener, cache: &mut BTreeMap<String, String>) -> Option<String> {
    loop {
        let frame = client.try_next().await?;
        match frame.strip_prefix(">2 invalidate ") {
            Some("_") => cache.clear(),
            Some(keys) => keys.split(' ').for_each(|key| drop(cache.remove(key))),
            None => return Some(frame),
        }
    }
}
