//! Nodes whose memory is full, as a part of runs that test something else. A quarter of the seeds have them.
//!
//! Clients then also write keys that nobody reads, so that others are evicted all the time. Any value may be missing,
//! but the other promises stay. To a checker, an eviction is a delete by a client that nobody watches: see
//! [`with_evictions`].

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::env::SeededRng;
use quorate::model::Level;
use quorate::node::coordinator::{Action, Request};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, now};
use support::checker::{ABSENT, Kind, NEVER, Operation};

/// The memory limit of each node, if this seed has one.
pub(crate) fn memory_of_seed(seed: u64) -> Option<u64> {
    let rng = SeededRng::from_seed(seed ^ 0x6675_6c6c);
    let is_full = rng.next_u64().is_multiple_of(4);
    is_full.then(|| 3_000 << (rng.next_u64() % 3))
}

/// If nodes have a memory limit: writes new keys until then, within a minute many times what they have memory for.
pub(crate) async fn fill(
    cluster: Arc<Mutex<Cluster>>,
    memory: Option<u64>,
    seed: u64,
    until: Instant,
) {
    let Some(memory) = memory else { return };
    let cluster = || cluster.lock().unwrap_or_else(PoisonError::into_inner);
    let rng = SeededRng::from_seed(seed ^ 0x0066_696c_6c65_7273);
    let below = |bound: u64| (rng.next_u64() % bound) as usize;
    let mut written = 0;
    while now() < until {
        sleep(Duration::from_millis(below(100) as u64)).await;
        written += 1;
        let node = below(cluster().nodes.len() as u64);
        let door = cluster().door(node);
        let request = Request {
            key: Bytes::from(format!("filler-{written}")),
            action: Action::set(Bytes::from(vec![b'x'; 20 + below(memory / 10)]), None),
            level: Level::Quorum,
            is_sloppy: false,
        };
        if let Some(door) = door {
            door.run(request).await;
        }
    }
}

/// The same history with evictions as writes: for each read that found nothing, a write without a reply, whose value
/// the read returned.
pub(crate) fn with_evictions(operations: &[Operation]) -> Vec<Operation> {
    let mut all = Vec::with_capacity(operations.len());
    for operation in operations {
        if operation.kind != Kind::Read(ABSENT) {
            all.push(*operation);
            continue;
        }
        let value = EVICTED + all.len() as u64;
        all.push(Operation {
            call: 0,
            end: NEVER,
            kind: Kind::MaybeWrite(value),
            ..*operation
        });
        all.push(Operation {
            kind: Kind::Read(value),
            ..*operation
        });
    }
    all
}

/// The same history without the reads that found nothing.
pub(crate) fn without_misses(operations: &[Operation]) -> Vec<Operation> {
    let found = |operation: &&Operation| operation.kind != Kind::Read(ABSENT);
    operations.iter().filter(found).copied().collect()
}

/// The setting for keys that are never evicted.
pub(crate) fn kept() -> String {
    KEPT.map(|prefix| format!("{prefix}=never")).join(",")
}

/// Locks, accounts and counters that must be exact, and what a run reads right after it was written.
const KEPT: [&str; 6] = ["b", "c0", "c1", "live", "lock", "t"];
/// Greater than all values that clients write.
pub(crate) const EVICTED: u64 = 1 << 40;
