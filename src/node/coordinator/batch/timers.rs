//! Waits for the outcomes of a batch, and acts when replicas are slow, late or have timed out.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::item::Item;
use super::{Batch, Op, State, count};
use quorate_protocol::times::{absent_after, busy_pause, late_after};

impl Batch {
    /// Runs the timer of the batch until every item has an outcome.
    pub(super) async fn wait(self: &Arc<Self>) {
        let deadline = self.deadline;
        let begun = {
            let state = self.lock();
            if state.unanswered == 0 {
                return;
            }
            state.now.monotonic
        };
        // A large value takes a while to transfer, even to a healthy peer.
        let transfer = self.timeout.saturating_sub(self.shared.node.timeout) / 2;
        let mut slow_after = self.slow_after();
        let mut hedge_after = self.hedge_after(slow_after);
        if self.takes_large {
            // A second transfer of the same value would only slow down the first.
            slow_after += transfer;
            hedge_after += transfer;
        }
        let late_after = transfer + late_after(slow_after).min(self.shared.node.timeout / 4);
        if self.hedge_until_answered(begun + hedge_after).await {
            return;
        }
        let mut late = begun + late_after.max(slow_after);
        // Time in which this node itself has stalled does not count: replies may be waiting in its socket.
        let mut patience =
            (transfer + absent_after(self.shared.node.timeout)).saturating_sub(late - begun);
        while late < deadline {
            if self.answered_by(late).await {
                return;
            }
            let now = self.shared.node.env.clock.now();
            // An answer to a later request does not show that bulk data was lost.
            let before = if self.is_bulk { now.monotonic } else { begun };
            let node = &self.shared.node;
            let gap = busy_pause(node.timeout) * u32::from(patience.is_zero());
            let busy = node.contacts.working_off(before, gap, now.monotonic);
            self.with_state(now, deadline, |batch, state| {
                (0..state.items.len())
                    .for_each(|item| batch.on_late(state, item, patience.is_zero(), &busy));
            });
            let pause = if patience.is_zero() {
                late_after
            } else {
                late_after.min(patience)
            };
            late = now.monotonic + pause;
            patience = patience.saturating_sub(pause);
        }
        if !self.answered_by(deadline).await {
            self.with_state(
                self.shared.node.env.clock.now(),
                deadline,
                |batch, state| {
                    (0..state.items.len()).for_each(|item| batch.on_deadline(state, item));
                },
            );
        }
    }

    /// Asks further homes for the reads that have no outcome when their homes count as `slow`. Returns whether all items have one.
    async fn hedge_until_answered(self: &Arc<Self>, slow: Instant) -> bool {
        let node = &self.shared.node;
        if self.answered_by(slow.min(self.deadline)).await {
            return true;
        }
        // If its first answer was not final, a read waits for other homes than those that `slow` was computed for.
        let mut went_on = Vec::new();
        let mut more = Duration::ZERO;
        self.with_state(node.env.clock.now(), self.deadline, |batch, state| {
            for item in 0..state.items.len() {
                match state.items[item].gone_on() {
                    Some(op) => {
                        let homes = batch.homes_of(&state.items[item]).iter().enumerate();
                        let asked =
                            homes.filter_map(|(at, home)| op.is_contacted(at).then_some(*home));
                        more = more.max(node.contacts.slow_after(asked));
                        went_on.push(item);
                    }
                    None => batch.on_slow(state, item),
                }
            }
        });
        if went_on.is_empty() {
            return false;
        }
        if self.answered_by((slow + more).min(self.deadline)).await {
            return true;
        }
        self.with_state(node.env.clock.now(), self.deadline, |batch, state| {
            went_on
                .into_iter()
                .for_each(|item| batch.on_slow(state, item));
        });
        false
    }

    async fn answered_by(&self, moment: Instant) -> bool {
        timeout_at(moment, self.answered.notified()).await.is_ok()
    }

    /// After how long the nodes that were asked count as slow: for a read those asked for the record, for a write all
    /// homes. If this node has the record itself, the others are asked for its version only, and count too.
    fn slow_after(&self) -> Duration {
        let state = self.lock();
        let asked = |has_versions: bool| {
            state.items.iter().flat_map(move |item| {
                let homes = self.homes_of(item).iter().enumerate();
                homes.filter_map(move |(replica, &home)| {
                    let is_contacted = match &item.operation {
                        Op::Read(op) => {
                            (has_versions && op.is_contacted(replica))
                                || op.is_read_in_full(replica)
                        }
                        _ => true,
                    };
                    is_contacted.then_some(home)
                })
            })
        };
        let contacts = &self.shared.node.contacts;
        let of_records = contacts.known_slow_after(asked(false));
        of_records.unwrap_or_else(|| contacts.slow_after(asked(true)))
    }

    /// After how long reads ask further homes, if those that they have asked are slow after the `usual` time.
    fn hedge_after(&self, usual: Duration) -> Duration {
        let state = self.lock();
        let contacts = &self.shared.node.contacts;
        let asks_final = |item: &&Item| item.final_from.is_some();
        let Some(item) = state.items.iter().find(asks_final) else {
            return usual;
        };
        // A near home that is throttled gets no more time than the rest of the quorum needs.
        let is_next = |home: usize| {
            item.final_from != Some(home) && item.read().is_some_and(|op| op.is_planned(home))
        };
        let homes = self.homes_of(item).iter().enumerate();
        let of_next =
            contacts.slow_after(homes.filter_map(|(at, home)| is_next(at).then_some(*home)));
        // At the 95th percentile itself, one read in twenty would leave its zone.
        2 * usual.min(of_next)
    }

    fn on_slow(&self, state: &mut State, item: usize) {
        let mut actions = Vec::new();
        // This needs no budget: it costs no more than if all homes had been asked.
        let asks_final = state.items[item].final_from.is_some();
        if let Some(op) = state.items[item].read_mut() {
            if asks_final {
                op.on_first_slow();
            }
            op.ask_spared(&mut actions);
        }
        let asked = actions.len();
        if let Op::Read(op) = &mut state.items[item].operation
            && op.outcome().is_none()
            && self.shared.node.hedging.take()
        {
            op.on_slow(&mut actions);
            if actions.len() == asked {
                self.shared.node.hedging.give_back();
            }
        }
        count(&self.shared.stats.hedged_reads, actions.len());
        self.perform_read(state, item, actions);
    }

    pub(super) fn on_deadline(&self, state: &mut State, item: usize) {
        let mut reads = Vec::new();
        let mut writes = Vec::new();
        match &mut state.items[item].operation {
            Op::Read(op) => op.on_deadline(&mut reads),
            Op::Expire(op) => op.read.on_deadline(&mut reads),
            Op::Write { op, .. } => op.on_deadline(&mut writes),
        }
        self.perform_read(state, item, reads);
        self.perform_write(state, item, writes);
    }
}
