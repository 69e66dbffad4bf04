//! `quorate passwd`: hashes a password for `resp_password_file`.

use std::io::{BufRead, IsTerminal, Read, Write};

use anyhow::{Context, bail, ensure};
use clap::Args;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use quorate_core::text::{lines, read_text};
use quorate_front::resp_server::{PASSWORD_BYTES_MAX, Password, PasswordError};

/// Hash a password for Redis clients (Argon2id), to be stored in `resp_password_file`.
#[derive(Debug, Args)]
#[command(
    after_help = "Reads the password from the terminal (twice, without showing it) or one line from a \
    pipe. It cannot be an argument, because other users can see the arguments of a process.\n\nExamples:\n  \
    quorate passwd > /etc/quorate/resp.password\n  \
    openssl rand -base64 24 | tee secret | quorate passwd > resp.password"
)]
pub struct PasswdArgs {}

/// Runs the subcommand.
pub fn run(_args: &PasswdArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let stdin = std::io::stdin();
    let password = if stdin.is_terminal() {
        let first = prompt_hidden("Password: ")?;
        let second = prompt_hidden("Again: ")?;
        ensure!(
            first == second,
            "the passwords are not the same: nothing was written"
        );
        first
    } else {
        line(&mut stdin.lock())?
    };
    if password.is_empty() {
        bail!("the password is empty: nothing was written");
    }
    writeln!(out, "{}", Password::hash(&password)?)?;
    Ok(())
}

fn line(input: &mut dyn BufRead) -> anyhow::Result<String> {
    let mut line = Vec::new();
    let bytes_max = 2 * PASSWORD_BYTES_MAX as u64;
    input.take(bytes_max).read_until(b'\n', &mut line)?;
    let line = lines(&line).next().unwrap_or_default();
    ensure!(line.len() <= PASSWORD_BYTES_MAX, PasswordError::TooLong);
    read_text(line, bytes_max).context("cannot read the password")
}

fn prompt_hidden(prompt: &str) -> anyhow::Result<String> {
    let stdin = std::io::stdin();
    let mut err = std::io::stderr();
    write!(err, "{prompt}")?;
    err.flush()?;
    let before = tcgetattr(&stdin)?;
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&stdin, OptionalActions::Flush, &hidden)?;
    let read = line(&mut stdin.lock());
    // Also after an error: otherwise the terminal would no longer show what is typed.
    tcsetattr(&stdin, OptionalActions::Flush, &before)?;
    writeln!(err)?;
    read
}
