//! Requests and faults in a fixed order, for the rules of updates that take one round. Clients increment one
//! counter, which is checked as in every run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::env::SeededRng;
use tokio::time::sleep;

use super::{UNINTERRUPTED, World};
use crate::ring;
use crate::scenario::{Interleaving, Scenario};

impl World {
    /// Runs the interleaving of a scenario, if it has one. Its faults are not healed.
    pub(super) async fn interleave(&self, scenario: &Scenario, seed: u64) {
        let Some(interleaving) = scenario.interleaving else {
            return;
        };
        self.cluster().network.lock().weather = scenario.weather;
        // By then all nodes are voters.
        sleep(Duration::from_secs(2)).await;
        match interleaving {
            Interleaving::ProposerLeaves => self.proposer_leaves().await,
            Interleaving::SecondHomeTakesOver => self.second_home_takes_over(seed).await,
        }
    }

    /// The proposer and one home that stays are a majority of the old ring. The two other nodes are one of the new ring.
    async fn proposer_leaves(&self) {
        let [leaving, shared, staying, joining] = self.homes_first();
        self.count_times(leaving, WARM_UP).await;
        self.separate(leaving, staying);
        self.separate(leaving, joining);
        let is_over = AtomicBool::new(false);
        let old_ring = async {
            while !is_over.load(Ordering::Relaxed) {
                self.count_times(leaving, 1).await;
            }
        };
        let new_ring = async {
            ring::replace_unnoticed(&self.cluster, leaving, staying).await;
            self.separate(shared, staying);
            self.separate(shared, joining);
            self.count_times(staying, WARM_UP).await;
            is_over.store(true, Ordering::Relaxed);
        };
        tokio::join!(old_ring, new_ring);
    }

    /// Both propose, and only the third home gets the results of both.
    async fn second_home_takes_over(&self, seed: u64) {
        let [first, second, _] = self.homes_first();
        let rng = SeededRng::from_seed(seed ^ 0x6d61_7374_6572);
        let client = async |node| {
            for _ in 0..4 * WARM_UP {
                // Long enough for two round trips of the rival.
                sleep(Duration::from_millis(rng.next_u64() % 12)).await;
                self.count(node, 0).await;
            }
        };
        tokio::join!(client(first), client(second));
        let handovers = self.cluster().proposed(|stats| &stats.handovers);
        assert!(handovers > 0, "the key was not contended");
        self.separate(first, second);
        tokio::join!(client(first), client(second));
    }

    /// All nodes: the homes of the counter in their order, and then the others.
    fn homes_first<const NODES: usize>(&self) -> [usize; NODES] {
        let cluster = self.cluster();
        let partition = cluster.hashed(COUNTER.as_bytes()).partition;
        let homes = cluster.view().homes(partition);
        let mut nodes = std::array::from_fn(|node| node);
        nodes.sort_by_key(|node| {
            let place = homes.iter().position(|home| *home == cluster.tag(*node));
            place.unwrap_or(NODES)
        });
        nodes
    }

    /// Increments the counter so many times in a row.
    async fn count_times(&self, node: usize, times: u32) {
        for _ in 0..times {
            // Time must pass even if the node replies at once.
            sleep(Duration::from_millis(1)).await;
            self.count(node, 0).await;
        }
    }

    /// Two nodes lose their connection. New calls fail at once, so neither waits for the other.
    fn separate(&self, one: usize, other: usize) {
        let cluster = self.cluster();
        for (from, to) in [(one, other), (other, one)] {
            cluster.cut(from, to, true);
            let (from, to) = (cluster.tag(from), cluster.tag(to));
            cluster.network.believe_away(from, to, true);
        }
    }
}

/// The name of counter 0.
const COUNTER: &str = "c0";
/// After so many updates in a row, their proposer knows which homes vote.
const WARM_UP: u32 = 2 * UNINTERRUPTED;
