//! What requests may still add to a collection, and to a node that cannot evict.

use serde::{Deserialize, Serialize};

/// How a request uses memory, judged by its commands. As a node fills up, the greatest role is refused first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteRole {
    /// The request removes, moves or acknowledges what is there.
    Consumer,
    /// The request is a script that begins as a consumer, and then adds data.
    Worker,
    /// The request adds data.
    Producer,
}

/// How many bytes a request of each [`WriteRole`] may add to the records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headroom(pub(super) [u64; 3]);

impl Headroom {
    /// The headroom of a node that can evict, or is far from full.
    pub const UNLIMITED: Self = Self([u64::MAX; 3]);

    /// The headroom for a key whose homes cannot save it. No lack of memory gives this one.
    pub const UNSAVED: Self = Self([u64::MAX, u64::MAX, 0]);

    /// Whether any request may be refused.
    #[inline]
    #[must_use]
    pub const fn is_limited(self) -> bool {
        self.0[WriteRole::Producer as usize] != u64::MAX
    }

    /// Whether a request may add so many bytes. One that adds nothing is always admitted.
    #[inline]
    #[must_use]
    pub const fn admits(self, role: WriteRole, growth: usize) -> bool {
        growth as u64 <= self.0[role as usize]
    }

    /// What the homes of a key take. The fullest one decides, except for consumers, which need only a majority: repairs may have
    /// used up the reserve of a home that was away, and consumers are what frees it.
    #[must_use]
    pub fn of_homes(homes: impl Iterator<Item = Self>) -> Self {
        let consumers = WriteRole::Consumer as usize;
        let mut homes = Vec::from_iter(homes);
        homes.sort_unstable_by_key(|home| home.0[consumers]);
        let mut all = homes.iter().copied().fold(Self::UNLIMITED, Self::least);
        if let Some(deciding) = homes.get(homes.len().saturating_sub(1) / 2) {
            all.0[consumers] = deciding.0[consumers];
        }
        all
    }

    /// What fits into both of two homes.
    #[must_use]
    pub fn least(self, other: Self) -> Self {
        Self(std::array::from_fn(|role| self.0[role].min(other.0[role])))
    }

    /// What is left after the records have grown by so many bytes.
    #[must_use]
    pub fn less(self, growth: usize) -> Self {
        if self.is_limited() {
            Self(self.0.map(|room| room.saturating_sub(growth as u64)))
        } else {
            self
        }
    }
}

/// The limits of collections on a member, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionSizes {
    /// The size to which commands may make a collection grow.
    pub grown: usize,
    /// The size up to which the member takes a collection from others.
    pub taken: usize,
}
