//! Requests and recalls the filters that show which nodes need a message.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::{sleep, timeout};

use super::Broadcast;
use crate::state::pubsub::interest::{ChannelBits, ChannelFilter, FilterTicket, Interest};
use quorate_core::model::NodeTag;
use quorate_core::wire::call;
use quorate_net::{CallError, Lane, Response};

impl Broadcast<'_> {
    /// Resolves when no connected node would skip this one for a message that its clients have subscribed to.
    pub fn announce_subscriptions<'f>(self) -> BoxFuture<'f, ()>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let neighbours = &self.node.neighbours;
            // During an outage, the application must still be able to start.
            if neighbours.is_proxy() {
                let _is_cut_off = timeout(CONFIRM_MAX, self.channels.relays_informed()).await;
            } else {
                drop(
                    timeout(
                        CONFIRM_MAX,
                        neighbours
                            .is_arriving
                            .subscribe()
                            .wait_for(|is_arriving| !is_arriving),
                    )
                    .await,
                );
                self.recall_filters().await;
            }
        })
    }

    /// Recalls the filters that this node has issued to peers and that exclude a subscription.
    pub fn recall_filters<'f>(self) -> BoxFuture<'f, ()>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let outdated = self.channels.outdated_filters().into_iter();
            join_all(outdated.map(|ticket| self.recall(ticket))).await;
        })
    }

    /// Whether a peer may have subscribers of a channel. Requests its filter if that is not known.
    pub(super) fn may_listen(self, peer: NodeTag, bits: &ChannelBits) -> bool {
        let Some(connection) = self.node.transport.connection(peer) else {
            return true;
        };
        let interest = self.channels.peer_interests().check(peer, connection, bits);
        if let Interest::Unknown(ticket) = interest {
            self.request_filter(ticket);
        }
        interest != Interest::None
    }

    fn request_filter(self, ticket: FilterTicket) {
        let mut operations = self.operations();
        operations.push(call::Interest);
        let channels = Arc::clone(self.channels);
        let sink = move |response: Result<Response<'_>, CallError>| {
            let filter = match response {
                Ok(mut response) => response.reply_to::<call::Interest>()?.ok(),
                Err(_) => None,
            };
            let filter = filter.and_then(|filter| ChannelFilter::from_bytes(filter.bits));
            channels.peer_interests().on_reply(ticket, filter);
            Ok(())
        };
        let deadline = self.node.env.clock.monotonic() + self.node.timeout;
        let call = self.node.call(ticket.peer, Lane::Foreground, deadline);
        if call.send_to(&operations, sink).is_err() {
            self.channels.peer_interests().on_reply(ticket, None);
        }
    }

    async fn recall(self, ticket: FilterTicket) {
        let transport = &self.node.transport;
        let clock = &self.node.env.clock;
        let peer = ticket.peer;
        let deadline = clock.monotonic() + RECALL_MAX;
        // Without a connection, the filter is void.
        while transport.connection(peer).is_some() {
            let call = self.node.call(peer, Lane::Foreground, deadline);
            if call.notify(call::RecallInterest).await.is_some() {
                break;
            }
            if clock.monotonic() >= deadline {
                transport.disconnect(peer);
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        self.channels.on_filter_recalled(ticket);
    }
}

/// As long as a connection may be silent.
const RECALL_MAX: Duration = Duration::from_secs(2);
/// Longer than that, because relays may have to wait it out.
const CONFIRM_MAX: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(10);
