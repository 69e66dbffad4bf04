//! What the memory of a node is used for.

use serde::{Deserialize, Serialize};

use super::Metric;

/// A use of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemoryUse {
    /// Keys, values and what is stored with them.
    Records,
    /// The marks that deleted keys leave.
    Tombstones,
    /// Room between the records, left by those that were removed, or reserved for the next ones.
    Gaps,
    /// The hash tables that find the records.
    Index,
    /// What is remembered of evicted records, and the estimate of other hit ratios.
    Evictions,
    /// Promises and lineages of atomic updates.
    Updates,
    /// Hints for other nodes.
    Hints,
    /// Commands of clients that are incomplete or in progress.
    Commands,
    /// Replies that clients have not read yet.
    Replies,
    /// Subscriptions, and messages that subscribers have not read yet.
    Messages,
    /// Frames from and for other nodes.
    Peers,
    /// Everything else: the program, its threads, connections, certificates, and memory that was freed but not
    /// returned to the system.
    Other,
}

impl MemoryUse {
    /// The name of this use of memory in metrics and in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Tombstones => "tombstones",
            Self::Gaps => "gaps",
            Self::Index => "index",
            Self::Evictions => "evictions",
            Self::Updates => "updates",
            Self::Hints => "hints",
            Self::Commands => "commands",
            Self::Replies => "replies",
            Self::Messages => "messages",
            Self::Peers => "peers",
            Self::Other => "other",
        }
    }

    /// A human-readable description of this use of memory.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Records => "keys and values",
            Self::Tombstones => "tombstones of deleted keys",
            Self::Gaps => "room between records",
            Self::Index => "hash tables",
            Self::Evictions => "what is remembered of evicted records",
            Self::Updates => "promises of atomic updates",
            Self::Hints => "hints for other nodes",
            Self::Commands => "commands of clients in progress",
            Self::Replies => "replies that clients have not read",
            Self::Messages => "subscriptions and their messages",
            Self::Peers => "frames from and for other nodes",
            Self::Other => "program, threads, connections, freed memory",
        }
    }
}

/// An account of the memory of a process: the sum of all uses is its resident size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryAccount {
    /// The resident size of the process, in bytes.
    pub resident: u64,
    /// The limit `max_memory`, in bytes; `None`: there is none.
    pub limit: Option<u64>,
    /// Bytes by use.
    pub uses: Vec<(MemoryUse, u64)>,
}

impl MemoryAccount {
    /// An account of these uses. What they do not explain is [`MemoryUse::Other`].
    #[must_use]
    pub fn new(resident: u64, limit: Option<u64>, mut uses: Vec<(MemoryUse, u64)>) -> Self {
        let known = uses.iter().map(|(_, bytes)| bytes).sum::<u64>();
        uses.push((MemoryUse::Other, resident.saturating_sub(known)));
        Self {
            resident,
            limit,
            uses,
        }
    }

    /// The bytes of one use.
    #[must_use]
    pub fn of(&self, of: MemoryUse) -> u64 {
        let uses = self.uses.iter().filter(|(used_for, _)| *used_for == of);
        uses.map(|(_, bytes)| bytes).sum()
    }

    /// The rows `quorate_memory_bytes{kind}` in `/metrics`.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let help = "Resident memory of the process by use, as the subcommand memory shows it";
        let row = |(used_for, bytes): &(MemoryUse, u64)| {
            Metric::gauge("memory_bytes", help, *bytes).of("kind", used_for.name())
        };
        self.uses.iter().map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_the_resident_size_is_other() {
        let uses = vec![(MemoryUse::Records, 60), (MemoryUse::Hints, 10)];
        let account = MemoryAccount::new(100, None, uses.clone());
        assert_eq!(account.of(MemoryUse::Other), 30);
        assert_eq!(account.of(MemoryUse::Replies), 0);
        assert_eq!(account.metrics().len(), 3);
        // Measured at different moments.
        let account = MemoryAccount::new(65, None, uses);
        assert_eq!(account.of(MemoryUse::Other), 0);
    }
}
