//! A request to several peers, none of which is needed for the result.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::context::NodeContext;
use quorate_core::model::NodeTag;
use quorate_core::wire::FrameError;
use quorate_net::{CallError, Lane, Operations, Response, time_budget};
use quorate_protocol::times::absent_after;

/// Decodes a response.
type Read<T> = fn(&mut Response<'_>) -> Result<T, FrameError>;

/// Sends operations with about `bytes` of payload to all of these peers, and returns their replies. A peer that has stopped
/// answering gets them too, but is not waited for.
pub(crate) async fn canvass<T: Send + 'static>(
    node: &NodeContext,
    peers: Vec<NodeTag>,
    operations: &Operations,
    bytes: usize,
    read: Read<T>,
) -> Vec<(NodeTag, T)> {
    let patience = time_budget(absent_after(node.timeout), bytes);
    let calls = peers
        .into_iter()
        .map(|peer| ask(node, peer, operations, patience, read));
    join_all(calls).await.into_iter().flatten().collect()
}

/// Waits for a reply until the peer has answered no request at all for `patience`, or until the request timeout.
async fn ask<T: Send + 'static>(
    node: &NodeContext,
    peer: NodeTag,
    operations: &Operations,
    patience: Duration,
    read: Read<T>,
) -> Option<(NodeTag, T)> {
    let clock = &node.env.clock;
    let interval = patience / CHECKS;
    let deadline = clock.monotonic() + node.timeout;
    let mut reply = std::pin::pin!(loop {
        let call = node.call(peer, Lane::Foreground, clock.monotonic() + node.timeout);
        match call.timed().send(operations, read) {
            // Without replies to wait for, this is what keeps a sender from outrunning a slow peer.
            Err(CallError::Busy) if clock.monotonic() < deadline => sleep(interval).await,
            sent => break sent.ok()?,
        }
    });
    let mut checked = clock.monotonic();
    loop {
        let now = clock.monotonic();
        // If this node itself has stalled, the reply may be waiting in its socket.
        let has_stalled = now > checked + 2 * interval;
        let left =
            (node.contacts.failing_since(peer, now) + patience).saturating_duration_since(now);
        if !has_stalled && left.is_zero() {
            return None;
        }
        checked = now;
        let pause = if has_stalled {
            interval
        } else {
            interval.min(left)
        };
        if let Ok(reply) = timeout(pause, &mut reply).await {
            return Some((peer, reply.ok()?));
        }
        // It may have answered an earlier request, and then died.
        node.contacts.on_sent(peer, clock.monotonic());
    }
}

/// How often a wait looks whether the peer has fallen silent.
const CHECKS: u32 = 8;
