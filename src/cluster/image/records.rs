//! The records of one partition, as an image stores them. Numbers are little endian.
//!
//! ```text
//! flags 1 | kind 1 | uses 1 | key length 4 | value length 4 | version 16
//!         | expires at 8, if any | expiry version 16, if it differs | age of the origin 8, if any | key | value
//! ```

use bytes::{Buf, BufMut};

use quorate_core::model::{
    Expiry, HlcTime, KeyHasher, Kind, Millis, NodeTag, RecordRef, Version, check_key,
};
use quorate_store::KeyState;

/// Records outside a store. A key may have several.
#[derive(Debug, Default)]
pub struct RecordSet {
    bytes: Vec<u8>,
    /// The state and the offset of each record, in the order of the keys' hashes.
    index: Vec<(KeyState, usize)>,
    /// Versions up to this one may have been evicted.
    pub floor: Version,
}

/// One record of a [`RecordSet`].
#[derive(Debug, Clone, Copy)]
pub struct SavedRecord<'a> {
    /// The record's key.
    pub key: &'a [u8],
    /// The record.
    pub record: RecordRef<'a>,
    /// See [`Store::uses`](quorate_store::Store::uses).
    pub uses: u8,
}

impl RecordSet {
    /// Indexes encoded records. `None`: they are malformed.
    #[must_use]
    pub fn new(bytes: Vec<u8>, floor: Version, hasher: KeyHasher) -> Option<Self> {
        let mut index = Vec::new();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let at = bytes.len() - rest.len();
            let SavedRecord { key, record, .. } = SavedRecord::read(&mut rest)?;
            check_key(key).ok()?;
            let hash = hasher.hash(key);
            index.push((
                KeyState::new(hash, hasher.digest_of(hash, record.stamp()), record),
                at,
            ));
        }
        index.sort_unstable_by_key(|(state, _)| (state.hash, state.digest));
        index.dedup_by_key(|(state, _)| *state);
        Some(Self {
            bytes,
            index,
            floor,
        })
    }

    /// The records, in the order of their keys' hashes.
    pub fn records(&self) -> impl Iterator<Item = (KeyState, SavedRecord<'_>)> {
        self.index
            .iter()
            .filter_map(|(state, at)| Some((*state, SavedRecord::read(&mut &self.bytes[*at..])?)))
    }

    pub(crate) fn states(&self) -> Vec<KeyState> {
        self.index.iter().map(|(state, _)| *state).collect()
    }

    pub(crate) fn has(&self, hash: u64) -> bool {
        self.index
            .binary_search_by_key(&hash, |(state, _)| state.hash)
            .is_ok()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes.len()
    }
}

impl<'a> SavedRecord<'a> {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        let Self { key, record, uses } = self;
        let value = record.value.unwrap_or_default();
        let expiry = record.expiry;
        let flags = [
            record.value.is_some(),
            record.covers,
            expiry.at.is_some(),
            expiry.version != record.version,
            record.origin_age > 0,
        ];
        out.put_slice(&[
            flags
                .iter()
                .rev()
                .fold(0, |all, flag| all << 1 | u8::from(*flag)),
            record.kind as u8,
            uses,
        ]);
        for part in [key, value] {
            out.put_u32_le(u32::try_from(part.len()).expect("no key or value has 4 GiB"));
        }
        put_version(record.version, out);
        if let Some(at) = expiry.at {
            out.put_u64_le(at.0);
        }
        if expiry.version != record.version {
            put_version(expiry.version, out);
        }
        if record.origin_age > 0 {
            out.put_u64_le(record.origin_age);
        }
        out.put_slice(key);
        out.put_slice(value);
    }

    fn read(rest: &mut &'a [u8]) -> Option<Self> {
        let [flags, kind, uses] = rest.split_off(..3)?.try_into().ok()?;
        let [has_value, covers, expires, has_expiry_version, has_origin] =
            [1, 2, 4, 8, 16].map(|flag| flags & flag != 0);
        let key_bytes = rest.try_get_u32_le().ok()?;
        let value_bytes = rest.try_get_u32_le().ok()?;
        let version = get_version(rest)?;
        let expiry = Expiry {
            at: if expires {
                Some(Millis(rest.try_get_u64_le().ok()?))
            } else {
                None
            },
            version: if has_expiry_version {
                get_version(rest)?
            } else {
                version
            },
        };
        let origin_age = if has_origin {
            rest.try_get_u64_le().ok()?
        } else {
            0
        };
        let key = rest.split_off(..key_bytes as usize)?;
        let value = rest.split_off(..value_bytes as usize)?;
        let record = RecordRef {
            version,
            expiry,
            value: has_value.then_some(value),
            kind: *Kind::ALL.get(usize::from(kind))?,
            covers,
            origin_age,
            is_sloppy: false,
        };
        Some(Self { key, record, uses })
    }
}

fn put_version(version: Version, out: &mut Vec<u8>) {
    out.put_u64_le(version.hlc.0);
    out.put_u64_le(version.node.0);
}

fn get_version(rest: &mut &[u8]) -> Option<Version> {
    Some(Version {
        hlc: HlcTime(rest.try_get_u64_le().ok()?),
        node: NodeTag(rest.try_get_u64_le().ok()?),
    })
}
