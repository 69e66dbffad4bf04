//! Sends random sequences of commands to Quorate and to a real Redis 7. After each step it compares the reply and
//! the contents of the keys. A difference is shrunk to the shortest sequence that shows it.
//!
//! `QUORATE_SEQUENCES=1000000` runs more of them, `QUORATE_SEQUENCES_SEED` repeats a run,
//! `QUORATE_SEQUENCES_WITHOUT=EVAL,SET` leaves commands out.

mod alike;
mod grammar;

use std::cell::RefCell;

use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};
use support::redis_server::Redis;
use support::resp::{RawClient, encode};
use support::{Cluster, skipped};

use self::alike::Outcome;
use self::grammar::{Step, Words};
use crate::deployed::{Deployed, MEMBER, PROXY};

/// Two connections to each of the two servers. They run one sequence after the other, in step.
struct Lane {
    /// Redis and Quorate.
    addresses: [String; 2],
    connections: [[RawClient; 2]; 2],
    protocol: &'static str,
    name: String,
    /// Commands to send first through each connection. Their replies are ignored.
    first: [Vec<Words>; 2],
    /// The commands of the transaction that is open on each connection.
    queued: [Vec<Words>; 2],
    /// Whether the sequence has deleted a key that may not have existed.
    has_deleted: bool,
    sequences: u64,
    compared: u64,
}

impl Lane {
    fn new(addresses: [String; 2], protocol: &'static str, name: String) -> Self {
        let connect = |address: &String| [0, 1].map(|_| RawClient::connect(address).unwrap());
        Self {
            connections: [connect(&addresses[0]), connect(&addresses[1])],
            first: [greeting(protocol), greeting(protocol)],
            queued: <[Vec<Words>; 2]>::default(),
            has_deleted: false,
            addresses,
            protocol,
            name,
            sequences: 0,
            compared: 0,
        }
    }

    /// Runs a sequence. The error is the first difference.
    fn run(&mut self, steps: &[Step]) -> Result<(), String> {
        // Key names are reused, because tombstones are kept for hours.
        let prefix = format!("{}.{}", self.name, self.sequences % NAMES);
        self.sequences += 1;
        self.queued = <[Vec<Words>; 2]>::default();
        self.has_deleted = false;
        let run = self.run_steps(steps, &prefix);
        // Clean up together with the next request on the connection, to save a round trip.
        for first in &mut self.first {
            first.extend(greeting(self.protocol));
        }
        self.first[0].extend(grammar::cleaning(&prefix));
        run
    }

    fn run_steps(&mut self, steps: &[Step], prefix: &str) -> Result<(), String> {
        let mut place = 0;
        // Successive commands on one connection are sent together.
        for part in steps.chunk_by(|one, next| one.is_other == next.is_other) {
            let mut commands = Vec::new();
            for step in part {
                commands.extend(step.commands(place, prefix));
                place += 1;
            }
            if !self.compare(usize::from(part[0].is_other), &commands)? {
                break;
            }
        }
        Ok(())
    }

    /// Runs commands on both servers and compares the replies. Returns whether the sequence can go on.
    fn compare(&mut self, connection: usize, commands: &[Words]) -> Result<bool, String> {
        let first = std::mem::take(&mut self.first[connection]);
        let request = [encoded(&first), encoded(commands)].concat();
        for side in &mut self.connections {
            let sent = side[connection].send(&request);
            sent.map_err(|error| format!("not sent: {error}"))?;
        }
        let [theirs, ours] = &mut self.connections;
        let (theirs, ours) = (&mut theirs[connection], &mut ours[connection]);
        let count = first.len() + commands.len();
        let receive = |side: &mut RawClient| {
            let replies: Result<Vec<_>, _> = (0..count).map(|_| side.receive()).collect();
            replies.map_err(|error| format!("no reply: {error}"))
        };
        let (expected, got) = (receive(theirs)?, receive(ours)?);
        let queued = &mut self.queued[connection];
        for (number, command) in commands.iter().enumerate() {
            let at = first.len() + number;
            let expected = &expected[at][..];
            let got = &got[at][..];
            self.compared += 1;
            self.has_deleted |= alike::may_delete(command);
            if self.has_deleted && alike::is_refused(command, expected, got) {
                return Ok(false);
            }
            match alike::compare(command, queued, expected, got) {
                Outcome::Same => {}
                Outcome::Apart => return Ok(false),
                Outcome::Different => {
                    return Err(format!(
                        "connection {connection}: {}\n   redis   {}\n   quorate {}",
                        shown_words(command),
                        shown(expected),
                        shown(got)
                    ));
                }
            }
            match &command[0][..] {
                _ if expected == b"+QUEUED\r\n" => queued.push(command.clone()),
                b"EXEC" | b"DISCARD" | b"RESET" => queued.clear(),
                _ => {}
            }
        }
        Ok(true)
    }

    /// Opens new connections, because one may be closed or have unread replies.
    fn reconnect(&mut self) {
        let new = Self::new(self.addresses.clone(), self.protocol, self.name.clone());
        self.connections = new.connections;
    }
}

/// Resets transactions, watches and the selected database, and sets the protocol.
fn greeting(protocol: &str) -> Vec<Words> {
    let words = |words: &[&str]| words.iter().map(|word| word.as_bytes().to_vec()).collect();
    vec![words(&["RESET"]), words(&["HELLO", protocol])]
}

fn encoded(commands: &[Words]) -> Vec<u8> {
    commands.iter().flat_map(|words| encode(words)).collect()
}

fn shown(bytes: &[u8]) -> String {
    let text: String = bytes.escape_ascii().to_string();
    text.chars().take(300).collect()
}

fn shown_words(words: &Words) -> String {
    let word = |word: &Vec<u8>| match word.is_empty() {
        true => "''".to_owned(),
        false => shown(word),
    };
    words.iter().map(word).collect::<Vec<_>>().join(" ")
}

/// Runs this number of sequences. The error has the shortest one that shows a difference.
fn run(lane: Lane, count: u32, seed: [u8; 32]) -> Result<u64, String> {
    let lane = RefCell::new(lane);
    let config = Config {
        cases: count,
        failure_persistence: None,
        max_shrink_iters: 5_000,
        ..Config::default()
    };
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed);
    let mut runner = TestRunner::new_with_rng(config, rng);
    let run = runner.run(&grammar::steps(), |steps| {
        let mut lane = lane.borrow_mut();
        lane.run(&steps).map_err(|difference| {
            lane.reconnect();
            TestCaseError::fail(difference)
        })
    });
    let lane = lane.into_inner();
    match run {
        Ok(()) => Ok(lane.compared),
        Err(TestError::Fail(difference, steps)) => {
            let steps = steps.iter().enumerate().map(|(place, step)| {
                let other = if step.is_other {
                    "(other connection) "
                } else {
                    ""
                };
                format!("{other}{}", shown_words(&step.words(place, "s")))
            });
            let steps = steps.collect::<Vec<_>>().join("\n");
            let Lane { name, protocol, .. } = lane;
            Err(format!(
                "{name}, RESP{protocol}: {difference}\nafter\n{steps}\n"
            ))
        }
        Err(TestError::Abort(why)) => Err(why.to_string()),
    }
}

#[test]
#[ignore = "slow: real processes"]
fn random_sequences_of_commands_are_answered_as_by_redis() {
    let Some(redis) = Redis::start() else {
        skipped("random sequences", "redis-server is not installed");
        return;
    };
    let variable = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let count = variable("QUORATE_SEQUENCES").unwrap_or(SEQUENCES);
    let seed = variable("QUORATE_SEQUENCES_SEED").unwrap_or(SEED);
    println!("QUORATE_SEQUENCES_SEED={seed}");
    // A single node applies updates directly. In a ring, a majority decides each update.
    let ring = Deployed::shared();
    let alone = Cluster::start(1, &[]);
    let start = |number: u64| {
        let (name, node) = match number % 10 {
            8 => ("proxy", &ring.nodes[PROXY]),
            9 => ("member", &ring.nodes[MEMBER]),
            _ => ("alone", &alone.nodes[0]),
        };
        let protocol = if number < LANES / 2 { "2" } else { "3" };
        let addresses = [redis.address.clone(), node.resp.clone()];
        let name = format!("{name}{number}");
        let lane = Lane::new(addresses, protocol, name);
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        bytes[8..16].copy_from_slice(&number.to_le_bytes());
        let count = u32::try_from(count.div_ceil(LANES)).unwrap();
        std::thread::spawn(move || run(lane, count, bytes))
    };
    let lanes: Vec<_> = (0..LANES).map(start).collect();
    let (mut compared, mut differences) = (0, Vec::new());
    for lane in lanes {
        match lane.join().unwrap() {
            Ok(replies) => compared += replies,
            Err(difference) => differences.push(difference),
        }
    }
    println!("{count} sequences, {compared} replies compared");
    assert!(
        differences.is_empty(),
        "seed {seed}\n{}",
        differences.join("\n")
    );
}

/// Sequences that run at the same time. Of ten lanes, one uses a proxy and one a member.
const LANES: u64 = 20;
/// About 20 s with an unoptimised node. Longer manual runs use a million.
const SEQUENCES: u64 = 2_000;
/// The same in each run, so that a change does not fail because of an old mistake. Manual runs use new seeds.
const SEED: u64 = 4_970_404_632_988_721_377;
/// The number of key prefixes of each lane.
const NAMES: u64 = 1_000;
