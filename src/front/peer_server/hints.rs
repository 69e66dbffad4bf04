//! Hints that this node stores as a stand-in.

use std::sync::Arc;

use bytes::Bytes;

use quorate_core::wire::{Answer, FrameError, Refusal, ResponseHeader};
use quorate_net::LateResponse;
use quorate_node::service::{CallerRing, hint_answer, new_hint};

use super::PeerServer;
use super::deferred::{self, DeferredReply};

impl PeerServer {
    /// Stores the hints of a frame that contains only hints. The response waits for the disk.
    pub(super) fn keep(
        &self,
        frame: &Bytes,
        ring: &CallerRing,
        mut header: ResponseHeader<'static>,
    ) -> Result<LateResponse, FrameError> {
        let mut hints = Vec::new();
        let mut is_refused = Vec::new();
        for operation in deferred::operations(frame)? {
            let operation = operation?;
            let hint = new_hint(&operation).ok_or(FrameError::Mixed)?;
            is_refused.push(self.service.refuses_hint(ring, &operation, &hint));
            if is_refused.last() == Some(&false) {
                hints.push(hint);
            }
        }
        let stored = self.service.keep_hints(&hints);
        // A stand-in never has all writes of a key.
        header.is_complete = false;
        let replica = Arc::clone(&self.service.replica);
        Ok(Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            let mut replies = stored.await.into_iter().peekable();
            for is_refused in is_refused {
                let stored = replies.next_if(|_| !is_refused).map(hint_answer);
                let refused = Answer::Refused(Refusal::OtherRing);
                reply.push(&stored.unwrap_or(refused));
            }
            reply.finish(&replica, false)
        }))
    }
}
