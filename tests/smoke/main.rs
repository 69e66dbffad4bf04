//! The quick tests with real processes: about one for each subsystem. `tests/processes` has the slow ones, under the same
//! module names.

#![cfg(test)]

mod changes;
mod cluster;
mod commands;
mod embedded;
mod native;
mod native_api;
mod operation;
mod releases;
mod restarts;
mod setup;
