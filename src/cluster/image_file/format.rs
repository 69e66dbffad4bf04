//! The file format of an image. Numbers are little endian, and checksums are XXH3.
//!
//! ```text
//! "QUORATE\0" | format 4 | label | section | records | section | records | ... | nil
//! ```
//!
//! The label, each section and the final nil are *blocks*: length 4, checksum 8, then `MessagePack`. The checksum of the label
//! seeds those of the others, so parts of two images do not fit together.

use std::collections::BTreeMap;
use std::io::{self, Write};

use bytes::Buf;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_64_with_seed};

use super::records::RecordSet;
use quorate_core::model::{HlcTime, KeyHasher, Millis, NodeTag, PartitionId, Version};
use quorate_core::msgpack;
use quorate_core::wire::encode;
use quorate_env::{DiskError, LongFile};

/// The header of an image: which node it belongs to, and what holds for all its partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Label {
    pub(crate) owner: Owner,
    pub(crate) epoch: u64,
    pub(crate) incarnation: u64,
    /// No record and no promise is newer.
    pub(crate) clock: HlcTime,
    /// The version up to which each database was flushed, by the number of the database.
    pub(crate) flushes: Vec<(u8, Version)>,
    /// See `Replica::exemptions`.
    pub(crate) exemptions: Vec<(Vec<u8>, bool)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) cluster: String,
    pub(crate) partitions: u32,
    pub(crate) node: NodeTag,
    pub(crate) ring: u64,
    pub(crate) disk: u64,
}

/// What is known of one partition besides its records.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Section {
    pub(crate) partition: PartitionId,
    /// `None`: it may lack something that the node has acknowledged.
    pub(crate) sealed_at: Option<Millis>,
    pub(crate) floor: Version,
    /// Unused, and written as 0.
    pub(crate) lost_until: HlcTime,
}

/// Why an image, or a part of it, is not trusted.
#[derive(Debug, Error)]
pub enum Flaw {
    /// The disk has failed.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// A checksum is wrong at this offset.
    #[error("is damaged at byte {0}")]
    Damaged(u64),
    /// The records of a log do not follow from each other.
    #[error("has entries that do not fit together")]
    Malformed,
    /// The file cannot be opened.
    #[error("cannot be read: {0}")]
    Closed(#[from] DiskError),
    /// The end of the image is missing.
    #[error("is truncated")]
    Truncated,
    /// The image has a format number that this release cannot read.
    #[error("is damaged, or of a later version (format {0})")]
    Format(u32),
    /// The image was copied from another node, ring or data directory.
    #[error("belongs to another node, ring or data directory")]
    Foreign,
    /// The node may have acknowledged something since.
    #[error("is outdated: the node has run since, or has stored another epoch of the ring")]
    Outdated,
    /// The ring has changed meanwhile.
    #[error("is outdated: partitions have got other homes")]
    Moved,
    /// The image is older than `restore_max_age`. Holds its age in seconds.
    #[error("is too old: {0} s (restore_max_age)")]
    Old(u64),
    /// The clock was set back.
    #[error("was written in the future: check the clock")]
    Future,
    /// Too few copies are left.
    #[error("may have missed deletes: too few other homes have kept their records")]
    Unconfirmed,
}

/// An image that is open for reading.
#[derive(Debug)]
pub struct Image {
    file: Box<dyn LongFile>,
    pub(crate) label: Label,
    pub(crate) sections: BTreeMap<PartitionId, Located>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Located {
    pub(crate) section: Section,
    pub(crate) bytes: u64,
    offset: u64,
    checksum: u64,
}

impl Image {
    /// Finds the partitions. If there is a flaw after the label, the image has those before it.
    pub fn open(file: Box<dyn LongFile>) -> Result<(Self, Option<Flaw>), Flaw> {
        let mut reader = Reader {
            file: &*file,
            at: 0,
            end: file.bytes()?,
        };
        if reader.take(8)? != MAGIC {
            return Err(Flaw::Damaged(0));
        }
        let format = reader.take(4)?.as_slice().get_u32_le();
        if !(1..=FORMAT).contains(&format) {
            return Err(Flaw::Format(format));
        }
        let (label, seed) = reader.block(0)?;
        let mut sections = BTreeMap::new();
        let flaw = reader.sections(seed, &mut sections).err();
        Ok((
            Self {
                file,
                label,
                sections,
            },
            flaw,
        ))
    }

    /// Reads and verifies the records of a partition.
    pub fn read(&self, partition: PartitionId, hasher: KeyHasher) -> Result<RecordSet, Flaw> {
        let of = self.sections.get(&partition).ok_or(Flaw::Truncated)?;
        RecordSet::new(self.encoded(of)?, of.section.floor, hasher).ok_or(Flaw::Damaged(of.offset))
    }

    /// The verified bytes of a partition's records.
    pub(crate) fn encoded(&self, of: &Located) -> Result<Vec<u8>, Flaw> {
        read_checked(&*self.file, of.offset, of.bytes, of.checksum)
    }

    pub(crate) fn release(&self, partition: PartitionId) {
        if let Some(of) = self
            .sections
            .get(&partition)
            .filter(|section| section.bytes > 0)
        {
            self.file.release(of.offset, of.bytes);
        }
    }
}

/// Reads bytes that must have this checksum.
pub(crate) fn read_checked(
    file: &dyn LongFile,
    at: u64,
    bytes: u64,
    checksum: u64,
) -> Result<Vec<u8>, Flaw> {
    let bytes = Reader {
        file,
        at,
        end: u64::MAX,
    }
    .take(bytes)?;
    Some(bytes)
        .filter(|bytes| xxh3_64(bytes) == checksum)
        .ok_or(Flaw::Damaged(at))
}

/// A position in a file.
pub(crate) struct Reader<'a> {
    pub(crate) file: &'a dyn LongFile,
    pub(crate) at: u64,
    pub(crate) end: u64,
}

impl Reader<'_> {
    fn sections(
        &mut self,
        seed: u64,
        found: &mut BTreeMap<PartitionId, Located>,
    ) -> Result<(), Flaw> {
        while let (Some((section, bytes, checksum)), _) =
            self.block::<Option<(Section, u64, u64)>>(seed)?
        {
            found.insert(
                section.partition,
                Located {
                    section,
                    bytes,
                    offset: self.skip(bytes)?,
                    checksum,
                },
            );
        }
        Ok(())
    }

    /// Returns the checksum too.
    pub(crate) fn block<T: DeserializeOwned>(&mut self, seed: u64) -> Result<(T, u64), Flaw> {
        let damaged = Flaw::Damaged(self.at);
        let head = self.take(12)?;
        let mut head = &head[..];
        let bytes = head.get_u32_le();
        let checksum = head.get_u64_le();
        if bytes > BLOCK_BYTES_MAX {
            return Err(damaged);
        }
        let intact =
            Some(self.take(bytes.into())?).filter(|body| xxh3_64_with_seed(body, seed) == checksum);
        Ok((
            intact
                .and_then(|body| msgpack::decode(&body).ok())
                .ok_or(damaged)?,
            checksum,
        ))
    }

    pub(crate) fn take(&mut self, bytes: u64) -> Result<Vec<u8>, Flaw> {
        let offset = self.skip(bytes)?;
        let mut part = vec![0; usize::try_from(bytes).map_err(io::Error::other)?];
        self.file.read_part(offset, &mut part)?;
        Ok(part)
    }

    /// Skips `bytes` bytes of the image. Returns the offset at which they begin.
    pub(crate) fn skip(&mut self, bytes: u64) -> Result<u64, Flaw> {
        let next = self
            .at
            .checked_add(bytes)
            .filter(|next| *next <= self.end)
            .ok_or(Flaw::Truncated)?;
        Ok(std::mem::replace(&mut self.at, next))
    }
}

pub(crate) struct ImageWriter<W> {
    out: W,
    seed: u64,
}

impl<W: Write> ImageWriter<W> {
    pub(crate) fn begin(mut out: W, label: &Label) -> io::Result<Self> {
        out.write_all(&[MAGIC, &FORMAT.to_le_bytes()].concat())?;
        let mut writer = Self { out, seed: 0 };
        writer.seed = writer.block(label)?;
        Ok(writer)
    }

    /// Adds a partition, whose records are in these parts.
    pub(crate) fn add(&mut self, section: Section, records: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let (bytes, checksum) = measure(records);
        self.block(&(section, bytes, checksum))?;
        records
            .iter()
            .try_for_each(|part| self.out.write_all(part.as_ref()))
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.block(&None::<Section>)?;
        self.out.flush()
    }

    fn block(&mut self, content: &impl Serialize) -> io::Result<u64> {
        let (block, checksum) = block(content, self.seed);
        self.out.write_all(&block)?;
        Ok(checksum)
    }
}

/// Encodes a block. Returns its checksum too.
pub(crate) fn block(content: &impl Serialize, seed: u64) -> (Vec<u8>, u64) {
    let mut body = Vec::new();
    encode(content, &mut body);
    let bytes = u32::try_from(body.len()).expect("a block holds no records");
    let checksum = xxh3_64_with_seed(&body, seed);
    (
        [&bytes.to_le_bytes()[..], &checksum.to_le_bytes(), &body].concat(),
        checksum,
    )
}

/// The length and the checksum of the bytes in these parts.
pub(crate) fn measure(parts: &[impl AsRef<[u8]>]) -> (u64, u64) {
    let mut checksum = Xxh3Default::new();
    parts.iter().for_each(|part| checksum.update(part.as_ref()));
    (
        parts.iter().map(|part| part.as_ref().len() as u64).sum(),
        checksum.digest(),
    )
}

const MAGIC: &[u8] = b"QUORATE\0";
/// The number of the current image format. Format 1 differs only in that it lacks the origins of records.
const FORMAT: u32 = 2;
const BLOCK_BYTES_MAX: u32 = 4 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &[u8] = include_bytes!("../../../fuzz/corpus-seeds/image/format-1");

    /// The keys and values that can be read, and whether there was a flaw.
    fn content(file: Vec<u8>) -> (BTreeMap<Vec<u8>, Option<Vec<u8>>>, bool) {
        let mut all = BTreeMap::new();
        let Ok((image, mut flaw)) = Image::open(Box::new(file)) else {
            return (all, true);
        };
        for partition in image.sections.keys() {
            match image.read(*partition, KeyHasher::new("dev")) {
                Ok(set) => all.extend(set.records().map(|(_, record)| {
                    (record.key.to_vec(), record.record.value.map(<[u8]>::to_vec))
                })),
                Err(found) => flaw = Some(found),
            }
        }
        (all, flaw.is_some())
    }

    #[test]
    fn an_image_of_format_1_opens_whole() {
        let (all, has_flaw) = content(STORED.to_vec());
        assert_eq!((all.len(), has_flaw), (7, false));
        assert_eq!(all[&b"string"[..]].as_deref(), Some(&b"value"[..]));
        assert_eq!(all[&b"deleted"[..]], None);
    }

    #[test]
    fn every_altered_byte_and_every_truncation_is_noticed() {
        let (whole, _) = content(STORED.to_vec());
        for at in 0..STORED.len() {
            let mut flipped = STORED.to_vec();
            flipped[at] ^= 1 << (at % 8);
            for (left, has_flaw) in [flipped, STORED[..at].to_vec()].map(content) {
                assert!(
                    has_flaw
                        && left
                            .iter()
                            .all(|(key, value)| whole.get(key) == Some(value)),
                    "byte {at}"
                );
            }
        }
    }
}
