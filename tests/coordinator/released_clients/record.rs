//! Lets the client of a release talk to the ring over QUIC, and writes down their frames.

use std::process::{Command, Stdio};
use std::sync::Mutex;

use quorate::model::lock;
use quorate::net::{self, CertificateAuthority, Credentials, Endpoint, Existing, LateResponse};
use quorate::wire::FrameError;

use super::*;

/// Serves the clients of one node, and adds their frames to a recording.
#[derive(Debug)]
struct Tap {
    node: usize,
    server: Arc<dyn PeerService>,
    started: Instant,
    recording: Arc<Mutex<Vec<Exchange>>>,
}

impl PeerService for Tap {
    fn serve(
        &self,
        from: NodeTag,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let at = self.started.elapsed();
        let start = out.len() + LENGTH_BYTES;
        let late = self.server.serve(from, frame, out)?;
        let mut recording = lock(&self.recording);
        let place = recording.len();
        recording.push(Exchange {
            at,
            node: self.node,
            request: frame.clone(),
            response: out.get(start..).unwrap_or_default().to_vec(),
        });
        let recording = Arc::clone(&self.recording);
        Ok(late.map(|late| -> LateResponse {
            Box::pin(async move {
                let response = late.await;
                lock(&recording)[place].response = response[LENGTH_BYTES..].to_vec();
                response
            })
        }))
    }
}

#[tokio::test]
#[ignore = "writes the recordings: see tests/upgrade/run"]
async fn record() {
    let programs = std::env::var_os("QUORATE_RELEASES").expect("tests/upgrade/run sets it");
    for (release, _) in RELEASES {
        let ring = ring_for_clients().await;
        let certs = tempfile::tempdir().unwrap();
        let recording = Arc::default();
        let endpoints = listen(&ring, certs.path(), &recording);
        let mut client = Command::new(Path::new(&programs).join(release).join("upgrade-client"));
        client
            .arg(certs.path())
            .arg(endpoints[0].local_addr().unwrap().to_string())
            .arg(ROUNDS.to_string())
            .stdin(Stdio::null());
        let ran = tokio::task::spawn_blocking(move || client.output().unwrap());
        let output = ran.await.unwrap();
        assert!(output.status.success(), "{release}: {output:?}");
        let exchanges = std::mem::take(&mut *lock(&recording));
        let answered = exchanges.iter().filter(|of| !of.response.is_empty());
        let text = String::from_iter(answered.map(ToString::to_string));
        std::fs::write(file_of(release), text).unwrap();
        ring.tasks.stop();
        for endpoint in endpoints {
            endpoint.close().await;
        }
        // The ports are free once the tasks of the endpoints have ended.
        settle().await;
    }
}

/// Opens an endpoint for each node, and saves the certificates for a client.
fn listen(ring: &Ring, certs: &Path, recording: &Arc<Mutex<Vec<Exchange>>>) -> Vec<Endpoint> {
    let now = SystemClock.wall();
    let authority = CertificateAuthority::create("test", 10, now).unwrap();
    authority.save(certs).unwrap();
    let issue = |name: &str| {
        let identity = format!("quorate://test/{name}").parse().unwrap();
        authority.issue(&identity, &[], 1, now).unwrap()
    };
    issue("client/client").save(certs, Existing::Keep).unwrap();
    let env = Env {
        clock: Arc::new(SystemClock),
        rng: SeededRng::from_seed(1),
        tasks: ring.tasks.clone(),
        disk: Arc::new(MemoryDisk::default()),
    };
    let open = |(number, node): (usize, &Node)| {
        let issued = issue(&format!("node/{}", node.id));
        let credentials = Credentials::from_issued(authority.cert_pem(), &issued, now).unwrap();
        let config = net::Config {
            listen: node.view.borrow().member(node.tag).unwrap().quic,
            background_port: 0,
            value_bytes_max: 1 << 20,
            record_bytes_max: 1 << 20,
            memory: Arc::default(),
        };
        let endpoint = Endpoint::bind(&config, &credentials, &env).unwrap();
        endpoint.serve_clients(Arc::new(Tap {
            node: number,
            server: Arc::clone(&node.parts.client_server) as _,
            started: ring.started,
            recording: Arc::clone(recording),
        }));
        endpoint.serve(Arc::clone(&node.parts.peer_server) as _);
        endpoint
    };
    ring.nodes.iter().enumerate().map(open).collect()
}
