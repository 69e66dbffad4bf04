//! Finds out when a home of an earlier wire version can take updates.
//!
//! Such a home never refuses them. It connects while it starts, and with an empty disk it learns the ring a second later.
//! Until then it would try in vain to decide them. From then on it proposes for its own clients, and would compete with the
//! home that the other nodes use. Gossip shows that too late, so it is probed when it has connected.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_bytes::Bytes as ByteSlice;
use tokio::time::Instant;

use crate::env::Now;
use crate::model::{NodeTag, lock};
use crate::net::{CallError, FrameContext, Lane, Operations, Response, Transport};
use crate::node::replica::Replica;
use crate::ring::UNDECIDED;
use crate::wire::{Answer, Operation, Refusal};

/// What is known of the homes that are connected with an earlier version.
#[derive(Debug)]
pub(in crate::node) struct OlderHomes {
    replica: Arc<Replica>,
    transport: Arc<dyn Transport>,
    /// std Mutex: never held across an await. One entry per such peer.
    probes: Arc<Mutex<BTreeMap<NodeTag, Probe>>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Probe {
    /// When the last one was sent.
    sent: Option<Instant>,
    /// When the last one was sent that has found the home ready.
    confirmed: Option<Instant>,
}

impl OlderHomes {
    pub(in crate::node) fn new(replica: Arc<Replica>, transport: Arc<dyn Transport>) -> Self {
        Self {
            replica,
            transport,
            probes: Arc::default(),
        }
    }

    /// Whether a home has shown that it knows the ring, since it has `connected`. If not, it is probed, at most once in
    /// [`PROBE_PAUSE`].
    pub(super) fn is_ready(&self, home: NodeTag, connected: Instant, now: Now) -> bool {
        let mut probes = lock(&self.probes);
        let probe = probes.entry(home).or_default();
        if probe
            .confirmed
            .is_some_and(|at| at + DUPLICATES_WITHIN >= connected)
        {
            return true;
        }
        if probe
            .sent
            .is_none_or(|at| now.monotonic >= at + PROBE_PAUSE)
        {
            probe.sent = Some(now.monotonic);
            probes.retain(|peer, _| self.transport.older_connection(*peer).is_some());
            drop(probes);
            self.probe(home, now);
        }
        false
    }

    /// Sends a read in the name of a ring that is not decided. Only a node that has an epoch refuses it. A request for its
    /// epoch would wait for a background thread.
    fn probe(&self, home: NodeTag, now: Now) {
        let mut operations = Operations::new(FrameContext {
            ring: Some(UNDECIDED),
            ..self.replica.frame_context(now.wall)
        });
        operations.push(&Operation::Summary(ByteSlice::new(ANY_KEY)));
        let probes = Arc::clone(&self.probes);
        let on_response = move |response: Result<Response<'_>, CallError>| {
            if let Ok(mut response) = response
                && response.answers.read::<Answer<'_>>()? == Answer::Refused(Refusal::OtherRing)
                && let Some(probe) = lock(&probes).get_mut(&home)
            {
                probe.confirmed = probe.confirmed.max(Some(now.monotonic));
            }
            Ok(())
        };
        let (deadline, sink) = (now.monotonic + PROBE_MAX, Box::new(on_response));
        // After an error, a later update sends another one.
        let _sent = self
            .transport
            .call(home, Lane::Foreground, &operations, deadline, sink);
    }
}

const ANY_KEY: &[u8] = b"probe";
/// A node that starts and its peers dial each other, so a second connection often follows the first. It leads to the same
/// process. While it was probed, one node would send updates to the next home and the others would not.
const DUPLICATES_WITHIN: Duration = Duration::from_secs(1);
/// About a round trip on a busy machine. For this long, two homes may propose.
const PROBE_PAUSE: Duration = Duration::from_millis(10);
/// Longer than any round trip. It limits the probes that wait for a silent home to a hundred.
const PROBE_MAX: Duration = Duration::from_secs(1);
