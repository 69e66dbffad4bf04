//! Commands on one key, by the type of its value.

pub(crate) mod bitfield;
pub(crate) mod bits;
pub(crate) mod collections;
pub(crate) mod expiry;
pub(crate) mod expiry_arg;
pub(crate) mod field_expiry;
pub(crate) mod geo;
pub(crate) mod hashes;
pub(crate) mod hyperloglog;
pub(crate) mod keys;
pub(crate) mod lists;
pub(crate) mod metadata;
pub(crate) mod payloads;
pub(crate) mod positions;
pub(crate) mod sets;
pub(crate) mod siblings;
pub(crate) mod sort;
pub(crate) mod sorted_sets;
pub(crate) mod streams;
pub(crate) mod strings;
