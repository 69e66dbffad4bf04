//! The records of `QUORATE FETCH` and `FILL`: entries and tags.

mod entry;
mod id;
mod tag;

pub use entry::{CacheEntry, FillLease, Filled};
pub use id::FillId;
pub use tag::{Tag, TagList};
