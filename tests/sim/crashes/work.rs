//! The clients that run while members crash, and what they may expect afterwards.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::{join_all, join4};
use quorate::env::SeededRng;
use tokio::time::{Instant, sleep};

use crate::cluster::now;
use crate::deployed::{Deployed, SECOND};

pub(super) struct Work<'a> {
    ring: &'a Deployed,
    rng: SeededRng,
    pub(super) is_running: Cell<bool>,
    /// For each register, the writes since the last check. The first is what that has found.
    registers: [RefCell<Vec<Write>>; REGISTERS],
    jobs: RefCell<Vec<Write>>,
    number: Cell<u64>,
    /// The sum of the accounts, and the number of tokens in two lists.
    pub(super) totals: Cell<(i64, i64)>,
    pub(super) backups: Cell<u64>,
    pub(super) acknowledged: Cell<u64>,
}

#[derive(Debug, Clone)]
struct Write {
    /// The start of the value. `None`: a delete.
    value: Option<String>,
    acknowledged_at: Option<Instant>,
}

impl<'a> Work<'a> {
    pub(super) async fn begin(ring: &'a Deployed, seed: u64) -> Self {
        let token = format!(" {}", "t".repeat(1_500));
        ring.must(0, &format!("RPUSH left{}", token.repeat(TOKENS)))
            .await;
        for account in 0..ACCOUNTS {
            ring.must(0, &format!("SET a{account} {BALANCE}")).await;
        }
        ring.must(0, &pair(0)).await;
        sleep(SECOND).await;
        let nothing = || Write {
            value: None,
            acknowledged_at: Some(now()),
        };
        Self {
            ring,
            rng: SeededRng::from_seed(seed),
            is_running: Cell::new(false),
            registers: std::array::from_fn(|_| vec![nothing()].into()),
            jobs: RefCell::default(),
            number: Cell::new(0),
            totals: Cell::new((0, TOKENS.try_into().unwrap())),
            acknowledged: Cell::new(0),
            backups: Cell::new(0),
        }
    }

    pub(super) fn below(&self, count: usize) -> usize {
        usize::try_from(self.rng.next_u64() % count as u64).unwrap()
    }

    pub(super) async fn pause(&self, ms_max: usize) {
        sleep(Duration::from_millis(1 + self.below(ms_max) as u64)).await;
    }

    /// Runs until `is_running` is unset.
    pub(super) async fn run(&self) {
        let registers = join_all((0..REGISTERS).map(|register| self.write_register(register)));
        let transfers = join_all((0..3).map(|client| self.transfer(client)));
        Box::pin(join4(
            registers,
            transfers,
            self.push_jobs(),
            self.write_pairs(),
        ))
        .await;
    }

    /// Returns when it was acknowledged.
    async fn send(&self, commands: &str) -> Option<Instant> {
        let node = self.below(self.ring.spare);
        let is_done = !self.ring.send(node, commands).await.starts_with('-');
        self.acknowledged.update(|count| count + u64::from(is_done));
        is_done.then(now)
    }

    fn next_value(&self) -> String {
        self.number.update(|number| number + 1);
        format!("v{}_", self.number.get())
    }

    async fn write_register(&self, register: usize) {
        while self.is_running.get() {
            let value = (self.below(3) > 0).then(|| self.next_value());
            let padding = "p".repeat([0, 600][register % 2]);
            let command = match &value {
                Some(value) => format!("SET r{register} {value}{padding}"),
                None => format!("DEL r{register}"),
            };
            let acknowledged_at = self.send(&command).await;
            self.registers[register].borrow_mut().push(Write {
                value,
                acknowledged_at,
            });
            self.pause(100 << register).await;
        }
    }

    async fn transfer(&self, client: usize) {
        while self.is_running.get() {
            let [from, to] = [(); 2].map(|()| self.below(ACCOUNTS));
            let commands = match (client, from % 2) {
                (0, 0) => "LMOVE left right LEFT RIGHT".to_owned(),
                (0, _) => "LMOVE right left LEFT RIGHT".to_owned(),
                (1, _) => format!(
                    "EVAL redis.call('decr',KEYS[1])~return~redis.call('incr',KEYS[2]) 2 a{from} a{to}"
                ),
                _ => format!("MULTI;DECRBY a{from} 7;INCRBY a{to} 7;EXEC"),
            };
            self.send(&commands).await;
            self.pause(30).await;
        }
    }

    /// Keeps the sum of two further accounts with `MSET`, and one counter ahead of another with pipelines.
    async fn write_pairs(&self) {
        while self.is_running.get() {
            let part = i64::try_from(self.below(1_000)).unwrap();
            self.send(&pair(part)).await;
            let more = ["", ";INCR early;INCR late"][self.below(2)];
            self.send(&format!("INCR early;INCR late{more}")).await;
            self.pause(60).await;
        }
    }

    async fn push_jobs(&self) {
        while self.is_running.get() {
            let value = self.next_value();
            let acknowledged_at = self
                .send(&format!("RPUSH jobs {value}{}", "j".repeat(200)))
                .await;
            self.jobs.borrow_mut().push(Write {
                value: Some(value),
                acknowledged_at,
            });
            self.pause(60).await;
        }
    }

    async fn read(&self, commands: &str) -> Result<String, String> {
        let end = now() + 120 * SECOND;
        loop {
            let reply = self.ring.send(self.below(self.ring.spare), commands).await;
            if !reply.starts_with('-') {
                return Ok(reply);
            } else if now() > end {
                return Err(format!("{commands}: {reply}"));
            }
            sleep(SECOND).await;
        }
    }

    /// While some members are still down, a register has no answer, or one that is not outdated.
    pub(super) async fn check_early(&self, kept_until: Instant) -> Result<(), String> {
        for register in 0..REGISTERS {
            let reply = self
                .ring
                .send(
                    self.below(self.ring.spare),
                    &format!("GETRANGE r{register} 0 9"),
                )
                .await;
            if !reply.starts_with('-') {
                self.find(register, &reply, kept_until)?;
            }
        }
        Ok(())
    }

    fn find(
        &self,
        register: usize,
        reply: &str,
        kept_until: Instant,
    ) -> Result<Option<String>, String> {
        let writes = self.registers[register].borrow();
        let is_kept = |write: &Write| write.acknowledged_at.is_some_and(|at| at <= kept_until);
        let last_kept = writes.iter().rposition(is_kept).unwrap_or(0);
        // One without an acknowledgement may take effect at any time.
        let possible = writes
            .iter()
            .enumerate()
            .filter(|(place, write)| *place >= last_kept || write.acknowledged_at.is_none());
        let mut values = possible.map(|(_, write)| write.value.clone());
        values
            .find(|value| {
                value
                    .as_ref()
                    .map_or_else(|| !reply.starts_with('v'), |value| reply.starts_with(value))
            })
            .ok_or_else(|| format!("r{register} is `{reply}` after {:?}", &writes[last_kept..]))
    }

    /// All that was acknowledged until then must be there. `is_whole`: so must all of each transaction.
    pub(super) async fn check(&self, kept_until: Instant, is_whole: bool) -> Result<(), String> {
        for register in 0..REGISTERS {
            let reply = self.read(&format!("GETRANGE r{register} 0 9")).await?;
            self.find(register, &reply, kept_until)?;
            // Otherwise an uncertain write could still show later.
            let value = self.next_value();
            self.read(&format!("SET r{register} {value}")).await?;
            *self.registers[register].borrow_mut() = vec![Write {
                value: Some(value),
                acknowledged_at: Some(now()),
            }];
        }
        let found = self.read("LRANGE jobs 0 -1").await?;
        let mut jobs = self.jobs.take();
        jobs.retain(|job| job.acknowledged_at.is_some_and(|at| at <= kept_until));
        let mut rest = found.split(' ');
        if let Some(job) = jobs
            .iter()
            .find(|job| !rest.any(|found| found.starts_with(job.value.as_ref().unwrap())))
        {
            return Err(format!("{job:?} is lost; kept until {kept_until:?}"));
        }
        *self.jobs.borrow_mut() = jobs;
        if !is_whole {
            self.read(&format!("{};DEL early late", pair(0))).await?;
        }
        let counts = self.read("MGET late early").await?;
        if !counts
            .split(' ')
            .map(|count| count.parse().unwrap_or(0))
            .is_sorted()
        {
            return Err(format!("a command has outlasted an earlier one: {counts}"));
        }
        let mut totals = (0, 0);
        for account in 0..ACCOUNTS + 2 {
            totals.0 += self
                .read(&format!("GET a{account}"))
                .await?
                .parse()
                .unwrap_or(0)
                - BALANCE;
        }
        for list in ["left", "right"] {
            totals.1 += self
                .read(&format!("LLEN {list}"))
                .await?
                .parse::<i64>()
                .unwrap();
        }
        let before = self.totals.replace(totals);
        if is_whole && before != totals {
            return Err(format!(
                "the sum and the tokens were {before:?}, and are {totals:?}"
            ));
        }
        Ok(())
    }
}

fn pair(part: i64) -> String {
    let [one, other] = [BALANCE + part, BALANCE - part];
    format!("MSET a{ACCOUNTS} {one} a{} {other}", ACCOUNTS + 1)
}

const REGISTERS: usize = 6;
const ACCOUNTS: usize = 8;
/// No reply is negative, like an error.
pub(super) const BALANCE: i64 = 1_000_000;
const TOKENS: usize = 30;
