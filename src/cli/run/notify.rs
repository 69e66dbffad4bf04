//! Notifications to systemd: that the node is ready, its status, and that it is alive.

use std::path::{Path, PathBuf};
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::net::UnixStream;
use tokio::time::timeout;
use tracing::{debug, error};

use quorate_env::Tasks;
use quorate_front::admin::{self, AdminRequest};

/// Notifies systemd. Does nothing if the node does not run under systemd.
pub(super) fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        debug!(%error, "cannot notify systemd");
    }
}

/// The node is ready, with this status.
pub(super) fn ready(summary: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(summary)]);
}

/// The status has changed.
pub(super) fn status(summary: &str) {
    notify(&[NotifyState::Status(summary)]);
}

/// The configuration is being reloaded, until [`ready`] is called.
pub(super) fn reloading() {
    // systemd requires the time, to distinguish one reload from the next.
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => debug!(%error, "cannot read the clock"),
    }
}

/// The node is stopping, which may take so long.
pub(super) fn stopping(wait_max: Duration) {
    // The field of the library has 32 bits, which is 71 minutes.
    let extension = format!("EXTEND_TIMEOUT_USEC={}", wait_max.as_micros());
    notify(&[
        NotifyState::Stopping,
        NotifyState::Status("stopping: finishing requests in progress"),
        NotifyState::Custom(&extension),
    ]);
}

/// Sends keep-alives to systemd's watchdog as long as the node replies on its own admin socket. This
/// checks the runtime's threads, timers and sockets, and access to the ring.
pub(super) fn feed_watchdog(socket: PathBuf, tasks: &Tasks) {
    let Some(interval) = sd_notify::watchdog_enabled() else {
        return;
    };
    tasks.spawn_named("the feeder of the watchdog", async move {
        // Twice per watchdog period, so that one late keep-alive does no harm.
        let mut ticks = tokio::time::interval(interval / 2);
        loop {
            ticks.tick().await;
            match timeout(interval / 3, answers(&socket)).await {
                Ok(Ok(())) => notify(&[NotifyState::Watchdog]),
                Ok(Err(error)) => error!(%error, "the node does not reply on its own admin socket"),
                Err(_) => error!("the node replies too late on its own admin socket"),
            }
        }
    });
}

async fn answers(socket: &Path) -> std::io::Result<()> {
    let mut stream = UnixStream::connect(socket).await?;
    admin::ask_async(&mut stream, &AdminRequest::Ready).await?;
    Ok(())
}
