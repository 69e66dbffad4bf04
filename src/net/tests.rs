//! Endpoints on loopback, with real certificates and real QUIC.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::endpoint::refusals::RefusalReason;
use super::endpoint::{namesakes, peers};
use super::quic::alpn;
use super::*;
use quorate_core::model::{HlcTime, NodeId, NodeTag, lock};
use quorate_core::wire::{
    Answer, FrameError, FrameReader, Operation, RequestHeader, ResponseHeader, WIRE_VERSION, call,
    encode, finish_frame, start_frame,
};
use quorate_env::{Clock, Env, MemoryDisk, SeededRng, SystemClock, Tasks};

/// Replies to `Members` with its own name, and to everything else with garbage. It notes the oldest wire version.
#[derive(Debug)]
struct Echo(&'static str, Arc<AtomicU32>);

impl PeerService for Echo {
    fn serve(
        &self,
        _from: NodeTag,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let mut operations = FrameReader::new(frame);
        let RequestHeader { id, count, .. } = operations.read()?;
        let start = start_frame(
            &ResponseHeader {
                id,
                count,
                clock: HlcTime(0),
                flushes: None,
                is_complete: true,
                leases: None,
            },
            out,
        );
        for _ in 0..count {
            match operations.read()? {
                Operation::Members => {
                    encode(&Answer::Members(ByteSlice::new(self.0.as_bytes())), out);
                }
                _ => encode(&"garbage", out),
            }
        }
        finish_frame(start, out);
        Ok(None)
    }

    fn on_older_peers(&self, peers: Vec<(NodeTag, u32)>) {
        let versions = peers.into_iter().map(|(_, wire_version)| wire_version);
        let oldest = versions.fold(WIRE_VERSION, u32::min);
        self.1.store(oldest, Ordering::Relaxed);
    }
}

struct Sink(oneshot::Sender<Result<Bytes, CallError>>);

impl ReplySink for Sink {
    fn on_reply(self: Box<Self>, reply: Result<Response<'_>, CallError>) -> Result<(), FrameError> {
        let reply = match reply {
            Ok(mut response) => match response.answers.read()? {
                Answer::Members(bytes) => Ok(response.frame.slice_ref(bytes)),
                other => panic!("{other:?}"),
            },
            Err(error) => Err(error),
        };
        self.0.send(reply).unwrap();
        Ok(())
    }
}

fn credentials(authority: &CertificateAuthority, role: Role, name: &str) -> Credentials {
    let identity = Identity::new(authority.cluster(), role, id(name)).unwrap();
    let now = SystemClock.wall();
    let issued = authority.issue(&identity, &[], 1, now).unwrap();
    Credentials::from_issued(authority.cert_pem(), &issued, now).unwrap()
}

fn endpoint(authority: &CertificateAuthority, name: &'static str) -> (Endpoint, Tasks) {
    endpoint_at([127, 0, 0, 1], authority, Echo(name, Arc::default()))
}

fn endpoint_at(ip: [u8; 4], authority: &CertificateAuthority, echo: Echo) -> (Endpoint, Tasks) {
    static SEED: AtomicU64 = AtomicU64::new(7);
    let env = Env {
        clock: Arc::new(SystemClock),
        rng: SeededRng::from_seed(SEED.fetch_add(1, Ordering::Relaxed)),
        tasks: Tasks::new(),
        disk: Arc::new(MemoryDisk::default()),
    };
    let credentials = credentials(authority, Role::Node, echo.0);
    let config = Config {
        listen: (ip, 0).into(),
        background_port: 0,
        value_bytes_max: 1 << 20,
        record_bytes_max: 1 << 20,
        memory: Arc::default(),
    };
    let endpoint = Endpoint::bind(&config, &credentials, &env).unwrap();
    endpoint.serve(Arc::new(echo));
    (endpoint, env.tasks)
}

fn authority() -> CertificateAuthority {
    CertificateAuthority::create("blue", 10, SystemClock.wall()).unwrap()
}

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// Waits until a condition holds.
async fn eventually(what: &str, is_true: impl Fn() -> bool) {
    let wait = async {
        while !is_true() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, wait)
        .await
        .unwrap_or_else(|_| panic!("not in time: {what}"));
}

async fn call(from: &Endpoint, to: &str, operation: Operation<'_>) -> Result<Bytes, CallError> {
    call_on(Lane::Foreground, from, to, operation).await
}

async fn call_on(
    lane: Lane,
    from: &Endpoint,
    to: &str,
    operation: Operation<'_>,
) -> Result<Bytes, CallError> {
    let mut operations = Operations::default();
    operations.push(operation);
    let (sender, receiver) = oneshot::channel();
    let deadline = SystemClock.monotonic() + PATIENCE;
    from.call(
        id(to).tag(),
        lane,
        &operations,
        deadline,
        Box::new(Sink(sender)),
    )?;
    receiver.await.unwrap_or(Err(CallError::ConnectionLost))
}

async fn meet(a: &Endpoint, b: &Endpoint) {
    // Both dial at the same time: one of the two connections must be closed.
    a.meet(&id("b"), b.local_addr().unwrap());
    b.meet(&id("a"), a.local_addr().unwrap());
    eventually("they are connected", || {
        a.peers().borrow().contains_key(&id("b")) && b.peers().borrow().contains_key(&id("a"))
    })
    .await;
}

#[tokio::test]
async fn peers_that_dial_each_other_share_one_connection() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint(&authority, "b");
    meet(&a, &b).await;
    for _ in 0..100 {
        let (there, back) = tokio::join!(
            call(&a, "b", Operation::Members),
            call(&b, "a", Operation::Members)
        );
        // A call may fail if one of the two connections is closed at that moment.
        for (answer, name) in [(there, "b"), (back, "a")] {
            assert!(answer == Ok(Bytes::from(name)) || answer == Err(CallError::ConnectionLost));
        }
    }
    eventually("one connection is left", || {
        a.0.quic.open_connections() == 1 && b.0.quic.open_connections() == 1
    })
    .await;
    assert_eq!(
        call(&a, "b", Operation::Members).await,
        Ok(Bytes::from("b"))
    );
    assert_eq!(a.fetch_table(&id("b")).await, Ok(Bytes::from("b")));
}

#[tokio::test]
async fn one_probe_finds_the_packet_size_of_loopback() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint(&authority, "b");
    meet(&a, &b).await;
    eventually("the packets are large after one probe", || {
        a.0.peers.all().iter().any(|link| {
            let path = link.connection.stats().path;
            path.current_mtu == 6_500 && path.sent_plpmtud_probes == path.lost_plpmtud_probes + 1
        })
    })
    .await;
}

#[tokio::test]
async fn a_peer_of_another_ring_gets_no_requests() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint(&authority, "b");
    a.meet(&id("b"), b.local_addr().unwrap());
    eventually("they are connected", || {
        a.peers().borrow().contains_key(&id("b"))
    })
    .await;
    let by_name = Ok(Bytes::from("b"));
    a.on_other_rings(&[id("b").tag()]);
    let refused = call(&a, "b", Operation::Members).await;
    assert_eq!(refused, Err(CallError::Unreachable));
    assert_eq!(a.fetch_table(&id("b")).await, by_name);
    a.on_other_rings(&[]);
    assert_eq!(call(&a, "b", Operation::Members).await, by_name);
}

#[tokio::test]
async fn background_work_has_a_second_connection_that_ends_with_the_first() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint(&authority, "b");
    meet(&a, &b).await;
    let served = || lock(&b.0.served).len();
    let by_name = Ok(Bytes::from("b"));
    // The port is not known yet, so the first connection is used.
    assert_eq!(
        call_on(Lane::Bulk, &a, "b", Operation::Members).await,
        by_name
    );
    assert_eq!(served(), 0);
    let port = b.background_port().unwrap();
    assert_ne!(port, b.local_addr().unwrap().port());
    let both = [Lane::Bulk, Lane::Large];
    timeout(PATIENCE, async {
        while served() == 0 {
            // Each call goes through, whether the second connection is ready or not.
            a.on_background_port(id("b").tag(), port);
            for lane in both {
                let answer = call_on(lane, &a, "b", Operation::Members).await;
                // The first connection may just have been replaced, because both nodes had dialled.
                assert!(answer == by_name || answer == Err(CallError::ConnectionLost));
            }
        }
    })
    .await
    .expect("a second connection");
    for lane in both {
        assert_eq!(call_on(lane, &a, "b", Operation::Members).await, by_name);
    }
    let first = a.0.peers.link(id("b").tag()).unwrap();
    first.close(peers::CloseCode::Shutdown);
    eventually("the second connection ends", || served() == 0).await;
}

#[tokio::test]
async fn a_malformed_frame_closes_the_connection_and_is_counted() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint(&authority, "b");
    meet(&a, &b).await;
    let key = ByteSlice::new(b"key");
    // `b` sends a malformed response: the call fails, and `a` closes the connection with that
    // reason.
    let answer = call(&a, "b", Operation::Read(call::Read { key })).await;
    assert_eq!(answer, Err(CallError::ConnectionLost));
    eventually("it is counted", || {
        a.0.stats.malformed_frames.load(Ordering::Relaxed) > 0
    })
    .await;
    // The nodes recover: they connect again.
    meet(&a, &b).await;
    eventually("calls go on", || a.peers().borrow().contains_key(&id("b"))).await;
}

#[tokio::test]
async fn a_peer_that_ends_fails_the_calls_that_wait() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, b_tasks) = endpoint(&authority, "b");
    meet(&a, &b).await;
    b.close().await;
    b_tasks.shutdown(PATIENCE).await;
    eventually("it is seen as gone", || {
        !a.peers().borrow().contains_key(&id("b"))
    })
    .await;
    assert_eq!(
        call(&a, "b", Operation::Members).await,
        Err(CallError::Unreachable)
    );
}

#[tokio::test]
async fn a_node_with_another_name_than_expected_is_refused() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint(&authority, "b");
    a.meet(&id("c"), b.local_addr().unwrap());
    eventually("it is refused", || {
        a.0.stats.refused_connections.load(Ordering::Relaxed) > 0
    })
    .await;
    assert!(a.peers().borrow().is_empty());
}

#[tokio::test]
async fn of_two_names_with_the_same_hash_only_one_is_connected() {
    let authority = authority();
    let [first, second] = ["QFtrGajEfcJ", "xxrYCQjXLRD"];
    assert_eq!(id(first).tag(), id(second).tag());
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (one, _one_tasks) = endpoint(&authority, first);
    let (other, _other_tasks) = endpoint(&authority, second);
    a.meet(&id(first), one.local_addr().unwrap());
    eventually("the first is connected", || {
        a.peers().borrow().contains_key(&id(first))
    })
    .await;
    other.meet(&id("a"), a.local_addr().unwrap());
    eventually("the second is refused", || {
        a.0.stats.refused_connections.load(Ordering::Relaxed) > 0
    })
    .await;
    assert_eq!(a.peers().borrow().len(), 1);
    let answer = call(&a, first, Operation::Members).await;
    assert_eq!(answer, Ok(Bytes::from(first)));
}

#[tokio::test]
async fn a_second_node_with_the_same_name_is_refused_while_the_first_runs() {
    let authority = authority();
    let [
        (a, _a_tasks),
        (first, _first_tasks),
        (second, _second_tasks),
    ] = ["a", "b", "b"].map(|name| endpoint(&authority, name));
    let is_in_use = |b: &Endpoint| {
        b.meet(&id("a"), a.local_addr().unwrap());
        a.peers().borrow().get(&id("b")) == b.local_addr().ok().as_ref()
    };
    eventually("the first is connected", || is_in_use(&first)).await;
    eventually("all three know why the second is not", || {
        assert!(!is_in_use(&second));
        [&a, &first, &second].into_iter().all(knows_of_two_nodes)
    })
    .await;
    first.close().await;
    eventually("the second takes its place", || is_in_use(&second)).await;
}

fn knows_of_two_nodes(node: &Endpoint) -> bool {
    has_refusal(node, "give one of them another name")
}

fn has_refusal(node: &Endpoint, text: &str) -> bool {
    node.refusals().iter().any(|one| one.reason.contains(text))
}

/// Whether `a` reaches `b` at this address. Otherwise it dials it, as it does a seed.
fn reaches_b_at(a: &Endpoint, address: std::net::SocketAddr) -> bool {
    a.send_gossip(address, Bytes::new());
    a.peers().borrow().get(&id("b")) == Some(&address)
}

#[tokio::test]
async fn a_second_node_with_the_same_name_is_refused_when_it_is_dialled() {
    let authority = authority();
    let [
        (a, _a_tasks),
        (first, _first_tasks),
        (second, _second_tasks),
    ] = ["a", "b", "b"].map(|name| endpoint(&authority, name));
    let is_in_use = |b: &Endpoint| reaches_b_at(&a, b.local_addr().unwrap());
    eventually("the first is connected", || is_in_use(&first)).await;
    eventually("all three know why the second is not", || {
        assert!(!is_in_use(&second));
        [&a, &first, &second].into_iter().all(knows_of_two_nodes)
    })
    .await;
    first.close().await;
    eventually("the second takes its place", || is_in_use(&second)).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_node_with_two_addresses_is_not_taken_for_two() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint_at([0; 4], &authority, Echo("b", Arc::default()));
    for last in [1, 2] {
        let address = ([127, 0, 0, last], b.local_addr().unwrap().port()).into();
        eventually("it is connected", || reaches_b_at(&a, address)).await;
        let link = a.0.peers.link(id("b").tag()).unwrap();
        assert_eq!(namesakes::process_of(&link).await, Some(b.0.process));
    }
    assert!(![&a, &b].into_iter().any(knows_of_two_nodes));
}

/// Makes a node accept only these protocols, as another program would.
fn accept_only(node: &Endpoint, alpns: &[&[u8]]) {
    let tls = quic_server(&node.credentials(), alpns).unwrap();
    let config = quinn::ServerConfig::with_crypto(tls);
    node.0.quic.set_server_config(Some(config));
}

#[tokio::test]
async fn a_downgraded_peer_is_known_before_its_connection_is_used() {
    let authority = authority();
    let noted = Arc::<AtomicU32>::default();
    let (a, _a_tasks) = endpoint_at([127, 0, 0, 1], &authority, Echo("a", Arc::clone(&noted)));
    let oldest = || noted.load(Ordering::Relaxed);
    for wire_version in [WIRE_VERSION, WIRE_VERSION - 1, WIRE_VERSION] {
        let (b, _b_tasks) = endpoint(&authority, "b");
        if wire_version < WIRE_VERSION {
            accept_only(&b, &[PEER_ALPN]);
        }
        eventually("it is connected", || {
            a.meet(&id("b"), b.local_addr().unwrap());
            let is_usable = a.0.peers.link(id("b").tag()).is_some();
            assert!(!is_usable || oldest() == wire_version);
            is_usable
        })
        .await;
        a.on_other_rings(&[id("b").tag()]);
        assert_eq!(oldest(), WIRE_VERSION);
        a.on_other_rings(&[]);
        assert_eq!(oldest(), wire_version);
        b.close().await;
        eventually("it no longer counts", || {
            a.peers().borrow().is_empty() && oldest() == WIRE_VERSION
        })
        .await;
    }
}

#[tokio::test]
async fn a_native_client_knows_of_a_downgraded_node_while_it_is_connected() {
    let authority = authority();
    let (node, _node_tasks) = endpoint(&authority, "a");
    let alpns = alpn::Protocol::Client.alpns();
    accept_only(&node, &[&alpns[1]]);
    let env = Env {
        tasks: Tasks::new(),
        ..node.0.env.clone()
    };
    let client = ClientEndpoint::new(&credentials(&authority, Role::Client, "app"), &env).unwrap();
    let oldest = Arc::<AtomicU32>::default();
    let noted = Arc::clone(&oldest);
    client.report_oldest_to(Box::new(move |new| noted.store(new, Ordering::Relaxed)));
    let address = node.local_addr().unwrap().to_string();
    client.dial(&address, None).await.unwrap();
    assert_eq!(oldest.load(Ordering::Relaxed), WIRE_VERSION - 1);
    node.close().await;
    eventually("it no longer counts", || {
        oldest.load(Ordering::Relaxed) == WIRE_VERSION
    })
    .await;
}

#[tokio::test]
async fn a_node_that_is_too_old_is_refused_with_the_upgrade_path() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint(&authority, "b");
    accept_only(&b, &[b"quorate-peer/15"]);
    eventually("it knows why", || {
        assert!(!reaches_b_at(&a, b.local_addr().unwrap()));
        has_refusal(
            &a,
            "node/b speaks protocol 15, which is too old: upgrade all nodes to release 0.4.0",
        )
    })
    .await;
}

#[tokio::test]
async fn without_a_common_version_both_sides_know_why() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint(&authority, "b");
    accept_only(&b, &[b"quorate-peer/999"]);
    eventually("both know why", || {
        assert!(!reaches_b_at(&a, b.local_addr().unwrap()));
        let knows = |node| has_refusal(node, "no protocol version in common");
        [&a, &b].into_iter().all(knows)
    })
    .await;
}

#[tokio::test]
async fn a_refusal_is_forgotten_when_a_node_connects_from_its_address() {
    let authority = authority();
    let (a, _a_tasks) = endpoint(&authority, "a");
    let (b, _b_tasks) = endpoint(&authority, "b");
    let refusals = &a.0.refusals;
    let now = SystemClock.wall();
    refusals.note(
        b.local_addr().unwrap(),
        &RefusalReason::plain("mended"),
        now,
    );
    refusals.note(
        ([127, 0, 0, 1], 1).into(),
        &RefusalReason::plain("still wrong"),
        now,
    );
    eventually("it is forgotten", || {
        b.send_gossip(a.local_addr().unwrap(), Bytes::from_static(b"hello"));
        !has_refusal(&a, "mended")
    })
    .await;
    assert!(has_refusal(&a, "still wrong"));
}

/// Replies to each frame with more bytes than QUIC buffers.
#[derive(Debug, Default)]
struct LargeAnswers {
    made: Arc<AtomicUsize>,
}

impl PeerService for LargeAnswers {
    fn serve(
        &self,
        _from: NodeTag,
        _: &Bytes,
        _: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let made = Arc::clone(&self.made);
        Ok(Some(Box::pin(async move {
            made.fetch_add(1, Ordering::Relaxed);
            vec![0; ANSWER_BYTES]
        })))
    }

    fn is_bulk(&self, _: &Bytes) -> bool {
        true
    }
}

/// Connects as a native client, and sends these bytes on the lane for large frames.
async fn send_as_client(
    authority: &CertificateAuthority,
    node: &Endpoint,
    bytes: &[u8],
) -> (quinn::SendStream, quinn::RecvStream) {
    let credentials = credentials(authority, Role::Client, "app");
    let tls = quic_client(&credentials, &alpn::Protocol::Client.alpns());
    let mut config = quinn::ClientConfig::new(tls.unwrap());
    config.transport_config(Arc::new(quic::transport_config(None)));
    let socket = quic::open(quic::bind(([127, 0, 0, 1], 0).into()).unwrap(), None).unwrap();
    let connecting = socket.connect_with(config, node.local_addr().unwrap(), SERVER_NAME);
    let (mut send, recv) = connecting.unwrap().await.unwrap().open_bi().await.unwrap();
    send.write_all(&[b"l", bytes].concat()).await.unwrap();
    (send, recv)
}

#[tokio::test]
async fn a_client_that_does_not_read_gets_few_answers_and_is_stopped() {
    let authority = authority();
    let (node, _tasks) = endpoint(&authority, "a");
    let service = Arc::new(LargeAnswers::default());
    node.serve_clients(service.clone());
    let made = || service.made.load(Ordering::Relaxed);
    let frame = [1, 0, 0, 0, 0];
    let (silent, _unread) = send_as_client(&authority, &node, &frame.repeat(100)).await;
    eventually("it is answered", || made() > 0).await;
    let (_other, mut answers) = send_as_client(&authority, &node, &frame).await;
    timeout(PATIENCE, answers.read_exact(&mut vec![0; ANSWER_BYTES]))
        .await
        .unwrap()
        .unwrap();
    assert!(timeout(PATIENCE, silent.stopped()).await.is_ok());
    assert!(made() < CLIENT_ANSWERS_MAX / 2, "{}", made());
}

#[tokio::test]
async fn a_client_that_hangs_within_a_large_frame_loses_its_memory() {
    let authority = authority();
    let (node, _tasks) = endpoint(&authority, "a");
    node.serve_clients(Arc::new(LargeAnswers::default()));
    let _hanging = send_as_client(&authority, &node, &1_000_000_u32.to_le_bytes()).await;
    eventually("memory is reserved", || node.frame_bytes() > 0).await;
    eventually("it is free again", || node.frame_bytes() == 0).await;
}

const ANSWER_BYTES: usize = 1 << 20;
const PATIENCE: Duration = Duration::from_secs(30);
