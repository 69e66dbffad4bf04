//! `quorate memory`: what a node uses its memory for, and what more of it would change.

use std::io::Write;

use anyhow::bail;
use clap::Args;

use super::admin::AdminArgs;
use super::ring::repeat;
use super::table::{Table, TableStyle, WideArgs, duration};
use quorate_core::text::format_size;
use quorate_front::admin::{AdminReply, AdminRequest};
use quorate_front::resp_server::MemoryReport;

/// Show what a node uses its memory for, what it evicts, and the hit ratio with more or less memory.
#[derive(Debug, Args)]
#[command(
    after_help = "The estimates follow a sample of the keys through simulated caches. They appear when at least half \
    of max_memory is used.\n\nExamples:\n  quorate memory\n  quorate memory --watch\n  \
    quorate memory --json --socket ./quorate-dev/node-0/admin.sock"
)]
pub struct MemoryArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Refresh every second
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    wide: WideArgs,
}

/// Runs the subcommand.
pub fn run(args: &MemoryArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    repeat(args.watch, out, |out| show(args, out))
}

fn show(args: &MemoryArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let AdminReply::Memory(report) = args.admin.request(&AdminRequest::Memory)? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&report)?)?;
        return Ok(());
    }
    print(&report, args.wide.style(), out)
}

fn print(report: &MemoryReport, style: TableStyle, out: &mut dyn Write) -> anyhow::Result<()> {
    let MemoryReport {
        account,
        keys,
        tombstones,
        hits,
        misses,
        evictions,
        estimates,
    } = report;
    let limit = match account.limit {
        Some(limit) => format!(" of {} (max_memory)", format_size(limit)),
        None => ", without a limit (max_memory)".to_owned(),
    };
    writeln!(
        out,
        "{}{limit}; {keys} keys, {tombstones} tombstones\n",
        format_size(account.resident)
    )?;
    let mut table = Table::new(&["BYTES", "PART", "USED FOR"]).with_text("USED FOR");
    for (used_for, used) in &account.uses {
        let part = percent(*used, account.resident);
        table.push(
            vec![format_size(*used), part, used_for.meaning().to_owned()],
            false,
        );
    }
    table.print(style, out)?;
    writeln!(
        out,
        "\nevicted: {} to make room, {} expired, {} because another home node had evicted them",
        evictions.evicted, evictions.expired, evictions.followed
    )?;
    if evictions.evicted > 0 || evictions.age_ms > 0 {
        let age = match evictions.age_ms {
            ms @ ..1_000 => format!("{ms}ms"),
            ms => duration(ms / 1_000),
        };
        writeln!(
            out,
            "the youngest that left last was {age} old; {} were written again soon afterwards",
            evictions.returned
        )?;
    }
    if hits + misses > 0 {
        let ratio = percent(*hits, hits + misses);
        writeln!(out, "hit ratio of the clients of this node: {ratio}")?;
    }
    let (Some(limit), false) = (account.limit, estimates.is_empty()) else {
        return Ok(());
    };
    writeln!(out)?;
    let mut table = Table::new(&["MAX_MEMORY", "", "HIT RATIO (ESTIMATED)"]);
    for estimate in estimates {
        table.push(
            vec![
                format_size(scaled(limit, estimate.factor)),
                format!("{} x", estimate.factor),
                format!("{:.1} %", estimate.hit_ratio * 100.0),
            ],
            false,
        );
    }
    table.print(style, out)?;
    Ok(())
}

fn scaled(limit: u64, factor: f64) -> u64 {
    (limit as f64 * factor) as u64
}

fn percent(part: u64, of: u64) -> String {
    format!("{:.1} %", part as f64 * 100.0 / of.max(1) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::{MemoryAccount, MemoryUse};
    use quorate_store::{EvictionReport, HitEstimate};

    #[test]
    fn the_tables_show_each_use_and_each_limit() {
        let uses = vec![(MemoryUse::Records, 3 << 20)];
        let report = MemoryReport {
            account: MemoryAccount::new(4 << 20, Some(8 << 20), uses),
            keys: 7,
            tombstones: 2,
            hits: 3,
            misses: 1,
            evictions: EvictionReport {
                evicted: 5,
                age_ms: 61_000,
                ..EvictionReport::default()
            },
            estimates: vec![HitEstimate {
                factor: 0.5,
                hit_ratio: 0.654,
            }],
        };
        let mut out = Vec::new();
        print(&report, TableStyle::default(), &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        for line in [
            "4.0 MiB of 8.0 MiB (max_memory); 7 keys, 2 tombstones",
            "3.0 MiB  75.0 %  keys and values",
            "1.0 MiB  25.0 %  program,",
            "evicted: 5 to make room, 0 expired",
            "was 1m 1s old",
            "hit ratio of the clients of this node: 75.0 %",
            "0.5 x                 65.4 %",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }
}
