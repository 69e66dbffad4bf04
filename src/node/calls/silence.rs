//! Finds out whether a peer is still there, while it may have work that takes long.

use std::pin::pin;
use std::time::Duration;

use serde_bytes::Bytes as ByteSlice;
use tokio::time::{sleep, timeout};

use crate::context::NodeContext;
use quorate_core::model::NodeTag;
use quorate_core::wire::call;
use quorate_net::Lane;
use quorate_protocol::times::{PROBE_CHECK, SILENCE_MIN};

impl NodeContext {
    /// Sends a request that a peer answers at once. Resolves to whether it has. The contacts learn of the answer even if
    /// nobody waits for it.
    pub(crate) fn probe(&self, peer: NodeTag) -> impl Future<Output = bool> + Send + use<> {
        let deadline = self.env.clock.monotonic() + self.timeout;
        let key = ByteSlice::new(PROBED_KEY);
        let call = self.call(peer, Lane::Foreground, deadline).timed();
        let answer = call.notify(call::Summary { key });
        async { answer.await.is_some() }
    }

    /// Probes a peer again and again, at first after `pause`. Resolves once it has answered nothing for `patience`.
    pub(crate) async fn silence_of(&self, peer: NodeTag, mut pause: Duration, patience: Duration) {
        loop {
            sleep(std::mem::replace(&mut pause, SILENCE_MIN)).await;
            let mut answer = pin!(self.probe(peer));
            let now = self.env.clock.monotonic();
            let silent = now - self.contacts.failing_since(peer, now);
            // Checks are counted, not time, so that a pause of this process is not blamed on the peer.
            let mut left = patience.saturating_sub(silent).max(SILENCE_MIN);
            loop {
                match timeout(PROBE_CHECK, answer.as_mut()).await {
                    Ok(true) => break,
                    Err(_elapsed) if left > PROBE_CHECK => left -= PROBE_CHECK,
                    Ok(false) | Err(_) => return,
                }
            }
        }
    }
}

/// Any key will do.
const PROBED_KEY: &[u8] = b"-";
