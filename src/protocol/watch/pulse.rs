//! Which homes a watcher has heard from lately.
//!
//! A home waits for the acknowledgement of a notice only as long as for a lease. So a watcher that serves caches must know as soon
//! as a lease would end that it cannot hear a home. It keeps asking each one, and trusts it for [`SESSION_AT_HOLDER`] from the last
//! question that was answered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::lease::{SESSION_AT_HOLDER, Uptime};
use quorate_core::model::NodeTag;

/// The homes that a watcher relies on.
#[derive(Debug)]
pub struct Pulse {
    /// Until when each is trusted. `None`: it is silent.
    homes: BTreeMap<NodeTag, Option<Uptime>>,
    asked_at: Uptime,
}

impl Pulse {
    /// No home was relied on before `now`.
    #[must_use]
    pub const fn new(now: Uptime) -> Self {
        Self {
            homes: BTreeMap::new(),
            asked_at: now,
        }
    }

    /// Sets the homes. Returns whether to ask them now.
    pub fn begin_round(&mut self, homes: &BTreeSet<NodeTag>, now: Uptime) -> bool {
        self.homes.retain(|home, _| homes.contains(home));
        for home in homes {
            // Its first watch was requested after the last round.
            let until = Some(self.asked_at + SESSION_AT_HOLDER);
            self.homes.entry(*home).or_insert(until);
        }
        let is_due = now >= self.asked_at + ASK_EVERY;
        if is_due {
            self.asked_at = now;
        }
        is_due
    }

    /// A home has answered a question from this time.
    pub fn on_answer(&mut self, home: NodeTag, asked_at: Uptime) {
        if let Some(until) = self.homes.get_mut(&home) {
            *until = Some(asked_at + SESSION_AT_HOLDER).max(*until);
        }
    }

    /// Returns whether a further home has fallen silent.
    pub fn tick(&mut self, now: Uptime) -> bool {
        let all = self.homes.values_mut();
        let lapsed = all.filter_map(|until| until.take_if(|until| *until <= now));
        lapsed.count() > 0
    }

    /// Whether writers may have stopped waiting for the notices of a home.
    #[must_use]
    pub fn is_silent(&self, home: NodeTag) -> bool {
        self.homes.get(&home) == Some(&None)
    }

    /// When the next round or tick is due.
    #[must_use]
    pub fn due(&self) -> Uptime {
        let ends = self.homes.values().flatten().copied();
        ends.fold(self.asked_at + ASK_EVERY, Uptime::min)
    }
}

impl Default for Pulse {
    fn default() -> Self {
        Self::new(Uptime::ZERO)
    }
}

/// Two answers in a row may be missing.
const ASK_EVERY: Duration = Duration::from_millis(70);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_home_is_silent_before_it_stops_waiting() {
        let at = Duration::from_millis;
        let [quick, gone] = [NodeTag(1), NodeTag(2)];
        let mut pulse = Pulse::new(at(1_000));
        assert!(!pulse.begin_round(&[quick, gone].into(), at(1_000)));
        assert!(pulse.begin_round(&[quick, gone].into(), pulse.due()));
        pulse.on_answer(quick, at(1_070));
        assert!(!pulse.tick(at(1_249)) && pulse.tick(at(1_250)) && !pulse.tick(at(1_251)));
        assert!(pulse.is_silent(gone) && !pulse.is_silent(quick));
        pulse.on_answer(gone, at(1_260));
        assert!(!pulse.is_silent(gone));
    }
}
