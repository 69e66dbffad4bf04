//! Drives one connection: sends batch after batch, and reconnects when it is lost.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, OnceCell};
use tokio::time::{Instant, sleep, timeout_at};

use super::args::Target;
use super::exchange::{Exchange, Recorder, Sending, Since};
use super::pace::Schedule;
use super::plan::{Job, Password};
use super::replay::Replay;
use super::socket::{Channel, Loss};
use super::workload::{Batch, Mix, Sweep};
use crate::client::Client;
use quorate_env::{Clock, SystemClock};

/// Where a connection's requests come from.
#[derive(Debug)]
pub(super) enum RequestSource {
    Mix(Mix),
    Sweep(Sweep),
    Trace(Replay),
}

impl RequestSource {
    /// Fills a batch, and leaves it empty at the end of the load. Returns how many requests of the load it
    /// contains.
    async fn fill(&mut self, batch: &mut Batch, job: &Job, requests_max: usize) -> usize {
        batch.clear();
        match self {
            Self::Mix(mix) => mix.fill(batch, &job.commands, requests_max),
            Self::Sweep(sweep) => sweep.fill(batch, &job.commands, requests_max),
            Self::Trace(replay) => return replay.fill(batch, &job.commands, requests_max).await,
        }
        batch.len()
    }

    fn on_misses(&mut self, places: &[usize]) {
        if let Self::Trace(replay) = self {
            replay.on_misses(places);
        }
    }
}

/// One connection, before it runs.
#[derive(Debug)]
pub(super) struct Connection {
    /// The connection's number, from 0.
    pub(super) number: u64,
    pub(super) target: Target,
    pub(super) source: RequestSource,
    /// How many measured requests the connection may send; `None`: any number.
    pub(super) budget: Option<u64>,
    /// Notified when the connection's next request is due.
    pub(super) alarm: Arc<Notify>,
    pub(super) socket: Option<Channel>,
    /// How long to wait before connecting; grows with each loss, and is reset by a success.
    pub(super) pause: Duration,
}

/// What all connections of a thread share.
#[derive(Debug)]
pub(super) struct ThreadContext {
    pub(super) job: Arc<Job>,
    pub(super) password: Option<Arc<Password>>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) client: OnceCell<Client>,
    pub(super) clock: SystemClock,
}

/// When measuring starts, and when the run ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Times {
    pub(super) measure_from: Instant,
    pub(super) until: Option<Instant>,
    pub(super) schedule: Option<Schedule>,
}

/// The state of a connection at its end.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ConnectionReport {
    /// Requests of the load that the connection sent, including the warm-up.
    pub(super) sent: u64,
    /// What is left of the connection's budget of requests.
    pub(super) budget_left: u64,
}

impl Connection {
    /// Connects before the run starts, so that connecting is not measured. A failure is counted, and the
    /// run tries again.
    pub(super) async fn open(&mut self, shared: &ThreadContext) {
        match Channel::open(&self.target, shared.password.as_deref(), &shared.client).await {
            Ok(socket) => self.socket = Some(socket),
            Err(loss) => {
                self.pause = PAUSE_MIN;
                count_loss(shared, &loss);
            }
        }
    }

    /// Sends batch after batch until the time, the budget or the load ends.
    pub(super) async fn run(
        mut self,
        shared: Arc<ThreadContext>,
        times: Times,
    ) -> ConnectionReport {
        let job = &shared.job;
        let mut exchange = Exchange::new(shared.clock, job.read_bytes, job.wait);
        let mut batch = Batch::default();
        let mut sent = 0;
        while let Some(requests_max) = self.allowed(&shared, &times, sent).await {
            let Some(mut socket) = self.connected(&shared, &times).await else {
                break;
            };
            let new = self.source.fill(&mut batch, job, requests_max).await as u64;
            if batch.len() == 0 {
                break;
            }
            let since = match times.schedule {
                None => Since::Sent(shared.clock.monotonic()),
                Some(schedule) => Since::Due {
                    schedule,
                    connection: self.number,
                    first: sent,
                },
            };
            let counts = since.of(0) >= times.measure_from;
            sent += new;
            if counts {
                self.budget = self.budget.map(|left| left.saturating_sub(new));
            }
            let sending = Sending {
                batch: &batch,
                since,
                counts,
                recorder: &shared.recorder,
            };
            match exchange.run(&mut socket, sending).await {
                Ok(()) => {
                    self.socket = Some(socket);
                    self.pause = Duration::ZERO;
                    self.source.on_misses(&exchange.misses);
                }
                Err(loss) => {
                    self.pause = longer(self.pause);
                    if counts {
                        count_loss(&shared, &loss);
                    }
                }
            }
        }
        ConnectionReport {
            sent,
            budget_left: self.budget.unwrap_or(0),
        }
    }

    /// How many requests the next batch may contain; `None` when the run of this connection is over.
    async fn allowed(&self, shared: &ThreadContext, times: &Times, sent: u64) -> Option<usize> {
        if let Some(think_time) = shared
            .job
            .think_time
            .filter(|_| sent > 0 && self.budget != Some(0))
        {
            let left = times
                .until
                .map(|until| until.saturating_duration_since(shared.clock.monotonic()));
            sleep(left.map_or(think_time, |left| left.min(think_time))).await;
        }
        let is_over = |now| times.until.is_some_and(|until| now >= until);
        let mut now = shared.clock.monotonic();
        let mut allowed = match self.budget {
            Some(0) => return None,
            // The size of a batch is limited below.
            Some(left) => usize::try_from(left).unwrap_or(usize::MAX),
            None => usize::MAX,
        };
        if let Some(schedule) = times.schedule {
            while !is_over(now) && schedule.due(self.number, now) <= sent {
                self.alarmed(times.until).await;
                now = shared.clock.monotonic();
            }
            let due = schedule.due(self.number, now) - sent;
            allowed = allowed.min(usize::try_from(due).unwrap_or(usize::MAX));
        }
        (!is_over(now)).then_some(allowed.min(shared.job.pipeline))
    }

    async fn alarmed(&self, until: Option<Instant>) {
        match until {
            None => self.alarm.notified().await,
            // In both cases the caller checks the clock.
            Some(until) => drop(timeout_at(until, self.alarm.notified()).await),
        }
    }

    /// The open socket, or a new one; `None` if connecting has failed for too long.
    async fn connected(&mut self, shared: &ThreadContext, times: &Times) -> Option<Channel> {
        if let Some(socket) = self.socket.take() {
            return Some(socket);
        }
        let give_up_at = times
            .until
            .unwrap_or_else(|| shared.clock.monotonic() + RECONNECT_MAX);
        loop {
            if shared.clock.monotonic() + self.pause >= give_up_at {
                return None;
            }
            sleep(self.pause).await;
            let opening = Channel::open(&self.target, shared.password.as_deref(), &shared.client);
            match timeout_at(give_up_at, opening).await {
                Ok(Ok(socket)) => return Some(socket),
                Ok(Err(loss)) if shared.clock.monotonic() >= times.measure_from => {
                    count_loss(shared, &loss);
                }
                Ok(Err(_)) => {}
                Err(_elapsed) => return None,
            }
            self.pause = longer(self.pause);
        }
    }
}

fn count_loss(shared: &ThreadContext, loss: &Loss) {
    let mut tally = shared.recorder.tally();
    tally
        .connection_errors
        .add(loss.kind(), || loss.to_string());
}

fn longer(pause: Duration) -> Duration {
    (pause * 2).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// How long a run without `--duration` tries to reconnect. A restart of a server takes less.
const RECONNECT_MAX: Duration = Duration::from_secs(30);

/// Short enough to notice soon that a server is back, long enough not to flood one that is down.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
