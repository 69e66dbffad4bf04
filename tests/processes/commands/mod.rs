//! What applications see: the replies to commands, alone and in races.

pub(crate) mod applications;
mod busy_sources;
pub(crate) mod clients;
pub(crate) mod discovery;
pub(crate) mod fills;
mod following;
pub(crate) mod hyperloglog;
pub(crate) mod idioms;
pub(crate) mod isolation;
pub(crate) mod keyspace;
pub(crate) mod large;
mod long_scripts;
pub(crate) mod merging;
pub(crate) mod notifications;
pub(crate) mod pipelines;
mod probes;
pub(crate) mod queues;
pub(crate) mod races;
pub(crate) mod replies;
pub(crate) mod saved_files;
pub(crate) mod scripts;
mod streams;
pub(crate) mod tracking;
pub(crate) mod transactions;
pub(crate) mod transfer;
pub(crate) mod updates;
pub(crate) mod users;
