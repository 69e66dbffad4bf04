//! Sends the reports of reads to the homes that were not asked.

use std::sync::Arc;

use crate::context::NodeContext;
use quorate_core::wire::{call, pack_hashes};
use quorate_net::Lane;

/// Runs for as long as the tasks of the node do. The replies also show how fast these homes are.
pub(super) async fn report(node: Arc<NodeContext>) {
    loop {
        let unsent = node.uses.take().await;
        for (home, hashes) in unsent {
            let hashes = pack_hashes(&hashes);
            let hashes = serde_bytes::Bytes::new(&hashes);
            let deadline = node.env.clock.monotonic() + node.timeout;
            let call = node.call(home, Lane::Foreground, deadline).timed();
            call.notify(call::Touch { hashes });
        }
    }
}
