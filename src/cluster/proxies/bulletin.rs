//! What a member tells all its proxies. It is made once, however many ask.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use xxhash_rust::xxh3::xxh3_64;

use crate::membership::Load;
use crate::membership::briefing::Outline;
use crate::status::NodeStatus;
use quorate_core::model::NodeId;
use quorate_core::msgpack::encode_named;
use quorate_core::ring::{MemberState, Role};

#[derive(Debug)]
pub(super) struct Bulletin {
    /// An encoded [`Outline`].
    pub(super) outline: Vec<u8>,
    pub(super) hash: u64,
    pub(super) load: Load,
    pub(super) others: BTreeMap<NodeId, Load>,
}

impl Bulletin {
    pub(super) fn of(status: &NodeStatus) -> Self {
        let outline = encode_named(&outline(status));
        Self {
            hash: xxh3_64(&outline),
            outline,
            load: Load {
                is_stopping: status.is_stopping.load(Ordering::Relaxed),
                ..status.load()
            },
            others: status.membership.loads(),
        }
    }

    pub(super) fn is_news_after(&self, before: &Self) -> bool {
        self.hash != before.hash || self.load.concerns_proxies(&before.load)
    }
}

fn outline(status: &NodeStatus) -> Outline {
    let directory = &status.membership;
    let node = status.coordinator.node();
    let view = status.coordinator.view();
    let mut candidates = directory.candidates();
    let mut outsiders = directory.connected_nodes();
    outsiders.extend(
        candidates
            .iter()
            .map(|node| &node.entry)
            .find(|entry| entry.id == status.self_id)
            .cloned(),
    );
    outsiders.retain(|entry| entry.role == Role::Member && !view.is_reachable(entry.id.tag()));
    candidates.retain(|node| {
        view.member(node.entry.id.tag()).is_some()
            || (node.is_reachable && node.entry.state != MemberState::Left)
    });
    Outline {
        n: view.params().n,
        partitions: view.params().partitions.count(),
        ring_id: view.ring_id(),
        version: view.version(),
        phase: view.phase(),
        loss_state: view.loss_state(),
        loans: view.loans().to_vec(),
        loss_epoch: directory.loss_epoch(),
        members: view.members().to_vec(),
        outsiders: outsiders
            .iter()
            .map(|entry| entry.to_member(true))
            .collect(),
        candidates,
        oldest_peer: node.versions.oldest(),
        proxy_rules: status.proxy_rules(),
        background_port: directory.background_port(),
        is_arriving: *node.neighbours.is_arriving.borrow(),
        servers: status.server_list(),
    }
}
