//! Runs `QUORATE FETCH`, `FILL`, `ABANDON` and `INVALIDATE` for a connection.

use std::future::poll_fn;

use super::Executor;
use crate::resp_server::replies::count_read;
use quorate_command::{CommandKind, FillCommand, Reply};
use quorate_node::coordinator::RequestError;
use quorate_node::fill::{Fetching, FillProgress};
use quorate_protocol::Route;

impl Executor<'_> {
    /// Answers a `FETCH` if it is a hit that needs no other node. Returns whether it did.
    pub(super) fn fetch_here(&mut self, key: &[u8]) -> bool {
        if !self.plan.is_empty() {
            return false;
        }
        let mut reply = self.output.encoder(self.session.protocol());
        let show = |value: &[u8]| {
            reply.array(3);
            reply.bulk(b"hit");
            reply.bulk(value);
            reply.null();
        };
        let fills = &self.shared.gateway.fills;
        let key = self.session.database().key(key);
        let is_hit = fills
            .fetch_local(
                &key,
                self.local.as_ref(),
                self.now,
                &mut self.checked_tags,
                show,
            )
            .is_some();
        if is_hit {
            count_read(&self.shared.stats, true);
            self.count(CommandKind::Quorate, true);
            self.metering.on_direct(if self.local.is_some() {
                Route::SingleNode
            } else {
                Route::Lease
            });
        }
        is_hit
    }

    /// Runs a command and replies to it. Returns whether it succeeded.
    pub(super) async fn run_fill(&mut self, command: FillCommand<'_>) -> bool {
        self.checked_tags.clear();
        let shared = self.shared;
        let result = match shared
            .gateway
            .fills
            .begin(self.session.database(), command)
            .await
        {
            Ok(FillProgress::Done(reply)) => Ok(reply),
            Ok(FillProgress::Waiting(fetching)) => self.wait_for_value(&fetching).await,
            Err(error) => Err(error),
        };
        if let Ok(Reply::Array(fetched)) = &result {
            count_read(&shared.stats, matches!(fetched[..], [_, Reply::Bulk(_), _]));
        }
        self.output.is_shed |= result == Err(RequestError::Overloaded);
        let reply = result.unwrap_or_else(|error| Reply::Error(self.retry().error(error)));
        self.replier().send(&reply).await
    }

    /// Waits for the value that another client computes. The wait ends early when the node stops, and when the client
    /// has left, which would waste a fill token.
    async fn wait_for_value(&mut self, fetching: &Fetching<'_>) -> Result<Reply, RequestError> {
        // Earlier replies may contain tokens that other clients wait for.
        self.output.send().await;
        let mut killed = self.session.client().killed();
        let mut closes_soon = self.shared.closes_soon.subscribe();
        let stream = &mut self.output.stream;
        let interrupt = async {
            tokio::select! {
                biased;
                _ = killed.wait_for(|is_killed| *is_killed) => {}
                _ = closes_soon.wait_for(Option::is_some) => {}
                () = poll_fn(|context| stream.poll_end(context)) => {}
            }
        };
        let begun = self.shared.env.clock.monotonic();
        let result = fetching.wait(Box::pin(interrupt)).await;
        self.metering
            .on_blocked(self.shared.env.clock.monotonic() - begun);
        result
    }
}
