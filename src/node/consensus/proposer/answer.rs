//! Replies of home nodes to a proposer.

use super::large::LargePromise;
use quorate_core::model::{Record, RecordRef, Version};
use quorate_core::wire::{Answer, Refusal, WireRecord, call};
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
    use call::{AcceptReply, CallReply as _, PrepareReply, ReadReply, RingPromiseReply};
    let promised = |promise| HomeReply::Promised {
        home,
        ballot,
        promise,
    };
    let promised_large = |promise| HomeReply::PromisedLarge { ballot, promise };
    let preempted = |by| HomeReply::Preempted { home, ballot, by };
    let fetched = |record| HomeReply::Fetched {
        home,
        ballot,
        record,
    };
    let keep = |record: Option<WireRecord<'_>>| record.map(|record| keep(record.into()));
    // The requests of all steps share frames, so the answer shows its step.
    if let Some(reply) = AcceptReply::of(answer) {
        return match reply {
            AcceptReply::Accepted { .. } => HomeReply::Accepted { home, ballot },
            AcceptReply::Preempted { by } => preempted(by),
        };
    }
    if let Some(reply) = PrepareReply::of(answer) {
        return match reply {
            PrepareReply::Promised {
                record,
                lineage,
                evicted,
            } => promised(Promise {
                record: keep(record),
                lineage: Lineage::of_home(lineage.encoded, lineage.scope),
                floor: evicted,
            }),
            PrepareReply::Large { held, lineage } => promised_large(LargePromise {
                home,
                held,
                bytes: held.value_bytes.unwrap_or(0) as usize,
                lineage: Lineage::of_home(lineage.encoded, lineage.scope),
            }),
            PrepareReply::Preempted { by } => preempted(by),
        };
    }
    if let Some(RingPromiseReply::Promised {
        record,
        lineage,
        floor,
    }) = RingPromiseReply::of(answer)
    {
        return promised(ring_promise(
            keep(record),
            lineage.map(|bytes| &bytes[..]),
            floor,
        ));
    }
    match answer.reply_to::<call::ReadLarge<'_>>() {
        Ok(ReadReply::Record { record }) => fetched(keep(record)),
        Ok(ReadReply::Evicted { .. }) => fetched(None),
        Ok(ReadReply::Summary { .. } | ReadReply::Replies { .. }) => failed(home, ballot, None),
        Err(failure) => failed(home, ballot, failure.refusal()),
    }
}

/// A voter's promise for the next epoch of the ring. It has only the lineage of the record itself.
fn ring_promise(record: Option<Record>, lineage: Option<&[u8]>, floor: Version) -> Promise {
    let known_from = record.as_ref().map_or(floor, |record| record.version).hlc;
    let lineage = match lineage.filter(|_| record.is_some()) {
        Some(lineage) => Lineage::decode(lineage, known_from),
        None => Lineage::unknown_until(known_from),
    };
    Promise {
        record,
        lineage,
        floor: Version::default(),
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
