//! The subscriptions of proxies, on the proxy and on its relays. `docs/design/proxies.md` describes how messages travel.

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::interest::ChannelFilter;
use super::{Channels, MessageStream};
use quorate_core::model::{ChannelKind, NodeTag, Published, lock};
use quorate_core::wire::MessageId;

impl Channels {
    /// The number of the next message that this node publishes.
    pub(crate) fn next_number(&self) -> u64 {
        self.numbers.next()
    }

    /// A stream for the messages of a new connection.
    #[must_use]
    pub fn open_stream(&self) -> MessageStream {
        self.numbers.open()
    }

    /// On a relay: sets the encoded filter of a proxy. Without a valid one, nothing is passed on.
    pub fn set_relayed(&self, proxy: NodeTag, filter: &[u8]) {
        self.listeners_mut()
            .interest
            .set_relayed(proxy, ChannelFilter::from_bytes(filter));
    }

    /// On a member: a proxy has lost its connection, and with it the filter that it held.
    pub fn forget_peer(&self, proxy: NodeTag) {
        self.listeners_mut().interest.forget(proxy);
    }

    /// On a relay: the proxies that may have subscribers of a channel.
    #[must_use]
    pub fn relayed_to(&self, kind: ChannelKind, channel: &[u8]) -> Vec<NodeTag> {
        self.listeners().interest.relayed_to(kind, channel)
    }

    /// On a relay: whether all publishers send it what a proxy has subscribed to.
    #[must_use]
    pub fn is_announced(&self, proxy: NodeTag) -> bool {
        self.listeners().interest.is_announced(proxy)
    }

    /// On a proxy: delivers a message, unless the other relay has been faster, with it or with a later one. Returns how many clients got it.
    pub fn publish_relayed(
        &self,
        relay: NodeTag,
        id: Option<MessageId>,
        message: &Published,
        is_probe: bool,
        now: Instant,
    ) -> usize {
        // Locked until it is delivered, so that the next one cannot overtake it through the other relay.
        let mut arrivals = lock(&self.arrivals);
        if id.map_or_else(
            || self.first_relay() == Some(relay),
            |id| arrivals.is_first(id),
        ) {
            self.reach(message, is_probe, now)
        } else {
            0
        }
    }

    /// Like [`Self::reach`], but a message that may be published twice is delivered only once.
    pub fn reach_once(
        &self,
        id: Option<MessageId>,
        message: &Published,
        is_probe: bool,
        now: Instant,
    ) -> usize {
        let Some(id) = id.filter(|id| super::streams::is_repeatable(*id)) else {
            return self.reach(message, is_probe, now);
        };
        let mut arrivals = lock(&self.arrivals);
        if arrivals.is_first(id) {
            self.reach(message, is_probe, now)
        } else {
            0
        }
    }

    /// On a proxy: chooses the relays among these members, the best first, and forgets those that are gone.
    pub fn choose_relays(&self, ranked: Vec<NodeTag>, gone: &[NodeTag]) {
        self.relays.send_if_modified(|relays| {
            gone.iter().for_each(|member| relays.forget(*member));
            relays.choose(ranked)
        });
    }

    /// On a proxy: the member that it asks about other proxies.
    #[must_use]
    pub fn first_relay(&self) -> Option<NodeTag> {
        self.relays.borrow().first()
    }

    /// On a proxy: the filter to send to a member; empty if that is to pass nothing on.
    pub fn offer_filter(&self, member: NodeTag, now: Instant) -> Vec<u8> {
        let mut offered = Vec::new();
        self.relays.send_if_modified(|relays| {
            // Read under the lock: a subscription that it lacks must not be confirmed by the previous offer.
            let own = self.own_filter();
            if relays.offer(member, &own, now) && own != ChannelFilter::default() {
                offered.extend(own.as_bytes());
            }
            false
        });
        offered
    }

    /// On a proxy: a member has announced the filter that it was offered. Empty: it has not.
    pub fn on_offer_ended(&self, member: NodeTag, announced: &[u8]) {
        self.relays.send_modify(|relays| {
            relays.on_reply(
                member,
                ChannelFilter::from_bytes(announced).unwrap_or_default(),
            );
        });
    }

    /// On a proxy: resolves when a member needs an offer.
    pub fn offer_due(&self, member: NodeTag) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            drop(
                self.relays
                    .subscribe()
                    .wait_for(|relays| relays.lacks(member, &self.own_filter()))
                    .await,
            );
        })
    }

    /// On a proxy: resolves when its relays have announced the present subscriptions.
    pub(crate) async fn relays_informed(&self) {
        let mut wanted = self.own_filter();
        self.relays.send_if_modified(|relays| !relays.have(&wanted));
        drop(
            self.relays
                .subscribe()
                .wait_for(|relays| {
                    wanted.intersect(&self.own_filter());
                    relays.have(&wanted)
                })
                .await,
        );
    }

    fn own_filter(&self) -> ChannelFilter {
        self.listeners().interest.filter().clone()
    }
}
