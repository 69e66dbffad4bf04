//! `quorate repair`: whether a node's replicas agree with other nodes, and comparisons on demand.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::bail;
use clap::{Args, Subcommand};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::admin::AdminArgs;
use super::bar::progress_bar;
use super::ring::repeat;
use super::table::{Table, WideArgs, duration};
use quorate_cluster::anti_entropy::{PeerRepair, RepairReport};
use quorate_core::text::format_size;
use quorate_env::{Clock, SystemClock};
use quorate_front::admin::{AdminReply, AdminRequest};

/// Show whether a node's replicas agree with other nodes, or compare and repair them now.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  quorate repair status\n  quorate repair status --watch\n  \
    quorate repair run --peer cache-2\n  quorate repair run --partition 412 --json"
)]
pub struct RepairArgs {
    #[command(subcommand)]
    command: Option<RepairCommand>,
    #[command(flatten)]
    status: StatusArgs,
}

#[derive(Debug, Subcommand)]
enum RepairCommand {
    /// Show agreement, differences and sessions for each peer.
    #[command(after_help = "Examples:\n  quorate repair status\n  \
        quorate repair status --watch --socket ./quorate-dev/node-0/admin.sock")]
    Status(StatusArgs),
    /// Compare partitions with their other home nodes now, repair differences, and wait until done.
    #[command(after_help = "Examples:\n  quorate repair run\n  \
        quorate repair run --peer cache-2\n  quorate repair run --partition 412 --json")]
    Run(RunArgs),
    /// Cancel the comparisons of `repair run` that have not started.
    #[command(after_help = "Example:\n  quorate repair stop")]
    Stop(AdminArgs),
}

/// Arguments of `repair status`.
#[derive(Debug, Args)]
struct StatusArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Refresh every second.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    wide: WideArgs,
}

/// Arguments of `repair run`.
#[derive(Debug, Args)]
struct RunArgs {
    /// Compare only this partition (`quorate ring owners KEY` shows the partition of a key).
    #[arg(long, value_name = "P")]
    partition: Option<u16>,
    /// Compare only with this node.
    #[arg(long, value_name = "NODE")]
    peer: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs the subcommand.
pub fn run(args: &RepairArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    match &args.command {
        None => repeat(args.status.watch, out, |out| show(&args.status, out)),
        Some(RepairCommand::Status(status)) => repeat(status.watch, out, |out| show(status, out)),
        Some(RepairCommand::Run(args)) => compare(args, out),
        Some(RepairCommand::Stop(admin)) => stop(admin, out),
    }
}

fn report(admin: &AdminArgs) -> anyhow::Result<RepairReport> {
    match admin.request(&AdminRequest::Repairs)? {
        AdminReply::Repairs(report) => Ok(report),
        _ => bail!("unexpected reply: the node runs another version of quorate"),
    }
}

fn show(args: &StatusArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let report = report(&args.admin)?;
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&report)?)?;
        return Ok(());
    }
    writeln!(
        out,
        "{} agrees in {} of {} comparisons (per partition and other home node)\n\
         {} differences found, {} records repaired\n\
         {} sessions exchanged {} to compare and {} of records\n\
         {} tombstones purged, {} records damaged",
        report.self_id,
        report.in_agreement,
        report.total,
        report.differences,
        report.fixed,
        report.sessions,
        format_size(report.compare_bytes),
        format_size(report.record_bytes),
        report.tombstones_purged,
        report.damaged_records,
    )?;
    let is_awaited =
        |peer: &PeerRepair| peer.reachable && peer.partitions > 0 && peer.compared_s_ago.is_none();
    if report.peers.iter().any(is_awaited) {
        writeln!(
            out,
            "some peers were not compared yet: that takes some seconds after a start"
        )?;
    }
    let mut table = Table::new(&[
        "PEER",
        "REACHABLE",
        "AGREE",
        "DIFFERENCES",
        "REPAIRED",
        "WAITING",
        "LAST ERROR",
        "ETA",
        "COMPARED",
        "SESSIONS",
        "BYTES",
    ])
    .with_text("LAST ERROR");
    for peer in &report.peers {
        let is_well = peer.reachable && peer.in_agreement == peer.partitions;
        table.push(row(peer), !is_well);
    }
    table.print(args.wide.style(), out)?;
    Ok(())
}

fn row(peer: &PeerRepair) -> Vec<String> {
    let ago = |s: u64| format!("{} ago", duration(s));
    vec![
        peer.node.clone(),
        if peer.reachable { "yes" } else { "NO" }.to_owned(),
        format!("{}/{}", peer.in_agreement, peer.partitions),
        peer.differences.to_string(),
        peer.fixed.to_string(),
        peer.queued.to_string(),
        peer.last_error.clone().unwrap_or_else(|| "-".to_owned()),
        peer.eta_s.map_or_else(|| "-".to_owned(), duration),
        peer.compared_s_ago.map_or_else(|| "-".to_owned(), ago),
        peer.sessions.to_string(),
        format_size(peer.bytes),
    ]
}

fn compare(args: &RunArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    // Before the first request: a signal has to cancel the comparisons that this command starts.
    let mut signals = Signals::new()?;
    let before = report(&args.admin)?;
    let request = AdminRequest::RepairRun {
        partition: args.partition,
        peer: args.peer.clone(),
    };
    let count = counted(args.admin.request(&request)?)?;
    let after = follow(&args.admin, count, &mut signals)?;
    let differences = after.differences - before.differences;
    let fixed = after.fixed - before.fixed;
    let RepairReport {
        wanted_failed: failed,
        wanted_cancelled: cancelled,
        wanted_error: error,
        ..
    } = after;
    let ended = count.saturating_sub(cancelled);
    if args.admin.json {
        let document = serde_json::json!({
            "sessions": ended,
            "failed": failed,
            "cancelled": cancelled,
            "differences": differences,
            "fixed": fixed,
            "error": error,
        });
        writeln!(out, "{document}")?;
    } else {
        if let Some(peer) = args.peer.as_ref().filter(|_| count == 0) {
            writeln!(
                out,
                "this node shares no data with {peer}: nothing needs doing"
            )?;
        }
        writeln!(
            out,
            "{ended} comparisons: {differences} differences found, {fixed} records repaired"
        )?;
    }
    if failed > 0 {
        let why = error.unwrap_or_default();
        bail!(
            "{failed} of {count} comparisons failed, the first with {why}; run this again when the \
             node is reachable"
        );
    }
    if cancelled > 0 {
        bail!("{cancelled} of {count} comparisons were cancelled (`quorate repair stop`)");
    }
    Ok(())
}

/// Shows the progress of so many comparisons on standard error until they have ended. Returns the last report.
fn follow(admin: &AdminArgs, count: usize, signals: &mut Signals) -> anyhow::Result<RepairReport> {
    let mut err = std::io::stderr();
    let has_bar = !admin.json && err.is_terminal();
    let bar =
        has_bar.then(|| progress_bar(count as u64, "[{bar:20}] {percent:>3} % {pos} of {len}"));
    let mut line_at = SystemClock.monotonic() + LINE_INTERVAL;
    let ended = loop {
        let now = report(admin)?;
        let done = count.saturating_sub(now.wanted);
        if let Some(bar) = &bar {
            bar.set_position(done as u64);
        } else if !admin.json && SystemClock.monotonic() >= line_at {
            line_at = SystemClock.monotonic() + LINE_INTERVAL;
            writeln!(err, "{done} of {count} comparisons have ended")?;
        }
        if now.wanted == 0 {
            break Some(now);
        }
        if signals.has_come_within(POLL) {
            break None;
        }
    };
    if let Some(bar) = bar {
        bar.abandon();
        writeln!(err)?;
    }
    let Some(last) = ended else {
        let cancelled = counted(admin.request(&AdminRequest::RepairStop)?)?;
        bail!("interrupted: {cancelled} of {count} comparisons were cancelled");
    };
    Ok(last)
}

fn stop(admin: &AdminArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let cancelled = counted(admin.request(&AdminRequest::RepairStop)?)?;
    if admin.json {
        writeln!(out, "{{\"cancelled\":{cancelled}}}")?;
    } else {
        writeln!(out, "{cancelled} comparisons cancelled")?;
    }
    Ok(())
}

fn counted(reply: AdminReply) -> anyhow::Result<usize> {
    match reply {
        AdminReply::RepairCount(count) => Ok(count),
        _ => bail!("unexpected reply: the node runs another version of quorate"),
    }
}

/// The signals that stop this command: Ctrl-C and SIGTERM.
struct Signals {
    runtime: Runtime,
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let entered = runtime.enter();
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        drop(entered);
        Ok(Self {
            runtime,
            interrupt,
            terminate,
        })
    }

    /// Waits for a signal, at most `pause`.
    fn has_come_within(&mut self, pause: Duration) -> bool {
        let Self {
            runtime,
            interrupt,
            terminate,
        } = self;
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = interrupt.recv() => true,
                _ = terminate.recv() => true,
                () = tokio::time::sleep(pause) => false,
            }
        })
    }
}

const POLL: Duration = Duration::from_millis(200);
/// How often the progress is written to a pipe or a file, where a bar cannot be redrawn.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
