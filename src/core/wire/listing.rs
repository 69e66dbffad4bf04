//! The messages of `SCAN` and `KEYS`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{PartitionId, Summary};

/// Which keys a client wants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyQuery {
    /// The number of the database to list.
    pub database: usize,
    /// The pattern that the keys must match.
    pub pattern: Option<Bytes>,
    /// The name of their type.
    pub kind: Option<Bytes>,
}

/// Asks a home for keys and tombstones.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeysRequest {
    /// Which of them.
    pub query: KeyQuery,
    /// In ascending order.
    pub partitions: Vec<PartitionId>,
    /// The least hash.
    pub from: u64,
    /// How many keys of the database to examine.
    pub count: usize,
}

/// The answer to a [`KeysRequest`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ListedKeys {
    /// Each with the place of its partition in the request.
    pub keys: Vec<(usize, Bytes, Summary)>,
    /// How many partitions it covers.
    pub covered: usize,
    /// The last of them only up to this hash.
    pub until: Option<u64>,
}
