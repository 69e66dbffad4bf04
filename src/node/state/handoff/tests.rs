use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;

use tokio::sync::watch;

use super::*;
use crate::context::NodeContext;
use crate::drivers::handoff;
use crate::replica::{Merging, SyncState};
use crate::service::ReplicaService;
use quorate_core::model::{Conflicts, Database, Expiry, Hlc, HlcTime, KeyHasher, Version};
use quorate_core::ring::{Member, MemberState, Partitions, Phase, RingParams};
use quorate_core::wire::{
    Answer, FrameError, FrameReader, Operation, ResponseHeader, encode, finish_frame, start_frame,
};
use quorate_env::{
    Committed, Env, Found, JournalBusy, MemoryDisk, Restore, SeededRng, SystemClock, Tasks,
};
use quorate_net::{LateResponse, MemoryNetwork, PeerService};
use quorate_store::{Limits, Store};

const HOME: NodeTag = NodeTag(5);

/// A disk whose journal fails, is busy or is read later on request.
#[derive(Default, Clone)]
struct BadDisk {
    files: Arc<MemoryDisk>,
    fails: Arc<AtomicBool>,
    is_busy: Arc<AtomicBool>,
    is_read_later: Arc<AtomicBool>,
    restore: Arc<Mutex<Option<Restore>>>,
}

impl fmt::Debug for BadDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

#[derive(Debug)]
struct BadJournal(BadDisk, Arc<dyn Journal>);

impl Disk for BadDisk {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, DiskError> {
        self.files.read(name)
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<(), DiskError> {
        self.files.write(name, content)
    }

    fn journal(&self, name: &str) -> Result<(Arc<dyn Journal>, Found), DiskError> {
        let (journal, found) = self.files.journal(name)?;
        Ok((Arc::new(BadJournal(self.clone(), journal)), found))
    }
}

impl Journal for BadJournal {
    fn commit(
        &self,
        changes: Changes,
        durability: Durability,
        done: Committed,
    ) -> Result<(), JournalBusy> {
        if self.0.is_busy.load(Ordering::Relaxed) {
            return Err(JournalBusy);
        }
        if self.0.fails.load(Ordering::Relaxed) {
            done(Err(JournalFailed));
            return Ok(());
        }
        self.1.commit(changes, durability, done)
    }

    fn restore_later(&self, restore: Restore) -> bool {
        *lock(&self.0.restore) = Some(restore);
        self.0.is_read_later.load(Ordering::Relaxed)
    }

    fn health(&self) -> JournalHealth {
        JournalHealth::default()
    }
}

fn open(disk: &dyn Disk) -> Arc<Handoff> {
    open_with(disk, 10_000)
}

fn open_with(disk: &dyn Disk, bytes_max: u64) -> Arc<Handoff> {
    let config = Config {
        limits: HintLimits {
            bytes_max,
            window: Duration::from_secs(60),
        },
        durability: Durability::Synced,
        w: 2,
        replay_bytes_per_s: 1_000,
    };
    let replica = Replica::new(
        Arc::new(Store::new(
            KeyHasher::new("test"),
            Limits {
                partitions: 1,
                tombstone_age: Duration::from_secs(3_600),
            },
        )),
        Arc::new(Hlc::new(Duration::from_secs(10))),
        1_000,
        Arc::default(),
        SyncState::complete(Partitions::new(1).unwrap()),
    );
    Handoff::open(config, disk, Arc::new(SystemClock), Arc::new(replica)).unwrap()
}

fn version(hlc: u64) -> Version {
    Version {
        hlc: HlcTime(hlc),
        node: NodeTag(1),
    }
}

fn record(hlc: u64, length: usize) -> Record {
    Record::value(version(hlc), None, Bytes::from(vec![7; length]))
}

async fn keep(handoff: &Arc<Handoff>, key: &[u8], record: &Record) -> HintReply {
    let hint = NewHint {
        home: HOME,
        key,
        missed: MissedRef::Write(record.into()),
    };
    handoff.keep(&[hint]).await.pop().unwrap()
}

#[tokio::test]
async fn hints_that_cannot_be_written_to_disk_are_refused() {
    let disk = BadDisk::default();
    let handoff = open(&disk);
    let refused = HintReply::Refused(Refusal::HintsFailed);
    for switch in [&disk.fails, &disk.is_busy] {
        switch.store(true, Ordering::Relaxed);
        assert_eq!(keep(&handoff, b"a", &record(1, 9)).await, refused);
        assert_eq!(handoff.count(), 0);
        switch.store(false, Ordering::Relaxed);
    }
    assert_eq!(handoff.stats().refused_failed.load(Ordering::Relaxed), 2);
    let kept = keep(&handoff, b"a", &record(1, 9)).await;
    assert_eq!(kept, HintReply::Written(Written::Applied(Prior::default())));
    // An acknowledged hint stays when a newer one cannot be written.
    disk.fails.store(true, Ordering::Relaxed);
    assert_eq!(keep(&handoff, b"a", &record(2, 9)).await, refused);
    assert_eq!(handoff.count(), 1);
    drop(handoff);
    assert_eq!(
        open(&disk).summary(b"a"),
        Some(Summary::of((&record(1, 9)).into()))
    );
}

#[tokio::test]
async fn values_over_a_limit_are_refused_with_the_reason() {
    let handoff = open(&MemoryDisk::default());
    let too_big = HintReply::Refused(Refusal::TooBig);
    let mut long = record(1, 1_001);
    // The version of a plain write.
    long.version.node.0 &= !1;
    assert_eq!(keep(&handoff, b"a", &long).await, too_big);
    let far_ahead = record(u64::MAX, 1);
    let drift = HintReply::Refused(Refusal::ClockDrift);
    assert_eq!(keep(&handoff, b"a", &far_ahead).await, drift);
    for number in 0..100 {
        keep(&handoff, &[number], &record(1, 100)).await;
    }
    let full = HintReply::Refused(Refusal::HintsFull);
    assert_eq!(keep(&handoff, b"one more", &record(1, 100)).await, full);
    assert!(handoff.bytes() <= 10_000);
}

#[tokio::test]
async fn hints_that_were_dropped_stay_dropped_after_a_restart() {
    let disk = MemoryDisk::default();
    let handoff = open(&disk);
    for number in 0..10 {
        keep(&handoff, &[number], &record(1, 10)).await;
    }
    handoff.flush().await;
    assert_eq!(open(&disk).count(), 10);
    assert_eq!(handoff.drop_all(HOME), 10);
    assert_eq!(open(&disk).count(), 0);
    assert_eq!(handoff.drop_all(HOME), 0);
}

#[tokio::test]
async fn flushes_are_known_and_flushed_hints_are_gone_after_a_restart() {
    let disk = MemoryDisk::default();
    let handoff = open(&disk);
    keep(&handoff, b"before", &record(5, 10)).await;
    keep(&handoff, b"after", &record(20, 10)).await;
    let database = Database::default();
    let flushed = |handoff: &Handoff| handoff.replica.flushes.all().of(database);
    assert_eq!(
        handoff
            .replica
            .flushes
            .flush(database, version(10), Millis(0)),
        Ok(true)
    );
    assert!(handoff.keep_flushes().await);
    // The node is killed before the hints are dropped.
    let again = open(&disk);
    assert_eq!(flushed(&again), version(10));
    assert_eq!((again.count(), again.summary(b"before")), (1, None));
    // A node that learns of a flush from a peer drops the hints as well.
    let later = again
        .replica
        .flushes
        .flush(database, version(30), Millis(0));
    assert_eq!(later, Ok(true));
    again.drop_flushed();
    assert_eq!(again.count(), 0);
    let third = open(&disk);
    assert_eq!((third.count(), flushed(&third)), (0, version(30)));
}

#[tokio::test]
async fn a_shared_flush_is_known_after_a_restart_although_a_later_one_is_refused() {
    let disk = MemoryDisk::default();
    let handoff = open(&disk);
    let database = Database::default();
    let shared = handoff
        .replica
        .flushes
        .flush_shared(database, version(10), Millis(0));
    assert_eq!(shared, Ok(true));
    // A flush from a clock that was far ahead at the time.
    let wall = SystemClock
        .wall()
        .saturating_add(Duration::from_secs(3_600));
    let wrong = Version {
        hlc: HlcTime::from_millis(wall),
        ..version(0)
    };
    assert_eq!(
        handoff.replica.flushes.flush(database, wrong, wall),
        Ok(true)
    );
    assert!(handoff.keep_flushes().await);
    let flushed = open(&disk).replica.flushes.all().of(database);
    assert_eq!(flushed, version(10));
}

#[tokio::test]
async fn a_flush_is_not_acknowledged_if_it_cannot_be_written_to_disk() {
    let disk = BadDisk::default();
    let handoff = open(&disk);
    let flushed = handoff
        .replica
        .flushes
        .flush(Database::default(), version(10), Millis(0));
    assert_eq!(flushed, Ok(true));
    for switch in [&disk.fails, &disk.is_busy] {
        switch.store(true, Ordering::Relaxed);
        assert!(!handoff.keep_flushes().await);
        switch.store(false, Ordering::Relaxed);
    }
    assert!(handoff.keep_flushes().await);
}

#[tokio::test]
async fn a_stand_in_stores_no_hint_from_before_a_flush_that_it_knows_of() {
    let handoff = open(&MemoryDisk::default());
    let flush = version(10);
    let flushed = handoff
        .replica
        .flushes
        .flush(Database::default(), flush, Millis(0));
    assert_eq!(flushed, Ok(true));
    let superseded = HintReply::Written(Written::Superseded(Prior::of(flush)));
    assert_eq!(keep(&handoff, b"a", &record(5, 10)).await, superseded);
    assert_eq!(keep(&handoff, b"a", &record(10, 10)).await, superseded);
    let expire = |hlc, of| NewHint {
        home: HOME,
        key: b"a",
        missed: MissedRef::Expiry(MissedExpiry {
            expiry: Expiry {
                version: version(hlc),
                at: Some(Millis(99)),
            },
            of: Some(version(of)),
        }),
    };
    let nothing = HintReply::Expiry(ExpiryChange::Done {
        now_held: None,
        expired_at_before: None,
    });
    // The change of expiry is newer than the flush, but it belongs to an older value.
    assert_eq!(handoff.keep(&[expire(15, 5)]).await, [nothing]);
    assert_eq!(handoff.count(), 0);
    let applied = HintReply::Written(Written::Applied(Prior::default()));
    assert_eq!(keep(&handoff, b"a", &record(11, 10)).await, applied);
    assert_eq!(handoff.count(), 1);
}

fn replay_of(
    handoff: &Arc<Handoff>,
    self_tag: NodeTag,
    phase: Phase,
    members: Vec<Member>,
) -> handoff::Replay {
    let params = RingParams {
        cluster: "test".to_owned(),
        partitions: Partitions::new(1).unwrap(),
        n: 3,
    };
    let tasks = Tasks::new();
    let network = MemoryNetwork::new(tasks.clone(), Duration::ZERO);
    let partitions = params.partitions;
    let view = View::new(params, Vec::new()).turn(1, phase, members);
    let view = watch::Sender::new(Arc::new(view)).subscribe();
    let service = ReplicaService {
        self_tag,
        replica: Arc::clone(&handoff.replica),
        handoff: Arc::clone(handoff),
        clock: Arc::new(SystemClock),
        hasher: KeyHasher::new("test"),
        partitions,
        view: view.clone(),
        ring_since: Mutex::default(),
        leases: Arc::new(crate::state::leases::Leases::new(
            self_tag,
            quorate_core::model::Quorum::majority(3).unwrap(),
            Arc::new(SystemClock),
            &Arc::default(),
        )),
        merging: Arc::new(Merging::new(
            Conflicts::default(),
            self_tag,
            partitions,
            Box::new(|| 0),
        )),
    };
    let env = Env {
        clock: Arc::new(SystemClock),
        rng: SeededRng::from_seed(1),
        tasks,
        disk: Arc::new(MemoryDisk::default()),
    };
    handoff::Replay {
        node: NodeContext::for_tests(
            self_tag,
            &handoff.replica,
            view,
            env,
            Arc::new(network.transport(self_tag)),
        ),
        service: Arc::new(service),
        handoff: Arc::clone(handoff),
    }
}

/// A hint that this node's own replica refuses for now must not be removed, and must still be forwarded.
#[tokio::test(start_paused = true)]
async fn a_hint_that_the_own_replica_refuses_for_now_stays_and_reaches_the_other_homes() {
    let [other, own] = ["a", "b"].map(|name| Member::new(name.parse().unwrap()));
    // Too far ahead of this node's clock.
    let hint = (Bytes::from("k"), Missed::Write(record(u64::MAX / 2, 9)));
    let open_for = |home| {
        let handoff = open(&MemoryDisk::default());
        let missed = hint.1.clone();
        let since = SystemClock.wall();
        handoff.queues().restore(home, b"k", Hint { missed, since });
        handoff
    };

    let handoff = open_for(other.tag);
    let joining = Member {
        state: MemberState::Joining,
        ..own.clone()
    };
    let replay = replay_of(
        &handoff,
        own.tag,
        Phase::Copying,
        vec![other.clone(), joining],
    );
    let settled = replay.settle(other.tag, &[&hint], &[handoff::Ack::Taken], 0);
    assert_eq!(settled, Err(handoff::ReplayError::RefusedHere));
    assert_eq!(handoff.count(), 1);

    let handoff = open_for(HOME);
    let replay = replay_of(&handoff, own.tag, Phase::Stable, vec![other.clone(), own]);
    for _attempt in 0..2 {
        let hints = std::slice::from_ref(&hint);
        let recipients = &mut handoff::Recipients::new();
        assert_eq!(replay.readdress(HOME, hints, recipients).await, 0);
        assert_eq!(handoff.summaries()[&other.tag].count, 1);
        assert_eq!(handoff.count(), 2);
    }
}

#[tokio::test]
async fn a_hint_for_a_former_home_goes_to_the_present_ones_too() {
    let members = ["a", "b", "c", "d"].map(|name| Member::new(name.parse().unwrap()));
    let handoff = open(&MemoryDisk::default());
    let replay = replay_of(&handoff, HOME, Phase::Stable, members.to_vec());
    let view = Arc::clone(&replay.node.view.borrow());
    let homes = view.homes(quorate_core::model::PartitionId(0));
    let former = members
        .iter()
        .find(|member| !homes.contains(&member.tag))
        .unwrap();
    let hint = (Bytes::from("k"), Missed::Write(record(5, 9)));
    for (to, passed_on) in [(homes[0], 0), (former.tag, 3)] {
        replay
            .settle(to, &[&hint], &[handoff::Ack::Taken], 0)
            .unwrap();
        assert_eq!(handoff.count(), passed_on);
    }
}

#[tokio::test]
async fn of_a_batch_only_hints_that_the_own_replica_refuses_stay() {
    let [other, mut own] = ["a", "b"].map(|name| Member::new(name.parse().unwrap()));
    own.state = MemberState::Joining;
    let home = other.tag;
    let handoff = open(&MemoryDisk::default());
    // The second one is too far ahead of this node's clock.
    let hints = [("x", 5), ("y", u64::MAX / 2), ("z", 6)]
        .map(|(key, hlc)| (Bytes::from(key), Missed::Write(record(hlc, 9))));
    for (key, missed) in &hints {
        let missed = missed.clone();
        let since = SystemClock.wall();
        handoff.queues().restore(home, key, Hint { missed, since });
    }
    let replay = replay_of(&handoff, own.tag, Phase::Copying, vec![other, own]);
    let settled = replay.settle(home, &hints.each_ref(), &[handoff::Ack::Taken; 3], 0);
    assert_eq!(settled, Ok((2, 0)));
    assert_eq!(handoff.count(), 1);
    assert!(handoff.queues().get(home, b"y").is_some());
}

/// A home that notes the epoch of each request, and does not reply.
#[derive(Debug, Default)]
struct EpochLog(Mutex<Vec<Option<u64>>>);

impl PeerService for EpochLog {
    fn serve(
        &self,
        _from: NodeTag,
        frame: &Bytes,
        _out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let epoch = FrameReader::new(frame).read_request()?.ring;
        lock(&self.0).push(epoch);
        Ok(None)
    }
}

/// Without the sender's epoch, a home that has lost the partition would acknowledge the hints, and the present homes
/// would not get them.
#[tokio::test(start_paused = true)]
async fn a_replay_carries_the_epoch_of_its_sender() {
    let home = Member::new("a".parse().unwrap());
    let handoff = open(&MemoryDisk::default());
    let mut replay = replay_of(&handoff, HOME, Phase::Stable, vec![home.clone()]);
    let network = MemoryNetwork::new(replay.node.env.tasks.clone(), Duration::ZERO);
    let log = Arc::new(EpochLog::default());
    network.connect(home.tag, Arc::<EpochLog>::clone(&log));
    replay.node.transport = Arc::new(network.transport(HOME));
    let hints = [(Bytes::from("k"), Missed::Write(record(5, 9)))];
    assert!(replay.send_batch(home.tag, &hints).await.is_err());
    assert_eq!(*lock(&log.0), [Some(1)]);
    replay.node.env.tasks.stop();
}

/// A home with this clock that acknowledges every write, and counts them.
#[derive(Debug)]
struct WillingHome(Millis, AtomicU64);

impl PeerService for WillingHome {
    fn serve(
        &self,
        _from: NodeTag,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let mut operations = FrameReader::new(frame);
        let request = operations.read_request()?;
        let header = ResponseHeader {
            id: request.id,
            count: request.count,
            clock: HlcTime::default(),
            flushes: None,
            is_complete: true,
            leases: None,
        };
        let start = start_frame(&header, out);
        for _ in 0..request.count {
            if matches!(operations.read()?, Operation::Clock) {
                encode(&Answer::Clock(self.0, self.0), out);
            } else {
                self.1.fetch_add(1, Ordering::Relaxed);
                encode(&Answer::Applied(Prior::default()), out);
            }
        }
        finish_frame(start, out);
        Ok(None)
    }
}

#[tokio::test(start_paused = true)]
async fn the_hints_for_a_removed_node_are_stored_again_only_for_homes_that_do_not_get_them() {
    let handoff = open(&MemoryDisk::default());
    keep(&handoff, b"k", &record(5, 9)).await;
    let members = ["willing", "ahead", "down"].map(|name| Member::new(name.parse().unwrap()));
    let tags = members.each_ref().map(|member| member.tag);
    let mut replay = replay_of(&handoff, NodeTag(1), Phase::Stable, members.to_vec());
    let network = MemoryNetwork::new(replay.node.env.tasks.clone(), Duration::ZERO);
    replay.node.transport = Arc::new(network.transport(NodeTag(1)));
    // Replies reach only nodes that are connected.
    network.connect(NodeTag(1), Arc::new(EpochLog::default()));
    let homes = [0, 3_600].map(|ahead_s| {
        let clock = SystemClock
            .wall()
            .saturating_add(Duration::from_secs(ahead_s));
        Arc::new(WillingHome(clock, AtomicU64::new(0)))
    });
    for (tag, home) in tags.iter().zip(&homes) {
        network.connect(*tag, Arc::<WillingHome>::clone(home));
    }
    let hints = handoff.queues().oldest(HOME, u64::MAX);
    let recipients = &mut handoff::Recipients::new();
    assert_eq!(replay.readdress(HOME, &hints, recipients).await, 1);
    assert_eq!(homes.map(|home| home.1.load(Ordering::Relaxed)), [1, 0]);
    let stored = handoff.summaries();
    assert_eq!(
        tags.map(|tag| stored.contains_key(&tag)),
        [false, true, true]
    );
    assert!(!stored.contains_key(&HOME));
    replay.node.env.tasks.stop();
}

#[tokio::test]
async fn only_a_node_that_leaves_waits_for_its_hints_for_a_former_member() {
    let handoff = open(&MemoryDisk::default());
    keep(&handoff, b"k", &record(5, 9)).await;
    for (state, awaited) in [(MemberState::Up, 0), (MemberState::Leaving, 1)] {
        let mut members = ["a", "b", "c"].map(|name| Member::new(name.parse().unwrap()));
        members[0].state = state;
        let replay = replay_of(&handoff, members[0].tag, Phase::Copying, members.to_vec());
        assert_eq!(replay.service.ring_progress(0).hints, awaited, "{state:?}");
    }
}

#[tokio::test]
async fn a_change_of_the_ring_waits_until_the_journal_is_read() {
    let disk = BadDisk::default();
    disk.is_read_later.store(true, Ordering::Relaxed);
    let members = ["a", "b", "c"].map(|name| Member::new(name.parse().unwrap()));
    let replay = replay_of(
        &open(&disk),
        members[0].tag,
        Phase::Copying,
        members.to_vec(),
    );
    assert_eq!(replay.service.ring_progress(0).hints, 1);
    let restore = lock(&disk.restore).take().unwrap();
    restore(Found::default());
    assert_eq!(replay.service.ring_progress(0).hints, 0);
}

/// Readdressing holds a lock that writes need, so it must not take all hints at once.
#[tokio::test(start_paused = true)]
async fn the_hints_for_a_removed_node_are_readdressed_in_small_batches() {
    let disk = MemoryDisk::default();
    let handoff = open_with(&disk, 1_000_000);
    for number in 0..250 {
        keep(&handoff, &[number], &record(1, 900)).await;
    }
    let members = ["a", "b"].map(|name| Member::new(name.parse().unwrap()));
    let homes = members.each_ref().map(|member| member.tag);
    let replay = replay_of(&handoff, NodeTag(1), Phase::Stable, members.to_vec());
    let tasks = replay.node.env.tasks.clone();
    tasks.spawn(replay.run());
    let moved = |handoff: &Handoff| {
        let summaries = handoff.summaries();
        let of = |home: &NodeTag| summaries.get(home).map_or_default(|hints| hints.count);
        (of(&HOME), homes.each_ref().map(of))
    };
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..100_000 {
        seen.insert(moved(&handoff));
        if moved(&handoff).0 == 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(moved(&handoff), (0, [250, 250]));
    assert!(seen.len() > 3, "{seen:?}");
    handoff.flush().await;
    assert_eq!(moved(&open_with(&disk, 1_000_000)), (0, [250, 250]));
    tasks.stop();
}

#[tokio::test]
async fn what_is_stored_while_the_journal_is_read_does_not_replace_what_it_has() {
    let disk = BadDisk::default();
    let [first, second] = [0, 1].map(|number| Database::try_from(number).unwrap());
    let flush = async |handoff: &Handoff, database| {
        let flushed = handoff
            .replica
            .flushes
            .flush(database, version(1), Millis(0));
        assert_eq!(flushed, Ok(true));
        assert!(handoff.keep_flushes().await);
    };
    let before = open(&disk);
    flush(&before, first).await;
    for key in [&b"newer on disk"[..], b"older on disk", b"only on disk"] {
        keep(&before, key, &record(5, 10)).await;
    }
    let (_journal, found) = disk.files.journal(JOURNAL).unwrap();

    disk.is_read_later.store(true, Ordering::Relaxed);
    let handoff = open(&disk);
    flush(&handoff, second).await;
    keep(&handoff, b"newer on disk", &record(4, 10)).await;
    keep(&handoff, b"older on disk", &record(6, 10)).await;
    assert!(!handoff.is_loaded());
    assert_eq!(handoff.summary(b"only on disk"), None);
    let restore = lock(&disk.restore).take().unwrap();
    restore(found);
    handoff.loaded().await;

    disk.is_read_later.store(false, Ordering::Relaxed);
    for handoff in [handoff, open(&disk)] {
        let held = |key: &[u8]| handoff.summary(key).map(|held| held.stamp.value);
        assert_eq!(held(b"newer on disk"), Some(version(5)));
        assert_eq!(held(b"older on disk"), Some(version(6)));
        assert_eq!(held(b"only on disk"), Some(version(5)));
        let flushes = handoff.replica.flushes.all();
        assert_eq!(
            [first, second].map(|database| flushes.of(database)),
            [version(1); 2]
        );
    }
}
