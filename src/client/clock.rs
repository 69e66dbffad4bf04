//! The wall clock of a client is that of its cluster.
//!
//! Versions and expiries are made from it, and nodes move their hybrid clocks past each version. So a client with the clock
//! of its own machine could make the keys of everybody expire early.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::model::{Millis, NodeTag, lock};
use quorate_env::{Clock, Now};
use quorate_node::clock::agreed_clock::AgreedClock;

/// The last reading of each node's wall clock.
#[derive(Debug)]
pub(super) struct ClockReadings {
    clock: Arc<AgreedClock>,
    readings: Mutex<BTreeMap<NodeTag, Now>>,
}

impl ClockReadings {
    pub(super) fn new(clock: Arc<AgreedClock>) -> Self {
        Self {
            clock,
            readings: Mutex::default(),
        }
    }

    /// Sets the clock to the median of the readings. Their way here only makes it late, which harms nobody else.
    pub(super) fn on_reading(&self, node: NodeTag, wall: Millis) {
        let mut readings = lock(&self.readings);
        let monotonic = self.clock.monotonic();
        readings.retain(|_, reading| monotonic < reading.monotonic + READING_AGE_MAX);
        readings.insert(node, Now { wall, monotonic });
        let by_now = |reading: &Now| reading.wall.saturating_add(monotonic - reading.monotonic);
        let mut walls: Vec<_> = readings.values().map(by_now).collect();
        walls.sort_unstable();
        self.clock.agree_on(walls[(walls.len() - 1) / 2]);
    }
}

/// A node that is up sends several readings per second.
const READING_AGE_MAX: Duration = Duration::from_secs(5);
