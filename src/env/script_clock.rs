//! The time that scripts see.
//!
//! Scripts use `TIME` as a unique name, for example of a request in a sliding window. In Redis that works because each
//! script takes more than a microsecond on one clock. Here the scripts of a key may run on several nodes, whose clocks
//! differ a little, so the nodes also use different microseconds.

/// Turns readings of the wall clock into times that do not repeat between scripts. All are in microseconds.
#[derive(Debug, Default)]
pub(super) struct ScriptClock {
    last: u64,
    /// This node's position among the members, and their number.
    place: u64,
    members: u64,
}

impl ScriptClock {
    pub(super) const fn set_place(&mut self, place: usize, members: usize) {
        self.place = place as u64;
        self.members = members as u64;
    }

    /// The time for a script that has read `own_last` before.
    pub(super) fn read(&mut self, now: u64, own_last: Option<u64>) -> u64 {
        if self.last > now.saturating_add(AHEAD_MAX) {
            // The clock was set back.
            self.last = 0;
        }
        let stride = self.members.clamp(1, STRIDE_MAX);
        let least = now.max(own_last.unwrap_or(self.last + 1));
        let time = least + (self.place % stride + stride - least % stride) % stride;
        self.last = self.last.max(time);
        time
    }
}

/// A longer stride would let a busy node run ahead of its clock. In larger rings, some nodes share their microseconds.
const STRIDE_MAX: u64 = 8;
const AHEAD_MAX: u64 = 1_000_000;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn scripts_get_different_times_on_all_nodes_even_if_the_clocks_stand_still() {
        let mut times = BTreeSet::new();
        for place in 0..3 {
            let mut clock = ScriptClock::default();
            clock.set_place(place, 3);
            for _ in 0..100 {
                let first = clock.read(5_000_000, None);
                assert!(times.insert(first));
                assert_eq!(clock.read(5_000_000, Some(first)), first);
            }
            assert!(
                clock.read(1_000, None) < 1_003,
                "it follows a clock that was set back"
            );
        }
        assert_eq!(times, (5_000_000..5_000_300).collect());
    }
}
