//! Finds stand-ins for home nodes that are unreachable or slow.

use super::{Batch, ExpireOp, Op, State};
use quorate_core::model::{NodeTag, PartitionId};
use quorate_protocol::{Contact, ReadAction, StandIn, WriteAction};

impl Batch {
    /// Finds the next stand-in for a home that did not acknowledge a write, and sends it the write.
    pub(super) fn replace_writer(&self, state: &mut State, item: usize, home: usize) {
        let partition = state.items[item].partition;
        let is_local_only = state.items[item].is_local_only;
        let Op::Write { op, .. } = &mut state.items[item].operation else {
            return;
        };
        let used: Vec<StandIn> = op.stand_ins().map(|(_, stand_in)| stand_in).collect();
        let found = self.next_stand_in(partition, home, &used);
        let stand_in = found.map(|(place, tag)| StandIn {
            home,
            place,
            counts: !is_local_only || self.is_near(tag),
        });
        let mut actions = Vec::new();
        let number = op.on_stand_in(home, stand_in, &mut actions);
        if let Some(number) = number {
            self.send_first(state, item, number);
        }
        self.perform_write(state, item, actions);
    }

    /// Finds the nodes that may hold hints for an unavailable home, and sends them the read. For a
    /// change of expiry it is the one node that is to store a hint.
    pub(super) fn replace_reader(&self, state: &mut State, item: usize, home: usize) {
        let partition = state.items[item].partition;
        let is_local_only = state.items[item].is_local_only;
        let is_expiry = matches!(state.items[item].operation, Op::Expire(_));
        let Some(op) = state.items[item].read_mut() else {
            return;
        };
        let before = op.replicas();
        let used: Vec<StandIn> = (0..before).filter_map(|i| op.stand_in(i)).collect();
        let mut found: Vec<(usize, NodeTag)> = Vec::new();
        found.extend(self.next_stand_in(partition, home, &used));
        if !is_expiry {
            let holders = self.owed.stand_ins(self.homes(partition)[home]);
            let stand_ins = self.view.stand_ins(partition).enumerate();
            let holding = stand_ins.filter(|(_, tag)| holders.contains(tag));
            // They are near the beginning of a list that can be long.
            found.extend(holding.take(holders.len()).filter(|(place, tag)| {
                self.is_reachable(*tag) && !used.iter().any(|used| used.place == *place)
            }));
            found.sort_unstable();
            found.dedup();
            found.truncate(STAND_INS_ASKED_MAX);
        }
        let stand_ins = found.into_iter().map(|(place, tag)| StandIn {
            home,
            place,
            counts: !is_local_only || self.is_near(tag),
        });
        let mut actions = Vec::new();
        op.on_stand_ins(stand_ins, &mut actions);
        for number in before..op.replicas() {
            self.send_first(state, item, number);
        }
        self.perform_read(state, item, actions);
    }

    /// Replaces homes that are known to be unreachable at once, without waiting for a timeout.
    pub(super) fn replace_absent(&self, state: &mut State, item: usize) {
        if self.down.is_empty() {
            return;
        }
        for home in 0..self.homes_of(&state.items[item]).len() {
            let tag = self.homes_of(&state.items[item])[home];
            if !self.is_reachable(tag) {
                let contact = self
                    .shared
                    .node
                    .liveness(&self.view, state.now.monotonic)
                    .contact(tag);
                self.on_late_home(state, item, home, contact == Contact::Down);
                if contact <= Contact::TimedOut {
                    self.on_absent(state, item, home);
                }
            }
        }
    }

    /// The homes that have not replied are late, unless they are only `busy`. `are_absent`: they have timed out.
    pub(super) fn on_late(
        &self,
        state: &mut State,
        item: usize,
        are_absent: bool,
        busy: &[NodeTag],
    ) {
        for (home, tag) in self.homes_of(&state.items[item]).iter().enumerate() {
            if busy.contains(tag) {
                continue;
            }

            self.on_late_home(state, item, home, false);
            if are_absent {
                self.on_absent(state, item, home);
            }
        }
    }

    fn on_absent(&self, state: &mut State, item: usize, home: usize) {
        let mut actions = Vec::new();
        if let Op::Write { op, .. } = &mut state.items[item].operation {
            op.on_absent(home, &mut actions);
        }
        self.perform_write(state, item, actions);
    }

    fn on_late_home(&self, state: &mut State, item: usize, home: usize, is_down: bool) {
        let (mut reads, mut writes): (Vec<ReadAction>, Vec<WriteAction>) = Default::default();
        match &mut state.items[item].operation {
            Op::Write { op, .. } => {
                if op.outcome().is_none() {
                    op.on_late(home, &mut writes);
                }
            }
            Op::Read(op) | Op::Expire(ExpireOp { read: op, .. }) => {
                if is_down {
                    op.on_down(home, &mut reads);
                } else {
                    op.on_late(home, &mut reads);
                }
            }
        }
        self.perform_read(state, item, reads);
        self.perform_write(state, item, writes);
    }

    /// The next node of the preference list that is reachable and not in use. Nodes in zones
    /// without another copy of the key are preferred.
    fn next_stand_in(
        &self,
        partition: PartitionId,
        home: usize,
        used: &[StandIn],
    ) -> Option<(usize, NodeTag)> {
        let stand_ins = || self.view.stand_ins(partition).enumerate();
        let zone = |tag: NodeTag| self.view.zone_of(tag);
        let homes = self.view.writers(partition).iter().enumerate();
        let others = homes
            .filter(|(number, _)| *number != home)
            .map(|(_, tag)| *tag);
        let is_used = |place: usize| used.iter().any(|used| used.place == place);
        let in_use = stand_ins().filter(|(place, _)| is_used(*place));
        let in_use = in_use.take(used.len()).map(|(_, tag)| tag);
        let zones: Vec<_> = others.chain(in_use).map(zone).collect();
        let is_free = |(place, tag): &(usize, NodeTag)| self.is_reachable(*tag) && !is_used(*place);
        let mut near = stand_ins().take(NEAR_PLACES).filter(is_free);
        near.find(|(_, tag)| !zones.contains(&zone(*tag)))
            .or_else(|| stand_ins().find(is_free))
    }

    /// The node with this replica number of an item.
    pub(super) fn replica(&self, state: &State, item: usize, number: usize) -> NodeTag {
        let item = &state.items[item];
        let homes = self.homes_of(item);
        match homes.get(number) {
            Some(&home) => home,
            None => {
                let place = item
                    .stand_in(number)
                    .map_or_default(|stand_in| stand_in.place);
                let mut stand_ins = self.view.stand_ins(item.partition);
                // The ring of a batch never changes: the place was taken from the same list.
                stand_ins.nth(place).unwrap_or_default()
            }
        }
    }

    /// The home that an item's stand-in replaces.
    pub(super) fn stood_in_for(
        &self,
        state: &State,
        item: usize,
        number: usize,
    ) -> Option<NodeTag> {
        let item = &state.items[item];
        let home = item.stand_in(number)?.home;
        self.homes_of(item).get(home).copied()
    }

    pub(super) fn is_reachable(&self, tag: NodeTag) -> bool {
        self.is_self(tag) || !self.down.contains(&tag)
    }

    pub(super) fn is_near(&self, tag: NodeTag) -> bool {
        let zone = |tag| self.view.zone_of(tag);
        zone(tag) == zone(self.shared.node.self_tag)
    }
}

/// How far down a preference list a node in another zone is preferred. The list can be as long as the ring.
const NEAR_PLACES: usize = 32;
/// How many stand-ins a read asks. The hints for one home are usually on one or two nodes.
const STAND_INS_ASKED_MAX: usize = 4;
