//! `quorate slowlog`: which requests were slow or failed, and why.

use std::io::Write;

use anyhow::bail;
use clap::Args;

use super::admin::AdminArgs;
use super::table::{Table, WideArgs};
use quorate_core::model::Millis;
use quorate_front::admin::{AdminReply, AdminRequest};
use quorate_front::resp_server::SlowEntry;
use quorate_net::utc_text;

/// Show the requests of a node that were slow or failed, newest first.
#[derive(Debug, Args)]
#[command(
    after_help = "Requests that took longer than slowlog_threshold (100ms) are slow. Pipelined requests \
    are measured together. Keys are shown only with slowlog_keys = true. --wide also shows the routes of each \
    request, and what it waited for.\n\nExamples:\n  \
    quorate slowlog\n  quorate slowlog --count 100 --json\n  quorate slowlog --failed\n  \
    quorate slowlog --clear"
)]
pub struct SlowlogArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Number of entries to show
    #[arg(long, default_value_t = 20)]
    count: usize,
    /// Show only requests that failed
    #[arg(long)]
    failed: bool,
    /// Delete all entries
    #[arg(long, conflicts_with_all = ["count", "failed"])]
    clear: bool,
    #[command(flatten)]
    wide: WideArgs,
}

/// Runs the subcommand.
pub fn run(args: &SlowlogArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    if args.clear {
        let AdminReply::SlowCleared(count) = args.admin.request(&AdminRequest::SlowClear)? else {
            bail!("unexpected reply: the node runs another version of quorate");
        };
        match args.admin.json {
            true => writeln!(out, "{}", serde_json::json!({ "deleted": count }))?,
            false => writeln!(out, "{count} entries deleted")?,
        }
        return Ok(());
    }
    let count = if args.failed { usize::MAX } else { args.count };
    let AdminReply::Slow(mut entries) = args.admin.request(&AdminRequest::Slow { count })? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.failed {
        entries.retain(|entry| entry.error.is_some());
        entries.truncate(args.count);
    }
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&entries)?)?;
        return Ok(());
    }
    if entries.is_empty() {
        writeln!(out, "no slow or failed requests")?;
        return Ok(());
    }
    let mut table = Table::new(&[
        "AT",
        "TOOK",
        "COMMANDS",
        "ERROR",
        "CLIENT",
        "LEVEL",
        "PARTITION",
        "KEY",
        "HOMES",
        "ROUTES",
        "WAITED",
    ])
    .with_text("ERROR");
    for entry in &entries {
        table.push(row(entry), entry.error.is_some());
    }
    table.print(args.wide.style(), out)?;
    Ok(())
}

fn row(entry: &SlowEntry) -> Vec<String> {
    let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    let took = match entry.took_us {
        0 => "-".to_owned(),
        us => format!("{:.1} ms", us as f64 / 1e3),
    };
    let unless_empty = |text: String| {
        if text.is_empty() {
            "-".to_owned()
        } else {
            text
        }
    };
    vec![
        utc_text(Millis(entry.at_ms)),
        took,
        entry.commands.clone(),
        or_dash(&entry.error),
        entry.client.clone(),
        or_dash(&entry.level),
        entry
            .partition
            .map_or_else(|| "-".to_owned(), |p| p.to_string()),
        or_dash(&entry.key),
        unless_empty(entry.homes.join(", ")),
        unless_empty(entry.routes.join(", ")),
        unless_empty(entry.waits_text()),
    ]
}
