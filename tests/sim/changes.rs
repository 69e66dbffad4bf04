//! What changes in a ring besides joins and leaves: nodes die and are removed, replace each other, or get another weight or
//! zone. [`ring`](crate::ring) and [`gossip`](crate::world::gossip) carry these out.
//!
//! They are drawn from random numbers of their own, and only if a plan has `has_all_changes`. So they do not move the seeds
//! that notice a breakage.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate::env::SeededRng;
use quorate::ring::{Member, Phase, Share, View};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::world::gossip::SEEDS;

/// What a change of the ring has done to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Change {
    Join,
    Leave,
    /// It was dead, and is no member any more.
    Removal,
    /// It has taken the place of a member with another name.
    Replacement,
    Weight,
    Zone,
}

impl Change {
    pub(crate) const ALL: [Self; 6] = [
        Self::Join,
        Self::Leave,
        Self::Removal,
        Self::Replacement,
        Self::Weight,
        Self::Zone,
    ];
}

/// The random numbers for these changes.
pub(crate) struct Choices(SeededRng);

impl Choices {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SeededRng::from_seed(seed ^ 0x0063_686f_6963_6573))
    }

    pub(crate) fn below(&self, bound: usize) -> usize {
        usize::try_from(self.0.next_u64() % bound as u64).unwrap()
    }

    /// `None` if there are none.
    pub(crate) fn one_of<T>(&self, all: impl Iterator<Item = T>) -> Option<T> {
        let mut all: Vec<T> = all.collect();
        (!all.is_empty()).then(|| all.swap_remove(self.below(all.len())))
    }

    /// The zones that nodes get in turn: none in half of the runs, otherwise fewer than there are copies, or as many.
    pub(crate) fn zones(&self) -> &'static [&'static str] {
        match self.below(4) {
            0 => &ZONES[..2],
            1 => &ZONES,
            _ => NO_ZONES,
        }
    }

    /// Another weight, or another zone if nodes have zones.
    pub(crate) fn other_share(&self, zone: &str, weight: u32) -> Share {
        if !zone.is_empty() && self.below(2) == 0 {
            let others = ZONES.into_iter().filter(|other| *other != zone);
            return Share::of(self.one_of(others).unwrap(), weight);
        }
        let others = (1..=WEIGHT_MAX).filter(|other| *other != weight);
        Share::of(zone, self.one_of(others).unwrap())
    }
}

/// In half of the runs: the milliseconds in which a member may die. Enough time is left to remove it while faults go on.
pub(crate) fn time_of_death(seed: u64) -> Option<Range<u64>> {
    let rng = SeededRng::from_seed(seed ^ 0x0064_6561_7468);
    let has_death = rng.next_u64().is_multiple_of(2);
    has_death.then(|| 2_000 + rng.next_u64() % 25_000..50_000)
}

impl Cluster {
    /// Kills a member for good, with its memory and its disk, if the ring can bear that now. Returns which.
    ///
    /// As for any loss of memory, all nodes must be complete. The ring must be at rest too: a change that copies to a dead
    /// member waits for half a minute, and a run is too short for that.
    pub(crate) fn lose_member(&mut self) -> Option<usize> {
        let has_spare = self.view().members().len() > usize::from(self.quorum().n());
        // The oracle lets a node join in the same change if it has to.
        let can_remove = !self.has_gossip() || (has_spare && self.has_no_requests());
        if !(can_remove && self.is_whole() && self.is_complete()) {
            return None;
        }
        // A node outside the ring that loses its disk finds the others only through the seeds.
        let is_needed = |number: &usize| self.has_gossip() && SEEDS.contains(number);
        let members = (0..self.nodes.len()).filter(|number| self.is_member(*number));
        let number = self
            .choices
            .one_of(members.filter(|number| !is_needed(number)))?;
        self.kill(number);
        self.nodes[number].is_dead = true;
        self.network.refuse_calls_to(self.tag(number));
        Some(number)
    }

    /// The node that is dead, and not removed yet.
    pub(crate) fn dead_member(&self) -> Option<usize> {
        (0..self.nodes.len()).find(|number| self.nodes[*number].is_dead && self.is_member(*number))
    }

    /// Whether a node is in the newest ring.
    pub(crate) fn is_member(&self, number: usize) -> bool {
        self.view().member(self.tag(number)).is_some()
    }

    /// The nodes that are not dead. They may be down for a while.
    pub(crate) fn living(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|number| !self.nodes[*number].is_dead)
    }

    /// How often each kind of change was completed. Aborted ones are not counted.
    pub(crate) fn completed_changes(&self) -> BTreeMap<Change, u64> {
        // With gossip, the nodes never act by the ring that the cluster is created with.
        let decided = self.rings.iter().skip(usize::from(self.has_gossip()));
        let stable = Vec::from_iter(decided.filter(|view| view.phase() == Phase::Stable));
        let mut counts = BTreeMap::new();
        for pair in stable.windows(2) {
            for change in self.changes_between(pair[0], pair[1]) {
                *counts.entry(change).or_default() += 1;
            }
        }
        counts
    }

    fn changes_between(&self, before: &View, after: &View) -> Vec<Change> {
        let takes_place = |new: &Member| {
            let mut olds = before.members().iter();
            olds.any(|old| new.place == Some(old.place.unwrap_or(old.tag)))
        };
        // It may have left and joined again while it was alive, but it has not joined since.
        let is_removed = |number: usize| {
            let later = self
                .rings
                .iter()
                .filter(|of| of.version() > after.version());
            let mut stable = later.filter(|of| of.phase() == Phase::Stable);
            self.nodes[number].is_dead && stable.all(|of| of.member(self.tag(number)).is_none())
        };
        let change = |number: usize| {
            let tag = self.tag(number);
            match (before.member(tag), after.member(tag)) {
                (None, Some(new)) if takes_place(new) => Some(Change::Replacement),
                (None, Some(_)) => Some(Change::Join),
                (Some(_), None) if is_removed(number) => Some(Change::Removal),
                (Some(_), None) => Some(Change::Leave),
                (Some(old), Some(new)) if old.zone != new.zone => Some(Change::Zone),
                (Some(old), Some(new)) if old.weight != new.weight => Some(Change::Weight),
                (Some(_), Some(_)) | (None, None) => None,
            }
        };
        (0..self.nodes.len()).filter_map(change).collect()
    }
}

/// All nodes are in the zone without a name.
pub(crate) const NO_ZONES: &[&str] = &[""];
static ZONES: [&str; 3] = ["a", "b", "c"];
/// With four partitions, only a large difference moves any.
const WEIGHT_MAX: u32 = 6;
