//! Loans at the default settings, with concurrent clients on both sides of each split. The history of every key is linearizable.
//!
//! Two members are cut off, crash or stop. Meanwhile keepers restart, clocks jump and nodes want to join or leave; the return may
//! be interrupted. Clients, some of them native, mix in transactions, scripts, expiries, flushes and the repeated reads that take leases.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate::cluster::change::requests::RingRequest;
use quorate::env::SeededRng;
use quorate::model::NodeTag;
use quorate::{Client, Error};
use tokio::time::sleep;

use super::evict;
use super::history::{Call, Effect, Value, check};
use crate::bystanders::with_ring;
use crate::cluster::{Memory, now};
use crate::crashes::LOGGED;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::native::connect;
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

#[test]
#[ignore = "slow: many seeds"]
fn every_history_with_loans_is_linearizable() {
    let served = Family::Loans.run_all(series(16), run);
    assert!(served.iter().sum::<u64>() > 0, "no keeper has answered");
}

#[test]
fn with_two_of_five_away_every_key_can_be_set_within_five_seconds() {
    for is_crash in [false, true] {
        with_ring(0, 5, LOGGED, async move |ring| {
            ring.send(ring.proxies[0], "SET key0 old").await;
            let begun = now();
            if is_crash {
                (0..2).for_each(|node| ring.cluster_mut().crash(node));
            } else {
                split(&ring.cluster(), &[0, 1], true);
            }
            let sets = (0..64).map(async |number| {
                while ring
                    .send(ring.proxies[0], &format!("SET key{number} new"))
                    .await
                    != "OK"
                {
                    assert!(now() < begun + 5 * SECOND, "key{number}");
                    sleep(SECOND / 20).await;
                }
            });
            join_all(sets).await;
            println!("{:?}", now() - begun);
            assert!(now() < begun + 5 * SECOND);
        });
    }
}

struct Run {
    ring: Deployed,
    /// One on the machine of each proxy. They have the numbers from that of the spare node on.
    natives: Vec<Client>,
    rng: SeededRng,
    keys: Vec<RefCell<Vec<Call>>>,
    moments: Cell<u64>,
    served_in_loans: Cell<u64>,
    has_cache: bool,
    is_paused: Cell<bool>,
    is_over: Cell<bool>,
}

/// Returns how many commands keepers have answered.
pub(crate) fn run(seed: u64) -> Result<u64, String> {
    run_seed_with(seed, async move || {
        let has_cache = seed % 4 == 3;
        let settings = if has_cache {
            &["persist=log", "cache=all"]
        } else {
            LOGGED
        };
        let members = if seed % 5 == 4 { 7 } else { 5 };
        let ring = Box::pin(Deployed::start(seed, members, None, settings)).await;
        let natives = join_all((1..).zip(ring.proxies).map(|(number, proxy)| {
            let cluster = ring.cluster();
            let host = cluster.tag(proxy);
            cluster.network.lock().hosts.insert(NodeTag(number), host);
            connect(&cluster, number, 0).map(|(client, _)| client)
        }));
        let run = Run {
            natives: natives.await,
            ring,
            rng: SeededRng::from_seed(seed),
            keys: (0..KEYS).map(|_| RefCell::default()).collect(),
            moments: Cell::new(0),
            served_in_loans: Cell::new(0),
            has_cache,
            is_paused: Cell::new(false),
            is_over: Cell::new(false),
        };
        run.ring.cluster().network.lock().weather.loss = [0.0, 0.005][usize::from(seed % 3 == 2)];
        let clients = join_all((0..CLIENTS).map(|_| run.use_keys()));
        let (_, struck) = tokio::join!(biased; clients, Box::pin(run.strike()));
        struck?;
        for (key, calls) in run.keys.iter().enumerate() {
            let reply = run
                .call(run.ring.proxies[0], &[key], Effect::Read, "GET {0}")
                .await;
            (!reply.starts_with('-')).ok_or_else(|| format!("key{key} at the end: {reply}"))?;
            check(&calls.borrow(), has_cache).map_err(|why| format!("key{key}: {why}"))?;
        }
        Ok(run.served_in_loans.get())
    })
}

impl Run {
    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }

    async fn pause(&self, ms_max: usize) {
        sleep(Duration::from_millis(5 + self.below(ms_max) as u64)).await;
    }

    async fn strike(&self) -> Result<(), String> {
        for round in 0..2 {
            self.pause(3_000).await;
            self.ring.cluster_mut().note_epochs();
            let count = self.ring.members.len();
            let first = self.below(count);
            let away = [first, (first + 1 + self.below(count - 1)) % count];
            let leaver = (1..count).find(|node| !away.contains(node));
            let leaver = leaver.filter(|_| round == 1 && self.below(3) == 0);
            let leaving = async {
                self.pause([100, 8_000][self.below(2)]).await;
                let status = self.ring.cluster().status(leaver?)?.clone();
                // It refuses while it misses other members.
                let request = status.ring_admin();
                request.change_ring(RingRequest::Leave(None)).await.ok()
            };
            let losing = async {
                self.pause(300).await;
                Box::pin(self.lose(away, leaver)).await;
            };
            tokio::join!(biased; Box::pin(leaving), losing);
            self.ring.settle().await?;
        }
        self.is_over.set(true);
        self.ring.cluster().network.lock().weather.loss = 0.0;
        sleep(3 * SECOND).await;
        self.ring.settle().await
    }

    /// Takes two members away for a while.
    async fn lose(&self, away: [usize; 2], leaver: Option<usize>) {
        let ring = &self.ring;
        let side = [away[0], away[1], ring.proxies[1]];
        let cut = |is_cut| {
            tracing::info!("split {side:?}: {is_cut}");
            split(&ring.cluster(), &side, is_cut);
        };
        match self.below(6) {
            0 => self.end(&away, true).await,
            1 => self.end(&away, false).await,
            2 => {
                let others = (0..=ring.spare).filter(|node| !side.contains(node));
                others.for_each(|other| {
                    side.iter()
                        .for_each(|node| ring.cluster().cut(other, *node, true));
                });
            }
            _ => cut(true),
        }
        if self.below(3) == 0 {
            let ahead = i64::try_from(self.below(4_000)).unwrap() + 4_000;
            side.iter()
                .for_each(|node| ring.cluster().nodes[*node].clock.set_offset(ahead));
        }
        self.pause(9_000).await;
        let keepers = Vec::from_iter(
            ring.members
                .clone()
                .filter(|node| !away.contains(node) && leaver != Some(*node)),
        );
        match self.below(8) {
            0 | 1 => {
                self.restart(&keepers[self.below(keepers.len())..][..1])
                    .await;
            }
            2 => self.restart(&keepers).await,
            3 if !ring.cluster().is_up(ring.spare) => {
                ring.cluster_mut().nodes[ring.spare].is_dead = false;
                ring.cluster_mut().start_node(ring.spare, &Memory::Nothing);
            }
            _ => {}
        }
        self.pause(5_000).await;
        cut(false);
        self.start(&away[..1]);
        self.pause(4_000).await;
        match self.below(6) {
            0 | 1 => {
                cut(true);
                self.pause(7_000).await;
                cut(false);
            }
            2 => self.restart(&away).await,
            _ => {}
        }
        self.start(&away);
    }

    /// A crash of two may lose their last second, so nothing is written in it.
    async fn end(&self, nodes: &[usize], is_crash: bool) {
        self.is_paused.set(true);
        sleep(if is_crash { 5 * SECOND } else { Duration::ZERO }).await;
        tracing::info!("end {nodes:?}, crash: {is_crash}");
        let mut cluster = self.ring.cluster_mut();
        for &node in nodes {
            if is_crash {
                cluster.crash(node);
            } else {
                cluster.kill(node);
            }
        }
        self.is_paused.set(false);
    }

    async fn restart(&self, nodes: &[usize]) {
        self.end(nodes, self.below(2) == 0).await;
        self.pause(1_000).await;
        self.start(nodes);
    }

    fn start(&self, nodes: &[usize]) {
        let mut cluster = self.ring.cluster_mut();
        for &node in nodes {
            if !cluster.is_up(node) {
                tracing::info!("start n{node}");
                cluster.start_node(node, &Memory::Kept);
            }
        }
    }

    async fn use_keys(&self) {
        while !self.is_over.get() {
            self.pause(600).await;
            if self.is_paused.get() {
                continue;
            }
            let node = self.below(self.ring.spare + self.natives.len());
            let key = self.below(KEYS);
            let other = (key + 1 + self.below(KEYS - 1)) % KEYS;
            let (keys, effect, command): (&[usize], _, _) = match self.below(20) {
                _ if node < self.ring.spare && self.below(600) == 0 => {
                    (&Vec::from_iter(0..KEYS), Effect::Delete, "FLUSHDB")
                }
                0..3 => (&[key], Effect::Set, "SET {0} {id},"),
                3 => (&[key], Effect::Set, "SET {0} {id}, EX 3600"),
                4 => (&[key], Effect::Delete, "DEL {0}"),
                5 => (&[key], Effect::Read, "GETEX {0} EX 3600"),
                6 | 7 => (&[key], Effect::Append, "APPEND {0} {id},"),
                8 => (&[key], Effect::SetIfMissing, "SET {0} {id}, NX GET"),
                9 if node < self.ring.spare => (
                    &[key, other],
                    Effect::Append,
                    "MULTI;APPEND {0} {id},;APPEND {1} {id},;EXEC",
                ),
                10 => (
                    &[key],
                    Effect::Append,
                    "EVAL return~redis.call('APPEND',KEYS[1],ARGV[1]) 1 {0} {id},",
                ),
                11 => (&[key], Effect::Set, "SET {0} {id}, GET"),
                12 => (&[key], Effect::SetBriefly, "SET {0} {id}, PX 1500"),
                _ => (&[key], Effect::Read, "GET {0}"),
            };
            for _ in 0..if effect == Effect::Read && self.below(6) == 0 {
                8
            } else {
                1
            } {
                if self
                    .call(node, keys, effect, command)
                    .await
                    .starts_with('-')
                {
                    break;
                }
            }
            if self.has_cache && self.below(12) == 0 {
                evict(
                    &self.ring.cluster(),
                    self.below(self.ring.members.len()),
                    &format!("key{key}"),
                );
            }
        }
    }

    fn moment(&self) -> u64 {
        self.moments.set(self.moments.get() + 1);
        self.moments.get()
    }

    /// Sends a command, and adds it to the histories of its keys.
    async fn call(&self, node: usize, keys: &[usize], effect: Effect, pattern: &str) -> String {
        let id = self.moment();
        let mut command = pattern.replace("{id}", &id.to_string());
        for (place, key) in keys.iter().enumerate() {
            command = command.replace(&format!("{{{place}}}"), &format!("key{key}"));
        }
        let reply = match node.checked_sub(self.ring.spare) {
            Some(native) => send_natively(&self.natives[native], &command).await,
            None => self.ring.send(node, &command).await,
        };
        let text = format!("n{node} {command} = {reply:.90}");
        tracing::info!("{id} {text}");
        let is_done = !reply.starts_with('-') || reply.contains("the key is deleted");
        let shows_value = is_done && (effect == Effect::Read || pattern.ends_with("GET"));
        let value =
            || Value::from_iter(reply.split_terminator(',').filter_map(|id| id.parse().ok()));
        let call = Call {
            id,
            effect,
            ended: is_done.then(|| self.moment()),
            found: (shows_value || (effect == Effect::Delete && reply == "0"))
                .then(|| if shows_value { value() } else { Value::new() }),
            text,
        };
        if !reply.contains("nothing was changed") {
            keys.iter()
                .for_each(|key| self.keys[*key].borrow_mut().push(call.clone()));
        }
        let cluster = self.ring.cluster();
        let partition = cluster
            .hashed(format!("key{}", keys[0]).as_bytes())
            .partition;
        let is_lent = cluster
            .status(node.min(self.ring.spare - 1))
            .is_some_and(|status| status.coordinator.view().loan(partition).is_some());
        self.served_in_loans
            .update(|count| count + u64::from(is_done && is_lent));
        reply
    }
}

/// The reply has the form of [`Deployed::send`].
async fn send_natively(client: &Client, command: &str) -> String {
    let words = Vec::from_iter(command.split(' ').map(|word| word.replace('~', " ")));
    match client.command(&words).await {
        Ok(quorate::Value::Bytes(bytes)) => String::from_utf8_lossy(&bytes).into_owned(),
        Ok(quorate::Value::Integer(number)) => number.to_string(),
        Ok(other) => format!("{other:?}"),
        Err(error @ Error::Uncertain(_)) => format!("-{error}"),
        Err(error) => format!("-{error}; nothing was changed"),
    }
}

const KEYS: usize = 16;
const CLIENTS: usize = 8;
