//! The entries of a write log. Numbers are little endian.
//!
//! ```text
//! partition 2 | is a difference 1 | name of its base 8, if so | record
//! ```

use bytes::{Buf, BufMut, Bytes};

use super::SavedRecord;
use quorate_core::model::{PartitionId, Stamp, StoredCollection};

/// A change of one key.
#[derive(Debug, Clone, Copy)]
pub struct LogEntry<'a> {
    /// The partition of the key.
    pub partition: PartitionId,
    /// If the value is a difference: the [name](base_name) of the record that it applies to.
    pub base: Option<u64>,
    /// What the key holds afterwards.
    pub saved: SavedRecord<'a>,
}

impl<'a> LogEntry<'a> {
    /// Takes an entry from the start of these bytes. `None`: they are malformed.
    pub fn read(rest: &mut &'a [u8]) -> Option<Self> {
        let partition = PartitionId(rest.try_get_u16_le().ok()?);
        let base = match rest.try_get_u8().ok()? {
            0 => None,
            _ => Some(rest.try_get_u64_le().ok()?),
        };
        let saved = SavedRecord::read(rest)?;
        Some(Self {
            partition,
            base,
            saved,
        })
    }

    /// Passes each of these entries to `take`, with its partition. `None`: they are malformed.
    pub fn split(mut entries: &[u8], mut take: impl FnMut(PartitionId, &[u8])) -> Option<()> {
        while !entries.is_empty() {
            let from = entries;
            let partition = LogEntry::read(&mut entries)?.partition;
            take(partition, &from[..from.len() - entries.len()]);
        }
        Some(())
    }

    /// [`Self::write`] appends no more than this.
    pub(super) fn bytes_max(self) -> usize {
        HEAD_BYTES_MAX + self.saved.key.len() + self.saved.record.value.map_or_default(<[u8]>::len)
    }

    #[inline]
    pub(super) fn write(self, out: &mut Vec<u8>) {
        self.write_start(out);
        self.saved.write(out);
    }

    /// Encodes a change to this value, as a difference if that is shorter. The parts share the memory of the value.
    pub(super) fn parts(
        mut self,
        value: &StoredCollection,
        before: Option<&StoredCollection>,
    ) -> Vec<Bytes> {
        let difference = before.and_then(|before| {
            value
                .difference(before)
                .filter(|difference| before.takes(value.kind, difference))
        });
        self.base.take_if(|_| difference.is_none());
        let mut parts = difference.map_or_else(|| value.parts(), |difference| vec![difference]);
        let mut head = Vec::new();
        self.write_start(&mut head);
        self.saved
            .write_head(parts.iter().map(Bytes::len).sum(), &mut head);
        parts.insert(0, head.into());
        parts
    }

    fn write_start(self, out: &mut Vec<u8>) {
        out.put_u16_le(self.partition.0);
        out.put_u8(self.base.is_some().into());
        if let Some(base) = self.base {
            out.put_u64_le(base);
        }
    }
}

/// Tells the records of one key apart.
#[must_use]
pub fn base_name(stamp: Stamp) -> u64 {
    let Stamp { value, expiry } = stamp;
    [value.node.0, expiry.hlc.0, expiry.node.0]
        .into_iter()
        .fold(value.hlc.0, |name, part| {
            name.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23) ^ part
        })
}

/// Bytes for a file. Short pieces are copied together, and long ones are shared.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    done: Vec<Bytes>,
    pub(super) open: Vec<u8>,
}

impl Pieces {
    pub(super) fn extend(&mut self, parts: impl IntoIterator<Item = Bytes>) {
        for part in parts {
            if part.len() < SHARED_BYTES_MIN {
                self.open.extend_from_slice(&part);
            } else {
                self.done
                    .extend([std::mem::take(&mut self.open).into(), part]);
            }
        }
    }

    /// All pieces, in their order.
    pub(super) fn finish(mut self) -> Vec<Bytes> {
        self.done.push(self.open.into());
        self.done.retain(|piece| !piece.is_empty());
        self.done
    }
}

const SHARED_BYTES_MIN: usize = 256;
const HEAD_BYTES_MAX: usize = 70;
