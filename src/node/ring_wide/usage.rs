//! Asks the homes of a key how much it is used.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::timeout_at;

use crate::calls::collector::Collector;
use crate::context::NodeContext;
use crate::service::CallerRing;
use crate::service::own::{NO_VALUE, OwnReply, OwnRequest};
use quorate_core::model::{KeyUsage, majority};
use quorate_core::wire::{Answer, Operation, call};
use quorate_protocol::times::late_after;

/// What the homes of a key know of its use. Unlike a read, this does not count as a use.
///
/// `None`: the key has no value, or too few homes have answered. A read tells these apart.
pub fn key_usage<'f>(node: &'f NodeContext, key: &'f [u8]) -> BoxFuture<'f, Option<KeyUsage>> {
    Box::pin(async move {
        node.send_uses();
        let view = Arc::clone(&node.view.borrow());
        let now = node.env.clock.now();
        let hashed = node.hashed(&view, key);
        let homes = view.homes(hashed.partition);
        let mut operations = node.frame(now.wall);
        let operation = Operation::Usage(call::Usage {
            key: ByteSlice::new(key),
        });
        operations.push(operation);
        let (collector, mut replies) = Collector::new(homes.len(), |response| {
            Ok(usage_in(&response.answers.read()?))
        });
        let deadline = now.monotonic + node.timeout;
        let mut found = Vec::new();
        for &home in homes {
            if home == node.self_tag
                && let Some(service) = &node.service
            {
                let request = OwnRequest {
                    operation: &operation,
                    value: &NO_VALUE,
                    ring: &CallerRing::of(Some(view.version()), &node.view),
                    now,
                };
                let served = service.serve_own(request, |answer, _| usage_in(&answer));
                if let OwnReply::Now(usage) = served {
                    found.extend(usage);
                }
            } else {
                collector.call(node, home, &operations, deadline);
            }
        }
        drop(collector);
        let need = majority(homes.len());
        let late = now.monotonic + late_after(node.contacts.slow_after(homes.iter().copied()));
        for replied in usize::from(homes.contains(&node.self_tag))..homes.len() {
            let until = if replied < need { deadline } else { late };
            match timeout_at(until, replies.recv()).await {
                Ok(Some((_, usage))) => found.extend(usage),
                Ok(None) | Err(_) => break,
            }
        }
        let usage = found.iter().copied().reduce(KeyUsage::combined)?;
        (found.len() >= need
            && usage.summary.is_live(now.wall)
            && usage.summary.kind.is_clear(false))
        .then_some(usage)
    })
}

fn usage_in(answer: &Answer<'_>) -> Option<KeyUsage> {
    answer.reply_to::<call::Usage<'_>>().ok()?.usage
}
