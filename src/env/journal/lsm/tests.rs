//! A journal in a real directory.

use std::sync::mpsc::sync_channel;

use super::*;
use crate::SeededRng;

fn commit(journal: &LsmJournal, changes: Changes) -> Result<(), JournalFailed> {
    let (sender, receiver) = sync_channel(1);
    let done = Box::new(move |result| sender.send(result).unwrap());
    journal.commit(changes, Durability::Synced, done).unwrap();
    receiver.recv_timeout(Duration::from_secs(30)).unwrap()
}

fn entry(number: u32) -> (Vec<u8>, Vec<u8>) {
    let key = format!("key-{number:05}").into_bytes();
    (key, format!("value of {number} ").repeat(9).into_bytes())
}

fn puts(numbers: std::ops::Range<u32>) -> Changes {
    Changes {
        puts: numbers.map(entry).collect(),
        removes: Vec::new(),
    }
}

/// The thread releases the directory shortly after its journal is dropped, so this retries.
fn reopen(dir: &Path) -> (LsmJournal, Found) {
    let deadline = SystemClock.monotonic() + Duration::from_secs(20);
    loop {
        match LsmJournal::open(dir.to_owned()) {
            Ok(opened) => return opened,
            Err(error) => assert!(SystemClock.monotonic() < deadline, "{error}"),
        }
        thread::yield_now();
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[test]
fn only_jobs_that_may_wait_wait_for_later_ones() {
    use Durability::{Synced, SyncedSoon, Written};
    let job = |durability| Job {
        changes: Changes::default(),
        durability,
        done: Box::new(|_| {}),
        bytes: 1,
    };
    let mut worker = Worker::new(PathBuf::new());
    worker.gather_until += Duration::from_secs(3_600);
    let (queue, jobs) = channel();
    for durability in [Synced, Written] {
        assert_eq!(worker.gather(job(durability), &jobs).len(), 1);
    }
    let journal = LsmJournal {
        queue,
        shared: Arc::default(),
        worker: thread::current(),
        restore: None,
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            for durability in [SyncedSoon, Written, Synced] {
                thread::sleep(GATHER_MAX);
                let Job { changes, done, .. } = job(durability);
                assert!(journal.commit(changes, durability, done).is_ok());
            }
        });
        assert_eq!(worker.gather(job(SyncedSoon), &jobs).len(), 4);
    });
    worker.gather_until = SystemClock.monotonic();
    assert_eq!(worker.gather(job(SyncedSoon), &jobs).len(), 1);
}

#[test]
fn a_compacted_journal_has_its_entries_and_no_obsolete_ones() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("hints");
    let (journal, _) = reopen(&dir);
    commit(&journal, puts(0..2_000)).unwrap();
    let removes = (10..2_000).map(|number| entry(number).0).collect();
    journal.compact();
    commit(
        &journal,
        Changes {
            puts: Vec::new(),
            removes,
        },
    )
    .unwrap();
    assert_eq!(Files::search(&dir).found.entries, puts(0..10).puts);
    commit(&journal, puts(10..11)).unwrap();
    drop(journal);
    assert_eq!(reopen(&dir).1.entries, puts(0..11).puts);
}

#[test]
fn entries_survive_a_crash_during_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let whole = dir.path().join("whole");
    let crashed = dir.path().join("hints");
    let (journal, _) = reopen(&whole);
    commit(&journal, puts(0..10)).unwrap();
    copy(&whole, &crashed.with_extension("damaged"));
    // The new database has files, but nothing in them.
    copy(&whole, &crashed);
    let mut files = Vec::new();
    list(&crashed, &mut files);
    for file in files {
        fs::write(file, b"torn").unwrap();
    }
    let (journal, found) = reopen(&crashed);
    assert_eq!(found.entries, puts(0..10).puts);
    drop(journal);
    assert_eq!(reopen(&crashed).1.entries, puts(0..10).puts);
}

#[test]
fn committed_entries_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("hints");
    let (journal, found) = reopen(&dir);
    assert_eq!(found, Found::default());
    commit(&journal, puts(0..100)).unwrap();
    let removes = (0..90).map(|number| entry(number).0).collect();
    let changes = Changes {
        removes,
        puts: vec![(entry(95).0, b"newer".to_vec())],
    };
    commit(&journal, changes).unwrap();
    assert!(LsmJournal::open(dir.clone()).is_err(), "in use");
    drop(journal);
    let (journal, found) = reopen(&dir);
    let mut wanted: Vec<_> = (90..100).map(entry).collect();
    wanted[5].1 = b"newer".to_vec();
    assert_eq!(found.entries, wanted);
    assert_eq!(journal.health(), JournalHealth::default());
}

#[test]
fn commits_wait_until_another_process_has_closed_the_journal() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("hints");
    let (old, _) = reopen(&dir);
    let old_thread = old.thread();
    let until_closed = move || {
        while !old_thread.has_ended() {
            thread::sleep(Duration::from_millis(1));
        }
    };
    let new = LsmJournal::open_later(dir.clone(), until_closed).unwrap();
    let found = restored(&new);
    let (sender, receiver) = sync_channel(1);
    let done = Box::new(move |result| sender.send(result).unwrap());
    let changes = Changes {
        puts: vec![entry(10)],
        removes: vec![entry(0).0],
    };
    new.commit(changes, Durability::Synced, done).unwrap();
    commit(&old, puts(0..10)).unwrap();
    receiver.try_recv().unwrap_err();
    drop(old);
    assert_eq!(receiver.recv_timeout(Duration::from_secs(30)), Ok(Ok(())));
    assert_eq!(found.try_recv().unwrap().entries, puts(0..10).puts);
    drop(new);
    assert_eq!(reopen(&dir).1.entries, puts(1..11).puts);
}

/// The entries of a journal that is read in the background.
fn restored(journal: &LsmJournal) -> Receiver<Found> {
    let (sender, receiver) = sync_channel(1);
    assert!(journal.restore_later(Box::new(move |found| sender.send(found).unwrap())));
    receiver
}

#[test]
fn a_journal_that_another_process_does_not_close_is_not_written() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("hints");
    let (old, _) = reopen(&dir);
    commit(&old, puts(0..3)).unwrap();
    let new = LsmJournal::open_later(dir, || {}).unwrap();
    let found = restored(&new);
    assert_eq!(commit(&new, puts(3..4)), Err(JournalFailed));
    assert_eq!(found.try_recv().unwrap().entries, puts(0..3).puts);
    assert!(new.health().error.is_some());
}

#[test]
fn the_queue_follows_the_memory_limit() {
    let dir = tempfile::tempdir().unwrap();
    let (journal, _) = reopen(dir.path());
    let limit = Arc::new(MemoryLimit::new(Some(80_000)));
    journal.limit_memory(&limit);
    let queued = journal.commit(puts(0..100), Durability::Written, Box::new(|_| {}));
    assert!(queued.is_err());
    limit.set(Some(800_000));
    commit(&journal, puts(0..100)).unwrap();
}

/// Tests flipped bits and truncated files, at random positions.
#[test]
#[ignore = "slow without optimisation"]
fn a_damaged_journal_opens_with_all_that_is_intact() {
    let dir = tempfile::tempdir().unwrap();
    let whole = dir.path().join("whole");
    let damaged = dir.path().join("damaged");
    let (journal, _) = reopen(&whole);
    for batch in 0..40 {
        commit(&journal, puts(batch * 5..batch * 5 + 5)).unwrap();
    }
    let rng = SeededRng::from_seed(7);
    let below = |bound: usize| usize::try_from(rng.next_u64() % bound as u64).unwrap();
    let mut reported = 0;
    for round in 0..24 {
        drop(fs::remove_dir_all(&damaged));
        copy(&whole, &damaged);
        let mut files = Vec::new();
        list(&damaged, &mut files);
        // Most of the data is in the log.
        let file = match round % 3 {
            0 => &files[below(files.len())],
            _ => files.iter().find(|file| is_log(file)).unwrap(),
        };
        let mut bytes = fs::read(file).unwrap();
        let used = bytes
            .iter()
            .rposition(|&byte| byte != 0)
            .map_or_default(|at| at + 1);
        if used == 0 {
            continue;
        }
        let at = below(used);
        let is_torn = round % 5 == 4;
        if is_torn {
            bytes.truncate(at);
        } else {
            bytes[at] ^= 1 << below(8);
        }
        fs::write(file, bytes).unwrap();

        let (journal, found) = reopen(&damaged);
        let mut keys: Vec<_> = found.entries.iter().map(|(key, _)| key.clone()).collect();
        keys.sort();
        keys.dedup();
        assert!(
            found
                .entries
                .iter()
                .all(|found| (0..200).any(|n| entry(n) == *found))
        );
        if !is_torn || !is_log(file) {
            assert!(keys.len() >= 199, "{} left, {}", keys.len(), file.display());
        }
        let health = journal.health();
        assert!(
            keys.len() == 200 || is_torn || health.damaged > 0,
            "entries were lost without being reported"
        );
        assert_eq!(health.error, None);
        reported += u32::from(health.damaged > 0);
        // It can be written again.
        commit(&journal, puts(500..501)).unwrap();
        drop(journal);
        let (_, found) = reopen(&damaged);
        assert!(found.entries.contains(&entry(500)));
        assert!(found.entries.len() > keys.len());
    }
    assert!(reported > 5, "{reported}");
}

#[test]
fn entries_are_found_in_tables_too() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("hints");
    let (journal, _) = reopen(&dir);
    for batch in 0..100 {
        commit(&journal, puts(batch * 1_000..batch * 1_000 + 1_000)).unwrap();
    }
    drop(journal);
    drop(reopen(&dir));
    let mut files = Vec::new();
    list(&dir, &mut files);
    files.retain(|file| is_log(file));
    for file in files {
        fs::remove_file(file).unwrap();
    }
    let files = Files::search(&dir);
    assert_eq!(files.damaged, 0);
    assert!(files.found.entries.len() > 30_000);
}
