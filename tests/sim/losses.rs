//! A fleet with `on_loss = "continue"` and no administrator: nodes vanish, restart, leave and are split.
//!
//! No read may return an older value than was acknowledged before it began, no node serves once the ring has reopened
//! without it, and each event ends with one ring that serves all keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::try_join_all;
use quorate::cluster::change::requests::RingRequest;
use quorate::command::Change;
use quorate::env::{Discovery, SeededRng, Tasks};
use quorate::model::{Level, lock};
use quorate::node::coordinator::{Action, Outcome, Request};
use quorate::ring::Phase;
use tokio::time::sleep;

use crate::breakage::Breakage;
use crate::cluster::{Cluster, Membership, Memory, Plan, now};
use crate::merging::plain_plan;
use crate::run::run_seed_with;
use crate::seeds::{Family, series};
use crate::world::gossip::{Contacts, addr};

#[test]
#[ignore = "slow: many seeds"]
fn a_fleet_carries_on_as_one_ring_without_stale_values() {
    let reopened = Family::Losses.run_all(series(8), |seed| run(seed, None));
    println!("reopenings: {reopened:?}");
    assert!(reopened.iter().sum::<usize>() >= reopened.len() / 2);
}

/// The nodes that exist.
#[derive(Debug, Default)]
pub(crate) struct Pods(pub(crate) Mutex<BTreeSet<usize>>);

#[async_trait]
impl Discovery for Pods {
    async fn list(&self, _: &Tasks) -> io::Result<BTreeSet<SocketAddr>> {
        Ok(lock(&self.0).iter().copied().map(addr).collect())
    }
}

struct Fleet {
    cluster: Mutex<Cluster>,
    pods: Arc<Pods>,
    /// The acknowledged values of the keys that stand-ins may take.
    sloppy: Mutex<BTreeMap<usize, Vec<u64>>>,
    rng: SeededRng,
}

/// Returns how often the ring has reopened.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<usize, String> {
    run_seed_with(seed, async move || Box::pin(simulate(seed, breakage)).await)
}

async fn simulate(seed: u64, breakage: Option<Breakage>) -> Result<usize, String> {
    let plan = Plan {
        membership: Membership::Gossip,
        partitions: 16,
        breakage,
        ..plain_plan()
    };
    let (mut cluster, pods) = (Cluster::new(seed, 30, plan), Arc::<Pods>::default());
    cluster.contacts = Contacts::new(&[], &[]);
    cluster.contacts.discovery = Some(pods.clone());
    cluster.more_settings = vec![
        "on_loss=continue".into(),
        format!(
            "auto_remove_after={}s",
            [1, 4, 8][usize::try_from(seed % 3).unwrap()]
        ),
    ];
    cluster
        .more_settings
        .extend((seed % 8 == 5 && seed % 3 == 2).then(|| "persist=shutdown".into()));
    let fleet = Fleet {
        cluster: Mutex::new(cluster.with_sidecars(seed, breakage.is_none())),
        pods,
        rng: SeededRng::from_seed(seed),
        sloppy: Mutex::default(),
    };
    let events = async {
        fleet.fill_up();
        fleet.settle().await?;
        for kind in [seed % 8, fleet.rng.next_u64() % 8] {
            Box::pin(fleet.strike(kind))
                .await
                .map_err(|why| format!("event {kind}: {why}"))?;
        }
        Ok::<_, String>(())
    };
    tokio::select! {
            biased;
            ended = events => ended?,
    () = fleet.make_hints() => {}
            failed = try_join_all((0..KEYS).map(|key| fleet.use_key(key))) => drop(failed?),
        }
    let cluster = lock(&fleet.cluster);
    assert_eq!(
        BTreeSet::from_iter(cluster.epochs.iter().map(|of| of.epoch)).len(),
        cluster.epochs.len()
    );
    Ok(cluster
        .epochs
        .iter()
        .filter(|of| of.loss_state() == quorate::ring::LossState::Reopened)
        .count())
}

impl Fleet {
    async fn strike(&self, kind: u64) -> Result<(), String> {
        let mut nodes = self.nodes();
        nodes.sort_by_cached_key(|_| self.rng.next_u64());
        let count = match kind {
            0 | 3 => 2,
            4 => SIZE - 1,
            6 => SIZE,
            _ => 2 + self.below(SIZE - 2),
        };
        let victims = &nodes[..count];
        tracing::info!("event {kind} strikes {victims:?}");
        match kind {
            0 | 1 => victims.iter().for_each(|node| self.delete(*node)),
            2 | 3 => {
                let split = |is_cut| {
                    for (one, other) in victims
                        .iter()
                        .flat_map(|one| nodes[count..].iter().map(move |other| (*one, *other)))
                    {
                        let cluster = lock(&self.cluster);
                        cluster.cut(one, other, is_cut);
                        cluster.cut(other, one, is_cut);
                    }
                };
                split(true);
                sleep(Duration::from_millis(6_000 + self.rng.next_u64() % 16_000)).await;
                split(false);
            }
            4 => self.scale_down(victims).await?,
            5 | 7 => {
                for node in victims {
                    let mut cluster = lock(&self.cluster);
                    cluster.kill(*node);
                    cluster.start_node(
                        *node,
                        if kind == 5 {
                            &Memory::Kept
                        } else {
                            &Memory::Nothing
                        },
                    );
                }
            }
            _ => {
                // A rollout whose old nodes are all killed too early.
                (0..3).for_each(|_| self.create());
                sleep(Duration::from_millis(2_000 + self.rng.next_u64() % 1_500)).await;
                victims.iter().for_each(|node| self.delete(*node));
            }
        }
        self.settle().await?;
        self.fill_up();
        self.settle().await
    }

    /// The nodes leave in an orderly way, so no key may be lost, not even one that the last node has missed.
    async fn scale_down(&self, leaving: &[usize]) -> Result<(), String> {
        let last = self
            .nodes()
            .into_iter()
            .find(|node| !leaving.contains(node))
            .unwrap();
        let cut = |is_cut| {
            let cluster = lock(&self.cluster);
            cluster
                .network
                .cut(cluster.tag(leaving[0]), cluster.tag(last), is_cut);
        };
        let mut written = Vec::new();
        cut(true);
        for key in 100..120 {
            if self.ask(leaving[0], key, set(1), Level::Quorum).await == Some(Outcome::Written) {
                written.push(key);
            }
        }
        cut(false);
        for node in leaving {
            let status = lock(&self.cluster).status(*node).unwrap().clone();
            status
                .ring_admin()
                .change_ring(RingRequest::Leave(None))
                .await
                .map_err(|why| why.to_string())?;
        }
        self.until(|cluster| {
            cluster
                .status(last)
                .unwrap()
                .coordinator
                .view()
                .members()
                .len()
                == 1
        })
        .await?;
        leaving.iter().for_each(|node| self.delete(*node));
        assert!(written.len() > 10);
        for key in written {
            assert_eq!(
                self.ask(last, key, Action::Get, Level::Quorum).await,
                Some(Outcome::Value(Some("1".into())))
            );
        }
        Ok(())
    }

    /// Waits until all nodes form one ring, which must then serve updates.
    async fn settle(&self) -> Result<(), String> {
        let nodes = self.nodes();
        self.until(|cluster| {
            cluster.has_all_votes()
                && nodes.iter().all(|node| {
                    let status = cluster.status(*node).unwrap();
                    let view = status.coordinator.view();
                    view.epoch() == cluster.view().epoch()
                        && view.phase() == Phase::Stable
                        && view.members().len() == nodes.len()
                        && nodes.iter().all(|node| {
                            view.member(cluster.tag(*node))
                                .is_some_and(|of| of.reachable)
                        })
                        && status.readiness().is_ok()
                        && status.syncing_partitions() == 0
                })
        })
        .await?;
        sleep(Duration::from_secs(2)).await;
        self.check_hints().await?;
        let mut failed = Vec::new();
        for key in 200..240 {
            // The network loses a message now and then.
            let update = async || {
                self.ask(
                    self.any_node(),
                    key,
                    Action::Update(Change::of("INCR key")),
                    Level::Quorum,
                )
                .await
            };
            if let Some(Outcome::Failed(_)) = update().await
                && let Some(Outcome::Failed(why)) = update().await
            {
                failed.push(why);
            }
        }
        if failed.is_empty() {
            Ok(())
        } else {
            Err(format!("{failed:?}"))
        }
    }

    async fn until(&self, is_done: impl Fn(&Cluster) -> bool) -> Result<(), String> {
        let end = now() + Duration::from_secs(90);
        while now() < end {
            sleep(Duration::from_millis(50)).await;
            let mut cluster = lock(&self.cluster);
            cluster.note_epochs();
            if is_done(&cluster) {
                return Ok(());
            }
        }
        Err(format!("stuck: {}", lock(&self.cluster).rings_text()))
    }

    /// Lets stand-ins take writes, so that the ring also has hints to give up.
    async fn make_hints(&self) {
        for number in 1..u64::MAX {
            sleep(Duration::from_millis(200)).await;
            let (key, node) = (300 + self.below(8), self.any_node());
            let Some(door) = lock(&self.cluster).client_door(node) else {
                continue;
            };
            let request = Request {
                key: format!("key:{key}").into(),
                action: set(number),
                level: Level::Quorum,
                is_sloppy: true,
            };
            if Box::pin(door.run(request)).await == Some(Outcome::Written) {
                lock(&self.sloppy).entry(key).or_default().push(number);
            }
        }
    }

    /// Once the hints are delivered, none of their keys has a value that was overwritten.
    async fn check_hints(&self) -> Result<(), String> {
        let written = lock(&self.sloppy).clone();
        for (key, numbers) in written {
            if let Some(Outcome::Value(Some(found))) = self
                .ask(self.any_node(), key, Action::Get, Level::Quorum)
                .await
                && numbers[..numbers.len() - 1]
                    .iter()
                    .any(|old| old.to_string() == found)
            {
                return Err(format!("key {key} is {found:?} after {numbers:?}"));
            }
        }
        Ok(())
    }

    /// Writes rising numbers now and then, and reads them through any node.
    async fn use_key(&self, key: usize) -> Result<(), String> {
        let (mut floor, mut failed) = (0, BTreeSet::new());
        for number in 1..u64::MAX {
            sleep(Duration::from_millis(self.rng.next_u64() % 600)).await;
            let node = self.any_node();
            if self.below(1 + 4 * key) == 0 {
                match self.ask(node, key, set(number), Level::Quorum).await {
                    Some(Outcome::Written) => floor = number,
                    _ => _ = failed.insert(number),
                }
            }
            let node = self.any_node();
            if let Some(Outcome::Value(Some(found))) =
                self.ask(node, key, Action::Get, Level::Quorum).await
            {
                let found: u64 = String::from_utf8_lossy(&found).parse().unwrap();
                if found < floor && !failed.contains(&found) {
                    return Err(format!(
                        "n{node} has read {found} of key {key} after {floor}"
                    ));
                }
            }
            if self.is_left_out(node)
                && matches!(
                    self.ask(node, key, Action::Get, Level::One).await,
                    Some(Outcome::Value(_))
                )
                && self.is_left_out(node)
            {
                return Err(format!("n{node} serves in a ring that was given up"));
            }
        }
        Ok(())
    }

    /// Whether the ring has reopened, and this node reaches no other that knows it.
    fn is_left_out(&self, node: usize) -> bool {
        let mut cluster = lock(&self.cluster);
        cluster.note_epochs();
        let reopened = cluster
            .epochs
            .iter()
            .filter_map(|of| Some(of.losses.as_ref()?.reopened_in))
            .max();
        let side = self.nodes().into_iter().filter(|other| {
            cluster
                .network
                .is_connected(cluster.tag(node), cluster.tag(*other))
        });
        cluster.is_up(node)
            && side
                .filter_map(|node| cluster.status(node))
                .all(|status| status.coordinator.view().epoch() < reopened)
    }

    async fn ask(&self, node: usize, key: usize, action: Action, level: Level) -> Option<Outcome> {
        // Only the clients of these keys expect that their proxy may die.
        let open = if key < KEYS {
            Cluster::client_door
        } else {
            Cluster::door
        };
        let door = open(&lock(&self.cluster), node)?;
        Box::pin(door.run(Request {
            key: format!("key:{key}").into(),
            action,
            level,
            is_sloppy: false,
        }))
        .await
    }

    fn fill_up(&self) {
        (self.nodes().len()..SIZE).for_each(|_| self.create());
    }

    fn create(&self) {
        let mut cluster = lock(&self.cluster);
        let node = cluster
            .nodes
            .iter()
            .position(|node| node.epoch == 0)
            .unwrap();
        lock(&self.pods.0).insert(node);
        cluster.nodes[node]
            .clock
            .set_offset(i64::try_from(self.below(100)).unwrap());
        cluster.start_node(node, &Memory::Nothing);
    }

    fn delete(&self, node: usize) {
        let mut cluster = lock(&self.cluster);
        cluster.kill(node);
        cluster.network.refuse_calls_to(cluster.tag(node));
        lock(&self.pods.0).remove(&node);
    }

    fn nodes(&self) -> Vec<usize> {
        lock(&self.pods.0).iter().copied().collect()
    }

    fn any_node(&self) -> usize {
        let nodes = self.nodes();
        nodes[self.below(nodes.len())]
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }
}

fn set(number: u64) -> Action {
    Action::set(number.to_string().into(), None)
}

const SIZE: usize = 8;
const KEYS: usize = 12;
