//! Read leases. In most of these tests the holder is cut off, so that only the waits of the others keep its reads fresh.

use quorate::command::Change;
use quorate::model::{Database, Epoch};
use quorate::node::state::leases::Leases;
use quorate::ring::Phase;
use tokio::time::sleep;

use super::*;

/// Five nodes, of which one has a copy of the key and is not its home.
struct Leased {
    ring: Ring,
    holder: usize,
    grantors: [usize; 2],
    /// The home that knows of no grant, and the other node that is no home.
    third: usize,
    outsider: usize,
}

impl Leased {
    async fn new() -> Self {
        Self::expiring(None).await
    }

    async fn expiring(ttl: Option<Duration>) -> Self {
        let ring = Ring::in_zones(&[""; 5], Quorum::majority(3).unwrap(), MS);
        let tags = ring.view.homes(ring.key().partition);
        let (homes, others): (Vec<_>, Vec<_>) =
            (0..5).partition(|node| tags.contains(&ring.nodes[*node].tag));
        let expires_at = ttl.map(|ttl| ring.nodes[0].clock.wall().saturating_add(ttl));
        let set = Action::set("old".into(), expires_at.map(Into::into));
        // Any other node would take a lease with its write.
        assert_eq!(ring.run(homes[0], set).await, Outcome::Written);
        ring.warm(others[0]).await;
        let has_granted =
            |home: &usize| ring.leases(*home).stats().grants.load(Ordering::Relaxed) > 0;
        let (grantors, third): (Vec<_>, Vec<_>) = homes.into_iter().partition(has_granted);
        Self {
            holder: others[0],
            grantors: grantors.try_into().unwrap(),
            third: third[0],
            outsider: others[1],
            ring,
        }
    }

    fn cut_off(self) -> Self {
        self.ring.isolate(self.holder);
        assert!(self.has_copy());
        self
    }

    /// A writer has had no reply from a grantor for long, while the holder has just renewed its sessions.
    async fn miss(&self, writer: usize, grantor: usize) {
        let ring = &self.ring;
        ring.network
            .cut(ring.nodes[writer].tag, ring.nodes[grantor].tag);
        for _ in 0..5 {
            ring.run_at(Level::Linearizable, writer, Action::Get).await;
            sleep(130 * MS).await;
            assert!(self.has_copy());
        }
        sleep(3 * MS).await;
    }

    fn has_copy(&self) -> bool {
        self.ring.has_copy(self.holder)
    }
}

impl Ring {
    fn leases(&self, node: usize) -> &Leases {
        self.nodes[node].coordinator.node().leases().unwrap()
    }

    fn has_copy(&self, node: usize) -> bool {
        let Node {
            coordinator, clock, ..
        } = &self.nodes[node];
        coordinator
            .read_local(b"key", Level::Quorum, clock.wall(), |_| ())
            .is_some()
    }

    async fn warm(&self, node: usize) {
        for _ in 0..3 {
            assert_eq!(self.get(node).await, value("old"));
        }
        sleep(MS).await;
    }
}

async fn timed(request: impl Future) -> Duration {
    let begun = SystemClock.monotonic();
    request.await;
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn repeated_reads_need_no_message_and_an_idle_holder_sends_none() {
    let Leased {
        ring,
        holder,
        third,
        ..
    } = Leased::new().await;
    ring.warm(third).await;
    for _ in 0..100 {
        sleep(20 * MS).await;
        assert_eq!(
            timed(ring.get(holder)).await + timed(ring.get(third)).await,
            Duration::ZERO
        );
    }
    settle().await;
    let before = ring.network.carried_bytes();
    sleep(Duration::from_secs(120)).await;
    assert_eq!(ring.network.carried_bytes(), before);
}

#[tokio::test(start_paused = true)]
async fn a_write_takes_one_more_round_trip() {
    let Leased {
        ring,
        holder,
        outsider,
        ..
    } = Leased::new().await;
    assert_eq!(timed(ring.set(outsider, "new")).await, 4 * MS);
    assert_eq!(ring.get(holder).await, value("new"));
}

#[tokio::test(start_paused = true)]
async fn every_write_waits_for_a_silent_holder_once_and_needs_no_stand_in() {
    let set = Action::set("new".into(), None);
    let expire = Action::Expire {
        expiry: Some(Millis(1 << 42).into()),
    };
    for action in [
        set,
        expire,
        Action::Delete,
        Action::Update(Change::of("APPEND key x")),
    ] {
        for writer in 0..3 {
            let leased = Leased::new().await.cut_off();
            let (writer, begun) = (
                [leased.grantors[0], leased.third, leased.outsider][writer],
                SystemClock.monotonic(),
            );
            for _ in 0..2 {
                let outcome = leased.ring.run(writer, action.clone()).await;
                assert!(
                    !matches!(outcome, Outcome::Failed(_)) && !leased.has_copy(),
                    "{action:?}: {outcome:?}"
                );
            }
            assert!(begun.elapsed() < 310 * MS, "{action:?}");
            let sloppy = &leased.ring.nodes[writer].coordinator.stats().sloppy_writes;
            assert_eq!(sloppy.load(Ordering::Relaxed), 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn whoever_meets_a_write_in_progress_waits_too() {
    let set = Action::set("newer".into(), None);
    for action in [Action::Get, set, Action::Update(Change::of("SET key x NX"))] {
        let leased = Leased::new().await.cut_off();
        let second = async {
            sleep(10 * MS).await;
            leased.ring.run(leased.third, action.clone()).await;
            assert!(!leased.has_copy(), "{action:?}");
        };
        tokio::join!(
            Box::pin(leased.ring.set(leased.outsider, "new")),
            Box::pin(second)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_finds_the_key_evicted_waits_for_its_copies() {
    for action in [Action::Get, Action::Update(Change::of("HDEL key field"))] {
        let leased = Leased::new().await.cut_off();
        let version = leased.ring.held(leased.third).unwrap().version;
        for home in leased.grantors.into_iter().chain([leased.third]) {
            assert!(
                leased.ring.nodes[home]
                    .store
                    .evict_key(leased.ring.key(), version, Epoch(0))
            );
        }
        leased.ring.run(leased.outsider, action.clone()).await;
        assert!(!leased.has_copy(), "{action:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_through_stand_ins_outlasts_the_sessions_of_every_missing_home() {
    let leased = Leased::new().await;
    let (ring, [first, second]) = (&leased.ring, leased.grantors);
    leased.miss(leased.outsider, first).await;
    sleep(90 * MS).await;
    ring.network
        .cut(ring.nodes[leased.outsider].tag, ring.nodes[second].tag);
    let last_renewal = async {
        sleep(40 * MS).await;
        assert!(leased.has_copy());
        sleep(3 * MS).await;
        ring.isolate(leased.holder);
    };
    let (outcome, ()) = tokio::join!(Box::pin(ring.set(leased.outsider, "new")), last_renewal);
    assert_eq!(outcome, Outcome::Written);
    assert!(!leased.has_copy());
    assert!(timed(ring.set(leased.outsider, "newer")).await < 10 * MS);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_home_does_not_vouch_for_grants_that_it_has_forgotten() {
    let leased = Leased::new().await;
    leased.miss(leased.third, leased.grantors[1]).await;
    let mut leased = leased.cut_off();
    leased.ring.is_sloppy = false;
    leased.ring.restart(leased.grantors[0], None);
    let restarted = &leased.ring.nodes[leased.grantors[0]];
    restarted
        .replica
        .set_complete(leased.ring.key().partition, true, Millis(0));
    assert_eq!(leased.ring.set(leased.third, "new").await, Outcome::Written);
    assert!(!leased.has_copy());
}

#[tokio::test(start_paused = true)]
async fn neither_a_restarted_home_nor_a_stopped_holder_delays_a_write() {
    let mut leased = Leased::new().await;
    leased.ring.leases(leased.holder).set_stopping(true);
    // The reads of the holder have made the home ask for standing grants. It gives them up once it has them.
    sleep(2 * MS).await;
    leased.ring.leases(leased.grantors[0]).set_stopping(true);
    sleep(2 * MS).await;
    leased.ring.isolate(leased.holder);
    leased.ring.restart(leased.grantors[0], None);
    assert_eq!(timed(leased.ring.set(leased.outsider, "new")).await, 2 * MS);
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_all_copies() {
    let leased = Leased::new().await.cut_off();
    let databases = &leased.ring.nodes[leased.outsider].gateway.databases;
    databases.flush(&[Database::default()]).await.unwrap();
    assert!(!leased.has_copy());
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_ring_waits_for_the_sessions_of_earlier_epochs() {
    let leased = Leased::new().await;
    let (home, view) = (&leased.ring.nodes[leased.grantors[0]], &leased.ring.view);
    home.view.send_replace(Arc::new(view.turn(
        2,
        Phase::Copying,
        view.members().to_vec(),
    )));
    for _ in 0..30 {
        assert!(!leased.has_copy() || home.parts.ring_progress().hints > 0);
        sleep(10 * MS).await;
    }
    assert!(!leased.has_copy() && home.parts.ring_progress().hints == 0);
}

#[tokio::test(start_paused = true)]
async fn a_value_that_a_fast_clock_has_seen_expire_is_not_served() {
    let leased = Leased::expiring(Some(2_000 * MS)).await.cut_off();
    leased.ring.nodes[leased.outsider]
        .clock
        .offset_ms
        .store(3_000, Ordering::Relaxed);
    assert_eq!(leased.ring.get(leased.outsider).await, None);
    assert!(!leased.has_copy());
}

#[tokio::test(start_paused = true)]
async fn time_in_suspend_counts() {
    let leased = Leased::new().await.cut_off();
    leased.ring.nodes[leased.holder]
        .clock
        .suspended_ms
        .store(300, Ordering::Relaxed);
    assert!(!leased.has_copy());
}

#[tokio::test(start_paused = true)]
async fn a_read_asks_r_homes_and_the_others_learn_of_it_later() {
    let ring = Ring::new(3, 2, 2);
    ring.set(0, "old").await;
    settle().await;
    let uses = || {
        ring.nodes
            .iter()
            .map(|node| node.store.uses(b"key"))
            .sum::<u8>()
    };
    assert_eq!((ring.get(0).await, uses()), (value("old"), 2));
    settle().await;
    assert_eq!(uses(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_read_soon_asks_the_third_home_if_the_second_is_silent() {
    for silent in [1, 2] {
        let ring = Ring::new(3, 2, 2);
        ring.set(0, "old").await;
        settle().await;
        ring.isolate(silent);
        assert!(timed(ring.get(0)).await <= 5 * MS);
    }
}

const MS: Duration = Duration::from_millis(1);
