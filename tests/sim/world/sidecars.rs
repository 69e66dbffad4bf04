//! Proxies that start, stop, pause and die while a run tests something else. Each shares the clock and the network faults
//! of one node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::scenario::Variant;
use quorate::app::{self, Doors, Work};
use quorate::cluster::membership::Attachment;
use quorate::config::Settings;
use quorate::env::{Env, SeededRng, Tasks};
use quorate::model::{NodeId, NodeTag, lock};
use quorate::ring::RingParams;
use tokio::sync::watch;
use tokio::time::sleep;

use super::disk::SimDisk;
use super::gossip::Contacts;
use super::network::{Network, spawn};
use crate::cluster::{Cluster, Door, Memory, Plan, SimClock};

/// Whether the usual run of a seed has sidecars. Those with nodes of the previous release have none.
pub(crate) fn are_in(seed: u64) -> bool {
    !crate::previous::is_in(seed)
        && !SeededRng::from_seed(seed ^ 0x7369_6465)
            .next_u64()
            .is_multiple_of(4)
}

/// Starts proxies for a cluster.
pub(crate) struct Sidecars {
    network: Network,
    settings: Settings,
    contacts: Contacts,
    params: RingParams,
    hosts: Vec<(NodeTag, Arc<SimClock>)>,
    /// Those that come and go, by their host.
    running: Mutex<BTreeMap<usize, Arc<app::Node>>>,
    faults: Tasks,
}

impl Cluster {
    /// Starts the cluster of a run. The scenarios of breakages have no sidecars.
    pub(crate) fn of_run(seed: u64, nodes: u8, plan: Plan, variant: Variant) -> Self {
        let mut cluster = Self::evicting_only_when_full(seed, nodes, plan);
        // Hints would make up for the missed writes that most scenarios are about.
        if variant.scenario().is_some()
            && variant
                .target()
                .is_some_and(|breakage| !breakage.is_of_hints())
        {
            cluster.more_settings.push("hint_max_bytes=0".to_owned());
        }
        (0..cluster.nodes.len()).for_each(|node| cluster.start_node(node, &Memory::Nothing));
        cluster.with_sidecars(seed, variant == Variant::Usual)
    }

    /// A cluster that is not started. If it can lend partitions and has no memory limit, it keeps its keys: a loan evicts the others.
    pub(crate) fn evicting_only_when_full(seed: u64, nodes: u8, plan: Plan) -> Self {
        let mut cluster = Self::new(seed, nodes, plan);
        if cluster.has_gossip() && plan.memory.is_none() {
            cluster.more_settings.push("cache=none".to_owned());
        }
        cluster
    }

    /// The same cluster, with sidecars if its seed has them.
    pub(crate) fn with_sidecars(mut self, seed: u64, is_usual: bool) -> Self {
        if is_usual && are_in(seed) {
            let sidecars = Arc::new(Sidecars::of(&self));
            for place in 0..2 {
                sidecars
                    .faults
                    .spawn(Arc::clone(&sidecars).churn(seed, place));
            }
            self.sidecars = Some(sidecars);
        }
        self
    }

    /// A connection to the sidecar of a node that is up, if it has one that serves, and otherwise to the node.
    pub(crate) fn client_door(&self, number: usize) -> Option<Door> {
        let own = self.door(number)?;
        let sidecar = self
            .sidecars
            .as_ref()
            .and_then(|all| lock(&all.running).get(&number).cloned());
        let serving = sidecar.filter(|of| {
            of.status.has_joined() && !self.network.is_paused(of.status.self_id.tag())
        });
        Some(serving.map_or(own, |sidecar| Door::of(&sidecar.status)))
    }
}

impl Sidecars {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self {
            network: cluster.network.clone(),
            settings: cluster.settings(0),
            contacts: cluster.contacts.clone(),
            params: cluster.view().params().clone(),
            hosts: cluster
                .nodes
                .iter()
                .map(|node| (node.id.tag(), Arc::clone(&node.clock)))
                .collect(),
            running: Mutex::default(),
            faults: Tasks::inline(),
        }
    }

    /// Starts the proxy `p{number}` beside a node.
    pub(crate) fn start(&self, number: usize, host: usize) -> app::Node {
        let id: NodeId = format!("p{number}").parse().unwrap();
        let (host, clock) = self.hosts[host].clone();
        let env = Env {
            clock,
            rng: SeededRng::from_seed(id.tag().0),
            tasks: Tasks::inline(),
            disk: Arc::<SimDisk>::default(),
        };
        let transport = Arc::new(self.network.transport(id.tag(), 1));
        let config = self
            .contacts
            .of_proxy(&id, 1_000 + number, self.params.clone());
        let directory = Arc::new(Attachment::open(config, &env, transport.clone()).unwrap());
        let mut settings = self.settings.clone();
        settings.node = id.clone();
        let doors = Doors {
            env,
            transport,
            directory,
            certificate_until: watch::Sender::new(None).subscribe(),
            memory_limit: Arc::default(),
            memory: app::Memory::Lost,
        };
        let mut node = app::assemble(&settings, doors).unwrap();
        self.network.lock().hosts.insert(id.tag(), host);
        self.network.connect(id.tag(), 1, &node);
        node.start(&Work::ALL);
        node
    }

    /// As after `preStop` and SIGTERM.
    pub(crate) async fn stop(&self, proxy: &app::Node) {
        proxy.status.ring_admin().depart().await;
        proxy.status.drain(true).await;
        self.network.refuse_calls_to(proxy.status.self_id.tag());
        self.kill(proxy);
    }

    pub(crate) fn kill(&self, proxy: &app::Node) {
        self.network.kill(proxy.status.self_id.tag());
        proxy.status.env.tasks.stop();
    }

    /// From now on, those that run keep running.
    pub(crate) fn end_faults(&self) {
        self.faults.stop();
    }

    /// Keeps replacing one sidecar.
    async fn churn(self: Arc<Self>, seed: u64, place: usize) {
        let rng = SeededRng::from_seed(seed ^ (0x6368_7572 << place));
        let wait = |ms_max| sleep(Duration::from_millis(rng.next_u64() % ms_max));
        for number in (place..20_000).step_by(2) {
            wait(2_000).await;
            let is_free = |host: &usize| {
                self.network
                    .is_connected(self.hosts[*host].0, self.hosts[*host].0)
                    && !lock(&self.running).contains_key(host)
            };
            let Some(host) = (0..self.hosts.len())
                .filter(is_free)
                .min_by_key(|_| rng.next_u64())
            else {
                continue;
            };
            let proxy = Arc::new(self.start(number, host));
            lock(&self.running).insert(host, Arc::clone(&proxy));
            wait(12_000).await;
            if rng.fraction() < 0.5 {
                for is_paused in [true, false] {
                    self.network
                        .set_paused(proxy.status.self_id.tag(), is_paused);
                    wait(7_000).await;
                }
            }
            lock(&self.running).remove(&host);
            if rng.fraction() < 0.5 {
                self.kill(&proxy);
            } else {
                let this = Arc::clone(&self);
                spawn(async move { this.stop(&proxy).await });
            }
        }
    }
}
