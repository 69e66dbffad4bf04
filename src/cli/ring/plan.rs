//! `quorate ring plan`: what a change of the ring would move.

use std::io::Write;

use anyhow::bail;
use clap::Args;

use super::text::nodes_text;
use crate::cli::admin::AdminArgs;
use crate::cli::table::{Table, TableStyle, WideArgs, duration};
use quorate_cluster::change::plan::{PLANNED_MAX, PlanRequest, PlannedNode, Replacement, RingPlan};
use quorate_core::text::format_size;
use quorate_front::admin::{AdminReply, AdminRequest};

/// Arguments of `ring plan`.
#[derive(Debug, Args)]
pub struct PlanArgs {
    /// A node that joins; can be repeated. A number stands for that many new nodes with invented
    /// names. Only the real names give exact rows and totals, because placement depends on them.
    #[arg(long, value_name = "NODE|NUMBER")]
    join: Vec<String>,
    /// A node that leaves; can be repeated.
    #[arg(long, value_name = "NODE")]
    leave: Vec<String>,
    /// A new node that takes the place of a member; can be repeated.
    #[arg(long, value_name = "OLD=NEW", value_parser = parse_replacement)]
    replace: Vec<Replacement>,
    /// The zone of the new nodes. If it is repeated, they get these zones in turn, those of --join first
    /// [default: that of the node if it is known, else that of the one it replaces]
    #[arg(long, value_name = "ZONE")]
    zone: Vec<String>,
    /// The weight of each new node [default: that of the node if it is known, else that of the one it
    /// replaces, else 1]
    #[arg(long)]
    weight: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    wide: WideArgs,
}

/// Shows what a change of the ring would move.
pub(crate) fn plan(args: &PlanArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    if args.join.is_empty() && args.leave.is_empty() && args.replace.is_empty() {
        bail!("name at least one node: --join NODE, --leave NODE or --replace OLD=NEW");
    }
    let mut joining = Vec::new();
    for node in &args.join {
        match node.parse::<usize>() {
            Ok(count) if count <= PLANNED_MAX => {
                let first = joining.len();
                joining.extend((first..first + count).map(|number| format!("new-{number}")));
            }
            Ok(_) => bail!("--join {node}: at most {PLANNED_MAX}"),
            Err(_) => joining.push(node.clone()),
        }
    }
    let has_invented_names = joining.iter().any(|name| !args.join.contains(name));
    let request = AdminRequest::RingPlan(PlanRequest {
        joining,
        leaving: args.leave.clone(),
        replacing: args.replace.clone(),
        zones: args.zone.clone(),
        weight: args.weight,
    });
    let AdminReply::RingPlan(plan) = args.admin.request(&request)? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&plan)?)?;
        return Ok(());
    }
    write_plan(&plan, args.wide.style(), out)?;
    if plan.moves.is_empty() && plan.joining.is_empty() && plan.missing_copies == 0 {
        writeln!(out, "no data would move: nothing needs doing")?;
    }
    if has_invented_names {
        writeln!(
            out,
            "the new names are invented; rows and totals depend on them: give the real ones with --join NAME --join NAME ..."
        )?;
    }
    Ok(())
}

fn write_plan(plan: &RingPlan, style: TableStyle, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut table = Table::new(&["FROM", "TO", "PARTITIONS", "SIZE"]);
    for moved in &plan.moves {
        let cells = vec![
            moved.from.clone(),
            moved.to.clone(),
            moved.partitions.to_string(),
            format_size(moved.bytes),
        ];
        table.push(cells, false);
    }
    table.print(style, out)?;
    for PlannedNode { id, zone, weight } in &plan.joining {
        match zone.as_str() {
            "" => writeln!(out, "{id} joins with weight {weight}")?,
            zone => writeln!(out, "{id} joins with weight {weight} in zone {zone}")?,
        }
    }
    writeln!(
        out,
        "{} copies of partitions, {} in total; then {} with balance {:.2} (now {:.2})",
        plan.partitions,
        format_size(plan.bytes),
        nodes_text(plan.members),
        plan.balance_after,
        plan.balance_before
    )?;
    if let missing @ 1.. = plan.missing_copies {
        writeln!(
            out,
            "warning: each key would lack {missing} of its copies until you add {}",
            nodes_text(missing)
        )?;
    }
    write_estimates(plan, out)
}

/// Says what is not exact in a plan.
fn write_estimates(plan: &RingPlan, out: &mut dyn Write) -> anyhow::Result<()> {
    if let Some(averaged @ 1..) = plan.averaged {
        writeln!(
            out,
            "the sizes are estimates: {averaged} of the copies could not be measured in time, and count with the average"
        )?;
    }
    let Some(seconds @ 1..) = plan.eta_s else {
        return Ok(());
    };
    write!(out, "estimated time: {}", duration(seconds))?;
    if let Some(rate) = plan.rate {
        let origin = match rate.is_observed {
            true => "as in this node's last transfer",
            false => "assumed",
        };
        write!(
            out,
            ", at {}/s per node ({origin}) and with a limit of {}/s",
            format_size(rate.bytes_per_s),
            format_size(rate.limit_bytes_per_s)
        )?;
    }
    Ok(writeln!(out)?)
}

fn parse_replacement(text: &str) -> Result<Replacement, &'static str> {
    let (old, new) = text.split_once('=').ok_or("expected OLD=NEW")?;
    Ok(Replacement {
        old: old.to_owned(),
        new: new.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_cluster::sync::transfers::CopySpeed;

    #[test]
    fn a_plan_says_what_is_estimated() {
        let text = |plan: &RingPlan| {
            let mut out = Vec::new();
            write_estimates(plan, &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        let json = r#"{"members":4,"balance_before":1,"balance_after":1,"partitions":9,"bytes":0,"moves":[],"joining":[],"eta_s":5}"#;
        let mut plan: RingPlan = serde_json::from_str(json).unwrap();
        assert_eq!(text(&plan), "estimated time: 5s\n");
        let at = |plan: &RingPlan, observed| {
            text(&plan.clone().at_speed(CopySpeed { limit: 1, observed }))
        };
        plan.averaged = Some(0);
        assert!(at(&plan, None).starts_with("estimated time: 2s, at "));
        assert!(at(&plan, None).contains("(assumed)"));
        assert!(at(&plan, Some(1)).contains("last transfer"));
        plan.averaged = Some(3);
        assert!(text(&plan).starts_with("the sizes are estimates: 3 of"));
    }
}
