//! Holds back what a request has found or done until no node can serve an older copy of its key.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{sleep_until, timeout_at};

use crate::model::NodeTag;
use crate::net::{Lane, Response};
use crate::node::context::NodeContext;
use crate::protocol::SESSION_AT_HOME;
use crate::wire::{Answer, FrameReader, LeaseMarks, OPERATIONS_MAX, Operation, pack_hashes};

impl NodeContext {
    /// Notes the marks of a response. Call it before its answers are used.
    pub(crate) fn note_lease_marks(&self, response: &Response<'_>) {
        let Some(mut marks) = response
            .leases
            .and_then(|marks| FrameReader::new(marks).read::<LeaseMarks>().ok())
        else {
            return;
        };
        if let Some((home, ms)) = marks.restarted {
            let left = Duration::from_millis(ms).min(SESSION_AT_HOME);
            self.recalls
                .on_restarted(home, self.env.clock.monotonic() + left);
        }
        for ((home, hash), holder) in marks.of_caller {
            match self.leases().filter(|leases| leases.writer == holder) {
                Some(leases) => leases.on_recall(home, Some(&[hash])),
                None => marks.recalls.push((home, hash)),
            }
        }
        // Its own recalls are looked up when they matter.
        for of_home in marks
            .recalls
            .chunk_by(|a, b| a.0 == b.0)
            .filter(|of| of[0].0 != self.self_tag)
        {
            for some in of_home.chunks(OPERATIONS_MAX as usize) {
                self.watch_recalls(some[0].0, some.iter().map(|(_, hash)| *hash).collect());
            }
        }
    }

    /// Asks a home to say when these recalls have closed. If it does not, they close by themselves.
    fn watch_recalls(&self, home: NodeTag, hashes: Vec<u64>) {
        let (waits, recalls) = (Arc::clone(&self.recalls), self.recalls.add(home, &hashes));
        let end = self.env.clock.monotonic() + SESSION_AT_HOME;
        let closed = self.call(home, Lane::Foreground, end).ask(
            &Operation::AwaitRecalls(serde_bytes::Bytes::new(&pack_hashes(&hashes))),
            |answer| Some(answer == Answer::Released),
        );
        self.env.tasks.spawn(async move {
            if timeout_at(end, closed).await != Ok(Some(true)) {
                sleep_until(end).await;
            }
            waits.close(&recalls, &hashes);
        });
    }

    /// Resolves when the recalls of these keys that this node knows of now have closed. `None`: there are none.
    pub(crate) fn recalls_closed(
        &self,
        hashes: impl IntoIterator<Item = u64>,
    ) -> Option<BoxFuture<'static, ()>> {
        let clock = || self.clock.read(self.env.clock.wall()).millis();
        let leases = self
            .service
            .as_ref()
            .map(|service| &service.leases)
            .filter(|leases| !leases.is_calm(clock));
        if leases.is_none() && self.recalls.is_empty() {
            return None;
        }
        let (mut own, mut of_others, clock) = (Vec::new(), Vec::new(), clock());
        for hash in hashes {
            own.extend(
                leases
                    .filter(|leases| leases.is_open(hash, clock))
                    .map(|_| hash),
            );
            of_others.extend(self.recalls.of(hash));
        }
        if own.is_empty() && of_others.is_empty() {
            return None;
        }
        let (leases, waits, clock) = (
            leases.cloned(),
            Arc::clone(&self.recalls),
            Arc::clone(&self.env.clock),
        );
        let begun = clock.monotonic();
        Some(Box::pin(async move {
            if let Some(leases) = leases {
                leases.closed(own).await;
            }
            for recalls in of_others {
                let _elapsed =
                    timeout_at(begun + SESSION_AT_HOME, recalls.closed.cancelled()).await;
            }
            waits.count(clock.monotonic() - begun);
        }))
    }
}
