//! Retries of requests that found too few home nodes connected.
//!
//! A node that has just started, or was suspended for a while, has no connections. It opens them
//! within a moment, so requests are retried until their deadline. If home nodes have been down for
//! seconds, requests fail at once.
//!
//! While the ring changes, home nodes refuse requests of a node that does not know the new homes yet. It gets to know them
//! within milliseconds, and retries at once.
//!
//! A write that other writes of its key supersede again and again is retried too: during the pause they can finish.

use tokio::time::Instant;

use crate::context::NodeContext;
use crate::peers::ring_wait::wait_for_ring;
use quorate_core::model::Backoff;

/// The retries of one request or batch, until its deadline.
pub(crate) struct Retries<'a> {
    node: &'a NodeContext,
    deadline: Instant,
    backoff: Backoff,
}

impl<'a> Retries<'a> {
    /// Retries that may go on for the timeout of a request, counted from now.
    pub(crate) fn new(node: &'a NodeContext) -> Self {
        Self::until(node, node.env.clock.monotonic() + node.timeout)
    }

    /// Retries that may go on until `deadline`.
    pub(crate) const fn until(node: &'a NodeContext, deadline: Instant) -> Self {
        Self {
            node,
            deadline,
            backoff: BACKOFF,
        }
    }

    /// The deadline of the request.
    pub(crate) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Waits before the next attempt. Returns `false` if there should be none: too few homes have been connected for
    /// too long, or there is no time left. Call it after an attempt that lacked connected homes.
    pub(crate) async fn wait(&mut self) -> bool {
        let now = self.node.env.clock.monotonic();
        let is_news = self.node.contacts.on_unreachable(self.node.self_tag, now);
        is_news && self.pause().await
    }

    /// Like [`Self::pause`], after an attempt in the ring of this version. Mostly this node gets to know the next ring before
    /// the refusals of its homes arrive. Then there is nothing to wait for.
    pub(super) async fn pause_in(&mut self, ring: u64) -> bool {
        if self.node.view.borrow().version() != ring {
            return self.node.env.clock.monotonic() < self.deadline;
        }
        self.pause().await
    }

    /// Waits before the next attempt. Returns `false` if there is no time left.
    pub(super) async fn pause(&mut self) -> bool {
        let now = self.node.env.clock.monotonic();
        if now + self.backoff.after(0) >= self.deadline
            || self
                .node
                .liveness(&self.node.view.borrow(), now)
                .is_shut_out()
        {
            return false;
        }
        wait_for_ring(&self.node.view, now + self.backoff.take()).await;
        true
    }
}

/// A handshake with a peer takes some milliseconds.
const BACKOFF: Backoff = Backoff::millis(5, 80);
