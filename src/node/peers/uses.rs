//! Tells homes of the reads that they were not asked for. Any home may evict for all, so each must know what is in use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::call::call;
use crate::model::{NodeTag, lock};
use crate::net::Lane;
use crate::node::context::NodeContext;
use crate::wire::{OPERATIONS_MAX, Operation, pack_hashes};

/// The key hashes that wait to be sent, by home.
#[derive(Debug, Default)]
pub(crate) struct UseReports {
    unsent: Mutex<BTreeMap<NodeTag, Vec<u64>>>,
    first: Notify,
    many: Notify,
}

impl UseReports {
    /// Each of these homes has missed a read of the key with this hash.
    pub(crate) fn note(&self, missed: impl Iterator<Item = (NodeTag, u64)>) {
        let mut unsent = None;
        for (home, hash) in missed {
            let unsent = unsent.get_or_insert_with(|| lock(&self.unsent));
            if unsent.is_empty() {
                self.first.notify_one();
            }
            let hashes = unsent.entry(home).or_default();
            if hashes.len() < OPERATIONS_MAX as usize {
                hashes.push(hash);
            }
            if hashes.len() == MANY {
                self.many.notify_one();
            }
        }
    }

    /// Sends them, for as long as the tasks of the node run. The replies also show how fast these homes are.
    pub(crate) async fn send(node: Arc<NodeContext>) {
        loop {
            node.uses.first.notified().await;
            let _elapsed = timeout(WAIT_MAX, node.uses.many.notified()).await;
            let unsent = std::mem::take(&mut *lock(&node.uses.unsent));
            for (home, hashes) in unsent.into_iter().filter(|_| node.versions.has_leases()) {
                let (sent, this) = (node.env.clock.now(), Arc::clone(&node));
                let mut operations = node.frame(sent.wall);
                operations.push(&Operation::Touch(serde_bytes::Bytes::new(&pack_hashes(
                    &hashes,
                ))));
                node.hedging.on_sent(home, sent.monotonic);
                drop(call(
                    &node.transport,
                    home,
                    Lane::Foreground,
                    &operations,
                    sent.monotonic + node.timeout,
                    move |_| {
                        this.hedging
                            .on_answer(home, this.env.clock.monotonic() - sent.monotonic);
                        Ok(())
                    },
                ));
            }
        }
    }
}

/// A home counts so many in about a tenth of a millisecond.
const MANY: usize = 512;
const WAIT_MAX: Duration = Duration::from_millis(100);
