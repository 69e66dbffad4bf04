//! Transactions on several keys, mixed with updates of single keys, under all faults.
//!
//! Each key is an account: a list of entries that only grows. A transfer adds an entry with its own number to two accounts.
//! Whoever reads several accounts together must see each transfer in both or in none, and what was there before in the same
//! order. Each acknowledged transfer must be there once, and one that failed must not.
//!
//! Transfers append to the accounts, run a script that does not declare them, or overwrite them after `WATCH`. Some come in
//! bursts, which are committed as groups, and some lock many other keys, too.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::command::{Change, Command, Commands, Reply};
use quorate::env::SeededRng;
use quorate::model::{Database, Level, Quorum};
use quorate::node::consensus::UpdateError;
use quorate::node::coordinator::{Action, Outcome, Request, RequestError, Together};
use quorate::node::transactions::WatchedKey;
use quorate::resp::KeptRequest;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::breakage::Breakage;
use crate::cluster::{Cluster, Door, Membership, Memory, PARTITIONS, Plan, REQUEST_MAX, now};
use crate::ring;
use crate::run::{run_seed, spawn};
use crate::world::faults::{Fault, Faults};
use crate::world::full;

/// The result of one run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Transfers that were acknowledged.
    pub(crate) transfers: u64,
    /// Updates of one account that were acknowledged.
    pub(crate) single: u64,
    /// Changes with an unknown outcome.
    pub(crate) uncertain: u64,
    /// Changes that were not applied.
    pub(crate) failed: u64,
    /// Times that several accounts were read together.
    pub(crate) audits: u64,
    pub(crate) faults: BTreeMap<Fault, u64>,
    pub(crate) trace: u64,
}

impl Tally {
    /// Adds the result of another run.
    pub(crate) fn add(&mut self, other: Self) {
        self.transfers += other.transfers;
        self.single += other.single;
        self.uncertain += other.uncertain;
        self.failed += other.failed;
        self.audits += other.audits;
        for (fault, count) in other.faults {
            *self.faults.entry(fault).or_default() += count;
        }
    }
}

/// What came of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Made,
    NotApplied,
    Open,
}

/// An entry that was added to some accounts.
#[derive(Debug)]
struct Entry {
    accounts: Vec<usize>,
    call: u64,
    end: u64,
    fate: Fate,
}

/// Accounts that were read together: the numbers of their entries.
#[derive(Debug)]
struct Audit {
    call: u64,
    end: u64,
    accounts: BTreeMap<usize, Vec<u64>>,
}

/// What clients have seen. Calls and ends are ordered by one shared counter.
#[derive(Debug, Default)]
struct History {
    clock: u64,
    last: u64,
    entries: BTreeMap<u64, Entry>,
    audits: Vec<Audit>,
    notes: Vec<String>,
}

#[derive(Clone)]
struct World {
    cluster: Arc<Mutex<Cluster>>,
    history: Arc<Mutex<History>>,
    started: Instant,
    /// The length of an entry. Long ones make the accounts so long that only what changes is sent.
    width: usize,
}

impl World {
    fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tick(&self) -> u64 {
        let mut history = self.history();
        history.clock += 1;
        history.clock
    }

    fn number(&self) -> u64 {
        let mut history = self.history();
        history.last += 1;
        history.last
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

    fn note(&self, node: usize, (call, end): (u64, u64), what: &str) {
        let at = self.started.elapsed().as_millis();
        let note = format!("{at:>6} ms {call:>5}-{end:<5} n{node} {what}");
        self.cluster().network.note((call, end, &note));
        self.history().notes.push(note);
    }

    /// Runs commands together. `None`: nothing was sent.
    async fn transact(
        &self,
        node: usize,
        commands: Vec<Vec<String>>,
        watched: Vec<WatchedKey>,
    ) -> Option<Ran> {
        let door = self.open(node)?;
        let call = self.tick();
        let shown = format!("{commands:?}");
        let commands: Commands = commands.iter().map(|words| command(words)).collect();
        let reply = door.transact(Together { commands, watched }).await;
        let end = self.tick();
        self.note(node, (call, end), &format!("{shown}: {reply:?}"));
        let (fate, replies) = match reply {
            Some(Ok(Reply::Array(replies))) => (Fate::Made, replies),
            Some(Err(RequestError::Update(error))) => (fate(error), Vec::new()),
            Some(Ok(Reply::NoArray) | Err(RequestError::Overloaded)) => {
                (Fate::NotApplied, Vec::new())
            }
            _ => (Fate::Open, Vec::new()),
        };
        Some(Ran {
            call,
            end,
            fate,
            replies,
        })
    }

    /// Reads some accounts together.
    async fn audit(&self, node: usize, accounts: &[usize]) -> bool {
        let commands = accounts.iter().map(|account| get(*account)).collect();
        match self.transact(node, commands, Vec::new()).await {
            Some(ran) if ran.fate == Fate::Made => {
                self.seen(accounts, &ran);
                true
            }
            _ => false,
        }
    }

    /// Records accounts that were read together.
    fn seen(&self, accounts: &[usize], ran: &Ran) {
        let read = accounts.iter().copied().zip(&ran.replies);
        let audit = Audit {
            call: ran.call,
            end: ran.end,
            accounts: read
                .map(|(account, reply)| (account, entries(reply)))
                .collect(),
        };
        self.history().audits.push(audit);
    }

    /// Adds an entry to two accounts, and reads them before that.
    async fn transfer(&self, node: usize, accounts: [usize; 2]) {
        let (number, width) = (self.number(), self.width);
        let [from, to] = accounts;
        let add = |account: usize| {
            let name = format!("b{account}");
            vec!["APPEND".to_owned(), name, format!("{number:>width$} ")]
        };
        let mut commands = vec![get(from), get(to), add(from), add(to)];
        if number.is_multiple_of(WIDE_ONE_IN) {
            let pairs = (0..WIDE_KEYS).flat_map(|key| [format!("b:{key}"), String::new()]);
            commands.push(["MSET".to_owned()].into_iter().chain(pairs).collect());
        } else if number.is_multiple_of(3) {
            for command in &mut commands {
                let eval = ["EVAL", "return redis.call(unpack(ARGV))", "0"];
                command.splice(..0, eval.map(str::to_owned));
            }
        }
        let Some(ran) = self.transact(node, commands, Vec::new()).await else {
            return;
        };
        if ran.fate == Fate::Made {
            // Its own entry was not there yet.
            self.seen(&accounts, &ran);
        }
        self.added(number, accounts.to_vec(), &ran);
    }

    /// Adds an entry to two accounts by overwriting them. If `WATCH` misses a change, an entry is lost.
    async fn overwrite(&self, node: usize, accounts: [usize; 2]) -> Option<()> {
        let names = accounts.map(|account| format!("b{account}"));
        let watched = self
            .open(node)?
            .watch(names.clone().map(Bytes::from).into())
            .await?;
        let read = self
            .transact(node, accounts.map(get).into(), Vec::new())
            .await;
        let read = read.filter(|read| read.fate == Fate::Made)?;
        self.seen(&accounts, &read);
        let (number, width) = (self.number(), self.width);
        let sets = names.into_iter().zip(&read.replies).map(|(name, reply)| {
            let all = entries(reply).into_iter().chain([number]);
            let texts = Vec::from_iter(all.map(|entry| format!("{entry:>width$} ")));
            vec!["SET".to_owned(), name, texts.concat()]
        });
        let ran = self.transact(node, sets.collect(), watched).await?;
        self.added(number, accounts.to_vec(), &ran);
        Some(())
    }

    /// Sends several transfers through one node at once.
    async fn burst(&self, node: usize, from: usize) {
        let with = |distance| [from, (from + distance) % ACCOUNTS];
        tokio::join!(
            Box::pin(self.transfer(node, with(1))),
            Box::pin(self.overwrite(node, with(1))),
            Box::pin(self.overwrite(node, with(2))),
            Box::pin(self.transfer(node, with(3))),
        );
    }

    /// Adds an entry to one account, by an update that knows nothing of transactions.
    async fn add(&self, node: usize, account: usize) {
        let Some(door) = self.open(node) else {
            return;
        };
        let (number, call, width) = (self.number(), self.tick(), self.width);
        let words = [
            "APPEND",
            &format!("b{account}"),
            &format!("{number:>width$} "),
        ];
        let change = Change::of_words(&words).expect("a valid command");
        let request = Request {
            key: Bytes::from(format!("b{account}")),
            action: Action::Update(change),
            level: Level::Linearizable,
            is_sloppy: false,
        };
        let outcome = door.run(request).await;
        let end = self.tick();
        self.note(node, (call, end), &format!("{words:?}: {outcome:?}"));
        let fate = match outcome {
            Some(Outcome::Updated(Reply::Integer(_))) => Fate::Made,
            Some(Outcome::Failed(RequestError::Update(error))) => fate(error),
            _ => Fate::Open,
        };
        let ran = Ran {
            call,
            end,
            fate,
            replies: Vec::new(),
        };
        self.added(number, vec![account], &ran);
    }

    fn added(&self, number: u64, accounts: Vec<usize>, ran: &Ran) {
        let entry = Entry {
            accounts,
            call: ran.call,
            end: ran.end,
            fate: ran.fate,
        };
        self.history().entries.insert(number, entry);
    }

    async fn client(self, client: u32, seed: u64, until: Instant) {
        let rng = SeededRng::from_seed(seed ^ (u64::from(client) << 40));
        let below = |bound: u64| (rng.next_u64() % bound) as usize;
        let nodes = self.cluster().nodes.len() as u64;
        let mut node = below(nodes);
        let all: Vec<usize> = (0..ACCOUNTS).collect();
        while now() < until {
            let think = if rng.fraction() < 0.7 { 10 } else { 300 };
            sleep(Duration::from_millis(below(think) as u64)).await;
            if rng.fraction() < 0.3 {
                node = below(nodes);
            }
            let from = below(ACCOUNTS as u64);
            let to = (from + 1 + below(ACCOUNTS as u64 - 1)) % ACCOUNTS;
            match below(10) {
                0..4 => self.transfer(node, [from, to]).await,
                4 => _ = self.overwrite(node, [from, to]).await,
                5 => self.burst(node, from).await,
                6..8 => self.add(node, from).await,
                _ => _ = self.audit(node, &all).await,
            }
        }
    }

    /// Reads single accounts at level `quorum`. Such reads repair homes, also while the accounts are locked.
    async fn reader(self, seed: u64, until: Instant) {
        let rng = SeededRng::from_seed(seed ^ 0x7265_6164_6572);
        let below = |bound: usize| (rng.next_u64() % bound as u64) as usize;
        let nodes = self.cluster().nodes.len();
        while now() < until {
            sleep(Duration::from_millis(1 + below(20) as u64)).await;
            let request = Request {
                key: Bytes::from(format!("b{}", below(ACCOUNTS))),
                action: Action::Get,
                level: Level::Quorum,
                is_sloppy: false,
            };
            if let Some(door) = self.open(below(nodes)) {
                // At this level a read may be stale, so the value proves nothing.
                drop(door.run(request).await);
            }
        }
    }

    /// After all faults are healed: reads all accounts through each node.
    async fn settle(&self) -> Result<(), String> {
        for _ in 0..600 {
            if self.cluster().is_whole() && self.cluster().is_complete() {
                break;
            }
            sleep(Duration::from_millis(50)).await;
        }
        // By then the last started node is a voter.
        sleep(Duration::from_secs(2)).await;
        let all: Vec<usize> = (0..ACCOUNTS).collect();
        let nodes = self.cluster().nodes.len();
        for node in (0..nodes).chain(0..nodes) {
            let mut is_read = false;
            for _ in 0..20 {
                is_read = self.audit(node, &all).await;
                if is_read {
                    break;
                }
                sleep(Duration::from_millis(100)).await;
            }
            if !is_read {
                return Err(format!("n{node} cannot read the accounts after the end"));
            }
        }
        // Also those that nobody uses any more, such as keys that one of the nodes has missed.
        for _ in 0..300 {
            if self.cluster().locked() == 0 {
                return Ok(());
            }
            sleep(Duration::from_secs(1)).await;
        }
        Err("some keys stay locked".to_owned())
    }
}

/// The result of commands that ran together.
#[derive(Debug, Clone)]
struct Ran {
    call: u64,
    end: u64,
    fate: Fate,
    replies: Vec<Reply>,
}

const fn fate(error: UpdateError) -> Fate {
    match error {
        UpdateError::NotApplied(_)
        | UpdateError::Busy
        | UpdateError::Locked
        | UpdateError::Unanswered
        | UpdateError::Refused(_)
        | UpdateError::Overloaded
        | UpdateError::Mergeable
        | UpdateError::TooManyKeys(_)
        | UpdateError::TooManyBytes(_) => Fate::NotApplied,
        UpdateError::Uncertain | UpdateError::Raced => Fate::Open,
        UpdateError::AnswerLost => Fate::Made,
    }
}

fn get(account: usize) -> Vec<String> {
    vec!["GET".to_owned(), format!("b{account}")]
}

pub(crate) fn command(words: &[String]) -> (Database, quorate::command::MultiKeyCommand) {
    let request = KeptRequest::of_words(words);
    match Command::parse(request.args()) {
        Ok(Command::Data(_, command)) => {
            let multi_key = command.multi_key().expect("a command on keys");
            (Database::default(), multi_key)
        }
        other => panic!("{words:?}: {other:?}"),
    }
}

fn entries(reply: &Reply) -> Vec<u64> {
    match reply {
        Reply::Bulk(text) => {
            let text = String::from_utf8_lossy(text);
            let numbers = text.split_ascii_whitespace();
            numbers
                // A damaged entry counts as one that nobody has added.
                .map(|number| number.parse().unwrap_or(u64::MAX))
                .collect()
        }
        _ => Vec::new(),
    }
}

impl History {
    fn check(&self) -> Result<(), String> {
        let last = self.audits.last().ok_or("nothing was read")?;
        for audit in &self.audits {
            self.check_audit(audit)?;
            for (account, entries) in &audit.accounts {
                // Accounts only grow.
                if !last.accounts[account].starts_with(entries) {
                    return Err(format!(
                        "b{account} had other entries before {last:?}: {audit:?}"
                    ));
                }
            }
        }
        // Once somebody has seen an entry, all later reads have it, too.
        let mut lengths: BTreeMap<usize, Vec<(u64, usize)>> = BTreeMap::new();
        for audit in &self.audits {
            for (account, entries) in &audit.accounts {
                let of_account = lengths.entry(*account).or_default();
                of_account.push((audit.end, entries.len()));
            }
        }
        for audit in &self.audits {
            for (account, entries) in &audit.accounts {
                let before = lengths[account].iter().filter(|(end, _)| *end < audit.call);
                let most = before.map(|(_, length)| *length).max().unwrap_or(0);
                if most > entries.len() {
                    return Err(format!("b{account} had {most} entries before {audit:?}"));
                }
            }
        }
        Ok(())
    }

    /// Checks what was read together.
    fn check_audit(&self, audit: &Audit) -> Result<(), String> {
        let mut times: BTreeMap<u64, BTreeMap<usize, usize>> = BTreeMap::new();
        for (account, entries) in &audit.accounts {
            for number in entries {
                let in_accounts = times.entry(*number).or_default();
                *in_accounts.entry(*account).or_default() += 1;
            }
        }
        for (number, entry) in &self.entries {
            let found = times.remove(number).unwrap_or_default();
            let read = entry.accounts.iter();
            let read: Vec<usize> = read
                .filter(|account| audit.accounts.contains_key(account))
                .map(|account| found.get(account).copied().unwrap_or(0))
                .collect();
            let (least, most) = (read.iter().min(), read.iter().max());
            let (Some(&least), Some(&most)) = (least, most) else {
                continue;
            };
            let must_be = entry.fate == Fate::Made && entry.end < audit.call;
            let must_not_be = entry.fate == Fate::NotApplied || entry.call > audit.end;
            if least != most || most > 1 || (must_be && most == 0) || (must_not_be && most > 0) {
                return Err(format!(
                    "entry {number} is there {read:?} times: {entry:?} {audit:?}"
                ));
            }
        }
        match times.first_key_value() {
            Some((number, _)) => Err(format!("nobody has added entry {number}: {audit:?}")),
            None => Ok(()),
        }
    }

    fn tally(&self) -> Tally {
        let count = |is_it: &dyn Fn(&Entry) -> bool| {
            self.entries.values().filter(|entry| is_it(entry)).count() as u64
        };
        Tally {
            transfers: count(&|entry| entry.fate == Fate::Made && entry.accounts.len() > 1),
            single: count(&|entry| entry.fate == Fate::Made && entry.accounts.len() == 1),
            uncertain: count(&|entry| entry.fate == Fate::Open),
            failed: count(&|entry| entry.fate == Fate::NotApplied),
            audits: self.audits.len() as u64,
            ..Tally::default()
        }
    }
}

/// Runs a seed. The error describes the violation.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    run_seed(seed, simulate(seed, breakage))
}

fn start(seed: u64, nodes: u8, plan: Plan) -> Cluster {
    let mut cluster = Cluster::evicting_only_when_full(seed, nodes, plan);
    (0..cluster.nodes.len()).for_each(|node| cluster.start_node(node, &Memory::Nothing));
    cluster.with_sidecars(seed, plan.breakage.is_none())
}

async fn simulate(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    let rng = SeededRng::from_seed(seed);
    let nodes = 3 + (rng.next_u64() % 3) as u8;
    // Accounts and decision records are never evicted.
    let memory = full::memory_of_seed(seed)
        .filter(|_| breakage.is_none())
        .map(|memory| 256 * memory);
    let plan = Plan {
        quorum: Quorum::majority(3).expect("three"),
        breakage,
        membership: if seed % 10 == 9 {
            Membership::Gossip
        } else {
            Membership::Oracle
        },
        hint_window: Duration::from_secs(3_600),
        timeout: REQUEST_MAX,
        partitions: PARTITIONS,
        memory,
        has_small: false,
        has_ring_changes: ring::changes_in(seed, breakage),
        has_all_changes: false,
    };
    let cluster = start(seed, nodes, plan);
    let network = cluster.network.clone();
    // As in QUIC. The duplicate of an update that was not applied could still be applied.
    network.deliver_once();
    let world = World {
        cluster: Arc::new(Mutex::new(cluster)),
        history: Arc::default(),
        started: now(),
        width: if seed.is_multiple_of(2) { 0 } else { 100 },
    };
    for _ in 0..300 {
        sleep(Duration::from_millis(100)).await;
        if world.cluster().is_whole() && world.cluster().is_complete() {
            break;
        }
    }
    let until = now() + VIRTUAL_TIME;
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| spawn(world.clone().client(client, seed, until)))
        .chain([spawn(world.clone().reader(seed, until))])
        .collect();
    spawn(full::fill(Arc::clone(&world.cluster), memory, seed, until));
    spawn(ring::change(Arc::clone(&world.cluster), seed, until));
    let of_seed = Fault::ALL.into_iter();
    let of_seed = of_seed.filter(|fault| *fault != Fault::Duplication);
    let mut faults = Faults::new(seed, of_seed.collect());
    faults.run(&world.cluster, until).await;
    faults.heal(&mut world.cluster());
    for client in clients {
        client.await.expect("the client does not panic");
    }
    let settled = world.settle().await;
    let history = world.history();
    // The check needs the last reads, of all accounts.
    if let Err(why) = settled.and_then(|()| history.check()) {
        let mut lines = String::new();
        for note in &history.notes {
            writeln!(lines, "{note}").expect("writing to a string cannot fail");
        }
        for (at, fault) in &faults.log {
            writeln!(lines, "{at:>6} ms fault {fault}").expect("writing to a string cannot fail");
        }
        return Err(format!("{why}\n{lines}"));
    }
    Ok(Tally {
        faults: faults.counts,
        trace: network.trace(),
        ..history.tally()
    })
}

const ACCOUNTS: usize = 4;
/// More keys than are locked in one round.
const WIDE_KEYS: usize = 150;
const WIDE_ONE_IN: u64 = 100;
const CLIENTS: u32 = 5;
const VIRTUAL_TIME: Duration = Duration::from_secs(40);
