//! Reads that one home answers for another node, in a ring with three zones.

mod costs;

use std::time::Duration;

use quorate::env::Clock;
use quorate::model::{HlcTime, Record, Version};
use tokio::time::{sleep, sleep_until, timeout};

use crate::breakage::Breakage;
use crate::cluster::now;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

/// The zones of three members, two proxies and the spare node.
pub(crate) const ZONES: [&str; 6] = ["a", "b", "c", "c", "a", "c"];
/// A proxy, the home in its zone, and the proxy of another zone.
const READER: usize = 3;
const NEAR: usize = 2;
const WRITER: usize = 4;
/// The round trips within a zone and between two.
const SHORT: Duration = Duration::from_millis(2);
const LONG: Duration = Duration::from_millis(20);

#[test]
#[ignore = "slow: many seeds"]
fn no_final_answer_is_stale() {
    Family::Finals.run_all(series(5), |seed| run(seed, None));
}

/// The near home misses the end of the value `old`. Once a client knows of that, no read may return it.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<(), String> {
    run_seed_with(seed, async move || {
        let ring = Box::pin(Deployed::start_in_zones(seed, breakage, &ZONES, LONG)).await;
        ring.open_sessions(READER).await;
        let keys = Vec::from_iter((0..20).map(|number| format!("k{number}")));
        let writes = Vec::from_iter(keys.iter().map(|key| format!("SET {key} old")));
        ring.must(WRITER, &format!("SET j v;{}", writes.join(";")))
            .await;
        sleep(2 * LONG).await;
        assert_eq!(ring.took(READER, "GET j").await, SHORT);
        let key = match seed % 5 {
            0 => ring.write_past_near("k0").await,
            1 => ring.change_without_zone("SET k0 new").await,
            2 => ring.expire_without_zone().await,
            3 => ring.write_past_near(ring.begin_moving(&keys).await).await,
            _ => ring.change_without_zone("FLUSHALL").await,
        };
        match timeout(2 * LONG, ring.send(READER, &format!("GET {key}"))).await {
            Ok(found) if found == "old" => Err(format!("n{READER} reads the old value of {key}")),
            Ok(_) | Err(_) => Ok(()),
        }
    })
}

impl Deployed {
    /// Lets a node read a missing key, so that the home in its zone opens its sessions.
    async fn open_sessions(&self, reader: usize) {
        self.must(reader, "EXISTS missing").await;
        sleep(3 * LONG).await;
    }

    async fn took(&self, node: usize, commands: &str) -> Duration {
        let begun = now();
        self.must(node, commands).await;
        begun.elapsed()
    }

    /// The write does not reach the near home, but the recalls of the other homes do.
    async fn write_past_near<'a>(&self, key: &'a str) -> &'a str {
        self.cluster().cut(WRITER, NEAR, true);
        self.must(WRITER, &format!("SET {key} new")).await;
        key
    }

    async fn change_without_zone(&self, change: &str) -> &'static str {
        split(&self.cluster(), &[NEAR, READER], true);
        self.must(WRITER, change).await;
        "k0"
    }

    /// The other homes see the value expire first, because their clocks are a little ahead.
    async fn expire_without_zone(&self) -> &'static str {
        let begun = now();
        self.must(0, "SET k0 old PX 1000").await;
        sleep_until(begun + SECOND * 85 / 100).await;
        split(&self.cluster(), &[NEAR, READER], true);
        for node in 0..2 {
            let cluster = self.cluster();
            let wall = cluster.nodes[node].clock.wall();
            let ahead = Record::tombstone(Version {
                hlc: HlcTime::from_millis(wall.saturating_add(SECOND / 5)),
                ..Version::default()
            });
            let replica = &cluster.status(node).unwrap().replica;
            replica.admit((&ahead).into(), wall).unwrap();
        }
        assert_eq!(self.must(0, "GET k0").await, "nil");
        "k0"
    }

    /// Lets a node join that cannot copy anything. Returns one of the keys that are to move to it.
    async fn begin_moving<'a>(&self, keys: &'a [String]) -> &'a str {
        self.start_spare();
        let is_moving = |key: &&String| {
            let cluster = self.cluster();
            let partition = cluster.hashed(key.as_bytes()).partition;
            (0..=self.spare).all(|node| {
                let view = cluster.status(node).unwrap().coordinator.view();
                view.others(partition).is_some()
            })
        };
        for _ in 0..60_000 {
            sleep(SECOND / 1_000).await;
            if let Some(key) = keys.iter().find(is_moving) {
                self.cluster().network.lock().weather.bulk_loss = 1.0;
                // The sessions of the last epoch would bring the near home a recall.
                sleep(SECOND).await;
                return key;
            }
        }
        panic!("no key moves");
    }
}
