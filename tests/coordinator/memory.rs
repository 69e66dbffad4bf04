//! Home nodes at their memory limit.

use quorate::command::{Change, Reply};
use quorate::model::{Epoch, EvictionPolicy, HlcTime, Version};
use quorate::wire::Refusal;

use super::*;

impl Ring {
    /// From now on this node has no memory for more.
    fn fill(&self, node: usize) {
        let memory = self.nodes[node].replica.memory();
        memory.set_policy(EvictionPolicy::None);
        memory.set(Some(1_000));
        memory.on_measured(1_001, 0);
    }
}

fn refusal(outcome: &Outcome) -> Option<Refusal> {
    match outcome {
        Outcome::Failed(RequestError::Write(quorum)) => quorum.refusal,
        Outcome::Failed(RequestError::Update(UpdateError::NotApplied(quorum))) => quorum.refusal,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn full_homes_refuse_only_what_needs_more_memory() {
    let ring = Ring::new(3, 2, 2);
    assert_eq!(ring.set(0, "12345").await, Outcome::Written);
    settle().await;
    (0..3).for_each(|node| ring.fill(node));
    let refused = ring.set(1, "123456").await;
    assert_eq!(refusal(&refused), Some(Refusal::OutOfMemory));
    assert_eq!(ring.get(2).await, value("12345"));
    assert_eq!(ring.set(1, "abcde").await, Outcome::Written);
    assert_eq!(ring.get(2).await, value("abcde"));
    assert_eq!(ring.run(0, Action::Delete).await, Outcome::Deleted(true));
    assert_eq!(ring.get(2).await, None);
    let refused = ring.set(1, "1").await;
    assert_eq!(refusal(&refused), Some(Refusal::OutOfMemory));
    (0..3).for_each(|node| ring.nodes[node].replica.memory().set(None));
    assert_eq!(ring.set(1, "1").await, Outcome::Written);
}

/// Nothing is evicted for a value that would need half of the limit or more.
#[tokio::test(start_paused = true)]
async fn a_value_that_would_evict_half_of_all_records_is_refused() {
    let ring = Ring::new(3, 2, 2);
    assert_eq!(ring.set(0, "small").await, Outcome::Written);
    settle().await;
    for node in &ring.nodes {
        node.replica.memory().set_policy(EvictionPolicy::All);
        node.replica.memory().set(Some(1_000));
    }
    let long = "v".repeat(1_000);
    let append = Change::of(&format!("APPEND key {long}"));
    let set = Action::set(Bytes::from(long), None);
    let refused = ring.run(1, set).await;
    assert_eq!(refusal(&refused), Some(Refusal::ExceedsMemory));
    let refused = ring.run(1, Action::Update(append)).await;
    assert_eq!(refusal(&refused), Some(Refusal::ExceedsMemory));
    assert_eq!(ring.get(2).await, value("small"));
}

#[tokio::test(start_paused = true)]
async fn only_keys_with_an_expiry_make_room_if_others_must_stay() {
    let ring = Ring::new(3, 2, 2);
    let expires_at = Some(
        ring.nodes[0]
            .clock
            .wall()
            .saturating_add(Duration::from_secs(900)),
    );
    let set = |name: &str, expires_at: Option<Millis>| {
        let request = Request {
            key: Bytes::from(name.to_owned()),
            action: Action::set(Bytes::from(vec![b'v'; 1_000]), expires_at.map(Into::into)),
            level: Level::Quorum,
            is_sloppy: false,
        };
        ring.nodes[0].coordinator.run(vec![request])
    };
    set("stays", None).await;
    set("volatile", expires_at).await;
    settle().await;
    for node in &ring.nodes {
        node.replica.memory().set_policy(EvictionPolicy::Volatile);
        // There is no room for a third key.
        node.replica.memory().set(Some(2_900));
    }
    let outcomes = [set("new", None).await, set("more", None).await];
    let outcomes = outcomes.map(|ran| ran.outcomes.into_iter().next().unwrap());
    assert_eq!(outcomes[0], Outcome::Written);
    assert_eq!(refusal(&outcomes[1]), Some(Refusal::OutOfMemory));
    assert!(ring.nodes.iter().all(|node| node.store.keys() == 2));
}

/// One home takes a new key, the others have no memory for it. Reads must find the key, or nothing, but not fail for good.
#[tokio::test(start_paused = true)]
async fn a_key_that_only_one_home_had_memory_for_can_be_read() {
    let ring = Ring::new(3, 2, 2);
    let run = |key: usize, action| {
        let request = Request {
            key: Bytes::from(format!("key:{key}")),
            action,
            level: Level::Quorum,
            is_sloppy: false,
        };
        ring.nodes[0].coordinator.run(vec![request])
    };
    let set = || Action::set(Bytes::from(vec![b'v'; 100]), None);
    for key in 0..100 {
        assert_eq!(run(key, set()).await.outcomes, [Outcome::Written]);
    }
    settle().await;
    for node in &ring.nodes[1..] {
        let memory = node.replica.memory();
        memory.set_policy(EvictionPolicy::None);
        memory.set(Some(node.store.bytes()));
    }
    let refused = run(100, set()).await.outcomes;
    assert_eq!(refusal(&refused[0]), Some(Refusal::OutOfMemory));
    // As long as the write may be in progress, the majority counts.
    assert_eq!(run(100, Action::Get).await.outcomes, [Outcome::Value(None)]);
    tokio::time::sleep(Duration::from_secs(16)).await;
    let read = run(100, Action::Get).await.outcomes;
    assert_eq!(read, [Outcome::Value(Some(Bytes::from(vec![b'v'; 100])))]);
    // A new key is still refused.
    let refused = run(101, set()).await.outcomes;
    assert_eq!(refusal(&refused[0]), Some(Refusal::OutOfMemory));
}

/// It takes time to evict nine tenths of all records. Meanwhile writes are slower, but none is refused.
#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn writes_go_on_while_a_lowered_limit_is_exceeded() {
    let ring = Ring::new(3, 2, 2);
    let set = |key: usize| {
        let request = Request {
            key: Bytes::from(format!("key:{key}")),
            action: Action::set(Bytes::from(vec![b'v'; 100]), None),
            level: Level::Quorum,
            is_sloppy: false,
        };
        ring.nodes[key % 3].coordinator.run(vec![request])
    };
    for key in 0..10_000 {
        set(key).await;
    }
    settle().await;
    let before = ring.nodes[0].store.bytes();
    for node in &ring.nodes {
        node.replica.memory().set_policy(EvictionPolicy::All);
        node.replica.memory().set(Some(before / 10));
    }
    let mut held = before;
    for key in 10_000..12_000 {
        let outcome = set(key).await.outcomes.into_iter().next();
        assert_eq!(outcome, Some(Outcome::Written));
        let bytes = ring.nodes[0].store.bytes();
        assert!(bytes <= held + 1_000, "{bytes} after {held}");
        assert!(key > 10_000 || bytes > before / 2, "{bytes} after {held}");
        held = bytes;
    }
    assert!(held < before - 100 * 2_000, "{held} of {before}");
}

impl Ring {
    /// Writes so many bytes to a key through the first node.
    async fn put(&self, key: usize, bytes: usize) -> Outcome {
        let request = Request {
            key: Bytes::from(format!("key:{key}")),
            action: Action::set(Bytes::from(vec![b'v'; bytes]), None),
            level: Level::Quorum,
            is_sloppy: false,
        };
        let mut ran = self.nodes[0].coordinator.run(vec![request]).await;
        ran.outcomes.pop().unwrap()
    }

    /// All nodes have this limit, and may evict all records.
    fn limit(&self, bytes: u64) {
        for node in &self.nodes {
            node.replica.memory().set_policy(EvictionPolicy::All);
            node.replica.memory().set(Some(bytes));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writes_go_on_while_buffers_fill_the_memory() {
    let ring = Ring::new(3, 2, 2);
    ring.limit(160_000);
    for node in &ring.nodes {
        node.replica.memory().on_measured(160_001, 0);
    }
    for key in 0..200 {
        assert_eq!(ring.put(key, 500).await, Outcome::Written);
        assert!(ring.nodes[0].store.bytes() < 12_000);
    }
}

#[tokio::test(start_paused = true)]
async fn writes_search_again_once_a_record_was_evicted() {
    let ring = Ring::new(1, 1, 1);
    for key in 0..100 {
        ring.put(key, 500).await;
    }
    ring.limit(20_000);
    let node = &ring.nodes[0];
    node.replica.set_no_victims(true);
    let refused = ring.put(100, 500).await;
    assert_eq!(refusal(&refused), Some(Refusal::OutOfMemory));
    assert!(node.replica.evict(node.clock.wall()) > 0);
    assert_eq!(ring.put(100, 500).await, Outcome::Written);
}

#[tokio::test(start_paused = true)]
async fn producers_are_refused_before_anyone_is_slowed() {
    let ring = Ring::new(1, 1, 1);
    ring.limit(1_000_000);
    let memory = ring.nodes[0].replica.memory();
    memory.set_policy(EvictionPolicy::None);
    let mut seen = Vec::new();
    for key in 0..600 {
        let begun = SystemClock.monotonic();
        let is_written = ring.put(key, 2_000).await == Outcome::Written;
        seen.push((is_written, begun.elapsed() >= Duration::from_millis(20)));
    }
    seen.dedup();
    assert_eq!(seen, [(true, false), (false, false)]);
    assert!((930_000..960_000).contains(&ring.nodes[0].store.bytes()));
}

#[tokio::test(start_paused = true)]
async fn updates_are_slowed_above_the_limit() {
    let ring = Ring::new(1, 1, 1);
    ring.limit(160_000);
    ring.nodes[0].replica.memory().on_measured(160_001, 0);
    let append = Change::of(&format!("APPEND key {}", "v".repeat(2_000)));
    let begun = SystemClock.monotonic();
    let outcome = ring.run(0, Action::Update(append)).await;
    assert_eq!(outcome, Outcome::Updated(Reply::Integer(2_000)));
    assert!(begun.elapsed() >= Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn room_is_made_for_the_copies_of_a_large_value() {
    let ring = Ring::new(1, 1, 1);
    ring.limit(4_000_000);
    for key in 0..370 {
        ring.put(key, 10_000).await;
    }
    assert!(ring.nodes[0].store.bytes() > 3_700_000);
    assert_eq!(ring.put(370, 250_000).await, Outcome::Written);
    let free = 4_000_000 - ring.nodes[0].store.bytes();
    assert!((490_000..800_000).contains(&free), "{free}");
}

#[tokio::test(start_paused = true)]
async fn a_lost_eviction_is_sent_again() {
    let mut ring = Ring::new(3, 2, 2);
    // Only the first node evicts by itself.
    ring.works = &[Work::Evict];
    let (id, disk) = (ring.nodes[0].id.clone(), Arc::clone(&ring.nodes[0].disk));
    ring.nodes[0].tasks.stop();
    ring.nodes[0] = ring.start(&id, Memory::Complete, 2, disk);
    for key in 0..100 {
        ring.put(key, 500).await;
    }
    settle().await;
    ring.isolate(0);
    ring.limit(30_000);
    ring.nodes[0].replica.check_fullness();
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let keys = || ring.nodes.iter().map(|node| node.store.keys());
    let left = ring.nodes[0].store.keys();
    assert!(left < 60 && keys().eq([left, 100, 100]));
    ring.heal(0);
    settle().await;
    assert!(keys().eq([left; 3]));
}

/// It must be certain that nothing was changed: clients retry updates that failed.
#[tokio::test(start_paused = true)]
async fn full_homes_refuse_updates_that_make_a_value_longer() {
    let ring = Ring::new(3, 2, 2);
    let update = |command| ring.run(1, Action::Update(Change::of(command)));
    update("SET key 8").await;
    settle().await;
    (0..3).for_each(|node| ring.fill(node));
    std::assert_matches!(update("INCR key").await, Outcome::Updated(_));
    for _ in 0..2 {
        let refused = update("INCR key").await;
        assert_eq!(refusal(&refused), Some(Refusal::OutOfMemory));
    }
    assert_eq!(ring.get(0).await, value("9"));
    std::assert_matches!(update("DEL key").await, Outcome::Updated(_));
    assert_eq!(ring.get(0).await, None);
    // An empty value needs memory too.
    let empty = Change::of_words(&["SET", "key", "", "NX"]).unwrap();
    let refused = ring.run(2, Action::Update(empty)).await;
    assert_eq!(refusal(&refused), Some(Refusal::OutOfMemory));
}

#[tokio::test(start_paused = true)]
async fn one_full_home_stops_the_producers_of_its_keys_so_that_all_hold_the_same() {
    let ring = Ring::new(3, 2, 2);
    ring.fill(2);
    // The others learn of it from its response.
    for node in 0..2 {
        assert_eq!(ring.set(node, "value").await, Outcome::Written);
        settle().await;
    }
    for node in 0..3 {
        let refused = ring.set(node, "longer value").await;
        assert_eq!(refusal(&refused), Some(Refusal::OutOfMemory));
        assert_eq!(ring.get(node).await, value("value"));
    }
    settle().await;
    assert!(ring.held(2).is_some() && (0..2).all(|node| ring.held(node) == ring.held(2)));
}

impl Ring {
    /// A home evicts the key, and the others do not learn of it.
    fn evict(&self, node: usize) {
        let (node, key) = (&self.nodes[node], self.key());
        let held = node
            .store
            .summary(key, Millis(0))
            .expect("it holds the key");
        let epoch = Epoch::of(node.clock.wall());
        assert!(node.store.evict_key(key, held.stamp.newest(), epoch));
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_is_found_until_a_majority_has_evicted_it() {
    let ring = Ring::new(3, 2, 2);
    ring.set(0, "old").await;
    settle().await;
    ring.evict(1);
    for node in 0..3 {
        assert_eq!(ring.get(node).await, value("old"));
    }
    // The home that has evicted it does not take it back.
    settle().await;
    assert_eq!(ring.held(1), None);
    let misses = || {
        let stats = ring.nodes[0].coordinator.stats();
        stats.floor_misses.load(Ordering::Relaxed)
    };
    assert_eq!(misses(), 0);
    ring.evict(2);
    for node in 0..3 {
        assert_eq!(ring.get(node).await, None);
    }
    assert_eq!(misses(), 1, "the first home still held it");
    assert_eq!(ring.set(1, "new").await, Outcome::Written);
    for node in 0..3 {
        assert_eq!(ring.get(node).await, value("new"));
    }
}

/// The first home has evicted something newer, so it refuses a write that the other two take.
#[tokio::test(start_paused = true)]
async fn a_home_gets_a_write_back_that_it_has_refused_below_its_floor() {
    let mut ring = Ring::new(3, 2, 2);
    // Without the sweep there are no digest epochs, and so no repair sessions.
    ring.works = &[Work::AntiEntropy];
    let (id, disk) = (ring.nodes[0].id.clone(), Arc::clone(&ring.nodes[0].disk));
    ring.nodes[0].tasks.stop();
    ring.nodes[0] = ring.start(&id, Memory::Complete, 2, disk);
    let (key, wall) = (ring.key(), ring.nodes[0].clock.wall());
    let version = Version {
        hlc: HlcTime::from_millis(wall),
        node: NodeTag(1),
    };
    ring.nodes[0]
        .replica
        .merge_floor(key.partition, version, |_| true, wall);
    let record = Record::value(version, None, Bytes::from_static(b"late"));
    for node in &ring.nodes {
        node.replica.write(key, (&record).into(), wall).unwrap();
    }
    assert_eq!(ring.held(0), None);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(ring.held(0).is_some() && ring.held(0) == ring.held(1));
}

/// Otherwise a later update could continue from the counter that one home still holds.
#[tokio::test(start_paused = true)]
async fn an_evicted_counter_begins_again() {
    let ring = Ring::new(3, 2, 2);
    let update = |command| ring.run(1, Action::Update(Change::of(command)));
    let count = |count| Outcome::Updated(Reply::Integer(count));
    for expected in 1..=5 {
        assert_eq!(update("INCR key").await, count(expected));
    }
    settle().await;
    ring.evict(0);
    assert_eq!(update("INCR key").await, count(6));
    settle().await;
    ring.evict(0);
    ring.evict(1);
    // A read decides it too.
    let read = ring.run_at(Level::Linearizable, 2, Action::Get).await;
    assert_eq!(read, Outcome::Value(None));
    assert_eq!(update("INCR key").await, count(1));
}
