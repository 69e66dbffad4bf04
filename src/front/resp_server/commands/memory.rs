//! What this node uses its memory for: `quorate memory` and `MEMORY STATS`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::info::load;
use crate::resp_server::replies::number;
use crate::resp_server::{Config, RespServer};
use quorate_command::Reply;
use quorate_core::model::{MemoryAccount, MemoryPart, MemoryShare, MemoryUse, lock};
use quorate_env::resident_bytes;
use quorate_net::LARGE_BYTES;
use quorate_store::{EvictionReport, HitEstimate};

/// The reply to `quorate memory`. Its names must stay stable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemoryReport {
    /// What the memory is used for.
    #[serde(flatten)]
    pub account: MemoryAccount,
    /// Records, without tombstones.
    pub keys: u64,
    /// Tombstones of deleted keys.
    #[serde(default)]
    pub tombstones: u64,
    /// Reads of clients of this node that found a value.
    pub hits: u64,
    /// Reads of clients of this node that found none.
    pub misses: u64,
    /// What was evicted.
    pub evictions: EvictionReport,
    /// The estimated hit ratio with other limits. Empty if most of the memory is free, or after few reads.
    pub estimates: Vec<HitEstimate>,
}

impl RespServer {
    /// What this node uses its memory for.
    #[must_use]
    pub(crate) fn memory(&self) -> MemoryAccount {
        let Self(shared) = self;
        shared.memory_account()
    }

    /// What this node uses its memory for, together with its key counts, evictions and hit ratios.
    #[must_use]
    pub(crate) fn memory_report(&self) -> MemoryReport {
        let Self(shared) = self;
        MemoryReport {
            account: shared.memory_account(),
            keys: shared.facts.local().keys,
            tombstones: shared.facts.local().tombstones,
            hits: load(&shared.stats.hits),
            misses: load(&shared.stats.misses),
            evictions: shared.facts.evictions(),
            estimates: shared.facts.hit_estimates(),
        }
    }
}

impl crate::resp_server::Shared {
    /// How many bytes of incomplete commands all clients may hold: a part of the memory limit, but enough for the longest
    /// value.
    pub(crate) fn input_bytes_max(&self, config: &Config) -> usize {
        let part = MemoryPart::new(
            self.facts.memory_limit(),
            MemoryShare::Input,
            config.input_bytes_max,
        );
        let longest = part.whole().longest_value(config.value_bytes_max);
        part.bytes().max(longest + LARGE_BYTES)
    }

    /// The error for a client that is closed because of [`Self::input_bytes_max`]. It names the setting that raises the
    /// limit.
    pub(crate) fn over_input(&self, config: &Config) -> String {
        let limit = self.input_bytes_max(config);
        let setting = match limit < config.input_bytes_max {
            true => "limited by max_memory",
            false => "client_input_bytes_max",
        };
        format!(
            "-ERR the clients of this node have sent too much that is not finished ({setting}): at most {limit} bytes fit\r\n"
        )
    }

    /// An account that may be a second old. To make one takes the lock of each group of records, and some clients send `INFO`
    /// all the time.
    pub(super) fn recent_memory_account(&self) -> MemoryAccount {
        let now = self.env.clock.monotonic();
        if let Some((made_at, account)) = &*lock(&self.last_account)
            && now < *made_at + ACCOUNT_AGE_MAX
        {
            return account.clone();
        }
        let account = self.memory_account();
        *lock(&self.last_account) = Some((now, account.clone()));
        account
    }

    fn memory_account(&self) -> MemoryAccount {
        let mut uses = self.facts.memory_uses();
        let commands = self.inputs.held() + self.memory.of_commands();
        uses.extend([
            (MemoryUse::Commands, commands as u64),
            (MemoryUse::Replies, self.memory.of_replies() as u64),
        ]);
        let limit = self.facts.memory_limit().bytes();
        MemoryAccount::new(resident_bytes().unwrap_or(0), limit, uses)
    }

    /// The reply to `MEMORY STATS`: first the fields that mean the same as in Redis, then each use under its own name.
    pub(super) fn memory_stats(&self) -> Reply {
        let account = self.memory_account();
        let keys = self.facts.local().keys;
        let records = account.of(MemoryUse::Records);
        let of_clients = account.of(MemoryUse::Commands) + account.of(MemoryUse::Replies);
        let named = [
            ("total.allocated", account.resident),
            ("clients.normal", of_clients),
            ("cluster.links", account.of(MemoryUse::Peers)),
            ("overhead.total", account.resident.saturating_sub(records)),
            ("keys.count", keys),
            ("keys.bytes-per-key", records.checked_div(keys).unwrap_or(0)),
            ("dataset.bytes", records),
        ];
        let named = named.map(|(name, bytes)| (name.to_owned(), number(bytes)));
        let uses = account
            .uses
            .iter()
            .map(|(share, bytes)| (format!("quorate.{}", share.name()), number(*bytes)));
        Reply::Named(named.into_iter().chain(uses).collect())
    }
}

const ACCOUNT_AGE_MAX: Duration = Duration::from_secs(1);
