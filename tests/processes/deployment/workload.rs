//! The controller of a `Deployment` or a `StatefulSet`, with the default limits of a rolling update.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::env::SeededRng;
use support::{PATIENCE, free_ports, quorate};

use super::pod::Pod;

pub(super) struct Workload {
    pub(super) pods: Vec<Pod>,
    pub(super) replicas: usize,
    pub(super) revision: u32,
    pub(super) grace: Duration,
    pub(super) settings: Vec<String>,
    /// How many pods were killed at the end of their grace period.
    pub(super) overdue: usize,
    kind: Kind,
    root: PathBuf,
    ports: Range<u16>,
    names: SeededRng,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Deployment,
    StatefulSet,
}

impl Workload {
    /// All its pods share one certificate.
    pub(super) fn new(root: &Path, kind: Kind, replicas: usize, mut settings: Vec<String>) -> Self {
        let name = if kind == Kind::Deployment {
            "app-"
        } else {
            "cache-"
        };
        let issued = quorate(&[
            "certs",
            "issue",
            "--dir",
            root.to_str().unwrap(),
            "--node-prefix",
            name,
        ]);
        assert!(issued.status.success(), "{issued:?}");
        settings.extend([
            format!("cert_file={name}.pem"),
            format!("key_file={name}.key"),
        ]);
        Self {
            pods: Vec::new(),
            replicas,
            revision: 0,
            grace: 2 * PATIENCE,
            settings,
            overdue: 0,
            kind,
            root: root.into(),
            ports: 0..0,
            names: SeededRng::from_seed(1),
        }
    }

    pub(super) fn reconcile(&mut self) {
        self.pods.retain_mut(|pod| {
            pod.end()
                .inspect(|in_time| self.overdue += usize::from(!in_time))
                .is_none()
        });
        let (surge, unavailable) = match self.kind {
            Kind::Deployment => (self.replicas.div_ceil(4), self.replicas / 4),
            Kind::StatefulSet => (0, 1),
        };
        // Pods that are being deleted count towards no limit.
        let mut live = Vec::from_iter(self.pods.iter_mut().filter(|pod| pod.deletion.is_none()));
        live.iter_mut().for_each(|pod| pod.probe());
        let spare = (live.iter().filter(|pod| pod.is_ready).count() + unavailable)
            .saturating_sub(self.replicas);
        let (new, old): (Vec<_>, Vec<_>) = live
            .into_iter()
            .partition(|pod| pod.revision == self.revision);
        let missing = self
            .replicas
            .min((self.replicas + surge).saturating_sub(old.len()))
            .saturating_sub(new.len());
        for pod in old
            .into_iter()
            .take(spare)
            .chain(new.into_iter().skip(self.replicas))
        {
            pod.delete(self.grace);
        }
        (0..missing).for_each(|_| self.create());
    }

    pub(super) fn is_rolled_out(&self) -> bool {
        self.pods.len() == self.replicas
            && self
                .pods
                .iter()
                .all(|pod| pod.is_ready && pod.revision == self.revision && pod.deletion.is_none())
    }

    fn create(&mut self) {
        let name = match self.kind {
            Kind::Deployment => Some(format!("app-{:08x}", self.names.next_u64() >> 32)),
            Kind::StatefulSet => (0..self.replicas)
                .map(|number| format!("cache-{number}"))
                .find(|name| self.pods.iter().all(|pod| pod.name != *name)),
        };
        let Some(name) = name else { return };
        if self.ports.is_empty() {
            let first = free_ports(10);
            self.ports = first..first + 10;
        }
        self.pods.push(Pod::start(
            &self.root,
            name,
            self.revision,
            self.ports.next().unwrap(),
            &self.settings,
        ));
    }
}
