//! Keys that a transaction has locked.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::kind::LOCK_HEADER_BYTES;
use super::{Database, HlcTime, Kind, Millis, NodeTag};

/// A transaction on several keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TransactionId {
    /// The coordinator's tag, which differs between two starts of the same node.
    pub coordinator: NodeTag,
    /// Which of the coordinator's decision records it uses, one transaction after the other.
    pub slot: u16,
    /// The coordinator's number for it; later ones are greater.
    pub number: u64,
}

impl TransactionId {
    /// This bit is set in the slot of every term. Other transactions need such a slot only in a very large ring.
    pub const TERM_SLOT: u16 = 0x8000;

    /// The coordinator's tag in the terms of a member. It shows the member, and still differs between two starts.
    #[must_use]
    pub const fn runner_tag(member: NodeTag, writer: NodeTag) -> NodeTag {
        NodeTag(member.0 & MEMBER_BITS | (writer.0 ^ writer.0 >> 24) & !MEMBER_BITS)
    }

    /// Whether this may be a term of any member.
    #[must_use]
    pub const fn may_be_term(self) -> bool {
        self.slot & Self::TERM_SLOT != 0
    }

    /// Whether this is a term of the member. Very rarely, that is true of the wrong one.
    #[must_use]
    pub const fn is_term_of(self, member: NodeTag) -> bool {
        self.may_be_term() && (self.coordinator.0 ^ member.0) & MEMBER_BITS == 0
    }

    /// Whether a key may be that of a term's decision record.
    #[must_use]
    pub fn may_decide_term(key: &[u8]) -> bool {
        let (database, key) = Database::split(key);
        database == Database::SYSTEM
            && matches!(*key, [_, _, _, _, _, _, _, _, high, low]
                if u16::from_be_bytes([high, low]) & Self::TERM_SLOT != 0)
    }

    /// The key of the record that decides whether the transaction is committed.
    #[must_use]
    pub fn decision_key(self) -> Bytes {
        let mut key = [0; 10];
        key[..8].copy_from_slice(&self.coordinator.0.to_be_bytes());
        key[8..].copy_from_slice(&self.slot.to_be_bytes());
        Database::SYSTEM.key(&key).into_owned().into()
    }

    /// The first part of the keys of this transaction's stages.
    #[must_use]
    pub fn stage_prefix(self) -> Vec<u8> {
        [&self.decision_key()[..], b"s", &self.number.to_be_bytes()].concat()
    }

    /// The transaction that a stage belongs to, or transaction 0 of a decision record. `None`: the key is neither.
    #[must_use]
    pub fn of_key(key: &[u8]) -> Option<Self> {
        let (database, key) = Database::split(key);
        let (coordinator, rest) = key.split_first_chunk()?;
        let (slot, rest) = rest.split_first_chunk()?;
        let number = match rest {
            [] => 0,
            [b's', rest @ ..] => u64::from_be_bytes(*rest.first_chunk()?),
            _ => return None,
        };
        (database == Database::SYSTEM).then_some(Self {
            coordinator: NodeTag(u64::from_be_bytes(*coordinator)),
            slot: u16::from_be_bytes(*slot),
            number,
        })
    }

    /// Turns a decision key into that of another slot of its coordinator.
    pub const fn set_slot(decision_key: &mut [u8], slot: u16) {
        if let Some(end) = decision_key.last_chunk_mut() {
            *end = slot.to_be_bytes();
        }
    }
}

const MEMBER_BITS: u64 = !(u64::MAX >> 24);

/// The lock of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLock {
    /// The transaction that holds the lock.
    pub id: TransactionId,
    /// When the transaction began.
    pub begun: HlcTime,
}

/// What a locked key held before, as parts of the value of its record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockedValue {
    /// The lock.
    pub lock: KeyLock,
    /// The value behind it with its type and expiry; `None`: the key did not exist.
    pub value: Option<(Bytes, Kind, Option<Millis>)>,
}

impl LockedValue {
    /// What comes before the value itself in a record of the kind [`Kind::Locked`].
    #[must_use]
    pub fn header(lock: &KeyLock, value: Option<(Kind, Option<Millis>)>) -> Bytes {
        let mut out = BytesMut::with_capacity(LOCK_HEADER_BYTES);
        out.put_u64_le(lock.id.coordinator.0);
        out.put_u16_le(lock.id.slot);
        out.put_u64_le(lock.id.number);
        out.put_u64_le(lock.begun.0);
        let (kind, expires_at) = value.map_or((NO_VALUE, None), |(kind, at)| (kind as u8, at));
        out.put_u8(kind);
        out.put_u64_le(expires_at.map_or(NEVER, |at| at.0));
        out.freeze()
    }

    /// The value behind the lock and its type, without the expiry.
    #[must_use]
    pub fn behind(bytes: &[u8]) -> Option<(&[u8], Kind)> {
        let (header, value) = bytes.split_first_chunk::<LOCK_HEADER_BYTES>()?;
        let kind = *Kind::ALL.get(usize::from(header[KIND_AT]))?;
        Some((value, kind))
    }

    /// Finds the lock and the value in a record's value, whose memory they share. `None`: it is damaged.
    #[must_use]
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let header: &[u8; LOCK_HEADER_BYTES] = bytes.first_chunk()?;
        let number = |at: usize| {
            let mut bytes = [0; 8];
            bytes.copy_from_slice(&header[at..at + 8]);
            u64::from_le_bytes(bytes)
        };
        let lock = KeyLock {
            id: TransactionId {
                coordinator: NodeTag(number(0)),
                slot: u16::from_le_bytes([header[8], header[9]]),
                number: number(10),
            },
            begun: HlcTime(number(18)),
        };
        let expires_at = Some(number(27)).filter(|at| *at != NEVER).map(Millis);
        let value = match header[KIND_AT] {
            NO_VALUE => None,
            kind => {
                let kind = *Kind::ALL.get(usize::from(kind))?;
                Some((bytes.slice(LOCK_HEADER_BYTES..), kind, expires_at))
            }
        };
        Some(Self { lock, value })
    }
}

const KIND_AT: usize = 26;
const NO_VALUE: u8 = u8::MAX;
const NEVER: u64 = u64::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_value_is_found_again() {
        let lock = KeyLock {
            id: TransactionId {
                coordinator: NodeTag(7),
                slot: 300,
                number: 1 << 40,
            },
            begun: HlcTime(9),
        };
        for (kind, expires_at) in [(Kind::String, None), (Kind::List, Some(Millis(5)))] {
            let header = LockedValue::header(&lock, Some((kind, expires_at)));
            let bytes = Bytes::from([&header[..], b"value"].concat());
            let value = Some((Bytes::from_static(b"value"), kind, expires_at));
            assert_eq!(
                LockedValue::decode(&bytes),
                Some(LockedValue { lock, value })
            );
            assert_eq!(LockedValue::behind(&bytes), Some((&b"value"[..], kind)));
            assert_eq!(LockedValue::decode(&bytes.slice(..20)), None);
        }
        let none = LockedValue::header(&lock, None);
        let value = None;
        assert_eq!(
            LockedValue::decode(&none),
            Some(LockedValue { lock, value })
        );
    }

    #[test]
    fn decisions_are_in_no_database_of_clients() {
        let id = TransactionId {
            coordinator: NodeTag(7),
            slot: 1,
            number: 2,
        };
        let database = Database::split(&id.decision_key()).0;
        assert!(Database::all().all(|other| other != database));
    }
}
