//! Starts nodes on the data directories of a release. They run in this process, with a clock that is set back: otherwise
//! the hints would be too old.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use quorate::app::{Preloaded, Service};
use quorate::config::{Settings, Sources};
use quorate::env::{Clock, Env, RealDisk, SeededRng, SystemClock, Tasks};
use quorate::model::Millis;
use quorate::net::{CertificateAuthority, Existing};
use redis::Commands;
use support::releases::{NODES, RELEASES, file_of, settings};
use support::{PATIENCE, connect, eventually, free_ports};
use tokio::runtime::Runtime;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub(super) struct PastClock {
    behind_ms: u64,
}

impl Clock for PastClock {
    fn wall(&self) -> Millis {
        Millis(SystemClock.wall().0.wrapping_sub(self.behind_ms))
    }

    fn monotonic(&self) -> Instant {
        SystemClock.monotonic()
    }
}

#[test]
#[ignore = "slow: real processes"]
fn the_hints_of_each_release_reach_their_homes() {
    for release in RELEASES {
        let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports(4));
        let (clock, hinted) = unpack(release, dir.path());
        let runtime = Runtime::new().unwrap();
        // Otherwise the hints would be void, because all homes come back empty.
        let set = |node| {
            [
                settings(dir.path(), ports, node),
                vec!["sloppy=true".to_owned()],
            ]
            .concat()
        };
        let start = |node| runtime.block_on(Box::pin(start(set(node), clock)));
        let mut nodes = Vec::from_iter((0..3).map(start));
        eventually("they see each other", PATIENCE, || {
            nodes
                .iter()
                .all(|node| node.summary().contains("3 of 4 nodes"))
        });
        nodes.push(start(3));
        let is_done =
            |summary: String| summary.starts_with("ready; 4 of 4") && summary.ends_with(" 0 hints");
        eventually("the hints are replayed", PATIENCE, || {
            nodes.iter().map(Service::summary).all(is_done)
        });

        let mut client = connect(&format!("127.0.0.1:{ports}"));
        // Only the hints have survived, so each key may have a single copy.
        redis::cmd("QUORATE")
            .arg(&["LEVEL", "READ", "all"])
            .exec(&mut client)
            .unwrap();
        assert!(hinted.len() > 100);
        for number in hinted {
            assert_eq!(
                client.get(format!("key:{number}")),
                Ok(Some(number)),
                "{release}"
            );
        }
        for node in nodes {
            runtime.block_on(Box::pin(node.stop(PATIENCE)));
        }
    }
}

/// Returns a clock for a minute after the nodes were killed, and the numbers of the hinted keys.
pub(super) fn unpack(release: &str, dir: &Path) -> (PastClock, Vec<usize>) {
    assert!(
        Command::new("tar")
            .arg("-xzf")
            .arg(file_of(release, "tar.gz"))
            .current_dir(dir)
            .status()
            .unwrap()
            .success()
    );
    let (killed_at, hinted): (u64, _) =
        serde_json::from_slice(&std::fs::read(dir.join("data/written.json")).unwrap()).unwrap();
    // TLS reads the clock of the machine, so the certificates must be valid at both times.
    let issued_at = Millis(killed_at).min(SystemClock.wall());
    let authority = CertificateAuthority::create("quorate", 36_500, issued_at).unwrap();
    authority.save(dir).unwrap();
    for name in NODES {
        let identity = format!("quorate://quorate/node/{name}").parse().unwrap();
        authority
            .issue(&identity, &[], 36_500, issued_at)
            .unwrap()
            .save(dir, Existing::Keep)
            .unwrap();
    }
    (
        PastClock {
            behind_ms: SystemClock.wall().0.wrapping_sub(killed_at + 60_000),
        },
        hinted,
    )
}

pub(super) async fn start(set: Vec<String>, clock: PastClock) -> Service {
    let settings = Settings::load(&Sources {
        set,
        ..Sources::default()
    })
    .unwrap()
    .settings;
    let env = Env {
        clock: Arc::new(clock),
        rng: SeededRng::from_system().unwrap(),
        tasks: Tasks::new(),
        disk: Arc::new(RealDisk::open(&settings.data_dir).unwrap()),
    };
    let preloaded = Preloaded::read(&settings, &*env.disk, clock.wall()).unwrap();
    Box::pin(Service::start(&settings, &env, preloaded, Arc::default()))
        .await
        .unwrap()
}
