//! The releases, and the ring whose interface and files each of them has frozen.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate::env::{Clock, SystemClock};
use redis::Commands;
use tempfile::TempDir;

use crate::{PATIENCE, certificates, connect, eventually, free_ports, json, program};

pub const RELEASES: [&str; 6] = [
    "2e90773", "c25788b", "6ac89314", "74082347", "b036c872", "2353c733",
];

/// Four members, and two proxies that only [`saved`] starts.
pub const NODES: [&str; 6] = ["node-0", "node-1", "node-2", "node-3", "node-4", "node-5"];

pub const KEYS: usize = 200;

pub fn file_of(release: &str, ending: &str) -> PathBuf {
    crate::root().join(format!("tests/processes/releases/{release}.{ending}"))
}

/// The settings of a node, in a spelling that all releases read.
pub fn settings(dir: &Path, ports: u16, node: u16) -> Vec<String> {
    let (dir, name) = (dir.display(), NODES[usize::from(node)]);
    // Stored addresses are dialled again, so they must not be those of other tests.
    let quic = |node: u16| format!("127.0.7.1:{}", ports + 100 + node);
    vec![
        format!("node={name}"),
        format!("data_dir={dir}/data/{name}"),
        format!("admin_socket={dir}/{name}.sock"),
        format!("ca_file={dir}/ca.pem"),
        format!("cert_file={dir}/{name}.pem"),
        format!("key_file={dir}/{name}.key"),
        format!("resp_listen=127.0.0.1:{}", ports + node),
        format!("http_listen=127.0.0.1:{}", ports + 200 + node),
        format!("quic_listen={}", quic(node)),
        format!("seeds={},{}", quic(0), quic(1)),
        "w=3".to_owned(),
        "partitions=256".to_owned(),
        "request_timeout=3s".to_owned(),
        "slowlog_threshold=0".to_owned(),
    ]
}

/// Four nodes with w = 3. The last one was killed before [`KEYS`] keys were written, so the others hold hints.
pub struct HintedRing {
    pub nodes: Vec<Child>,
    pub dir: TempDir,
    pub ports: u16,
}

impl HintedRing {
    pub fn start() -> Self {
        Self::start_with(4, settings)
    }

    pub fn start_with(count: u16, settings: fn(&Path, u16, u16) -> Vec<String>) -> Self {
        let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports(count));
        certificates(dir.path(), "quorate", &NODES);
        let start = |node| {
            let set = settings(dir.path(), ports, node)
                .into_iter()
                .map(|setting| format!("--set={setting}"));
            program()
                .arg("run")
                .args(set)
                .stderr(Stdio::null())
                .spawn()
                .unwrap()
        };
        let mut ring = Self {
            nodes: (0..count).map(start).collect(),
            dir,
            ports,
        };
        eventually("the ring is ready", PATIENCE, || {
            (0..usize::from(count)).all(|node| {
                let status = ring.ask(node, "ring status");
                status["ready"] == true
                    && status["change"].is_null()
                    && (0..usize::from(count))
                        .all(|other| status["nodes"][other]["reachable"] == true)
            })
        });
        ring.nodes[3].kill().unwrap();
        eventually("it is down", PATIENCE, || {
            ring.ask(0, "ring status")["nodes"][3]["reachable"] == false
        });
        let mut client = connect(&ring.address(0));
        for number in 0..KEYS {
            assert_eq!(client.set(format!("key:{number}"), number), Ok(()));
        }
        ring
    }

    pub fn address(&self, offset: u16) -> String {
        format!("127.0.0.1:{}", self.ports + offset)
    }

    /// The JSON of a command; `null` if it has failed.
    pub fn ask(&self, node: usize, command: &str) -> serde_json::Value {
        let socket = format!(
            "--socket={}/{}.sock",
            self.dir.path().display(),
            NODES[node]
        );
        json(&Vec::from_iter(
            command.split(' ').chain(["--json", &socket]),
        ))
        .unwrap_or_default()
    }

    /// Stops the nodes and packs their directories, with the time and the numbers of the keys that have hints.
    pub fn save(&mut self, archive: &Path, stop: fn(&mut Child)) {
        let is_hinted = |number: &usize| {
            self.ask(0, &format!("ring owners key:{number}"))["homes"]
                .to_string()
                .contains(NODES[3])
        };
        let written = serde_json::json!([
            SystemClock.wall().0,
            Vec::from_iter((0..KEYS).filter(is_hinted))
        ]);
        self.nodes.iter_mut().for_each(stop);
        for node in &mut self.nodes {
            node.wait().unwrap();
        }
        fs::write(
            self.dir.path().join("data/written.json"),
            written.to_string(),
        )
        .unwrap();
        assert!(
            Command::new("tar")
                .args(["--exclude=*.key", "-cSzf"])
                .arg(archive)
                .arg("data")
                .current_dir(&self.dir)
                .status()
                .unwrap()
                .success()
        );
    }

    pub fn kill(&mut self) {
        for mut node in self.nodes.drain(..) {
            node.kill().unwrap();
            node.wait().unwrap();
        }
    }
}

impl Drop for HintedRing {
    fn drop(&mut self) {
        self.kill();
    }
}
