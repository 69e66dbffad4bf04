//! Tells the admission how long calls have waited at other nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use crate::admission::MeasuredCall;
use crate::context::NodeContext;
use quorate_net::{CallError, Response};

impl NodeContext {
    /// Tells the admission how a call has ended.
    pub(crate) fn on_call_end(
        &self,
        call: MeasuredCall,
        reply: &Result<Response<'_>, CallError>,
        now: Instant,
    ) {
        match reply {
            Ok(response) => self.admission.on_answer(call, response.frame.len(), now),
            Err(CallError::TimedOut) if call.bytes >= QUEUED_BYTES_MIN => {
                self.on_timeout(call, now);
            }
            Err(_) => {}
        }
    }

    /// A call has timed out. If its peer is still there, it has waited in a queue.
    fn on_timeout(&self, call: MeasuredCall, now: Instant) {
        if self.admission.is_probing.swap(true, Ordering::AcqRel) {
            return;
        }
        let admission = Arc::clone(&self.admission);
        let probe = self.probe(call.peer);
        self.env.tasks.spawn(async move {
            if probe.await {
                admission.on_answer(call, 0, now);
            }
            admission.is_probing.store(false, Ordering::Release);
        });
    }
}

/// Shorter calls do not fill a queue for as long as a timeout.
const QUEUED_BYTES_MIN: usize = 2 * 1024;
