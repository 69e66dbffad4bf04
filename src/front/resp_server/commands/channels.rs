//! `PUBLISH` and `PUBSUB`, for the clients of all nodes.

use bytes::Bytes;

use crate::command::{ChannelQuery, Reply};
use crate::front::resp_server::Shared;
use crate::front::resp_server::executor::Executor;
use crate::front::resp_server::executor::replies::number;
use crate::model::ChannelKind;

impl Executor<'_> {
    /// Answers a query about channels. Returns whether it succeeded.
    pub(crate) async fn channels(&mut self, query: ChannelQuery<'_>) -> bool {
        let answer = self.shared.coordinator.channels(query);
        let mut reply = Reply::error("ERR the connection was closed");
        self.output
            .unless_over(async { reply = answer.await })
            .await;
        self.send_reply(&reply).await
    }
}

/// Delivers a message to the subscribers of all nodes.
pub(super) async fn publish(
    kind: ChannelKind,
    channel: &[u8],
    message: Bytes,
    shared: &Shared,
) -> Reply {
    let channel = Bytes::copy_from_slice(channel);
    let now = shared.env.clock.monotonic();
    let own = shared.channels.publish(kind, &channel, &message, now);
    let others = shared
        .coordinator
        .broadcast()
        .publish(kind, &channel, &message);
    number(own as u64 + others.await)
}
