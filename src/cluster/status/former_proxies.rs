//! The proxies that were attached to a member. Pure.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::membership::AttachedProxy;
use quorate_core::model::NodeTag;
use quorate_core::ring::MemberState;

/// The last proxies that have gone. One that has gone without a goodbye is shown as down for a while.
#[derive(Debug)]
pub struct FormerProxies {
    /// The last one to go is last.
    all: VecDeque<Former>,
    shown_for: Duration,
}

#[derive(Debug)]
struct Former {
    tag: NodeTag,
    /// The last report of a proxy that went without a goodbye, and when it went. Kept while the proxy may be shown as down.
    vanished: Option<(Arc<AttachedProxy>, Instant)>,
}

impl FormerProxies {
    /// A proxy is shown for as long as a member would stay in the ring, but for ten minutes at most.
    #[must_use]
    pub fn new(auto_remove_after: Option<Duration>) -> Self {
        Self {
            all: VecDeque::new(),
            shown_for: auto_remove_after.unwrap_or(SHOWN_MAX).min(SHOWN_MAX),
        }
    }

    /// A proxy's connection has ended, or it has fallen silent.
    pub(crate) fn on_gone(&mut self, proxy: &AttachedProxy, now: Instant) {
        let tag = proxy.node.tag;
        self.on_attached(tag);
        if self.all.len() >= FORMER_MAX {
            self.all.pop_front();
        }
        let is_announced = proxy.load.0.is_stopping || proxy.node.state == MemberState::Left;
        let vanished = (!is_announced).then(|| {
            let mut proxy = proxy.clone();
            proxy.node.reachable = false;
            (Arc::new(proxy), now)
        });
        self.all.push_back(Former { tag, vanished });
    }

    pub(crate) fn on_attached(&mut self, tag: NodeTag) {
        self.all.retain(|former| former.tag != tag);
    }

    /// No longer shows a proxy as down. Returns whether it did.
    pub(super) fn dismiss(&mut self, tag: NodeTag) -> bool {
        let former = self.all.iter_mut().find(|former| former.tag == tag);
        former.is_some_and(|former| former.vanished.take().is_some())
    }

    pub(super) fn contains(&self, tag: NodeTag) -> bool {
        self.all.iter().any(|former| former.tag == tag)
    }

    /// The proxies that are shown as down, each with the time at which it went.
    pub(super) fn vanished(&self, now: Instant) -> Vec<(Arc<AttachedProxy>, Instant)> {
        let all = self
            .all
            .iter()
            .filter_map(|former| former.vanished.as_ref());
        all.filter(|(_, at)| now < *at + self.shown_for)
            .cloned()
            .collect()
    }
}

const SHOWN_MAX: Duration = Duration::from_mins(10);
/// The most former proxies that are remembered: as many as can be attached.
const FORMER_MAX: usize = 1_500;
