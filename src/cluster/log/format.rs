//! The files of a write log. Blocks and images have the format of images.
//!
//! ```text
//! segment: "QUORATEL" | format 4 | label | frame | frame | ...
//! frame:   seed 8 | header | chunk | chunk | ...
//! ```
//!
//! The label and each header are blocks. The seed is the checksum of the label: it seeds those of the headers, and shows where
//! a frame begins. A chunk has the [entries](quorate_store::LogEntry) of one group of partitions. The chunk of the group [`PINS`]
//! has the batches that linger, and those that were stored since the last such chunk of its segment.
//! A frame is synced before the next one is written, so only the last one of a segment can be torn.

use std::collections::BTreeSet;
use std::fmt;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use tracing::debug;

use crate::image_file::format::{Flaw, Owner, Reader, block, measure, read_checked};
use quorate_core::model::{CacheRules, HlcTime, PartitionId, Version};
use quorate_env::{Disk, DiskError, LongFile};
use quorate_protocol::cut::Cut;

/// The name of a file: `log.RUN.NUMBER`, and an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileName {
    pub(super) run: u64,
    pub(super) number: u64,
    pub(super) content: Content,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Content {
    Segment,
    /// The logged records at some time after the segment of this number was begun. It replaces all earlier ones.
    Image,
    /// The other records, at the clean stop that has sealed the segment of this number.
    Cache,
    /// A file that is being written.
    Unfinished,
    /// An image that is being written, or that a cut could still reach.
    UnfinishedImage,
}

/// What holds for a whole segment.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct SegmentLabel {
    pub(super) incarnation: u64,
    pub(super) number: u64,
    /// Changes before this segment are missing, so it counts only together with its image.
    pub(super) follows_gap: bool,
    /// The partitions that earlier segments of the run have completed.
    pub(super) completed: BTreeSet<PartitionId>,
    /// The partitions that they have cleared.
    pub(super) cleared: BTreeSet<PartitionId>,
}

/// The header of a frame.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Frame {
    /// All that the store took before this time is here, or in earlier frames. No record is newer.
    pub(super) mark: HlcTime,
    /// In the first frame of a segment, and whenever they have changed.
    pub(super) facts: Option<Facts>,
    /// The partitions whose records in earlier frames and runs are void.
    pub(super) cleared: Vec<PartitionId>,
    /// The partitions of which this run now has everything.
    pub(super) completed: Vec<PartitionId>,
    /// The group, the length and the checksum of each chunk.
    pub(super) chunks: Vec<(u16, u64, u64)>,
    /// At a clean stop: the partitions of which the log has all that the node has acknowledged.
    pub(super) seal: Option<BTreeSet<PartitionId>>,
}

/// What a log records besides records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Facts {
    pub(super) owner: Owner,
    pub(super) epoch: u64,
    /// The keys that these rules keep are logged.
    pub(super) rules: CacheRules,
    /// The version up to which each database was flushed, by the number of the database.
    pub(super) flushes: Vec<(u8, Version)>,
    pub(super) cuts: BTreeSet<Cut>,
    /// Nothing of earlier runs is needed.
    pub(super) stands_alone: bool,
}

impl FileName {
    /// The files of all runs, the oldest first.
    pub(super) fn all(disk: &dyn Disk) -> Result<Vec<Self>, DiskError> {
        let mut names = Vec::from_iter(disk.names()?.iter().filter_map(|name| Self::parse(name)));
        names.sort_unstable();
        Ok(names)
    }

    /// A number above those of all runs, also of those that were set aside.
    pub(super) fn next_run(disk: &dyn Disk) -> Result<u64, DiskError> {
        let names = disk.names()?;
        let names = names
            .iter()
            .filter_map(|name| Self::parse(name.trim_end_matches(REJECTED)));
        Ok(names.map(|name| name.run).max().unwrap_or(0) + 1)
    }

    fn parse(name: &str) -> Option<Self> {
        let (run, rest) = name.strip_prefix("log.")?.split_once('.')?;
        let (number, extension) = rest.split_at(rest.find('.').unwrap_or(rest.len()));
        Some(Self {
            run: run.parse().ok()?,
            number: number.parse().ok()?,
            content: EXTENSIONS.iter().find(|(_, known)| *known == extension)?.0,
        })
    }

    pub(super) const fn with(self, content: Content) -> Self {
        Self { content, ..self }
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "log.{}.{}{}",
            self.run, self.number, EXTENSIONS[self.content as usize].1
        )
    }
}

/// Removes files. One that stays is ignored later, and removed then.
pub(super) fn remove_files(disk: &dyn Disk, is_needless: impl Fn(FileName) -> bool) {
    for name in FileName::all(disk).unwrap_or_default() {
        if is_needless(name)
            && let Err(error) = disk.remove_long(&name.to_string())
        {
            debug!(%error, "a file of the log stays");
        }
    }
}

/// Removes the files of the runs before this one.
pub(super) fn remove_runs(disk: &dyn Disk, before: u64) {
    remove_files(disk, |name| name.run < before);
}

/// Renames the files of the runs before this one, so that they are neither read nor removed.
pub(crate) fn set_aside(disk: &dyn Disk, before: u64) {
    for name in FileName::all(disk).unwrap_or_default() {
        if name.run < before
            && let Err(error) = disk.rename_long(&name.to_string(), &format!("{name}{REJECTED}"))
        {
            debug!(%error, "a file of the log keeps its name");
        }
    }
}

/// The names of the files that were set aside.
#[must_use]
pub fn rejected_files(disk: &dyn Disk) -> Vec<String> {
    let mut names = disk.names().unwrap_or_default();
    names.retain(|name| name.ends_with(REJECTED));
    names.sort_unstable();
    names
}

/// The start of a segment, and the seed of its frames.
pub(super) fn encode_label(label: &SegmentLabel) -> (Vec<u8>, u64) {
    let (label, seed) = block(label, 0);
    ([MAGIC, &FORMAT.to_le_bytes(), &label].concat(), seed)
}

/// A frame with these chunks.
pub(super) fn encode_frame(
    mut frame: Frame,
    chunks: Vec<(u16, Vec<Bytes>)>,
    seed: u64,
) -> Vec<Bytes> {
    for (group, parts) in &chunks {
        let (bytes, checksum) = measure(parts);
        frame.chunks.push((*group, bytes, checksum));
    }
    let head = [&seed.to_le_bytes()[..], &block(&frame, seed).0].concat();
    std::iter::once(head.into())
        .chain(chunks.into_iter().flat_map(|(_, parts)| parts))
        .collect()
}

/// Reads the frames of a segment.
pub(super) struct SegmentReader<'a> {
    reader: Reader<'a>,
    seed: u64,
    /// Whether the segment ends in a part of a frame.
    pub(super) is_torn: bool,
}

impl<'a> SegmentReader<'a> {
    pub(super) fn open(file: &'a dyn LongFile) -> Result<(Self, SegmentLabel), Flaw> {
        let mut reader = Reader {
            file,
            at: 0,
            end: file.bytes()?,
        };
        if reader.take(8)? != MAGIC {
            return Err(Flaw::Damaged(0));
        }
        let format = reader.take(4)?.as_slice().get_u32_le();
        if format != FORMAT {
            return Err(Flaw::Format(format));
        }
        let (label, seed) = reader.block(0)?;
        Ok((
            Self {
                reader,
                seed,
                is_torn: false,
            },
            label,
        ))
    }

    /// The next header, and the offset of its first chunk. Only the chunks of the last frame are verified.
    pub(super) fn next(&mut self) -> Result<Option<(Frame, u64)>, Flaw> {
        let start = self.reader.at;
        if start == self.reader.end {
            return Ok(None);
        }
        match self.whole_frame() {
            Err(Flaw::Damaged(_) | Flaw::Truncated) if !self.has_header_after(start)? => {
                self.is_torn = true;
                Ok(None)
            }
            Err(Flaw::Truncated) => Err(Flaw::Damaged(start)),
            read => read.map(Some),
        }
    }

    fn whole_frame(&mut self) -> Result<(Frame, u64), Flaw> {
        let frame = self.header()?;
        let first = self
            .reader
            .skip(frame.chunks.iter().map(|(_, bytes, _)| bytes).sum())?;
        if self.reader.at == self.reader.end {
            let mut at = first;
            for &(_, bytes, checksum) in &frame.chunks {
                read_checked(self.reader.file, at, bytes, checksum)?;
                at += bytes;
            }
        }
        Ok((frame, first))
    }

    fn header(&mut self) -> Result<Frame, Flaw> {
        let start = self.reader.at;
        if self.reader.take(8)? != self.seed.to_le_bytes() {
            return Err(Flaw::Damaged(start));
        }
        Ok(self.reader.block(self.seed)?.0)
    }

    /// Whether a later frame was begun. Then the one at this offset had been synced.
    fn has_header_after(&mut self, start: u64) -> Result<bool, Flaw> {
        let seed = self.seed.to_le_bytes();
        for at in (start + 1..self.reader.end).step_by(SEARCHED_BYTES) {
            self.reader.at = at;
            let part = self
                .reader
                .take((self.reader.end - at).min(SEARCHED_BYTES as u64 + 7))?;
            for (offset, _) in (at..)
                .zip(part.array_windows())
                .filter(|(_, bytes)| **bytes == seed)
            {
                self.reader.at = offset;
                if self.header().is_ok() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// The group of the chunk with encoded [`SavedPins`](quorate_node::replica::SavedPins).
pub(super) const PINS: u16 = u16::MAX;

const MAGIC: &[u8] = b"QUORATEL";
const FORMAT: u32 = 1;
/// In the order of [`Content`].
const EXTENSIONS: [(Content, &str); 5] = [
    (Content::Segment, ""),
    (Content::Image, ".image"),
    (Content::Cache, ".cache"),
    (Content::Unfinished, ".new"),
    (Content::UnfinishedImage, ".image.new"),
];
const REJECTED: &str = ".rejected";
const SEARCHED_BYTES: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment of three frames, and where each of them begins.
    fn segment() -> (Vec<u8>, Vec<usize>) {
        let (mut file, seed) = encode_label(&SegmentLabel::default());
        let mut starts = Vec::new();
        for mark in 1..=3 {
            starts.push(file.len());
            let frame = Frame {
                mark: HlcTime(mark),
                ..Frame::default()
            };
            file.extend(encode_frame(frame, vec![(0, vec!["entries".into()])], seed).concat());
        }
        (file, starts)
    }

    /// How many frames are read with their chunks.
    fn count(file: Vec<u8>) -> Result<usize, Flaw> {
        let file: &dyn LongFile = &{ file };
        let (mut frames, _) = SegmentReader::open(file)?;
        let mut count = 0;
        while let Some((frame, at)) = frames.next()? {
            let (_, bytes, checksum) = frame.chunks[0];
            read_checked(file, at, bytes, checksum)?;
            count += 1;
        }
        Ok(count)
    }

    #[test]
    fn a_torn_tail_costs_only_its_frame() {
        let (file, starts) = segment();
        assert_eq!(count(file.clone()).unwrap(), 3);
        for end in starts[2]..file.len() {
            let mut zeroed = file.clone();
            zeroed[end..].fill(0);
            assert_eq!(
                [count(file[..end].to_vec()).unwrap(), count(zeroed).unwrap()],
                [2; 2],
                "{end}"
            );
        }
    }

    #[test]
    fn damage_before_the_tail_is_never_taken_for_its_end() {
        let (file, starts) = segment();
        for at in 0..starts[2] {
            let mut flipped = file.clone();
            flipped[at] ^= 1 << (at % 8);
            assert!(count(flipped).is_err(), "byte {at}");
        }
    }
}
