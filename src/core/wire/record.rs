//! The encoding of records.
//!
//! Most are arrays of six fields. Wire versions 12 and 13 refuse a longer array, but they also read a struct from a map by the
//! numbers of its fields, and skip the numbers that they do not know. So a record with an origin or a mark is such a map, and
//! can be sent to any node or native client, and stored for any release.

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use super::WireRecord;
use crate::model::Kind;

impl Serialize for WireRecord<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            version,
            expiry_version,
            expires_at,
            value,
            covers,
            kind,
            origin_age,
            is_sloppy,
        } = *self;
        if origin_age == 0 && !is_sloppy {
            return (version, expiry_version, expires_at, value, covers, kind)
                .serialize(serializer);
        }
        let is_sent = [
            true,
            expiry_version.is_some(),
            expires_at.is_some(),
            value.is_some(),
            covers,
            kind != Kind::String,
            origin_age > 0,
            is_sloppy,
        ];
        let mut map = serializer.serialize_map(Some(is_sent.into_iter().map(usize::from).sum()))?;
        for field in (0..is_sent.len()).filter(|field| is_sent[*field]) {
            map.serialize_key(&field)?;
            match field {
                0 => map.serialize_value(&version),
                1 => map.serialize_value(&expiry_version),
                2 => map.serialize_value(&expires_at),
                3 => map.serialize_value(&value),
                4 => map.serialize_value(&covers),
                5 => map.serialize_value(&kind),
                6 => map.serialize_value(&origin_age),
                _ => map.serialize_value(&is_sloppy),
            }?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_bytes::ByteBuf;

    use super::*;
    use crate::model::{Millis, Record, RecordRef};
    use crate::wire::{FrameReader, WireVersion, encode, from_wire};

    /// As wire versions 12 and 13 declare it.
    #[derive(Debug, PartialEq, Deserialize)]
    struct Released {
        version: WireVersion,
        expiry_version: Option<WireVersion>,
        expires_at: Option<Millis>,
        value: Option<ByteBuf>,
        #[serde(default)]
        covers: bool,
        #[serde(default)]
        kind: Kind,
    }

    fn encoded(record: RecordRef<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(&WireRecord::from(record), &mut bytes);
        bytes
    }

    #[test]
    fn earlier_versions_skip_origins_and_marks() {
        let version = from_wire((900, 7));
        let mut full = Record {
            kind: Kind::Hash,
            covers: true,
            ..Record::value(version, Some(Millis(5)), "v".into())
        };
        full.expiry.version = from_wire((901, 8));
        let released = |bytes: &[u8]| rmp_serde::from_slice::<Released>(bytes).unwrap();
        for plain in [&full, &Record::tombstone(version)].map(RecordRef::from) {
            for (origin_age, is_sloppy) in [(300, false), (0, true)] {
                let record = RecordRef {
                    origin_age,
                    is_sloppy,
                    ..plain
                };
                let bytes = encoded(record);
                assert_eq!(
                    FrameReader::new(&bytes).read::<WireRecord<'_>>().unwrap(),
                    record.into()
                );
                assert_eq!(released(&bytes), released(&encoded(plain)));
            }
        }
    }
}
