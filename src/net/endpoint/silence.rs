//! Finds out whether a peer is still there, when something waits for it.
//!
//! Connections between nodes have no frequent keep-alives, whose cost would grow with the square of the ring. A connection
//! is probed while a call waits for its response, or when membership has doubts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::hub::Hub;
use super::peers::{CloseCode, Link};

impl Hub {
    /// Closes the connection if no packet arrives for two seconds after a [`Link::probe`].
    pub(super) async fn watch_silence(self: Arc<Self>, link: Arc<Link>) {
        let received = || link.connection.stats().udp_rx.datagrams;
        'probes: loop {
            link.probed.notified().await;
            let since = self.env.clock.monotonic();
            let before = received();
            // Checks are counted, not time, so that a pause of this process is not blamed on the peer.
            for check in 0..CHECKS {
                sleep(CHECK_INTERVAL).await;
                if received() != before {
                    continue 'probes;
                }
                if check % CHECKS_PER_PING == 0 {
                    // An empty stream, which the peer acknowledges.
                    drop(link.connection.open_uni().now_or_never());
                }
                if check == 1 {
                    self.report_silence(&link, since);
                }
            }
            info!(peer = %link.id, "closing a connection: the peer does not respond");
            return link.close(CloseCode::Silent);
        }
    }

    /// Informs membership, unless it is a second connection or one that was replaced.
    pub(super) fn report_silence(&self, link: &Arc<Link>, since: Instant) {
        if let Some(report) = self.silence.0.get()
            && self.peers.is_in_use(link)
        {
            report(link.id.tag(), since);
        }
    }

    /// Probes a second connection and accepts the probes of its peer, until it ends.
    pub(super) async fn watch_second(self: Arc<Self>, link: Arc<Link>) {
        let accept = async {
            while let Ok(mut ping) = link.connection.accept_uni().await {
                let _empty = ping.read_to_end(0).await;
            }
        };
        tokio::select! { biased; () = accept => {} () = self.watch_silence(Arc::clone(&link)) => {} }
    }
}

/// Four times as long as QUIC may delay an acknowledgement.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// With the check that was in progress when the last packet arrived, two seconds.
const CHECKS: u32 = 19;
const CHECKS_PER_PING: u32 = 4;
