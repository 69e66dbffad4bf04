//! Keeps the ring's [`Lead`] on disk. Images, hints and epochs are dated by the ring's time, so a node must start with it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

use quorate_core::model::Lead;
use quorate_env::{Disk, Env};

/// The lead that this node knew when it stopped.
#[must_use]
pub fn stored_lead(disk: &dyn Disk) -> Lead {
    let stored = disk.read(FILE).ok().flatten();
    let ms = stored.and_then(|bytes| Some(u64::from_le_bytes(bytes.try_into().ok()?)));
    // A hybrid clock has 48 bits of milliseconds.
    Lead::from_ms(ms.filter(|ms| *ms < 1 << 47).unwrap_or(0))
}

/// Writes the lead whenever it changes. It is a task of its own, because a disk may stall.
pub(super) async fn store_leads(mut leads: watch::Receiver<Lead>, env: Env) {
    while leads.changed().await.is_ok() {
        let lead = *leads.borrow_and_update();
        let disk = Arc::clone(&env.disk);
        let write = move || disk.write(FILE, &lead.ms().to_le_bytes());
        if let Ok(Err(error)) = env.tasks.offload(write).await {
            debug!(%error, "cannot store the lead of the ring's time");
            sleep(RETRY_PAUSE).await;
            leads.mark_changed();
        }
    }
}

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The file in the data directory. It is written only once there has been a lead.
const FILE: &str = "clock_lead";
