//! Real node processes, started as a user starts them and used through real Redis clients.
//!
//! `cargo test` runs about one test per subsystem. The others are ignored, and `.ci/run processes` runs them.

#[cfg(test)]
mod applications;
#[cfg(test)]
mod bad_input;
#[cfg(test)]
mod changes;
#[cfg(test)]
#[path = "../sim/checker.rs"]
mod checker;
#[cfg(test)]
mod clients;
#[cfg(test)]
mod clocks;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod common;
#[cfg(test)]
mod console;
#[cfg(test)]
mod dev;
#[cfg(test)]
mod doors;
#[cfg(test)]
mod embedded;
#[cfg(test)]
mod history;
#[cfg(test)]
mod idioms;
#[cfg(test)]
mod isolation;
#[cfg(test)]
mod join;
#[cfg(test)]
mod keyspace;
#[cfg(test)]
mod large;
#[cfg(test)]
mod memory;
#[cfg(test)]
mod merging;
#[cfg(test)]
mod moves;
#[cfg(test)]
mod native;
#[cfg(test)]
mod notifications;
#[cfg(test)]
mod operate;
#[cfg(test)]
#[path = "../oracle/mod.rs"]
mod oracle;
#[cfg(test)]
mod outside;
#[cfg(test)]
mod pipelines;
#[cfg(test)]
mod races;
#[cfg(test)]
mod releases;
#[cfg(test)]
mod repair;
#[cfg(test)]
mod replies;
#[cfg(test)]
mod ring;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod sequences;
#[cfg(test)]
mod sloppy;
#[cfg(test)]
mod takeover;
#[cfg(test)]
mod transactions;
#[cfg(test)]
mod trust;
#[cfg(test)]
mod turns;
#[cfg(test)]
mod unread;
#[cfg(test)]
mod updates;
