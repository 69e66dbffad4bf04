//! The image of a node's records, from a clean stop or a take-over. `docs/design/images.md` has the argument.
//!
//! A sealed image is a replica that has paused. Any other one only saves downloads. Nothing of either reaches the store before
//! [`sync`](super::sync) has compared it with other homes.

mod format;
mod records;
mod save;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tracing::{debug, info, warn};

pub use self::format::{Flaw, Image};
use self::format::{Label, Owner};
pub use self::records::{RecordSet, SavedRecord};
pub use self::save::Saving;
use super::membership::Directory;
use quorate_core::model::{Database, KeyHasher, NodeTag, PartitionId, Version, lock};
use quorate_core::ring::View;
use quorate_env::{AwaitedFile, Clock, Disk, DiskError, LongFile};
use quorate_node::context::NodeContext;
use quorate_node::replica::Replica;

/// What a node has brought along from its last run.
pub struct Restart {
    /// [`Config::persists`], as it is now.
    persists: AtomicBool,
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
    /// Whether a clean stop writes one.
    pub persists: bool,
    /// See `restore_max_age`.
    pub age_max: Duration,
}

#[derive(Default)]
struct Found {
    image: Option<Arc<Image>>,
    /// The partitions that may still be read from it.
    left: BTreeSet<PartitionId>,
    /// The file name under which the image was found; `None`: the image was handed over.
    name: Option<&'static str>,
    problem: Option<String>,
}

impl Restart {
    /// Finds the image, if there is one. Call it before the node acknowledges anything.
    ///
    /// # Errors
    /// If a seal cannot be broken. After a crash it would be trusted again.
    pub fn open(
        node: &NodeContext,
        replica: Arc<Replica>,
        directory: &dyn Directory,
        config: Config,
    ) -> Result<Arc<Self>, DiskError> {
        let view = Arc::clone(&node.view.borrow());
        let disk = &node.env.disk;
        let this = Arc::new(Self {
            owner: owner(node.self_tag, &view, directory),
            view,

            replica,
            hasher: node.hasher,
            disk: Arc::clone(disk),
            clock: Arc::clone(&node.env.clock),
            persists: config.persists.into(),
            config,
            last_incarnation: directory.last_incarnation(),
            awaited: Mutex::new(disk.take_handed_image()),
            found: Mutex::default(),
        });
        if lock(&this.awaited).is_some() {
            this.held()
                .for_each(|partition| this.replica.seals.set(partition, true));
            return Ok(this);
        }
        for name in [SEALED, UNFINISHED, OPENED] {
            let Some(file) = disk.open_long(name)? else {
                continue;
            };
            if name != OPENED {
                disk.rename_long(name, OPENED)?;
            }
            lock(&this.found).name = Some(name);
            this.held()
                .for_each(|partition| this.replica.seals.set(partition, true));
            this.adopt(file);
            break;
        }
        Ok(this)
    }

    /// Blocks until the previous process has written its image, if it hands one over.
    pub fn await_image(&self) {
        let mut awaited = lock(&self.awaited);
        if let Some(wait) = awaited.take() {
            self.adopt(wait());
        }
    }

    /// Leaves only those partitions sealed that the image vouches for.
    fn adopt(&self, file: Box<dyn LongFile>) {
        let image = self
            .examine(file)
            .inspect_err(|flaw| self.report(flaw))
            .ok();
        let trusted = image.as_ref().filter(|image| {
            self.resume(&image.label)
                .inspect_err(|flaw| self.report(flaw))
                .is_ok()
        });
        if trusted.is_some() && self.view.params().n == 1 {
            // The clock of the last run is back, and no other home could vote meanwhile.
            self.replica.vote_at_once();
        }
        let sealed = trusted.map_or_default(|image| self.sealed_in(image));
        // First, because peers may read a sealed partition as soon as the image is there.
        for partition in self.held().filter(|partition| !sealed.contains(partition)) {
            self.replica.seals.set(partition, false);
        }
        if let Some(image) = image {
            info!(
                partitions = image.sections.len(),
                sealed = sealed.len(),
                "found an image of this node's records"
            );
            let mut found = lock(&self.found);
            found.left = self
                .view
                .params()
                .partitions
                .all()
                .filter(|partition| image.sections.contains_key(partition))
                .collect();
            found.image = Some(Arc::new(image));
        }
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
        match lock(&self.found).name {
            Some(UNFINISHED) => return Err(Flaw::Truncated),
            Some(OPENED) => return Err(Flaw::Outdated),
            _ => {}
        }
        if label.epoch != self.view.version() || label.incarnation < self.last_incarnation {
            return Err(Flaw::Outdated);
        }
        let wall = self.clock.wall();
        self.replica
            .clock
            .hlc
            .observe(label.clock, wall)
            .map_err(|_| Flaw::Future)?;
        for &(number, up_to) in &label.flushes {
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
        let now = self.clock.wall();
        for section in image.sections.values().map(|section| section.section) {
            match section
                .sealed_at
                .map(|at| Duration::from_millis(now.0.saturating_sub(at.0)))
            {
                Some(age) if age > self.config.age_max => self.report(&Flaw::Old(age.as_secs())),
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

    /// The length of a partition in the image; `None`: it is not there, or not any more.
    pub(crate) fn bytes(&self, partition: PartitionId) -> Option<u64> {
        Some(self.image_with(partition)?.sections.get(&partition)?.bytes)
    }

    /// Reads a partition, and blocks for that. One that is damaged loses its seal.
    pub(crate) fn read(&self, partition: PartitionId) -> Option<RecordSet> {
        let read = self.image_with(partition)?.read(partition, self.hasher);
        // It may have been released meanwhile.
        if let Err(flaw) = &read
            && lock(&self.found).left.remove(&partition)
        {
            self.report(flaw);
            self.replica.seals.set(partition, false);
        }
        read.ok()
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

    /// Whether the same keys are exempt from eviction as in the last run.
    pub(crate) fn has_same_exemptions(&self) -> bool {
        lock(&self.found)
            .image
            .as_ref()
            .is_some_and(|image| image.label.exemptions == self.replica.exemptions())
    }

    /// Sets whether a clean stop writes an image.
    pub fn set_persists(&self, persists: bool) {
        self.persists.store(persists, Ordering::Relaxed);
    }

    fn persists(&self) -> bool {
        self.persists.load(Ordering::Relaxed)
    }

    /// The partitions that may still be read.
    pub(crate) fn left(&self) -> BTreeSet<PartitionId> {
        lock(&self.found).left.clone()
    }

    /// A partition is not needed any more.
    pub(crate) fn release(&self, partition: PartitionId) {
        if let Some(image) = self.image_with(partition) {
            lock(&self.found).left.remove(&partition);
            image.release(partition);
        }
    }

    /// Removes the image after its use, so that deleted values do not stay on disk. It blocks.
    pub(crate) fn close(&self) {
        let image = lock(&self.found).image.take();
        if image.is_some()
            && let Err(error) = self.disk.remove_long(OPENED)
        {
            debug!(%error, "the image stays");
        }
    }

    fn image_with(&self, partition: PartitionId) -> Option<Arc<Image>> {
        let found = lock(&self.found);
        found
            .image
            .clone()
            .filter(|_| found.left.contains(&partition))
    }

    fn held(&self) -> impl Iterator<Item = PartitionId> {
        self.view
            .params()
            .partitions
            .all()
            .filter(|partition| self.view.homes(*partition).contains(&self.owner.node))
    }
}

fn owner(node: NodeTag, view: &View, directory: &dyn Directory) -> Owner {
    let keeper = directory.keeper();
    Owner {
        cluster: view.params().cluster.clone(),
        partitions: view.params().partitions.count(),
        node,
        ring: keeper
            .as_ref()
            .and_then(|keeper| keeper.record())
            .map_or_default(|record| record.ring),
        disk: keeper.map_or_default(|keeper| keeper.disk_id()),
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
