//! Holds back what a request has found or done until no node can serve an older copy of its key.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::model::{Metric, NodeTag, lock};
use crate::net::{Lane, Response};
use crate::node::context::NodeContext;
use crate::node::peers::call::call;
use crate::protocol::SESSION_AT_HOME;
use crate::wire::{Answer, FrameReader, LeaseMarks, OPERATIONS_MAX, Operation, pack_hashes};

/// What the marks of responses have said lately. No entry lasts longer than [`SESSION_AT_HOME`].
#[derive(Debug, Default)]
pub(crate) struct RecallWaits {
    /// By key hash.
    open: Mutex<HashMap<u64, Vec<Arc<OpenRecalls>>>>,
    has_open: AtomicBool,
    /// Homes that have restarted, and until when their earlier grants may be in use.
    restarted: Mutex<BTreeMap<NodeTag, Instant>>,
    has_restarted: AtomicBool,
    count: AtomicU64,
    micros: AtomicU64,
}

/// The recalls of one home in one response.
#[derive(Debug)]
struct OpenRecalls {
    home: NodeTag,
    closed: CancellationToken,
}

impl RecallWaits {
    pub(super) fn is_empty(&self) -> bool {
        !self.has_open.load(Ordering::SeqCst)
    }

    /// The other homes at which a recall of this key is known to be open.
    pub(super) fn homes_of(&self, key_hash: u64) -> impl Iterator<Item = NodeTag> {
        self.of(key_hash).into_iter().map(|open| open.home)
    }

    fn of(&self, key_hash: u64) -> Vec<Arc<OpenRecalls>> {
        lock(&self.open).get(&key_hash).cloned().unwrap_or_default()
    }

    fn add(&self, home: NodeTag, hashes: &[u64]) -> Arc<OpenRecalls> {
        let (recalls, mut open) = (
            Arc::new(OpenRecalls {
                home,
                closed: CancellationToken::new(),
            }),
            lock(&self.open),
        );
        for hash in hashes {
            let of_key = open.entry(*hash).or_default();
            // The later question to the same home covers the earlier one.
            of_key.retain(|earlier| earlier.home != home);
            of_key.push(Arc::clone(&recalls));
        }
        self.has_open.store(true, Ordering::SeqCst);
        recalls
    }

    fn close(&self, recalls: &Arc<OpenRecalls>, hashes: &[u64]) {
        let mut open = lock(&self.open);
        for hash in hashes {
            let of_key = open.entry(*hash).or_default();
            of_key.retain(|other| !Arc::ptr_eq(other, recalls));
            if of_key.is_empty() {
                open.remove(hash);
            }
        }
        self.has_open.store(!open.is_empty(), Ordering::SeqCst);
        recalls.closed.cancel();
    }

    pub(super) fn on_restarted(&self, home: NodeTag, until: Instant) {
        let mut restarted = lock(&self.restarted);
        restarted.insert(home, until);
        self.has_restarted.store(true, Ordering::SeqCst);
    }

    /// Whether [`Self::unknown_until`] may have anything to say.
    pub(crate) fn has_restarted(&self) -> bool {
        self.has_restarted.load(Ordering::SeqCst)
    }

    /// Until when nodes may use grants that a home has forgotten, if that is after `now`.
    pub(crate) fn unknown_until(&self, home: NodeTag, now: Instant) -> Option<Instant> {
        let mut restarted = self.has_restarted().then(|| lock(&self.restarted))?;
        restarted.retain(|_, until| now < *until);
        self.has_restarted
            .store(!restarted.is_empty(), Ordering::SeqCst);
        restarted.get(&home).copied()
    }

    fn count(&self, waited: Duration) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(
            u64::try_from(waited.as_micros()).unwrap_or(0),
            Ordering::Relaxed,
        );
    }

    pub(super) fn metrics(&self) -> [Metric; 2] {
        let seconds = Duration::from_micros(self.micros.load(Ordering::Relaxed)).as_secs_f64();
        [
            Metric::counter(
                "lease_waits",
                "Times that writes, or reads of their keys, waited for leases to end",
                &self.count,
            ),
            Metric::total("lease_wait_seconds", "The duration of these waits", seconds),
        ]
    }
}

impl NodeContext {
    /// Notes the marks of a response. Call it before its answers are used.
    pub(crate) fn note_lease_marks(&self, response: &Response<'_>) {
        let Some(marks) = response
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
        let now = self.env.clock.now();
        let (mut operations, end) = (self.frame(now.wall), now.monotonic + SESSION_AT_HOME);
        operations.push(&Operation::AwaitRecalls(serde_bytes::Bytes::new(
            &pack_hashes(&hashes),
        )));
        let called = call(
            &self.transport,
            home,
            Lane::Foreground,
            &operations,
            end,
            |response| Ok(matches!(response.answers.read()?, Answer::Released)),
        );
        self.env.tasks.spawn(async move {
            if timeout_at(end, async { called?.await }).await != Ok(Ok(true)) {
                sleep_until(end).await;
            }
            waits.close(&recalls, &hashes);
        });
    }

    /// Waits until leases that cannot be recalled have run out.
    pub(crate) async fn wait_out_leases(&self, end: Instant) {
        self.recalls
            .count(end.saturating_duration_since(self.env.clock.monotonic()));
        sleep_until(end).await;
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
