//! Some kinds of messages are now and then so late that their senders are taken for dead.
//!
//! A batch is over within milliseconds, so faults of whole nodes seldom meet one in the middle, and hardly ever two of them.

use std::time::Duration;

use bytes::Bytes;
use quorate::env::SeededRng;
use quorate::model::Database;
use quorate::wire::Operation;

/// For each kind of request, the share of the requests that are late, and that of the responses.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mishaps([[f64; 2]; KINDS]);

impl Mishaps {
    /// About half of the kinds have none, so that the others meet more often.
    pub(crate) fn draw(rng: &SeededRng) -> Self {
        let share = || [0.0, 0.0, 0.0, 0.05, 0.15, 0.4][(rng.next_u64() % 6) as usize];
        Self(std::array::from_fn(|_| [share(), share() / 2.0]))
    }

    /// How much later a request arrives, and its response.
    pub(super) fn delays(&self, request: &Bytes, rng: &SeededRng) -> [Duration; 2] {
        let kind = crate::broken::parse(request).1.first().and_then(kind_of);
        let shares = kind.map_or([0.0; 2], |kind| self.0[kind]);
        shares.map(|share| {
            let is_late = rng.fraction() < share;
            LATEST.mul_f64(if is_late { rng.fraction() } else { 0.0 })
        })
    }
}

fn kind_of(operation: &Operation<'_>) -> Option<usize> {
    let key = operation.class().key;
    Some(match operation {
        Operation::Pin(_) => 0,
        Operation::Offer(_) => 1,
        Operation::Unpin(_) => 2,
        Operation::Poll(_) => 3,
        // Decision records.
        _ if key.is_some_and(|key| Database::split(key).0 == Database::SYSTEM) => 4,
        // Recalls, but also the renewals of sessions.
        Operation::Lease(_) => 5,
        Operation::WriteOnce(_) => 6,
        Operation::Read(_) | Operation::Summary(_) => 7,
        _ => return None,
    })
}

const KINDS: usize = 8;
/// Longer than a home waits for a coordinator, and shorter than a request may take.
const LATEST: Duration = Duration::from_millis(400);
