//! A record as images and logs store it. Numbers are little endian.
//!
//! ```text
//! flags 1 | kind 1 | uses 1 | key length 4 | value length 4 | version 16
//!         | expires at 8, if any | expiry version 16, if it differs | 8 unused, if flag 16 is set | key | value
//! ```

use bytes::{Buf, BufMut};

use quorate_core::model::{Expiry, HlcTime, Kind, Millis, NodeTag, RecordRef, Version};

/// A record with its key.
#[derive(Debug, Clone, Copy)]
pub struct SavedRecord<'a> {
    /// The record's key.
    pub key: &'a [u8],
    /// The record.
    pub record: RecordRef<'a>,
    /// See [`Store::uses`](crate::Store::uses).
    pub uses: u8,
}

impl<'a> SavedRecord<'a> {
    /// Appends its encoding.
    pub fn write(self, out: &mut Vec<u8>) {
        let value = self.record.value.unwrap_or_default();
        self.write_head(value.len(), out);
        out.put_slice(value);
    }

    /// Appends all that comes before a value of this length.
    pub fn write_head(self, value_bytes: usize, out: &mut Vec<u8>) {
        let Self { key, record, uses } = self;
        let expiry = record.expiry;
        let flags = [
            record.value.is_some(),
            record.covers,
            expiry.at.is_some(),
            expiry.version != record.version,
        ];
        out.put_slice(&[
            flags
                .iter()
                .rev()
                .fold(0, |all, flag| all << 1 | u8::from(*flag)),
            record.kind as u8,
            uses,
        ]);
        for bytes in [key.len(), value_bytes] {
            out.put_u32_le(u32::try_from(bytes).expect("no key or value has 4 GiB"));
        }
        put_version(record.version, out);
        if let Some(at) = expiry.at {
            out.put_u64_le(at.0);
        }
        if expiry.version != record.version {
            put_version(expiry.version, out);
        }

        out.put_slice(key);
    }

    /// Takes a record from the start of these bytes. `None`: they are malformed.
    pub fn read(rest: &mut &'a [u8]) -> Option<Self> {
        let [flags, kind, uses] = rest.split_off(..3)?.try_into().ok()?;
        let [has_value, covers, expires, has_expiry_version, has_unused] =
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
        if has_unused {
            // Releases up to 0.4.0 have stored the age of a value here.
            rest.try_get_u64_le().ok()?;
        }
        let key = rest.split_off(..key_bytes as usize)?;
        let value = rest.split_off(..value_bytes as usize)?;
        let record = RecordRef {
            version,
            expiry,
            value: has_value.then_some(value),
            kind: *Kind::ALL.get(usize::from(kind))?,
            covers,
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
