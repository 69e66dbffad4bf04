//! The calls of leases to other nodes.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{sleep_until, timeout_at};

use crate::context::NodeContext;
use quorate_core::model::NodeTag;
use quorate_core::wire::{
    Answer, FrameError, LeaseRequest, OPERATIONS_MAX, Operation, encode, pack_hashes,
};
use quorate_net::{CallError, FrameContext, Lane, Response};
use quorate_protocol::{SESSION_AT_HOLDER, SESSION_AT_HOME};

impl NodeContext {
    /// Sends a request. `on_answer` gets `None` if it fails later.
    pub(crate) fn lease_request(
        &self,
        to: NodeTag,
        request: &LeaseRequest,
        on_answer: impl FnOnce(Option<Answer<'_>>) -> Result<(), FrameError> + Send + 'static,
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
        operations.push(&Operation::Lease(ByteSlice::new(&encoded)));
        let is_in_epoch = self.view.borrow().member(to).is_some();
        let clock = Arc::clone(&self.clock);
        let machine = Arc::clone(&self.env.clock);
        let sink = move |response: Result<Response<'_>, CallError>| {
            let Ok(mut response) = response else {
                return on_answer(None);
            };
            clock.note_of(is_in_epoch, response.clock, machine.wall());
            on_answer(Some(response.answers.read()?))
        };
        self.call(to, Lane::Foreground, now.monotonic + SESSION_AT_HOLDER)
            .send_to(&operations, sink)
    }

    /// Asks a home to say when recalls have closed. If it does not, they close by themselves.
    pub(super) fn ask_when_closed(
        &self,
        home: NodeTag,
        question: &Operation<'_>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let end = self.env.clock.monotonic() + SESSION_AT_HOME;
        let closed = self
            .call(home, Lane::Foreground, end)
            .ask(question, |answer| Some(answer == Answer::Released));
        async move {
            if timeout_at(end, closed).await != Ok(Some(true)) {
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
            let mut questions = Vec::new();
            for some in hashes.chunks(OPERATIONS_MAX as usize) {
                questions.push(self.ask_when_closed(
                    home,
                    &Operation::AwaitRecalls(ByteSlice::new(&pack_hashes(some))),
                ));
            }
            join_all(questions).await;
        })
    }
}
