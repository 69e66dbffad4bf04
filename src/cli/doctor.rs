//! `quorate doctor`: finds problems and suggests what to do about them.

use std::io::{IsTerminal, Write};
use std::path::Path;

use anyhow::bail;
use clap::Args;

use super::admin::AdminArgs;
use super::sockets::{NoReply, SERVICE_CONFIG};
use super::table::write_styled;
use crate::app::bundle::read_settings;
use crate::app::single::single_node_settings;
use crate::app::{check_certificates, check_discovery_file, check_other_files, file_warnings};
use quorate_config::Checked;
use quorate_core::text::escaped;
use quorate_env::{Clock, SystemClock};
use quorate_front::admin::doctor::{DoctorReport, Finding, Severity};
use quorate_front::admin::{AdminReply, AdminRequest};

/// Find problems of a node and its cluster, and suggest what to do. Exits 1 if there is a problem.
#[derive(Debug, Args)]
#[command(
    after_help = "Checks: reachability, refused connections, parameters, quorums, agreement on the ring, clocks, \
    certificates, disk, file limits, UDP buffers, ports, memory, replicas, failed requests. \
    If no node replies, it checks the configuration (--config, or /etc/quorate/quorate.toml) and the files it refers to.\n\nExamples:\n  \
    quorate doctor\n  quorate doctor --json\n  quorate doctor --all --socket \
    ./quorate-dev/node-0/admin.sock\n  quorate doctor --connect 10.0.0.6:7479 --certs ./certs --as \
    ops"
)]
pub struct DoctorArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Also show the checks that found no problem
    #[arg(long)]
    all: bool,
}

/// Runs the subcommand.
pub fn run(args: &DoctorArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let config = args.admin.node.config.as_deref();
    let report = match args.admin.request(&AdminRequest::Doctor) {
        Ok(AdminReply::Doctor(report)) => report,
        Ok(_) => bail!("unexpected reply: the node runs another version of quorate"),
        // The configuration on this machine is not that of a node on another one.
        Err(error) if args.admin.is_elsewhere() => return Err(error),
        Err(error) => without_node(&error, config),
    };
    if args.admin.json {
        writeln!(out, "{}", serde_json::to_string(&report)?)?;
    } else {
        print(&report, args.all, out)?;
    }
    let is_problem = |finding: &&Finding| finding.severity == Severity::Problem;
    match report.findings.iter().filter(is_problem).count() {
        0 => Ok(()),
        1 => bail!("1 problem found"),
        problems => bail!("{problems} problems found"),
    }
}

/// The report if no node replies: that is the first finding, the others are about the configuration.
fn without_node(error: &anyhow::Error, config: Option<&Path>) -> DoctorReport {
    let why = error.downcast_ref::<NoReply>();
    let advice = why.map_or("see the log of the node", NoReply::advice);
    let mut findings = vec![Finding::problem("node", format!("{error:#}"), advice)];
    let of_service = Some(Path::new(SERVICE_CONFIG)).filter(|path| path.exists());
    if let Some(config) = config.or(of_service) {
        findings.extend(without_node_from(config));
    }
    DoctorReport {
        self_id: String::new(),
        findings,
    }
}

fn without_node_from(config: &Path) -> Vec<Finding> {
    const CHECK: &str = "configuration";
    let advice = "correct the configuration, then check it with `quorate config check FILE`";
    if single_node_settings(config).is_some() {
        let found = format!("{} is for a single node", config.display());
        return vec![Finding::ok(CHECK, found)];
    }
    let Checked { settings, warnings } = match read_settings(Some(config), Vec::new()) {
        Ok(checked) => checked,
        Err(error) => {
            return error
                .0
                .iter()
                .map(|problem| Finding::problem(CHECK, problem.to_string(), advice))
                .collect();
        }
    };
    let mut findings: Vec<_> = warnings
        .iter()
        .map(|warning| Finding::warning(CHECK, warning.to_string(), advice))
        .collect();
    let of_files = file_warnings(&settings).into_iter();
    findings.extend(of_files.map(|warning| Finding::warning(CHECK, warning, advice)));
    let of_certificates = "correct these files; docs/security.md explains how to create them";
    for (check, result, advice) in [
        (
            "certificates",
            check_certificates(&settings, SystemClock.wall()),
            of_certificates,
        ),
        (CHECK, check_other_files(&settings), advice),
        (CHECK, check_discovery_file(&settings), advice),
    ] {
        let found = result.err().map_or_default(|error| error.to_string());
        findings.extend(
            found
                .lines()
                .map(|line| Finding::problem(check, line, advice)),
        );
    }
    if findings.is_empty() {
        let found = format!("{} and the files it refers to are good", config.display());
        findings.push(Finding::ok(CHECK, found));
    }
    findings
}

fn print(report: &DoctorReport, all: bool, out: &mut dyn Write) -> anyhow::Result<()> {
    let is_coloured = std::io::stdout().is_terminal();
    for finding in &report.findings {
        if finding.severity == Severity::Ok && !all {
            continue;
        }
        let (word, colour) = match finding.severity {
            Severity::Ok => ("ok", "32"),
            Severity::Warning => ("warning", "33"),
            Severity::Problem => ("PROBLEM", "31"),
        };
        if is_coloured {
            write_styled(out, colour, word)?;
        } else {
            write!(out, "{word}")?;
        }
        writeln!(out, " {}: {}", finding.check, escaped(&finding.found))?;
        if let Some(advice) = &finding.advice {
            writeln!(out, "    {}", escaped(advice))?;
        }
    }
    let passed = report.findings.iter();
    let passed = passed.filter(|finding| finding.severity == Severity::Ok);
    let passed: Vec<_> = passed.map(|finding| finding.check.as_str()).collect();
    if !all && !passed.is_empty() {
        writeln!(out, "ok: {}", passed.join(", "))?;
    }
    Ok(())
}
