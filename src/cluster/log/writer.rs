//! Writes the changes of a store to the log, a frame at a time. No request waits for it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::{error, warn};

use super::format::{
    Content, Facts, FileName, Frame, PINS, SegmentLabel, encode_frame, encode_label,
};
use super::pace::{DiskPace, INTERVAL};
use crate::image_file::format::Owner;
use crate::image_file::{owner, saved_flushes};
use crate::membership::Directory;
use quorate_core::model::{CacheRules, HlcTime, Millis, NodeTag, PartitionId, lock};
use quorate_core::ring::View;
use quorate_core::wire::encode;
use quorate_env::{DiskError, Env};
use quorate_node::replica::{LoggedPins, Replica};
use quorate_protocol::cut::{CUT_REACH, Cut};
use quorate_store::Store;

/// The log of this run of a node.
pub struct WriteLog {
    pub(super) env: Env,
    pub(super) replica: Arc<Replica>,
    pub(super) store: Arc<Store>,
    /// The log outlives the node, whose directory holds its sockets and journals.
    directory: Weak<dyn Directory>,
    pub(crate) view: watch::Receiver<Arc<View>>,
    /// Whose log it is, and the incarnation, as the directory last had them.
    identity: Mutex<(Owner, u64)>,
    own: NodeTag,
    /// The number in the names of its files.
    pub(crate) run: u64,
    /// Locked while they are written, so never on a thread that serves requests.
    pub(super) files: Mutex<Files>,
    pub(super) status: watch::Sender<LogStatus>,
    news: Arc<Notify>,
    pub(super) cuts: Mutex<BTreeSet<Cut>>,
    /// The node has stopped.
    pub(super) is_closed: AtomicBool,
    /// A shorter log is not compacted.
    pub(super) compacted_from: AtomicU64,
}

#[derive(Debug, Default)]
pub(super) struct Files {
    /// That of the last segment. `None`: the run has none yet.
    pub(super) label: Option<SegmentLabel>,
    /// The seed of the segment that takes frames. `None`: changes are missing, so none does.
    pub(super) seed: Option<u64>,
    /// As that segment has them.
    facts: Option<Facts>,
    pins: LoggedPins,
    completed: BTreeSet<PartitionId>,
    cleared: BTreeSet<PartitionId>,
    pub(super) stands_alone: bool,
}

/// The state of a log.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub struct LogStatus {
    /// Why the disk does not take it.
    pub error: Option<String>,
    /// Changes are missing, so nothing is saved until there is a new image.
    pub has_gap: bool,
    /// Whether an image is being written.
    pub is_compacting: bool,
    /// Whether the last one could not be written.
    pub has_failed_image: bool,
    /// The bytes of the frames since the last image.
    pub bytes: u64,
    /// The bytes of that image, if there is one.
    pub image_bytes: Option<u64>,
    /// The last mark that was synced.
    pub mark: HlcTime,
    /// When that was, in civil time.
    pub synced_at: Millis,
    /// Marks are written until no cut can reach this time.
    pub(super) newest: HlcTime,
    /// Whether an image is about to be written.
    pub wants_image: bool,
    pub(super) has_changes: bool,
    /// How many gaps there have been.
    pub(super) gaps: u64,
    /// Whether the files of earlier runs are to be removed, and whether they are to be set aside instead.
    pub(super) ends_earlier: Option<bool>,
}

impl LogStatus {
    /// Whether no cut can void a version of this time.
    #[must_use]
    pub fn outlasts_cuts(&self, time: HlcTime) -> bool {
        self.mark.millis() >= time.millis().saturating_add(CUT_REACH)
    }

    /// Of the batches that were written, all records up to this time survive any crash.
    pub(super) fn saved_until(&self) -> HlcTime {
        if self.has_gap {
            HlcTime(0)
        } else if self.outlasts_cuts(self.newest) {
            HlcTime(u64::MAX)
        } else {
            HlcTime::from_millis(Millis(
                self.mark
                    .millis()
                    .0
                    .saturating_sub(CUT_REACH.as_millis() as u64),
            ))
        }
    }
}

impl WriteLog {
    /// A log that is off.
    ///
    /// # Errors
    /// If the data directory cannot be listed.
    pub(crate) fn new(
        env: Env,
        replica: Arc<Replica>,
        directory: &Arc<dyn Directory>,
        own: NodeTag,
    ) -> Result<Arc<Self>, DiskError> {
        let news = Arc::<Notify>::default();
        let store = replica.shared_store();
        let waker = Arc::clone(&news);
        store
            .unsaved
            .set_waker(Box::new(move || waker.notify_one()));
        let log = Self {
            run: FileName::next_run(&*env.disk)?,
            env,
            replica,
            store,
            directory: Arc::downgrade(directory),
            view: directory.view(),
            identity: Mutex::default(),
            own,
            files: Mutex::default(),
            status: watch::Sender::default(),
            news,
            cuts: Mutex::default(),
            is_closed: AtomicBool::new(false),
            compacted_from: AtomicU64::new(COMPACTED_FROM),
        };
        log.size_batches(DiskPace::FIRST);
        log.identity();
        Ok(Arc::new(log))
    }

    /// Logs all changes from now on.
    pub(crate) fn turn_on(&self) {
        self.store.unsaved.set_on(true);
        let all = self.view.borrow().params().partitions.all();
        all.filter(|partition| self.replica.is_complete(*partition))
            .for_each(|partition| self.store.unsaved.on_complete(partition));
    }

    /// Turns it on or off while the node runs. Either way, its files lack changes from now on.
    pub(crate) fn switch(&self, is_on: bool) {
        if self.store.unsaved.is_on() != is_on {
            self.on_gap(None);
            if is_on {
                self.turn_on();
            } else {
                self.store.unsaved.set_on(false);
            }
            self.status.send_modify(|_| {});
        }
    }

    /// How many changes wait for the next frame.
    #[must_use]
    pub fn unsaved_changes(&self) -> u64 {
        self.store.unsaved.entries() as u64
    }

    /// Whether the rules keep any key of a client.
    #[must_use]
    pub fn is_for_clients(&self) -> bool {
        self.store.unsaved.keeps_clients()
    }

    /// Has an image written soon.
    pub fn compact_soon(&self) {
        self.status.send_modify(|status| status.wants_image = true);
    }

    /// See [`LogReport::saved`](quorate_protocol::cut::LogReport::saved).
    pub(crate) fn saved(&self) -> Option<(HlcTime, CacheRules)> {
        let unsaved = &self.store.unsaved;
        unsaved
            .is_on()
            .then(|| (unsaved.saved_until(), unsaved.rules()))
    }

    /// Sets from which length on the log is compacted.
    #[cfg(any(debug_assertions, feature = "testing"))]
    pub fn compact_from(&self, bytes: u64) {
        self.compacted_from
            .store(bytes, std::sync::atomic::Ordering::Relaxed);
    }

    /// The state of the log. `None`: it is off.
    #[must_use]
    pub fn status(&self) -> Option<LogStatus> {
        self.store
            .unsaved
            .is_on()
            .then(|| self.status.borrow().clone())
    }

    /// Resolves when the disk refuses the log, or else when it takes it.
    pub fn until_failing(&self, is_failing: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut changes = self.status.subscribe();
            let _never_closed = changes
                .wait_for(|status| status.error.is_some() == is_failing)
                .await;
        })
    }

    /// Records the cuts that apply to earlier runs.
    pub(crate) fn set_cuts(&self, cuts: BTreeSet<Cut>) {
        *lock(&self.cuts) = cuts;
        self.store.unsaved.touch();
    }

    pub(crate) fn cuts(&self) -> BTreeSet<Cut> {
        lock(&self.cuts).clone()
    }

    /// The store has all that is needed of earlier runs. `has_flaw`: their files are kept for the operator.
    pub(crate) fn on_restored(&self, has_flaw: bool) {
        self.status
            .send_modify(|status| status.ends_earlier = Some(has_flaw));
    }

    /// Lets a copy of partitions wait while the log has much to write, but not for a disk that hangs.
    pub(crate) async fn keep_up(&self) {
        for _ in 0..COPY_PAUSES_MAX {
            if !self.store.unsaved.is_large() || self.store.unsaved.is_failing() {
                break;
            }
            sleep(COPY_PAUSE).await;
        }
    }

    /// Writes and compacts for as long as the environment's tasks run.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(
                Box::pin(self.keep_writing()),
                Box::pin(self.keep_compacting()),
                Box::pin(self.follow_ring())
            );
        })
    }

    async fn keep_writing(self: &Arc<Self>) {
        let unsaved = &self.store.unsaved;
        let mut pace = DiskPace::FIRST;
        loop {
            let needs_mark = self.status().is_some_and(|status| {
                status.error.is_none() && !status.outlasts_cuts(status.newest)
            });
            let has_news = if needs_mark {
                timeout(MARK_INTERVAL - INTERVAL, self.news.notified())
                    .await
                    .is_ok()
            } else {
                self.news.notified().await;
                true
            };
            if !has_news || !unsaved.is_large() {
                // More news means that the batch is large.
                let _elapsed = timeout(INTERVAL, self.wait_until_large()).await;
            }
            let bytes = unsaved.bytes();
            let begun = self.env.clock.monotonic();
            let mut written =
                std::pin::pin!(self.aside(|log| log.write_frame(&mut lock(&log.files), None)));
            if timeout(SLOW_AFTER, &mut written).await.is_err() {
                unsaved.set_slow(true);
                if timeout(FAILED_AFTER, &mut written).await.is_err() {
                    self.set_error(Some(format!(
                        "a sync has not ended within {} s",
                        FAILED_AFTER.as_secs()
                    )));
                    unsaved.set_slow(false);
                    written.await;
                }
                unsaved.set_slow(false);
            }
            pace = pace.after(bytes, self.env.clock.monotonic() - begun);
            self.size_batches(pace);
        }
    }

    async fn wait_until_large(&self) {
        while !self.store.unsaved.is_large() {
            self.news.notified().await;
        }
    }

    /// A log belongs to a ring, which may get another ID while nothing is written.
    async fn follow_ring(&self) {
        let mut views = self.view.clone();
        let mut known = views.borrow().version();
        while let Ok(epoch) = views
            .wait_for(|view| view.version() != known)
            .await
            .map(|view| view.version())
        {
            known = epoch;
            self.store.unsaved.touch();
        }
    }

    fn size_batches(&self, pace: DiskPace) {
        let part = self.replica.memory().bytes().unwrap_or(u64::MAX) / BATCH_PART;
        let bytes_max = part.clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX) as usize;
        self.store.unsaved.set_bytes_max(bytes_max);
        self.store.unsaved.set_bytes_due(pace.bytes_due(bytes_max));
    }

    /// Runs work that blocks. `None`: the node is stopping.
    pub(super) async fn aside<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let this = Arc::clone(self);
        self.env.tasks.offload(move || work(&this)).await.ok()
    }

    /// Writes a frame now, and blocks for that. The first one breaks the seal of the last run.
    pub(crate) fn flush(&self) {
        self.write_frame(&mut lock(&self.files), None);
    }

    /// Writes and syncs the changes since the last frame. `seal`: the epoch and the partitions of a seal.
    pub(super) fn write_frame(
        &self,
        files: &mut Files,
        seal: Option<(u64, BTreeSet<PartitionId>)>,
    ) {
        if files.label.is_none() && !self.status.borrow().has_gap && self.store.unsaved.is_on() {
            self.begin_segment(files);
        }
        // First: the records of a batch that ends meanwhile must be in one or the other.
        let pins = self
            .replica
            .pins
            .take_unsaved(&mut files.pins, seal.is_some());
        let batch = self.store.take_unsaved();
        let mark = self.replica.newest_time(self.env.clock.wall());
        for &partition in &batch.cleared {
            files.completed.remove(&partition);
            files.cleared.insert(partition);
        }
        files.completed.extend(&batch.completed);
        if batch.has_gap {
            self.on_gap(None);
            self.set_error(Some("the disk is too slow for the writes".to_owned()));
        }
        let is_current = files.label.is_some() && self.store.unsaved.is_on();
        files.seed.take_if(|_| batch.has_gap || !is_current);
        let Some(seed) = files.seed else { return };
        let mut facts = self.facts(files);
        facts.epoch = seal.as_ref().map_or(facts.epoch, |(epoch, _)| *epoch);
        let has_entries = batch.has_entries();
        let wants_image = batch.wants_image;
        let newest = if batch.completed.is_empty() {
            batch.newest
        } else {
            mark
        };
        let frame = Frame {
            mark,
            facts: Some(facts.clone()).filter(|facts| files.facts.as_ref() != Some(facts)),
            cleared: batch.cleared.iter().copied().collect(),
            completed: batch.completed.iter().copied().collect(),
            chunks: Vec::new(),
            seal: seal.map(|(_, partitions)| partitions),
        };
        let mut chunks = batch.into_chunks();
        if let Some(pins) = pins {
            let mut encoded = Vec::new();
            encode(&pins, &mut encoded);
            chunks.push((PINS, vec![encoded.into()]));
        }
        let parts = encode_frame(frame, chunks, seed);
        if let Err(error) = self
            .env
            .disk
            .append_long(&self.segment(files).to_string(), &parts)
        {
            files.seed = None;
            return self.on_gap(Some(&error));
        }
        files.facts = Some(facts);
        self.status.send_modify(|status| {
            status.bytes += parts.iter().map(|part| part.len() as u64).sum::<u64>();
            status.mark = mark;
            status.synced_at = self.env.clock.civil();
            // After a reset, the clock would not reach it for a long time.
            status.newest = status.newest.max(newest).min(mark);
            status.wants_image |= wants_image;
            status.has_changes |= has_entries;
            self.store.unsaved.on_saved(status.saved_until());
        });
        if !self.status.borrow().has_gap {
            self.set_error(None);
        }
    }

    /// Lets later frames go to a new file. It gets its name only when its label is synced.
    pub(super) fn begin_segment(&self, files: &mut Files) {
        let label = SegmentLabel {
            incarnation: self.identity().1,
            number: files.label.as_ref().map_or_default(|last| last.number + 1),
            follows_gap: self.status.borrow().has_gap,
            completed: files.completed.clone(),
            cleared: files.cleared.clone(),
        };
        let (start, seed) = encode_label(&label);
        *files = Files {
            label: Some(label),
            seed: None,
            facts: None,
            pins: LoggedPins::default(),
            ..std::mem::take(files)
        };
        let name = self.segment(files);
        match self.write_file(name, &mut |out| out.write_all(&start)) {
            Ok(()) => files.seed = Some(seed),
            Err(error) => self.on_gap(Some(&error)),
        }
    }

    /// Writes a file that appears only when it is whole.
    pub(super) fn write_file(
        &self,
        name: FileName,
        fill: &mut dyn FnMut(&mut dyn std::io::Write) -> std::io::Result<()>,
    ) -> Result<(), DiskError> {
        let disk = &self.env.disk;
        let unfinished = name.with(Content::Unfinished).to_string();
        let written = disk.write_long(&unfinished, fill);
        written
            .and_then(|()| disk.rename_long(&unfinished, &name.to_string()))
            .inspect_err(|_| {
                let _removed = disk.remove_long(&unfinished);
            })
    }

    /// The name of the last segment.
    pub(super) fn segment(&self, files: &Files) -> FileName {
        let number = files.label.as_ref().map_or_default(|label| label.number);
        FileName {
            run: self.run,
            number,
            content: Content::Segment,
        }
    }

    pub(crate) fn identity(&self) -> (Owner, u64) {
        if let Some(directory) = self.directory.upgrade() {
            let view = Arc::clone(&self.view.borrow());
            *lock(&self.identity) = (owner(self.own, &view, &*directory), directory.incarnation());
        }
        lock(&self.identity).clone()
    }

    fn facts(&self, files: &Files) -> Facts {
        Facts {
            owner: self.identity().0,
            epoch: self.view.borrow().version(),
            rules: self.store.unsaved.rules(),
            flushes: saved_flushes(&self.replica),
            cuts: self.cuts(),
            stands_alone: files.stands_alone,
        }
    }

    /// Changes are missing from the files. What these hold stays as it is.
    pub(super) fn on_gap(&self, error: Option<&DiskError>) {
        self.status.send_modify(|status| {
            status.has_gap = true;
            status.gaps += 1;
            self.store.unsaved.on_saved(status.saved_until());
        });
        if let Some(error) = error {
            self.set_error(Some(error.to_string()));
        }
    }

    pub(super) fn set_error(&self, error: Option<String>) {
        self.store.unsaved.set_failing(error.is_some());
        self.status.send_if_modified(|status| {
            match (&status.error, &error) {
                (None, None) => return false,
                (None, Some(error)) => error!(
                    error,
                    "cannot save kept keys: what was saved stays, and the node tries again"
                ),
                (Some(_), None) => warn!("kept keys are saved again"),
                (Some(_), Some(_)) => {}
            }
            status.error = error;
            true
        });
    }

    /// Waits until no crash can lose what the store holds now. `false`: there was a gap first.
    pub(super) async fn outlast_cuts(&self) -> bool {
        let now = self.replica.newest_time(self.env.clock.wall());
        let gaps = self.status.borrow().gaps;
        self.status
            .send_modify(|status| status.newest = status.newest.max(now));
        let mut changes = self.status.subscribe();
        loop {
            // Also after a reset of the clock, or while it is not set.
            self.store.unsaved.touch();
            let is_over =
                changes.wait_for(|status| status.gaps != gaps || status.outlasts_cuts(now));
            if let Ok(status) = timeout(2 * CUT_REACH, is_over).await {
                return status.is_ok_and(|status| status.gaps == gaps);
            }
            if self.replica.newest_time(self.env.clock.wall()) < now {
                return false;
            }
        }
    }
}

impl fmt::Debug for WriteLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteLog")
            .field("run", &self.run)
            .finish_non_exhaustive()
    }
}

/// Between the marks after the last change. With the reach of a cut and a sync, that stays below a second.
const MARK_INTERVAL: Duration = Duration::from_millis(200);
/// With the interval, a little less than a log may be behind the others.
const SLOW_AFTER: Duration = Duration::from_millis(300);
const FAILED_AFTER: Duration = Duration::from_secs(30);
/// The changes that wait for the disk may take this part of the memory limit.
const BATCH_PART: u64 = 16;
const BATCH_BYTES_MIN: u64 = 8 * 1024 * 1024;
const BATCH_BYTES_MAX: u64 = 256 * 1024 * 1024;
const COMPACTED_FROM: u64 = 64 * 1024 * 1024;
const COPY_PAUSE: Duration = Duration::from_millis(2);
const COPY_PAUSES_MAX: u32 = 250;
