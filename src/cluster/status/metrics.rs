//! The status of a node as rows of `/metrics`.

use super::NodeStatus;
use super::loan_report::LoanReport;
use quorate_core::model::{Metric, lock};
use quorate_core::ring::{Phase, View};

impl NodeStatus {
    /// The rows of all modules of the node in `/metrics`.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let view = self.coordinator.view();
        let is_ready = u64::from(self.readiness().is_ok());
        let held = view.homes_held(self.self_id.tag()) as u64;
        let syncing = self.syncing_partitions() as u64;
        let incompatible = self.membership.incompatible_peers().len() as u64;
        let refused_gossip = self.membership.refused_messages();
        let drift = self.replica.clock.drift_refusals();
        let gauge = Metric::gauge;
        let count = Metric::count;
        let mut rows = vec![
            gauge(
                "ready",
                "1 if requests for all keys can be served, as in /readyz",
                is_ready,
            ),
            gauge("build_info", "The release that runs", 1)
                .of("version", env!("CARGO_PKG_VERSION")),
            gauge(
                "uptime_seconds",
                "Seconds since the node started",
                self.uptime_s(),
            ),
            Metric::count(
                "panics",
                "Panics that ended only a request or a connection",
                self.env.tasks.panics().contained(),
            ),
            gauge("store_keys", "Keys that this node holds", self.store.keys()),
            gauge(
                "store_tombstones",
                "Tombstones that this node holds",
                self.store.tombstones(),
            ),
            gauge(
                "store_bytes",
                "Bytes of records: headers, keys and values",
                self.store.bytes(),
            ),
            gauge("partitions_held", "Partitions this node is a home of", held),
            gauge(
                "partitions_syncing",
                "Partitions of this node that are still syncing",
                syncing,
            ),
            gauge(
                "peers_with_other_parameters",
                "Nodes kept out of the ring because their n, partitions or protocol version differ, or because they belong to another ring",
                incompatible,
            ),
            count(
                "gossip_refused",
                "Gossip that failed its validation",
                refused_gossip,
            ),
            count(
                "clock_drift_refusals",
                "Writes refused because their version is too far ahead of the clock",
                drift,
            ),
        ];
        rows.extend(self.ring_metrics(&view));
        rows.extend(self.replica.memory_metrics());
        rows.extend(self.loss_metrics());
        rows.extend(self.peer_metrics(&view));
        rows.extend(self.gateway.metrics());
        rows.extend(self.handoff.metrics(&view));
        rows.extend(self.anti_entropy.metrics());
        rows
    }

    fn ring_metrics(&self, view: &View) -> [Metric; 7] {
        // A change can go on while members are down.
        let now = self.env.clock.monotonic();
        let is_stuck = match view.phase() {
            Phase::Stable => self.ring_admin().stuck_change().is_some(),
            Phase::Copying | Phase::Switching => self.change_timer.has_stalled(view.version(), now),
        };
        [
            Metric::gauge(
                "ring_epoch",
                "The current epoch of the ring; 0 until the first is decided. It rises with each phase of a change, and by a million or more with a forced removal",
                view.epoch().unwrap_or(0),
            ),
            Metric::gauge(
                "ring_changing",
                "1 while nodes join, leave or change their share",
                u64::from(view.phase() != Phase::Stable),
            ),
            Metric::gauge(
                "ring_stuck",
                "1 while a change of the ring cannot begin or makes no progress, or nodes disagree about the ring. The subcommand doctor says why",
                u64::from(is_stuck),
            ),
            Metric::gauge(
                "partitions_without_quorum",
                "Partitions with fewer reachable homes than r or w need",
                self.partitions_without_quorum() as u64,
            ),
            Metric::gauge(
                "partitions_lent",
                "Partitions that stand-ins keep because most of their homes are away",
                LoanReport::of(&self.coordinator.view())
                    .map_or_default(|loan| loan.partitions as u64),
            ),
            Metric::gauge(
                "ring_loss_epoch",
                "The last epoch in which the ring gave up lost nodes or partitions; 0 if it never did",
                self.membership.loss_epoch(),
            ),
            Metric::count(
                "transfer_bytes",
                "Bytes of records copied from other nodes after a start or a change of the ring",
                self.transfers.bytes(),
            ),
        ]
    }

    fn loss_metrics(&self) -> [Metric; 3] {
        let (at, partitions) = self.last_loss().unwrap_or_default();
        [
            Metric::gauge(
                "last_loss_timestamp_seconds",
                "When partitions of the ring last came back with too few of their copies; 0: never",
                at.0 / 1_000,
            ),
            Metric::gauge(
                "lost_partitions",
                "How many such partitions the member that has reported the last one has counted since its start",
                partitions as u64,
            ),
            Metric::gauge(
                "log_failing",
                "1 while the disk refuses the write log",
                u64::from(self.replica.cannot_save()),
            ),
        ]
    }

    fn peer_metrics(&self, view: &View) -> Vec<Metric> {
        let differing = self.mismatches(&self.membership.loads()).len() as u64;
        let mut rows = vec![
            Metric::gauge(
                "settings_differing",
                "Settings that must match, and have another value on a reachable member",
                differing,
            ),
            Metric::gauge(
                "proxies",
                "Proxies that are attached to this member",
                lock(&self.proxies).len() as u64,
            ),
        ];
        let proxies = self.listed_proxies();
        let outside = proxies
            .iter()
            .filter(|proxy| view.member(proxy.node.tag).is_none());
        let others = view
            .members()
            .iter()
            .filter(|member| member.id != self.self_id);
        let others = others.chain(outside.clone().map(|proxy| &proxy.node));
        rows.extend(others.map(|member| {
            let help = "1 if this node can reach a peer";
            let is_reachable = u64::from(member.reachable);
            Metric::gauge("peer_reachable", help, is_reachable).of("peer", member.id.as_str())
        }));
        let known = self.clocks.known().into_iter();
        let of_members =
            known.filter_map(|(tag, offset)| Some((view.member(tag)?, offset.ahead_ms)));
        let attached = outside.filter(|proxy| proxy.node.reachable);
        let of_proxies = attached.filter_map(|proxy| Some((&proxy.node, proxy.clock_ahead_ms?)));
        rows.extend(of_members.chain(of_proxies).map(|(peer, ahead_ms)| {
            let help = "How far a peer's clock is ahead of this node's";
            Metric::fraction("peer_clock_offset_seconds", help, seconds(ahead_ms))
                .of("peer", peer.id.as_str())
        }));
        rows
    }
}

fn seconds(ms: i64) -> f64 {
    ms as f64 / 1e3
}
