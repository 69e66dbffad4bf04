//! The calls of leases to other nodes.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{sleep_until, timeout_at};

use crate::context::NodeContext;
use quorate_core::model::NodeTag;
use quorate_core::wire::{FrameError, LeaseRequest, OPERATIONS_MAX, call, encode, pack_hashes};
use quorate_net::{CallError, FrameContext, Lane, Response};
use quorate_protocol::{SESSION_AT_HOLDER, SESSION_AT_HOME};

impl NodeContext {
    /// Sends a request. `on_answer` gets `None` if it fails later.
    pub(crate) fn lease_request(
        &self,
        to: NodeTag,
        request: &LeaseRequest,
        on_answer: impl FnOnce(Option<call::LeaseReply<'_>>) -> Result<(), FrameError> + Send + 'static,
    ) -> Result<(), CallError> {
        let now = self.env.clock.now();
        let mut encoded = Vec::with_capacity(128);
        encode(request, &mut encoded);
        let mut operations = self.frame(now.wall);
        // If the two have different rings, the one that is behind gets the other.
        operations.set_context(FrameContext {
            ring: Some(self.view.borrow().version()),
            ..operations.context().clone()
        });
        operations.push(call::Lease {
            request: ByteSlice::new(&encoded),
        });
        let is_in_epoch = self.view.borrow().member(to).is_some();
        let clock = Arc::clone(&self.clock);
        let machine = Arc::clone(&self.env.clock);
        let sink = move |response: Result<Response<'_>, CallError>| {
            let Ok(mut response) = response else {
                return on_answer(None);
            };
            clock.note_of(is_in_epoch, response.clock, machine.wall());
            on_answer(response.reply_to::<call::Lease<'_>>()?.ok())
        };
        self.call(to, Lane::Foreground, now.monotonic + SESSION_AT_HOLDER)
            .send_to(&operations, sink)
    }

    /// Asks a home to say when recalls have closed. If it does not, they close by themselves.
    pub(super) fn ask_when_closed(
        &self,
        home: NodeTag,
        hashes: &[u64],
        with_standing: bool,
    ) -> impl Future<Output = ()> + Send + use<> {
        let end = self.env.clock.monotonic() + SESSION_AT_HOME;
        let packed = pack_hashes(hashes);
        let hashes = ByteSlice::new(&packed);
        let call = self.call(home, Lane::Foreground, end);
        let closed = if with_standing {
            call.ask(
                call::AwaitRecalls { hashes },
                |call::RecallsClosed| Some(()),
            )
        } else {
            call.ask(call::AwaitCopies { hashes }, |call::RecallsClosed| Some(()))
        };
        async move {
            if timeout_at(end, closed).await != Ok(Some(())) {
                sleep_until(end).await;
            }
        }
    }

    /// Resolves when all recalls of these keys have closed that are open at a home, which may be this node.
    pub fn closed_at<'f>(&'f self, home: NodeTag, hashes: &'f [u64]) -> BoxFuture<'f, ()> {
        Box::pin(async move {
            if let Some(leases) = self.leases().filter(|_| home == self.self_tag) {
                return leases.closed(hashes.to_vec(), true).await;
            }
            let chunks = hashes.chunks(OPERATIONS_MAX as usize);
            join_all(Vec::from_iter(
                chunks.map(|some| self.ask_when_closed(home, some, true)),
            ))
            .await;
        })
    }
}
