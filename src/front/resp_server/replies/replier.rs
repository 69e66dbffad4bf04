//! Where a command that runs outside the plan writes its reply.

use super::retry::Retry;
use crate::resp_server::buffers::output::Output;
use crate::resp_server::replies;
use quorate_command::Reply;
use quorate_core::resp::{Encoder, Protocol};

/// The output of a connection, and how its client wants replies.
pub(crate) struct Replier<'a> {
    pub(crate) output: &'a mut Output,
    pub(crate) protocol: Protocol,
    pub(crate) retry: Retry,
}

impl Replier<'_> {
    pub(crate) fn encoder(&mut self) -> Encoder<'_> {
        self.output.encoder(self.protocol)
    }

    /// Sends a simple reply; returns true, for success.
    pub(crate) fn simple(&mut self, text: &str) -> bool {
        self.encoder().simple(text);
        true
    }

    /// Sends an integer; returns true, for success.
    pub(crate) fn integer(&mut self, number: impl TryInto<i64>) -> bool {
        self.encoder()
            .integer(number.try_into().unwrap_or(i64::MAX));
        true
    }

    /// Sends an error; returns false, for failure.
    pub(crate) fn error(&mut self, text: &str) -> bool {
        self.encoder().error(text);
        false
    }

    /// Sends a reply that may be long. Returns whether it is not an error.
    pub(crate) async fn send(&mut self, reply: &Reply) -> bool {
        self.output.hold(reply.bytes());
        replies::send(reply, self.output, self.protocol).await;
        self.output.release();
        !matches!(reply, Reply::Error(_))
    }
}
