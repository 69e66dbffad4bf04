//! The time and the limits with which a payload is restored.

use crate::Context;
use quorate_core::model::{Lead, Millis};

/// The time and the limits with which a payload is restored. A command gets them from its [`Context`].
#[derive(Debug, Clone, Copy)]
pub struct RestoreTerms {
    /// The ring's time now.
    pub now: Millis,
    /// Converts the times in the payload to those of the ring.
    pub lead: Lead,
    /// The maximum size of a string.
    pub string_bytes_max: usize,
    /// The maximum size of a collection, of the entries of a stream, and of its consumer groups.
    pub collection_bytes_max: usize,
    /// The maximum size of a stream with its consumer groups.
    pub stream_bytes_max: usize,
    /// See [`Bounds::numbers_names`](crate::Bounds::numbers_names).
    pub numbers_names: bool,
}

impl From<Context<'_>> for RestoreTerms {
    fn from(context: Context<'_>) -> Self {
        let collection_bytes_max = context.collection_bytes_max();
        let record_bytes = context.bounds.record_bytes;
        let record_bytes = record_bytes.unwrap_or(context.value_bytes_max);
        Self {
            now: context.now,
            lead: context.lead,
            string_bytes_max: context.grown_string_bytes_max(),
            collection_bytes_max,
            stream_bytes_max: record_bytes.max(collection_bytes_max),
            numbers_names: context.bounds.numbers_names,
        }
    }
}
