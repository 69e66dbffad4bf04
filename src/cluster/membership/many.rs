//! Gossip of many members: that it fits into messages, and what happens when it does not.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use tokio::time::{sleep, timeout};

use super::tests::{Node, addr, digest_set, known_to_chitchat, name, new_disk, syn};
use super::*;
use quorate_core::ring::{MemberState, RingMember, Role};
use quorate_env::SeededRng;
use quorate_net::{CallError, GossipMessage, MemoryGossip, MemoryGossipEnd};

/// A node's network, which remembers the longest message.
#[derive(Debug)]
struct Measured {
    end: MemoryGossipEnd,
    longest: Arc<AtomicUsize>,
}

#[async_trait]
impl GossipNet for Measured {
    fn send_gossip(&self, to: SocketAddr, message: Bytes) {
        self.longest.fetch_max(message.len(), Ordering::Relaxed);
        self.end.send_gossip(to, message);
    }

    fn take_gossip(&self) -> Option<tokio::sync::mpsc::Receiver<GossipMessage>> {
        self.end.take_gossip()
    }

    fn meet(&self, id: &NodeId, addr: SocketAddr) {
        self.end.meet(id, addr);
    }

    fn peers(&self) -> watch::Receiver<Arc<BTreeMap<NodeId, SocketAddr>>> {
        self.end.peers()
    }

    async fn fetch_table(&self, peer: &NodeId) -> Result<Bytes, CallError> {
        self.end.fetch_table(peer).await
    }
}

/// A member that sends its heartbeats, but takes no part in the spreading of news.
struct Simulated {
    id: NodeId,
    addr: SocketAddr,
    end: MemoryGossipEnd,
}

impl Simulated {
    fn join(network: &MemoryGossip, number: u16) -> Self {
        let id = name(number);
        let addr = addr(number);
        let end = network.join(&id, addr);
        // Replies to it are lost.
        drop(end.take_gossip());
        Self { id, addr, end }
    }

    fn send_heartbeat(&self, incarnation: u64, to: SocketAddr) {
        let own = GossipId::new(&self.id, incarnation, self.addr);
        self.end.send_gossip(to, syn(&[own.to_chitchat()]));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn gossip_fits_into_messages_when_300_members_restart_twice_in_a_row() {
    const MEMBERS: u16 = 300;
    let network = MemoryGossip::default();
    let longest = Arc::new(AtomicUsize::new(0));
    let mut nodes = Vec::new();
    for number in 0..3 {
        let end = network.join(&name(number), addr(number));
        let longest = Arc::clone(&longest);
        let net = Measured { end, longest };
        nodes.push(Node::start_on(&network, net, number, new_disk()).await);
    }
    let members: Vec<_> = (3..3 + MEMBERS)
        .map(|number| Simulated::join(&network, number))
        .collect();
    for incarnation in 1..=3 {
        for (member, node) in members.iter().zip(nodes.iter().cycle()) {
            member.send_heartbeat(incarnation, node.addr);
        }
        sleep(Duration::from_secs(1)).await;
    }
    // All three starts of all members are known for some seconds.
    for node in &nodes {
        assert_eq!(known_to_chitchat(node).await, 3 + 3 * usize::from(MEMBERS));
        assert_eq!(node.sees(), "n0 n1 n2");
    }
    let longest = longest.load(Ordering::Relaxed);
    assert!((40_000..65_507).contains(&longest), "{longest} bytes");
    for node in &nodes {
        let forgotten = timeout(Duration::from_secs(20), async {
            while known_to_chitchat(node).await > 3 {
                sleep(Duration::from_millis(500)).await;
            }
        });
        forgotten.await.unwrap();
        assert_eq!(node.sees(), "n0 n1 n2");
    }
}

#[tokio::test(start_paused = true)]
async fn the_longest_message_fits() {
    let network = MemoryGossip::default();
    let longest = Arc::new(AtomicUsize::new(0));
    let mut nodes = Vec::new();
    for number in 0..2 {
        let end = network.join(&name(number), addr(number));
        let longest = Arc::clone(&longest);
        let net = Measured { end, longest };
        nodes.push(Node::start_on(&network, net, number, new_disk()).await);
    }
    nodes[1].until_sees("n0 n1", Duration::from_secs(10)).await;
    // More nodes than there is room for, which have restarted, and as much news as a node can publish.
    let crowd = Simulated::join(&network, 2);
    for incarnation in 1..=2 {
        let ids = (2..1_100).map(|number| GossipId::new(&name(number), incarnation, addr(number)));
        let ids: Vec<_> = ids.map(GossipId::to_chitchat).collect();
        crowd.end.send_gossip(nodes[0].addr, syn(&ids));
        sleep(Duration::from_millis(100)).await;
    }
    let random = SeededRng::from_seed(1);
    for node in &nodes {
        let news = digest_set(4_096, &random);
        node.membership.publish(Arc::new(news));
    }
    let received = timeout(Duration::from_secs(5), async {
        while nodes[1].membership.received().is_empty() {
            sleep(Duration::from_millis(100)).await;
        }
    });
    received.await.unwrap();
    assert_eq!(known_to_chitchat(&nodes[0]).await, 60_000 / 52);
    let longest = longest.load(Ordering::Relaxed);
    assert!((60_000..=65_507).contains(&longest), "{longest} bytes");
}

#[tokio::test(start_paused = true)]
async fn a_node_beyond_the_bound_is_refused_and_the_members_stay_as_they_are() {
    let network = MemoryGossip::default();
    let first = Node::start(&network, 0, new_disk()).await;
    let second = Node::start(&network, 1, new_disk()).await;
    second.until_sees("n0 n1", Duration::from_secs(10)).await;
    let member = |number: u16| RingMember {
        id: name(number),
        disk: 1,
        role: Role::Proxy,
        zone: String::new(),
        weight: 1,
        state: MemberState::Up,
        place: None,
        next: None,
    };
    // All but two are down.
    let record = RingRecord::first(1, (0..1_000).map(member).collect());
    for node in [&first, &second] {
        node.membership.0.keeper.receive(record.clone());
    }
    let reachable = |node: &Node| {
        let view = Arc::clone(&node.membership.view().borrow());
        let reachable = view.members().iter().filter(|member| member.reachable);
        (view.members().len(), reachable.count())
    };
    sleep(Duration::from_secs(1)).await;
    let newcomer = Node::start(&network, 1_000, new_disk()).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(newcomer.sees(), "n1000");
    for node in [&first, &newcomer] {
        let logged = node.membership.0.refusals.logged();
        assert!(
            logged.iter().any(|text| text.contains("ring remove")),
            "{logged:?}"
        );
    }
    // A member can restart.
    let disk = second.kill(&network).await;
    network.hang_up(&name(1));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(reachable(&first), (1_000, 1));
    let second = Node::start(&network, 1, disk).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(reachable(&first), (1_000, 2));
    assert_eq!(reachable(&second), (1_000, 2));
}
