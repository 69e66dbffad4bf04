//! The proxies that a node knows of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;

use super::NodeStatus;
use crate::membership::briefing::{BRIEFING_MAX, ProxyRequest};
use crate::membership::{AttachedProxy, ProxySide};
use quorate_core::model::{NodeId, NodeTag, lock};
use quorate_core::ring::MemberState;

/// The proxies that are attached to a member.
pub type ProxyList = Mutex<BTreeMap<NodeTag, Arc<AttachedProxy>>>;

impl NodeStatus {
    /// The proxies that are attached to this node and have not left.
    #[must_use]
    pub fn attached_proxies(&self) -> Vec<Arc<AttachedProxy>> {
        lock(&self.proxies)
            .values()
            .filter(|proxy| proxy.node.state != MemberState::Left)
            .cloned()
            .collect()
    }

    /// The attached proxies, and those that have lately gone without a goodbye, which are not reachable.
    #[must_use]
    pub fn listed_proxies(&self) -> Vec<Arc<AttachedProxy>> {
        let view = self.coordinator.view();
        let vanished = lock(&self.former_proxies).vanished(self.env.clock.monotonic());
        let vanished = vanished.into_iter().map(|(proxy, _)| proxy);
        let mut all = self.attached_proxies();
        // It may have come back as a member.
        all.extend(vanished.filter(|proxy| view.member(proxy.node.tag).is_none()));
        all
    }

    /// Whether this node knows a proxy of this name, attached or gone, and no member.
    #[must_use]
    pub fn is_proxy(&self, name: &str) -> bool {
        let Ok(tag) = name.parse::<NodeId>().map(|id| id.tag()) else {
            return false;
        };
        let is_known = lock(&self.proxies).contains_key(&tag)
            || lock(&self.former_proxies).contains(tag)
            || (self.membership.attachment().is_some() && tag == self.self_id.tag());
        is_known && self.coordinator.view().member(tag).is_none()
    }

    /// The listed proxies of the whole ring. A proxy asks a member, and knows only itself if none replies.
    pub fn all_proxies(&self) -> BoxFuture<'_, Vec<Arc<AttachedProxy>>> {
        Box::pin(async move {
            let Some(attachment) = self.membership.attachment() else {
                return self.listed_proxies();
            };
            let mut all: Vec<AttachedProxy> = Vec::new();
            if let Some(relay) = self.coordinator.broadcast().channels.first_relay() {
                all = ProxyRequest::List
                    .send(self.coordinator.node(), relay, BRIEFING_MAX)
                    .await
                    .unwrap_or_default();
            }
            all.retain(|proxy| proxy.node.id != self.self_id);
            all.push(attachment.introduction());
            all.into_iter()
                .filter(|proxy| proxy.node.state != MemberState::Left)
                .map(Arc::new)
                .collect()
        })
    }

    /// The conflict rules of proxies, where they are not those of the members.
    #[must_use]
    pub fn proxy_rules(&self) -> BTreeSet<Vec<u32>> {
        if let Some(outline) = self.membership.attachment().and_then(ProxySide::outline) {
            return outline.proxy_rules.clone();
        }
        let own = self.coordinator.merging().published_rules();
        let proxies = lock(&self.proxies);
        let rules = proxies
            .values()
            .map(|proxy| &proxy.load.0.details.conflict_rules);
        rules
            .filter(|rules| **rules != own)
            .flatten()
            .cloned()
            .collect()
    }
}
