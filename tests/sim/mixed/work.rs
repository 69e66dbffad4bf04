//! The requests that clients of a mixed run send.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::command::{Change, Reply, Update};
use quorate::env::{Clock, SeededRng};
use quorate::model::{Database, Level, Millis, Version};
use quorate::node::consensus::UpdateError;
use quorate::node::coordinator::{Action, Outcome, Request, RequestError};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::history::{Fate, History, Seen};
use crate::breakage::Breakage;
use crate::cluster::{Cluster, Door, now};
use crate::world::faults::Fault;

/// A kind of work. Each kind has its own keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Work {
    /// `HINCRBY`, `ZINCRBY` and `RPUSH`, alone, in scripts and in transactions; each with its own tag.
    Tag,
    /// `SET NX`, undone by an update or by a plain delete.
    Add,
    /// Values with a TTL, by updates only.
    Expire,
    /// Counters and values in a database that is flushed.
    Flush,
}

impl Work {
    pub(crate) const ALL: [Self; 4] = [Self::Tag, Self::Add, Self::Expire, Self::Flush];

    /// The only work that shows a rare breakage.
    pub(super) const fn showing(breakage: Breakage) -> Option<Self> {
        match breakage {
            Breakage::BatchFailureIsAccepted => Some(Self::Tag),
            Breakage::OpenUnsaid => Some(Self::Add),
            Breakage::ExpiredNotWrittenBack => Some(Self::Expire),
            Breakage::FlushNotPastHeld => Some(Self::Flush),
            _ => None,
        }
    }
}

/// One request, and what is needed to check its reply.
#[derive(Debug, Clone)]
pub(super) struct Job {
    pub(super) work: Work,
    pub(super) key: usize,
    pub(super) what: What,
    pub(super) level: Level,
}

#[derive(Debug, Clone)]
pub(super) enum What {
    /// An increment of this field.
    Tag(u64, Action),
    Add(u64),
    /// Deletes the value if it is this one.
    Free(u64),
    Delete,
    /// Writes a value with a TTL in milliseconds, under a condition.
    Put(u64, u64, &'static str),
    /// Writes a value and returns the previous one.
    Swap(u64),
    /// The same with a TTL in milliseconds, if there is a previous one.
    Replace(u64, u64),
    /// Shortens the TTL.
    Shorten(u64),
    /// Changes the expiry without consensus, so that stand-ins may take it.
    Expire(Option<Millis>),
    Count,
    Write(u64),
    Get,
}

#[derive(Clone)]
pub(super) struct World {
    pub(super) cluster: Arc<Mutex<Cluster>>,
    pub(super) history: Arc<Mutex<History>>,
    pub(super) values: Arc<AtomicU64>,
    pub(super) works: Arc<[Work]>,
    pub(super) faults: Arc<[Fault]>,
    /// Of each kind of work.
    pub(super) keys: usize,
    /// Values stay, or expire before an interrupted update is retried.
    pub(super) has_short_ttls: bool,
    pub(super) batch_max: u64,
    pub(super) think_ms: u64,
    pub(super) started: Instant,
}

impl Job {
    fn key(&self) -> Bytes {
        let name = match self.work {
            Work::Tag => format!("t{}", self.key),
            Work::Add => format!("a{}", self.key),
            Work::Expire => format!("e{}", self.key),
            Work::Flush if matches!(self.what, What::Count) => format!("c{}", self.key),
            Work::Flush => format!("f{}", self.key),
        };
        let database = match self.work {
            Work::Flush => flushed(),
            Work::Tag | Work::Add | Work::Expire => Database::default(),
        };
        Bytes::from(database.key(name.as_bytes()).into_owned())
    }

    fn action(&self) -> Action {
        let name = self.key();
        let key = Database::split(&name).1;
        let update = |words: &[&[u8]]| Action::Update(Change::Update(request(words)));
        let text = |number: u64| number.to_string().into_bytes();
        match &self.what {
            What::Tag(_, action) => action.clone(),
            What::Add(value) => update(&[b"SET", key, &text(*value), b"NX"]),
            What::Free(value) => update(&[b"DELIFEQ", key, &text(*value)]),
            What::Put(value, ttl, "") => {
                // Atomic: the reply shows which value was replaced.
                update(&[b"SET", key, &text(*value), b"GET", b"PX", &text(*ttl)])
            }
            What::Put(value, ttl, condition) => update(&[
                b"SET",
                key,
                &text(*value),
                condition.as_bytes(),
                b"PX",
                &text(*ttl),
            ]),
            What::Swap(value) => update(&[b"GETSET", key, &text(*value)]),
            What::Replace(value, ttl) => update(&[
                b"SET",
                key,
                &text(*value),
                b"XX",
                b"GET",
                b"PX",
                &text(*ttl),
            ]),
            What::Shorten(ttl) => update(&[b"PEXPIRE", key, &text(*ttl), b"LT"]),
            What::Count => update(&[b"INCR", key]),
            What::Write(value) => Action::set(Bytes::from(value.to_string()), None),
            What::Expire(at) => Action::Expire {
                expiry: at.map(Into::into),
            },
            What::Delete => Action::Delete,
            What::Get => Action::Get,
        }
    }

    fn request(&self) -> Request {
        Request {
            key: self.key(),
            action: self.action(),
            level: self.level,
            // With fewer than r replies, a sloppy read returns the newest value it has, which may be old. The
            // docs/design/repair.md documents this exception. A strict read fails with NOQUORUM.
            is_sloppy: !matches!(self.what, What::Get),
        }
    }
}

/// What a tag is in, by the number of its key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Tagged {
    /// A hash.
    Field,
    /// A sorted set.
    Member,
    /// A list.
    Element,
}

impl Tagged {
    pub(super) const fn of(key: usize) -> Self {
        match key % 3 {
            0 => Self::Field,
            1 => Self::Member,
            _ => Self::Element,
        }
    }
}

impl World {
    pub(super) fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// A connection to the node, unless it is down or paused.
    fn open(&self, node: usize) -> Option<Door> {
        let cluster = self.cluster();
        let is_paused = cluster.network.is_paused(cluster.tag(node));
        if is_paused {
            None
        } else {
            cluster.client_door(node)
        }
    }

    /// Runs several requests together, as in a pipeline.
    async fn run(&self, node: usize, jobs: &[Job]) {
        let Some(door) = self.open(node) else { return };
        let call = self.history().tick();
        let was_astray = self.cluster().is_astray(node);
        let at = self.started.elapsed().as_millis();
        let requests = jobs.iter().map(Job::request).collect();
        let outcomes = door.run_all(requests).await;
        let is_astray = was_astray || self.cluster().is_astray(node);
        let mut history = self.history();
        let end = history.tick();
        let took = self.started.elapsed().as_millis() - at;
        for (number, job) in jobs.iter().enumerate() {
            let outcome = outcomes.as_ref().and_then(|outcomes| outcomes.get(number));
            let name = String::from_utf8_lossy(&job.key()).into_owned();
            let note = format!(
                "{at:>6} ms +{took:<4} {call:>5}-{end:<5} n{node} {name} {} {:?}: {outcome:?}",
                job.level, job.what
            );
            self.cluster().network.note((call, end, &note));
            let is_denied = self.cluster().is_broken(Breakage::UncertainIsNotMade)
                && outcome == Some(&Outcome::Failed(UpdateError::Uncertain.into()));
            let is_lost = outcome == Some(&Outcome::Failed(UpdateError::AnswerLost.into()));
            let seen = if is_denied {
                Seen::Fate(Fate::NotApplied)
            } else if is_lost
                && matches!(
                    job.what,
                    What::Tag(_, Action::Update(Change::Transaction(..)))
                )
            {
                // Its key may have changed since `WATCH`.
                Seen::Fate(Fate::Unknown)
            } else {
                seen(outcome)
            };
            history.note(job, (call, end), seen, (note, is_astray));
        }
    }

    /// The version that `WATCH` returns for a key.
    async fn watch(&self, node: usize, key: &Bytes) -> Option<Option<Version>> {
        let door = self.open(node)?;
        let look = Request {
            key: key.clone(),
            action: Action::Update(Change::Read),
            level: Level::Quorum,
            is_sloppy: true,
        };
        match door.run(look).await {
            Some(Outcome::Updated(Reply::Seen(_, version))) => Some(version),
            _ => None,
        }
    }

    async fn tag(&self, node: usize, key: usize, way: usize) -> What {
        let tag = self.value();
        let name = format!("t{key}");
        // Long enough that collections become large ones.
        let (name, tagged) = (name.as_bytes(), format!("{tag:040}"));
        let tagged = tagged.as_bytes();
        let (count, script): (&[&[u8]], &[u8]) = match Tagged::of(key) {
            Tagged::Field => (
                &[b"HINCRBY", name, tagged, b"1"],
                b"return redis.call('hincrby', KEYS[1], ARGV[1], 1)",
            ),
            Tagged::Member => (
                &[b"ZINCRBY", name, b"1", tagged],
                b"return redis.call('zincrby', KEYS[1], 1, ARGV[1])",
            ),
            Tagged::Element => (
                &[b"RPUSH", name, tagged],
                b"return redis.call('rpush', KEYS[1], ARGV[1])",
            ),
        };
        let change = match way {
            0 => Change::Update(request(count)),
            1 => Change::Update(request(&[b"EVAL", script, b"1", name, tagged])),
            _ => match self.watch(node, &Bytes::copy_from_slice(name)).await {
                Some(seen) => Change::Transaction(seen, vec![request(count)]),
                None => Change::Update(request(count)),
            },
        };
        What::Tag(tag, Action::Update(change))
    }

    async fn job(&self, node: usize, rng: &SeededRng) -> Job {
        let below = |bound: u64| (rng.next_u64() % bound) as usize;
        let work = self.works[below(self.works.len() as u64)];
        let key = below(self.keys as u64);
        let level = LEVELS[below(LEVELS.len() as u64)];
        let what = match (work, below(10)) {
            (Work::Tag, way @ 0..7) => self.tag(node, key, way / 3).await,
            (Work::Add, 0..4) => What::Add(self.value()),
            (Work::Add, 4..6) => match self.history().added(key) {
                Some(value) => What::Free(value),
                None => What::Get,
            },
            (Work::Add, 6) => What::Delete,
            (Work::Expire, 0..2) if self.has_short_ttls => What::Swap(self.value()),
            (Work::Expire, 2..6) if self.has_short_ttls => {
                What::Replace(self.value(), 1 + below(20) as u64)
            }
            (Work::Expire, 0..2) => What::Put(self.value(), 100 + below(1_500) as u64, ""),
            (Work::Expire, 2) => What::Put(self.value(), 100 + below(1_500) as u64, "XX"),
            (Work::Expire, 3) => What::Put(self.value(), 100 + below(1_500) as u64, "NX"),
            (Work::Expire, 4) => What::Swap(self.value()),
            (Work::Expire, 5) => What::Shorten(50 + below(300) as u64),
            (Work::Flush, 0..4) => What::Count,
            (Work::Flush, 4..6) => What::Write(self.value()),
            (Work::Flush, 6) => {
                let at = Millis(self.cluster().nodes[node].clock.wall().0 + below(3_000) as u64);
                What::Expire((below(3) > 0).then_some(at))
            }
            (Work::Tag | Work::Add | Work::Expire | Work::Flush, _) => What::Get,
        };
        Job {
            work,
            key,
            what,
            level,
        }
    }

    async fn flush(&self, node: usize) {
        let Some(door) = self.open(node) else { return };
        let call = self.history().tick();
        let is_done = door.flush(flushed()).await;
        let mut history = self.history();
        let end = history.tick();
        let at = self.started.elapsed().as_millis();
        history.flush(
            (call, end),
            is_done,
            format!("{at:>6} ms {call:>5}-{end:<5} n{node} flush: {is_done}"),
        );
    }

    pub(super) async fn client(self, client: u32, seed: u64, until: Instant) {
        let rng = SeededRng::from_seed(seed ^ (u64::from(client) << 40));
        let below = |bound: u64| (rng.next_u64() % bound) as usize;
        let nodes = self.cluster().nodes.len() as u64;
        let mut node = below(nodes);
        while now() < until {
            // Bursts and pauses: most races need two operations at the same time.
            let think = if rng.fraction() < 0.8 {
                self.think_ms
            } else {
                400
            };
            sleep(Duration::from_millis(below(think) as u64)).await;
            if rng.fraction() < 0.2 {
                node = below(nodes);
            }
            if self.works.contains(&Work::Flush) && rng.fraction() < 0.01 {
                self.flush(node).await;
                continue;
            }
            let mut jobs = Vec::new();
            for _ in 0..=below(self.batch_max) {
                jobs.push(self.job(node, &rng).await);
            }
            self.run(node, &jobs).await;
        }
    }

    /// Runs one write and one read at a level through a node, on a key of that node. Returns whether both succeeded.
    pub(super) async fn goes_on(&self, node: usize, level: Level) -> bool {
        let Some(door) = self.open(node) else {
            sleep(Duration::from_millis(100)).await;
            return false;
        };
        let request = |action| Request {
            key: Bytes::from(format!("live{node}")),
            action,
            level,
            is_sloppy: true,
        };
        let set = Action::set(Bytes::from_static(b"1"), None);
        let is_written = matches!(door.run(request(set)).await, Some(Outcome::Written));
        let is_read = matches!(
            door.run(request(Action::Get)).await,
            Some(Outcome::Value(Some(_)))
        );
        if !(is_written && is_read) {
            sleep(Duration::from_millis(50)).await;
        }
        is_written && is_read
    }

    /// Reads all keys through every node, after the faults ended.
    pub(super) async fn read_all(&self) -> Result<(), String> {
        for work in self.works.iter().copied() {
            for key in 0..self.keys {
                let mut seen = self.read_everywhere(work, key).await?;
                seen.dedup();
                // A plain write that has failed may be on one home. It takes effect when a read asks that one.
                if matches!(work, Work::Flush | Work::Add) && seen.len() == 2 {
                    seen.remove(0);
                    seen.extend(self.read_everywhere(work, key).await?);
                    seen.dedup();
                }
                if work != Work::Expire && seen.len() > 1 {
                    return Err(format!(
                        "{work:?} {key} did not converge: nodes see {seen:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Reads a key through one node after the other.
    async fn read_everywhere(&self, work: Work, key: usize) -> Result<Vec<Option<Bytes>>, String> {
        let job = Job {
            work,
            key,
            what: What::Get,
            level: Level::Linearizable,
        };
        let (nodes, mut seen) = (self.cluster().nodes.len(), Vec::new());
        for node in 0..nodes {
            if self.cluster().is_astray(node) {
                continue;
            }
            // Otherwise it would stand for a read that fails.
            let _earlier = self.history().last_read(&job);
            let mut read = None;
            for _ in 0..20 {
                self.run(node, std::slice::from_ref(&job)).await;
                read = self.history().last_read(&job);
                if read.is_some() {
                    break;
                }
                sleep(Duration::from_millis(100)).await;
            }
            seen.push(read.ok_or_else(|| format!("{job:?} cannot be read after the end"))?);
        }
        // Nodes may still evict meanwhile.
        if self.history().is_full && work != Work::Tag {
            seen.retain(Option::is_some);
        }
        Ok(seen)
    }
}

/// What a client learns from an outcome. `None`: its node was killed.
fn seen(outcome: Option<&Outcome>) -> Seen {
    match outcome {
        Some(Outcome::Updated(reply)) => Seen::Reply(reply.clone()),
        Some(Outcome::Value(value)) => Seen::Value(value.clone()),
        Some(Outcome::Collection(_, value)) => Seen::Value(Some(value.clone())),
        Some(Outcome::WrongType) => Seen::Value(Some(Bytes::new())),
        Some(Outcome::Large(large)) => Seen::Value(Some(large.value().clone())),
        Some(
            Outcome::Written
            | Outcome::Deleted(_)
            | Outcome::Expiry { .. }
            | Outcome::Answered(_)
            | Outcome::Summary(_),
        ) => Seen::Done,
        Some(Outcome::Failed(RequestError::Update(
            UpdateError::NotApplied(_) | UpdateError::Busy,
        ))) => Seen::Fate(Fate::NotApplied),
        Some(Outcome::Failed(RequestError::Update(UpdateError::AnswerLost))) => {
            Seen::Fate(Fate::Applied)
        }
        Some(Outcome::Failed(_)) | None => Seen::Fate(Fate::Unknown),
    }
}

/// A request as clients send it.
fn request(words: &[&[u8]]) -> Update {
    Update::of_words(words).expect("a command of one key")
}

/// The database on which clients run flushes.
fn flushed() -> Database {
    Database::try_from(1).expect("there are more")
}

/// Most clients use the default.
const LEVELS: [Level; 10] = [
    Level::One,
    Level::One,
    Level::Quorum,
    Level::Quorum,
    Level::Quorum,
    Level::Quorum,
    Level::Quorum,
    Level::Linearizable,
    Level::Linearizable,
    Level::Linearizable,
];
