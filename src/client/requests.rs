//! Runs requests within the limits of a client: in flight, in time, and in retries.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::{Instrument, debug, debug_span};

use super::Client;
use super::error::Error;
use super::near::NearCache;
use quorate_command::Change;
use quorate_core::model::{Database, Level, check_key};
use quorate_env::Env;
use quorate_net::ClientEndpoint;
use quorate_node::coordinator::{Action, Outcome, Request};
use quorate_node::fill::Flights;
use quorate_node::gateway::Gateway;
use quorate_protocol::ClientSettings;

/// What the clones of a client share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) gateway: Gateway,
    pub(super) env: Env,
    pub(super) near: Option<Arc<NearCache>>,
    pub(super) computations: Flights<Bytes>,
    /// Empty for the client of a node.
    pub(super) endpoint: OnceLock<Arc<ClientEndpoint>>,
    settings: watch::Receiver<ClientSettings>,
    in_flight: Semaphore,
    /// Each request adds one, and each retry costs [`RETRY_COST`].
    retry_budget: AtomicU32,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.env.tasks.stop();
    }
}

impl Client {
    /// A client that stops the tasks of `env` when its last clone is dropped.
    pub(super) fn new(
        gateway: Gateway,
        env: Env,
        settings: watch::Receiver<ClientSettings>,
        near: Option<Arc<NearCache>>,
        in_flight_max: usize,
    ) -> Self {
        let shared = Shared {
            gateway,
            env,
            near,
            computations: Flights::default(),
            endpoint: OnceLock::new(),
            settings,
            in_flight: Semaphore::new(in_flight_max.clamp(1, Semaphore::MAX_PERMITS)),
            retry_budget: AtomicU32::new(RETRY_BUDGET_MAX),
        };
        Self {
            shared: Arc::new(shared),
            database: Database::default(),
            level: None,
            deadline: None,
        }
    }

    /// The client of a node in this process.
    #[cfg(feature = "server")]
    pub(crate) fn of_node(
        gateway: Gateway,
        env: Env,
        settings: watch::Receiver<ClientSettings>,
    ) -> Self {
        Self::new(gateway, env, settings, None, IN_FLIGHT_MAX)
    }

    /// Checks a request, and finds its level.
    pub(super) fn request(&self, key: &[u8], action: Action) -> Result<Request, Error> {
        let ring_key = self.database.key(key);
        check_key(&ring_key).map_err(|error| Error::Refused(format!("ERR {error}")))?;
        self.check_length(action.bytes())?;
        let settings = self.shared.settings.borrow();
        let levels = settings.keyspace_levels.of(key).unwrap_or(settings.levels);
        let level = if is_read(&action) {
            levels.read
        } else {
            levels.write
        };
        Ok(Request {
            key: Bytes::from(ring_key.into_owned()),
            action,
            level: self.level.unwrap_or(level),
            is_sloppy: settings.allows_stand_ins(key),
        })
    }

    /// A node would close the connection if it received a longer frame.
    pub(super) fn check_length(&self, bytes: usize) -> Result<(), Error> {
        match self.shared.settings.borrow().value_bytes_max {
            bytes_max if bytes > bytes_max => Err(Error::Refused(format!(
                "TOOBIG the request has {bytes} bytes where at most {bytes_max} (max_value_bytes) fit; nothing was written"
            ))),
            _ => Ok(()),
        }
    }

    pub(crate) async fn act(&self, key: &[u8], action: Action) -> Result<Outcome, Error> {
        self.run(self.request(key, action)?).await
    }

    pub(super) async fn run(&self, request: Request) -> Result<Outcome, Error> {
        let outcome = self.run_all(vec![request]).await?.pop();
        outcome.unwrap_or_else(|| Err(Error::unexpected()))
    }

    /// Runs requests together. They are retried only if that cannot apply any of them twice.
    pub(super) async fn run_all(
        &self,
        requests: Vec<Request>,
    ) -> Result<Vec<Result<Outcome, Error>>, Error> {
        let shared = &*self.shared;
        let writes = requests.iter().filter(|request| !is_read(&request.action));
        let written: Vec<_> = writes.map(|request| request.key.clone()).collect();
        let may_retry = written.is_empty() || requests.len() == 1;
        let attempts = async {
            let mut attempt = 1;
            loop {
                let ran = shared.gateway.coordinator.run(requests.clone()).await;
                let results: Vec<_> = ran.outcomes.into_iter().map(checked).collect();
                let has_failed = results
                    .iter()
                    .any(|result| matches!(result, Err(Error::Unavailable(_))));
                if !(has_failed && may_retry && attempt < ATTEMPTS_MAX && shared.take_retry()) {
                    return results;
                }
                debug!(attempt, "too few nodes have replied: retrying");
                sleep((RETRY_PAUSE * attempt).mul_f64(shared.env.rng.fraction())).await;
                attempt += 1;
            }
        };
        let span = debug_span!("quorate", requests = requests.len(), writes = written.len());
        self.limited(&written, attempts).instrument(span).await
    }

    /// Runs work that writes these keys, if few enough requests are in flight, and until the deadline.
    pub(super) async fn limited<T>(
        &self,
        written: &[Bytes],
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let shared = &*self.shared;
        let _turn = shared.in_flight.try_acquire().or(Err(Error::Busy))?;
        if shared.retry_budget.load(Ordering::Relaxed) < RETRY_BUDGET_MAX {
            shared.retry_budget.fetch_add(1, Ordering::Relaxed);
        }
        let _forgotten = shared
            .near
            .as_deref()
            .map(|near| Forgotten { near, written });
        let done = match self.deadline {
            Some(deadline) => timeout(deadline, work).await.ok(),
            None => Some(work.await),
        };

        done.ok_or_else(|| match written {
            [] => Error::TimedOut,
            [..] => Error::Uncertain(
                "the deadline has passed; the write may still take effect".to_owned(),
            ),
        })
    }

    /// Reads a value from the near cache, or into it.
    pub(super) async fn get_near(
        &self,
        near: &NearCache,
        request: Request,
    ) -> Result<Outcome, Error> {
        let view = self.shared.gateway.coordinator.view();
        let mut ticket = match near.get(&request.key, &view, self.shared.env.clock.now()) {
            Ok(value) => return Ok(Outcome::Value(value)),
            Err(ticket) => ticket,
        };
        // For its expiry, in the same frames.
        let summary = Request {
            action: Action::Summary,
            ..request.clone()
        };
        let key = request.key.clone();
        let incomplete = || {
            self.shared
                .gateway
                .coordinator
                .stats()
                .incomplete_reads
                .load(Ordering::Relaxed)
        };
        let level = request.level;
        let incomplete_before = incomplete();
        let mut results = self.run_all(vec![request, summary]).await?.into_iter();
        ticket.may_be_stale = level == Level::One || incomplete() > incomplete_before;
        let outcome = results.next().ok_or_else(Error::unexpected)??;
        if let (Outcome::Value(value), Some(Ok(Outcome::Summary(summary)))) =
            (&outcome, results.next())
            && value.is_some() == summary.is_some()
        {
            near.fill(
                ticket,
                key,
                value.as_deref(),
                summary.and_then(|summary| summary.expires_at),
            );
        }
        Ok(outcome)
    }
}

impl Shared {
    fn take_retry(&self) -> bool {
        let spend = |budget: u32| budget.checked_sub(RETRY_COST);
        self.retry_budget
            .try_update(Ordering::Relaxed, Ordering::Relaxed, spend)
            .is_ok()
    }
}

fn checked(outcome: Outcome) -> Result<Outcome, Error> {
    match outcome {
        Outcome::Failed(error) => Err(Error::of(error)),
        outcome => Ok(outcome),
    }
}

const fn is_read(action: &Action) -> bool {
    match action {
        Action::Query(_) | Action::Get | Action::Dump | Action::Summary => true,
        Action::Update(Change::Update(update)) => update.is_read(),
        Action::Set(_)
        | Action::Delete
        | Action::Expire { .. }
        | Action::Update(_)
        | Action::Barrier(_)
        | Action::Merge(_) => false,
    }
}

/// The default. Each request takes a few kilobytes.
pub(super) const IN_FLIGHT_MAX: usize = 16_384;
const ATTEMPTS_MAX: u32 = 3;
/// Retries add at most a tenth to the load of a cluster that fails, after the first hundred.
const RETRY_COST: u32 = 10;
const RETRY_BUDGET_MAX: u32 = 100 * RETRY_COST;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Removes keys from the near cache when their write ends or is cancelled, so that a client reads its own writes.
struct Forgotten<'a> {
    near: &'a NearCache,
    written: &'a [Bytes],
}

impl Drop for Forgotten<'_> {
    fn drop(&mut self) {
        self.written.iter().for_each(|key| self.near.forget(key));
    }
}
