//! Closes connections that neither side needs, and opens them again for the next call.
//!
//! Two nodes *park* their connection by agreement, so no call is lost. Each keeps a placeholder among its peers, and the
//! other still counts as connected. Calls queue in the lanes of the placeholder, which the next connection takes over. If
//! none can be opened, the peer is lost like any other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quinn::SendStream;
use tokio::time::{sleep, timeout};

use super::hub::Hub;
use super::peers::{CloseCode, Link};
use crate::model::{NodeTag, lock};

impl Hub {
    /// Sets the peers whose connections may be parked.
    pub(super) fn set_optional(&self, peers: &BTreeSet<NodeTag>) {
        self.optional
            .send_if_modified(|before| std::mem::replace(before, peers.clone()) != *peers);
        for parked in self.peers.parked() {
            if !peers.contains(&parked.id.tag()) {
                self.give_up(&parked);
            }
        }
    }

    /// Parks a connection that this node has dialled, once it is optional and unused.
    pub(super) async fn park_when_unused(self: Arc<Self>, link: Arc<Link>) {
        if link.dialler != self.self_id.tag() {
            return;
        }
        let (peer, mut optional) = (link.id.tag(), self.optional.subscribe());
        while optional.wait_for(|all| all.contains(&peer)).await.is_ok() {
            sleep(UNUSED_MIN / 2).await;
            if self.may_park(&link) && timeout(UNUSED_MIN, request(&link)).await == Ok(Some(true)) {
                self.park(link);
                return;
            }
        }
    }

    /// Replies to a stream of the kind [`PARK`].
    pub(super) async fn serve_park(self: &Arc<Self>, link: Arc<Link>, mut send: SendStream) {
        let agrees = self.may_park(&link) && self.park(link);
        let _may_have_ended = send.write_all(&[u8::from(agrees)]).await;
    }

    /// Dials a parked peer, unless that has begun.
    pub(super) fn resume(self: &Arc<Self>, parked: &Arc<Link>) {
        if parked.is_replaced.swap(true, Ordering::Relaxed) {
            return;
        }
        let (hub, parked) = (Arc::clone(self), Arc::clone(parked));
        // The caller may be on a thread for background work, where the connection must not run.
        let _foreground = self.env.tasks.in_foreground();
        self.env.tasks.spawn(async move {
            let addr = parked.connection.remote_address();
            let since = hub.env.clock.monotonic();
            let report = async {
                sleep(HANDSHAKE_USUAL).await;
                hub.report_silence(&parked, since);
            };
            tokio::join!(Arc::clone(&hub).dial(addr, Some(parked.id.clone())), report);
            hub.give_up(&parked);
        });
    }

    /// Removes a placeholder. Its calls fail, unless a connection has taken them over.
    pub(super) fn give_up(&self, parked: &Arc<Link>) {
        self.peers.forget(parked);
        if parked.claim() {
            parked.on_closed();
        }
    }

    fn may_park(&self, link: &Link) -> bool {
        let used_at = *lock(&link.used_at);
        self.optional.borrow().contains(&link.id.tag())
            && link.is_idle()
            && self.env.clock.monotonic() >= used_at + UNUSED_MIN
    }

    fn park(self: &Arc<Self>, link: Arc<Link>) -> bool {
        let placeholder = link.placeholder(self.frame_bytes_max, &self.frames);
        let is_parked = self.peers.park(&link, placeholder);
        if is_parked {
            self.env
                .tasks
                .spawn(Arc::clone(self).retire(link, CloseCode::Parked));
        }
        is_parked
    }
}

/// Whether the peer has parked the connection. `None`: it has ended.
async fn request(link: &Link) -> Option<bool> {
    let (mut send, mut recv) = link.connection.open_bi().await.ok()?;
    send.write_all(&[PARK]).await.ok()?;
    let mut agrees = [0];
    recv.read_exact(&mut agrees).await.ok()?;
    Some(agrees == [1])
}

/// The first byte of a stream that proposes to park the connection.
pub(super) const PARK: u8 = b'z';
/// After this time, membership begins to ask whether the peer is alive.
const HANDSHAKE_USUAL: Duration = Duration::from_millis(200);
/// A handshake takes a few milliseconds, so at most one in this time costs little.
const UNUSED_MIN: Duration = Duration::from_secs(10);
