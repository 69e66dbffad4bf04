//! Checks all along that the servers that are followed are current, and that the cluster has lost nothing. It also ends
//! the import: it gives each shard a goal, and accepts those only if both checks still pass once all are reached.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::Instant;

use super::fatal::Fatal;
use super::job::{CaughtUp, Job, Track};
use super::standing::{Position, Standing};
use crate::cli::transfer::login::ServerLogin;
use crate::cli::transfer::ring_watch::{RingWatch, TOO_FEW_ANSWER};
use crate::cli::transfer::server::RespClient;
use crate::cli::transfer::source::{LiveSource, SLOTS_HAVE_MOVED};
use crate::cli::transfer::topology::{Poll, Primary, SourceLayout, has_same_shards};
use quorate_core::model::lock;
use quorate_env::{Clock, SystemClock};

/// Watches both sides.
pub(super) struct Supervisor<'a> {
    job: &'a Job,
    ring: RingWatch<'a>,
    topology: SourceLayout,
    /// Both in the order of the job's tracks.
    primaries: Vec<Primary>,
    probes: Vec<Probe>,
    ending_since: Option<Instant>,
    /// The number of the last attempt to end, and how the primaries stood at its beginning, while it lasts.
    attempts: u32,
    goals: Option<Vec<Standing>>,
}

/// Asks one primary.
#[derive(Default)]
struct Probe {
    connection: Option<RespClient>,
    /// The primary's position when it was last asked whether it has all writes.
    last: Option<Position>,
}

impl<'a> Supervisor<'a> {
    /// Fails if a primary cannot be followed.
    pub(super) fn new(job: &'a Job, source: LiveSource) -> anyhow::Result<Self> {
        let mut supervisor = Self {
            job,
            ring: RingWatch::begin(&job.node, &job.scope)?,
            topology: source.topology,
            probes: source.primaries.iter().map(|_| Probe::default()).collect(),
            primaries: source.primaries,
            ending_since: None,
            attempts: 0,
            goals: None,
        };
        match supervisor.check_source() {
            Err(error) if error.is::<Fatal>() => Err(error),
            Ok(_) | Err(_) => Ok(supervisor),
        }
    }

    pub(super) fn run(mut self) -> anyhow::Result<CaughtUp> {
        let mut failing_since = None;
        loop {
            match self.step() {
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {
                    failing_since = None;
                    *lock(&self.job.doubt) = None;
                }
                Err(error) => {
                    let since = failing_since.get_or_insert_with(|| SystemClock.monotonic());
                    if error.is::<Fatal>() || since.elapsed() >= self.job.outage_max() {
                        return Err(error);
                    }
                    self.drop_goals();
                    let doubt = format!("{error:#}");
                    let is_news = lock(&self.job.doubt).replace(doubt.clone()).is_none();
                    if is_news {
                        self.job.say(&doubt);
                    }
                }
            }
            self.pause();
        }
    }

    /// Waits for the next check. The wait ends early at the interrupt, and once the goals are reached.
    fn pause(&self) {
        let begun = SystemClock.monotonic();
        let is_interrupted =
            || self.ending_since.is_none() && self.job.is_ending.load(Ordering::Relaxed);
        while begun.elapsed() < CHECK_EVERY && !is_interrupted() && self.skipped().is_none() {
            std::thread::sleep(NAP);
        }
    }

    fn step(&mut self) -> anyhow::Result<Option<CaughtUp>> {
        if self.job.is_ending.load(Ordering::Relaxed) {
            self.ending_since
                .get_or_insert_with(|| SystemClock.monotonic());
        }
        // Only checks that begin after the goals are reached prove anything.
        let skipped = self.skipped();
        let standings = match (self.check_ring(), self.check_source()) {
            (_, Err(error)) if error.is::<Fatal>() => return Err(error),
            (ring, source) => ring.and(source)?,
        };
        let Some(since) = self.ending_since else {
            return Ok(None);
        };
        let has_same_histories = |goals: &&Vec<Standing>| {
            let mut pairs = goals.iter().zip(&standings);
            pairs.all(|(goal, now)| goal.position.history == now.position.history)
        };
        let Some(goals) = self.goals.as_ref().filter(has_same_histories) else {
            return self.set_goals(since).map(|()| None);
        };
        let mut pairs = goals.iter().zip(&standings);
        let is_outrun = pairs.any(|(goal, now)| now.changes > goal.changes);
        Ok(skipped.map(|skipped| CaughtUp { skipped, is_outrun }))
    }

    fn check_ring(&mut self) -> anyhow::Result<()> {
        self.ring.look()?;
        ensure!(
            self.ring.history.evicted == 0,
            Fatal("the cluster is full and has evicted keys: raise max_memory".to_owned())
        );
        if let Some(loss) = self.ring.history.loss {
            self.job.say(&format!("{loss}: copying everything again"));
            self.ring.begin_again();
            self.drop_goals();
            self.job.losses.fetch_add(1, Ordering::SeqCst);
        }
        ensure!(self.ring.history.is_known(), TOO_FEW_ANSWER);
        Ok(())
    }

    /// Turns to new primaries, and returns how all stand.
    fn check_source(&mut self) -> anyhow::Result<Vec<Standing>> {
        let poll = self.ending_since.map_or(Poll::First, |_| Poll::All);
        let now = self.topology.primaries(poll)?;
        ensure!(
            has_same_shards(&self.primaries, &now),
            Fatal(SLOTS_HAVE_MOVED.to_owned())
        );
        for (place, primary) in now.into_iter().enumerate() {
            let former = &self.primaries[place];
            // Two nodes of a cluster may have different addresses for one primary.
            let has_new_address = self.job.tracks[place].link.is_broken()
                && primary.login.name() != former.login.name();
            if primary.id != former.id || has_new_address {
                let [new, old] = [&primary, former].map(|server| server.login.name());
                self.job.say(&format!("{new} has taken over from {old}"));
                self.job.tracks[place].link.move_to(&primary.login);
                self.probes[place] = Probe::default();
                self.primaries[place] = primary;
                self.drop_goals();
            }
        }
        let all = self.job.tracks.iter().zip(&mut self.probes);
        Vec::from_iter(all.map(|(track, probe)| probe.check(track)))
            .into_iter()
            .collect()
    }

    fn set_goals(&mut self, since: Instant) -> anyhow::Result<()> {
        let all = self.job.tracks.iter().zip(&mut self.probes);
        let goals = Vec::from_iter(all.map(|(track, probe)| probe.with_all_writes(track, since)));
        let goals = goals.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        self.attempts += 1;
        ensure!(
            self.attempts <= ATTEMPTS_MAX,
            Fatal("the source or the cluster keeps failing".to_owned())
        );
        for (track, goal) in self.job.tracks.iter().zip(&goals) {
            *lock(&track.goal) = Some((self.attempts, goal.position.clone()));
        }
        self.goals = Some(goals);
        Ok(())
    }

    fn drop_goals(&mut self) {
        self.goals = None;
        for track in &self.job.tracks {
            *lock(&track.goal) = None;
        }
    }

    /// How many items are missing, if all shards have reached their goals.
    fn skipped(&self) -> Option<u64> {
        self.goals.as_ref()?;
        let missing = |track: &Track| {
            let (attempt, missing) = (*lock(&track.reached))?;
            (attempt == self.attempts).then_some(missing)
        };
        self.job.tracks.iter().map(missing).sum()
    }
}

impl Probe {
    /// Fails if the server is a replica that has lost its primary.
    fn check(&mut self, track: &Track) -> anyhow::Result<Standing> {
        let login = track.link.primary().impatient();
        let kept = self.connection.take();
        let mut server = kept.map_or_else(|| RespClient::connect(&login), Ok)?;
        let standing = Standing::read(&mut server)?;
        self.connection = Some(server);
        track.link.set_shutting_down(standing.is_shutting_down);
        ensure!(
            (standing.upstream.as_ref()).is_none_or(|upstream| upstream.silent_for.is_some()),
            "{} is a replica without a link to its primary",
            login.name()
        );
        Ok(standing)
    }

    /// How the server stands, if it has all writes from before this time. A replica may take a minute to notice that its
    /// link is dead.
    fn with_all_writes(&mut self, track: &Track, since: Instant) -> anyhow::Result<Standing> {
        let login = track.link.primary().impatient();
        let first = self.check(track)?;
        if first.upstream.is_none() {
            return Ok(first);
        }
        let origin = origin_of(&first, &login);
        let waited = since.elapsed().as_secs();
        let now = self.check(track)?;
        let is_at_rest = self.last.replace(now.position.clone()).as_ref() == Some(&now.position);
        let silent_for = now
            .upstream
            .as_ref()
            .and_then(|upstream| upstream.silent_for);
        let has_all = match origin {
            Some(origin) => {
                origin.history == now.position.history && origin.offset <= now.position.offset
            }
            // Its primary sends a `PING` every ten seconds, behind all earlier writes.
            None => is_at_rest && silent_for.is_some_and(|silent| silent + 1 < waited),
        };
        ensure!(
            has_all,
            "{} is a replica, and may lack writes of its primary",
            login.name()
        );
        Ok(now)
    }
}

/// The position of the primary at the head of a replica's chain. `None`: that cannot be asked from here.
fn origin_of(replica: &Standing, login: &ServerLogin) -> Option<Position> {
    let mut login = login.at(&replica.upstream.as_ref()?.address).ok()?;
    for _ in 0..CHAIN_MAX {
        let standing = Standing::read(&mut RespClient::connect(&login).ok()?).ok()?;
        if standing.position.history != replica.position.history {
            return None;
        }
        match standing.upstream {
            Some(upstream) => login = login.at(&upstream.address).ok()?,
            None => return Some(standing.position),
        }
    }
    None
}

const CHECK_EVERY: Duration = Duration::from_millis(500);
const NAP: Duration = Duration::from_millis(20);
const ATTEMPTS_MAX: u32 = 20;
const CHAIN_MAX: usize = 8;
