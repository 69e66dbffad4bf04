//! `quorate ring`: the ring as one node sees it.

mod departure;
pub mod plan;
pub(crate) mod text;

use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use self::plan::{PlanArgs, plan};
use self::text::{
    cancelled_joins, change_text, few_copies_text, outside_text, pending_titles, shortage_text,
    size_text,
};
use super::admin::AdminArgs;
use super::table::{RED, Table, TableStyle, WideArgs, duration, sum_up_proxies, write_styled};
use quorate_cluster::change::requests::{RingLoss, RingRequest};
use quorate_cluster::status::{NodeRow, NodeState, RingStatus};
use quorate_core::ring::Role;
use quorate_core::text::{escaped, format_size};
use quorate_env::{Clock, SystemClock};
use quorate_front::admin::{AdminReply, AdminRequest};
use quorate_node::coordinator::staleness::StalenessReport;

/// Show the nodes of the ring, the home nodes of a key, or how fresh reads are.
#[derive(Debug, Subcommand)]
pub enum RingCommand {
    /// Show the nodes of the ring, whether they are reachable, and how much data they hold.
    #[command(
        after_help = "Examples:\n  quorate ring status\n  quorate ring status --json\n  \
        quorate ring status --watch --socket ./quorate-dev/node-0/admin.sock"
    )]
    Status(StatusArgs),
    /// Show the home nodes of a key, and the stand-ins that take its writes if a home is down.
    #[command(after_help = "Examples:\n  quorate ring owners user:42\n  \
        quorate ring owners user:42 --json")]
    Owners(OwnersArgs),
    /// Show how likely a read returns the latest write, by the time since that write.
    #[command(
        after_help = "Examples:\n  quorate ring staleness\n  quorate ring staleness --json\n  \
        quorate ring staleness --watch --socket ./quorate-dev/node-0/admin.sock"
    )]
    Staleness(StatusArgs),
    /// Let a node join again that has left the ring, or whose join was aborted.
    #[command(after_help = "Examples:\n  quorate ring join\n\n\
        The node that gets the request joins. A node that is started joins by itself.")]
    Join(ChangeArgs),
    /// Let a node leave the ring: the other nodes take over its data first.
    #[command(after_help = "Examples:\n  quorate ring leave\n  quorate ring leave cache-3")]
    Leave(LeaveArgs),
    /// Remove nodes that are down from the ring. The other nodes copy what they held.
    #[command(
        after_help = "Examples:\n  quorate ring remove cache-3\n  quorate ring remove --force cache-3 cache-4\n\n\
        --force is for when most nodes are lost for good. What only they held is lost too, and so is what they\n\
        accept from clients if they still run somewhere. The epoch of the ring jumps by more than a million,\n\
        so that the new ring wins against any that the lost nodes decide. Without names it gives all nodes the ring\n\
        of this one: use that only if `quorate doctor` advises it."
    )]
    Remove(RemoveArgs),
    /// Let a new node take the place of another one. Only the data of that one moves.
    #[command(after_help = "Examples:\n  quorate ring replace cache-3 cache-9\n\n\
        Start the new node after this command: until it is up, the old one stays in the ring. The old one may be down.")]
    Replace(ReplaceArgs),
    /// Show what would be copied if nodes joined or left, without doing it.
    #[command(after_help = "Examples:\n  quorate ring plan --join 2\n  \
        quorate ring plan --join cache-4 --zone zone-a --weight 2\n  quorate ring plan --replace cache-1=cache-4\n  \
        quorate ring plan --join cache-4 --leave cache-1\n  quorate ring plan --leave cache-1 --json")]
    Plan(PlanArgs),
    /// Abort the change of the ring that is in progress.
    #[command(after_help = "Examples:\n  quorate ring abort\n\n\
        To undo a change of weight or zone, set the old value in the configuration of that node, and reload it.")]
    Abort(ChangeArgs),
}

/// Arguments of `ring leave`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// The node [default: the one that gets the request]
    node: Option<String>,
    /// For preStop hooks: wait for members that are missing, for up to an hour, and succeed also if this node is among the
    /// last ones and must stay.
    #[arg(long, conflicts_with_all = ["node", "no_wait"])]
    before_stop: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of `ring remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The nodes.
    #[arg(required_unless_present = "force", value_name = "NODE")]
    nodes: Vec<String>,
    /// Remove them without the votes of a majority: for when most nodes are lost for good.
    /// Nodes that are back with an empty data directory get their votes again.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of `ring replace`.
#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// The node that leaves.
    old: String,
    /// The name of the node that takes its place.
    new: String,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of commands that change the ring.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Return at once instead of when the ring has changed.
    #[arg(long)]
    no_wait: bool,
}

/// Arguments of `ring status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Refresh every second.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    wide: WideArgs,
}

/// Arguments of `ring owners`.
#[derive(Debug, Args)]
pub struct OwnersArgs {
    /// The key.
    key: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs the subcommand.
pub fn run(command: &RingCommand, out: &mut dyn Write) -> anyhow::Result<()> {
    match command {
        RingCommand::Status(args) => repeat(args.watch, out, |out| status(args, out)),
        RingCommand::Owners(args) => owners(args, out),
        RingCommand::Staleness(args) => repeat(args.watch, out, |out| staleness(args, out)),
        RingCommand::Join(args) => {
            let awaited = Awaited {
                joining: vec![ring(args)?.self_id],
                ..Awaited::default()
            };
            submit(args, RingRequest::Join)?;
            finish(args, &awaited, out)
        }
        RingCommand::Leave(args) if args.before_stop => departure::depart(&args.change.admin, out),
        RingCommand::Leave(args) => {
            let leaving = match &args.node {
                Some(node) => node.clone(),
                None => ring(&args.change)?.self_id,
            };
            let before = ring(&args.change)?;
            submit(&args.change, RingRequest::Leave(args.node.clone()))?;
            name_proxies(&args.change, &before, std::slice::from_ref(&leaving), out)?;
            finish(&args.change, &Awaited::without(vec![leaving]), out)
        }
        RingCommand::Remove(args) => remove(args, out),
        RingCommand::Replace(args) => replace(args, out),
        RingCommand::Plan(args) => plan(args, out),
        RingCommand::Abort(args) => abort(args, out),
    }
}

/// The end of a change that was requested.
#[derive(Debug, Default)]
struct Awaited {
    /// The nodes that are members once the change has ended.
    joining: Vec<String>,
    /// The nodes that are no longer members once the change has ended.
    leaving: Vec<String>,
    /// Further fields of the JSON output.
    fields: Map<String, Value>,
}

impl Awaited {
    fn without(leaving: Vec<String>) -> Self {
        Self {
            leaving,
            ..Self::default()
        }
    }
}

fn remove(args: &RemoveArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let RemoveArgs {
        nodes,
        force,
        change,
    } = args;
    let mut awaited = Awaited::without(nodes.clone());
    let before = ring(change)?;
    if !force {
        for node in nodes {
            submit(change, RingRequest::Remove(node.clone()))?;
        }
        name_proxies(change, &before, nodes, out)?;
        return finish(change, &awaited, out);
    }
    if !nodes.is_empty() {
        // An error is reported by the removal itself.
        let loss = match change.admin.request(&AdminRequest::RingLoss(nodes.clone())) {
            Ok(AdminReply::RingLoss(loss)) => Some(loss),
            Ok(_) | Err(_) => None,
        };
        let shortage = shortage_without(&before, nodes);
        if !change.admin.json {
            write_loss(loss.as_ref(), out)?;
            if let Some(shortage) = &shortage {
                writeln!(out, "warning: {shortage}")?;
            }
        }
        awaited.fields.insert("warning".to_owned(), json!(shortage));
        awaited.fields.insert("loss".to_owned(), json!(loss));
    }
    submit(change, RingRequest::RemoveForced(nodes.clone()))?;
    name_proxies(change, &before, nodes, out)?;
    finish(change, &awaited, out)
}

/// Says which of the nodes of an accepted request were not in the ring.
fn name_proxies(
    args: &ChangeArgs,
    before: &RingStatus,
    names: &[String],
    out: &mut dyn Write,
) -> std::io::Result<()> {
    let is_outside = |name: &&String| {
        before
            .nodes
            .iter()
            .all(|node| node.attached || node.id != **name)
    };
    let mut outside = names.iter().filter(|_| !args.admin.json).filter(is_outside);
    outside.try_for_each(|name| {
        writeln!(
            out,
            "`{name}` is not in the ring and holds no data: nothing needs doing"
        )
    })
}

/// A warning if too few nodes for r and w are left without the lost ones.
fn shortage_without(ring: &RingStatus, lost: &[String]) -> Option<String> {
    shortage_text(holding_data(ring, lost), ring.members_min())
}

/// How many nodes hold data, without the lost ones.
fn holding_data(ring: &RingStatus, lost: &[String]) -> usize {
    let with_data = Role::Member.to_string();
    let stays = |node: &&NodeRow| node.role == with_data && !lost.contains(&node.id);
    ring.nodes.iter().filter(stays).count()
}

/// Prints what a forced removal gives up.
fn write_loss(loss: Option<&RingLoss>, out: &mut dyn Write) -> std::io::Result<()> {
    writeln!(
        out,
        "this gives up what only these nodes hold, and what they accept if they still run"
    )?;
    let Some(loss) = loss else {
        return Ok(());
    };
    let count = loss.without_quorum.len();
    let shown = loss.without_quorum.iter().take(PARTITIONS_SHOWN);
    let shown: Vec<String> = shown.map(|partition| partition.0.to_string()).collect();
    let which = match count {
        0 => String::new(),
        1..=PARTITIONS_SHOWN => format!(" ({})", shown.join(", ")),
        _ => format!(" ({}, ...)", shown.join(", ")),
    };
    writeln!(
        out,
        "{count} of {} partitions may lose acknowledged writes{which}; {} lose all copies",
        loss.partitions, loss.without_copy
    )
}

fn replace(args: &ReplaceArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let ReplaceArgs { old, new, change } = args;
    let before = ring(change)?.nodes;
    submit(change, RingRequest::Replace(old.clone(), new.clone()))?;
    // If the command is only repeated, the new node is joining in the place of the old one.
    let is_repeated = |node: &NodeRow| node.id == *old && node.replaced_by.as_ref() == Some(new);
    let takes_place = before.iter().all(|node| node.id != *new) || before.iter().any(is_repeated);
    if !takes_place && !change.admin.json {
        writeln!(
            out,
            "`{new}` has joined already and keeps its own place, so `{old}` just leaves: more data may move than \
             in a replacement"
        )?;
    }
    if takes_place && change.no_wait && !change.admin.json {
        writeln!(
            out,
            "`{old}` leaves when `{new}` has started and taken its place"
        )?;
    }
    let mut awaited = Awaited::without(vec![old.clone()]);
    let fields = &mut awaited.fields;
    fields.insert("takes_place".to_owned(), takes_place.into());
    finish(change, &awaited, out)
}

/// A change that is nearly done may end first, and is then undone by a second one. So the ring is not back as soon as it
/// is stable, but when the nodes that joined are out, and those that left are in.
fn abort(args: &ChangeArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let shall_leave = |node: &NodeRow| node.leaves == Some(true);
    let mut before = ring(args)?;
    submit(args, RingRequest::Abort)?;
    let after = ring(args)?;
    let leaving = after.nodes.iter().filter(|node| shall_leave(node));
    let mut awaited = Awaited::without(leaving.map(|node| node.id.clone()).collect());
    // The removal of a node that is down may have waited for the change. It goes on.
    before
        .nodes
        .retain(|node| !awaited.leaving.contains(&node.id));
    let mut aborted = pending_titles(&before);
    aborted.extend(cancelled_joins(&before, &after));
    if !args.admin.json {
        for title in &aborted {
            writeln!(out, "aborting the {title}")?;
        }
        if aborted.is_empty() {
            writeln!(out, "cancelling a change that has not begun")?;
        }
        if before
            .change
            .as_ref()
            .is_some_and(|change| change.kind == "share")
        {
            writeln!(
                out,
                "also set `weight` and `zone` back in the configuration, or a restart begins the change again"
            )?;
        }
    }
    let before = before.nodes.into_iter().filter(shall_leave);
    // A node that is down cannot join again.
    let back = before.filter(|node| node.reachable);
    awaited.joining = back.map(|node| node.id).collect();
    awaited.fields.insert("aborted".to_owned(), json!(aborted));
    finish(args, &awaited, out)
}

/// Prints a report once, or every second. The first request must succeed; later, a node that stops
/// answering is not an error, and the report continues when it is back.
pub(super) fn repeat(
    is_watched: bool,
    out: &mut dyn Write,
    show: impl Fn(&mut dyn Write) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if !is_watched {
        return show(out);
    }
    let mut text = Vec::new();
    show(&mut text)?;
    let mut answered = SystemClock.monotonic();
    let mut silence = None;
    loop {
        write_watched(&text, silence.as_deref(), out)?;

        std::thread::sleep(WATCH_INTERVAL);
        let mut next = Vec::new();
        match show(&mut next) {
            Ok(()) => (text, answered, silence) = (next, SystemClock.monotonic(), None),
            Err(error) => {
                let silent = SystemClock.monotonic().duration_since(answered);
                let silent = duration(silent.as_secs());
                silence = Some(format!("no answer for {silent}: {error:#}"));
            }
        }
    }
}

fn write_watched(text: &[u8], silence: Option<&str>, out: &mut dyn Write) -> std::io::Result<()> {
    if std::io::stdout().is_terminal() {
        // Moves the cursor to the top left and clears the screen.
        out.write_all(b"\x1b[H\x1b[2J")?;
        out.write_all(text)?;
        if let Some(silence) = silence {
            write_styled(out, RED, silence)?;
            writeln!(out)?;
        }
    } else if let Some(silence) = silence {
        // A program that reads standard output expects only what the node replied.
        writeln!(std::io::stderr(), "quorate: {}", escaped(silence))?;
    } else {
        out.write_all(text)?;
    }
    out.flush()
}

fn ring(args: &ChangeArgs) -> anyhow::Result<RingStatus> {
    match args.admin.request(&AdminRequest::RingStatus)? {
        AdminReply::RingStatus(ring) => Ok(ring),
        _ => bail!("unexpected reply: the node runs another version of quorate"),
    }
}

fn submit(args: &ChangeArgs, request: RingRequest) -> anyhow::Result<()> {
    match args.admin.request(&AdminRequest::Ring(request))? {
        AdminReply::RingRequested => Ok(()),
        _ => bail!("unexpected reply: the node runs another version of quorate"),
    }
}

/// Waits for the end of a change unless `--no-wait` is given, and prints the result.
fn finish(args: &ChangeArgs, awaited: &Awaited, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut fields = awaited.fields.clone();
    if args.no_wait && !args.admin.json {
        return Ok(writeln!(
            out,
            "requested: `quorate ring status --watch` shows the progress"
        )?);
    }
    fields.insert("done".to_owned(), (!args.no_wait).into());
    if !args.no_wait {
        let ring = wait(args, awaited, out)?;
        let count = ring.nodes.len();
        if !args.admin.json {
            let members = holding_data(&ring, &[]);
            if let Some(warning) = few_copies_text(members, ring.n.into()) {
                writeln!(out, "warning: {warning}")?;
            }
            return Ok(writeln!(
                out,
                "done: {}",
                size_text(members, count - members)
            )?);
        }
        fields.insert("nodes".to_owned(), count.into());
    }
    Ok(writeln!(out, "{}", Value::Object(fields))?)
}

/// Prints the progress of a change until it has ended. Returns the ring as it is then.
fn wait(args: &ChangeArgs, awaited: &Awaited, out: &mut dyn Write) -> anyhow::Result<RingStatus> {
    let Awaited {
        joining, leaving, ..
    } = awaited;
    let begun = SystemClock.monotonic();
    let mut shown = String::new();
    let mut since = begun;
    loop {
        let ring = ring(args)?;
        let staying = ring
            .nodes
            .iter()
            .find(|node| !node.attached && leaving.contains(&node.id));
        let is_member = |id: &String| ring.nodes.iter().any(|node| node.id == *id);
        if ring.change.is_none() && staying.is_none() && joining.iter().all(is_member) {
            return Ok(ring);
        }
        if let Some(node) =
            staying.filter(|node| ring.change.is_none() && node.leaves == Some(false))
        {
            bail!(
                "`{}` stays in the ring: the change was aborted, or the node was restarted",
                node.id
            );
        }
        let is_least = ring.change.is_none()
            && holding_data(&ring, &[]) <= ring.members_min()
            && holding_data(&ring, leaving) < ring.members_min();
        if let Some(node) =
            staying.filter(|node| is_least && node.reachable && node.replaced_by.is_none())
        {
            bail!(
                "`{}` stays in the ring until more nodes join: others have left, and r and w need it",
                node.id
            );
        }
        let now = match &ring.change {
            Some(change) => change_text(change),
            None => match staying.and_then(|node| node.replaced_by.as_deref()) {
                Some(new) => format!("waiting for `{new}`: start it now"),
                None => "waiting for the ring to change".to_owned(),
            },
        };
        if now != shown {
            since = SystemClock.monotonic();
            if !args.admin.json {
                writeln!(out, "{now}")?;
                out.flush()?;
            }
        }
        // Estimates change also if nothing moves. This request may be what a stalled change has waited for.
        let is_stalled = ring.change.as_ref().is_some_and(|change| change.stalled);
        if (if is_stalled { begun } else { since }).elapsed() >= NO_PROGRESS_MAX {
            bail!(
                "no progress for {}: {now}. The ring will change as soon as it can; `quorate doctor` shows what it \
                 waits for, and `quorate ring abort` ends the change",
                duration(NO_PROGRESS_MAX.as_secs())
            );
        }
        shown = now;

        std::thread::sleep(CHANGE_INTERVAL);
    }
}

fn status(args: &StatusArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let AdminReply::RingStatus(ring) = args.admin.request(&AdminRequest::RingStatus)? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&ring)?)?;
        return Ok(());
    }
    write_ring(&ring, args.wide.style(), out)
}

fn staleness(args: &StatusArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let AdminReply::RingStaleness(report) = args.admin.request(&AdminRequest::RingStaleness)?
    else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&report)?)?;
        return Ok(());
    }
    write_staleness(&report, args.wide.style(), out)
}

fn write_staleness(
    report: &StalenessReport,
    style: TableStyle,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let StalenessReport { n, r, w, .. } = *report;
    writeln!(
        out,
        "n={n} r={r} w={w}: {} writes sampled, {} of {} reads saw replicas disagree",
        report.samples, report.reads_disagreed, report.reads
    )?;
    if report.samples == 0 {
        writeln!(out, "no data yet: this node has not coordinated a write")?;
        return Ok(());
    }
    let delay =
        |delay: Option<f64>| delay.map_or_else(|| "never".to_owned(), |ms| format!("{ms:.2} ms"));
    let delays = &report.delay_ms;
    writeln!(
        out,
        "another home node has a write this long after the client's OK: p50 {}, p99 {}, p99.9 {}",
        delay(delays.p50),
        delay(delays.p99),
        delay(delays.p999)
    )?;
    let columns = report.after_ms.iter().map(|ms| format!("{ms} ms"));
    let header: Vec<String> = ["R", "W"]
        .map(str::to_owned)
        .into_iter()
        .chain(columns)
        .collect();
    let mut table = Table::new(&header.iter().map(String::as_str).collect::<Vec<_>>());
    for fresh in &report.fresh {
        if fresh.probability.is_empty() {
            continue;
        }
        let is_configured = (fresh.r, fresh.w) == (r, w);
        let mark = if is_configured { "*" } else { "" };
        let mut cells = vec![fresh.r.to_string(), format!("{}{mark}", fresh.w)];
        let percent = |fresh: &f64| format!("{:.3} %", fresh * 100.0);
        cells.extend(fresh.probability.iter().map(percent));
        table.push(cells, false);
    }
    writeln!(
        out,
        "probability that a read returns the latest write, by time since it (* as configured):"
    )?;
    table.print(style, out)?;
    Ok(())
}

fn owners(args: &OwnersArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let request = AdminRequest::RingOwners {
        key: args.key.clone(),
    };
    let AdminReply::RingOwners(owners) = args.admin.request(&request)? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&owners)?)?;
        return Ok(());
    }
    writeln!(out, "key {}", escaped(&owners.key))?;
    writeln!(out, "partition  {}", owners.partition)?;
    writeln!(out, "homes      {}", owners.homes.join(" "))?;
    match owners.stand_ins.as_slice() {
        [] => writeln!(out, "stand-ins  none")?,
        nodes => writeln!(out, "stand-ins  {}", nodes.join(" "))?,
    }
    let contacts: Vec<_> = owners.contacts.iter().map(ToString::to_string).collect();
    if !contacts.is_empty() {
        writeln!(
            out,
            "contacts   {} (where the client for Rust sends writes)",
            contacts.join(" ")
        )?;
    }
    Ok(())
}

/// Prints the ring as a table; `quorate dev` uses it too.
pub(super) fn print_ring(ring: &RingStatus, out: &mut dyn Write) -> anyhow::Result<()> {
    write_ring(ring, TableStyle::of_stdout(), out)
}

fn write_ring(ring: &RingStatus, style: TableStyle, out: &mut dyn Write) -> anyhow::Result<()> {
    write_head(ring, out)?;
    let mut table = Table::new(&[
        "NODE",
        "STATE",
        "RESP",
        "KEYS",
        "SIZE",
        "SHARE",
        "HINTS",
        "UPTIME",
        "ZONE",
        "CERT",
        "QUIC",
        "PARTITIONS",
        "ROLE",
        "VERSION",
    ]);
    let (listed, summed) = sum_up_proxies(&ring.nodes, |node| {
        node.role == "proxy" && node.reachable && !node.certificate_due && node.id != ring.self_id
    });
    for node in listed {
        let zone = match node.zone.as_str() {
            "" => "-",
            zone => zone,
        };
        table.push(
            vec![
                node.id.clone(),
                state(node, ring),
                node.resp.clone(),
                node.keys.to_string(),
                format_size(node.bytes),
                format!("{:.1} %", node.share * 100.0),
                node.hints_held.to_string(),
                node.uptime_s.map_or_else(|| "-".to_owned(), duration),
                zone.to_owned(),
                certificate(node),
                node.quic.clone(),
                node.partitions.to_string(),
                node.role.clone(),
                node.version.clone(),
            ],
            !node.reachable || node.certificate_due,
        );
    }
    table.print(style, out)?;
    if !summed.is_empty() {
        writeln!(
            out,
            "and {} proxies, which are up: --json lists them",
            summed.len()
        )?;
    }
    write_remarks(ring, out)
}

/// Writes what the table does not show.
fn write_remarks(ring: &RingStatus, out: &mut dyn Write) -> anyhow::Result<()> {
    if let Some(outside) = outside_text(ring) {
        writeln!(out, "{outside}")?;
    }
    for node in &ring.nodes {
        if let Some(new) = &node.replaced_by {
            writeln!(
                out,
                "{} leaves when {new} has started and taken its place",
                node.id
            )?;
        }
    }
    for older in &ring.older {
        writeln!(out, "{older}\n  {}", older.advice())?;
    }
    for refused in &ring.refused {
        if refused.other_ring {
            let id = &refused.id;
            writeln!(out, "{id} belongs to another ring: see `quorate doctor`")?;
            continue;
        }
        writeln!(
            out,
            "{} is kept out of the ring because its parameters differ: `{}` there, `{}` here",
            refused.id, refused.theirs, refused.ours
        )?;
    }
    Ok(())
}

/// Writes what holds for the ring as a whole.
fn write_head(ring: &RingStatus, out: &mut dyn Write) -> anyhow::Result<()> {
    let RingStatus {
        cluster,
        self_id,
        partitions,
        n,
        r,
        w,
        ring_version,
        ring_epoch,
        change,
        balance,
        ..
    } = ring;
    write!(
        out,
        "cluster {cluster}, seen by {self_id}: {partitions} partitions, n={n} r={r} w={w}, "
    )?;
    match ring_epoch {
        0 if awaits_ring(ring) => writeln!(
            out,
            "no ring yet\n`quorate doctor` shows what this node waits for"
        )?,
        0 => writeln!(out, "balance {balance:.2}, ring {ring_version}")?,
        epoch => writeln!(out, "balance {balance:.2}, ring epoch {epoch}")?,
    }
    if let Some(last) = &ring.last_change {
        writeln!(out, "last change: {last}")?;
    }
    if let Some(change) = change {
        writeln!(out, "the ring is changing: {}", change_text(change))?;
    }
    if let Some(loan) = &ring.loan {
        writeln!(out, "{loan}\nto end the loan: {}", loan.advice())?;
    }
    if !ring.waiting.is_empty() {
        writeln!(out, "waiting to join: {}", ring.waiting.join(", "))?;
    }
    Ok(())
}

/// Whether the node cannot serve before it has a ring. A single node with n = 1 can.
const fn awaits_ring(ring: &RingStatus) -> bool {
    ring.ring_epoch == 0 && !ring.ready
}

/// The state of a node, and for how long if it is down.
fn state(node: &NodeRow, ring: &RingStatus) -> String {
    match (node.state, node.down_s) {
        (NodeState::Down, Some(seconds)) => format!("down {}", duration(seconds)),
        (NodeState::Up, _) if node.id == ring.self_id && awaits_ring(ring) => "waiting".to_owned(),
        (NodeState::Syncing, _) if node.restoring > 0 => format!(
            "restoring {} %",
            100 * node.partitions.saturating_sub(node.restoring) / node.partitions.max(1)
        ),
        (state, _) => state.to_string(),
    }
}

/// The days until a node's certificate expires.
fn certificate(node: &NodeRow) -> String {
    match node.certificate_days {
        None => "-".to_owned(),
        Some(days) if days < 0 => "EXPIRED".to_owned(),
        Some(days) => format!("{days}d"),
    }
}

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// A change that does not get on for this long waits for something that may never happen.
const NO_PROGRESS_MAX: Duration = Duration::from_secs(60);
const CHANGE_INTERVAL: Duration = Duration::from_millis(200);
/// How many partitions a forced removal names.
const PARTITIONS_SHOWN: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_a_ring_says_so() {
        let mut ring: RingStatus = serde_json::from_value(json!({
            "cluster": "blue", "self": "a", "partitions": 16, "n": 3, "r": 2, "w": 2,
            "ring_version": "cc33", "balance": 1.0,
            "nodes": [{
                "id": "a", "zone": "", "role": "member", "state": "up", "reachable": true, "quic": "",
                "resp": "", "keys": 0, "bytes": 0, "partitions": 0, "hints_held": 0, "version": ""
            }]
        }))
        .unwrap();
        let head = |ring: &RingStatus| {
            let mut text = Vec::new();
            write_head(ring, &mut text).unwrap();
            String::from_utf8(text).unwrap()
        };
        assert!(head(&ring).contains("w=2, no ring yet\n"));
        assert_eq!(state(&ring.nodes[0], &ring), "waiting");
        ring.ring_epoch = 1;
        assert!(head(&ring).ends_with("w=2, balance 1.00, ring epoch 1\n"));
        assert_eq!(state(&ring.nodes[0], &ring), "up");
    }
}
