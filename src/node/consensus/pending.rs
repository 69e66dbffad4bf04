//! Carries the result of an update or a transaction from the task that decides it to the task that waits for it.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::RecvError;

use super::UpdateError;
use crate::trace::{self, Waits};
use quorate_command::Reply;

/// Where the result of an update goes.
#[derive(Debug)]
pub(crate) struct ReplyTo {
    sender: oneshot::Sender<(Result<Reply, UpdateError>, Waits)>,
    /// What the update has waited for so far. It becomes part of its caller's trace.
    pub(crate) waits: Waits,
}

/// The result of an update, once it has come. An error means that the node is stopping.
#[derive(Debug)]
pub(crate) struct PendingUpdate(oneshot::Receiver<(Result<Reply, UpdateError>, Waits)>);

/// The two ends for the result of one update.
pub(crate) fn reply_channel() -> (ReplyTo, PendingUpdate) {
    let (sender, receiver) = oneshot::channel();
    (
        ReplyTo {
            sender,
            waits: Waits::default(),
        },
        PendingUpdate(receiver),
    )
}

impl ReplyTo {
    pub(crate) fn send(self, result: Result<Reply, UpdateError>) {
        // The client may have disconnected.
        let _gone = self.sender.send((result, self.waits));
    }
}

impl Future for PendingUpdate {
    type Output = Result<Result<Reply, UpdateError>, RecvError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0)
            .poll(context)
            .map_ok(|(result, waits)| {
                trace::note_admitted_waits(waits);
                result
            })
    }
}
