//! Sends the reports of reads to the homes that were not asked.

use std::sync::Arc;

use crate::context::NodeContext;
use quorate_core::wire::{call, pack_hashes};
use quorate_net::Lane;

impl NodeContext {
    /// Sends the reports of reads that wait. The replies also show how fast these homes are.
    pub(crate) fn send_uses(&self) {
        let unsent = self.uses.take();
        for (home, hashes) in unsent {
            let hashes = pack_hashes(&hashes);
            let hashes = serde_bytes::Bytes::new(&hashes);
            let deadline = self.env.clock.monotonic() + self.timeout;
            let call = self.call(home, Lane::Foreground, deadline).timed();
            call.notify(call::Touch { hashes });
        }
    }

    /// Sends the reports for as long as the tasks of the node run.
    pub(crate) async fn report_uses(self: Arc<Self>) {
        loop {
            self.uses.until_due().await;
            self.send_uses();
        }
    }
}
