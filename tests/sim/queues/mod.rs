//! A busy queue: transactions of several nodes on the same keys, beside readers and single updates, while runners pause and die.

mod cases;
mod history;
mod rules;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::env::SeededRng;
use quorate::model::MetricValue;
use tokio::time::{sleep, timeout};

use self::history::{Change, History, LOGS, Read};
use crate::breakage::Breakage;
use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};
use crate::world::network::Weather;

/// The defaults of a real node.
const SETTINGS: &[&str] = &["request_timeout=1s", "max_value_bytes=16MiB"];
const STALL_MAX: Duration = Duration::from_millis(350);
const MILLI: Duration = Duration::from_millis(1);
const PADDING: usize = 100;

#[test]
#[ignore = "slow: many seeds"]
fn a_queue_loses_and_doubles_nothing_while_its_runners_fail() {
    let freezes = Family::Queues.run_all(series(24), |seed| run(seed, None));
    assert!(
        freezes.iter().sum::<u64>() > freezes.len() as u64,
        "{freezes:?}"
    );
}

#[test]
fn a_queue_outlasts_its_runner() {
    Family::Queues.check(0);
}

/// What goes wrong in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trouble {
    /// One node fails. No client of another one may fail, or wait for long.
    Once,
    /// The runner is slow, cut off or dead again and again, on a network that loses and reorders.
    Often,
    /// Like `Often`, while the nodes evict other keys and a member joins.
    OnFullNodes,
    /// Nodes end terms at any time, as if their runner were silent.
    Suspicion,
}

struct World {
    ring: Deployed,
    rng: SeededRng,
    history: RefCell<History>,
    is_over: Cell<bool>,
    last_runner: Cell<usize>,
    /// The changes with a reply that have also set a key of their own.
    marked: RefCell<Vec<u64>>,
    /// The only node whose clients may fail and wait. `None`: those of all may.
    victim: Cell<Option<usize>>,
    /// What went wrong for a client of another node.
    complaints: RefCell<Vec<(usize, String)>>,
}

/// Returns how often a sender has frozen its ledger.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<u64, String> {
    run_seed_with(seed, async move || {
        if breakage == Some(Breakage::ReadsSkipCommit) {
            return Box::pin(rules::reads_in_closed_terms(seed))
                .await
                .map(|()| 0);
        }
        if breakage == Some(Breakage::UnlockFromMemory) {
            return Box::pin(rules::commit_in_doubt(seed)).await.map(|()| 0);
        }
        let troubles = [
            Trouble::Once,
            Trouble::Often,
            Trouble::Suspicion,
            Trouble::OnFullNodes,
        ];
        let world = Box::pin(World::start(seed, 3 + (seed / 4 % 3) as u8, &[])).await;
        Box::pin(world.run(troubles[(seed % 4) as usize])).await
    })
}

impl World {
    async fn start(seed: u64, members: u8, more: &[&'static str]) -> Self {
        let settings = [SETTINGS, &["keyspace_evict=log:=never,job:=never"], more].concat();
        // Its ballast must be evictable.
        let settings = [&["cache=all"], &settings[..]].concat();
        let ring = Box::pin(Deployed::start(seed, members, None, &settings)).await;
        ring.set_delay(1);
        let padding = format!(" {}", "0".repeat(100)).repeat(PADDING);
        ring.must(0, &format!("RPUSH {}{padding}", LOGS[2])).await;
        Self {
            ring,
            rng: SeededRng::from_seed(seed),
            history: RefCell::default(),
            is_over: Cell::new(false),
            last_runner: Cell::new(0),
            marked: RefCell::default(),
            victim: Cell::new(None),
            complaints: RefCell::default(),
        }
    }

    async fn run(&self, trouble: Trouble) -> Result<u64, String> {
        let [first, second] = self.ring.proxies;
        let mut subscriber = self.ring.listen(first, "SUBSCRIBE done").await;
        let workers = [
            Some(first),
            Some(first),
            Some(first),
            Some(second),
            Some(second),
            None,
        ];
        let faults = async {
            sleep(200 * MILLI + MILLI * self.below(100) as u32).await;
            match trouble {
                Trouble::Once => Box::pin(self.fail_once()).await,
                Trouble::Suspicion => Box::pin(self.suspect()).await,
                Trouble::Often | Trouble::OnFullNodes => Box::pin(self.fail_often(trouble)).await,
            }
            self.is_over.set(true);
        };
        let work = join_all(workers.map(|node| self.work(node)));
        let readers = join_all([Some(second), None].map(|node| self.read(node)));
        tokio::join!(biased; Box::pin(faults), work, readers);
        let freezes = self.sum("transaction_runners_lost");
        self.ring.cluster().network.heal();
        self.ring.set_delay(1);
        let history = self.history.take();
        history.check(&Box::pin(self.final_logs()).await?)?;
        for number in self.marked.take() {
            let read = format!("QUORATE LEVEL READ linearizable;GET {}", own_key(number));
            if self.ring.send(first, &read).await != "1" {
                return Err(format!("change {number} has lost its own key"));
            }
        }
        let received = subscriber.received().await;
        let received = Vec::from_iter(received.iter().map(|of| of.parse().unwrap()));
        // A message that the network loses is not sent again.
        let may_miss = matches!(trouble, Trouble::Often | Trouble::OnFullNodes);
        history.check_messages(&received, may_miss)?;
        let complaints = self.complaints.take();
        let victim = self.victim.get();
        match complaints
            .iter()
            .find(|of| victim.is_some_and(|node| node != of.0))
        {
            Some((node, what)) => Err(format!("n{node}, while {victim:?} fails: {what}")),
            None => Ok(freezes),
        }
    }

    async fn fail_once(&self) {
        let network = self.ring.cluster().network.clone();
        let what = self.below(3);
        let node = if what == 0 {
            self.ring.proxies[1]
        } else {
            self.runner().await
        };
        self.victim.set(Some(node));
        let tag = self.ring.cluster().tag(node);
        tracing::trace!("n{node}, {tag:?}, fails");
        match what {
            2 => self.ring.cluster_mut().crash(node),
            _ => network.set_paused(tag, true),
        }
        sleep(SECOND * 6 / 10).await;
        network.set_paused(tag, false);
        sleep(SECOND / 5).await;
    }

    async fn fail_often(&self, trouble: Trouble) {
        let ring = &self.ring;
        let network = ring.cluster().network.clone();
        network.lock().weather = Weather {
            stragglers: 0.01,
            ..Weather::losing(0.004)
        };
        if trouble == Trouble::OnFullNodes {
            ring.cluster_mut().limit_memory(400_000);
            ring.start_spare();
        }
        for turn in 0..4 {
            if trouble == Trouble::OnFullNodes {
                let filler = "x".repeat(5_000);
                let set = |key| format!("SET filler:{turn}:{key} {filler}");
                let sets = Vec::from_iter((0..40).map(set));
                ring.send(ring.proxies[0], &sets.join(";")).await;
            }
            let runner = self.runner().await;
            let [tag, proxy] =
                [runner, ring.proxies[self.below(2)]].map(|of| ring.cluster().tag(of));
            let mut time = MILLI * (60 + self.below(300) as u32);
            match self.below(9) {
                0 | 1 => network.set_paused(tag, true),
                2 => network.set_slow(tag, time / 2),
                3 => network.set_delay(proxy, tag, time),
                4 => network.cut(tag, proxy, true),
                5 if turn == 3 => ring.cluster_mut().crash(runner),
                6 => {
                    // So long that the runner gives up its commit, and the step that asks about it.
                    time += 2 * SECOND;
                    let mut network = network.lock();
                    network.in_doubt = Some(tag);
                    network.lost_keys.insert((tag, LOGS[self.below(3)].into()));
                }
                7 => {
                    // The runner cannot unlock a key that later groups do not need, and another node finds its lock.
                    let number = self.marked.borrow().last().copied().unwrap_or(0);
                    let key = Bytes::from(own_key(number));
                    network.lock().lost_keys.insert((tag, key.clone()));
                    sleep(time + SECOND / 2).await;
                    self.suspect_from(ring.proxies[0], &[key]).await;
                }
                _ => {
                    // For longer than its requests wait.
                    time += SECOND * self.below(3) as u32;
                    let mute = [tag, proxy][self.below(2)];
                    let members = ring.members.clone().map(|of| ring.cluster().tag(of));
                    let is_all = self.below(2) == 0;
                    let unheard = members.filter(|_| is_all || self.below(2) == 0);
                    unheard.for_each(|member| network.cut(member, mute, true));
                }
            }
            sleep(time).await;
            let weather = network.lock().weather;
            network.heal();
            network.set_delay(proxy, tag, Duration::ZERO);
            network.lock().weather = weather;
            sleep(MILLI * self.below(200) as u32).await;
        }
    }

    async fn suspect(&self) {
        let network = self.ring.cluster().network.clone();
        network.lock().weather = Weather {
            stragglers: 0.02,
            ..Weather::losing(0.0)
        };
        for _ in 0..6 {
            let runner = self.runner().await;
            let other = (runner + 1) % self.ring.members.len();
            let mut keys = LOGS.map(Bytes::from);
            for _ in 0..4 {
                // The runner goes on in its term, while others use the keys.
                keys.rotate_left(1);
                self.suspect_from(self.below(self.ring.spare), &keys).await;
                sleep(MILLI * self.below(30) as u32).await;
                // Only the term that has written such a key holds it.
                let marked = Vec::from_iter(self.marked.borrow().iter().rev().take(6).copied());
                let own = marked.into_iter().skip(2);
                let own = own.map(|number| [Bytes::from(own_key(number))]);
                join_all(own.map(async |key| self.suspect_from(other, &key).await)).await;
            }
        }
    }

    async fn suspect_from(&self, node: usize, keys: &[Bytes]) {
        let status = self.ring.cluster().status(node).unwrap().clone();
        status.coordinator.updater().suspect_holder(keys).await;
    }

    /// The member that commits the most groups at the moment.
    async fn runner(&self) -> usize {
        let groups = |node| self.metric(node, "transaction_groups");
        let before = Vec::from_iter(self.ring.members.clone().map(groups));
        sleep(60 * MILLI).await;
        let members = self.ring.members.clone();
        let busiest = members.max_by_key(|node| groups(*node).saturating_sub(before[*node]));
        self.last_runner.set(busiest.unwrap());
        self.last_runner.get()
    }

    fn metric(&self, node: usize, name: &str) -> u64 {
        let cluster = self.ring.cluster();
        let rows = cluster
            .status(node)
            .map(|status| status.coordinator.metrics());
        match rows
            .iter()
            .flatten()
            .find(|row| row.name == name)
            .map(|row| row.value)
        {
            Some(MetricValue::Count(count)) => count,
            _ => 0,
        }
    }

    fn sum(&self, name: &str) -> u64 {
        (0..=self.ring.spare)
            .map(|node| self.metric(node, name))
            .sum()
    }

    /// A node, or else the last member that was found to be the runner.
    fn door(&self, node: Option<usize>) -> usize {
        node.unwrap_or_else(|| self.last_runner.get())
    }

    async fn work(&self, node: Option<usize>) {
        while !self.is_over.get() {
            sleep(MILLI * self.below(4) as u32).await;
            Box::pin(self.change(self.door(node), self.below(16))).await;
        }
    }

    /// Adds a new number to one or two logs, in one of the ways that queues use.
    async fn change(&self, node: usize, way: usize) {
        let number = self.tick();
        let mut logs = vec![0, 1, 2];
        logs.remove(self.below(3));
        let [one, other] = [LOGS[logs[0]], LOGS[logs[1]]];
        let both = "{redis.call('rpush',KEYS[1],ARGV[1]),redis.call('rpush',KEYS[2],ARGV[1])}";
        let script = |first: &str| format!("EVAL {first}return{both} 2 {one} {other} {number}");
        let pushes = format!("RPUSH {one} {number};RPUSH {other} {number}");
        let command = match way {
            0..5 => script(
                "redis.call('publish','done',ARGV[1])redis.call('set','job:x'..ARGV[1]..'x',1)",
            ),
            5..7 => format!("MULTI;PUBLISH done {number};{pushes};EXEC"),
            // Keys that it does not declare: a counter, and a numbered one that expires.
            7..10 => {
                script("redis.call('set','job:'..redis.call('incr','job:id'),ARGV[1],'px',50)")
            }
            // It needs the whole value.
            10 => script(
                "redis.call('copy',KEYS[2],'job:copy','replace')redis.call('del','job:copy')",
            ),
            11..13 => format!("MULTI;{pushes};EXEC"),
            13 => format!("WATCH job:unused;MULTI;{pushes};EXEC"),
            _ => {
                logs.remove(0);
                format!("RPUSH {other} {number}")
            }
        };
        let reply = self.timed(node, &command).await;
        let lengths = numbers(&reply).map(|all| all[all.len() - logs.len()..].to_vec());
        if way < 5 && lengths.is_ok() {
            self.marked.borrow_mut().push(number);
        }
        let change = Change {
            publishes: way < 7,
            call: number,
            end: self.tick(),
            lengths,
            logs,
        };
        self.history.borrow_mut().changes.insert(number, change);
    }

    /// Reads one log, or all together.
    async fn read(&self, node: Option<usize>) {
        while !self.is_over.get() {
            let pause_max = [10, 200][self.below(2)];
            sleep(MILLI * (1 + self.below(pause_max) as u32)).await;
            let node = self.door(node);
            let log = self.below(3);
            let all = LOGS.map(|log| format!("LLEN {log}")).join(";");
            let (logs, command) = match self.below(2) {
                // Stand-ins may give an older value.
                0 => (
                    log..log + 1,
                    format!("QUORATE LEVEL READ linearizable;LLEN {}", LOGS[log]),
                ),
                _ => (0..3, format!("MULTI;{all};EXEC")),
            };
            let call = self.tick();
            if let Ok(lengths) = numbers(&self.timed(node, &command).await) {
                let (end, lengths) = (self.tick(), logs.zip(lengths).collect());
                self.history
                    .borrow_mut()
                    .reads
                    .push(Read { call, end, lengths });
            }
        }
    }

    async fn timed(&self, node: usize, command: &str) -> String {
        let begun = now();
        // The last reply counts: an `EXEC` runs even if its `WATCH` has failed.
        let replies = timeout(60 * SECOND, self.ring.exchange(node, command)).await;
        let reply = replies.ok().flatten().and_then(|mut all| all.pop());
        let reply = reply.unwrap_or_else(|| "-closed".to_owned());
        let waited = begun.elapsed();
        tracing::trace!("n{node} has waited {waited:?} for {command}");
        // A request may meet the fault twice: before and behind others that end the term. `cases` has the limit for one stall.
        let is_late = waited > 2 * STALL_MAX;
        if reply.starts_with('-') || is_late {
            let what = format!("{reply} after {waited:?} to {command}");
            self.complaints.borrow_mut().push((node, what));
        }
        if reply.starts_with('-') {
            sleep(50 * MILLI).await;
        }
        reply
    }

    async fn final_logs(&self) -> Result<Vec<Vec<u64>>, String> {
        let ring = &self.ring;
        for member in ring.members.clone().filter(|of| !ring.cluster().is_up(*of)) {
            ring.cluster_mut().start_node(member, &Memory::Nothing);
        }
        ring.settle().await?;
        // A node that has just started does not vote.
        sleep(2 * SECOND).await;
        let mut logs = Vec::new();
        for log in LOGS {
            let read = format!("QUORATE LEVEL READ linearizable;LRANGE {log} 0 -1");
            let entries = numbers(&ring.send(ring.proxies[0], &read).await)?;
            logs.push(entries.into_iter().map(|entry| entry as u64).collect());
        }
        Ok(logs)
    }

    fn tick(&self) -> u64 {
        self.history.borrow_mut().tick()
    }

    fn below(&self, bound: usize) -> usize {
        (self.rng.next_u64() % bound as u64) as usize
    }
}

/// The key that only this change sets.
fn own_key(number: u64) -> String {
    format!("job:x{number}x")
}

/// The numbers of a reply. `Err`: it is an error, or an `EXEC` that has done nothing.
fn numbers(reply: &str) -> Result<Vec<usize>, String> {
    let numbers = reply.split(' ').map(|word| word.parse().ok());
    numbers
        .collect::<Option<_>>()
        .ok_or_else(|| reply.to_owned())
}
