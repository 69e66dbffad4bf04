//! How a proxy connects to members: at once, because its caller does the pacing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::timeout;

use super::Endpoint;
use super::hub::Hub;
use super::refusals::RefusedConnection;
use crate::client::Rejection;
use crate::{DialError, Dialler, GossipNet};
use quorate_core::model::{NodeTag, lock};

#[async_trait]
impl Dialler for Endpoint {
    async fn dial(&self, address: &str, expected: Option<NodeTag>) -> Result<NodeTag, DialError> {
        let hub = &self.0;
        let address: SocketAddr = address.parse().map_err(std::io::Error::other)?;
        let mut changes = hub.peers.watch();
        let connected = || {
            let link = expected
                .and_then(|node| hub.peers.link(node))
                .or_else(|| hub.peers.link_at(address));
            link.filter(|link| link.is_open()).map(|link| link.id.tag())
        };
        let dialling = async {
            let turn = connected()
                .is_none()
                .then(|| DialTurn::take(hub, address))
                .flatten();
            if turn.is_some() {
                let (connection, generation) = hub.connect(address, ATTACH_MAX).await?;
                hub.env
                    .tasks
                    .spawn(Arc::clone(hub).admit(connection, generation, Some(None)));
            }
            loop {
                if let Some(node) = connected() {
                    return Some(node);
                }
                changes.changed().await.ok()?;
            }
        };
        timeout(ATTACH_MAX, dialling)
            .await
            .ok()
            .flatten()
            .ok_or(DialError::Silent)
    }

    fn refusal(&self) -> Option<Rejection> {
        let now = self.0.env.clock.wall();
        let is_recent = |refused: &RefusedConnection| now < refused.at.saturating_add(REFUSED_FOR);
        let all = self.refusals().into_iter();
        let last = all.filter(|refused| refused.is_by_peer).rfind(is_recent)?;
        Some(Rejection {
            reason: last.reason,
            is_name_in_use: last.is_name_in_use,
        })
    }

    fn set_background_port(&self, node: NodeTag, port: u16) {
        self.on_background_port(node, port);
    }
}

/// The right to dial an address. Of two connections made at once, each side could keep a different one.
struct DialTurn<'a>(&'a Hub, SocketAddr);

impl<'a> DialTurn<'a> {
    fn take(hub: &'a Hub, address: SocketAddr) -> Option<Self> {
        lock(&hub.attaching)
            .insert(address)
            .then(|| Self(hub, address))
    }
}

impl Drop for DialTurn<'_> {
    fn drop(&mut self) {
        lock(&self.0.attaching).remove(&self.1);
    }
}

/// Longer than a member needs to find out that two nodes have one name.
const REFUSED_FOR: Duration = Duration::from_secs(20);
/// A member that hundreds of proxies dial at once is slow. A handshake that is given up has cost it as much as one that ends.
const ATTACH_MAX: Duration = Duration::from_secs(3);
