//! The commands that do not run as a part of a plan.

mod backup;
pub(crate) mod command_info;
mod export;
pub(crate) mod info;
pub(crate) mod keys;
mod members;
pub(crate) mod memory;
pub(crate) mod monitor;
pub(super) mod persistence;
pub(crate) mod remote_clients;
pub(crate) mod ring_wide;
pub(crate) mod script;
pub(crate) mod server;
pub(crate) mod statistics;
