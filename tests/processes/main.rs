//! Real node processes, started as a user starts them and used through real Redis clients.
//!
//! These tests are slow, so `cargo test` builds them only when they are named. `tests/smoke` has the quick ones.

#![cfg(test)]

mod changes;
mod churn;
mod clocks;
mod cluster;
mod commands;
mod cuts;
mod deployed;
mod deployment;
mod failover;
mod history;
mod idle;
mod join;
mod keeping;
mod leases;
mod limits;
mod memory;
mod moves;
mod native;
mod native_api;
mod operation;
mod overload;
mod page;
mod relay;
mod releases;
mod repair;
mod restarts;
mod ring;
mod sentinels;
mod sequences;
mod setup;
mod sloppy;
mod stops;
mod turns;
mod unread;
mod zones;
