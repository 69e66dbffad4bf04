//! An application that writes through one pod and reads through another, and checks each reply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate::env::SeededRng;
use redis::{Cmd, Connection, FromRedisValue, cmd};

/// The addresses of the pods whose application runs.
pub(super) type Endpoints = Arc<Mutex<Vec<Arc<String>>>>;

pub(super) struct Load {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Client>>,
}

pub(super) struct Client {
    pub(super) replies: usize,
    /// Errors, missing keys and wrong values.
    pub(super) faults: Vec<String>,
    endpoints: Endpoints,
    connections: BTreeMap<String, Connection>,
    rng: SeededRng,
    acknowledged: BTreeMap<String, u64>,
    /// Writes without a reply, which may have taken effect.
    uncertain: BTreeSet<u64>,
}

impl Load {
    pub(super) fn start(endpoints: &Endpoints, prefix: &str) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let spawn = |number| {
            let (stop, prefix) = (Arc::clone(&stop), format!("{prefix}:{number}"));
            let mut client = Client {
                replies: 0,
                faults: Vec::new(),
                endpoints: Arc::clone(endpoints),
                connections: BTreeMap::new(),
                rng: SeededRng::from_seed(number),
                acknowledged: BTreeMap::new(),
                uncertain: BTreeSet::new(),
            };
            std::thread::spawn(move || {
                for round in (0..u64::MAX).take_while(|_| !stop.load(Ordering::Relaxed)) {
                    client.round(&prefix, round);
                    std::thread::sleep(Duration::from_millis(100));
                }
                client
            })
        };
        Self {
            threads: (0..3).map(spawn).collect(),
            stop,
        }
    }

    pub(super) fn finish(mut self) -> Vec<Client> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads
            .drain(..)
            .map(|thread| thread.join().unwrap())
            .collect()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Client {
    /// A key may be lost, but none has an older value than was acknowledged.
    pub(super) fn assert_nothing_is_stale(&mut self) {
        for (key, last) in self.acknowledged.clone() {
            let found: Option<u64> = self.ask(cmd("GET").arg(&key)).expect("the ring serves");
            assert!(
                found.is_none_or(|found| found == last || self.uncertain.contains(&found)),
                "{key} is {found:?}, not {last}"
            );
        }
    }

    fn round(&mut self, prefix: &str, round: u64) {
        let key = format!("{prefix}:{}", round % KEYS);
        self.expect(cmd("GET").arg(&key), self.acknowledged.get(&key).copied());
        match self.ask(cmd("SET").arg(&key).arg(round)) {
            Some(()) => _ = self.acknowledged.insert(key.clone(), round),
            None => _ = self.uncertain.insert(round),
        }
        self.expect(cmd("GET").arg(&key), Some(round));
        self.expect(
            cmd("INCR").arg(format!("{key}:count")),
            Some(round / KEYS + 1),
        );
    }

    fn expect(&mut self, command: &Cmd, right: Option<u64>) {
        if let Some(found) = self
            .ask::<Option<u64>>(command)
            .filter(|found| *found != right)
        {
            self.faults.push(format!("{found:?}, not {right:?}"));
        }
    }

    fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> Option<T> {
        let pod = self
            .endpoints
            .lock()
            .unwrap()
            .iter()
            .min_by_key(|_| self.rng.next_u64())
            .cloned()?;
        let known = self.connections.remove(&*pod).map(Ok);
        let connection = known
            .unwrap_or_else(|| redis::Client::open(format!("redis://{pod}"))?.get_connection());
        match connection
            .and_then(|mut connection| Ok((command.query(&mut connection)?, connection)))
        {
            Ok((reply, connection)) => {
                self.replies += 1;
                self.connections.insert(pod.to_string(), connection);
                Some(reply)
            }
            Err(error) => {
                self.faults.push(format!("{pod}: {error}"));
                None
            }
        }
    }
}

const KEYS: u64 = 20;
