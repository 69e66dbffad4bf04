//! Requests that need no quorum on one key: channels, whole databases, lists of keys and their use.

pub(crate) mod channels;
pub(crate) mod databases;
pub(crate) mod keyspace;
pub(crate) mod survey;
pub(crate) mod usage;
