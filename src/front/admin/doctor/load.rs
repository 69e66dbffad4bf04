//! The checks of what slows requests although no node has failed: overload and distance.

use std::fs;
use std::time::Duration;

use tokio::time::sleep;

use super::{Doctor, Finding, LATELY_MS, quantity, seconds};
use quorate_env::CpuTime;
use quorate_net::PeerFacts;
use quorate_protocol::times::ROUND_TRIP_MAX;

impl Doctor {
    /// Whether requests have waited for their admission, and what is short.
    pub(super) async fn load(&self) -> Finding {
        const CHECK: &str = "load";
        let admission = &self.status.coordinator.node().admission;
        let lately = Duration::from_millis(LATELY_MS);
        let Some((ago, waited)) = admission.last_long_wait().filter(|(ago, _)| *ago < lately)
        else {
            return Finding::ok(
                CHECK,
                "no request has waited 100 ms for its turn in the last five minutes",
            );
        };
        if ago > ONGOING {
            let found = format!(
                "requests waited {} for their turn, {} ago",
                text(waited),
                text(ago)
            );
            return Finding::warning(
                CHECK,
                found,
                "run this again during the overload to see what is short",
            );
        }
        let (short, advice) = self.shortage().await;
        let found = format!("requests wait {} for their turn: {short}", text(waited));
        Finding::warning(CHECK, found, advice)
    }

    /// Watches the node for a moment. Returns what is short, and what to do about it.
    async fn shortage(&self) -> (&'static str, &'static str) {
        let before = (machine_ticks(), process_time(), self.endpoint.peer_facts());
        sleep(WATCHED_FOR).await;
        let is_machine_busy = before.0.zip(machine_ticks()).is_some_and(|(before, now)| {
            5 * now.idle.saturating_sub(before.idle) < now.all.saturating_sub(before.all)
        });
        let threads = tokio::runtime::Handle::current().metrics().num_workers();
        let all_the_time = WATCHED_FOR * threads as u32;
        let is_process_busy = process_time().saturating_sub(before.1) > all_the_time * 9 / 10;
        let memory = self.status.replica.memory();
        if memory.slows(self.status.store.bytes(), 0) {
            (
                "memory is short",
                "raise max_memory or add members: writes are slowed until eviction has made room",
            )
        } else if is_network_full(&before.2, &self.endpoint.peer_facts()) && !is_machine_busy {
            (
                "the network is short",
                "write or read fewer bytes, for example by compressing values, or give the machines faster links",
            )
        } else if is_machine_busy || is_process_busy {
            (
                "processor time is short on this node",
                "give it more processors (CPUQuota=, resources in the manifest, threads), or spread the clients over more nodes",
            )
        } else {
            (
                "the home nodes answer slowly, so their processor time is probably short",
                "`quorate top` shows which are busy; give them more processors, or add members",
            )
        }
    }

    /// Peers that are further away than the defaults allow for.
    pub(super) fn distance(&self) -> Option<Finding> {
        let mut far = self.endpoint.peer_facts();
        far.retain(|peer| peer.round_trip > ROUND_TRIP_MAX);
        let furthest = far.iter().max_by_key(|peer| peer.round_trip)?;
        let found = format!(
            "the round trip to {} is longer than {}: {} to {}",
            quantity(far.len(), "node"),
            text(ROUND_TRIP_MAX),
            text(furthest.round_trip),
            furthest.id
        );
        let advice = "unless the network is full, keep a ring within one region; further apart, raise request_timeout on all \
                      nodes, and expect no local reads";
        Some(Finding::warning("distance", found, advice))
    }
}

/// The time of all processors of the machine since its start.
#[derive(Clone, Copy)]
struct Ticks {
    all: u64,
    idle: u64,
}

fn machine_ticks() -> Option<Ticks> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let words = stat.lines().next()?.split_whitespace();
    let ticks = Vec::from_iter(words.filter_map(|word| word.parse::<u64>().ok()).take(8));
    Some(Ticks {
        all: ticks.iter().sum(),
        idle: ticks.get(3)? + ticks.get(4)?,
    })
}

fn process_time() -> Duration {
    CpuTime::of_process().map_or_default(|time| time.user + time.system)
}

/// A full link delays packets or drops them, whereas a busy peer still acknowledges them.
fn is_network_full(before: &[PeerFacts], now: &[PeerFacts]) -> bool {
    now.iter().any(|peer| {
        let before = before.iter().find(|before| before.id == peer.id);
        peer.round_trip > QUEUED_MIN
            || before.is_some_and(|before| peer.lost_packets > before.lost_packets)
    })
}

fn text(time: Duration) -> String {
    seconds(time.as_millis() as u64)
}

const ONGOING: Duration = Duration::from_secs(2);
const WATCHED_FOR: Duration = Duration::from_millis(250);
/// Packets take this long within a region only if they wait in a queue.
const QUEUED_MIN: Duration = Duration::from_millis(10);
