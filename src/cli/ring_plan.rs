//! `quorate ring plan`: what a change of the ring would move.

use std::io::Write;

use anyhow::bail;
use clap::Args;

use super::admin::AdminArgs;
use super::table::{Table, WideArgs, bytes, duration};
use crate::front::admin::{AdminReply, AdminRequest};
use crate::node::ring_plan::PLANNED_MAX;

/// Arguments of `ring plan`.
#[derive(Debug, Args)]
pub struct PlanArgs {
    /// A node that joins; can be repeated. A number stands for that many new nodes.
    #[arg(long, value_name = "NODE|NUMBER")]
    join: Vec<String>,
    /// A node that leaves; can be repeated.
    #[arg(long, value_name = "NODE")]
    leave: Vec<String>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    wide: WideArgs,
}

/// Shows what a change of the ring would move.
pub(super) fn plan(args: &PlanArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    if args.join.is_empty() && args.leave.is_empty() {
        bail!("name at least one node: --join NODE or --leave NODE");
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
    let request = AdminRequest::RingPlan {
        joining,
        leaving: args.leave.clone(),
    };
    let AdminReply::RingPlan(plan) = args.admin.request(&request)? else {
        bail!("unexpected reply: the node runs another version of quorate");
    };
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&plan)?)?;
        return Ok(());
    }
    let mut table = Table::new(&["FROM", "TO", "PARTITIONS", "SIZE"]);
    for moved in &plan.moves {
        let cells = vec![
            moved.from.clone(),
            moved.to.clone(),
            moved.partitions.to_string(),
            bytes(moved.bytes),
        ];
        table.push(cells, false);
    }
    table.print(args.wide.style(), out)?;
    writeln!(
        out,
        "{} copies of partitions, {} in total; then {} nodes with balance {:.2} (now {:.2})",
        plan.partitions,
        bytes(plan.bytes),
        plan.members,
        plan.balance_after,
        plan.balance_before
    )?;
    if let Some(seconds @ 1..) = plan.eta_s {
        writeln!(out, "copying takes about {}", duration(seconds))?;
    }
    Ok(())
}
