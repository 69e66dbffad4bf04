//! What operators see: configuration, certificates, tools and service managers.

pub(crate) mod bad_input;
pub(crate) mod console;
pub(crate) mod dev;
pub(crate) mod doors;
pub(crate) mod info;
mod metrics;
pub(crate) mod operate;
pub(crate) mod outside;
mod overrides;
mod panics;
mod privacy;
mod proxies;
pub(crate) mod takeover;
pub(crate) mod top;
pub(crate) mod trust;
pub(crate) mod workload;
