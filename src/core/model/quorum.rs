//! The number of replicas, of replies for a read and of acknowledgements for a write.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The maximum number of replicas of a record: with more, every write would wait for too many nodes.
pub(crate) const REPLICAS_MAX: u8 = 16;

/// n replicas of each record, r replies for a read, w acknowledgements for a write.
///
/// Only [`Quorum::new`] creates one, so 1 <= r <= n and 1 <= w <= n always hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "[u8; 3]", into = "[u8; 3]")]
pub struct Quorum {
    n: u8,
    r: u8,
    w: u8,
}

/// Why three numbers are not a valid quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum QuorumError {
    /// n is out of range.
    #[error("n = {n}: the number of copies must be 1 to {REPLICAS_MAX}")]
    Replicas {
        /// The n given.
        n: u8,
    },
    /// r is out of range.
    #[error("r = {r}: a read can wait for 1 to n = {n} replies")]
    Read {
        /// The r given.
        r: u8,
        /// The n given.
        n: u8,
    },
    /// w is out of range.
    #[error("w = {w}: a write can wait for 1 to n = {n} acknowledgements")]
    Write {
        /// The w given.
        w: u8,
        /// The n given.
        n: u8,
    },
}

impl Quorum {
    /// Checks the numbers.
    pub const fn new(n: u8, r: u8, w: u8) -> Result<Self, QuorumError> {
        if n == 0 || n > REPLICAS_MAX {
            return Err(QuorumError::Replicas { n });
        }
        if r == 0 || r > n {
            return Err(QuorumError::Read { r, n });
        }
        if w == 0 || w > n {
            return Err(QuorumError::Write { w, n });
        }
        Ok(Self { n, r, w })
    }

    /// n replicas; a majority for reads and for writes.
    pub const fn majority(n: u8) -> Result<Self, QuorumError> {
        Self::new(n, majority_u8(n), majority_u8(n))
    }

    /// The number of replicas of each record.
    #[must_use]
    pub const fn n(self) -> u8 {
        self.n
    }

    /// The number of replies that a read needs.
    #[must_use]
    pub const fn r(self) -> u8 {
        self.r
    }

    /// The number of acknowledgements that a write needs.
    #[must_use]
    pub const fn w(self) -> u8 {
        self.w
    }

    /// More than half of n.
    #[must_use]
    pub const fn majority_of_n(self) -> u8 {
        majority_u8(self.n)
    }

    /// Whether every read quorum overlaps every write quorum: r + w > n.
    #[must_use]
    pub const fn reads_meet_writes(self) -> bool {
        self.r + self.w > self.n
    }
}

/// The smallest number that is more than half of `count`.
#[must_use]
pub const fn majority(count: usize) -> usize {
    count / 2 + 1
}

/// [`majority`] of a number of replicas.
#[must_use]
pub const fn majority_u8(count: u8) -> u8 {
    majority(count as usize) as u8
}

impl TryFrom<[u8; 3]> for Quorum {
    type Error = QuorumError;

    fn try_from([n, r, w]: [u8; 3]) -> Result<Self, QuorumError> {
        Self::new(n, r, w)
    }
}

impl From<Quorum> for [u8; 3] {
    fn from(Quorum { n, r, w }: Quorum) -> Self {
        [n, r, w]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_quorums_are_refused() {
        assert!(Quorum::new(3, 2, 2).is_ok_and(Quorum::reads_meet_writes));
        assert!(Quorum::new(3, 1, 2).is_ok_and(|quorum| !quorum.reads_meet_writes()));
        assert_eq!(Quorum::new(0, 1, 1), Err(QuorumError::Replicas { n: 0 }));
        assert_eq!(Quorum::new(17, 1, 1), Err(QuorumError::Replicas { n: 17 }));
        assert_eq!(Quorum::new(3, 4, 1), Err(QuorumError::Read { r: 4, n: 3 }));
        assert_eq!(Quorum::new(3, 1, 0), Err(QuorumError::Write { w: 0, n: 3 }));
        assert_eq!(Quorum::majority(5), Quorum::new(5, 3, 3));
    }
}
