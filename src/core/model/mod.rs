//! The basic types: keys, nodes, time, versions, records, quorums.
//!
//! All of them are plain values. This module does not use rings, sockets, clocks or threads.

mod account;
mod backoff;
pub mod cache_line;
mod cache_rules;
mod channel;
mod collection;
mod database;
mod fill;
mod flushes;
mod hash;
mod headroom;
mod hlc;
mod key;
mod key_stats;
mod keyspaces;
mod kind;
mod level;
mod lock;
mod memory;
mod mergeable;
mod metric;
mod node;
mod order;
mod packed;
mod panics;
mod patch;
mod quorum;
mod record;
mod spread;
mod transaction;
mod usage;

pub use account::{MemoryAccount, MemoryUse};
pub use backoff::Backoff;
pub use cache_rules::{CacheRules, EvictionTurn};
pub use channel::{ChannelKind, Published};
pub use collection::{
    Collected, Collection, ConsumerTimes, Damaged, Elements, Entries, EntryId, FieldExpiries,
    Fields, Form, GroupProgress, LARGE_COLLECTION_BYTES, LargeCollection, Members, PagedString,
    Parts, PendingEntry, Ranking, SCANNED_AT_ONCE, Score, StoredCollection, StreamEntry,
    StreamHead, StreamLog, StreamName, changed_bytes_max, own_expiry,
};
pub use database::{Database, NoDatabase};
pub use fill::{CacheEntry, FillId, FillToken, Filled, Tag, TagList};
pub use flushes::{DatabaseSet, Flushes, NotFlushes};
pub use hash::{Digest, HashedKey, KeyHasher, OwnedKey, PartitionId};
pub use headroom::{CollectionSizes, Headroom, WriteRole};
pub use hlc::{CUT_GRID_MS, ClockDrift, Epoch, Hlc, HlcTime, Lead, Millis};
pub use key::{KEY_BYTES_MAX, KeyError, check_key, check_key_name};
pub use key_stats::{HotKey, KeyCounts, KeyLabel, LargeKey, PartitionKeys, TOP_KEYS};
pub use keyspaces::{Conflicts, Keyspaces};
pub use kind::Kind;
pub use level::{Level, LevelError, Levels, Need};
pub use lock::{lock, read_lock, write_lock};
pub use memory::{
    Announced, COLLECTION_BYTES_MAX, EvictionPolicy, MEMORY_MIN, MemoryLimit, MemoryPart,
    MemoryShare,
};
pub use mergeable::{Dot, DotRange, Dots, ENTRY_BYTES, Mark, Mergeable};
pub use metric::counters;
pub use metric::{HistogramFamily, HistogramSeries, Metric, MetricValue};
pub use node::{NODE_NAME_BYTES_MAX, NodeId, NodeIdError, NodeTag};
pub use order::{LineageScope, OwnPromise};
pub use packed::{Packed, PackedParts};
pub(crate) use packed::{put_part, split_part};
pub use panics::{Changing, Panic};
pub use patch::{Splice, changes, difference, patched};
pub use quorum::{Quorum, QuorumError, majority, majority_u8};
pub use record::{Body, Expiry, Prior, Record, RecordRef, Stamp, Summary, Version};
pub use spread::{ByKeyHash, Spread};
pub use transaction::{KeyLock, LockedValue, TransactionId};
pub use usage::KeyUsage;
