//! The wall clock of a client is that of its cluster.
//!
//! Versions and expiries are made from it, and nodes move their hybrid clocks past each version. So a client with the clock
//! of its own machine could make the keys of everybody expire early.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::model::{Millis, NodeTag, lock};
use quorate_node::clock::agreed_clock::AgreedClock;

/// The last reading of each node's wall clock.
#[derive(Debug)]
pub(super) struct ClockReadings {
    clock: Arc<AgreedClock>,
    readings: Mutex<BTreeMap<NodeTag, Reading>>,
}

/// A node's wall clock, and the uptime of this machine when it arrived.
#[derive(Debug)]
struct Reading {
    wall: Millis,
    uptime: Duration,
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
        let now = self.clock.machine_time();
        readings.retain(|_, reading| now.uptime < reading.uptime + READING_AGE_MAX);
        let uptime = now.uptime;
        readings.insert(node, Reading { wall, uptime });
        let by_now = |reading: &Reading| {
            reading
                .wall
                .saturating_add(uptime.saturating_sub(reading.uptime))
        };
        let mut walls: Vec<_> = readings.values().map(by_now).collect();
        walls.sort_unstable();
        self.clock
            .step(now, walls[(walls.len() - 1) / 2].ahead_of(now.wall()));
    }
}

/// A node that is up sends several readings per second.
const READING_AGE_MAX: Duration = Duration::from_secs(5);
