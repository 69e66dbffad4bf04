//! Some kinds of messages are so late that their senders are taken for dead: now and then, or as a script says.
//!
//! A batch is over within milliseconds, so faults of whole nodes seldom meet one in the middle, and hardly ever two of them.

use std::time::Duration;

use bytes::Bytes;
use quorate::env::SeededRng;
use quorate::model::{Database, NodeTag};
use quorate::wire::{Operation, encode};

use crate::broken::parse;

/// What happens to messages at random.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mishaps {
    /// For each kind of request, the share of the requests that are late, and that of the responses.
    late: [[f64; 2]; Kind::ALL.len()],
    /// After this time, homes take the coordinator of a batch for silent, as if its process were paused.
    pub(crate) patience_ms: Option<u32>,
}

/// Messages that are held back.
#[derive(Debug)]
pub(crate) struct Hold {
    /// The senders of the requests.
    pub(crate) from: Vec<NodeTag>,
    pub(crate) to: Vec<NodeTag>,
    /// `None`: all kinds.
    pub(crate) kind: Option<Kind>,
    pub(crate) is_of_responses: bool,
}

/// A kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Pin,
    Offer,
    Unpin,
    Poll,
    Decision,
    /// Recalls, but also the renewals of sessions.
    Lease,
    Set,
    Read,
}

impl Mishaps {
    /// About half of the kinds have none, so that the others meet more often.
    pub(crate) fn draw(rng: &SeededRng) -> Self {
        let share = || [0.0, 0.0, 0.0, 0.05, 0.15, 0.4][(rng.next_u64() % 6) as usize];
        Self {
            late: std::array::from_fn(|_| [share(), share() / 2.0]),
            patience_ms: [None, None, None, Some(5), Some(20)][(rng.next_u64() % 5) as usize],
        }
    }

    /// How much later a request arrives, and its response.
    pub(super) fn delays(&self, request: &Bytes, rng: &SeededRng) -> [Duration; 2] {
        let kind = parse(request).1.first().and_then(Kind::of);
        let shares = kind.map_or([0.0; 2], |kind| self.late[kind as usize]);
        shares.map(|share| {
            let is_late = rng.fraction() < share;
            LATEST.mul_f64(if is_late { rng.fraction() } else { 0.0 })
        })
    }

    /// The request as it arrives, if that differs.
    pub(super) fn changed(&self, request: &Bytes) -> Option<Bytes> {
        let patience_ms = self.patience_ms?;
        let (header, operations) = parse(request);
        let mut out = Vec::new();
        encode(&header, &mut out);
        for mut operation in operations {
            if let Operation::Pin(pin) = &mut operation {
                pin.patience_ms = patience_ms;
            }
            encode(&operation, &mut out);
        }
        Some(out.into())
    }
}

impl Hold {
    pub(super) fn has(&self, [from, to]: [NodeTag; 2], request: &Bytes, is_response: bool) -> bool {
        let is_meant =
            |operation: &Operation<'_>| self.kind.is_none() || self.kind == Kind::of(operation);
        self.is_of_responses == is_response
            && self.from.contains(&from)
            && self.to.contains(&to)
            && parse(request).1.iter().any(is_meant)
    }
}

impl Kind {
    const ALL: [Self; 8] = [
        Self::Pin,
        Self::Offer,
        Self::Unpin,
        Self::Poll,
        Self::Decision,
        Self::Lease,
        Self::Set,
        Self::Read,
    ];

    /// `None` for `Any`.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let kind = Self::ALL
            .into_iter()
            .find(|kind| format!("{kind:?}") == name);
        assert!(kind.is_some() || name == "Any", "{name} is no kind");
        kind
    }

    fn of(operation: &Operation<'_>) -> Option<Self> {
        let key = operation.class().key;
        Some(match operation {
            Operation::Pin(_) => Self::Pin,
            Operation::Offer(_) => Self::Offer,
            Operation::Unpin(_) => Self::Unpin,
            Operation::Poll(_) => Self::Poll,
            _ if key.is_some_and(|key| Database::split(key).0 == Database::SYSTEM) => {
                Self::Decision
            }
            Operation::Lease(_) => Self::Lease,
            Operation::WriteOnce(_) => Self::Set,
            Operation::Read(_) | Operation::Summary(_) => Self::Read,
            _ => return None,
        })
    }
}

/// Longer than a home waits for a coordinator, and shorter than a request may take.
const LATEST: Duration = Duration::from_millis(400);
