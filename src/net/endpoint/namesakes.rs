//! Two connections under one name, at two addresses: of two nodes, or of one that has several addresses or has moved.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{RecvStream, SendStream};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::hub::Hub;
use super::peers::{CloseCode, Link, RACE_WINDOW, RETIRED_MAX};
use super::refusals::RefusalReason;
use quorate_core::model::lock;

impl Hub {
    /// Waits until `new` may replace `first`, or has ended. If they lead to two nodes that both go on running, it refuses
    /// `new`, and both nodes learn why.
    pub(super) async fn wait_for_namesake(&self, first: &Link, new: &Arc<Link>) {
        let is_dialled = new.dialler == self.self_id.tag();
        let is_one_process = async {
            // The side that has dialled decides. The other one waits until that closes the first connection.
            if !(is_dialled && may_be_one_process(first, new).await) {
                std::future::pending::<()>().await;
            }
        };
        let probe = async {
            loop {
                first.probe();
                sleep(PROBE_INTERVAL).await;
            }
        };
        let is_decided = async {
            tokio::select! {
                biased;
                _ = new.connection.closed() => {}
                // If its process has died, it ends soon.
                _ = first.connection.closed() => {}
                () = is_one_process => {}
                () = probe => {}
            }
        };
        let second_at = new.connection.remote_address();
        // There, a revocation finds it.
        lock(&self.served).push(Arc::clone(new));
        lock(&self.namesakes).push(second_at);
        let decided = timeout(RETIRED_MAX + RACE_WINDOW, is_decided).await;
        lock(&self.namesakes).retain(|at| *at != second_at);
        lock(&self.served).retain(|served| !Arc::ptr_eq(served, new));
        if decided.is_ok() {
            return;
        }
        let id = &new.id;
        let at = first.connection.remote_address();
        let reason =
            format!("a node named `{id}` runs already, at {at}: give one of them another name");
        self.refuse_with(
            CloseCode::NameInUse,
            &new.connection,
            &RefusalReason::plain(reason),
        );
        let _may_be_lost = timeout(NOTICE_MAX, send_notice(first, second_at)).await;
    }

    /// Replies to a stream of the kind [`PROCESS`].
    pub(super) async fn serve_process(&self, mut send: SendStream) {
        let _may_have_ended = send.write_all(&self.process.to_le_bytes()).await;
    }

    /// Reads a stream of the kind [`NOTICE`].
    pub(super) async fn serve_notice(&self, link: &Link, mut recv: RecvStream) {
        let text = recv.read_to_end(ADDRESS_BYTES_MAX).await;
        let text = text.unwrap_or_default();
        let Ok(at) = String::from_utf8_lossy(&text).parse::<SocketAddr>() else {
            return;
        };
        let id = &self.self_id;
        let peer = &link.id;
        let reason = format!(
            "`{peer}` has refused a second node named `{id}`, at {at}: give one of them another name"
        );
        let now = self.env.clock.wall();
        self.refusals.note(at, &RefusalReason::plain(&reason), now);
        warn!(reason, "another node uses this node's name");
    }
}

async fn may_be_one_process(first: &Link, new: &Link) -> bool {
    if first.wire_version != new.wire_version {
        return false;
    }
    let (one, other) = tokio::join!(process_of(first), process_of(new));
    one.is_some() && one == other
}

/// The [`Hub::process`] of the other side. `None`: the connection has ended.
pub(crate) async fn process_of(link: &Link) -> Option<u64> {
    let (mut send, mut recv) = link.connection.open_bi().await.ok()?;
    send.write_all(&[PROCESS]).await.ok()?;
    let mut number = [0; 8];
    recv.read_exact(&mut number).await.ok()?;
    Some(u64::from_le_bytes(number))
}

async fn send_notice(first: &Link, second_at: SocketAddr) -> Option<()> {
    let (mut send, _no_reply) = first.connection.open_bi().await.ok()?;
    let notice = [&[NOTICE], second_at.to_string().as_bytes()].concat();
    send.write_all(&notice).await.ok()?;
    send.finish().ok()
}

/// The first byte of a stream that requests [`Hub::process`].
pub(super) const PROCESS: u8 = b'p';
/// The first byte of a stream with the address of a refused node that has the name of the receiver.
pub(super) const NOTICE: u8 = b'n';
/// More than the text of any IPv6 address with scope and port.
const ADDRESS_BYTES_MAX: usize = 128;
const PROBE_INTERVAL: Duration = Duration::from_millis(400);
const NOTICE_MAX: Duration = Duration::from_secs(1);
