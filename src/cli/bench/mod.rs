//! `quorate bench`: a load generator for any server that speaks RESP2.
//!
//! One thread drives many connections. Each connection sends a batch, waits for its replies, and
//! sends the next, so the number of requests in flight is connections times pipeline. A batch costs
//! one write, as few reads as possible and two readings of the clock.

mod args;
mod commands;
mod connection;
mod exchange;
mod pace;
mod plan;
mod progress;
mod record;
mod replay;
mod report;
mod round;
mod scanner;
mod socket;
mod tls;
mod trace;
mod workload;
mod zipf;

#[cfg(test)]
mod tests;

pub use args::BenchArgs;

use std::io::Write;
use std::sync::Arc;

use anyhow::{Context, bail};
use clap::error::ErrorKind;

use self::args::TargetGroup;
use self::plan::{Job, Plan};
use self::progress::{Progress, grouped};
use self::report::Rounds;
use self::round::Outcome;
use self::socket::{Loss, PASSWORD_VARIABLE};
use super::node_name::ClientAddress;

/// Runs the load that `args` describes and writes the results to `out`. Blocks until it is done.
///
/// Warnings and what the run writes to the server go to `notes`. `progress` gets one line that is
/// updated once a second, for a terminal only.
///
/// # Errors
/// One line that says why nothing could be measured or the trace cannot be read. Arguments that
/// exclude each other are a [`clap::Error`] inside, because that is wrong usage.
pub fn run(
    args: &BenchArgs,
    out: &mut dyn Write,
    notes: &mut dyn Write,
    progress: Option<&mut dyn Write>,
) -> anyhow::Result<()> {
    let password = std::env::var(PASSWORD_VARIABLE).ok();
    let mut plan = Plan::new(args, password)
        .map_err(|problem| clap::Error::raw(ErrorKind::ValueValidation, format!("{problem}\n")))?;
    if args.node.is_given() {
        anyhow::ensure!(
            args.compare.is_empty() && args.native.is_none(),
            "with --compare and --native, give the address of each server there"
        );
        plan.groups = vec![match args.node.client_address()? {
            ClientAddress::Tcp {
                address,
                has_tls: false,
            } => address.parse()?,
            ClientAddress::Unix(path) => {
                std::path::absolute(path)?.display().to_string().parse()?
            }
            ClientAddress::Tcp { address, .. } => format!("rediss://{address}").parse()?,
            ClientAddress::Url(_) => anyhow::bail!(
                "`bench` needs HOST:PORT or a Unix socket; for TLS, use --target rediss://HOST:PORT"
            ),
        }];
    }
    for target in plan.groups.iter_mut().flat_map(|group| &mut group.0) {
        if let args::Target::Tls { ca_file, .. } = target {
            ca_file.clone_from(&args.ca_file);
        }
    }
    // Checks all servers before the first measurement: half a comparison is useless.
    for group in &plan.groups {
        check_reachable(&plan, group)?;
        warn_of_keys(&plan, group, notes)?;
    }
    writeln!(notes, "{}", written(args, &plan))?;
    let progress = &mut Progress::new(progress);
    let measured = measure(&plan, progress);
    // Also after a failed run. Its error comes first, and results are printed before a cleanup error.
    let cleaned = clean_up(&plan, progress);
    let rounds = measured?;
    let report = rounds.report(args);
    let written = if args.json {
        report.write_json(out)
    } else {
        report.write_table(out)
    };
    written.context("cannot write the results")?;
    cleaned.context("cannot delete the keys")
}

fn measure(plan: &Plan, progress: &mut Progress<'_>) -> anyhow::Result<Rounds> {
    let mut rounds = Rounds::new(plan.groups.iter().map(TargetGroup::to_string));
    for round in 0..plan.rounds {
        for (index, group) in plan.groups.iter().enumerate() {
            if let Some(populate) = &plan.populate
                && (round == 0 || plan.populate_each_round)
            {
                succeed(plan, populate, group, progress)
                    .context("cannot write the keys before measuring")?;
            }
            rounds.add(index, succeed(plan, &plan.measure, group, progress)?);
        }
    }
    Ok(rounds)
}

/// Deletes the keys, if `--cleanup` is given.
fn clean_up(plan: &Plan, progress: &mut Progress<'_>) -> anyhow::Result<()> {
    let Some(cleanup) = &plan.cleanup else {
        return Ok(());
    };
    for group in &plan.groups {
        succeed(plan, cleanup, group, progress)?;
    }
    Ok(())
}

/// Warns if the server holds keys already: they affect the results, and some may be overwritten.
fn warn_of_keys(plan: &Plan, group: &TargetGroup, notes: &mut dyn Write) -> anyhow::Result<()> {
    let Some(target) = group.0.first() else {
        return Ok(());
    };
    let held = round::keys_held(plan, target)?.unwrap_or(0);
    if held > 0 {
        writeln!(
            notes,
            "warning: {target} holds {} keys already; keys with the same names as this run's are \
             overwritten",
            grouped(held)
        )?;
    }
    Ok(())
}

/// Describes the keys that a run writes, and whether they are deleted afterwards.
fn written(args: &BenchArgs, plan: &Plan) -> String {
    let stay = match plan.cleanup {
        Some(_) => "they are deleted afterwards",
        None => "they stay on the server (--cleanup deletes them)",
    };
    if let Some(trace) = &args.trace {
        return format!(
            "writes the keys of {}; they stay on the server",
            trace.display()
        );
    }
    let keys = grouped(args.keys);
    let first = commands::key_of_zeros(args.key_size as usize);
    let first = String::from_utf8_lossy(&first).into_owned();
    let first = match first.len() {
        0..=SHOWN_KEY_CHARS_MAX => first,
        _ => format!(
            "{}...",
            first.chars().take(SHOWN_KEY_CHARS_MAX).collect::<String>()
        ),
    };
    match (&plan.populate, args.ratio.sets) {
        (None, 0) => "writes nothing".to_owned(),
        (None, _) => format!("writes up to {keys} keys, starting at {first}; {stay}"),
        (Some(_), _) => format!("writes {keys} keys before measuring, starting at {first}; {stay}"),
    }
}

/// In a group of several servers, one that replies is enough: this tool is also used to measure the
/// loss of servers, which shows in the results.
fn check_reachable(plan: &Plan, group: &TargetGroup) -> anyhow::Result<()> {
    let missing = round::probe(plan, group)?;
    let (target, loss) = match missing.first() {
        Some(first) if missing.len() == group.0.len() => first,
        _ => return Ok(()),
    };
    match loss {
        // These texts already say what to do.
        Loss::PasswordNeeded | Loss::PasswordRefused(_) | Loss::Native(_) => {
            bail!("cannot use {target}: {loss}")
        }
        Loss::Io(_) | Loss::Closed | Loss::Silent(_) | Loss::Malformed(_) => bail!(
            "cannot use {target}: {loss}; is a server running there? Start one with \
             `quorate dev`, or give another address with --target"
        ),
    }
}

/// Runs a job. It is an error if no request succeeded.
fn succeed(
    plan: &Plan,
    job: &Arc<Job>,
    group: &TargetGroup,
    progress: &mut Progress<'_>,
) -> anyhow::Result<Outcome> {
    let outcome = round::run(plan, job, group, progress)?;
    let tally = &outcome.tally;
    if tally.done() > 0 {
        return Ok(outcome);
    }
    let mut seen = tally
        .errors
        .0
        .values()
        .chain(tally.connection_errors.0.values());
    let reason = seen.next().map_or(
        "none was sent; is the trace empty, or the duration too short?",
        |first| first.example.as_str(),
    );
    bail!("no request to {group} succeeded: {reason}")
}

const SHOWN_KEY_CHARS_MAX: usize = 32;
