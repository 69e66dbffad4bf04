//! Job queues on members that are full and may not evict, with a small limit for values, under faults.
//!
//! Producers push more than workers take, and strings fill the rest of the memory. A job goes from list to list, and a worker
//! finishes it by adding its number to a log. In the end, workers drain the ring while the strings still fill it. Each accepted
//! job must then be in the logs once, and no refused one at all.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate::command::OUT_OF_MEMORY;
use quorate::env::SeededRng;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::cluster::{Memory, now};
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

#[test]
#[ignore = "slow: many seeds"]
fn jobs_are_conserved_at_the_limits() {
    let tallies = Family::Backlogs.run_all(series(10), run);
    let sum = |of: fn(&Tally) -> u64| tallies.iter().map(of).sum::<u64>();
    let sums = [
        sum(|of| of.done),
        sum(|of| of.out_of_memory),
        sum(|of| of.too_big),
    ];
    println!("jobs done, and requests refused with OOM and TOOBIG: {sums:?}");
    assert!(sums.iter().all(|sum| *sum > 0));
}

/// The result of one run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    done: u64,
    out_of_memory: u64,
    too_big: u64,
}

/// What its producer knows of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Accepted,
    Refused,
    Unknown,
}

struct Run {
    ring: Deployed,
    rng: SeededRng,
    /// By the number of the job.
    fates: RefCell<Vec<Fate>>,
    strings: Cell<usize>,
    tally: RefCell<Tally>,
    is_over: Cell<bool>,
}

/// Runs a seed. The error describes the violation.
pub(crate) fn run(seed: u64) -> Result<Tally, String> {
    run_seed_with(seed, async move || {
        let rng = SeededRng::from_seed(seed ^ 0x6261_636b);
        let pick = |choices: &[&'static str]| choices[usize::from(rng.fraction() < 0.5)];
        let settings = [
            // Keys that begin with `t` are never evicted.
            pick(&["eviction=none", "eviction=s3-fifo"]),
            pick(&["max_value_bytes=6KiB", "max_value_bytes=24KiB"]),
            "sloppy=false",
        ];
        let members = if rng.fraction() < 0.5 { 3 } else { 5 };
        let ring = Box::pin(Deployed::start(seed, members, None, &settings)).await;
        ring.cluster_mut().limit_memory(MEMORY_BYTES);
        let run = Run {
            ring,
            rng,
            fates: RefCell::default(),
            strings: Cell::new(0),
            tally: RefCell::default(),
            is_over: Cell::new(false),
        };
        Box::pin(run.simulate()).await?;
        Ok(run.tally.take())
    })
}

impl Run {
    async fn simulate(&self) -> Result<(), String> {
        let ring = &self.ring;
        ring.must(0, "XGROUP CREATE t:events g 0 MKSTREAM").await;
        let clients = try_join_all((0..CLIENTS).map(|client| self.client(client)));
        tokio::try_join!(biased; clients, Box::pin(self.strike()))?;
        // What a member held fits again, but a new one may get more than any other had.
        if ring.cluster().nodes[ring.spare].is_dead {
            ring.settle().await?;
        }
        // Abandoned transactions end, and the last node that has started votes.
        sleep(5 * SECOND).await;
        while self.fill().await? {}
        self.drain().await?;
        self.check_logs().await?;
        for number in 0..self.strings.get() {
            ring.must(0, &format!("DEL t:page{number}")).await;
        }
        ring.settle().await?;
        ring.until(|cluster| cluster.difference().is_none()).await
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }

    async fn pause(&self, ms_max: usize) {
        sleep(Duration::from_millis(5 + self.below(ms_max) as u64)).await;
    }

    async fn strike(&self) -> Result<(), String> {
        let ring = &self.ring;
        for _ in 0..3 {
            self.pause(3_000).await;
            ring.cluster_mut().note_epochs();
            let member = self.below(ring.members.len());
            let proxy = ring.proxies[self.below(2)];
            match self.below(6) {
                // Its records are lost, so no other node may lack any.
                0 | 1 if ring.cluster().is_complete() => self.restart(member).await,
                2 => self.restart(proxy).await,
                3 if ring.cluster().nodes[ring.spare].is_dead => ring.start_spare(),
                4 => {
                    for is_cut in [true, false] {
                        split(&ring.cluster(), &[member, proxy], is_cut);
                        self.pause(3_000).await;
                    }
                }
                _ => {
                    for is_paused in [true, false] {
                        let tag = ring.cluster().tag(member);
                        ring.cluster().network.set_paused(tag, is_paused);
                        self.pause(2_000).await;
                    }
                }
            }
        }
        self.is_over.set(true);
        Ok(())
    }

    async fn restart(&self, node: usize) {
        self.ring.cluster_mut().crash(node);
        self.pause(2_000).await;
        self.ring.cluster_mut().start_node(node, &Memory::Kept);
    }

    async fn client(&self, client: usize) -> Result<(), String> {
        while !self.is_over.get() {
            self.pause(60).await;
            match self.below(12) {
                0..5 => self.produce().await?,
                5 | 6 => _ = self.fill().await?,
                7 | 8 => drop(self.send(MOVES[self.below(MOVES.len())]).await),
                9 | 10 => self.consume(client).await?,
                _ => {
                    let read = READS[self.below(READS.len())];
                    has_met_no_limit(read, &self.send(read).await)?;
                }
            }
        }
        Ok(())
    }

    /// Sends commands through any node. `~` stands for a space.
    async fn send(&self, commands: &str) -> String {
        let node = self.below(self.ring.spare);
        let reply = self.ring.send(node, commands).await;
        tracing::info!("n{node} {commands:.80} = {reply:.200}");
        let mut tally = self.tally.borrow_mut();
        tally.out_of_memory += u64::from(reply.starts_with("-OOM"));
        tally.too_big += u64::from(reply.starts_with("-TOOBIG"));
        reply
    }

    async fn produce(&self) -> Result<(), String> {
        let number = self.fates.borrow().len();
        self.fates.borrow_mut().push(Fate::Unknown);
        let job = format!("{number:05}{}", ".".repeat(self.below(600)));
        let commands = PRODUCERS[self.below(PRODUCERS.len())].replace("JOB", &job);
        let reply = self.send(&commands).await;
        self.fates.borrow_mut()[number] = match reply.strip_prefix('-') {
            None if reply.contains(" -") => return Err(format!("{commands:.60}: {reply}")),
            None => Fate::Accepted,
            Some(error) if error.starts_with(OUT_OF_MEMORY) || error.contains("nothing ") => {
                Fate::Refused
            }
            Some(_) => Fate::Unknown,
        };
        Ok(())
    }

    /// Writes a new string. Returns whether it was taken.
    async fn fill(&self) -> Result<bool, String> {
        let key = format!("t:page{}", self.strings.replace(self.strings.get() + 1));
        let value = "x".repeat(5_000);
        let reply = self.send(&format!("SET {key} {value}")).await;
        if reply.strip_prefix('-') == Some(OUT_OF_MEMORY) {
            let read = format!("QUORATE LEVEL READ all;EXISTS {key}");
            if self.send(&read).await == "1" {
                return Err(format!("{key} was refused, and exists"));
            }
        }
        Ok(reply == "OK")
    }

    /// Finishes a job, or delivers an entry to a consumer that dies.
    async fn consume(&self, client: usize) -> Result<(), String> {
        let command = match self.below(WORKERS.len() + 1) {
            0 => "XREADGROUP GROUP g dead COUNT 1 STREAMS t:events >".to_owned(),
            number => worker(number - 1, client),
        };
        let reply = self.send(&command).await;
        // A stream that is at its limit delivers nothing until some entries are acknowledged.
        if command.starts_with("XREADGROUP") && reply.starts_with("-TOOBIG") {
            return Ok(());
        }
        has_met_no_limit(&command, &reply)
    }

    /// Finishes all jobs. Nothing may fail now.
    async fn drain(&self) -> Result<(), String> {
        let end = now() + 600 * SECOND;
        for number in 0..WORKERS.len() {
            loop {
                let read = READS[self.below(READS.len())];
                let command = worker(number, self.below(CLIENTS));
                let replies = [self.send(read).await, self.send(&command).await];
                if replies.iter().any(|reply| reply.starts_with('-')) || now() > end {
                    return Err(format!("{read}, {command}: {replies:?}"));
                }
                if replies[1] == "0" {
                    break;
                }
                if self.below(8) == 0 {
                    self.fill().await?;
                }
            }
        }
        Ok(())
    }

    async fn check_logs(&self) -> Result<(), String> {
        let mut times = BTreeMap::<usize, u64>::new();
        for client in 0..CLIENTS {
            let log = self.ring.must(0, &format!("GET t:log{client}")).await;
            for number in log.split_terminator(',').filter(|_| log != "nil") {
                *times.entry(number.parse().unwrap()).or_default() += 1;
            }
        }
        self.tally.borrow_mut().done = times.values().sum();
        for (number, fate) in self.fates.borrow().iter().enumerate() {
            let done = times.get(&number).copied().unwrap_or(0);
            let allowed = match fate {
                Fate::Accepted => 1..=1,
                Fate::Refused => 0..=0,
                Fate::Unknown => 0..=1,
            };
            if !allowed.contains(&done) {
                return Err(format!("job {number:05} ({fate:?}) was done {done} times"));
            }
        }
        Ok(())
    }
}

fn has_met_no_limit(command: &str, reply: &str) -> Result<(), String> {
    let signs = ["-OOM", "-TOOBIG", "no memory"];
    if signs.iter().any(|sign| reply.contains(sign)) {
        return Err(format!("{command}: {reply}"));
    }
    Ok(())
}

/// A script that takes a job and logs it. It returns 0 if there is none.
fn worker(number: usize, client: usize) -> String {
    let (key, take) = WORKERS[number];
    let script = format!(
        "local job {take} if not job then return 0 end return redis.call('append', KEYS[2], job:sub(1, 5) .. ',')"
    );
    format!("EVAL {} 2 {key} t:log{client}", script.replace(' ', "~"))
}

/// A key, and Lua that takes a job from it.
const WORKERS: [(&str, &str); 4] = [
    ("t:due", "= redis.call('zpopmin', KEYS[1])[1]"),
    ("t:ready", "= redis.call('lpop', KEYS[1])"),
    ("t:active", "= redis.call('rpop', KEYS[1])"),
    (
        "t:events",
        "local entry = redis.call('xautoclaim', KEYS[1], 'g', 'alive', 0, 0, 'count', 1)[2][1] \
         if not entry then \
         local read = redis.call('xreadgroup', 'group', 'g', 'alive', 'count', 1, 'streams', KEYS[1], '>') \
         entry = read and read[1][2][1] end \
         if entry then job = entry[2][2] redis.call('xack', KEYS[1], 'g', entry[1]) redis.call('xdel', KEYS[1], entry[1]) end",
    ),
];
const PRODUCERS: [&str; 6] = [
    "MULTI;EVAL return~redis.call('rpush',KEYS[1],ARGV[1]) 1 t:active JOB;DEL t:none;EXEC",
    "RPUSH t:ready JOB",
    "ZADD t:due 0 JOB",
    "XADD t:events * job JOB",
    "MULTI;INCR t:count;RPUSH t:ready JOB;EXEC",
    "EVAL redis.call('incr',KEYS[1])~redis.pcall('zadd','t:due',0,ARGV[1])~return~1 1 t:count JOB",
];
/// Each removes first, and adds later.
const MOVES: [&str; 5] = [
    "EVAL local~due=redis.call('zpopmin',KEYS[1],5)~for~i=1,#due,2~do~redis.call('rpush',KEYS[2],due[i])~end 2 t:due t:ready",
    "EVAL local~job=redis.call('lpop','t:ready')~if~job~then~redis.pcall('xadd','t:events','*','job',job)~end 0",
    "EVAL local~job=redis.call('lpop',KEYS[1])~if~job~then~pcall(redis.call,'zadd',KEYS[2],0,job)~end 2 t:active t:due",
    "BLMOVE t:ready t:active LEFT RIGHT 0.01",
    "MULTI;LMOVE t:ready t:active LEFT RIGHT;LMOVE t:active t:ready LEFT RIGHT;EXEC",
];
const READS: [&str; 5] = [
    "LLEN t:ready",
    "ZRANGE t:due 0 3",
    "XPENDING t:events g",
    "MULTI;GET t:count;LLEN t:active;EXEC",
    "BRPOP t:none t:nothing 0.01",
];
const CLIENTS: usize = 5;
const MEMORY_BYTES: u64 = 384 * 1024;
