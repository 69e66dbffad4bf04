//! Memory that all connections share. A connection that gets none of it works with small buffers.

use std::sync::Arc;

use super::unread::Unread;
use quorate_core::model::{MemoryLimit, MemoryPart, MemoryShare};
use quorate_env::ByteBudget;

/// Memory beyond the small buffers that every connection has.
#[derive(Debug, Clone)]
pub(crate) struct Memory {
    /// Long replies, until they are read.
    pub(crate) unread: Arc<Unread>,
    /// Replies that are collected before they are sent.
    pub(crate) buffers: Arc<ByteBudget>,
    /// Commands that were read ahead, copies of those that run together, and the values that they read.
    pub(crate) plans: Arc<ByteBudget>,
}

impl Memory {
    /// Creates the budgets, each as a share of the node's memory limit.
    pub(crate) fn new(limit: &Arc<MemoryLimit>) -> Self {
        let budget = |share, most| Arc::new(ByteBudget::new(MemoryPart::new(limit, share, most)));
        Self {
            unread: Arc::new(Unread::new(limit)),
            buffers: budget(MemoryShare::Buffers, BUFFERS_BYTES_MAX),
            plans: budget(MemoryShare::Plans, PLANS_BYTES_MAX),
        }
    }

    /// Bytes of commands in progress.
    pub(crate) fn of_commands(&self) -> usize {
        self.plans.bytes()
    }

    /// Bytes of replies.
    pub(crate) fn of_replies(&self) -> usize {
        self.unread.bytes() + self.buffers.bytes()
    }
}

/// The budget for reply buffers: enough for 512 busy connections. Further ones have small buffers.
pub const BUFFERS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The budget for plans: enough for hundreds of connections with long pipelines and long values. Further ones run fewer
/// commands together.
pub const PLANS_BYTES_MAX: usize = 128 * 1024 * 1024;
