//! Calls about read leases and watches. `hashes` are those of keys, as [`pack_hashes`](crate::wire::pack_hashes) encodes them.

use serde_bytes::Bytes;

use super::Noted;

calls! {
    /// An encoded [`LeaseRequest`](crate::wire::LeaseRequest). This is the last operation in its frame.
    Lease<'a> { request: &'a Bytes } -> LeaseReply<'r>;
    /// Reply when no recall is open for these keys. This is the only operation in its frame.
    AwaitRecalls<'a> { hashes: &'a Bytes } -> RecallsClosed;
    /// Like [`AwaitRecalls`], but wait only for recalls of cached values. The caller follows the recalls of standing grants by
    /// [`HomeReports`](crate::wire::HomeReports).
    AwaitCopies<'a> { hashes: &'a Bytes } -> RecallsClosed;
    /// Recall the cached values of a key that is about to be deleted.
    RecallCopies<'a> { key: &'a Bytes } -> Noted;
    /// Note that these keys were read without asking this home. This is the only operation in its frame.
    Touch<'a> { hashes: &'a Bytes } -> Noted;
    /// Mark the response as if these keys had been read. This is the only operation in its frame.
    Report<'a> { hashes: &'a Bytes } -> Noted;
    /// Return for how long the states of these keys have been visible to every client. It follows their reads in its frame.
    Ages<'a> { hashes: &'a Bytes } -> KeyAges<'r>;
    /// An encoded list of [`SettledNotice`](crate::wire::SettledNotice) from a native client, which may send no [`Lease`]. This is
    /// the only operation in its frame.
    Settled<'a> { notices: &'a Bytes } -> Noted;
    /// An encoded [`WatchRequest`](crate::wire::WatchRequest). This is the only operation in its frame.
    Watch<'a> { request: &'a Bytes } -> Watched<'r>;
}

replies! {
    /// What has become of a request about leases.
    enum LeaseReply<'r> {
        /// To a renewal: the encoded [`Renewed`](crate::wire::Renewed) or [`StandingRenewed`](crate::wire::StandingRenewed).
        Renewed { encoded: &'r Bytes } = Renewed,
        /// Any other request was carried out.
        Acknowledged = Released,
    }

    /// No recall is open for the keys.
    struct RecallsClosed = Released;
    /// One byte for each key, on a logarithmic scale.
    struct KeyAges<'r> { ages: &'r Bytes } = Ages;
    /// An encoded [`WatchReply`](crate::wire::WatchReply).
    struct Watched<'r> { encoded: &'r Bytes } = Watch;
}
