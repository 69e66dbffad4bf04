//! `quorate health` and `quorate drain`: for probes and hooks of containers, which have no `curl`.

use std::io::Write;

use anyhow::bail;
use clap::Args;

use super::admin::AdminArgs;
use quorate_front::admin::{AdminReply, AdminRequest};

/// Check whether a node is alive. Exits 1 if it is not.
#[derive(Debug, Args)]
#[command(
    after_help = "Needs no HTTP client: use it for health checks of containers and for exec probes.\n\n\
    Examples:\n  quorate health\n  quorate health --ready"
)]
pub struct HealthArgs {
    /// Exit 1 also if it cannot serve all keys (as /readyz): nodes are missing, it is still syncing
    /// its data, or it is stopping
    #[arg(long)]
    ready: bool,
    /// Exit 1 also until it serves commands for the first time, but for at most 30 s: for startup probes
    #[arg(long)]
    started: bool,
    /// Exit 1 also until it has joined the ring and copied its data (as /joinedz): for readiness probes of pods
    #[arg(long)]
    joined: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Announce that a node is about to stop: the other nodes send it no more requests and use stand-ins
/// in its place. Its own clients are served until it stops.
#[derive(Debug, Args)]
#[command(
    after_help = "It is refused if some keys would have too few reachable home nodes for r and w without this \
    node.\n\nSIGTERM announces the stop too, and is never refused. Use this command to announce it earlier. In a \
    preStop hook, add --force: the node stops anyway.\n\nExamples:\n  quorate drain\n  quorate drain --force\n  quorate drain --undo"
)]
pub struct DrainArgs {
    /// Cancel it: the node keeps running
    #[arg(long)]
    undo: bool,
    /// Drain the node even if requests then fail with NOQUORUM
    #[arg(long, conflicts_with = "undo")]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Prints whether the node is alive and ready.
pub fn health(args: &HealthArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let AdminReply::Ready(not_ready) = args.admin.request(&AdminRequest::Ready)? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.admin.json {
        let answer =
            serde_json::json!({ "alive": true, "ready": not_ready.is_none(), "why": not_ready });
        writeln!(out, "{answer}")?;
    }
    if args.started
        && !matches!(
            args.admin.request(&AdminRequest::Started)?,
            AdminReply::Started(true)
        )
    {
        bail!(
            "still starting: {}",
            not_ready
                .as_deref()
                .unwrap_or("too few of the other nodes are ready")
        );
    }
    if args.joined && args.admin.request(&AdminRequest::Joined)? != AdminReply::Joined(true) {
        bail!("not joined yet");
    }
    match not_ready {
        Some(why) if args.ready => bail!("not ready: {why}"),
        _ if args.admin.json => Ok(()),
        Some(why) => Ok(writeln!(out, "alive, not ready: {why}")?),
        None => Ok(writeln!(out, "alive, ready")?),
    }
}

/// Announces the stop to the other nodes, or cancels it.
pub fn drain(args: &DrainArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let request = AdminRequest::Drain {
        is_stopping: !args.undo,
        keeps_quorums: !args.force,
    };
    let AdminReply::Drained = args.admin.request(&request)? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.admin.json {
        writeln!(out, "{}", serde_json::json!({ "stopping": !args.undo }))?;
    } else if args.undo {
        writeln!(
            out,
            "drain cancelled: other nodes send requests to this node again"
        )?;
    } else {
        writeln!(
            out,
            "draining: other nodes send no more requests to this node"
        )?;
    }
    Ok(())
}
