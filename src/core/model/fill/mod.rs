//! The records of `QUORATE FETCH` and `FILL`: entries and tags.

mod entry;
mod id;
mod tag;

pub use entry::{CacheEntry, FillToken, Filled};
pub use id::FillId;
pub use tag::{Tag, TagList};
