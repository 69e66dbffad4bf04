//! Watches for the loss of keys in the ring while a transfer runs.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::Instant;

use super::login::ServerLogin;
use super::ring_history::{RingHistory, RingSample};
use super::scope::Scope;
use super::server::RespClient;
use quorate_env::{Clock, SystemClock};

/// Asks a node from time to time.
pub(super) struct RingWatch<'a> {
    node: RespClient,
    scope: &'a Scope,
    pub(super) history: RingHistory,
    last: RingSample,
    looked_at: Instant,
}

impl<'a> RingWatch<'a> {
    pub(super) fn begin(node: &ServerLogin, scope: &'a Scope) -> anyhow::Result<Self> {
        let node = RespClient::connect(node)?;
        let last = RingSample::of(node.info(), scope);
        Ok(Self {
            node,
            scope,
            history: RingHistory::since(&last),
            last,
            looked_at: SystemClock.monotonic(),
        })
    }

    pub(super) fn look(&mut self) -> anyhow::Result<()> {
        self.looked_at = SystemClock.monotonic();
        self.node.refresh_info().or_else(|_broken| {
            self.node.reopen()?;
            self.node.refresh_info()
        })?;
        self.last = RingSample::of(self.node.info(), self.scope);
        self.history.on_sample(&self.last);
        Ok(())
    }

    /// Without such looks, restarts one after the other would pass for restarts at the same time.
    pub(super) fn look_if_due(&mut self) {
        if self.looked_at.elapsed() >= LOOK_EVERY {
            // The last look decides.
            drop(self.look());
        }
    }

    /// Forgets what has happened up to the last look.
    pub(super) fn begin_again(&mut self) {
        self.history = RingHistory::since(&self.last);
    }

    /// Fails if the ring may have lost keys since the beginning. Otherwise returns how many it has evicted.
    pub(super) fn finish(mut self) -> anyhow::Result<u64> {
        let begun = SystemClock.monotonic();
        loop {
            self.look()?;
            if let Some(loss) = self.history.loss {
                return Err(loss.into());
            } else if self.history.is_known() {
                return Ok(self.history.evicted);
            }
            ensure!(begun.elapsed() < SILENCE_MAX, TOO_FEW_ANSWER);
            std::thread::sleep(LOOK_EVERY);
        }
    }
}

pub(super) const TOO_FEW_ANSWER: &str =
    "too many nodes are down to tell whether keys were lost: see `quorate ring status`";
const LOOK_EVERY: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(10);
