//! Where the write logs end after a crash of all members.
//!
//! Each log has lost another part of its tail, so together they could hold the end of a transaction without its beginning.
//! Versions follow causality. So if all members ignore the versions from one time on, and all have saved everything before
//! that, they are in a state that lost messages could have produced. The usual recovery then ends open transactions.
//!
//! The time follows from the last marks of all logs, which do not change. So each member computes the same one, unless
//! it learns it from another that has done so.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use quorate_core::model::{CUT_GRID_MS, CacheRules, HlcTime, Millis};

/// The versions that a crash has voided.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cut {
    from: Millis,
    until: Millis,
}

/// What a member knows of its last run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogEnd {
    /// The member has no log, and no data yet.
    Missing,
    /// The log has everything up to this mark, and may lack what came later.
    Crashed(HlcTime),
    /// The member has stopped cleanly at this mark.
    Sealed(HlcTime),
    /// The member has run on, or knows where its log ends.
    Settled,
}

/// The reply of a member to a question about its log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LogReport {
    /// What the last run has left.
    pub last: CutReport,
    /// The version of its ring.
    pub ring: u64,
    /// The partitions that it holds completely, one bit each.
    pub complete: Vec<u8>,
    /// None of its records is newer.
    pub now: HlcTime,
    /// Records up to this time survive any crash, if these rules keep them. `None`: it has no log.
    pub saved: Option<(HlcTime, CacheRules)>,
}

/// What a member knows of the last crash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutReport {
    /// How its last run has ended.
    pub end: LogEnd,
    /// The latest cuts that it knows.
    pub cuts: BTreeSet<Cut>,
}

impl Cut {
    /// Whether a version of this time is void in the log of a run with this last mark. A later run may have got it from a hint,
    /// like a late message, and then lacks the value before.
    #[must_use]
    pub fn voids(self, time: HlcTime, mark: HlcTime) -> bool {
        self.from <= time.millis() && time <= mark && mark.millis() <= self.until
    }

    /// The cuts that apply, given the reports of this member and of others. `None`: one that has not replied may have a later
    /// mark.
    #[must_use]
    pub fn decide(reports: &[CutReport], has_all: bool) -> Option<BTreeSet<Self>> {
        let mut cuts = BTreeSet::from_iter(
            reports
                .iter()
                .flat_map(|report| report.cuts.iter().copied()),
        );
        let mut crashed = Millis(0);
        let mut sealed = Millis(0);
        let mut is_settled = false;
        for report in reports {
            match report.end {
                LogEnd::Missing => {}
                LogEnd::Crashed(mark) => crashed = crashed.max(mark.millis()),
                LogEnd::Sealed(mark) => sealed = sealed.max(mark.millis()),
                LogEnd::Settled => is_settled = true,
            }
        }
        if !is_settled {
            has_all.then_some(())?;
            let from = crashed.0.saturating_sub(LAG_MS) / CUT_GRID_MS * CUT_GRID_MS;
            // A clean stop loses nothing.
            let from = Millis(from.max((sealed.0 + 1).next_multiple_of(CUT_GRID_MS)));
            // One log by itself is in order.
            cuts.extend((from <= crashed && reports.len() > 1).then_some(Self {
                from,
                until: crashed,
            }));
        }
        Some(cuts.into_iter().rev().take(CUTS_MAX).collect())
    }
}

/// The first wire version whose members have logs.
pub const LOG_SINCE: u32 = 17;
/// No cut voids a version once a log has a mark this much later.
pub const CUT_REACH: Duration = Duration::from_millis(LAG_MS + CUT_GRID_MS + 1);
/// How far a log may be behind that of another member.
const LAG_MS: u64 = 500;
/// A cut matters only until all members have restored what their logs held then.
const CUTS_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> HlcTime {
        HlcTime::from_millis(Millis(ms))
    }

    fn decide(ends: &[LogEnd], has_all: bool) -> Option<Vec<(u64, u64)>> {
        let reports = ends.iter().map(|&end| CutReport {
            end,
            cuts: BTreeSet::new(),
        });
        let cuts = Cut::decide(&Vec::from_iter(reports), has_all)?;
        Some(Vec::from_iter(
            cuts.iter().map(|cut| (cut.from.0, cut.until.0)),
        ))
    }

    #[test]
    fn logs_are_cut_only_if_all_members_have_gone_down() {
        let [early, late] = [9_930, 10_020].map(|ms| LogEnd::Crashed(at(ms)));
        assert_eq!(
            decide(&[early, late, LogEnd::Missing], true),
            Some(vec![(9_500, 10_020)])
        );
        assert_eq!(decide(&[early, late], false), None);
        assert_eq!(decide(&[early, LogEnd::Settled], false), Some(vec![]));
        assert_eq!(decide(&[late], true), Some(vec![]));
    }

    #[test]
    fn no_cut_reaches_into_a_sealed_log() {
        let crashed = LogEnd::Crashed(at(10_020));
        assert_eq!(
            decide(&[crashed, LogEnd::Sealed(at(9_700))], true),
            Some(vec![(9_800, 10_020)])
        );
        assert_eq!(
            decide(&[crashed, LogEnd::Sealed(at(20_000))], true),
            Some(vec![])
        );
    }

    #[test]
    fn a_cut_spares_later_runs() {
        let cut = Cut {
            from: Millis(9_500),
            until: Millis(10_020),
        };
        let voids = |time, mark| cut.voids(at(time), at(mark));
        assert!(voids(9_500, 9_930) && voids(10_020, 10_020));
        assert!(!voids(9_499, 9_930) && !voids(9_500, 13_000));
    }

    #[test]
    fn a_member_takes_the_cut_of_one_that_has_decided() {
        let report = |end, cuts| CutReport { end, cuts };
        let crashed = [9_930, 10_020].map(|ms| report(LogEnd::Crashed(at(ms)), BTreeSet::new()));
        let cuts = Cut::decide(&crashed, true).unwrap();
        let later = [crashed[0].clone(), report(LogEnd::Settled, cuts.clone())];
        assert_eq!(Cut::decide(&later, false), Some(cuts));
    }
}
