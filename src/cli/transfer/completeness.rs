//! Whether a server holds all its data. One that does not still answers `INFO`, and may answer `SCAN`.

use std::io::{self, Write};
use std::time::Duration;

use anyhow::bail;
use thiserror::Error;

use super::server::RespClient;
use quorate_core::text::escaped;
use quorate_env::{Clock, SystemClock};

/// Why a copy of a server would lack keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum Incomplete {
    #[error("is a Sentinel, which holds no keys")]
    Sentinel,
    #[error("is still loading its data")]
    Loading,
    #[error("is a replica that is still copying its primary")]
    Syncing,
    #[error(
        "is a replica without a link to its primary: name the primary, or run `REPLICAOF NO ONE` there to accept what it has"
    )]
    Unlinked,
    #[error(
        "is a replica, and only INFO would show whether it has all keys: name the primary, or allow INFO"
    )]
    Unproven,
}

impl Incomplete {
    /// What the last `INFO` of a server shows.
    pub(super) fn of(server: &RespClient) -> Option<Self> {
        let has = |field, value| server.info().any(|line| line == (field, value));
        if has("redis_mode", "sentinel") || has("server_mode", "sentinel") {
            Some(Self::Sentinel)
        } else if server.is_quorate() {
            // A node that is starting reads from the others, and counts the reads that may miss keys.
            None
        } else if has("loading", "1") || has("async_loading", "1") {
            Some(Self::Loading)
        } else if has("master_sync_in_progress", "1") {
            Some(Self::Syncing)
        } else if has("master_link_status", "unknown") {
            Some(Self::Unproven)
        } else {
            has("master_link_status", "down").then_some(Self::Unlinked)
        }
    }

    /// How long to wait for a server that is incomplete for this reason to become complete.
    const fn wait_max(self) -> Duration {
        match self {
            Self::Sentinel | Self::Unproven => Duration::ZERO,
            // Twice the time for which a primary delays a sync by default.
            Self::Unlinked => Duration::from_secs(10),
            Self::Loading | Self::Syncing => Duration::from_mins(30),
        }
    }
}

/// Waits until a server holds all its data. Its `INFO` is then from that moment.
pub(super) fn wait_until_complete(server: &mut RespClient) -> anyhow::Result<()> {
    let begun = SystemClock.monotonic();
    let mut announced = None;
    while let Some(why) = Incomplete::of(server) {
        if SystemClock.monotonic() - begun >= why.wait_max() {
            bail!("{} {why}", server.name);
        }
        if announced.replace(why) != Some(why) {
            drop(writeln!(
                io::stderr(),
                "waiting: {} {why}",
                escaped(&server.name)
            ));
        }
        std::thread::sleep(POLL);
        server.refresh_info()?;
    }
    Ok(())
}

const POLL: Duration = Duration::from_millis(200);
