//! The logs that earlier runs have left, indexed by group of partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use super::format::{Content, Facts, FileName, Frame, PINS, SegmentReader};
use super::replay::PartitionReplay;
use crate::image_file::format::{Flaw, Image, Owner, read_checked};
use quorate_core::model::{CacheRules, HlcTime, PartitionId, Version, lock};
use quorate_core::wire::FrameReader;
use quorate_env::{Disk, LongFile};
use quorate_node::replica::SavedPins;
use quorate_protocol::cut::{Cut, LogEnd};
use quorate_store::{LogEntry, Store};

/// All that a node has saved of its kept keys.
#[derive(Debug)]
pub(crate) struct SavedLog {
    /// The newest first. There is at least one.
    runs: Vec<Run>,
    /// The cache keys at the last clean stop.
    pub(crate) cache: Option<Image>,
}

#[derive(Debug, Default)]
struct Run {
    segments: Vec<Box<dyn LongFile>>,
    image: Option<Image>,
    chunks: BTreeMap<u16, Vec<Chunk>>,
    frames: u32,
    /// The place of the segment that has the last frame.
    last_written: u32,
    /// The last frame that has cleared each partition; 0: one before the image.
    cleared: BTreeMap<PartitionId, u32>,
    /// When each partition has become complete since.
    completed: BTreeMap<PartitionId, HlcTime>,
    /// A key is whole only if all of these keep it.
    rules: Vec<CacheRules>,
    facts: Facts,
    incarnation: u64,
    mark: HlcTime,
    seal: Option<BTreeSet<PartitionId>>,
    /// The entries of the groups that were read last: their partitions are read one after the other.
    recent: Mutex<VecDeque<Entries>>,
}

/// Encoded entries, by partition.
type Entries = BTreeMap<PartitionId, Arc<Vec<u8>>>;

#[derive(Debug, Clone, Copy)]
struct Chunk {
    segment: u32,
    frame: u32,
    offset: u64,
    bytes: u64,
    checksum: u64,
}

impl SavedLog {
    /// Reads the headers of the runs before this one. `None`: they have saved nothing.
    pub(crate) fn open(disk: &dyn Disk, before: u64, owner: &Owner) -> Result<Option<Self>, Flaw> {
        let mut names = FileName::all(disk)?;
        names.retain(|name| name.run < before);
        let mut log = Self {
            runs: Vec::new(),
            cache: None,
        };
        for files in names.chunk_by(|a, b| a.run == b.run).rev() {
            let run = Run::open(disk, files)?;
            if run.frames == 0 {
                continue;
            }
            // The ring may have begun after the last frame.
            let ring = if run.facts.owner.ring == 0 {
                owner.ring
            } else {
                run.facts.owner.ring
            };
            if log.runs.is_empty()
                && (Owner {
                    ring,
                    ..run.facts.owner.clone()
                }) != *owner
            {
                return Err(Flaw::Foreign);
            }
            if log.runs.is_empty()
                && let Some(name) = files.iter().find(|name| name.content == Content::Cache)
            {
                // A cache that cannot be read only begins empty.
                log.cache = open_image(disk, *name).ok().map(|(image, _)| image);
            }
            let stands_alone = run.facts.stands_alone;
            log.runs.push(run);
            if stands_alone {
                break;
            }
        }
        Ok(Some(log).filter(|log| !log.runs.is_empty()))
    }

    /// The last mark of the last run that has held all of a partition. `None`: none has since the node became its home.
    pub(crate) fn end_of(&self, partition: PartitionId) -> Option<HlcTime> {
        let knows = |run: &&Run| {
            run.completed.contains_key(&partition) || run.cleared.contains_key(&partition)
        };
        let run = self.runs.iter().find(knows)?;
        run.completed.contains_key(&partition).then_some(run.mark)
    }

    /// The partitions of which the log has all that the node has acknowledged, if its last run was this one.
    pub(crate) fn sealed(&self, incarnation: u64, epoch: u64) -> BTreeSet<PartitionId> {
        let last = &self.runs[0];
        let is_current = last.incarnation >= incarnation && last.facts.epoch == epoch;
        last.seal.clone().filter(|_| is_current).unwrap_or_default()
    }

    /// How the last run that has voted on anything has ended.
    pub(crate) fn end(&self) -> LogEnd {
        match self.runs.iter().find(|run| !run.completed.is_empty()) {
            Some(run) if run.seal.is_some() => LogEnd::Sealed(run.mark),
            Some(run) => LogEnd::Crashed(run.mark),
            None => LogEnd::Missing,
        }
    }

    /// No record is newer.
    pub(crate) fn mark(&self) -> HlcTime {
        self.runs
            .iter()
            .map(|run| run.mark)
            .max()
            .unwrap_or_default()
    }

    pub(crate) fn flushes(&self) -> Vec<(u8, Version)> {
        Vec::from_iter(
            self.runs
                .iter()
                .flat_map(|run| run.facts.flushes.iter().copied()),
        )
    }

    pub(crate) fn cuts(&self) -> BTreeSet<Cut> {
        BTreeSet::from_iter(
            self.runs
                .iter()
                .flat_map(|run| run.facts.cuts.iter().copied()),
        )
    }

    /// The batches of each run, the oldest run first, except those that these cuts have voided.
    pub(crate) fn pins(&self, cuts: &BTreeSet<Cut>) -> Result<Vec<SavedPins>, Flaw> {
        let of_run = |run: &Run| {
            let mut saved = SavedPins::default();
            let chunks = run.chunks.get(&PINS).into_iter().flatten();
            // The first frame of each segment has all that is needed.
            for chunk in chunks.filter(|chunk| chunk.segment == run.last_written) {
                let file = &*run.segments[chunk.segment as usize];
                let bytes = read_checked(file, chunk.offset, chunk.bytes, chunk.checksum)?;
                saved.follow(
                    FrameReader::new(&bytes)
                        .read_own()
                        .map_err(|_| Flaw::Malformed)?,
                );
            }
            saved.cut(|time| cuts.iter().any(|cut| cut.voids(time, run.mark)));
            Ok(saved)
        };
        self.runs.iter().rev().map(of_run).collect()
    }

    /// A key was logged all the time if all of these keep it.
    pub(crate) fn rules(&self) -> impl Iterator<Item = &CacheRules> {
        self.runs.iter().flat_map(|run| &run.rules)
    }

    /// About how many bytes it takes to read a partition.
    pub(crate) fn bytes(&self, partition: PartitionId) -> u64 {
        let of_run = |run: &Run| {
            let section = run
                .image
                .as_ref()
                .and_then(|image| image.sections.get(&partition));
            let partitions = Store::partitions_of(Store::group(partition)).count() as u64;
            section.map_or_default(|section| section.bytes)
                + run.group_bytes(Store::group(partition)) / partitions
        };
        self.runs.iter().map(of_run).sum()
    }

    /// Appends the records of a partition, and returns its eviction floor. A key may get one record from each run.
    /// `room`: how many bytes of other partitions may stay in memory for the next calls.
    pub(crate) fn read(
        &self,
        partition: PartitionId,
        cuts: &BTreeSet<Cut>,
        room: u64,
        out: &mut Vec<u8>,
    ) -> Result<Version, Flaw> {
        let mut floor = Version::default();
        for run in &self.runs {
            let is_cut = |time: HlcTime| cuts.iter().any(|cut| cut.voids(time, run.mark));
            floor = floor.max(run.replay(partition, is_cut, room, out)?);
            // What was restored may have met a newer record, which the cut has voided.
            let is_whole = run
                .completed
                .get(&partition)
                .is_some_and(|time| !is_cut(*time));
            if is_whole || run.cleared.contains_key(&partition) {
                break;
            }
        }
        Ok(floor)
    }
}

impl Run {
    /// Opens the newest image of a run, and the segments that follow it without a gap.
    fn open(disk: &dyn Disk, files: &[FileName]) -> Result<Self, Flaw> {
        let mut run = Self::default();
        let image = files.iter().rfind(|name| name.content == Content::Image);
        if let Some(name) = image {
            let (image, flaw) = open_image(disk, *name)?;
            flaw.map_or(Ok(()), Err)?;
            run.image = Some(image);
        }
        let first = image.map_or_default(|name| name.number);
        let segments = files
            .iter()
            .filter(|name| name.content == Content::Segment && name.number >= first);
        let mut is_torn = false;
        for (name, number) in segments.zip(first..) {
            let file = disk.open_long(&name.to_string())?.ok_or(Flaw::Truncated)?;
            let (mut frames, label) = SegmentReader::open(&*file)?;
            if label.follows_gap && (image.is_none() || name.number > first) {
                break;
            }
            if label.number != number || is_torn {
                return Err(Flaw::Truncated);
            }
            if number == first {
                run.incarnation = label.incarnation;
                run.cleared
                    .extend(label.cleared.iter().map(|partition| (*partition, 0)));
                run.completed.extend(
                    label
                        .completed
                        .iter()
                        .map(|partition| (*partition, HlcTime(0))),
                );
            }
            while let Some((frame, offset)) = frames.next()? {
                run.add(frame, offset);
            }
            is_torn = frames.is_torn;
            run.segments.push(file);
        }
        if image.is_some() && run.frames == 0 {
            return Err(Flaw::Truncated);
        }
        Ok(run)
    }

    fn add(&mut self, frame: Frame, mut offset: u64) {
        self.frames += 1;
        self.last_written = self.segments.len() as u32;
        self.mark = frame.mark;
        self.seal = frame.seal;
        if let Some(facts) = frame.facts {
            if !self.rules.contains(&facts.rules) {
                self.rules.push(facts.rules.clone());
            }
            self.facts = facts;
        }
        for partition in frame.cleared {
            self.completed.remove(&partition);
            self.cleared.insert(partition, self.frames);
        }
        for partition in frame.completed {
            self.completed.entry(partition).or_insert(frame.mark);
        }
        for (group, bytes, checksum) in frame.chunks {
            let chunk = Chunk {
                segment: self.last_written,
                frame: self.frames,
                offset,
                bytes,
                checksum,
            };
            self.chunks.entry(group).or_default().push(chunk);
            offset += bytes;
        }
    }

    fn group_bytes(&self, group: u16) -> u64 {
        self.chunks
            .get(&group)
            .into_iter()
            .flatten()
            .map(|chunk| chunk.bytes)
            .sum()
    }

    fn replay(
        &self,
        partition: PartitionId,
        is_cut: impl Fn(HlcTime) -> bool,
        room: u64,
        out: &mut Vec<u8>,
    ) -> Result<Version, Flaw> {
        let image = self
            .image
            .as_ref()
            .filter(|_| self.cleared.get(&partition).is_none_or(|frame| *frame == 0));
        let (saved, floor) =
            match image.and_then(|image| Some((image, image.sections.get(&partition)?))) {
                Some((image, located)) => (image.encoded(located)?, located.section.floor),
                None => Default::default(),
            };
        let entries = self.entries(partition, room)?;
        let keeps_all = self.rules.iter().all(CacheRules::keeps_all);
        if entries.is_empty() && keeps_all {
            out.extend_from_slice(&saved);
            return Ok(floor);
        }
        out.reserve(saved.len() + entries.len());
        let mut replay = PartitionReplay::of_image(&saved).ok_or(Flaw::Malformed)?;
        // A record beyond the last mark comes from a clock that was reset since.
        replay
            .apply(&entries, |time| time > self.mark || is_cut(time))
            .ok_or(Flaw::Malformed)?;
        replay.write(
            |key| keeps_all || self.rules.iter().all(|rules| rules.keeps(key)),
            out,
        );
        Ok(floor)
    }

    /// The entries of a partition since it was last cleared.
    fn entries(&self, partition: PartitionId, room: u64) -> Result<Arc<Vec<u8>>, Flaw> {
        if let Some(found) = lock(&self.recent)
            .iter()
            .find_map(|entries| entries.get(&partition))
        {
            return Ok(Arc::clone(found));
        }
        let group = Store::group(partition);
        let is_kept = self.group_bytes(group) <= room.min(RECENT_BYTES_MAX);
        lock(&self.recent).truncate(if is_kept { RECENT_GROUPS - 1 } else { 0 });
        let wanted = Store::partitions_of(group).filter(|other| is_kept || *other == partition);
        let usual = self.group_bytes(group) as usize / Store::partitions_of(group).count();
        let mut all = BTreeMap::from_iter(
            wanted.map(|partition| (partition, Vec::with_capacity(usual + usual / 8))),
        );
        for chunk in self.chunks.get(&group).into_iter().flatten() {
            let file = &*self.segments[chunk.segment as usize];
            let bytes = read_checked(file, chunk.offset, chunk.bytes, chunk.checksum)?;
            let take = |partition, entry: &[u8]| {
                if self
                    .cleared
                    .get(&partition)
                    .is_none_or(|frame| *frame <= chunk.frame)
                    && let Some(entries) = all.get_mut(&partition)
                {
                    entries.extend_from_slice(entry);
                }
            };
            LogEntry::split(&bytes, take).ok_or(Flaw::Damaged(chunk.offset))?;
        }
        let all = Entries::from_iter(
            all.into_iter()
                .map(|(partition, bytes)| (partition, Arc::new(bytes))),
        );
        let found = Arc::clone(&all[&partition]);
        if is_kept {
            lock(&self.recent).push_front(all);
        }
        Ok(found)
    }
}

fn open_image(disk: &dyn Disk, name: FileName) -> Result<(Image, Option<Flaw>), Flaw> {
    Image::open(disk.open_long(&name.to_string())?.ok_or(Flaw::Truncated)?)
}

/// Two are restored at a time.
const RECENT_GROUPS: usize = 2;
const RECENT_BYTES_MAX: u64 = 16 * 1024 * 1024;
