//! Subcommands of `quorate`.

pub mod admin;
mod bar;
#[cfg(feature = "bench")]
pub mod bench;
pub mod bounds;
pub mod certs;
pub mod config;
pub mod dev;
pub mod doctor;
mod flags;
pub mod generate;
pub mod health;
pub mod hints;
pub mod init;
pub mod kv;
pub mod memory;
mod node_name;
pub mod passwd;
mod private_dir;
mod redis;
pub mod repair;
pub mod ring;
pub mod run;
pub mod slowlog;
mod sockets;
mod table;
pub mod top;
pub mod transfer;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, Parser, Subcommand};

use crate::app::Unusable;
use quorate_cluster::membership::MembershipError;
use quorate_config::ConfigErrors;
use quorate_core::text::{Escaping, escaped, excerpt};
use quorate_env::{Clock, SystemClock};

/// A leaderless peer-to-peer cache that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(
    name = "quorate",
    version,
    propagate_version = true,
    max_term_width = 100
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node in the foreground.
    Run(run::RunArgs),
    /// Write one bundle per machine for a new cluster, or for machines that are added.
    Init(init::InitArgs),
    /// Run a test cluster on this machine.
    Dev(dev::DevArgs),
    /// Show the nodes of the ring, the home nodes of a key, or how fresh reads are.
    #[command(subcommand)]
    Ring(ring::RingCommand),
    /// Show, replay or drop the hints that a node stores for other nodes.
    Hints(hints::HintsArgs),
    /// Show whether a node's replicas agree with other nodes; compare and repair them now.
    Repair(repair::RepairArgs),
    /// Find problems of a node and its cluster, and suggest what to do.
    Doctor(doctor::DoctorArgs),
    /// Check whether a node is alive and ready.
    Health(health::HealthArgs),
    /// Announce that a node is about to stop, so that other nodes send it no more requests.
    Drain(health::DrainArgs),
    /// Show what a node uses its memory for, and the hit ratio with more or less of it.
    Memory(memory::MemoryArgs),
    /// Watch the nodes of the ring, and its hottest and largest keys.
    Top(top::TopArgs),
    /// Show the requests that were slow or failed.
    Slowlog(slowlog::SlowlogArgs),
    /// Create, revoke and show certificates.
    Certs(certs::CertsArgs),
    /// Show and check configuration.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Hash a password for Redis clients.
    Passwd(passwd::PasswdArgs),
    /// Measure the throughput and latency of a RESP server.
    #[cfg(feature = "bench")]
    Bench(Box<bench::BenchArgs>),
    /// Print the value of a key.
    Get(kv::GetArgs),
    /// Set a key.
    Set(kv::SetArgs),
    /// Delete keys.
    Del(kv::DelArgs),
    /// Copy keys from a running Redis or Valkey, an RDB file or an export into the cluster.
    Import(transfer::ImportArgs),
    /// Compare the keys of a running Redis or Valkey with those of the cluster.
    Verify(transfer::VerifyArgs),
    /// Write the keys of the whole cluster to a file that Quorate and Redis can load.
    Export(transfer::ExportArgs),
    /// Print a completion script for a shell.
    Completions(generate::CompletionsArgs),
    /// Write the manual pages.
    Man(generate::ManArgs),
}

/// Adds the subcommand that was most likely meant to the error. Two swapped letters, the most
/// frequent typing error, count as one mistake here; clap counts two or more and suggests nothing.
fn corrected(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(given)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let given = given.clone();
    let mut command = Cli::command();
    for word in std::env::args().skip(1).take_while(|word| *word != given) {
        if let Some(sub) = command.find_subcommand(&word) {
            command = sub.clone();
        }
    }
    let names = command.get_subcommands().map(clap::Command::get_name);
    let likeness = |name: &str| strsim::normalized_damerau_levenshtein(&given, name);
    let likely = names
        .filter(|name| likeness(name) >= LIKENESS_MIN)
        .max_by(|a, b| likeness(a).total_cmp(&likeness(b)));
    if let Some(name) = likely {
        let likely = ContextValue::Strings(vec![name.to_owned()]);
        error.insert(ContextKind::SuggestedSubcommand, likely);
    }
    error
}

/// Hides the credentials of a URL that was given in the wrong place.
fn without_password(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand] {
        if let Some(ContextValue::String(given)) = error.get(kind)
            && given.contains("://")
        {
            error.insert(kind, ContextValue::String(excerpt(given)));
        }
    }
    error
}

/// Allows one mistake in a name of three letters.
const LIKENESS_MIN: f64 = 0.6;

/// Runs the program with the arguments of the process.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return usage(&without_password(corrected(error))),
    };
    let out = &mut Escaping(io::stdout().lock());
    let done = match cli.command {
        Command::Run(args) => run::run(&args),
        Command::Init(args) => init::run(&args, SystemClock.wall(), out),
        Command::Dev(args) => dev::run(&args, out),
        Command::Ring(command) => ring::run(&command, out),
        Command::Hints(args) => hints::run(&args, out),
        Command::Repair(args) => repair::run(&args, out),
        Command::Doctor(args) => doctor::run(&args, out),
        Command::Health(args) => health::health(&args, out),
        Command::Drain(args) => health::drain(&args, out),
        Command::Memory(args) => memory::run(&args, out),
        Command::Top(args) => top::run(&args, out),
        Command::Slowlog(args) => slowlog::run(&args, out),
        Command::Passwd(args) => passwd::run(&args, out),
        Command::Completions(args) => {
            generate::completions(&args, &mut out.0);
            Ok(())
        }
        Command::Man(args) => generate::man(&args, out),
        Command::Certs(args) => certs::run(&args, SystemClock.wall(), out),
        Command::Config(command) => config::run(&command, out),
        #[cfg(feature = "bench")]
        Command::Bench(args) => {
            let progress = &mut io::stderr();
            if let Some(note) = UNOPTIMISED {
                drop(writeln!(progress, "note: {note}"));
            }
            let is_watched = io::IsTerminal::is_terminal(progress);
            let shown = is_watched.then_some(progress as &mut dyn Write);
            bench::run(&args, out, &mut Escaping(io::stderr()), shown)
        }
        Command::Get(args) => kv::get(&args, out),
        Command::Set(args) => kv::set(&args, out),
        Command::Del(args) => kv::del(&args, out),
        Command::Import(args) => transfer::import(&args, out),
        Command::Verify(args) => transfer::verify(&args, out),
        Command::Export(args) => transfer::export(&args, out),
    };
    let Err(error) = done else {
        return ExitCode::SUCCESS;
    };
    if let Some(error) = error.downcast_ref() {
        return usage(error);
    }
    // A reader that closes the pipe early (`| head`) is not a failure.
    let broken_pipe = error.downcast_ref::<io::Error>().map(io::Error::kind);
    if broken_pipe == Some(io::ErrorKind::BrokenPipe) {
        return ExitCode::SUCCESS;
    }
    if !error.is::<run::Logged>() {
        // If this fails, there is nowhere left to report it.
        drop(writeln!(Escaping(io::stderr()), "quorate: {error:#}"));
    }
    // Tells a service manager that a restart does not help until the configuration is changed.
    let unusable = error.downcast_ref::<Unusable>();
    let has_other_n = matches!(error.downcast_ref(), Some(MembershipError::Copies(_)));
    if error
        .downcast_ref::<ConfigErrors>()
        .is_some_and(|errors| !errors.may_pass())
        || has_other_n
        || unusable.is_some_and(|files| !files.may_pass())
    {
        return ExitCode::from(WRONG_CONFIGURATION);
    }
    ExitCode::FAILURE
}

/// Prints the help, or what is wrong with the arguments.
fn usage(error: &clap::Error) -> ExitCode {
    let is_plain = |argument: &str| escaped(argument) == argument;
    if std::env::args_os().all(|argument| is_plain(&argument.to_string_lossy())) {
        // In colour on a terminal.
        drop(error.print());
    } else {
        drop(write!(Escaping(io::stderr()), "{error}"));
    }
    ExitCode::from(if error.use_stderr() { 2 } else { 0 })
}

/// `EX_CONFIG` of sysexits.h.
const WRONG_CONFIGURATION: u8 = 78;

/// What `dev`, `run` and `bench` say first if the program was built without optimisation.
const UNOPTIMISED: Option<&str> = if cfg!(unoptimised) {
    Some(
        "this program is not optimised, and several times slower than one that is built with `cargo build --release`",
    )
} else {
    None
};
