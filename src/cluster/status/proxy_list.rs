//! The proxies that a node knows of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;

use super::NodeStatus;
use crate::membership::briefing::{BRIEFING_MAX, ProxyRequest};
use crate::membership::{AttachedProxy, ProxySide};
use quorate_core::model::{NodeTag, lock};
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

    /// The same for the whole ring. A proxy asks a member, and knows only itself if none replies.
    pub fn all_proxies(&self) -> BoxFuture<'_, Vec<Arc<AttachedProxy>>> {
        Box::pin(async move {
            let Some(attachment) = self.membership.attachment() else {
                return self.attached_proxies();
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
