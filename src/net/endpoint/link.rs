//! The tasks of one connection: lanes in both directions and gossip.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quinn::{RecvStream, SendStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::hub::Hub;
use super::namesakes::{NOTICE, PROCESS};
use super::peers::{CloseCode, Link};
use super::refusals::{RefusalReason, is_refusal_by_peer};
use crate::gossip::{GOSSIP_BYTES_MAX, GossipMessage};
use crate::lane::{Frames, serve_lane};
use crate::quic::alpn::Protocol;
use crate::quic::tls::negotiated;
use crate::transport::{Lane, PeerService};
use quorate_core::model::lock;
use quorate_core::wire::FrameError;
use quorate_env::Tasks;

/// Runs the tasks of a connection until it ends.
pub(super) async fn run_link(hub: &Arc<Hub>, link: &Arc<Link>, outbox: mpsc::Receiver<Bytes>) {
    let tasks = hub.env.tasks.child();
    spawn_calls(
        hub,
        link,
        &[Lane::Foreground, Lane::Large, Lane::Bulk],
        &tasks,
    );
    let service = lock(&hub.services).peers.clone();
    tasks.spawn(serve_lanes(
        Arc::clone(hub),
        Arc::clone(link),
        service,
        Arc::clone(&hub.frames),
    ));
    tasks.spawn(send_gossip(Arc::clone(hub), Arc::clone(link), outbox));
    tasks.spawn(receive_gossip(Arc::clone(hub), Arc::clone(link)));
    tasks.spawn(Arc::clone(hub).watch_silence(Arc::clone(link)));
    let reason = link.connection.closed().await;
    hub.count_traffic(link);
    if is_refusal_by_peer(&reason) {
        hub.refusals.note(
            link.connection.remote_address(),
            &RefusalReason::from(&reason),
            hub.env.clock.wall(),
        );
        warn!(peer = %link.id, %reason, "a peer has refused this node");
    } else {
        info!(peer = %link.id, %reason, "connection ended");
    }
    tasks.stop();
}

/// Sends this node's calls on a second connection, until it ends.
pub(super) async fn run_calls(hub: &Arc<Hub>, link: &Arc<Link>) {
    let tasks = hub.env.tasks.child();
    spawn_calls(hub, link, &[Lane::Large, Lane::Bulk], &tasks);
    let reason = link.connection.closed().await;
    hub.count_traffic(link);
    debug!(peer = %link.id, %reason, "second connection ended");
    tasks.stop();
}

fn spawn_calls(hub: &Arc<Hub>, link: &Arc<Link>, lanes: &[Lane], tasks: &Tasks) {
    for &lane in lanes {
        let hub = Arc::clone(hub);
        let link = Arc::clone(link);
        tasks.spawn(async move {
            if let Err(error) = call_lane(&link, lane).await {
                on_malformed(&hub, &link, &error);
            }
            // A connection must have all its lanes.
            link.close(CloseCode::Shutdown);
        });
    }
}

/// Sends the calls of one lane, until the connection ends or a response is malformed.
pub(crate) async fn call_lane(link: &Link, lane: Lane) -> Result<(), FrameError> {
    let Ok((mut send, mut recv)) = link.connection.open_bi().await else {
        return Ok(());
    };
    if open(&mut send, lane).await.is_err() {
        return Ok(());
    }
    let queue = link.lane(lane);
    tokio::select! {
        biased;
        read = queue.read_from(&mut recv) => read,
        () = queue.write_to(&mut send) => Ok(()),
    }
}

/// The peer's calls to this node.
pub(super) async fn serve_lanes(
    hub: Arc<Hub>,
    link: Arc<Link>,
    service: Option<Arc<dyn PeerService>>,
    frames: Arc<Frames>,
) {
    let Some(service) = service else {
        return link.close(CloseCode::Shutdown);
    };
    let tasks = hub.env.tasks.child();
    while let Ok((send, recv)) = link.connection.accept_bi().await {
        let hub = Arc::clone(&hub);
        let link = Arc::clone(&link);
        tasks.spawn(serve_one(
            hub,
            link,
            Arc::clone(&service),
            Arc::clone(&frames),
            send,
            recv,
        ));
    }
    tasks.stop();
}

async fn serve_one(
    hub: Arc<Hub>,
    link: Arc<Link>,
    service: Arc<dyn PeerService>,
    frames: Arc<Frames>,
    mut send: SendStream,
    mut recv: RecvStream,
) {
    let is_of_peer =
        || negotiated(&link.connection).is_some_and(|agreed| agreed.protocol == Protocol::Peer);
    let priority = match accept(&mut recv).await {
        Some(FOREGROUND) => FOREGROUND_PRIORITY,
        Some(LARGE) => LARGE_PRIORITY,
        Some(BULK) => BULK_PRIORITY,
        Some(PROCESS) if is_of_peer() => return hub.serve_process(send).await,
        Some(NOTICE) if is_of_peer() => return hub.serve_notice(&link, recv).await,
        _ => return on_malformed(&hub, &link, &"a stream of an unknown kind"),
    };
    if send.set_priority(priority).is_err() {
        return;
    }
    let served = serve_lane(
        &mut recv,
        &mut send,
        link.id.tag(),
        &*service,
        hub.frame_bytes_max,
        &frames,
    )
    .await;
    if let Err(error) = served {
        on_malformed(&hub, &link, &error);
    }
}

/// Each message has its own stream, so that a lost packet delays no other message.
async fn send_gossip(hub: Arc<Hub>, link: Arc<Link>, mut outbox: mpsc::Receiver<Bytes>) {
    while let Some(message) = outbox.recv().await {
        let sending = async {
            let mut stream = link.connection.open_uni().await.ok()?;
            stream.set_priority(GOSSIP_PRIORITY).ok()?;
            stream.write_chunk(message).await.ok()?;
            stream.finish().ok()
        };
        if !matches!(timeout(GOSSIP_SEND_MAX, sending).await, Ok(Some(()))) {
            hub.stats.dropped_gossip.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn receive_gossip(hub: Arc<Hub>, link: Arc<Link>) {
    let mut is_first = true;
    // One at a time, so that a peer cannot make this node buffer more than one of its messages.
    while let Ok(mut stream) = link.connection.accept_uni().await {
        let Ok(Ok(body)) = timeout(GOSSIP_SEND_MAX, stream.read_to_end(GOSSIP_BYTES_MAX)).await
        else {
            hub.stats.dropped_gossip.fetch_add(1, Ordering::Relaxed);
            continue;
        };
        // An empty message is a probe.
        if body.is_empty() || !link.is_adopted.load(Ordering::Relaxed) {
            continue;
        }
        let from_addr = link.connection.remote_address();
        // Not at the handshake: only gossip shows that the peer has accepted this node too.
        if std::mem::take(&mut is_first) {
            hub.refusals.forget(from_addr);
        }
        hub.deliver_gossip(GossipMessage {
            from: link.id.clone(),
            from_addr,
            body: body.into(),
        });
    }
}

/// The first byte of a stream identifies the lane. It is also needed to open it: the peer sees a
/// stream only once something was sent.
async fn open(send: &mut SendStream, lane: Lane) -> Result<(), quinn::WriteError> {
    let (name, priority) = match lane {
        Lane::Foreground => (FOREGROUND, FOREGROUND_PRIORITY),
        Lane::Medium | Lane::Large => (LARGE, LARGE_PRIORITY),
        Lane::Bulk => (BULK, BULK_PRIORITY),
    };
    if send.set_priority(priority).is_err() {
        return Err(quinn::WriteError::ClosedStream);
    }
    send.write_all(&[name]).await
}

async fn accept(recv: &mut RecvStream) -> Option<u8> {
    let mut name = [0];
    recv.read_exact(&mut name).await.ok()?;
    Some(name[0])
}

fn on_malformed(hub: &Hub, link: &Link, error: &dyn std::fmt::Display) {
    hub.stats.malformed_frames.fetch_add(1, Ordering::Relaxed);
    warn!(peer = %link.id, %error, "closed a connection because of a malformed frame");
    let reason = format!("{}: {error}", CloseCode::Malformed.text());
    link.connection
        .close(CloseCode::Malformed.into(), reason.as_bytes());
    link.on_closed();
}

const FOREGROUND: u8 = b'f';
const LARGE: u8 = b'l';
const BULK: u8 = b'b';
/// Gossip has the highest priority, so that a node under load does not look dead. Then come
/// requests, then background work.
const GOSSIP_PRIORITY: i32 = 3;
const FOREGROUND_PRIORITY: i32 = 2;
const LARGE_PRIORITY: i32 = 1;
const BULK_PRIORITY: i32 = 0;
const GOSSIP_SEND_MAX: Duration = Duration::from_secs(1);
