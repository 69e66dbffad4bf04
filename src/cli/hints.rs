//! `quorate hints`: the hints that a node stores for other nodes, and their replay.

use std::io::Write;

use anyhow::bail;
use clap::{Args, Subcommand};

use super::admin::AdminArgs;
use super::ring::repeat;
use super::table::{Table, TableStyle, WideArgs, duration};
use quorate_core::text::format_size;
use quorate_front::admin::{AdminReply, AdminRequest};
use quorate_node::state::handoff::{HintsReport, HomeHints};

/// Show, replay or drop the hints that a node stores for other nodes.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  quorate hints status\n  quorate hints status --json\n  \
    quorate hints status --watch --socket ./quorate-dev/node-0/admin.sock\n  \
    quorate hints replay cache-2\n  quorate hints drop cache-2 --yes"
)]
pub struct HintsArgs {
    #[command(subcommand)]
    command: Option<HintsCommand>,
    #[command(flatten)]
    status: StatusArgs,
}

/// Arguments of `hints status`.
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

#[derive(Debug, Subcommand)]
enum HintsCommand {
    /// Show the hints for each node and the progress of their replay.
    #[command(after_help = "Examples:\n  quorate hints status\n  \
        quorate hints status --watch --socket ./quorate-dev/node-0/admin.sock")]
    Status(StatusArgs),
    /// Replay the hints for a node now, without waiting for the next attempt.
    #[command(after_help = "Example:\n  quorate hints replay cache-2")]
    Replay(HomeArgs),
    /// Drop the hints for a node: it misses those writes until reads or `quorate repair` copy them.
    #[command(
        after_help = "Examples:\n  quorate hints drop cache-2        (only shows what it would do)\n  \
        quorate hints drop cache-2 --yes"
    )]
    Drop(DropArgs),
}

/// The node whose hints to replay or drop.
#[derive(Debug, Args)]
struct HomeArgs {
    /// The node that the hints are for, as `quorate hints` shows it.
    node: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Arguments of `hints drop`.
#[derive(Debug, Args)]
struct DropArgs {
    #[command(flatten)]
    home: HomeArgs,
    /// Drop them. Without this flag the command only shows what it would do.
    #[arg(long)]
    yes: bool,
}

/// Runs the subcommand.
pub fn run(args: &HintsArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    match &args.command {
        None => repeat(args.status.watch, out, |out| show(&args.status, out)),
        Some(HintsCommand::Status(status)) => repeat(status.watch, out, |out| show(status, out)),
        Some(HintsCommand::Replay(home)) => replay(home, out),
        Some(HintsCommand::Drop(args)) => drop_hints(args, out),
    }
}

fn show(args: &StatusArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let AdminReply::Hints(report) = args.admin.request(&AdminRequest::Hints)? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&report)?)?;
        return Ok(());
    }
    print(&report, args.wide.style(), out)
}

fn print(report: &HintsReport, style: TableStyle, out: &mut dyn Write) -> anyhow::Result<()> {
    writeln!(
        out,
        "{} stores {} hints for other nodes, {} of {}; {} replayed, {} too old, {} damaged",
        report.self_id,
        report.count,
        format_size(report.bytes),
        format_size(report.bytes_max),
        report.replayed,
        report.too_old,
        report.damaged,
    )?;
    if let Some(error) = &report.disk_error {
        writeln!(out, "cannot write hints to its disk: {error}")?;
    }
    if report.homes.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&[
        "FOR",
        "REACHABLE",
        "HINTS",
        "SIZE",
        "OLDEST",
        "REPLAYED",
        "LAST ERROR",
        "ETA",
        "RATE",
    ])
    .with_text("LAST ERROR");
    for home in &report.homes {
        let rate = match home.replay_bytes_per_s {
            0 => "-".to_owned(),
            rate => format!("{}/s", format_size(rate)),
        };
        table.push(
            vec![
                home.node.clone(),
                if home.reachable { "yes" } else { "NO" }.to_owned(),
                home.count.to_string(),
                format_size(home.bytes),
                duration(home.oldest_s),
                progress(home),
                home.last_error.clone().unwrap_or_else(|| "-".to_owned()),
                home.eta_s.map_or_else(|| "-".to_owned(), duration),
                rate,
            ],
            !home.reachable,
        );
    }
    table.print(style, out)?;
    Ok(())
}

/// The progress of the current replay.
fn progress(home: &HomeHints) -> String {
    let HomeHints {
        replayed, count, ..
    } = *home;
    if replayed == 0 {
        return "-".to_owned();
    }
    let percent = replayed * 100 / (replayed + count).max(1);
    let done = ((percent / 10) as usize).min(10);
    format!(
        "{replayed} [{}{}] {percent} %",
        "#".repeat(done),
        ".".repeat(10 - done)
    )
}

fn replay(args: &HomeArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let node = args.node.clone();
    let count = count(&args.admin, &AdminRequest::HintsReplay { node })?;
    if args.admin.json {
        writeln!(out, "{{\"replaying\":{count}}}")?;
        return Ok(());
    }
    if count == 0 {
        return none_for(&args.node, out);
    }
    writeln!(
        out,
        "replaying {count} hints to {} as soon as it is reachable; follow the progress with \
         `quorate hints --watch`",
        args.node
    )?;
    Ok(())
}

fn drop_hints(args: &DropArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let HomeArgs { node, admin } = &args.home;
    let named = node.clone();
    let dropped = if args.yes {
        count(admin, &AdminRequest::HintsDrop { node: named })?
    } else {
        match count(admin, &AdminRequest::HintsFor { node: named })? {
            0 => 0,
            count => bail!(
                "this would drop {count} hints: writes that {node} has missed, and that may be \
                 stored on this node only; add --yes to drop them"
            ),
        }
    };
    if admin.json {
        writeln!(out, "{{\"dropped\":{dropped}}}")?;
        return Ok(());
    }
    if dropped == 0 {
        return none_for(node, out);
    }
    writeln!(out, "dropped {dropped} hints for {node}")?;
    Ok(())
}

fn none_for(node: &str, out: &mut dyn Write) -> anyhow::Result<()> {
    writeln!(out, "there are no hints for {node} here")?;
    Ok(())
}

fn count(admin: &AdminArgs, request: &AdminRequest) -> anyhow::Result<u64> {
    match admin.request(request)? {
        AdminReply::HintsCount(count) => Ok(count),
        _ => bail!("unexpected reply: the node runs another version of quorate"),
    }
}
