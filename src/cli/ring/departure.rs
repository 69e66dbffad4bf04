//! `quorate ring leave --before-stop`, for the `preStop` hook of a pod.

use std::io::Write;
use std::time::Duration;

use anyhow::bail;
use serde_json::json;

use super::{AdminArgs, AdminReply, AdminRequest, CHANGE_INTERVAL, escaped};
use quorate_cluster::status::Departure;
use quorate_env::{Clock, SystemClock};

/// Waits until the node has left or must stay, and prints what it waits for.
pub(super) fn depart(admin: &AdminArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let begun = SystemClock.monotonic();
    let mut shown = None;
    while begun.elapsed() < WAIT_MAX {
        let AdminReply::Departure(departure) = admin.request(&AdminRequest::Depart)? else {
            bail!("unexpected reply: the node runs another version of quorate");
        };
        if !admin.json && shown.as_ref() != Some(&departure) {
            writeln!(out, "{}", escaped(&departure.to_string()))?;
            out.flush()?;
        }
        if matches!(departure, Departure::Left | Departure::Stays) {
            if admin.json {
                writeln!(
                    out,
                    "{}",
                    json!({ "done": true, "left": departure == Departure::Left })
                )?;
            }
            return Ok(());
        }
        shown = Some(departure);

        std::thread::sleep(CHANGE_INTERVAL);
    }
    bail!("this node has not left within an hour: `quorate doctor` shows what the ring waits for")
}

/// The grace period of a pod usually ends the hook long before.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
