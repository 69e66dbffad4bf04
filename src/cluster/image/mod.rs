//! What a node finds of its last run: an image from a clean stop or a take-over, or a [write log](crate::log).
//! `docs/design/images.md` and `docs/design/log.md` have the argument.
//!
//! A sealed image is a replica that has paused. Any other one only saves downloads. Nothing of either reaches the store before
//! [`sync`](super::sync) has compared it with other homes.

mod copies;
mod logged;
mod save;

use std::collections::BTreeSet;
use std::fmt;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tracing::{debug, info, warn};

pub use self::copies::SavedCopies;
pub(crate) use self::copies::{holders, log_reports};
pub(crate) use self::logged::CopyStanding;
use self::logged::FoundLog;
pub use self::save::Saving;
use super::log::WriteLog;
use super::membership::Directory;
pub use crate::image_file::format::{Flaw, Image};
use crate::image_file::format::{Label, Owner};
pub use crate::image_file::records::RecordSet;
use crate::image_file::{owner, saved_flushes};
use quorate_config::Persist;
use quorate_core::model::{Database, HlcTime, KeyHasher, Lead, PartitionId, Version, lock};
use quorate_core::ring::View;
use quorate_env::{AwaitedFile, Clock, Disk, DiskError, LongFile};
use quorate_node::clock::agreed_clock::AgreedClock;
use quorate_node::context::NodeContext;
use quorate_node::replica::Replica;
use quorate_protocol::cut::LogEnd;
pub use quorate_store::SavedRecord;

/// What a node has brought along from its last run.
pub struct Restart {
    /// [`Config::persist`], as it is now.
    persist: Mutex<Persist>,
    /// The log of this run.
    pub log: Arc<WriteLog>,
    is_proxy: bool,
    agreed: Arc<AgreedClock>,
    /// The ring in which this node has started.
    pub(crate) view: Arc<View>,
    replica: Arc<Replica>,
    hasher: KeyHasher,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    config: Config,
    owner: Owner,
    last_incarnation: u64,

    /// Locked while the image is awaited.
    awaited: Mutex<Option<AwaitedFile>>,
    found: Mutex<Found>,
}

/// The settings for images.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// What is saved.
    pub persist: Persist,
    /// See `restore_max_age`.
    pub age_max: Duration,
    /// Whether this is the single node, which no proxy or native client can reach.
    pub is_single: bool,
}

#[derive(Default)]
struct Found {
    image: Option<Arc<Image>>,
    log: Option<Arc<FoundLog>>,
    /// Both have been looked for.
    is_loaded: bool,
    /// The cuts of the log are known.
    is_settled: bool,
    /// Some of the log cannot be read.
    has_flawed_log: bool,
    /// The partitions that may still be read from one of them.
    left: BTreeSet<PartitionId>,
    /// The file name under which the image was found; `None`: the image was handed over.
    name: Option<&'static str>,
    problem: Option<String>,
}

impl Restart {
    /// Finds the image and the log, if there are any. Call it before the node acknowledges anything.
    ///
    /// # Errors
    /// If a seal cannot be broken. After a crash it would be trusted again.
    pub fn open(
        node: &NodeContext,
        replica: Arc<Replica>,
        directory: &Arc<dyn Directory>,
        agreed: Arc<AgreedClock>,
        config: Config,
    ) -> Result<Arc<Self>, DiskError> {
        let view = node.view.borrow().unlent();
        let disk = &node.env.disk;
        let this = Arc::new(Self {
            owner: owner(node.self_tag, &view, &**directory),
            view,
            log: WriteLog::new(
                node.env.clone(),
                Arc::clone(&replica),
                directory,
                node.self_tag,
            )?,
            replica,
            hasher: node.hasher,
            disk: Arc::clone(disk),
            clock: Arc::clone(&node.env.clock),
            persist: Mutex::new(config.persist),
            config,
            last_incarnation: directory.last_incarnation(),
            is_proxy: directory.attachment().is_some(),
            agreed,
            awaited: Mutex::new(disk.take_handed_image()),
            found: Mutex::default(),
        });
        if this.logs() {
            this.log.turn_on();
        }
        this.held()
            .for_each(|partition| this.replica.seals.set(partition, true));
        if lock(&this.awaited).is_some() {
            return Ok(this);
        }
        let mut image = None;
        for name in [SEALED, UNFINISHED, OPENED] {
            image = disk.open_long(name)?;
            if image.is_some() {
                if name != OPENED {
                    disk.rename_long(name, OPENED)?;
                }
                lock(&this.found).name = Some(name);
                break;
            }
        }
        this.adopt(image);
        this.log.flush();
        Ok(this)
    }

    /// Blocks until the previous process has written its image, if it hands one over.
    pub fn await_image(&self) {
        let mut awaited = lock(&self.awaited);
        if let Some(wait) = awaited.take() {
            self.adopt(Some(wait()));
        }
    }

    /// Leaves only those partitions sealed that the image vouches for, or that the log has.
    fn adopt(&self, file: Option<Box<dyn LongFile>>) {
        let is_handed = file.is_some() && lock(&self.found).name.is_none();
        let image = file.and_then(|file| {
            self.examine(file)
                .inspect_err(|flaw| self.report(flaw))
                .ok()
        });
        let trusted = image.as_ref().filter(|image| {
            self.resume(&image.label)
                .inspect_err(|flaw| self.report(flaw))
                .is_ok()
        });
        let sealed = trusted.map_or_default(|image| self.sealed_in(image));
        let lacking =
            BTreeSet::from_iter(self.held().filter(|partition| !sealed.contains(partition)));
        let reopened = trusted
            .filter(|_| self.is_reopened())
            .map(|image| image.label.clock);
        let log = (!is_handed || !lacking.is_empty())
            .then(|| self.open_log(&lacking, reopened))
            .flatten();
        let logged = log.as_ref().map_or_default(|log| log.partitions.clone());
        // After a crash, a proxy may still act on a commit that the log has lost, until its requests time out.
        let is_whole = |log: &FoundLog| self.config.is_single || log.sealed == log.partitions;
        let has_resumed = match &log {
            Some(log) if self.is_alone() => is_whole(log),
            _ => trusted.is_some(),
        };
        if self.view.params().n == 1 && has_resumed {
            // The clock of the last run is back, and no other home could vote meanwhile.
            self.replica.vote_at_once();
        }
        if let Some(log) = log
            .as_ref()
            .filter(|log| matches!(log.saved.end(), LogEnd::Sealed(_)))
        {
            self.restore_pins(log, &log.saved.cuts());
        }
        // First, because peers may read a sealed partition as soon as the image is there.
        for partition in lacking.difference(&logged) {
            self.replica.seals.set(*partition, false);
        }
        let mut found = lock(&self.found);
        found.left = logged;
        if let Some(image) = image {
            info!(
                partitions = image.sections.len(),
                sealed = sealed.len(),
                "found an image of this node's records"
            );
            let all = self.view.params().partitions.all();
            found
                .left
                .extend(all.filter(|partition| image.sections.contains_key(partition)));
            found.image = Some(Arc::new(image));
        }
        found.log = log.map(Arc::new);
        found.is_settled = !sealed.is_empty();
        found.is_loaded = true;
    }

    fn examine(&self, file: Box<dyn LongFile>) -> Result<Image, Flaw> {
        let (image, flaw) = Image::open(file)?;
        if image.label.owner != self.owner {
            return Err(Flaw::Foreign);
        }
        if let Some(flaw) = flaw {
            self.report(&flaw);
        }
        Ok(image)
    }

    /// Continues with the clock and the flushes of the last run, if the image is of its very end.
    fn resume(&self, label: &Label) -> Result<(), Flaw> {
        if self.is_reopened() {
            return self.resume_at(label.clock, &label.flushes);
        }
        match lock(&self.found).name {
            Some(UNFINISHED) => return Err(Flaw::Truncated),
            Some(OPENED) => return Err(Flaw::Outdated),
            _ => {}
        }
        if label.epoch != self.view.version() || label.incarnation < self.last_incarnation {
            return Err(Flaw::Outdated);
        }
        self.resume_at(label.clock, &label.flushes)
    }

    /// Whether a single node has crashed while it restored an image. Its log has what has changed since.
    fn is_reopened(&self) -> bool {
        lock(&self.found).name == Some(OPENED) && self.logs() && self.is_alone()
    }

    /// Whether there is no other node, so that nothing else can have the records or the time.
    fn is_alone(&self) -> bool {
        self.view.params().n == 1 && self.view.members().len() == 1
    }

    fn resume_at(&self, time: HlcTime, flushes: &[(u8, Version)]) -> Result<(), Flaw> {
        let hlc = &self.replica.clock.hlc;
        if self.is_alone()
            && let Err(drift) = hlc.check(time, self.clock.wall())
        {
            warn!(
                behind_ms = drift.ahead_ms,
                "the machine's clock is behind the last run, so this node keeps a lead on it"
            );
            let lead_ms = self.agreed.lead().ms() + drift.ahead_ms;
            self.agreed
                .set_lead(Lead::from_ms(lead_ms.next_multiple_of(1_000)));
        }
        let wall = self.clock.wall();
        hlc.observe(time, wall).map_err(|_| Flaw::Future)?;
        for &(number, up_to) in flushes {
            let database = Database::try_from(i64::from(number)).map_err(|_| Flaw::Damaged(0))?;
            self.replica
                .flushes
                .flush(database, up_to, wall)
                .map_err(|_| Flaw::Future)?;
        }
        Ok(())
    }

    fn sealed_in(&self, image: &Image) -> BTreeSet<PartitionId> {
        let mut sealed = BTreeSet::new();
        let has_kept_keys = self.replica.shared_store().unsaved.logs_clients();
        let now = self.clock.wall();
        for section in image.sections.values().map(|section| section.section) {
            match section
                .sealed_at
                .map(|at| Duration::from_millis(now.0.saturating_sub(at.0)))
            {
                Some(age) if age > self.config.age_max && !has_kept_keys => {
                    self.report(&Flaw::Old(age.as_secs()));
                }
                Some(_) => _ = sealed.insert(section.partition),
                None => {}
            }
        }
        sealed
    }

    /// Logs the first flaw, and sets the file aside.
    pub(crate) fn report(&self, flaw: &Flaw) {
        let mut found = lock(&self.found);
        if found.problem.is_some() {
            return;
        }
        let name = found.name;
        let what = name.map_or_else(
            || "the image of the previous process".to_owned(),
            |name| format!("file `{name}` in the data directory"),
        );
        found.problem = Some(format!("{what} {flaw}"));
        drop(found);
        let kept_as = name
            .and_then(|_| self.disk.rename_long(OPENED, REJECTED).ok())
            .map(|()| REJECTED);
        warn!(
            kept_as,
            "{what} {flaw}. The records concerned come from other nodes, or are lost"
        );
    }

    /// What was wrong with the image.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        lock(&self.found).problem.clone()
    }

    /// About the length of a partition's saved records; `None`: they are not there, or not any more.
    pub(crate) fn bytes(&self, partition: PartitionId) -> Option<u64> {
        match self.log_with(partition) {
            Some(log) => Some(log.bytes(partition)),
            None => Some(self.image_with(partition)?.sections.get(&partition)?.bytes),
        }
    }

    /// Reads a partition, and blocks for that. One that is damaged loses its seal.
    pub(crate) fn read(&self, partition: PartitionId) -> Option<RecordSet> {
        let log = self.log_with(partition);
        let read = match &log {
            Some(log) => log.read(partition, &self.log.cuts(), self.work_bytes(), self.hasher),
            None => self.image_with(partition)?.read(partition, self.hasher),
        };
        // It may have been released meanwhile.
        if let Err(flaw) = &read
            && lock(&self.found).left.remove(&partition)
        {
            if log.is_some() {
                self.report_log(flaw);
            } else {
                self.report(flaw);
            }
            self.replica.seals.set(partition, false);
        }
        read.ok()
    }

    /// Reads all that was saved of a partition that this node keeps for its homes. `None`: nothing was, or it is damaged.
    pub(crate) fn read_kept(&self, partition: PartitionId) -> Option<Vec<RecordSet>> {
        let found = lock(&self.found);
        let log = found.log.clone();
        let image = found
            .image
            .clone()
            .filter(|image| image.sections.contains_key(&partition));
        drop(found);
        let logged = log.map(|log| {
            let read = log.read(partition, &self.log.cuts(), self.work_bytes(), self.hasher);
            read.inspect_err(|flaw| self.report_log(flaw))
        });
        let imaged = image.map(|image| {
            let read = image.read(partition, self.hasher);
            read.inspect_err(|flaw| self.report(flaw))
        });
        let sets = logged.into_iter().chain(imaged);
        sets.collect::<Result<Vec<_>, _>>()
            .ok()
            .filter(|sets| !sets.is_empty())
    }

    /// A sealed partition, with the keys that the store has taken since the start.
    pub(crate) fn with_newer(&self, partition: PartitionId, listed: &[u64]) -> Option<RecordSet> {
        let mut hashes = listed;
        let sealed = self.read(partition)?;
        let mut bytes = Vec::new();
        while !hashes.is_empty() {
            let read = self
                .replica
                .read_listed(partition, hashes, false, |listed| {
                    if let Some(of) = listed {
                        SavedRecord {
                            key: of.key,
                            record: of.record,
                            uses: 0,
                        }
                        .write(&mut bytes);
                    }
                    true
                });
            hashes = &hashes[read..];
        }
        let floor = self.replica.eviction_floor(partition);
        // The floor also rises at the end of a restore, and then the store holds what is below it.
        if floor > Version::default() && self.replica.list(&[partition]).first()?.hashes != listed {
            return None;
        }
        if bytes.is_empty() && floor == Version::default() {
            return Some(sealed);
        }
        self.carry_over(&sealed, floor, &mut bytes);
        RecordSet::new(bytes, floor.max(sealed.floor), self.hasher)
    }

    /// Encodes what is left of a sealed partition in a store that has evicted up to `floor` since the start.
    fn carry_over(&self, sealed: &RecordSet, floor: Version, out: &mut Vec<u8>) {
        for (_, saved) in sealed.records() {
            if saved.record.version > floor || self.replica.never_evicts(saved.key) {
                saved.write(out);
            }
        }
    }

    /// Tells the keys of a partition that the last run has not evicted.
    pub(crate) fn exemptions(&self, partition: PartitionId) -> impl Fn(&[u8]) -> bool {
        let log = self.log_with(partition);
        let image = self.image_with(partition);
        let is_same =
            image.is_some_and(|image| image.label.exemptions == self.replica.exemptions());
        move |key| match &log {
            Some(log) => log.keeps(key),
            None if is_same => self.replica.never_evicts(key),
            None => Database::split(key).0 == Database::SYSTEM,
        }
    }

    /// Whether this node has had a data directory before this start.
    pub(crate) const fn has_run_before(&self) -> bool {
        self.last_incarnation > 0
    }

    /// How many saved bytes may be read at a time. They are in memory several times over.
    pub(crate) fn work_bytes(&self) -> u64 {
        let memory = self.replica.memory();
        let used = memory.overhead() + self.replica.shared_store().bytes();
        memory.bytes().map_or(u64::MAX, |limit| {
            (limit - limit / 8).saturating_sub(used) / 8
        })
    }

    /// Sets what is saved.
    pub fn set_persist(&self, persist: Persist) {
        *lock(&self.persist) = persist;
        self.log.switch(self.logs());
    }

    fn persist(&self) -> Persist {
        *lock(&self.persist)
    }

    /// Whether the settings ask for a write log, which a proxy leaves to the members.
    #[must_use]
    pub fn wants_log(&self) -> bool {
        self.persist() == Persist::Log
    }

    fn logs(&self) -> bool {
        self.wants_log() && !self.is_proxy
    }

    /// The partitions that may still be read.
    pub(crate) fn left(&self) -> BTreeSet<PartitionId> {
        lock(&self.found).left.clone()
    }

    /// A partition is not needed any more.
    pub(crate) fn release(&self, partition: PartitionId) {
        let image = self.image_with(partition);
        lock(&self.found).left.remove(&partition);
        if let Some(image) = image {
            image.release(partition);
        }
    }

    /// Removes the files of the last run after their use, so that deleted values do not stay on disk. It blocks.
    pub(crate) fn close(&self) {
        let mut found = lock(&self.found);
        let image = found.image.take();
        let has_flaw = found.has_flawed_log;
        found.is_settled |= found.log.take().is_some();
        drop(found);
        self.log.on_restored(has_flaw);
        if image.is_some() {
            self.log.flush();
            // While the log fails, this is all that is saved.
            if !self.replica.cannot_save()
                && let Err(error) = self.disk.remove_long(OPENED)
            {
                debug!(%error, "the image stays");
            }
        }
    }

    fn image_with(&self, partition: PartitionId) -> Option<Arc<Image>> {
        let found = lock(&self.found);
        let is_logged = found
            .log
            .as_ref()
            .is_some_and(|log| log.partitions.contains(&partition));
        found
            .image
            .clone()
            .filter(|_| found.left.contains(&partition) && !is_logged)
    }

    fn held(&self) -> impl Iterator<Item = PartitionId> {
        self.view
            .params()
            .partitions
            .all()
            .filter(|partition| self.view.homes(*partition).contains(&self.owner.node))
    }
}

impl fmt::Debug for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restart").finish_non_exhaustive()
    }
}

/// The names of an image in the data directory, in the order of its life. The name is the seal.
const UNFINISHED: &str = "image.new";
const SEALED: &str = "image.sealed";
const OPENED: &str = "image";
/// The last image that had a flaw.
pub const REJECTED: &str = "image.rejected";
