//! Sends the reports of reads to the homes that were not asked.

use std::sync::Arc;

use crate::net::{Lane, Response};
use crate::node::context::NodeContext;
use crate::node::peers::call::call;
use crate::wire::{Operation, pack_hashes};

/// Runs for as long as the tasks of the node do. The replies also show how fast these homes are.
pub(super) async fn report(node: Arc<NodeContext>) {
    loop {
        let unsent = node.uses.take().await;
        for (home, hashes) in unsent {
            let (sent, this) = (node.env.clock.now(), Arc::clone(&node));
            let (mut operations, hashes) = (node.frame(sent.wall), pack_hashes(&hashes));
            operations.push(&Operation::Touch(serde_bytes::Bytes::new(&hashes)));
            node.hedging.on_sent(home, sent.monotonic);
            let on_answer = move |_: &mut Response<'_>| {
                let now = this.env.clock.monotonic();
                this.hedging.on_answer(home, now - sent.monotonic, now);
                Ok(())
            };
            let deadline = sent.monotonic + node.timeout;
            drop(call(
                &node.transport,
                home,
                Lane::Foreground,
                &operations,
                deadline,
                on_answer,
            ));
        }
    }
}
