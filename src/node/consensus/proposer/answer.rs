//! Replies of home nodes to a proposer.

use super::large::LargePromise;
use quorate_core::model::{HlcTime, Record, RecordRef, Summary, Version};
use quorate_core::wire::{Answer, Refusal, from_wire};
use quorate_protocol::{Lineage, Promise};

/// A home's reply.
#[derive(Debug)]
pub enum HomeReply {
    /// The home has promised the ballot.
    Promised {
        /// The position of the home in the preference list.
        home: usize,
        /// The ballot of the request.
        ballot: Version,
        /// The state that it holds.
        promise: Promise,
    },
    /// The home has promised the ballot, and holds a large value, which must be fetched.
    PromisedLarge {
        /// The ballot of the request.
        ballot: Version,
        /// The state that it holds, without the value.
        promise: LargePromise,
    },
    /// The current record of a home that has promised with a large value. `None`: it holds none any more.
    Fetched {
        /// The position of the home in the preference list.
        home: usize,
        /// The ballot of the request.
        ballot: Version,
        /// The record with its value.
        record: Option<Record>,
    },
    /// The home has stored the result.
    Accepted {
        /// The position of the home in the preference list.
        home: usize,
        /// The ballot of the request.
        ballot: Version,
    },
    /// The home has promised a later ballot.
    Preempted {
        /// The position of the home in the preference list.
        home: usize,
        /// The ballot of the request.
        ballot: Version,
        /// The later ballot that the home has promised.
        by: Version,
    },
    /// The home has refused the request, or has not replied.
    Failed {
        /// The position of the home in the preference list.
        home: usize,
        /// The ballot of the request.
        ballot: Version,
        /// The home's reason for refusing, if it has replied.
        refusal: Option<Refusal>,
    },
}

impl HomeReply {
    /// The ballot of the request that it replies to.
    pub(crate) const fn ballot(&self) -> Version {
        match self {
            Self::Promised { ballot, .. }
            | Self::PromisedLarge { ballot, .. }
            | Self::Fetched { ballot, .. }
            | Self::Accepted { ballot, .. }
            | Self::Preempted { ballot, .. }
            | Self::Failed { ballot, .. } => *ballot,
        }
    }
}

/// Converts an answer for the proposer. `keep` makes a record owned.
pub fn home_reply(
    home: usize,
    ballot: Version,
    answer: Answer<'_>,
    keep: impl FnOnce(RecordRef<'_>) -> Record,
) -> HomeReply {
    match answer {
        Answer::Prepared(record, lineage, evicted) => HomeReply::Promised {
            home,
            ballot,
            promise: Promise {
                record: record.map(|record| keep(record.into())),
                lineage: Lineage::of_home(lineage.encoded, lineage.scope),
                floor: from_wire(evicted),
            },
        },
        Answer::PreparedLarge(held, lineage) => HomeReply::PromisedLarge {
            ballot,
            promise: LargePromise {
                lineage: Lineage::of_home(lineage.encoded, lineage.scope),
                ..large_promise(home, held, None)
            },
        },
        Answer::Promise(record, lineage, floor) => {
            let record = record.map(|record| keep(record.into()));
            let lineage = lineage.map(|lineage| &lineage[..]);
            HomeReply::Promised {
                home,
                ballot,
                promise: promise(record, lineage, from_wire(floor).hlc),
            }
        }
        Answer::PromiseEvicted(floor, evicted) => HomeReply::Promised {
            home,
            ballot,
            promise: Promise {
                floor: from_wire(evicted),
                ..promise(None, None, from_wire(floor).hlc)
            },
        },
        Answer::PromiseLarge(held, lineage, _floor) => HomeReply::PromisedLarge {
            ballot,
            promise: large_promise(home, held, lineage.map(|lineage| &lineage[..])),
        },
        Answer::Record(record) => HomeReply::Fetched {
            home,
            ballot,
            record: record.map(|record| keep(record.into())),
        },
        Answer::Evicted(_) => HomeReply::Fetched {
            home,
            ballot,
            record: None,
        },
        Answer::Accepted(_) => HomeReply::Accepted { home, ballot },
        Answer::Preempted(by) => HomeReply::Preempted {
            home,
            ballot,
            by: from_wire(by),
        },
        Answer::Refused(refusal) => failed(home, ballot, Some(refusal)),
        // Not a valid answer to this request: the same as none.
        _ => failed(home, ballot, None),
    }
}

fn promise(record: Option<Record>, lineage: Option<&[u8]>, floor: HlcTime) -> Promise {
    let lineage = match &record {
        Some(record) => lineage_of(record.version, lineage),
        None => Lineage::unknown_until(floor),
    };
    Promise {
        record,
        lineage,
        floor: Version::default(),
    }
}

fn large_promise(home: usize, held: Summary, lineage: Option<&[u8]>) -> LargePromise {
    LargePromise {
        home,
        held,
        bytes: usize::try_from(held.value_bytes.unwrap_or(0)).unwrap_or(usize::MAX),
        lineage: lineage_of(held.stamp.value, lineage),
    }
}

fn lineage_of(version: Version, lineage: Option<&[u8]>) -> Lineage {
    match lineage {
        Some(lineage) => Lineage::decode(lineage, version.hlc),
        None => Lineage::unknown_until(version.hlc),
    }
}

/// The reply that stands for a refusal or for silence.
pub const fn failed(home: usize, ballot: Version, refusal: Option<Refusal>) -> HomeReply {
    HomeReply::Failed {
        home,
        ballot,
        refusal,
    }
}
