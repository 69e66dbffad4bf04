//! Ten thousand idle connections that are closed at once, as when a client is killed or a proxy restarts.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::attack::pause;
use super::canary::Canary;
use super::pulse::Pulse;
use super::watch::is_optimised;
use support::{Node, eventually, http_get};

/// Opens and closes the connections. Panics if a canary has to wait too long.
pub(crate) fn run(node: &Node, canaries: &[Canary], pulse: &Pulse) {
    let count = connections();
    let mut streams: Vec<TcpStream> = Vec::new();
    while streams.len() < count {
        let more = STEP.min(count - streams.len());
        streams.extend((0..more).map(|_| TcpStream::connect(&node.resp).unwrap()));
        // The queue of connections that are not accepted yet is short, so wait for a reply.
        let last = streams.last_mut().unwrap();
        last.write_all(b"PING\r\n").unwrap();
        last.read_exact(&mut [0; 7]).unwrap();
    }
    pause(Duration::from_millis(500));
    for canary in canaries {
        drop((canary.take(), canary.take_late()));
    }
    let begun = SystemClock.monotonic();
    drop(streams);
    let closed = begun.elapsed();
    let gone = eventually("the connections are gone", Duration::from_secs(30), || {
        open(node).is_some_and(|open| open < STEP)
    });
    // Let the canaries' current requests finish, so that they are counted.
    pause(Duration::from_secs(1));
    let spent = pulse.spent(begun, begun + closed + gone);
    for canary in canaries {
        let (name, seen, late) = (canary.name(), canary.take(), canary.take_late());
        let longest = seen.longest();
        println!(
            "{count} idle connections closed in {closed:.0?}, gone {gone:.0?} later: canary `{name}` \
             waited {longest:.1?} at most; {spent}"
        );
        for late in late {
            // Do not count the time in which a node was ready to run but had no processor.
            let spent = pulse.spent(late.begun, late.begun + late.took);
            let took = late.took.saturating_sub(spent.starved());
            assert!(
                took < longest_max(),
                "canary `{name}` has waited: {late:?}; {spent}"
            );
        }
    }
}

/// The number of connections, limited by the open files that the system allows.
fn connections() -> usize {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    setrlimit(Resource::Nofile, raised).unwrap();
    let files = maximum.map_or(usize::MAX, |files| usize::try_from(files).unwrap());
    CONNECTIONS.min(files.saturating_sub(OTHER_FILES))
}

fn open(node: &Node) -> Option<usize> {
    let page = http_get(&node.http, "/metrics")?;
    let line = page
        .lines()
        .find_map(|line| line.strip_prefix("quorate_connections_open "))?;
    line.trim().parse().ok()
}

const CONNECTIONS: usize = 10_000;
const STEP: usize = 200;
/// Open files other than these connections.
const OTHER_FILES: usize = 500;
/// Unoptimised, 90 to 220 ms were measured when sockets were closed on the thread that serves requests.
fn longest_max() -> Duration {
    Duration::from_millis(if is_optimised() { 100 } else { 300 })
}
