//! Which reads ask a home for a final answer, and which home. `protocol::nearest` has the rules.

use std::cell::RefCell;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::{Batch, count};
use crate::context::NodeContext;
use crate::state::leases::TIMEOUT_MIN;
use quorate_core::model::NodeTag;
use quorate_core::ring::View;
use quorate_protocol::{HomeDistance, Liveness, NearestHomes, ReadOp, has_standing_grants};

/// The distances of the homes at the start of a batch. Each is looked up once.
pub(super) struct Distances<'a> {
    node: &'a NodeContext,
    liveness: Liveness<'a, Instant>,
    known: RefCell<SmallVec<KnownDistance, 4>>,
}

type KnownDistance = (NodeTag, Option<HomeDistance>);

impl<'a> Distances<'a> {
    pub(super) fn new(node: &'a NodeContext, view: &'a View, now: Instant) -> Self {
        Self {
            node,
            liveness: node.liveness(view, now),
            known: RefCell::default(),
        }
    }

    /// The homes that a read of a key asks, if one of them may give a final answer. This node is none of the `homes`.
    pub(super) fn nearest(&self, key: &[u8], homes: &[NodeTag], need: u8) -> Option<NearestHomes> {
        let node = self.node;
        let may_be_final = node.timeout >= TIMEOUT_MIN
            && has_standing_grants(self.liveness.view, node.quorum)
            && node.leases().is_none_or(|leases| leases.allows(key));
        if !may_be_final {
            return None;
        }
        NearestHomes::choose(homes.iter().map(|home| self.of(*home)), need)
    }

    fn of(&self, home: NodeTag) -> Option<HomeDistance> {
        let mut known = self.known.borrow_mut();
        if let Some((_, distance)) = known.iter().find(|(known_home, _)| *known_home == home) {
            return *distance;
        }
        let distance = self.liveness.distance(home);
        known.push((home, distance));
        distance
    }
}

impl Batch {
    /// Counts how far a read had to go. `node_of` names its replicas.
    pub(super) fn count_reach(&self, op: &ReadOp, node_of: impl Fn(usize) -> NodeTag) {
        let stats = &self.shared.stats;
        count(&stats.final_reads, op.is_final().into());
        if self.view.has_zones() {
            let mut replied = (0..op.replicas()).filter(|replica| op.has_replied(*replica));
            let is_far = replied.any(|replica| !self.is_near(node_of(replica)));
            count(&stats.cross_zone_reads, is_far.into());
        }
    }
}
