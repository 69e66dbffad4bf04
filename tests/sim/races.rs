//! The races of [`oracle`](crate::oracle) at the default settings, through the RESP servers of three or five nodes whose
//! clocks differ and whose messages overtake each other.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::env::{Clock, SeededRng};
use quorate::front::resp_server::RespServer;
use quorate::model::lock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::{Cluster, Memory, Plan, now};
use crate::decisions::split;
use crate::merging::plain_plan;
use crate::ring;
use crate::run::run_seed_with;
use crate::scenario::Variant;
use crate::seeds::{Family, series};
use crate::world::full;
use crate::world::mishaps::Mishaps;
use crate::world::network::{Weather, spawn};
use support::oracle::{Client, Mix, Round, Sets, Table, Tally, race};

#[test]
#[ignore = "slow: many seeds"]
fn racing_commands_take_effect_in_one_order() {
    let seeds = series(SEEDS);
    let tallies = Family::Races.run_all(seeds.clone(), |seed| run(seed, Variant::Usual));
    let total: Tally = tallies.into_iter().sum();
    println!("seeds {seeds:?}, {total}");
    assert!(total.rounds > 0);
}

#[test]
#[ignore = "slow: many seeds"]
fn batches_take_effect_in_one_order_whatever_fails() {
    let seeds = series(BATCH_SEEDS);
    let tallies = Family::Batches.run_all(seeds.clone(), |seed| run_batches(seed, Variant::Usual));
    let total: Tally = tallies.into_iter().sum();
    println!("seeds {seeds:?}, {total}");
    assert!(total.rounds > 0);
}

/// Small values meet a limit only by chance, so these seeds are chosen by their setting.
#[test]
#[ignore = "slow: many seeds"]
fn racing_commands_that_meet_a_limit_have_no_effect() {
    let is_tight = |seed: &u64| {
        let setting = Setting::of(*seed, Variant::Usual);
        setting.mix == Mix::Large && setting.has_limits && setting.memory.is_none()
    };
    let race = |seed| Family::Races.run_all(seed..seed + 1, |seed| run(seed, Variant::Usual));
    let total: Tally = (0..).filter(is_tight).take(3).flat_map(race).sum();
    println!("{total}");
    assert!(total.limited > 0);
}

#[test]
#[ignore = "belongs to the series above"]
fn seeds_that_once_found_a_fault_pass() {
    Family::Races.check(43);
    Family::Races.check(68);
    Family::Races.check(81);
    Family::Races.check(178);
    Family::Batches.check(700_137);
    Family::Batches.check(800_004);
}

/// What happens to the cluster during the races.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Healthy,
    /// One node is killed, and comes back without its data. Only requests through that node may fail.
    Killed,
    /// One node without clients is paused for longer than the timeout.
    Paused,
    /// One node is paused for moments, again and again.
    Stalling,
    /// One node's messages to another are lost for a while.
    OneWayCut,
    /// The victim and another node are cut off from the rest for a while. Any request may fail.
    Split,
    /// Nodes join and leave. A request may fail, because a node cannot fetch a ring that an oracle has decided.
    RingChanges,
    /// Nodes keep pausing, dying and being cut off for moments. Any request may fail.
    Failing,
}

#[derive(Debug, Clone, Copy)]
struct Setting {
    mix: Mix,
    condition: Condition,
    nodes: u8,
    /// The node that is killed or paused.
    victim: usize,
    /// About the most by which two clocks differ.
    skew_ms: u64,
    jitter_ms: u64,
    /// See [`Weather::stragglers`].
    stragglers: f64,
    /// The longest pause of a client between two requests.
    think_ms: u64,
    /// If there is a limit, other keys than those of the races are evicted all the time.
    memory: Option<u64>,
    /// Keyspace notifications are on, so writes take other paths.
    notifies: bool,
    /// A full node may not evict. If memory is not limited, large values can hardly grow instead.
    has_limits: bool,
    /// If there are any, any request may fail.
    mishaps: Option<Mishaps>,
}

impl Setting {
    fn of(seed: u64, variant: Variant) -> Self {
        use Condition::{Healthy, Killed, OneWayCut, Paused, RingChanges, Split, Stalling};
        let rng = SeededRng::from_seed(seed ^ 0x7261_6365);
        let place = |number: u64, count: u64| usize::try_from(number % count).unwrap();
        let draw = |count| place(rng.next_u64(), count);
        let drawn = Self {
            mix: if seed % 60 < 30 {
                Mix::ALL[place(seed, 3)]
            } else {
                Mix::ALL[3 + place(seed, 2)]
            },
            condition: if ring::changes_in(seed, variant.target()) {
                RingChanges
            } else {
                let cut = [Healthy, OneWayCut, Split][place(seed / 15, 3)];
                [Healthy, Killed, cut, Paused, Stalling][place(seed, 5)]
            },
            nodes: [3, 5][draw(2)],
            victim: draw(3),
            skew_ms: [0, 10, 100, 2_000][draw(4)],
            jitter_ms: [1, 3, 8][draw(3)],
            think_ms: [0, 5, 30][draw(3)],
            memory: full::memory_of_seed(seed).map(|bytes| bytes * 128),
            stragglers: [0.0, 0.1][draw(2)],
            notifies: draw(5) == 0,
            has_limits: draw(3) == 0,
            mishaps: None,
        };
        if variant == Variant::Usual {
            return drawn;
        }
        // Breakages are searched for where nothing else may go wrong, and requests overlap most.
        Self {
            mix: Mix::Dense,
            condition: Healthy,
            jitter_ms: 1,
            stragglers: 0.25,
            think_ms: drawn.think_ms.min(10),
            memory: None,
            notifies: false,
            has_limits: false,
            ..drawn
        }
    }

    /// A third of the seeds keep the condition that they have in `Races`.
    fn of_batches(seed: u64, variant: Variant) -> Self {
        let rng = SeededRng::from_seed(seed ^ 0x6261_7463);
        let drawn = Self::of(seed, Variant::Usual);
        let usual = Self {
            mix: Mix::Batches,
            condition: [drawn.condition, Condition::Healthy, Condition::Failing]
                [(rng.next_u64() % 3) as usize],
            mishaps: (!rng.next_u64().is_multiple_of(4)).then(|| Mishaps::draw(&rng)),
            ..drawn
        };
        if variant == Variant::Usual {
            return usual;
        }
        Self {
            condition: [Condition::Healthy, Condition::Failing][seed as usize % 2],
            memory: None,
            notifies: false,
            has_limits: false,
            ..usual
        }
    }

    /// Whether it has all the words in `QUORATE_SIM_RACE_ONLY`.
    fn is_wanted(&self) -> bool {
        let wanted = std::env::var("QUORATE_SIM_RACE_ONLY").unwrap_or_default();
        let shown = format!("{self:?}");
        wanted.split(',').all(|word| shown.contains(word))
    }
}

/// Runs a seed. The error has the shortest history that is wrong.
pub(crate) fn run(seed: u64, variant: Variant) -> Result<Tally, String> {
    run_in(seed, variant, Setting::of(seed, variant))
}

/// Like [`run`], with the mix `Batches`. Its breakages are patches, which the network need not know of.
pub(crate) fn run_batches(seed: u64, variant: Variant) -> Result<Tally, String> {
    let unbroken = variant.target().map_or(Variant::Usual, Variant::Control);
    run_in(seed, unbroken, Setting::of_batches(seed, variant))
}

fn run_in(seed: u64, variant: Variant, setting: Setting) -> Result<Tally, String> {
    if !setting.is_wanted() {
        return Ok(Tally::default());
    }
    let table = Table::of(|_| true);
    let tally = run_seed_with(seed, async move || {
        Box::pin(simulate(seed, variant, setting, table)).await
    });
    tally.verdict().map_err(|why| format!("{setting:?}: {why}"))
}

async fn simulate(seed: u64, variant: Variant, setting: Setting, table: Table) -> Tally {
    let plan = Plan {
        breakage: variant.breakage(),
        timeout: DEFAULT_TIMEOUT,
        memory: setting.memory,
        has_ring_changes: setting.condition == Condition::RingChanges,
        has_all_changes: true,
        ..plain_plan()
    };
    let mut cluster = Cluster::new(seed, setting.nodes, plan);
    if setting.has_limits {
        // Not both: a node with little memory and a small limit has no room for the input of the longest command.
        let limit = match setting.memory {
            Some(_) => "eviction=none",
            None => "max_value_bytes=12KiB",
        };
        cluster.more_settings.push(limit.to_owned());
    }
    (0..cluster.nodes.len()).for_each(|node| cluster.start_node(node, &Memory::Nothing));
    let mut cluster = cluster.with_sidecars(seed, variant == Variant::Usual);
    if variant == Variant::Usual && seed % 4 == 2 {
        cluster.more_settings.push(
            concat!(
                "acl_file=",
                env!("CARGO_MANIFEST_DIR"),
                "/tests/sim/races.acl"
            )
            .to_owned(),
        );
    }
    cluster.network.lock().weather = Weather {
        duplication: 0.0,
        delay_ms: 0,
        jitter_ms: setting.jitter_ms,
        stragglers: setting.stragglers,
        ..Weather::losing(0.0)
    };
    let starting = Vec::from_iter((0..cluster.nodes.len()).map(|node| cluster.serve_resp(node)));
    let world = World {
        started: now(),
        cluster: Arc::new(Mutex::new(cluster)),
        servers: Mutex::new(join_all(starting).await.into_iter().map(Some).collect()),
        rng: SeededRng::from_seed(seed),
        setting,
        table,
    };
    world.prepare().await;
    lock(&world.cluster).network.lock().mishaps = setting.mishaps;
    let until = now()
        + match setting.condition {
            Condition::Healthy | Condition::Stalling => Duration::from_secs(3),
            _ => Duration::from_secs(7),
        };
    spawn(full::fill(
        Arc::clone(&world.cluster),
        setting.memory,
        seed,
        until,
    ));
    spawn(ring::change_at(
        ring::Pace::QUICK,
        Arc::clone(&world.cluster),
        seed,
        until,
    ));
    let lanes = Vec::from_iter((0..LANES).map(|lane| world.run_rounds(lane, until)));
    let (tallies, ()) = tokio::join!(join_all(lanes), world.disturb(until));
    tallies.into_iter().sum()
}

struct World {
    cluster: Arc<Mutex<Cluster>>,
    /// `None` for a node that is down.
    servers: Mutex<Vec<Option<RespServer>>>,
    setting: Setting,
    table: Table,
    rng: SeededRng,
    started: Instant,
}

impl World {
    /// Sets the clocks and notifications, and waits until all nodes vote.
    async fn prepare(&self) {
        let servers = lock(&self.servers).clone();
        for (node, server) in servers.into_iter().flatten().enumerate() {
            self.set_clock(node);
            if self.setting.notifies {
                let (mut stream, mut reply) = (server.connect().await, [0; 5]);
                stream
                    .write_all(b"CONFIG SET notify-keyspace-events KEAnm\r\n")
                    .await
                    .unwrap();
                stream.read_exact(&mut reply).await.unwrap();
                assert_eq!(&reply, b"+OK\r\n");
            }
        }
        sleep(3 * DEFAULT_TIMEOUT).await;
        while !lock(&self.cluster).is_complete() {
            assert!(self.started.elapsed().as_secs() < 60, "no complete ring");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Keys that are never evicted would fill a small memory. While nodes fail, some may stay.
    async fn delete(&self, keys: [String; 3]) {
        for (_, server) in self.servers_for(1) {
            let mut stream = server.connect().await;
            drop(
                stream
                    .write_all(format!("DEL {}\r\n", keys.join(" ")).as_bytes())
                    .await,
            );
            drop(tokio::time::timeout(DEFAULT_TIMEOUT, stream.read_u8()).await);
        }
    }

    async fn run_rounds(&self, lane: usize, until: Instant) -> Tally {
        let Setting {
            mix,
            condition,
            victim,
            ..
        } = self.setting;
        let sets = match condition {
            Condition::Healthy | Condition::RingChanges => Sets::Succeed,
            _ => Sets::MayRace,
        };
        let mut tally = Tally::default();
        while now() < until {
            // Otherwise a seed with a fast network would take ten times as long to run.
            let next = now() + self.up_to(200);
            self.set_clock(self.below(self.setting.nodes.into()));
            let wall = lock(&self.cluster).nodes[0].clock.wall();
            // Keys that begin with `t` are never evicted.
            let prefix = format!("t{lane}.{}", tally.rounds);
            let round = Round::draw(&self.table, mix, &prefix, wall, &self.rng);
            let keys = ["a", "b", "c"].map(|name| format!("{prefix}{name}"));
            let mut clients = Vec::new();
            for (node, server) in self.servers_for(round.clients()) {
                let may_fail = matches!(
                    condition,
                    Condition::RingChanges | Condition::Split | Condition::Failing
                ) || self.setting.mishaps.is_some()
                    || (condition == Condition::Killed && node == victim);
                let client = Client::new(server.connect().await, node, may_fail);
                clients.push(client.at_limits(self.setting.has_limits));
            }
            let pause = || self.up_to(self.setting.think_ms);
            tally.check(&race(round, clients, self.started, pause).await, sets);
            if self.setting.memory.is_some() {
                self.delete(keys).await;
            }
            sleep_until(next).await;
        }
        tally
    }

    /// The nodes that have clients, in turn.
    fn servers_for(&self, clients: usize) -> Vec<(usize, RespServer)> {
        let mut servers = lock(&self.servers).clone();
        if self.setting.condition == Condition::Paused {
            servers[self.setting.victim] = None;
        }
        let first = self.below(servers.len());
        let servers = servers.into_iter().enumerate().cycle().skip(first);
        let up = servers.filter_map(|(node, server)| Some((node, server?)));
        up.take(clients).collect()
    }

    /// Sets a clock to a time near its own offset. A step as long as the timeout would end the requests in progress.
    fn set_clock(&self, node: usize) {
        let skew_ms = self.setting.skew_ms;
        let own = Duration::from_millis(skew_ms * (node as u64 % 3) / 2);
        let offset = (own + self.up_to(skew_ms.min(100))).as_millis();
        lock(&self.cluster).nodes[node]
            .clock
            .set_offset(offset.try_into().unwrap());
    }

    async fn disturb(&self, until: Instant) {
        let victim = self.setting.victim;
        let network = lock(&self.cluster).network.clone();
        let tag = lock(&self.cluster).tag(victim);
        sleep(Duration::from_millis(300) + self.up_to(300)).await;
        match self.setting.condition {
            Condition::Healthy | Condition::RingChanges => {}
            Condition::Killed => {
                self.restart(victim, self.outage()).await;
            }
            Condition::Failing => {
                while now() < until {
                    self.fail_briefly().await;
                    sleep(self.up_to(200)).await;
                }
            }
            Condition::Paused => {
                network.set_paused(tag, true);
                self.outage().await;
                network.set_paused(tag, false);
            }
            Condition::OneWayCut | Condition::Split => {
                for is_cut in [true, false] {
                    self.set_cut(is_cut);
                    sleep(Duration::from_millis(1_500) + self.up_to(2_500)).await;
                }
            }
            Condition::Stalling => {
                while now() < until {
                    network.set_paused(tag, true);
                    sleep(self.up_to(150)).await;
                    network.set_paused(tag, false);
                    sleep(Duration::from_millis(100) + self.up_to(200)).await;
                }
            }
        }
    }

    /// Kills a node, and starts it without its data after an outage.
    async fn restart(&self, node: usize, outage: impl Future<Output = ()>) {
        lock(&self.servers)[node] = None;
        lock(&self.cluster).kill(node);
        outage.await;
        lock(&self.cluster).start_node(node, &Memory::Nothing);
        let starting = Box::pin(lock(&self.cluster).serve_resp(node));
        let server = starting.await;
        lock(&self.servers)[node] = Some(server);
    }

    /// Lets a node fail, about for as long as homes wait for a coordinator.
    async fn fail_briefly(&self) {
        let node = self.below(self.setting.nodes.into());
        let network = lock(&self.cluster).network.clone();
        let tag = lock(&self.cluster).tag(node);
        let fault = self.below(3);
        if fault == 0 && lock(&self.cluster).is_complete() {
            return self.restart(node, sleep(self.up_to(100))).await;
        }
        for is_on in [true, false] {
            if fault == 1 {
                network.set_paused(tag, is_on);
            } else {
                split(&lock(&self.cluster), &[node], is_on);
            }
            sleep(self.up_to(400 * u64::from(is_on))).await;
        }
    }

    fn set_cut(&self, is_cut: bool) {
        let cluster = lock(&self.cluster);
        let pair = [self.setting.victim, (self.setting.victim + 1) % 3];
        if self.setting.condition == Condition::Split {
            split(&cluster, &pair, is_cut);
        } else {
            cluster.cut(pair[0], pair[1], is_cut);
        }
    }

    /// Waits while the victim is silent. In the end the others have no connection to it.
    async fn outage(&self) {
        for (wait, is_away) in [(CONNECTION_TIMEOUT, true), (self.up_to(1_000), false)] {
            sleep(wait).await;
            let cluster = lock(&self.cluster);
            let victim = cluster.tag(self.setting.victim);
            for node in 0..cluster.nodes.len() {
                cluster
                    .network
                    .believe_away(cluster.tag(node), victim, is_away);
            }
        }
    }

    fn up_to(&self, ms: u64) -> Duration {
        Duration::from_millis(self.rng.next_u64() % (ms + 1))
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }
}

/// Each mix in each condition, at least twice.
const SEEDS: u64 = 50;
const BATCH_SEEDS: u64 = 50;
/// Rounds that run at the same time.
const LANES: usize = 4;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time QUIC gives up a silent peer.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
