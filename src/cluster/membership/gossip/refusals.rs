//! Gossip that is refused: the reasons, how they are counted and logged, and the reply to the sender.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::time::Instant;
use tracing::{debug, error, warn};

use quorate_core::model::{NodeId, lock};
use quorate_env::Clock;

/// Why a gossip message is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum GossipRefusal {
    #[error("{0}")]
    Invalid(&'static str),
    #[error(
        "it is not in the name of the node in the sender's certificate: the sender runs another version, or uses the \
         certificate of another node"
    )]
    OtherName,
    #[error(
        "its name has the same hash as that of {member}, which is a member: give the new node another name"
    )]
    SameHash { member: NodeId },
    #[error(
        "it cannot join, because gossip has room for {members_max} members only: remove lost members with \
         `quorate ring remove`, or use fewer and larger nodes"
    )]
    RingIsFull { members_max: usize },
    #[error("many members have restarted within seconds: gossip has no room for it yet")]
    NoRoomYet,
}

/// Counts refused gossip, and logs what an administrator must do.
#[derive(Debug)]
pub(crate) struct Refusals {
    count: AtomicU64,
    clock: Arc<dyn Clock>,
    /// When each text was logged.
    logged: Mutex<BTreeMap<String, Instant>>,
}

impl Refusals {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            count: AtomicU64::new(0),
            clock,
            logged: Mutex::default(),
        }
    }

    /// How many messages were refused.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Notes that a message was refused. Returns the reply, if the sender can do something about it.
    pub(super) fn on_refused(&self, from: &NodeId, refusal: &GossipRefusal) -> Option<Bytes> {
        self.count.fetch_add(1, Ordering::Relaxed);
        let reason = match refusal {
            GossipRefusal::Invalid(_) | GossipRefusal::NoRoomYet => {
                debug!(%from, %refusal, "refused a gossip message");
                return None;
            }
            GossipRefusal::OtherName => None,
            GossipRefusal::SameHash { .. } => Some(SAME_HASH),
            GossipRefusal::RingIsFull { .. } => Some(RING_IS_FULL),
        };
        if self.is_due(format!("{from}: {refusal}")) {
            warn!(node = %from, "refused the gossip of a node: {refusal}");
        }
        reason.map(|reason| [&REPLY[..], &[reason]].concat().into())
    }

    /// Notes that a node has published an entry that is not its own, or unreadable.
    pub(crate) fn on_foreign_entry(&self, addr: SocketAddr) {
        if self.is_due(format!("the entry of {addr}")) {
            warn!(%addr, "a node is kept out of the ring because it publishes an entry that is not its own");
        }
    }

    /// Logs the refusal if the message says that a member has refused this node. Returns whether the message says so.
    pub(super) fn read_reply(&self, from: &NodeId, body: &[u8]) -> bool {
        let Some(reason) = body.strip_prefix(&REPLY) else {
            return false;
        };
        let advice = match reason {
            [RING_IS_FULL] => {
                "the ring has as many members as gossip has room for: remove lost members with `quorate ring \
                 remove`, or use fewer and larger nodes"
            }
            [SAME_HASH] => "the hash of its name is that of a member: give this node another name",
            _ => "its reason is not known to this version",
        };
        if self.is_due(advice.to_owned()) {
            error!(member = %from, "this node is refused and cannot join: {advice}");
        }
        true
    }

    /// What was logged lately.
    #[cfg(test)]
    pub(crate) fn logged(&self) -> Vec<String> {
        lock(&self.logged).keys().cloned().collect()
    }

    /// Whether a text was not logged lately.
    fn is_due(&self, text: String) -> bool {
        let now = self.clock.monotonic();
        let mut logged = lock(&self.logged);
        logged.retain(|_, at| now < *at + LOG_PAUSE);
        let is_due = logged.len() < LOGGED_MAX && !logged.contains_key(&text);
        if is_due {
            logged.insert(text, now);
        }
        is_due
    }
}

/// The beginning of a reply: the header of a chitchat message, with a kind that chitchat does not use.
const REPLY: [u8; 4] = [83, 176, 0, 255];
const RING_IS_FULL: u8 = 1;
const SAME_HASH: u8 = 2;
/// A node that is refused tries again in each gossip round.
const LOG_PAUSE: Duration = Duration::from_secs(300);
/// Different texts in that time.
const LOGGED_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::SystemClock;

    #[test]
    fn each_text_is_logged_once_and_their_number_is_bounded() {
        let refusals = Refusals::new(Arc::new(SystemClock));
        assert!(refusals.is_due("a".to_owned()));
        assert!(!refusals.is_due("a".to_owned()));
        let due = (0..2 * LOGGED_MAX).filter(|number| refusals.is_due(number.to_string()));
        assert_eq!(due.count(), LOGGED_MAX - 1);
    }

    #[test]
    fn only_a_sender_that_can_do_something_about_it_gets_a_reply() {
        let refusals = Refusals::new(Arc::new(SystemClock));
        let from: NodeId = "n1".parse().unwrap();
        let reply = |refusal| refusals.on_refused(&from, &refusal);
        assert_eq!(reply(GossipRefusal::Invalid("malformed")), None);
        assert_eq!(reply(GossipRefusal::NoRoomYet), None);
        assert_eq!(reply(GossipRefusal::OtherName), None);
        let full = reply(GossipRefusal::RingIsFull { members_max: 1_000 });
        assert!(refusals.read_reply(&from, &full.unwrap()));
        let member = from.clone();
        let same = reply(GossipRefusal::SameHash { member });
        assert!(refusals.read_reply(&from, &same.unwrap()));
        assert!(!refusals.read_reply(&from, &[83, 176, 0, 0]));
        assert_eq!(refusals.count(), 5);
    }
}
