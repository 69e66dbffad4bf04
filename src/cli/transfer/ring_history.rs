//! Decides from a series of `QUORATE INFO` whether the ring still has everything that it has acknowledged.
//!
//! A write is on `copies_written` members. It may be lost once so many have restarted or left, unless the ring was whole
//! again in between: all members answered, and none was syncing.

use std::collections::BTreeMap;

use thiserror::Error;

use super::scope::Scope;
use xxhash_rust::xxh3::xxh3_64;

/// What a node reports about the members that hold data.
#[derive(Debug, Clone, Default)]
pub(super) struct RingSample {
    copies_written: usize,
    /// By member. `None`: it has not answered.
    reports: BTreeMap<u64, Option<MemberReport>>,
    /// The time of the last flush of the databases that matter.
    flushed: u64,
}

#[derive(Debug, Clone, Copy)]
struct MemberReport {
    /// Differs with each start.
    start: u64,
    evicted: u64,
    is_complete: bool,
}

/// The ring since a first sample.
#[derive(Debug)]
pub(super) struct RingHistory {
    /// The last answer of each member.
    known: BTreeMap<u64, MemberReport>,
    /// How many members have restarted or left since the ring was last whole.
    gone: usize,
    /// How many of the known members have not answered in the last sample.
    silent: usize,
    copies_written: usize,
    flushed: u64,
    pub(super) evicted: u64,
    pub(super) loss: Option<Loss>,
}

/// Why the ring may lack keys that it had, besides evictions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum Loss {
    #[error("nodes have restarted or left, so the cluster may have lost keys")]
    Members,
    #[error("the cluster was flushed")]
    Flush,
}

impl RingSample {
    /// `info`: the fields of `INFO` and `QUORATE INFO`.
    pub(super) fn of<'a>(info: impl Iterator<Item = (&'a str, &'a str)>, scope: &Scope) -> Self {
        let mut sample = Self::default();
        let mut own = MemberReport {
            start: 0,
            evicted: 0,
            is_complete: false,
        };
        for (name, value) in info {
            let numbered = |prefix| name.strip_prefix(prefix)?.parse::<u64>().ok();
            let number = value.parse().unwrap_or(0);
            let database = numbered("flushed_").and_then(|number| number.try_into().ok());
            match name {
                "copies_written" => sample.copies_written = value.parse().unwrap_or(0),
                "run_id" => own.start = xxh3_64(value.as_bytes()),
                "evicted_keys" => own.evicted = number,
                _ if let Some(member) = numbered("holder_") => {
                    sample.reports.insert(member, MemberReport::parse(value));
                }
                _ if database.is_some_and(|database| scope.has_database(database)) => {
                    sample.flushed = sample.flushed.max(number);
                }
                _ => {}
            }
        }
        // A user who may not run `QUORATE INFO` sees only this node.
        if sample.reports.is_empty() {
            sample.copies_written = 1;
            sample.reports.insert(0, Some(own));
        }
        sample
    }

    fn answers(&self) -> impl Iterator<Item = (u64, MemberReport)> {
        let reports = self.reports.iter();
        reports.filter_map(|(member, report)| Some((*member, (*report)?)))
    }
}

impl MemberReport {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(',').map(|number| number.parse().ok());
        Some(Self {
            start: numbers.next()??,
            evicted: numbers.next()??,
            is_complete: numbers.next()?? == 1,
        })
    }
}

impl RingHistory {
    pub(super) fn since(sample: &RingSample) -> Self {
        Self {
            known: sample.answers().collect(),
            gone: 0,
            silent: 0,
            copies_written: sample.copies_written,
            flushed: sample.flushed,
            evicted: 0,
            loss: None,
        }
    }

    pub(super) fn on_sample(&mut self, sample: &RingSample) {
        let before = self.known.len();
        self.known
            .retain(|member, _| sample.reports.contains_key(member));
        self.gone += before - self.known.len();
        for (member, now) in sample.answers() {
            match self.known.insert(member, now) {
                Some(last) if last.start == now.start => {
                    self.evicted += now.evicted.saturating_sub(last.evicted);
                }
                Some(_) => {
                    self.gone += 1;
                    self.evicted += now.evicted;
                }
                // What it has evicted may have been before the first sample.
                None => {}
            }
        }
        self.silent = self.known.len() - sample.answers().count();
        self.copies_written = self.copies_written.min(sample.copies_written);
        if sample.flushed > self.flushed {
            self.loss = Some(Loss::Flush);
        } else if self.gone > 0 && self.gone + self.silent >= self.copies_written {
            self.loss = Some(Loss::Members);
        }
        let is_whole =
            |report: &Option<MemberReport>| report.is_some_and(|report| report.is_complete);
        if sample.reports.values().all(is_whole) {
            self.gone = 0;
        }
    }

    /// Whether enough members have answered to tell that nothing is lost.
    pub(super) const fn is_known(&self) -> bool {
        self.silent < self.copies_written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample lists the states of the members.
    fn history(samples: &str) -> RingHistory {
        let scope = Scope::new(b"*", Some(1)).unwrap();
        let mut samples = samples.split(';').map(|sample| {
            let field = |(member, state): (usize, &str)| match state.split_once('=') {
                Some((name, value)) => (name.to_owned(), value.to_owned()),
                None => (format!("holder_{member}"), state.to_owned()),
            };
            let fields = Vec::from_iter(sample.split(' ').enumerate().map(field));
            let fields = fields.iter().map(|(name, value)| (&**name, &**value));
            RingSample::of(fields.chain([("copies_written", "2")]), &scope)
        });
        let mut history = RingHistory::since(&samples.next().unwrap());
        samples.for_each(|sample| history.on_sample(&sample));
        history
    }

    #[test]
    fn keys_may_be_lost_if_two_members_go_before_the_ring_is_whole_again() {
        let members = Some(Loss::Members);
        for (later, loss) in [
            ("2,0,0 1,0,1 1,0,1", None),
            (
                "2,0,1 1,0,1 1,0,1;2,0,1 2,0,1 1,0,1;2,0,1 2,0,1 2,0,0",
                None,
            ),
            ("2,0,0 1,0,1 1,0,1;2,0,1 2,0,1 1,0,1", members),
            ("2,0,1 2,0,1 1,0,1;2,0,1 2,0,1 1,0,1", members),
            ("2,0,1 silent 1,0,1", members),
            ("1,0,1 silent silent;1,0,1 1,0,1 1,0,1", None),
            ("1,0,1", members),
            ("1,0,1 1,0,1 1,0,1 flushed_0=5", None),
            ("1,0,1 1,0,1 1,0,1 flushed_1=5", Some(Loss::Flush)),
        ] {
            assert_eq!(
                history(&format!("1,0,1 1,0,1 1,0,1;{later}")).loss,
                loss,
                "{later}"
            );
        }
        assert!(!history("1,0,1 1,0,1 1,0,1;1,0,1 silent silent").is_known());
        assert!(history("1,0,1 1,0,1 silent;1,0,1 silent silent").is_known());
    }

    #[test]
    fn a_restart_hides_no_eviction() {
        assert_eq!(history("1,900,1 1,0,1;2,1,1 1,5,1").evicted, 6);
        assert_eq!(
            history("1,900,1 1,0,1;silent 1,0,1;1,900,1 1,0,1").evicted,
            0
        );
    }

    #[test]
    fn without_the_reports_of_members_a_node_stands_for_its_ring() {
        let history = history("run_id=a evicted_keys=3;run_id=b evicted_keys=0");
        assert_eq!((history.loss, history.evicted), (Some(Loss::Members), 0));
    }
}
