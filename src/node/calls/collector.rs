//! Requests to several peers at once, and their responses.

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::context::NodeContext;
use quorate_core::model::NodeTag;
use quorate_core::ring::View;
use quorate_core::wire::FrameError;
use quorate_net::{CallError, Lane, Operations, Response};

/// Collects the responses of several peers as they arrive.
pub struct Collector<T> {
    read: Arc<Read<T>>,
    replies: mpsc::Sender<(NodeTag, T)>,
}

impl<T> std::fmt::Debug for Collector<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Collector")
    }
}

type Read<T> = dyn Fn(&mut Response<'_>) -> Result<T, FrameError> + Send + Sync;

impl<T: Send + 'static> Collector<T> {
    /// A collector for at most `peers` peers. `read` decodes a response. Once the collector is dropped, the receiver
    /// ends as soon as all peers have replied or failed.
    pub fn new(
        peers: usize,
        read: impl Fn(&mut Response<'_>) -> Result<T, FrameError> + Send + Sync + 'static,
    ) -> (Self, mpsc::Receiver<(NodeTag, T)>) {
        let (replies, replied) = mpsc::channel(peers.max(1));
        let read = Arc::new(read);
        (Self { read, replies }, replied)
    }

    /// Sends operations to a peer. If it cannot be reached, there is no reply from it.
    pub fn call(
        &self,
        node: &NodeContext,
        to: NodeTag,
        operations: &Operations,
        deadline: Instant,
    ) {
        let read = Arc::clone(&self.read);
        let replies = self.replies.clone();
        let on_response = move |response: Result<Response<'_>, CallError>| {
            if let Ok(mut response) = response {
                let read = read(&mut response)?;
                // An error means that the caller had enough replies already.
                drop(replies.try_send((to, read)));
            }
            Ok(())
        };
        let _sent = node
            .call(to, Lane::Foreground, deadline)
            .send_to(operations, on_response);
    }
}

impl NodeContext {
    /// Sends a request to every other reachable member. Returns their replies, until all have
    /// replied or the deadline has passed.
    pub(crate) fn call_all<T: Send + 'static>(
        &self,
        view: &View,
        operations: &Operations,
        read: impl Fn(&mut Response<'_>) -> Result<T, FrameError> + Send + Sync + 'static,
    ) -> mpsc::Receiver<(NodeTag, T)> {
        let deadline = self.env.clock.monotonic() + self.timeout;
        let (collector, replies) = Collector::new(view.members().len(), read);
        let others = view.members().iter();
        for member in others.filter(|member| member.reachable && member.tag != self.self_tag) {
            collector.call(self, member.tag, operations, deadline);
        }
        replies
    }
}
