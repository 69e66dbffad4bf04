//! Refuses the writes that a client has sent before it could know that an earlier one has failed: see [`FailedWrite`]. The plan
//! does that for its own commands.

use std::future::poll_fn;
use std::task::Poll;

use super::Executor;
use quorate_command::CommandKind;
use quorate_node::coordinator::{FailedWrite, RequestError};

impl Executor<'_> {
    /// A write outside the plan has failed.
    pub(super) fn on_failed_write(&mut self, error: RequestError) {
        self.plan.failed = self.plan.failed.or_else(|| FailedWrite::of(error));
        self.follow_failure();
    }

    /// After a failure, only the usual path refuses writes.
    pub(super) fn follow_failure(&mut self) {
        if self.plan.failed.is_some() {
            self.local = None;
        }
    }

    /// Replies with an error to a command outside the plan, if it may write and must not. Returns whether it did.
    pub(super) fn refuses_after_failure(&mut self, kind: CommandKind, may_write: bool) -> bool {
        let Some(failed) = self.plan.failed.filter(|_| may_write) else {
            return false;
        };
        let text = self.retry().error(RequestError::AfterFailure(failed));
        self.replier().error(&text);
        self.count(kind, false);
        true
    }

    /// Takes writes again if no input waits. Call it before the last replies are sent, so that what the client sends in answer
    /// to them is not refused. A connection that many threads share may always have input, so this lasts for one timeout at most.
    pub(crate) async fn end_failure(&mut self, has_begun_request: bool) {
        let now = self.shared.env.clock.monotonic();
        let since = *self.failed_since.get_or_insert(now);
        let stream = &mut self.output.stream;
        let _has_ended = poll_fn(|context| Poll::Ready(stream.poll_end(context))).await;
        let has_input = has_begun_request || stream.has_read_ahead();
        if !has_input || now >= since + self.shared.coordinator.node().timeout {
            self.plan.failed = None;
            self.failed_since = None;
        }
    }
}
