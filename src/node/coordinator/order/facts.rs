//! What the order of a pipeline needs to know of the ring.

use std::cell::OnceCell;

use super::OrderFacts;
use crate::coordinator::Coordinator;
use crate::coordinator::batch::beyond_majority;
use crate::coordinator::request::{Action, Barrier, Request};
use quorate_command::{Change, Update};
use quorate_core::model::{LARGE_COLLECTION_BYTES, Level};
use quorate_net::LARGE_BYTES;

/// The ring while one schedule is made.
pub(in crate::coordinator) struct RingFacts<'a> {
    coordinator: &'a Coordinator,
    is_calm: OnceCell<bool>,
}

impl<'a> RingFacts<'a> {
    pub(in crate::coordinator) const fn of(coordinator: &'a Coordinator) -> Self {
        Self {
            coordinator,
            is_calm: OnceCell::new(),
        }
    }

    /// Whether all members answer, and level `quorum` is a majority. Then no key has to be looked at.
    fn is_calm(&self) -> bool {
        *self.is_calm.get_or_init(|| {
            let node = self.coordinator.node();
            let view = self.coordinator.view();
            let now = node.env.clock.monotonic();
            node.quorum.w() == node.quorum.majority_of_n()
                && view.members().len() >= node.quorum.n().into()
                && view.loans().is_empty()
                && node.liveness(&view, now).missing().is_empty()
        })
    }

    /// One unknown key would fail a whole combination, although a write of it succeeds by itself.
    fn has_voters(&self, key: &[u8]) -> bool {
        let node = self.coordinator.node();
        self.is_calm() || (!node.is_lent(key) && node.presence(key, false).has_voters())
    }

    fn needs_majority(&self, request: &Request) -> bool {
        let coordinator = self.coordinator;
        match request.level {
            Level::One | Level::All => false,
            Level::Quorum if self.is_calm() => true,
            Level::Quorum | Level::LocalQuorum | Level::Linearizable => {
                beyond_majority(&coordinator.0, &coordinator.view(), request) == Some(0)
            }
        }
    }
}

impl OrderFacts for RingFacts<'_> {
    fn is_merged(&self, key: &[u8]) -> bool {
        self.coordinator.is_mergeable(key)
    }

    fn is_unordered(&self, write: &Request) -> bool {
        let has_stand_ins = || write.counts_stand_ins() && !self.has_voters(&write.key);
        !write.is_update() && (!self.needs_majority(write) || has_stand_ins())
    }

    fn may_group(&self) -> bool {
        let clock = &self.coordinator.node().clock;
        clock.trust.is_set() && clock.refused_ahead_ms().is_none()
    }

    fn may_fuse(&self) -> bool {
        self.may_group() && !self.coordinator.is_notifying()
    }

    fn may_combine(&self, request: &Request) -> bool {
        let is_fit = |key: &[u8]| !self.is_merged(key) && self.has_voters(key);
        let fits = match (&request.action, request.barrier()) {
            (_, Some(Barrier::Commands(commands))) => {
                let mut keys = commands
                    .iter()
                    .flat_map(|(database, multi_key)| multi_key.ring_keys(*database));
                return keys.all(|key| is_fit(&key));
            }
            (_, Some(Barrier::Publish(_))) => return true,
            (Action::Update(change @ Change::Update(update)), _) => {
                !matches!(update, Update::Fill(_) | Update::Siblings(_))
                    && change.bytes() < UPDATE_BYTES_MAX
            }
            (Action::Update(_) | Action::Merge(_), _) => false,
            (action, _) => {
                action.bytes() < LARGE_BYTES
                    && (matches!(request.level, Level::One | Level::LocalQuorum)
                        || self.needs_majority(request))
            }
        };
        fits && is_fit(&request.key)
    }
}

/// The transfer of a longer update takes more time than its round trips.
const UPDATE_BYTES_MAX: usize = 8 * LARGE_COLLECTION_BYTES;
