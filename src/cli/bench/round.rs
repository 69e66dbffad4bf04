//! Runs one job on one target: starts threads and connections, and adds up their results.

use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::{Notify, OnceCell};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::args::{Target, TargetGroup};
use super::connection::{Connection, ConnectionReport, RequestSource, ThreadContext, Times};
use super::exchange::Recorder;
use super::pace::{Schedule, wake_when_due};
use super::plan::{Job, Plan, Traffic};
use super::progress::{Progress, grouped};
use super::record::Tally;
use super::replay::{CHUNKS_WAITING_MAX, Chunk, Replay, deal};
use super::socket::{Loss, Socket};
use super::trace::{Trace, TraceError};
use super::workload::{Mix, Sweep};
use quorate_env::{Clock, SystemClock};

/// The result of a round.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) tally: Tally,
    /// From the start of the measurement to the last reply, or the requested duration.
    pub(super) elapsed: Duration,
    /// Requests that were due but never sent, because the server was too slow or unreachable.
    pub(super) unsent: u64,
}

/// Checks the servers of a group. Returns those that cannot be used, and why.
pub(super) fn probe(plan: &Plan, group: &TargetGroup) -> anyhow::Result<Vec<(Target, Loss)>> {
    let password = plan.password.as_deref();
    runtime()?.block_on(async {
        let mut missing = Vec::new();
        for target in &group.0 {
            if let Err(loss) = Socket::probe(target, password).await {
                missing.push((target.clone(), loss));
            }
        }
        Ok(missing)
    })
}

/// How many keys a server holds; `None`: unknown.
pub(super) fn keys_held(plan: &Plan, target: &Target) -> anyhow::Result<Option<u64>> {
    let held = Socket::keys_held(target, plan.password.as_deref());
    // An unreachable server is reported by `probe`.
    Ok(runtime()?.block_on(held).unwrap_or(None))
}

/// Runs a job on a group of servers.
pub(super) fn run(
    plan: &Plan,
    job: &Arc<Job>,
    group: &TargetGroup,
    progress: &mut Progress<'_>,
) -> anyhow::Result<Outcome> {
    let mut trace = match &job.load {
        Traffic::Trace { path, .. } => Some(Trace::open(path)?),
        Traffic::Mix { .. } | Traffic::Sweep { .. } => None,
    };
    let (connections, queues) = connections(plan, job, group);
    thread::scope(|scope| {
        let dealer = trace.as_mut().map(|trace| {
            let job = &**job;
            scope.spawn(move || deal_out(trace, queues, job))
        });
        let mut workers = Workers::spawn(scope, plan, job, connections)?;
        let times = workers.start(plan, job);
        let ended = workers.wait(|line| progress.show(&format!("{group}  {line}")));
        progress.show("");
        // Its queues are closed now, so it ends.
        let dealt = match dealer.map(thread::ScopedJoinHandle::join) {
            Some(Ok(dealt)) => Some(dealt?),
            Some(Err(panic)) => std::panic::resume_unwind(panic),
            None => None,
        };
        Ok(outcome(&workers, &times, job, ended?, dealt))
    })
}

fn deal_out(
    trace: &mut Trace,
    queues: Vec<tokio::sync::mpsc::Sender<Chunk>>,
    job: &Job,
) -> Result<u64, TraceError> {
    match &job.load {
        Traffic::Trace { writes, .. } => {
            deal(trace, queues, *writes, job.requests.unwrap_or(u64::MAX))
        }
        Traffic::Mix { .. } | Traffic::Sweep { .. } => Ok(0),
    }
}

/// The connections of a job and, for a trace, the queues that feed them.
fn connections(
    plan: &Plan,
    job: &Job,
    group: &TargetGroup,
) -> (Vec<Connection>, Vec<tokio::sync::mpsc::Sender<Chunk>>) {
    let mut queues = Vec::new();
    let targets = group.0.iter().cycle();
    let connections = (0..plan.connections)
        .zip(targets)
        .map(|(number, target)| {
            let mut budget = None;
            let source = match &job.load {
                Traffic::Mix { ratio, keys } => {
                    budget = job.requests.map(|all| share(all, number, plan.connections));
                    RequestSource::Mix(Mix::new(*ratio, keys.clone(), plan.seed, number))
                }
                Traffic::Sweep { kind, keys } => {
                    RequestSource::Sweep(Sweep::new(*kind, number, plan.connections, *keys))
                }
                Traffic::Trace { .. } => {
                    let (queue, chunks) = tokio::sync::mpsc::channel(CHUNKS_WAITING_MAX);
                    queues.push(queue);
                    RequestSource::Trace(Replay::new(chunks))
                }
            };
            Connection {
                number,
                target: target.clone(),
                source,
                budget,
                alarm: Arc::new(Notify::new()),
                socket: None,
                pause: Duration::ZERO,
            }
        })
        .collect();
    (connections, queues)
}

/// The `nth` of `parts` nearly equal shares that add up to `all`.
fn share(all: u64, nth: u64, parts: u64) -> u64 {
    all / parts + u64::from(nth < all % parts)
}

/// The handles of a round's threads, for the thread that started them.
struct Workers {
    recorders: Vec<Arc<Recorder>>,
    opened: mpsc::Receiver<()>,
    go: Vec<mpsc::Sender<Times>>,
    ended: mpsc::Receiver<std::io::Result<ConnectionReport>>,
    clock: SystemClock,
    started: Instant,
}

impl Workers {
    fn spawn<'scope>(
        scope: &'scope thread::Scope<'scope, '_>,
        plan: &Plan,
        job: &Arc<Job>,
        connections: Vec<Connection>,
    ) -> anyhow::Result<Self> {
        let clock = SystemClock;
        let (opened_sender, opened) = mpsc::channel();
        let (ended_sender, ended) = mpsc::channel();
        let mut workers = Self {
            recorders: Vec::new(),
            opened,
            go: Vec::new(),
            ended,
            clock,
            started: clock.monotonic(),
        };
        for connections in dealt_to_threads(connections, plan.threads) {
            let (go, times) = mpsc::channel();
            let recorder = Arc::new(Recorder::new());
            workers.go.push(go);
            workers.recorders.push(Arc::clone(&recorder));
            let worker = Worker {
                shared: Arc::new(ThreadContext {
                    job: Arc::clone(job),
                    password: plan.password.clone(),
                    client: OnceCell::new(),
                    recorder,
                    clock,
                }),
                connections,
                opened: opened_sender.clone(),
                times,
            };
            let ended = ended_sender.clone();
            // If a thread cannot be started, the others end when `go` is dropped.
            thread::Builder::new()
                .spawn_scoped(scope, move || {
                    // An error: the round has failed already.
                    ended.send(worker.run()).ok();
                })
                .context("cannot start a thread; use fewer --threads")?;
        }
        Ok(workers)
    }

    /// Waits until all connections are open, then starts all threads at the same time.
    fn start(&mut self, plan: &Plan, job: &Job) -> Times {
        for _ in &self.go {
            if self.opened.recv().is_err() {
                break;
            }
        }
        self.started = self.clock.monotonic();
        let measure_from = self.started + job.warmup;
        let times = Times {
            measure_from,
            until: job.duration.map(|duration| measure_from + duration),
            schedule: job.rate.map(|rate| Schedule {
                start: self.started,
                rate,
                connections: plan.connections,
            }),
        };
        for go in &self.go {
            // An error: the thread has failed already, which `wait` reports.
            go.send(times).ok();
        }
        times
    }

    /// Waits until all threads have ended; calls `show` with a progress line once a second.
    fn wait(&self, mut show: impl FnMut(&str)) -> anyhow::Result<ConnectionReport> {
        let mut all = ConnectionReport::default();
        let mut left = self.recorders.len();
        let mut before = 0;
        while left > 0 {
            match self.ended.recv_timeout(SHOW_EACH) {
                Ok(ended) => {
                    let ended = ended.context("cannot drive connections")?;
                    all.sent += ended.sent;
                    all.budget_left += ended.budget_left;
                    left -= 1;
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    let ended = self.sum(|recorder| recorder.ended.load(Ordering::Relaxed));
                    let failed = self.sum(|recorder| recorder.failed.load(Ordering::Relaxed));
                    let seconds = (self.clock.monotonic() - self.started).as_secs();
                    let rate = grouped(ended - before);
                    show(&format!("{seconds} s  {rate} requests/s  {failed} failed"));
                    before = ended;
                }
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    anyhow::bail!("a thread of the load generator ended unexpectedly");
                }
            }
        }
        Ok(all)
    }

    fn sum(&self, figure: impl Fn(&Recorder) -> u64) -> u64 {
        self.recorders.iter().map(|recorder| figure(recorder)).sum()
    }
}

/// A thread and the connections it drives.
struct Worker {
    shared: Arc<ThreadContext>,
    connections: Vec<Connection>,
    opened: mpsc::Sender<()>,
    times: mpsc::Receiver<Times>,
}

impl Worker {
    fn run(self) -> std::io::Result<ConnectionReport> {
        let Self {
            shared,
            mut connections,
            opened,
            times,
        } = self;
        let runtime = runtime()?;
        runtime.block_on(async {
            for connection in &mut connections {
                connection.open(&shared).await;
            }
        });
        opened.send(()).ok();
        // If another worker fails, `start` notices that no more messages will come.
        drop(opened);
        let Ok(times) = times.recv() else {
            return Ok(ConnectionReport::default());
        };
        let alarm = |connection: &Connection| (connection.number, Arc::clone(&connection.alarm));
        let alarms = connections.iter().map(alarm).collect();
        let load = async {
            let mut tasks = JoinSet::new();
            for connection in connections {
                tasks.spawn(connection.run(Arc::clone(&shared), times));
            }
            let mut all = ConnectionReport::default();
            while let Some(ended) = tasks.join_next().await {
                let ended = ended.map_err(std::io::Error::other)?;
                all.sent += ended.sent;
                all.budget_left += ended.budget_left;
            }
            Ok(all)
        };
        runtime.block_on(async {
            let Some(schedule) = times.schedule else {
                return load.await;
            };
            tokio::select! {
                biased;
                ended = load => ended,
                Err(error) = wake_when_due(schedule, alarms, &shared.clock) => Err(error),
            }
        })
    }
}

fn dealt_to_threads(connections: Vec<Connection>, threads: u64) -> Vec<Vec<Connection>> {
    let mut dealt: Vec<_> = (0..threads).map(|_| Vec::new()).collect();
    let count = dealt.len();
    for (index, connection) in connections.into_iter().enumerate() {
        dealt[index % count].push(connection);
    }
    dealt
}

fn outcome(
    workers: &Workers,
    times: &Times,
    job: &Job,
    ended: ConnectionReport,
    dealt: Option<u64>,
) -> Outcome {
    let mut tally = Tally::new();
    for recorder in &workers.recorders {
        tally.merge(&recorder.tally());
    }
    let counted = tally
        .last_reply
        .map_or_default(|last| last - times.measure_from);
    let planned = match (dealt, times.schedule, times.until) {
        // A duration ends a trace early, which is expected.
        (Some(_), _, Some(_)) => None,
        (Some(dealt), _, None) => Some(dealt),
        (None, Some(schedule), Some(until)) => Some(schedule.due_in_all(until - LATE)),
        (None, ..) => None,
    };
    let backlog = planned.map(|planned| planned.saturating_sub(ended.sent));
    let unsent = match (backlog, job.requests, times.until) {
        (Some(backlog), Some(_), _) if dealt.is_none() => backlog.min(ended.budget_left),
        (Some(backlog), ..) => backlog,
        (None, Some(_), None) => ended.budget_left,
        (None, ..) => 0,
    };
    Outcome {
        tally,
        elapsed: counted.max(
            job.duration
                .filter(|_| job.requests.is_none() && dealt.is_none())
                .unwrap_or_default(),
        ),
        unsent,
    }
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

/// Requests that were due this shortly before the end are not reported as unsent.
const LATE: Duration = Duration::from_millis(20);

const SHOW_EACH: Duration = Duration::from_secs(1);
