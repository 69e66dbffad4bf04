//! The loop that runs every request: each takes its [`Route`], until it has an outcome or is deferred.

use std::sync::atomic::Ordering;

use futures_util::future::{BoxFuture, join_all};

use super::Coordinator;
use super::batch::{self, Mode, beyond_majority};
use super::request::{Action, Barrier, RequestError};
use super::routes::{
    as_update, combined, in_term, lease, merge, shared, transaction, update, write_back,
};
use super::slot::{Next, Slot, Slots, reborrow, refuse_all};
use crate::admission::Admitted;
use crate::consensus::proposer::batch::ALONE_BYTES;
use crate::trace::{self, Wait};
use quorate_core::model::Level;
use quorate_protocol::{RequestKind, Route, RouteFacts};

/// Runs the requests of one step, which have no order among each other but that of equal requests on one key.
#[derive(Clone, Copy)]
pub(super) struct Router<'a> {
    pub(super) coordinator: &'a Coordinator,
    /// How many more bytes of values may be held. Reads whose values do not fit are deferred.
    pub(super) room: usize,
    /// Whether leases may answer reads, on this node or on a home.
    pub(super) uses_leases: bool,
}

impl<'a> Router<'a> {
    /// Runs requests until each is done, deferred or left out, or waits for the outcome of an earlier read.
    pub(super) async fn run(mut self, slots: &mut [&mut Slot]) {
        self.choose_routes(slots);
        // Transactions and messages take care of these things themselves.
        let is_on_keys = |slot: &&mut Slot| {
            !matches!(
                slot.route(),
                Some(Route::Group | Route::Transaction | Route::Publish)
            )
        };
        let is_on_keys = slots.first().is_some_and(is_on_keys);
        if is_on_keys {
            let keys = slots.iter().map(|slot| &slot.request.key);
            if let Some(unlocked) = self.coordinator.transactions().unlocking().ended(keys) {
                Box::pin(self.wait(Wait::Lock, unlocked)).await;
            }
            // Leases answer first, so that the reads that they miss share their frames with the writes.
            let has_waited = lease::run(self.coordinator, slots, &mut self.room).await;
            lease::look_again(self.coordinator, slots, has_waited, &mut self.room);
        }
        let mut open = reborrow(slots);
        open.retain(|slot| is_open(slot));
        if open.is_empty() {
            return;
        }
        if is_on_keys {
            self.begin_on_keys(&mut open).await;
        }
        let node = &self.coordinator.0.node;
        let _admitted = if is_on_keys && node.has_full_member() {
            Box::pin(super::producers::refuse_unfit(node, &mut open)).await
        } else {
            Vec::new()
        };
        let updated = lease::before_updates(self.coordinator, &open);
        self.follow_routes(open).await;
        shared::fill_replaced_writes(self.coordinator, slots);
        if let Some(closed) = self.recalls_closed(slots) {
            Box::pin(self.wait(Wait::Recall, closed)).await;
        }
        if slots.iter().any(|slot| !slot.request.is_read()) {
            self.coordinator
                .0
                .writes_ended
                .fetch_add(1, Ordering::Relaxed);
        }
        lease::after_writes(self.coordinator, slots, &updated);
    }

    /// Takes one route after the other, for as long as a request names one.
    async fn follow_routes(self, mut slots: Slots<'_>) {
        let mut admitted = None;
        loop {
            slots.retain(|slot| is_open(slot));
            let Some(route) = slots.first().and_then(|slot| slot.route()) else {
                return;
            };
            if slots.iter().any(|slot| slot.route() != Some(route)) {
                drop(admitted);
                return self.follow_apart(&mut slots).await;
            }
            admitted = self.take(route, &mut slots, admitted).await;
        }
    }

    /// Lets the requests of each route go on by themselves, so that none waits for a slower route.
    fn follow_apart<'s>(self, slots: &'s mut [&mut Slot]) -> BoxFuture<'s, ()>
    where
        'a: 's,
    {
        Box::pin(async move {
            // The sort is stable, so requests on one key keep their order.
            slots.sort_by_key(|slot| slot.route());
            let parts = slots.chunk_by_mut(|a, b| a.route() == b.route());
            join_all(parts.map(|part| self.follow_routes(reborrow(part)))).await;
        })
    }

    /// Takes one route. `admitted` is the turn that the previous route has left to this one. Returns the turn for the next.
    async fn take(
        self,
        route: Route,
        slots: &mut [&mut Slot],
        admitted: Option<Admitted>,
    ) -> Option<Admitted> {
        let Self {
            coordinator, room, ..
        } = self;
        let node = &coordinator.0;
        if route != Route::Transaction {
            // A transaction is counted where it begins, which not only this loop can do.
            coordinator.count_route(route, slots.len());
        }
        // All routes but the two most common ones are boxed: their states are large.
        match route {
            Route::Quorum | Route::StandIns => {
                drop(admitted);
                if route == Route::Quorum {
                    return batch::run(node, slots, Mode::Ordered, room).await;
                }
                Box::pin(batch::run(node, slots, Mode::Unordered, usize::MAX)).await;
            }
            Route::Update => {
                // Several at once keep their order and share their messages as updates.
                if node.transactions.has_runners()
                    && let [slot] = slots
                    && Box::pin(in_term::run(coordinator, slot)).await
                {
                    return None;
                }
                return update::run(node, slots).await;
            }
            Route::AsUpdate => Box::pin(as_update::run(node, slots, admitted)).await,
            Route::WriteBack => Box::pin(write_back::run(node, slots)).await,
            Route::Merge => Box::pin(merge::run(node, slots)).await,
            Route::Fused => Box::pin(combined::run_fused(coordinator, slots)).await,
            Route::Group => Box::pin(combined::run_group(coordinator, slots)).await,
            Route::Transaction => Box::pin(transaction::run(coordinator, slots, admitted)).await,
            Route::Publish => Box::pin(transaction::publish(coordinator, slots)).await,
            Route::SingleNode | Route::Lease | Route::Shared => {
                unreachable!("the route {} is not open here", route.name())
            }
        }
        None
    }

    fn choose_routes(self, slots: &mut [&mut Slot]) {
        let node = &self.coordinator.0;
        // For all writes or for none: two writes of one key must not take different routes.
        let are_contended = slots
            .iter()
            .filter(|slot| !slot.request.is_update())
            .all(|slot| {
                matches!(slot.request.action, Action::Set(_))
                    && slot.request.action.bytes() < ALONE_BYTES
                    && node.updater.is_contended(&slot.request.key)
            });
        let may_have_lease = self.uses_leases && node.local_reads.is_some();
        for slot in slots.iter_mut().filter(|slot| slot.next == Next::Unplaced) {
            let request = &slot.request;
            let facts = RouteFacts {
                kind: kind_of(&request.action, are_contended),
                level: request.level,
                combination: slot.combination,
                is_mergeable: self.coordinator.is_mergeable(&request.key),
                is_alone: false,
                may_have_lease,
            };
            let needs_majority =
                || beyond_majority(node, &self.coordinator.view(), request).is_some();
            slot.next = Next::Take(Route::choose(facts, needs_majority));
            slot.may_be_final =
                self.uses_leases && facts.kind == RequestKind::Read && facts.level == Level::Quorum;
        }
    }

    /// Checks this node's clock for requests that are about to reach their homes.
    async fn begin_on_keys(self, slots: &mut [&mut Slot]) {
        for slot in slots.iter_mut() {
            slot.has_reached_homes = true;
        }
        let needs_no_peer = || {
            slots
                .iter()
                .any(|slot| matches!(slot.request.level, Level::One | Level::LocalQuorum))
        };
        if let Err(ahead_ms) = self.coordinator.node().check_clock(needs_no_peer).await {
            refuse_all(slots, RequestError::ClockRefused(ahead_ms));
        }
    }

    /// Resolves when no lease can show an older state of a key than its request has found or written.
    fn recalls_closed(self, slots: &[&mut Slot]) -> Option<BoxFuture<'static, ()>> {
        let node = &self.coordinator.0.node;
        let reached = || slots.iter().filter(|slot| slot.has_reached_homes);
        let needs_majority = reached().any(|slot| match slot.request.level {
            Level::One => false,
            Level::LocalQuorum => !node.view.borrow().has_zones(),
            Level::Quorum | Level::All | Level::Linearizable => true,
        });
        reached().next()?;
        node.recalls_closed_for(reached().map(|slot| slot.hash), needs_majority)
    }

    async fn wait(self, wait: Wait, until: impl Future) {
        let clock = &self.coordinator.node().env.clock;
        let begun = clock.monotonic();
        until.await;
        trace::note_wait(wait, clock.monotonic() - begun);
    }
}

/// Whether the loop has something to do for a request. One that shares the outcome of another request only waits for that.
fn is_open(slot: &Slot) -> bool {
    slot.route().is_some_and(|route| route != Route::Shared)
}

fn kind_of(action: &Action, is_contended: bool) -> RequestKind {
    match action {
        Action::Get | Action::Summary | Action::Query(_) => RequestKind::Read,
        Action::Dump => RequestKind::HomeRead,
        Action::Set(_) if is_contended => RequestKind::ContendedWrite,
        Action::Set(_) | Action::Merge(_) => RequestKind::Write,
        Action::Delete | Action::Expire { .. } => RequestKind::DependentWrite,
        Action::Update(_) => RequestKind::Update,
        Action::Barrier(barrier) => match **barrier {
            Barrier::Publish(_) => RequestKind::Publish,
            Barrier::Commands(_) => RequestKind::Transaction,
        },
    }
}
