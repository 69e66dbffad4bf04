//! The messages of read leases. `protocol::lease` explains them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::standing::{HomeReports, SettledNotice, StandingRecalls, StandingRenewal};
use super::{FrameError, FrameReader, LENGTH_BYTES, ResponseHeader, encode, finish_frame};
use crate::model::{Headroom, NodeTag, Summary};

/// The content of [`Operation::Lease`](super::Operation::Lease).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseRequest {
    /// To a home: renew the session. There are keys only from a node of 0.4.0 that takes some member for an older one.
    #[serde(rename = "n")]
    Renew(Renewal, Vec<WantedGrant>),
    /// To the process with this writer ID: drop the cached values with these key hashes. `None`: end the session.
    #[serde(rename = "c")]
    Recall(NodeTag, Option<Vec<u64>>),
    /// To a home: the process with this writer ID has dropped all cached values of this session.
    #[serde(rename = "e")]
    End(NodeTag, u64),
    /// To another home: renew the standing grant.
    #[serde(rename = "sn")]
    RenewStanding(StandingRenewal),
    /// To the process with this writer ID: stop serving these records. `None`: end the session.
    #[serde(rename = "sc")]
    RecallStanding(NodeTag, Option<StandingRecalls>),
    /// To another home: the process with this writer ID no longer uses this standing grant.
    #[serde(rename = "se")]
    EndStanding(NodeTag, u64),
    /// To a home: these states are settled.
    #[serde(rename = "ss")]
    Settled(Vec<SettledNotice>),
    /// To a home: renew the session. The holder has dropped its cached values of these keys from calls before this ticket,
    /// and has these lease requests. Grants last as long as the session.
    #[serde(rename = "l")]
    RenewLasting(Renewal, u64, Vec<(Bytes, LeaseWanted)>),
}

/// What a holder wants of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseWanted {
    /// A grant, together with the value if that is shorter than this.
    #[serde(rename = "r")]
    Read(u32),
    /// A grant of the state that the holder is writing. It is not used before that write is acknowledged.
    #[serde(rename = "w")]
    Written,
    /// No grant. These keys come last, and the reply leaves them out.
    #[serde(rename = "n")]
    Nothing,
}

/// A key in a [`LeaseRequest::Renew`]. For 0.4.0; goes in 0.6.0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedGrant {
    /// The key.
    pub key: Bytes,
    /// The value is wanted too.
    pub with_value: bool,
    /// The grant is wanted only if the key has a value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_live: bool,
}

/// A holder's request to begin or prolong its session with a home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The writer ID of the holder, which differs between two starts of a node.
    pub holder: NodeTag,
    /// The version of the holder's ring.
    pub ring: u64,
    /// The session that the holder knows, if any.
    pub session: Option<u64>,
    /// The holder has applied the recalls of `session` up to this number.
    pub applied: u64,
}

/// The reply to [`LeaseRequest::Renew`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewed {
    /// The session that was begun or prolonged.
    pub session: u64,
    /// All recalls that the holder has not acknowledged, in order: their numbers and key hashes.
    pub recalls: Vec<(u64, u64)>,
    /// One for each key. `None`: it is not granted.
    pub grants: Vec<Option<Granted>>,
}

/// The state of a key when it was granted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// An expired value is reported as a tombstone.
    pub held: Option<Summary>,
    /// The value, if it was wanted and is not large.
    pub value: Option<Bytes>,
    /// Not read. For 0.4.0; goes in 0.6.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_long: bool,
}

/// What a coordinator must wait for before it tells a client what a response has shown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseMarks {
    /// Open recalls: their homes, and the hashes of their keys.
    pub recalls: Vec<(NodeTag, u64)>,
    /// The sender, if it has just started, and for how many milliseconds grants of its last process may be in use.
    pub restarted: Option<(NodeTag, u64)>,
    /// More that the sender says of itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own: Option<OwnMarks>,
    /// What the sender still takes, if it is nearly full. It follows the encoded marks.
    #[serde(skip)]
    pub headroom: Option<Headroom>,
}

/// The open recalls of a response's sender, with what a coordinator needs to close most of them without asking.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnMarks {
    /// The open recalls of cached values.
    pub cached: Vec<CachedMark>,
    /// The open recalls of standing grants.
    pub reports: HomeReports,
}

/// The open recalls of a key's cached values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedMark {
    /// The hash of the key.
    pub hash: u64,
    /// The number of the latest recall.
    pub number: u64,
    /// The writer ID of the holder of the cached value, if there is only one holder.
    pub holder: Option<NodeTag>,
}

impl LeaseMarks {
    /// Reverses [`Self::put_into`]. `None`: the marks are malformed.
    #[must_use]
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let mut reader = FrameReader::new(encoded);
        let marks = reader.read_own().ok()?;
        Some(Self {
            headroom: reader.read_own().ok(),
            ..marks
        })
    }

    /// Replaces the marks of the response frame that begins at `start` and ends `out`.
    ///
    /// # Errors
    /// If that is no response frame.
    pub fn put_into(&self, out: &mut Vec<u8>, start: usize) -> Result<(), FrameError> {
        let at = start + LENGTH_BYTES;
        let header: ResponseHeader<'_> =
            FrameReader::new(out.get(at..).unwrap_or_default()).read()?;
        let mut marks = Vec::new();
        let mut before = Vec::new();
        let mut after = Vec::new();
        encode(self, &mut marks);
        if let Some(headroom) = &self.headroom {
            encode(headroom, &mut marks);
        }
        encode(&header, &mut before);
        let leases = (*self != Self::default()).then(|| serde_bytes::Bytes::new(&marks));
        encode(&ResponseHeader { leases, ..header }, &mut after);
        out.splice(at..out.len().min(at + before.len()), after);
        finish_frame(start, out);
        Ok(())
    }
}

/// Key hashes as operations carry them: eight bytes each, little endian.
#[must_use]
pub fn pack_hashes(hashes: &[u64]) -> Vec<u8> {
    hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect()
}

/// Reverses [`pack_hashes`], for as many hashes as a frame has operations at most.
pub fn unpack_hashes(packed: &[u8]) -> impl Iterator<Item = u64> {
    let hashes = packed
        .as_chunks()
        .0
        .iter()
        .take(super::OPERATIONS_MAX as usize);
    hashes.map(|hash| u64::from_le_bytes(*hash))
}
