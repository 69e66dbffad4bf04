//! Lists the nodes that clients can reach, from gossip and from the check-ins of proxies. It costs no messages.

use std::time::Duration;

use super::NodeStatus;
use crate::membership::{ListedServer, Load, ServerList};
use quorate_core::model::lock;
use quorate_core::wire::ClientAddresses;

impl NodeStatus {
    /// The nodes that clients can reach. In a healthy ring, all nodes have the same list.
    #[must_use]
    pub fn server_list(&self) -> ServerList {
        if let Some(attachment) = self.membership.attachment() {
            return attachment.server_list();
        }
        let mut list = ServerList {
            is_partial: *self.coordinator.node().neighbours.is_arriving.borrow(),
            ..ServerList::default()
        };
        let loads = self.membership.loads();
        for node in self.membership.candidates() {
            let id = &node.entry.id;
            let addresses = if *id == self.self_id {
                self.replica.survey.addresses()
            } else if node.is_alive || node.is_reachable {
                list.is_partial |= !loads.contains_key(id);
                loads.get(id).and_then(offered)
            } else {
                // A node that has announced its stop is known not to serve, whereas a silent one may.
                let stopped = loads.get(id).filter(|load| load.is_stopping);
                stopped.and_then(offered)
            };
            list.nodes.extend(addresses.map(|addresses| {
                let server = ListedServer {
                    addresses,
                    machine: Some(node.entry.quic.ip()),
                    is_proxy: false,
                };
                (id.tag(), server)
            }));
        }
        let now = self.env.clock.monotonic();
        for (tag, proxy) in lock(&self.proxies).iter() {
            let load = &proxy.load.0;
            let is_heard = proxy.checked_in.is_some_and(|at| now < at + SILENCE_MAX);
            if let Some(addresses) = offered(load).filter(|_| is_heard) {
                let server = ListedServer {
                    addresses,
                    machine: Some(proxy.node.quic.ip()),
                    is_proxy: true,
                };
                list.nodes.insert(*tag, server);
            }
        }
        list
    }
}

fn offered(load: &Load) -> Option<ClientAddresses> {
    let mut addresses = load.details.addresses.clone()?;
    addresses.serves &= !load.is_stopping;
    Some(addresses)
}

/// A check-in may be as late as the reply of a member may be in gossip.
const SILENCE_MAX: Duration = Duration::from_millis(2_800);
