//! `quorate top`: the nodes of the ring, and its hottest and largest keys.

mod live;
mod panels;
mod screen;

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use anyhow::bail;
use clap::Args;

use super::admin::AdminArgs;
use super::table::{Table, TableStyle};
use quorate_core::text::parse_duration_in;
use quorate_front::admin::top::TopSample;
use quorate_front::admin::{AdminReply, AdminRequest};

/// Watch the nodes of the ring, and its hottest and largest keys.
#[derive(Debug, Args)]
#[command(
    after_help = "Any node reports for the whole ring. Without a terminal, one sample is printed.\n\n\
    Keys: q quits, Tab shows one table at a time, the arrows scroll, Space pauses.\n\nExamples:\n  \
    quorate top\n  quorate top --interval 5s\n  quorate top --json"
)]
pub struct TopArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Time between two samples, from 100ms to 1h
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = interval)]
    interval: Duration,
}

/// Runs the subcommand.
pub fn run(args: &TopArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let first = sample(&args.admin)?;
    if args.admin.json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&first)?)?);
    }
    let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    if io::stdout().is_terminal() && io::stdin().is_terminal() && !is_dumb {
        let admin = args.admin.clone();
        return live::run(first, args.interval, move || sample(&admin));
    }
    writeln!(out, "{}", panels::summary(&first))?;
    for panel in panels::all(&first) {
        writeln!(out, "\n{}", panel.title)?;
        let mut table = Table::new(panel.header);
        for row in panel.rows {
            table.push(row.cells, row.is_alert);
        }
        table.print(TableStyle::default(), out)?;
    }
    Ok(())
}

fn sample(admin: &AdminArgs) -> anyhow::Result<TopSample> {
    match admin.request(&AdminRequest::Top) {
        Ok(AdminReply::Top(sample)) => Ok(sample),
        // Releases without `top` have only these words for a request that they do not know.
        Err(error) if !error.to_string().starts_with("not an admin request") => Err(error),
        Ok(_) | Err(_) => bail!(
            "this node runs an earlier version of quorate, without `top`: ask an upgraded node"
        ),
    }
}

fn interval(text: &str) -> anyhow::Result<Duration> {
    let interval = parse_duration_in(text, "s")?;
    if !(Duration::from_millis(100)..=Duration::from_hours(1)).contains(&interval) {
        bail!("it must be between 100ms and 1h");
    }
    Ok(interval)
}
