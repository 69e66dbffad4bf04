//! Calls about whole databases: listings, counts and flushes.

use serde_bytes::Bytes;

use crate::model::HlcTime;
use crate::wire::{HoldWords, WireVersion};

calls! {
    /// Return the keys that an encoded [`KeysRequest`](crate::wire::KeysRequest) asks for. This is the only operation in its frame.
    List<'a> { request: &'a Bytes } -> Listed<'r>;
    /// Return the number of live values in a database, by partition.
    Count { database: u8 } -> Counts<'r>;
    /// Promise no ballot for keys of these databases until this flush arrives or a timeout has passed.
    Hold { databases: u16, flush: HoldWords } -> Holding<'r>;
    /// Flush everything in these databases that was written up to this version.
    Flush { databases: u16, up_to: WireVersion, flush: HoldWords } -> Flushed;
}

replies! {
    /// The encoded [`ListedKeys`](crate::wire::ListedKeys).
    struct Listed<'r> { encoded: &'r Bytes } = Listed;
    /// Pairs of a partition and its count, in a row.
    struct Counts<'r> { pairs: &'r Bytes } = Counts;
    /// No ballots are promised from now on, and none that the replica has accepted or promised is later than `newest`. The bits
    /// of `complete` show the partitions of which it holds everything that it ever acknowledged.
    struct Holding<'r> { newest: HlcTime, complete: &'r Bytes } = Held;
    /// The databases are flushed, and no ballot was promised since the [`Hold`].
    struct Flushed = Flushed;
}
