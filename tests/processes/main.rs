//! Real node processes, started as a user starts them and used through real Redis clients.
//!
//! `cargo test` runs about one test per subsystem. The others are ignored, and `.ci/run processes` runs them.

#[cfg(test)]
mod changes;
#[cfg(test)]
#[path = "../sim/checker.rs"]
mod checker;
#[cfg(test)]
mod churn;
#[cfg(test)]
mod clocks;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod commands;
#[cfg(test)]
mod common;
#[cfg(test)]
mod cuts;
#[cfg(test)]
mod deployed;
#[cfg(test)]
mod deployment;
#[cfg(test)]
mod embedded;
#[cfg(test)]
mod failover;
#[cfg(test)]
#[path = "../docs/generated.rs"]
mod generated;
#[cfg(test)]
mod history;
#[cfg(test)]
mod idle;
#[cfg(test)]
mod join;
#[cfg(test)]
mod leases;
#[cfg(test)]
mod limits;
#[cfg(test)]
mod memory;
#[cfg(test)]
mod moves;
#[cfg(test)]
mod native;
mod native_api;
#[cfg(test)]
mod operation;
#[cfg(test)]
#[path = "../oracle/mod.rs"]
mod oracle;
#[cfg(test)]
mod overload;
#[cfg(test)]
mod page;
#[cfg(test)]
mod relay;
#[cfg(test)]
mod releases;
#[cfg(test)]
mod repair;
#[cfg(test)]
mod restarts;
#[cfg(test)]
mod ring;
#[cfg(test)]
mod sentinels;
#[cfg(test)]
mod sequences;
#[cfg(test)]
mod setup;
#[cfg(test)]
mod sloppy;
#[cfg(test)]
mod stops;
#[cfg(test)]
mod turns;
#[cfg(test)]
mod unread;
#[cfg(test)]
mod zones;
