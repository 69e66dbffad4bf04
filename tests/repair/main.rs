//! Anti-entropy between two replicas, step by step.

#![cfg(test)]

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate::cluster::anti_entropy::RepairReport;
use quorate::model::{Body, Epoch, HlcTime, Millis, NodeTag, PartitionId, Record, Version};
use quorate::net::{LateResponse, PeerService};
use quorate::ring::{FORCED_AHEAD, Phase};
use quorate::store::Store;
use quorate::wire::{
    Answer, FrameError, FrameReader, LENGTH_BYTES, Operation, RequestHeader, ResponseHeader,
    WireEviction, call, encode, to_wire,
};

use support::pair::{Pair, TOMBSTONE_AGE};

fn value(pair: &Pair, counter: u64, text: &'static str) -> Record {
    Record::value(
        pair.version(counter),
        None,
        Bytes::from_static(text.as_bytes()),
    )
}

fn report(pair: &Pair, side: usize) -> RepairReport {
    pair.sides[side].anti_entropy.report("")
}

/// Asserts that both sides hold the same records.
fn assert_alike(pair: &Pair, keys: &[String]) {
    for key in keys {
        assert_eq!(pair.held(0, key), pair.held(1, key), "{key}");
    }
}

/// The response of the second side to a frame with one operation.
fn served(pair: &Pair, operation: Operation<'_>) -> Vec<u8> {
    let header = RequestHeader {
        id: 1,
        budget_ms: 1_000,
        count: 1,
        clock: HlcTime::from_millis(pair.now()),
        flushes: None,
        ring: None,
    };
    let mut request = Vec::new();
    encode(&header, &mut request);
    encode(&operation, &mut request);
    let mut response = Vec::new();
    let late = pair
        .service(1)
        .serve(pair.tag(0), &request.into(), &mut response);
    assert!(late.unwrap().is_none());
    response.split_off(LENGTH_BYTES)
}

fn keys(count: u64) -> Vec<String> {
    (0..count).map(|number| format!("key-{number}")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_difference_in_two_epochs_transfers_only_the_records_that_differ() {
    let pair = Pair::new(64, 1 << 20);
    let keys = keys(500);
    for (number, key) in keys.iter().enumerate() {
        for side in 0..2 {
            pair.put(side, key, &value(&pair, number as u64, "both"));
        }
    }
    pair.pass().await;
    pair.pass().await;
    assert_eq!(report(&pair, 0).in_agreement, 64);
    // One key is missing on each side, one is older on each side, and one is deleted on one side. Their expiry
    // must be kept.
    let expiry = Some(Millis(pair.now().0 + 1_000_000));
    let (mut of_a, mut of_b) = (value(&pair, 1, "a"), value(&pair, 2, "b"));
    (of_a.expiry.at, of_b.expiry.at) = (expiry, expiry);
    pair.put(0, "only-a", &of_a);
    pair.put(1, "only-b", &of_b);
    pair.put(0, &keys[0], &of_a);
    pair.put(1, &keys[1], &of_b);
    pair.put(1, &keys[2], &Record::tombstone(pair.version(3)));
    pair.pass().await;
    assert_eq!(
        report(&pair, 0).sessions,
        0,
        "a difference in one epoch may be a write that arrived late"
    );
    pair.pass().await;
    pair.until("repaired", || report(&pair, 0).fixed == 5).await;
    assert_alike(&pair, &keys);
    assert_eq!(
        pair.held(1, "only-a"),
        Some(of_a.clone()),
        "with its expiry"
    );
    assert_eq!(pair.held(0, "only-b"), Some(of_b.clone()));
    assert_eq!(
        pair.held(1, &keys[0]).map(|r| (r.version, r.expiry)),
        Some((of_a.version, of_a.expiry))
    );
    assert_eq!(
        pair.held(0, &keys[1]).map(|r| (r.version, r.expiry)),
        Some((of_b.version, of_b.expiry))
    );
    assert_eq!(
        pair.held(0, &keys[2]).map(|r| r.body),
        Some(Body::Tombstone)
    );
    let (a, b) = (report(&pair, 0), report(&pair, 1));
    assert_eq!(
        (a.differences, b.sessions, a.failed),
        (5, 0, 0),
        "the node with the lower name starts the session"
    );
    assert!(a.sessions <= 5 && a.compare_bytes < 5 * 600, "{a:?}");
    pair.pass().await;
    pair.pass().await;
    assert_eq!(report(&pair, 0).in_agreement, 64);
    assert_eq!(report(&pair, 1).in_agreement, 64);
    assert_eq!(report(&pair, 0).sessions, a.sessions, "no more sessions");
}

#[tokio::test(start_paused = true)]
async fn values_too_large_for_one_response_come_in_several() {
    let pair = Pair::new(1, 1 << 30);
    let large = Bytes::from(vec![7; 1_500_000]);
    let keys = keys(10);
    for (number, key) in keys.iter().enumerate() {
        let record = Record::value(pair.version(number as u64), None, large.clone());
        pair.put(1, key, &record);
    }
    pair.pass().await;
    pair.pass().await;
    pair.until("repaired", || report(&pair, 0).fixed == 10)
        .await;
    assert_alike(&pair, &keys);
}

#[tokio::test(start_paused = true)]
async fn replicas_that_have_nothing_in_common_are_repaired() {
    let pair = Pair::new(1, 1 << 30);
    let keys = keys(6_000);
    for (number, key) in keys.iter().enumerate() {
        let record = value(&pair, number as u64, "one of them");
        pair.put(number % 2, key, &record);
    }
    pair.pass().await;
    pair.pass().await;
    pair.until("repaired", || report(&pair, 0).fixed == 6_000)
        .await;
    assert_alike(&pair, &keys);
    let stats = pair.sides[0].anti_entropy.stats();
    assert_eq!(stats.fallbacks.load(Ordering::Relaxed), 1);
    // Only the peer's states are listed.
    assert!(report(&pair, 0).compare_bytes < 3_000 * 16 + 1_000);
}

/// A peer that restarts after a number of frames, and so forgets the states that it has read.
#[derive(Debug)]
struct Restarting {
    before: Arc<dyn PeerService>,
    after: Arc<dyn PeerService>,
    frames_left: AtomicU64,
}

impl PeerService for Restarting {
    fn serve(
        &self,
        from: NodeTag,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let step = |left: u64| left.checked_sub(1);
        let left = self
            .frames_left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, step);
        match left {
            Ok(_) => self.before.serve(from, frame, out),
            Err(_) => self.after.serve(from, frame, out),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_goes_on_if_the_peer_restarts_during_it() {
    for frames_left in 1..6 {
        let pair = Pair::new(1, 1 << 30);
        // Three pages of states.
        let keys = keys(9_000);
        for (number, key) in keys.iter().enumerate() {
            let record = value(&pair, number as u64, "value");
            pair.put(0, key, &record);
            if number >= 300 {
                pair.put(1, key, &record);
            }
        }
        pair.serve(
            1,
            Arc::new(Restarting {
                before: pair.service(1),
                after: pair.service(1),
                frames_left: AtomicU64::new(frames_left),
            }),
        );
        pair.pass().await;
        pair.pass().await;
        pair.until("repaired", || report(&pair, 0).fixed == 300)
            .await;
        assert_alike(&pair, &keys);
        let report = report(&pair, 0);
        assert_eq!(
            (report.sessions, report.differences, report.failed),
            (1, 300, 0)
        );
    }
}

// For 0.4.0; goes in 0.6.0.
#[tokio::test(start_paused = true)]
async fn a_request_for_coded_symbols_gets_none() {
    let pair = Pair::new(1, 1 << 20);
    pair.put(1, "key", &value(&pair, 1, "value"));
    let session = (1, 2);
    let first = Operation::Compare(call::Compare {
        partition: PartitionId(0),
        session,
        epoch: Epoch::of(pair.now()),
        count: 5,
    });
    let later = Operation::Symbols(call::Symbols {
        session,
        from: 5,
        count: 5,
    });
    for operation in [first, later] {
        let response = served(&pair, operation);
        let mut answers = FrameReader::new(&response);
        let _header: ResponseHeader<'_> = answers.read().unwrap();
        let answer: Answer<'_> = answers.read().unwrap();
        assert_matches!(answer, Answer::Symbols(_, symbols) if symbols.is_empty());
    }
}

// For 0.4.0; goes in 0.6.0.
#[tokio::test(start_paused = true)]
async fn an_eviction_with_a_filter_is_answered_with_a_request_for_the_list() {
    let pair = Pair::new(1, 1 << 20);
    pair.put(1, "key", &value(&pair, 1, "value"));
    // Read as a list of the keys that stay, it would drop the record.
    let key = Store::key_in_group(pair.hashed(b"key").hash);
    let eviction = WireEviction {
        group: 0,
        epoch: Epoch::of(pair.now()),
        up_to: to_wire(pair.version(2)),
        memory: 0,
        keys: serde_bytes::Bytes::new(&[0; 40]),
        all_but: Some((1, 1, key.into())),
        is_filter: true,
    };
    let response = served(&pair, Operation::Evict(eviction));
    let mut answers = FrameReader::new(&response);
    let _header: ResponseHeader<'_> = answers.read().unwrap();
    let answer: Answer<'_> = answers.read().unwrap();
    assert_matches!(
        answer.reply_to::<WireEviction<'_>>(),
        Ok(call::EvictReply::NeedsList)
    );
    assert!(pair.held(1, "key").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_session_is_repeated_after_the_peer_stops_replying_during_it() {
    /// A peer that never replies to writes.
    #[derive(Debug)]
    struct Mute(Arc<dyn PeerService>);
    impl PeerService for Mute {
        fn serve(
            &self,
            from: NodeTag,
            frame: &Bytes,
            out: &mut Vec<u8>,
        ) -> Result<Option<LateResponse>, FrameError> {
            let mut operations = FrameReader::new(frame);
            let _header: RequestHeader<'_> = operations.read()?;
            match operations.read()? {
                Operation::Write(_) => Ok(Some(Box::pin(std::future::pending()))),
                _ => self.0.serve(from, frame, out),
            }
        }
    }
    let pair = Pair::new(16, 1 << 20);
    let keys = keys(40);
    for (number, key) in keys.iter().enumerate() {
        pair.put(0, key, &value(&pair, number as u64, "value"));
    }
    pair.serve(1, Arc::new(Mute(pair.service(1))));
    pair.pass().await;
    pair.pass().await;
    pair.until("noticed", || report(&pair, 0).failed > 0).await;
    let error = report(&pair, 0).peers[0].last_error.clone();
    assert_eq!(error.as_deref(), Some("no response in time"));
    pair.serve(1, pair.service(1));
    for _ in 0..4 {
        pair.pass().await;
    }
    pair.until("repaired", || report(&pair, 0).fixed == 40)
        .await;
    assert_alike(&pair, &keys);
}

#[tokio::test(start_paused = true)]
async fn an_operator_can_compare_partitions_whatever_their_digests() {
    let pair = Pair::new(64, 1 << 20);
    pair.put(1, "key", &value(&pair, 1, "value"));
    let partition = pair.hashed(b"key").partition;
    let other = PartitionId((partition.0 + 1) % 64);
    let b = &pair.sides[1].anti_entropy;
    assert_eq!(b.want(Some(other), None), 1);
    pair.until("compared", || report(&pair, 1).wanted == 0)
        .await;
    assert_eq!(pair.held(0, "key"), None);
    // On request, the node with the higher name starts a session too.
    assert_eq!(b.want(None, Some(pair.tag(0))), 64);
    pair.until("compared", || report(&pair, 1).wanted == 0)
        .await;
    assert!(pair.held(0, "key").is_some());
    let report = report(&pair, 1);
    assert_eq!(
        (report.sessions, report.differences, report.fixed),
        (65, 1, 1)
    );
    assert_eq!(b.want(Some(other), Some(pair.tag(1))), 0, "not with itself");
}

#[tokio::test(start_paused = true)]
async fn tombstones_are_purged_when_all_homes_agree_and_no_hints_are_pending() {
    let pair = Pair::new(16, 1 << 20);
    for side in 0..2 {
        pair.put(side, "key", &Record::tombstone(pair.version(1)));
    }
    let tombstones = || [0, 1].map(|side| pair.sides[side].store.tombstones());
    let epochs = TOMBSTONE_AGE.as_millis() / 4_096;
    pair.owe(1, true);
    for _ in 0..epochs + 30 {
        assert_eq!(tombstones(), [1, 1]);
        pair.pass().await;
    }
    pair.owe(1, false);
    // Make the partition differ, with no connection to repair it.
    pair.network.cut(pair.tag(0), pair.tag(1));
    pair.network.cut(pair.tag(1), pair.tag(0));
    let partition = pair.hashed(b"key").partition;
    let other = (0..).map(|number| format!("other-{number}"));
    let other = other
        .into_iter()
        .find(|other| pair.hashed(other.as_bytes()).partition == partition);
    pair.put(0, &other.unwrap(), &value(&pair, 1, "value"));
    // The difference shows from the next digest epoch on. Until then both sides agree, so a pending hint prevents
    // the purge.
    pair.owe(1, true);
    pair.pass().await;
    pair.pass().await;
    pair.owe(1, false);
    for _ in 0..5 {
        pair.pass().await;
        assert_eq!(tombstones(), [1, 1], "a partition that differs keeps them");
    }
    pair.network.heal(pair.tag(0), pair.tag(1));
    pair.network.heal(pair.tag(1), pair.tag(0));
    for _ in 0..12 {
        pair.pass().await;
    }
    assert_eq!(tombstones(), [0, 0]);
    assert_eq!(report(&pair, 0).tombstones_purged, 1);
}

/// A next home may still copy a record that the tombstone has replaced.
#[tokio::test(start_paused = true)]
async fn no_tombstone_is_purged_while_the_ring_changes() {
    let pair = Pair::new(16, 1 << 20);
    for side in 0..2 {
        pair.put(side, "key", &Record::tombstone(pair.version(1)));
    }
    let phases = [
        (Phase::Copying, 1),
        (Phase::Switching, 1),
        (Phase::Stable, 0),
    ];
    for (epoch, (phase, left)) in (2..).zip(phases) {
        pair.turn_to(epoch, phase, &["a", "b"]);
        for name in ["a", "b"] {
            pair.publish(name, epoch, false);
        }
        for _ in 0..TOMBSTONE_AGE.as_millis() / 4_096 + 30 {
            pair.pass().await;
        }
        let tombstones = [0, 1].map(|side| pair.sides[side].store.tombstones());
        assert_eq!(tombstones, [left; 2], "{phase:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn tombstones_and_locks_are_compared_although_a_home_evicts_alone() {
    let pair = Pair::new(16, 1 << 20);
    for side in &pair.sides {
        let exemption = |key: &[u8]| key.starts_with(b"lock").then(Version::default);
        side.store.exempt(Box::new(exemption));
    }
    let (old, tombstone) = (value(&pair, 1, "old"), Record::tombstone(pair.version(2)));
    pair.put(0, "evicted", &old);
    for side in 0..2 {
        pair.put(side, &format!("lock-{side}"), &old);
        pair.put(side, &format!("missed-{side}"), &tombstone);
        pair.put(1 - side, &format!("missed-{side}"), &old);
        pair.put(side, "deleted", &tombstone);
    }
    let pass = async |epochs| {
        for _ in 0..epochs {
            pair.evict_alone(1);
            pair.pass().await;
        }
    };
    let tombstones = || [0, 1].map(|side| pair.sides[side].store.tombstones());
    pair.owe(1, true);
    pass(TOMBSTONE_AGE.as_millis() / 4_096 + 10).await;
    assert_alike(&pair, &["lock-0", "lock-1"].map(str::to_owned));
    assert_eq!(tombstones(), [3, 3], "a hint may be older");
    pair.owe(1, false);
    pair.network.cut(pair.tag(0), pair.tag(1));
    pair.network.cut(pair.tag(1), pair.tag(0));
    pass(10).await;
    assert_eq!(tombstones(), [3, 3], "the other home may hold a value");
    pair.network.heal(pair.tag(0), pair.tag(1));
    pair.network.heal(pair.tag(1), pair.tag(0));
    pass(20).await;
    assert_eq!(tombstones(), [0, 0]);
    assert_eq!([0, 1].map(|side| pair.sides[side].store.keys()), [3, 2]);
    assert_eq!(pair.held(1, "evicted"), None);
}

#[tokio::test(start_paused = true)]
async fn a_node_drops_the_partitions_that_it_is_no_longer_a_home_of() {
    let pair = Pair::new(64, 1 << 20);
    let keys = keys(200);
    for (number, key) in keys.iter().enumerate() {
        for side in 0..2 {
            pair.put(side, key, &value(&pair, number as u64, "value"));
        }
    }
    let held = |side: usize| {
        keys.iter()
            .filter(|key| pair.held(side, key).is_some())
            .count()
    };
    let homes = |side: usize| keys.iter().filter(|key| pair.is_home(side, key)).count();
    pair.set_members(&[("a", true), ("b", true), ("c", true)]);
    let epochs = TOMBSTONE_AGE.as_millis() / 4_096;
    for _ in 0..epochs / 4 {
        pair.pass().await;
    }
    assert_eq!(
        (held(0), held(1)),
        (200, 200),
        "not at once: the ring may change again"
    );
    // While a new home cannot be reached, the old homes may have the only copies.
    pair.set_members(&[("a", true), ("b", true), ("c", false)]);
    for _ in 0..2 * epochs {
        pair.pass().await;
    }
    assert_eq!((held(0), held(1)), (200, 200));
    pair.set_members(&[("a", true), ("b", true), ("c", true)]);
    for _ in 0..3 {
        pair.pass().await;
    }
    for side in 0..2 {
        assert!(homes(side) < 200);
        assert_eq!(held(side), homes(side), "side {side}");
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_forced_removal_a_former_home_waits_until_the_new_homes_are_complete() {
    let pair = Pair::new(1, 1 << 20);
    pair.put(0, "key", &value(&pair, 0, "value"));
    pair.turn(FORCED_AHEAD, &["c", "d"]);
    pair.publish("c", FORCED_AHEAD, false);
    for (ring, is_syncing, is_held) in [
        (1, false, true),
        (FORCED_AHEAD, true, true),
        (FORCED_AHEAD, false, false),
    ] {
        pair.publish("d", ring, is_syncing);
        for _ in 0..3 {
            pair.pass().await;
        }
        assert_eq!(
            pair.held(0, "key").is_some(),
            is_held,
            "{ring} {is_syncing}"
        );
    }
}
