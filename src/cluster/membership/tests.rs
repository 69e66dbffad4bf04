//! Whole memberships over a network in memory, on virtual time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chitchat::{ChitchatId, Serializable};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use quorate_core::model::Epoch;
use quorate_core::model::{Digest, Millis, PartitionId};
use quorate_core::ring::{MemberState, Partitions, Role};
use quorate_env::{Clock, Disk, Found, Journal, MemoryDisk, SeededRng, SystemClock, Tasks};
use quorate_net::{MemoryGossip, MemoryGossipEnd};

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) addr: SocketAddr,
    env: Env,
    pub(super) membership: Membership,
}

impl Node {
    pub(super) async fn start(network: &MemoryGossip, number: u16, disk: Arc<dyn Disk>) -> Self {
        let net = network.join(&name(number), addr(number));
        Self::start_on(network, net, number, disk).await
    }

    pub(super) async fn start_on(
        network: &MemoryGossip,
        net: impl GossipNet,
        number: u16,
        disk: Arc<dyn Disk>,
    ) -> Self {
        let id = name(number);
        let addr = addr(number);
        let env = Env {
            clock: Arc::new(VirtualClock(SystemClock.monotonic())),
            rng: SeededRng::from_seed(u64::from(number)),
            // Otherwise a node could be killed after it has published a view and before it has saved the table.
            tasks: Tasks::inline(),
            disk,
        };
        let membership = Membership::start(config(number), &env, Arc::new(net), None)
            .await
            .unwrap();
        let served = membership.clone();
        network.serve_table(&id, move || served.table_bytes());
        Self {
            id,
            addr,
            env,
            membership,
        }
    }

    /// The members as this node sees them; a `-` follows those it cannot reach.
    pub(super) fn sees(&self) -> String {
        let view = Arc::clone(&self.membership.view().borrow());
        let text = |member: &Member| {
            let mark = if member.reachable { "" } else { "-" };
            format!("{}{mark}", member.id)
        };
        let members: Vec<String> = view.members().iter().map(text).collect();
        members.join(" ")
    }

    /// Waits until [`Node::sees`] is this, for `wait_max` of virtual time at most.
    pub(super) async fn until_sees(&self, expected: &str, wait_max: Duration) {
        let reached = timeout(wait_max, async {
            let mut view = self.membership.view();
            while self.sees() != expected {
                view.changed().await.unwrap();
            }
        });
        let is_reached = reached.await.is_ok();
        assert!(
            is_reached,
            "{} sees {:?}, not {expected:?}",
            self.id,
            self.sees()
        );
    }

    /// Stops the node without a goodbye and returns its disk.
    pub(super) async fn kill(self, network: &MemoryGossip) -> Arc<dyn Disk> {
        network.silence(&self.id);
        self.membership.stop();
        self.env.tasks.shutdown(Duration::from_secs(1)).await;
        self.env.disk
    }
}

pub(super) fn new_disk() -> Arc<dyn Disk> {
    Arc::new(MemoryDisk::default())
}

/// A disk that can only be read.
#[derive(Debug)]
struct FullDisk(Arc<dyn Disk>);

impl Disk for FullDisk {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, DiskError> {
        self.0.read(name)
    }

    fn write(&self, name: &str, _content: &[u8]) -> Result<(), DiskError> {
        Err(DiskError {
            action: "write",
            path: name.into(),
            cause: std::io::ErrorKind::StorageFull.into(),
        })
    }

    fn journal(&self, name: &str) -> Result<(Arc<dyn Journal>, Found), DiskError> {
        self.0.journal(name)
    }
}

/// A clock whose wall time and monotonic time both follow virtual time.
#[derive(Debug)]
struct VirtualClock(Instant);

impl Clock for VirtualClock {
    fn wall(&self) -> Millis {
        Millis(1_000_000).saturating_add(self.0.elapsed())
    }

    fn monotonic(&self) -> Instant {
        SystemClock.monotonic()
    }
}

pub(super) fn name(number: u16) -> NodeId {
    format!("n{number}").parse().unwrap()
}

pub(super) fn addr(number: u16) -> SocketAddr {
    ([127, 0, 0, 1], 7_000 + number).into()
}

fn config(number: u16) -> Config {
    Config {
        params: RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(64).unwrap(),
            n: 3,
        },
        id: name(number),
        role: Role::Member,
        zone: String::new(),
        weight: 1,
        quic: addr(number),
        resp: String::new(),
        http: String::new(),
        seeds: vec![addr(0).to_string()],
        birth: Vec::new(),
        birth_count: 0,
        joins_only: false,
        discovery: None,
        gossip_interval: Duration::from_millis(300),
    }
}

#[test]
fn a_node_awaits_the_ring_unless_it_is_meant_to_be_alone() {
    let is_alone = |n, seeds: &[&str]| {
        let mut config = config(0);
        config.params.n = n;
        config.seeds = seeds.iter().map(ToString::to_string).collect();
        founding::is_meant_alone(&config)
    };
    assert!(is_alone(1, &[]));
    assert!(!is_alone(1, &["127.0.0.1:7000"]) && !is_alone(3, &[]));
}

#[test]
fn a_seed_on_loopback_is_this_node_unless_nodes_share_the_machine() {
    let is_own = |seed: &str, own: &str| seeds::is_own(seed.parse().unwrap(), own.parse().unwrap());
    assert!(is_own("[::1]:7000", "127.0.0.1:7000") && is_own("127.0.1.1:7000", "10.0.0.5:7000"));
    assert!(!is_own("127.0.0.1:7000", "127.0.0.2:7000"));
    assert!(!is_own("127.0.0.1:7001", "10.0.0.5:7000"));
}

async fn three(network: &MemoryGossip) -> [Node; 3] {
    let mut nodes = Vec::new();
    for number in 0..3 {
        nodes.push(Node::start(network, number, new_disk()).await);
    }
    for node in &nodes {
        node.until_sees("n0 n1 n2", Duration::from_secs(10)).await;
    }
    nodes.try_into().ok().unwrap()
}

#[tokio::test(start_paused = true)]
async fn three_nodes_that_know_one_of_them_see_each_other() {
    let nodes = three(&MemoryGossip::default()).await;
    let version = |node: &Node| node.membership.view().borrow().version();
    assert_eq!(version(&nodes[0]), version(&nodes[1]));
    assert_eq!(version(&nodes[0]), version(&nodes[2]));
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_is_unreachable_within_3_s_and_back_after_a_restart() {
    let network = MemoryGossip::default();
    let [first, second, third] = three(&network).await;
    sleep(Duration::from_secs(60)).await;
    let disk = third.kill(&network).await;
    for node in [&first, &second] {
        node.until_sees("n0 n1 n2-", Duration::from_secs(3)).await;
    }
    network.hang_up(&name(2));
    let third = Node::start(&network, 2, disk).await;
    for node in [&first, &second, &third] {
        node.until_sees("n0 n1 n2", Duration::from_secs(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_restarts_with_a_full_disk() {
    let network = MemoryGossip::default();
    let disk = new_disk();
    // The clock of a node in these tests begins at the same time with each start.
    let mut table = MemberTable::default();
    table.merge_entry(own_entry(&config(0), 1));
    disk.write(TABLE_FILE, &table.to_bytes("blue", 64)).unwrap();
    RingKeeper::open(name(0), Arc::clone(&disk), &SeededRng::from_seed(1)).unwrap();
    let first = Node::start(&network, 0, Arc::new(FullDisk(disk))).await;
    let _second = Node::start(&network, 1, new_disk()).await;
    first.until_sees("n0 n1", Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
async fn a_saved_request_to_leave_survives_a_crash() {
    let [first, second, _third] = three(&MemoryGossip::default()).await;
    assert!(first.membership.set_wanted(&second.id, Wanted::Leaves));
    first.membership.save_wanted();
    let stored = read_table(&*first.env.disk, &config(0).params)
        .unwrap()
        .unwrap();
    assert_eq!(stored.get(&second.id).unwrap().state, MemberState::Left);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_counts_twice_for_seconds_only() {
    let network = MemoryGossip::default();
    let [first, second, third] = three(&network).await;
    let disk = third.kill(&network).await;
    network.hang_up(&name(2));
    let third = Node::start(&network, 2, disk).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(known_to_chitchat(&first).await, 4);
    sleep(Duration::from_secs(15)).await;
    for node in [&first, &second, &third] {
        assert_eq!(known_to_chitchat(node).await, 3);
        assert_eq!(node.sees(), "n0 n1 n2");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_stays_in_the_ring_after_gossip_has_forgotten_it() {
    let network = MemoryGossip::default();
    let [first, _second, third] = three(&network).await;
    third.kill(&network).await;
    network.hang_up(&name(2));
    sleep(Duration::from_secs(20)).await;
    assert_eq!(known_to_chitchat(&first).await, 2);
    assert_eq!(first.sees(), "n0 n1 n2-");
    let absences = first.membership.absences();
    assert!(absences.contains_key(&name(2)));
}

#[tokio::test(start_paused = true)]
async fn a_lost_connection_is_noticed_before_missing_heartbeats() {
    let network = MemoryGossip::default();
    let [first, second, third] = three(&network).await;
    network.cut(&first.id, &third.id);
    first.until_sees("n0 n1 n2-", Duration::from_secs(1)).await;
    // The second node still passes on its gossip, but that does not make it reachable.
    sleep(Duration::from_secs(30)).await;
    assert_eq!(first.sees(), "n0 n1 n2-");
    assert_eq!(second.sees(), "n0 n1 n2");
    network.heal(&first.id, &third.id);
    first.until_sees("n0 n1 n2", Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn thirty_idle_minutes_bring_no_false_alarm() {
    let nodes = three(&MemoryGossip::default()).await;
    let mut views: Vec<_> = nodes.iter().map(|node| node.membership.view()).collect();
    views.iter_mut().for_each(|view| view.mark_unchanged());
    sleep(Duration::from_secs(30 * 60)).await;
    for view in views {
        assert!(!view.has_changed().unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_alone_remembers_its_ring() {
    let network = MemoryGossip::default();
    let (before, disk) = {
        let first = Node::start(&network, 0, new_disk()).await;
        let second = Node::start(&network, 1, new_disk()).await;
        let third = Node::start(&network, 2, new_disk()).await;
        third.until_sees("n0 n1 n2", Duration::from_secs(10)).await;
        let version = third.membership.view().borrow().version();
        first.kill(&network).await;
        second.kill(&network).await;
        (version, third.kill(&network).await)
    };
    let alone = Node::start(&MemoryGossip::default(), 2, disk).await;
    assert_eq!(alone.sees(), "n0- n1- n2");
    assert_eq!(alone.membership.view().borrow().version(), before);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn the_sides_of_a_long_split_find_each_other_without_seeds() {
    let network = MemoryGossip::default();
    let mut nodes = Vec::new();
    for number in 0..5 {
        nodes.push(Node::start(&network, number, new_disk()).await);
    }
    for node in &nodes {
        let all = "n0 n1 n2 n3 n4";
        node.until_sees(all, Duration::from_secs(10)).await;
    }
    // The only seed is gone for good.
    nodes.remove(0).kill(&network).await;
    network.hang_up(&name(0));
    let across = [(1, 3), (1, 4), (2, 3), (2, 4)];
    for (one, other) in across {
        network.cut(&name(one), &name(other));
    }
    sleep(Duration::from_secs(300)).await;
    assert_eq!(nodes[0].sees(), "n0- n1 n2 n3- n4-");
    for (one, other) in across {
        network.heal(&name(one), &name(other));
    }
    for node in &nodes {
        let all = "n0- n1 n2 n3 n4";
        node.until_sees(all, Duration::from_secs(10)).await;
    }
}

/// A message that begins a gossip round, in chitchat's layout: header, kind, digest, cluster.
pub(super) fn syn(ids: &[ChitchatId]) -> Bytes {
    let mut bytes = HEADER.to_vec();
    bytes.push(0);
    push_digest(&mut bytes, ids);
    "blue".serialize(&mut bytes);
    bytes.into()
}

/// A reply in a gossip round that also sets a key of the last node in `ids`.
fn syn_ack(ids: &[ChitchatId], key: &str, value: &str) -> Bytes {
    let mut delta = vec![0];
    ids[ids.len() - 1].serialize(&mut delta);
    [0u64, 0]
        .iter()
        .for_each(|number| number.serialize(&mut delta));
    delta.push(1);
    key.serialize(&mut delta);
    value.serialize(&mut delta);
    1_000u64.serialize(&mut delta);
    delta.push(0);

    let mut bytes = HEADER.to_vec();
    bytes.push(1);
    push_digest(&mut bytes, ids);
    // One uncompressed block, then the end.
    bytes.push(2);
    u16::try_from(delta.len()).unwrap().serialize(&mut bytes);
    bytes.extend(delta);
    bytes.push(0);
    bytes.into()
}

fn push_digest(bytes: &mut Vec<u8>, ids: &[ChitchatId]) {
    u16::try_from(ids.len()).unwrap().serialize(bytes);
    for id in ids {
        id.serialize(bytes);
        [7u64, 0, 0]
            .iter()
            .for_each(|number| number.serialize(bytes));
    }
}

/// Magic number and protocol version.
const HEADER: [u8; 3] = [83, 176, 0];

fn invented(name: &str, port: u16) -> ChitchatId {
    let addr = ([127, 0, 0, 1], port).into();
    GossipId::new(&name.parse().unwrap(), 1, addr).to_chitchat()
}

/// A malicious node with a valid certificate of the cluster.
fn malicious_node(network: &MemoryGossip) -> (MemoryGossipEnd, ChitchatId) {
    let end = network.join(&name(9), addr(9));
    (end, GossipId::new(&name(9), 1, addr(9)).to_chitchat())
}

pub(super) async fn known_to_chitchat(node: &Node) -> usize {
    let gossip = node.membership.0.gossip();
    gossip
        .chitchat
        .with_chitchat(|chitchat| chitchat.node_states().len())
        .await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn invented_nodes_stay_out_and_are_bounded() {
    let network = MemoryGossip::default();
    let [first, second, third] = three(&network).await;
    let (end, own) = malicious_node(&network);
    for crowd in 0..40u16 {
        let mut ids = vec![own.clone()];
        ids.extend((0..1_000u16).map(|n| invented(&format!("x{crowd}-{n}"), 10_000 + n)));
        end.send_gossip(first.addr, syn(&ids));
        sleep(Duration::from_millis(500)).await;
    }
    // At most as many as a ring may have, so that chitchat's own digest never overflows.
    assert!(known_to_chitchat(&first).await <= 1_000);
    sleep(Duration::from_secs(10)).await;
    for node in [&first, &second, &third] {
        assert_eq!(node.sees(), "n0 n1 n2");
    }
}

/// The incarnation of a member, as another node sees it.
fn incarnation_of(node: &Node, seen_by: &Node) -> u64 {
    let roster = seen_by.membership.0.roster();
    roster.table().get(&node.id).unwrap().incarnation
}

#[tokio::test(start_paused = true)]
async fn gossip_in_another_nodes_name_is_invalidated() {
    let network = MemoryGossip::default();
    let [first, second, third] = three(&network).await;
    let before = incarnation_of(&first, &second);
    let (end, own) = malicious_node(&network);
    let victim = first.membership.0.gossip();
    let victim = victim.chitchat.chitchat_id().clone();
    // The second node accepts it and passes it on to the victim.
    end.send_gossip(second.addr, syn_ack(&[own, victim], RING_KEY, "nothing"));
    sleep(Duration::from_secs(10)).await;
    for node in [&first, &second, &third] {
        assert!(incarnation_of(&first, node) > before);
        assert_eq!(node.sees(), "n0 n1 n2");
    }
}

/// Puts another incarnation of a node into the table of a member, and returns the false entry.
fn forge(node: &Node, liar: &Node, incarnation: u64) -> MemberEntry {
    let roster = liar.membership.0.roster();
    let mut entry = roster.table().get(&node.id).unwrap().clone();
    entry.incarnation = incarnation;
    let mut table = MemberTable::default();
    table.merge_entry(entry.clone());
    drop(roster);
    liar.membership.0.revise(|roster| roster.on_table(&table));
    entry
}

#[tokio::test(start_paused = true)]
async fn an_incarnation_that_could_not_be_exceeded_is_ignored() {
    let network = MemoryGossip::default();
    let [first, second, third] = three(&network).await;
    let before = incarnation_of(&first, &third);
    let entry = entry_text(&forge(&first, &second, u64::MAX));
    let (end, own) = malicious_node(&network);
    let forged = GossipId::new(&first.id, u64::MAX, first.addr).to_chitchat();
    end.send_gossip(third.addr, syn_ack(&[own, forged], RING_KEY, &entry));
    sleep(Duration::from_secs(30)).await;
    for node in [&first, &third] {
        assert_eq!(incarnation_of(&first, node), before);
        assert_eq!(node.sees(), "n0 n1 n2");
    }
}

#[tokio::test(start_paused = true)]
async fn the_greatest_incarnation_that_is_accepted_can_be_exceeded() {
    let [first, second, third] = three(&MemoryGossip::default()).await;
    let greatest = incarnation_max(first.env.clock.wall());
    forge(&first, &second, greatest);
    sleep(Duration::from_secs(30)).await;
    for node in [&first, &second, &third] {
        assert!(incarnation_of(&first, node) > greatest);
        assert_eq!(node.sees(), "n0 n1 n2");
    }
}

/// Each start of a node here has the same wall clock.
#[tokio::test(start_paused = true)]
async fn a_node_with_an_empty_disk_and_a_clock_that_is_behind_is_seen() {
    let network = MemoryGossip::default();
    let [first, _second, mut third] = three(&network).await;
    for keeps_disk in [true, true, false] {
        let disk = third.kill(&network).await;
        network.hang_up(&name(2));
        sleep(Duration::from_secs(20)).await;
        third = Node::start(&network, 2, if keeps_disk { disk } else { new_disk() }).await;
        first.until_sees("n0 n1 n2", Duration::from_secs(10)).await;
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(
        incarnation_of(&third, &first),
        third.membership.0.gossip().incarnation
    );
    assert_eq!(first.sees(), "n0 n1 n2");
}

#[tokio::test(start_paused = true)]
async fn gossip_that_has_failed_is_restarted() {
    let network = MemoryGossip::default();
    let [first, second, third] = three(&network).await;
    let before = incarnation_of(&first, &second);
    first.membership.0.gossip().chitchat.abort();
    sleep(Duration::from_secs(10)).await;
    for node in [&first, &second, &third] {
        assert!(incarnation_of(&first, node) > before);
        assert_eq!(node.sees(), "n0 n1 n2");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_stays_out_when_its_gossip_is_restarted() {
    let [first, second, _third] = three(&MemoryGossip::default()).await;
    let before = first.membership.incarnation();
    first.membership.set_wanted(&first.id, Wanted::Leaves);
    first.membership.0.gossip().chitchat.abort();
    sleep(Duration::from_secs(10)).await;
    assert!(first.membership.incarnation() > before);
    assert_eq!(second.sees(), "n1 n2");
}

/// The files are those of `node-0` of `quorate dev`, in hexadecimal and without their padding.
#[test]
fn the_files_and_the_gossip_of_version_11_are_read() {
    let disk = new_disk();
    for line in include_str!("files-11.txt").lines() {
        let (name, hex) = line.split_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(hex.get(at..at + 2).unwrap(), 16).unwrap();
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        disk.write(name, &bytes).unwrap();
    }
    let own: NodeId = "node-0".parse().unwrap();
    let members = disk.read(TABLE_FILE).unwrap().unwrap();
    let table = MemberTable::from_bytes(&members, "dev", 4_096).unwrap();
    assert_eq!(table.to_bytes("dev", 4_096), members);
    let keeper = RingKeeper::open(own.clone(), disk, &SeededRng::from_seed(1)).unwrap();
    let ring = keeper.record().unwrap();
    assert_eq!((ring.epoch, ring.members.len()), (1, 3));
    assert!(ring.voters().contains(&(own.tag(), keeper.disk_id())));

    let gossip: Vec<&str> = include_str!("gossip-11.txt").lines().collect();
    assert_eq!(entry_text(table.get(&own).unwrap()), gossip[0]);
    assert_eq!(
        load_text(&published::parse_load(gossip[1]).unwrap()),
        gossip[1]
    );
    let params = RingParams {
        partitions: Partitions::new(4_096).unwrap(),
        ..config(0).params
    };
    let works_with = |text: &str| Params::of(&params).works_with(&text.parse().unwrap());
    assert!(!works_with(gossip[2]), "no release has this version");
    assert!(!works_with("wire=12 partitions=4096 n=3 wire-oldest=9"));
    assert!(!works_with("wire=13 partitions=4096 n=3 wire-oldest=12"));
    assert!(!works_with("wire=14 partitions=4096 n=3 wire-oldest=13"));
    assert!(!works_with("wire=15 partitions=4096 n=3 wire-oldest=14"));
    assert!(works_with("wire=16 partitions=4096 n=3 wire-oldest=15"));
}

/// The bytes that one node sends per second, on average over nodes and time: with digests that change in every epoch, with
/// digests that never change, or without digests.
async fn bytes_a_second(nodes: u16, partitions: u16, is_published: bool, changes: bool) -> f64 {
    // Simulating fifty nodes takes long.
    let (settled, epochs) = if nodes < 50 { (4, 8) } else { (2, 3) };
    let network = MemoryGossip::default();
    let mut all = Vec::new();
    for number in 0..nodes {
        all.push(Node::start(&network, number, new_disk()).await);
    }
    let everyone = usize::from(nodes);
    timeout(Duration::from_secs(60), async {
        for node in &all {
            let mut view = node.membership.view();
            while view.borrow().members().len() < everyone {
                view.changed().await.unwrap();
            }
        }
    })
    .await
    .unwrap();
    let random = SeededRng::from_seed(1);
    let mut digest_sets: Vec<DigestSet> = (0..nodes)
        .map(|_| digest_set(partitions, &random))
        .collect();
    let sent = || -> u64 { all.iter().map(|node| network.sent_bytes(&node.id)).sum() };
    let mut before = 0;
    for epoch in 0..settled + epochs {
        if epoch == settled {
            before = sent();
        }
        for (node, digest_set) in all.iter().zip(&mut digest_sets) {
            if changes {
                *digest_set = self::digest_set(partitions, &random);
            }
            digest_set.epoch = Epoch(epoch);
            if is_published {
                node.membership.publish(Arc::new(digest_set.clone()));
            }
        }
        // Gossip is awake while nodes compare. It is kept so in all cases, which then differ only in the digests.
        for _ in 0..4 {
            for node in &all {
                node.membership.set_comparing(true);
                node.membership.0.signals.on_news(Urgency::Routine);
            }
            sleep(Epoch::DURATION / 4).await;
        }
    }
    let sent = sent() - before;
    if is_published {
        let received = all[0].membership.received();
        assert_eq!(received.len(), everyone - 1);
        let newest = received
            .values()
            .filter(|digest_set| digest_set.epoch == Epoch(settled + epochs - 1));
        assert!(newest.count() > everyone / 2, "most arrive within an epoch");
        let others = received[&all[1].id.tag()].digests.len();
        assert_eq!(others, usize::from(partitions));
    }
    for node in all {
        node.kill(&network).await;
    }
    let sent = sent as f64;
    let epochs = epochs as f64;
    sent / f64::from(nodes) / (Epoch::DURATION.as_secs_f64() * epochs)
}

pub(super) fn digest_set(partitions: u16, random: &SeededRng) -> DigestSet {
    let digests = (0..partitions).map(|number| (PartitionId(number), Digest(random.next_u64())));
    DigestSet {
        epoch: Epoch(0),
        tombstone_age_ms: 10_800_000,
        digests: digests.collect(),
    }
}

/// Checks the numbers in the documentation of `anti_entropy`.
#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn digests_cost_gossip_what_was_computed() {
    check_cost_of_digests(3, 4_096).await;
    check_cost_of_digests(10, 1_229).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes as long as hundreds of other tests; `.ci/run full` runs it"]
async fn digests_cost_fifty_nodes_what_was_computed() {
    check_cost_of_digests(50, 246).await;
}

async fn check_cost_of_digests(nodes: u16, partitions: u16) {
    let without = bytes_a_second(nodes, partitions, false, false).await;
    let steady = bytes_a_second(nodes, partitions, true, false).await;
    let changing = bytes_a_second(nodes, partitions, true, true).await;
    let others = f64::from(nodes - 1);
    // Twelve characters compress to nine bytes: chitchat's compression undoes base64.
    let computed = others * f64::from(partitions) * 9.0 / Epoch::DURATION.as_secs_f64();
    let heads = others * HEAD_BYTES / Epoch::DURATION.as_secs_f64();
    println!(
        "{nodes} nodes: {without:.0} B/s without digests, {steady:.0} with steady ones \
         (+{:.0}, heads {heads:.0}), {changing:.0} with changing ones (+{:.0}, computed \
         {computed:.0})",
        steady - without,
        changing - without
    );
    // A node may receive the same digests from several peers in one round.
    let ratio = (changing - without) / computed;
    assert!((0.9..4.0).contains(&ratio), "{nodes} nodes: {ratio}");
    assert!(
        steady - without < 4.0 * heads + 0.03 * without,
        "{nodes} nodes"
    );
}

/// A node's name, key, head and versions in a delta.
const HEAD_BYTES: f64 = 80.0;
