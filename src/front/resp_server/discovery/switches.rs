//! Tells each subscriber of the Sentinel when its own primary changes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;

use super::Offer;
use super::choice::{host_of, is_on, rank};
use super::other_nodes::OfferedNode;
use crate::resp_server::Shared;
use crate::resp_server::state::listening::Subscriber;
use crate::resp_server::state::topology::Reached;
use quorate_core::model::lock;

/// The host and the port of a node.
type Address = (String, u16);

/// A connection to the Sentinel.
#[derive(Debug)]
pub(super) struct Follower {
    origin: Origin,
    /// The primary that the client has last been given, or would have been when it connected.
    named: Option<Address>,
    /// The client's primary now.
    primary: Option<Address>,
}

/// What a client's primary is chosen by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// The address from which the client has connected.
    Host(IpAddr),
    /// The client can use only this node: it has asked for a name in its TLS handshake, and nodes announce none.
    Here,
}

impl Offer {
    /// The nodes with a Sentinel that a client may use, its primary first. Empty: this node can name none but itself.
    pub(super) fn ranked(&self, origin: Origin) -> Vec<&OfferedNode> {
        let Some(own) = &self.own else {
            return Vec::new();
        };
        let has_sentinel = |offered: &&OfferedNode| offered.1.addresses.sentinel.is_some();
        let mut nodes = Vec::from_iter(self.others.iter().filter(has_sentinel));
        let is_fit = !self.is_leaving && (!self.is_starting || nodes.is_empty());
        match origin {
            Origin::Host(peer) => {
                nodes.extend(is_fit.then_some(own));
                rank(&mut nodes, host_of(peer, &own.1));
            }
            Origin::Here if !self.is_leaving => nodes.insert(0, own),
            Origin::Here => {}
        }
        nodes
    }

    /// Whether a node that this one has not heard of yet may be the primary of a client.
    pub(super) fn is_unsure(&self, origin: Origin) -> bool {
        let (Some((_, own)), Origin::Host(peer)) = (&self.own, origin) else {
            return false;
        };
        !self.is_informed && (self.is_starting || !is_on(own, host_of(peer, own)))
    }

    fn primary(&self, origin: Origin) -> Option<Address> {
        let (_, server) = self.ranked(origin).into_iter().next()?;
        (!self.is_unsure(origin)).then(|| server.addresses.resp.clone())
    }
}

impl Shared {
    /// A client, with the channels that it may subscribe to.
    pub(crate) fn subscriber(&self, client: u64, is_of_sentinel: bool) -> Subscriber<'_> {
        if !is_of_sentinel {
            return Subscriber::new(client, self.coordinator.broadcast());
        }
        Subscriber {
            client,
            channels: &self.discovery.channels,
            broadcast: None,
        }
    }

    /// A client has connected to the Sentinel.
    pub(crate) fn on_sentinel_client(&self, client: u64, peer: Option<IpAddr>, reached: &Reached) {
        let is_pinned = reached.name.is_some() && self.config().topology.announced.is_none();
        let origin = peer
            .filter(|_| !is_pinned)
            .map_or(Origin::Here, Origin::Host);
        let mut followers = lock(&self.discovery.followers);
        let primary = self.discovery.offer().primary(origin);
        let follower = Follower {
            origin,
            named: primary.clone(),
            primary,
        };
        followers.insert(client, follower);
    }

    /// A client of the Sentinel asks for its primary, so it need not hear of earlier changes.
    pub(super) fn on_asked(&self, client: u64) -> Origin {
        let mut followers = lock(&self.discovery.followers);
        let Some(follower) = followers.get_mut(&client) else {
            return Origin::Here;
        };
        follower.named.clone_from(&follower.primary);
        follower.origin
    }

    /// Publishes `+switch-master` to each client whose primary has changed. One that has not subscribed yet gets it when it has.
    pub(super) fn announce_switches(&self, is_new_offer: bool) {
        let mut followers = lock(&self.discovery.followers);
        let offer = self.discovery.offer();
        let mut primaries = BTreeMap::new();
        let mut names = None;
        for (client, follower) in followers.iter_mut() {
            if is_new_offer {
                let primary = primaries
                    .entry(follower.origin)
                    .or_insert_with(|| offer.primary(follower.origin));
                follower.primary.clone_from(primary);
            }
            let Some(new) = follower.primary.clone() else {
                continue;
            };
            if follower.named.as_ref() == Some(&new) {
                continue;
            }
            let old = follower.named.as_ref().unwrap_or(&new);
            let names = names.get_or_insert_with(|| self.primaries());
            if names
                .iter()
                .all(|name| self.publish_switch(*client, name, old, &new))
            {
                follower.named = Some(new);
            }
        }
    }

    /// Lets the clients of this node hear that it is back, also those that have subscribed again too late for that.
    pub(super) fn announce_return(&self) {
        let own = self.public_addresses().map(|own| own.resp);
        for follower in lock(&self.discovery.followers).values_mut() {
            follower
                .named
                .take_if(|named| Some(&*named) == own.as_ref());
        }
    }

    /// Returns whether the client has subscribed.
    fn publish_switch(&self, client: u64, name: &str, old: &Address, new: &Address) -> bool {
        let (old_host, old_port) = old;
        let (host, port) = new;
        let switch = format!("{name} {old_host} {old_port} {host} {port}");
        // As in Redis, the old primary is then reported as a replica. node-redis reacts only to that.
        let replica =
            format!("slave {old_host}:{old_port} {old_host} {old_port} @ {name} {host} {port}");
        let now = self.env.clock.monotonic();
        let channels = &self.discovery.channels;
        channels.publish_to(client, &SWITCH, &switch.into(), now)
            | channels.publish_to(client, &REPLICA, &replica.into(), now)
    }
}

static REPLICA: Bytes = Bytes::from_static(b"+slave");
static SWITCH: Bytes = Bytes::from_static(b"+switch-master");
