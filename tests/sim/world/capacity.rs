//! Finite links and processors. Without a limit, a node sends and works in no time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::model::{NodeTag, lock};
use quorate::net::Lane;
use tokio::time::{Instant, sleep_until};

use crate::cluster::now;

/// What one node can do in a second.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capacity {
    /// Bytes that it sends.
    pub(crate) link: u32,
    /// Bytes that it processes. A frame counts [`FRAME_BYTES`] more.
    pub(crate) processor: u32,
}

/// One direction of a lane: the sender, the receiver, the lane, and whether it carries the responses.
type Stream = (NodeTag, NodeTag, u8, bool);

/// The capacities of all nodes. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Capacities(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    nodes: BTreeMap<NodeTag, Capacity>,
    /// Until when the link of each node is taken, and its processor.
    busy: [BTreeMap<NodeTag, Instant>; 2],
    streams: BTreeMap<Stream, Arc<tokio::sync::Mutex<()>>>,
}

impl Capacities {
    pub(crate) fn set(&self, node: NodeTag, capacity: Capacity) {
        lock(&self.0).nodes.insert(node, capacity);
    }

    pub(crate) fn lift(&self, node: NodeTag) {
        lock(&self.0).nodes.remove(&node);
    }

    /// Waits while a frame is sent and processed. The frames of a stream follow each other, and streams take turns.
    pub(super) async fn pass(
        &self,
        ends: [NodeTag; 2],
        lane: Lane,
        is_response: bool,
        bytes: usize,
    ) {
        let [from, to] = ends;
        let stream = {
            let mut state = lock(&self.0);
            if !ends.iter().any(|end| state.nodes.contains_key(end)) {
                return;
            }
            let stream = state.streams.entry((from, to, lane as u8, is_response));
            Arc::clone(stream.or_default())
        };
        let turn = stream.lock().await;
        let mut left = bytes + FRAME_BYTES;
        let mut done = now();
        while left > 0 {
            let part = left.min(TURN_BYTES);
            left -= part;
            done = lock(&self.0).take(ends, part);
            // Timers are too coarse to wait for each small frame.
            if done > now() + TIMER_STEP {
                sleep_until(done - TIMER_STEP).await;
            }
        }
        drop(turn);
        sleep_until(done).await;
    }
}

impl State {
    /// When so many bytes have left the sender and were processed by the receiver.
    fn take(&mut self, ends: [NodeTag; 2], bytes: usize) -> Instant {
        let mut done = now();
        for (place, node) in ends.into_iter().enumerate() {
            let Some(capacity) = self.nodes.get(&node) else {
                continue;
            };
            let rate = [capacity.link, capacity.processor][place];
            let busy = self.busy[place].entry(node).or_insert_with(now);
            *busy = now().max(*busy) + Duration::from_secs(bytes as u64) / rate;
            done = done.max(*busy);
        }
        done
    }
}

const FRAME_BYTES: usize = 500;
/// About what a peer sends at a time.
const TURN_BYTES: usize = 32 * 1024;
const TIMER_STEP: Duration = Duration::from_millis(2);
