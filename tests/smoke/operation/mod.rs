//! What operators see.

mod bad_input;
mod container;
mod dev;
mod doors;
mod info;
mod metrics;
mod operate;
mod trust;
mod unoptimised;
mod workload;
