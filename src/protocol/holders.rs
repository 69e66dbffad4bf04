//! How many homes of a key have a write that was acknowledged earlier, for `WAIT`.

use smallvec::SmallVec;

use quorate_core::model::{NodeTag, Stamp};

/// What the homes of one key have reported since a write of it was acknowledged.
#[derive(Debug, Default)]
pub struct Holders {
    /// The latest report of each home: the stamp of its record, and whether that has a value.
    reports: SmallVec<(NodeTag, Stamp, bool), 3>,
    /// A state that is at least as new as the write, and whether it has a value.
    target: Option<(Stamp, bool)>,
}

impl Holders {
    /// A home has reported its record. At most `lacking` homes were without the write when it was acknowledged.
    pub fn on_report(&mut self, home: NodeTag, stamp: Stamp, has_value: bool, lacking: usize) {
        self.reports.retain(|(other, ..)| *other != home);
        self.reports.push((home, stamp, has_value));
        self.reports.sort_unstable_by_key(|(_, stamp, _)| *stamp);
        // The oldest states may all be from before the write, but the next one cannot.
        let bound = self.reports.get(lacking);
        let bound = bound.map(|(_, stamp, has_value)| (*stamp, *has_value));
        self.target = self.target.into_iter().chain(bound).min();
    }

    /// Whether a home is known to have the write, or something newer. To hold no record is as good as a tombstone.
    #[must_use]
    pub fn has(&self, home: NodeTag) -> bool {
        let report = self.reports.iter().find(|(other, ..)| *other == home);
        report.zip(self.target).is_some_and(|(report, target)| {
            report.1 >= target.0 || (!target.1 && report.1 == Stamp::default())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::{HlcTime, Version};

    #[test]
    fn a_home_counts_once_it_has_caught_up() {
        let stamp = |time| {
            Stamp::fresh(Version {
                hlc: HlcTime(time),
                node: NodeTag(9),
            })
        };
        let homes = [1, 2, 3].map(NodeTag);
        let mut holders = Holders::default();
        holders.on_report(homes[0], stamp(1), true, 1);
        assert!(!holders.has(homes[0]));
        holders.on_report(homes[1], stamp(7), true, 1);
        holders.on_report(homes[2], stamp(5), true, 1);
        assert_eq!(homes.map(|home| holders.has(home)), [false, true, true]);
        holders.on_report(homes[2], stamp(8), true, 1);
        holders.on_report(homes[0], stamp(5), true, 1);
        assert_eq!(homes.map(|home| holders.has(home)), [true; 3]);
    }
}
