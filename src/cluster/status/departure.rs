//! The leave of a node that is stopped afterwards in any case, so that to wait is better than to be refused.

use std::fmt;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::RingAdmin;
use crate::change::error::RingRequestError;
use crate::change::outlook::waiting_joins;
use crate::change::requests::RingRequest;
use crate::membership::Wanted;
use quorate_core::ring::{MemberState, Phase, Role};

/// How far a node has left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Departure {
    /// The ring needs nothing more from the node.
    Left,
    /// The node is one of the last members, so no other could take its data.
    Stays,
    /// The other members are taking over the node's data.
    Leaving,
    /// The node cannot leave for the given reason, which may pass.
    Waits(String),
}

impl RingAdmin<'_> {
    /// Requests the leave of this node, unless that was done. Call it until the node has left or stays.
    pub fn depart<'f>(self) -> BoxFuture<'f, Departure>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let status = self.0;
            let view = status.coordinator.view().unlent();
            let nodes = status.membership.candidates();
            let own = view
                .member(status.self_id.tag())
                .filter(|_| view.epoch().is_some());
            let is_calm = view.phase() == Phase::Stable && view.is_whole();
            let Some(own) = own.filter(|own| own.role == Role::Member) else {
                status
                    .membership
                    .set_wanted(&status.self_id, Wanted::Leaves);
                return Departure::Left;
            };
            let quorum = status.coordinator.node().quorum;
            let roles = view
                .members()
                .iter()
                .map(|member| member.role)
                .chain(waiting_joins(&view, &nodes).map(|node| node.entry.role));
            let is_needed = roles.filter(|role| *role == Role::Member).count()
                <= view.members_min(quorum.r().max(quorum.w()));
            if view.phase() == Phase::Stable && is_needed {
                return Departure::Stays;
            }
            if status.is_stopping.load(Ordering::Relaxed) {
                // It was drained. The other nodes must send it requests again to get its data.
                status.drain(false).await;
                status.intend_stop();
            }
            if nodes
                .iter()
                .any(|node| node.entry.id == own.id && node.entry.state == MemberState::Left)
            {
                return Departure::Leaving;
            }
            match self.change_ring(RingRequest::Leave(None)).await {
                Ok(()) => Departure::Leaving,
                // Its successors are about to join.
                Err(RingRequestError::TooFewRemain { .. }) if is_calm && !is_needed => {
                    Departure::Leaving
                }
                Err(why) => Departure::Waits(why.to_string()),
            }
        })
    }
}

impl fmt::Display for Departure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Left => f.write_str("this node has left the ring"),
            Self::Stays => f.write_str("this node stays in the ring: too few would be left"),
            Self::Leaving => f.write_str("the other nodes are copying the data of this one"),
            Self::Waits(why) => write!(f, "this node cannot leave yet: {why}"),
        }
    }
}
