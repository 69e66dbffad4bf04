//! How an endpoint is closed.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::Endpoint;
use super::hub::Services;
use super::peers::{CloseCode, Link};
use quorate_core::model::lock;

impl Endpoint {
    /// Closes all connections and waits a moment, so that the peers are informed.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.close_now();
            let idle =
                async { tokio::join!(self.0.quic.wait_idle(), self.0.background.wait_idle()) };
            if timeout(GOODBYE_MAX, idle).await.is_err() {
                debug!("closed without waiting for lost packets");
            }
        })
    }

    /// Closes all connections, for a process that another one waits for.
    ///
    /// It waits only until the last packet to each peer was sent, and not for the three round-trip timeouts in which QUIC
    /// would repeat it.
    pub fn close_soon(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sent = |link: &Link| link.connection.stats().udp_tx.datagrams;
            let open = self.0.peers.all().into_iter().filter(|link| link.is_open());
            let before: Vec<_> = open.map(|link| (sent(&link), link)).collect();
            self.close_now();
            let all_sent = async {
                loop {
                    sleep(GOODBYE_POLL).await;
                    if before.iter().all(|(before, link)| sent(link) > *before) {
                        break;
                    }
                }
            };
            if timeout(GOODBYE_MAX, all_sent).await.is_err() {
                debug!("closed before all peers were informed");
            }
        })
    }

    /// Closes all connections without waiting for the peers to be informed.
    pub fn close_now(&self) {
        let code = CloseCode::Shutdown;
        self.0.peers.all().iter().for_each(|link| link.close(code));
        for endpoint in [&self.0.quic, &self.0.background] {
            endpoint.close(code.into(), code.text().as_bytes());
        }
        *lock(&self.0.services) = Services::default();
        self.0.versions.report_to(None);
    }
}

/// The last packets are sent at once. While a new process takes over, clients wait for this one to end.
const GOODBYE_MAX: Duration = Duration::from_millis(10);
/// Until the next tick of the timer.
const GOODBYE_POLL: Duration = Duration::from_micros(100);
