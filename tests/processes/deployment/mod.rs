//! A Deployment of eight pods in both layouts of the chart, under checked load. Nobody runs an admin command.
//!
//! `QUORATE_DEPLOYMENT_SETTINGS` replaces the settings that make the test quick, for example to measure the defaults.

mod load;
mod pod;
mod workload;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use redis::Commands;
use support::{
    LOAD_TIMEOUT, PATIENCE, QUICK_RESTART, certificates, connect, eventually, signal, suspend,
};
use tempfile::TempDir;

use self::load::{Endpoints, Load};
use self::pod::Pod;
use self::workload::{Kind, Workload};

#[test]
#[ignore = "slow: dozens of pods"]
fn members_come_through_rollouts_and_scaling() {
    roll_and_scale(&mut Fleet::start(0));
}

#[test]
#[ignore = "slow: dozens of pods"]
fn proxies_come_through_rollouts_and_scaling() {
    roll_and_scale(&mut Fleet::start(3));
}

#[test]
#[ignore = "slow: dozens of pods"]
fn members_come_through_kills() {
    let mut fleet = Fleet::start(0);
    for count in [2, 3, 5] {
        let kept = fleet
            .event(&format!("kill {count}"), |fleet| {
                fleet.app.pods.drain(..count);
                let survivor = &fleet.app.pods[0];
                eventually("the loss shows", PATIENCE, || {
                    survivor
                        .page("/readyz")
                        .contains("partitions have no quorum")
                });
            })
            .kept;
        assert!(0 < kept && kept < KEYS, "{kept} keys are left");
    }
}

#[test]
#[ignore = "slow: dozens of pods"]
fn proxies_come_through_kills() {
    let mut fleet = Fleet::start(3);
    for (proxies, members) in [(2, 0), (3, 1), (5, 2)] {
        let kept = fleet
            .event(&format!("kill {proxies} and {members}"), |fleet| {
                fleet.app.pods.drain(..proxies);
                fleet.members.pods.drain(..members);
            })
            .kept;
        assert_eq!(kept, if members < 2 { KEYS } else { 0 });
    }
    fleet.event("new members that the proxies meet too late", |fleet| {
        let proxies = std::mem::take(&mut fleet.app.pods);
        proxies.iter().for_each(|pod| suspend(pod.process.id()));
        fleet.members.pods.clear();
        fleet.scale(0);
        proxies
            .iter()
            .for_each(|pod| signal(pod.process.id(), "-CONT"));
        (fleet.app.pods, fleet.app.replicas) = (proxies, 8);
    });
}

fn roll_and_scale(fleet: &mut Fleet) {
    let whole = Damage {
        kept: KEYS,
        faults: Vec::new(),
    };
    assert_eq!(fleet.event("rollout", Fleet::roll), whole);
    assert_eq!(
        fleet.event("8 to 1 to 8", |fleet| {
            fleet.scale(1);
            fleet.scale(8);
        }),
        whole
    );
    let kept = fleet
        .event("8 to 0 to 8", |fleet| {
            fleet.scale(0);
            fleet.scale(8);
        })
        .kept;
    assert_eq!(kept, if fleet.members.replicas > 0 { KEYS } else { 0 });
    assert_eq!(fleet.app.overdue + fleet.members.overdue, 0);
    fleet.event("hasty rollout", |fleet| {
        for workload in [&mut fleet.app, &mut fleet.members] {
            workload.grace = Duration::from_millis(1_500);
            workload.settings.push("transfer_bytes_per_s=1MiB".into());
        }
        fleet.roll();
    });
    assert!(fleet.app.overdue + fleet.members.overdue > 0);
}

struct Fleet {
    app: Workload,
    members: Workload,
    endpoints: Endpoints,
    dir: TempDir,
}

#[derive(Debug, PartialEq, Eq)]
struct Damage {
    /// How many keys from before the event are left.
    kept: usize,
    faults: Vec<String>,
}

impl Fleet {
    /// With so many fixed members and a proxy in each application pod. With none, each of those pods is a member.
    fn start(members: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        certificates(dir.path(), "quorate", &[]);
        let quick = std::env::var("QUORATE_DEPLOYMENT_SETTINGS").unwrap_or_else(|_| format!("auto_remove_after=8s partitions=64 background_nice=1 {LOAD_TIMEOUT} {QUICK_RESTART}"));
        let settings = |more| {
            format!(
                "ca_file=ca.pem threads=1 on_loss=continue discovery_file=service {quick} {more}"
            )
            .split_whitespace()
            .map(String::from)
            .collect()
        };
        let sidecar = if members > 0 {
            "role=proxy join_only=true"
        } else {
            ""
        };
        let mut fleet = Self {
            app: Workload::new(dir.path(), Kind::Deployment, 8, settings(sidecar)),
            members: Workload::new(dir.path(), Kind::StatefulSet, members, settings("")),
            endpoints: Endpoints::default(),
            dir,
        };
        fleet.settle();
        fleet
    }

    /// Each event must end as one ring that serves all keys, and none of them stale.
    fn event(&mut self, name: &str, happen: impl FnOnce(&mut Self)) -> Damage {
        println!("{name}");
        let (keys, value) = (Vec::from_iter(0..KEYS), format!("{name:>8000}"));
        let mut connection = connect(&self.app.pods[0].resp);
        keys.iter()
            .for_each(|key| connection.set::<_, _, ()>(key, &value).unwrap());
        let load = Load::start(&self.endpoints, name);
        happen(self);
        let took = self.settle();
        let mut clients = load.finish();
        assert!(clients.iter().all(|client| client.replies > 0));
        clients
            .iter_mut()
            .for_each(load::Client::assert_nothing_is_stale);
        let mut connection = connect(&self.app.pods[7].resp);
        let found = keys
            .iter()
            .filter_map(|key| connection.get_del::<_, Option<String>>(key).unwrap());
        let kept = found
            .inspect(|found| assert_eq!(found.trim(), name))
            .count();
        let faults = Vec::from_iter(clients.into_iter().flat_map(|client| client.faults));
        println!(
            "{name}: settled after {took:.1?}, {kept} of {KEYS} keys kept, {} requests failed or missed",
            faults.len()
        );
        Damage { kept, faults }
    }

    fn roll(&mut self) {
        self.app.revision += 1;
        self.members.revision += 1;
    }

    fn scale(&mut self, replicas: usize) {
        self.app.replicas = replicas;
        self.settle();
    }

    fn settle(&mut self) -> Duration {
        eventually("all pods are one ring", 4 * PATIENCE, || {
            std::thread::sleep(Duration::from_millis(50));
            self.reconcile();
            self.app.is_rolled_out() && self.members.is_rolled_out() && self.is_one_ring()
        })
    }

    fn reconcile(&mut self) {
        self.members.reconcile();
        self.app.reconcile();
        *self.endpoints.lock().unwrap() = self
            .app
            .pods
            .iter_mut()
            .filter_map(|pod| pod.is_used().then(|| Arc::clone(&pod.resp)))
            .collect();
        let with_data = if self.members.replicas > 0 {
            &self.members
        } else {
            &self.app
        };
        let next = self.dir.path().join("service.next");
        std::fs::write(
            &next,
            Vec::from_iter(with_data.pods.iter().map(Pod::quic)).join("\n"),
        )
        .unwrap();
        std::fs::rename(next, self.dir.path().join("service")).unwrap();
    }

    fn is_one_ring(&self) -> bool {
        let pods = || self.app.pods.iter().chain(&self.members.pods);
        let (all, mut epoch) = (
            BTreeSet::from_iter(pods().map(|pod| (pod.quic(), true))),
            None,
        );
        pods().all(|pod| {
            pod.ring().is_some_and(|ring| {
                ring.ready
                    && ring.continues
                    && ring.change.is_none()
                    && *epoch.get_or_insert(ring.ring_epoch) == ring.ring_epoch
                    && all
                        == ring
                            .nodes
                            .into_iter()
                            .map(|node| (node.quic, node.reachable))
                            .collect()
            })
        })
    }
}

const KEYS: usize = 500;
