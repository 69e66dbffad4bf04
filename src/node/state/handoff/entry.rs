//! The format of a hint in the journal.

use serde::{Deserialize, Serialize};

use quorate_core::model::{Millis, NodeTag, RecordRef};
use quorate_core::wire::{
    FrameReader, WireExpiry, WireRecord, WireVersion, encode, from_wire, to_wire,
};
use quorate_protocol::{Hint, Missed, MissedExpiry};

/// The key of the entry. The home comes first, so that the hints for one home are adjacent.
pub(super) fn journal_key(home: NodeTag, key: &[u8]) -> Vec<u8> {
    [&home.0.to_be_bytes(), key].concat()
}

/// The value of the entry.
pub(super) fn journal_value(hint: &Hint) -> Vec<u8> {
    let mut value = Vec::new();
    let stored = match &hint.missed {
        Missed::Write(record) => StoredHint::Write(WireRecord::from(RecordRef::from(record))),
        Missed::Expiry(MissedExpiry { expiry, of: None }) => {
            StoredHint::Expiry(WireExpiry::from(*expiry))
        }
        Missed::Expiry(missed) => {
            StoredHint::ExpiryOf(missed.expiry.into(), missed.of.map(to_wire))
        }
        Missed::ExpiryThenWrite(missed, record) => StoredHint::ExpiryThenWrite(
            missed.expiry.into(),
            missed.of.map(to_wire),
            WireRecord::from(RecordRef::from(record)),
        ),
    };
    encode(&(FORMAT, hint.since, stored), &mut value);
    value
}

/// Reads an entry. `None` if it does not have this format.
pub(super) fn read<'a>(key: &'a [u8], value: &[u8]) -> Option<(NodeTag, &'a [u8], Hint)> {
    let (home, key) = key.split_first_chunk()?;
    let home = NodeTag(u64::from_be_bytes(*home));
    let (format, since, stored): (u8, Millis, StoredHint<'_>) =
        FrameReader::new(value).read_own().ok()?;
    if format != FORMAT || key.is_empty() {
        return None;
    }
    let missed = match stored {
        StoredHint::Write(record) => Missed::Write(RecordRef::from(record).to_record()),
        StoredHint::Expiry(expiry) => Missed::Expiry(missed_expiry(expiry, None)),
        StoredHint::ExpiryOf(expiry, of) => Missed::Expiry(missed_expiry(expiry, of)),
        StoredHint::ExpiryThenWrite(expiry, of, record) => Missed::ExpiryThenWrite(
            Box::new(missed_expiry(expiry, of)),
            RecordRef::from(record).to_record(),
        ),
    };
    Some((home, key, Hint { missed, since }))
}

/// For fuzz targets: whether these bytes are an entry. Checks that a valid entry survives a round trip.
#[doc(hidden)]
#[must_use]
pub fn is_hint_entry(key: &[u8], value: &[u8]) -> bool {
    let Some((home, of, hint)) = read(key, value) else {
        return false;
    };
    let written = journal_value(&hint);
    assert_eq!(
        read(&journal_key(home, of), &written),
        Some((home, of, hint))
    );
    true
}

#[derive(Debug, Serialize, Deserialize)]
enum StoredHint<'a> {
    #[serde(rename = "w", borrow)]
    Write(WireRecord<'a>),
    /// The version of the value is unknown. Earlier releases wrote only this form.
    #[serde(rename = "e")]
    Expiry(WireExpiry),
    #[serde(rename = "o")]
    ExpiryOf(WireExpiry, Option<WireVersion>),
    #[serde(rename = "b")]
    ExpiryThenWrite(WireExpiry, Option<WireVersion>, WireRecord<'a>),
}

fn missed_expiry(expiry: WireExpiry, of: Option<WireVersion>) -> MissedExpiry {
    MissedExpiry {
        expiry: expiry.into(),
        of: of.map(from_wire),
    }
}

const FORMAT: u8 = 1;

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use quorate_core::model::{Expiry, HlcTime, Record, Version};

    #[test]
    fn entries_survive_a_round_trip() {
        let version = |hlc| Version {
            hlc: HlcTime(hlc),
            node: NodeTag(3),
        };
        let write = Record {
            expiry: Expiry {
                version: version(8),
                at: Some(Millis(99)),
            },
            ..Record::value(version(7), None, Bytes::from_static(b"v"))
        };
        let expiry = write.expiry;
        let of = Some(version(7));
        let of_value = MissedExpiry { expiry, of };
        for missed in [
            Missed::Write(write),
            Missed::Write(Record::tombstone(version(9))),
            Missed::Expiry(MissedExpiry { expiry, of: None }),
            Missed::Expiry(of_value),
            Missed::ExpiryThenWrite(Box::new(of_value), Record::tombstone(version(6))),
        ] {
            let hint = Hint {
                missed,
                since: Millis(5),
            };
            let key = journal_key(NodeTag(4), b"k");
            let value = journal_value(&hint);
            assert_eq!(read(&key, &value), Some((NodeTag(4), &b"k"[..], hint)));
            assert_eq!(read(&key, &value[..value.len() - 1]), None);
            assert_eq!(read(&key[..8], &value), None);
        }
    }

    /// The bytes are from the journal of a node with wire version 11, after `SET golden-a value PXAT 4102444800000`.
    #[test]
    fn an_entry_of_version_11_is_read_and_written_alike() {
        const ENTRY: &[u8] =
            b"\xf1qHint\x01\xe5\x10\0\0\0\x36\0\0\0\x9b\x7c\xa0\x94\x0d\xf9\xf5\x3a\
            \x52\x31\x50\x12\x46\x97\xa4\x5cgolden-a\
            \x93\x01\xcf\0\0\x01\xa2\xbf\x25\xd6\x05\x81\xa1w\x96\
            \x92\xcf\x01\xa2\xbf\x25\xd6\x05\0\0\xcf\xb7\x38\xba\x5c\xb0\x6d\x68\0\
            \xc0\xcf\0\0\x03\xbb\x2c\xc3\xd8\0\xc4\x05value\xc2\xa1s";
        assert_eq!(quorate_env::count_entries(ENTRY), (1, 0));
        let (key, value) = ENTRY[24..].split_at(16);
        let (home, of, hint) = read(key, value).unwrap();
        let version = Version {
            hlc: HlcTime(0x01a2_bf25_d605_0000),
            node: NodeTag(0xb738_ba5c_b06d_6800),
        };
        let expires_at = Some(Millis(4_102_444_800_000));
        let record = Record::value(version, expires_at, Bytes::from_static(b"value"));
        assert_eq!(
            (of, &hint.missed),
            (&b"golden-a"[..], &Missed::Write(record))
        );
        assert_eq!(journal_key(home, of), key);
        assert_eq!(journal_value(&hint), value);
    }

    #[test]
    fn entries_of_earlier_releases_are_read() {
        #[derive(Serialize)]
        enum Earlier {
            #[serde(rename = "e")]
            Expiry(WireExpiry),
        }
        let expiry = Expiry {
            version: Version {
                hlc: HlcTime(8),
                node: NodeTag(3),
            },
            at: Some(Millis(99)),
        };
        let mut value = Vec::new();
        let earlier = Earlier::Expiry(expiry.into());
        encode(&(FORMAT, Millis(5), earlier), &mut value);
        let missed = Missed::Expiry(MissedExpiry { expiry, of: None });
        let since = Millis(5);
        let key = journal_key(NodeTag(4), b"k");
        let hint = Hint { missed, since };
        assert_eq!(read(&key, &value), Some((NodeTag(4), &b"k"[..], hint)));
    }
}
