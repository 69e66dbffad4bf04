//! `quorate config`: prints the default settings and checks a configuration.

use std::io::Write;
use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Subcommand};

use super::bounds::Bounds;
use crate::app::bundle::{load_settings, read_sources};
use crate::app::single::{keeps_data_dir, load_single, sign_of_cluster};
use crate::app::{
    check_discovery_file, check_files, check_other_files, file_warnings, has_certificates,
};
use quorate_config::{Checked, Settings};
use quorate_env::available_bytes;
use quorate_env::{Clock, SystemClock};

/// Show and check configuration.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print a configuration file with every key, its default and what it does.
    #[command(after_help = "Example:\n  quorate config default > quorate.toml")]
    Default,
    /// Check a configuration file, together with the environment variables and --set.
    #[command(
        after_help = "Also checks the files and directories that the configuration refers to, with \
        the permissions of the current user: certificates, keys and their modes, passwords and users, \
        discovery_file, data_dir. Exits 78 when something is wrong; 1 if it is only that a certificate is not valid \
        yet.\n\nExamples:\n  quorate config check /etc/quorate/quorate.toml\n  \
        quorate config check quorate.toml --set n=5 --settings-only"
    )]
    Check(CheckArgs),
}

/// Arguments of `config check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// The configuration file, or a bundle
    #[arg(required_unless_present = "config")]
    file: Option<PathBuf>,
    /// The same as FILE, written as for `quorate run`
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    config: Option<PathBuf>,
    /// Override a key of the file and the environment; can be repeated
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Check only the settings, not the files they refer to: for a file meant for another machine
    #[arg(long)]
    settings_only: bool,
}

/// Runs the subcommand.
pub fn run(command: &ConfigCommand, out: &mut dyn Write) -> anyhow::Result<()> {
    match command {
        ConfigCommand::Default => write!(out, "{}", Settings::render_default())?,
        ConfigCommand::Check(args) => {
            let file = args.file.as_ref().or(args.config.as_ref());
            let file = file.context("name the configuration file")?;
            let sources = read_sources(Some(file), args.set.clone())?;
            let is_single = sign_of_cluster(&sources).is_none();
            let Checked { warnings, settings } = if is_single {
                let mut checked = load_single(sources.clone(), &[])?;
                if !keeps_data_dir(&sources, &checked.settings) {
                    checked.settings.data_dir = std::env::temp_dir();
                }
                checked
            } else {
                load_settings(sources)?
            };
            let of_files = (!args.settings_only).then(|| file_warnings(&settings));
            let warnings = warnings.iter().map(ToString::to_string);
            for warning in warnings.chain(of_files.into_iter().flatten()) {
                writeln!(out, "warning: {warning}")?;
            }
            if let Some(available) = available_bytes()
                && !args.settings_only
                && settings.max_memory.bytes(Some(available)) > Some(available)
            {
                writeln!(
                    out,
                    "warning: max_memory is more than the {available} bytes that are available here"
                )?;
            }
            let unchecked = check_machine(&settings, args, is_single)?;
            let role = if is_single { ", for a single node" } else { "" };
            writeln!(out, "{}: the configuration is good{role}", file.display())?;
            writeln!(out, "not checked: {}", unchecked.join("; "))?;
            for (key, meaning) in settings.explain() {
                writeln!(out, "{key}: {meaning}")?;
            }
            write!(out, "{}", Bounds::of(&settings, available_bytes()))?;
            writeln!(
                out,
                "keys that can change without a restart, on SIGHUP (systemctl reload quorate): {}",
                Settings::reloadable().join(", ")
            )?;
        }
    }
    Ok(())
}

/// Checks the files and directories that the settings refer to. Returns what was not checked.
fn check_machine(
    settings: &Settings,
    args: &CheckArgs,
    is_single: bool,
) -> anyhow::Result<Vec<&'static str>> {
    let mut unchecked = vec!["whether the addresses are free and the seeds can be reached"];
    if args.settings_only {
        unchecked.push("certificates, keys, passwords and directories (--settings-only)");
        return Ok(unchecked);
    }
    if is_single {
        check_other_files(settings)?;
    } else if has_certificates(settings) {
        check_files(settings, SystemClock.wall())?;
    } else {
        check_other_files(settings)?;
        unchecked.push(
            "certificates: none is configured, so the service must provide ca.pem, node.pem and \
             node.key (LoadCredential=)",
        );
    }
    check_discovery_file(settings)?;
    if rustix::process::geteuid().is_root() {
        unchecked.push("whether a user other than root may use the files and directories");
    }
    Ok(unchecked)
}
