//! Counts keys, lists the skipped ones, and draws a progress bar on a terminal.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use anyhow::anyhow;
use tokio::time::Instant;

use super::key_copy::quoted;
use crate::env::{Clock, SystemClock};

/// What an import or export has done so far.
pub(super) struct TransferProgress<'a> {
    pub(super) copied: u64,
    pub(super) skipped: u64,
    pub(super) expired: u64,
    pub(super) computed: u64,
    /// An estimate; 0: unknown.
    pub(super) total: u64,
    out: &'a mut dyn Write,
    /// `None`: standard error is not a terminal.
    draw_at: Option<Instant>,
}

impl<'a> TransferProgress<'a> {
    pub(super) fn new(out: &'a mut dyn Write) -> Self {
        let draw_at = io::stderr().is_terminal().then(|| SystemClock.monotonic());
        Self {
            copied: 0,
            skipped: 0,
            expired: 0,
            computed: 0,
            total: 0,
            out,
            draw_at,
        }
    }

    pub(super) fn on_copied(&mut self) {
        self.copied += 1;
        if self.draw_at.is_none_or(|at| SystemClock.monotonic() < at) {
            return;
        }
        self.draw_at = Some(SystemClock.monotonic() + INTERVAL);
        let done = self.copied + self.skipped + self.expired + self.computed;
        if done > self.total {
            return self.draw(&format!("{done} keys"));
        }
        let bar = String::from_iter((0..WIDTH).map(|at| {
            if at < done * WIDTH / self.total {
                '#'
            } else {
                '-'
            }
        }));
        self.draw(&format!("[{bar}] {done} of {} keys", self.total));
    }

    pub(super) fn on_skipped(
        &mut self,
        database: u32,
        key: &[u8],
        reason: &str,
    ) -> anyhow::Result<()> {
        self.skipped += 1;
        self.list(&format!("{}: {reason}", quoted(database, key)))
    }

    /// Names something that was left out.
    pub(super) fn list(&mut self, what: &str) -> anyhow::Result<()> {
        let printed = self.print(&format!("skipped {what}"));
        // Not as an I/O error: a closed pipe would end the program as a success.
        printed.map_err(|error| anyhow!("cannot list the skipped keys: {error}"))
    }

    pub(super) fn finish(&mut self, summary: &str) -> io::Result<()> {
        if self.computed > 0 {
            self.print(&format!(
                "left out {} entries of QUORATE FETCH, which applications compute again",
                self.computed
            ))?;
        }
        self.print(summary)
    }

    pub(super) fn print(&mut self, line: &str) -> io::Result<()> {
        self.draw("");
        writeln!(self.out, "{line}")
    }

    fn draw(&self, line: &str) {
        if self.draw_at.is_some() {
            drop(write!(io::stderr(), "\r\x1b[K{line}"));
        }
    }
}

impl Drop for TransferProgress<'_> {
    fn drop(&mut self) {
        self.draw("");
    }
}

const INTERVAL: Duration = Duration::from_millis(200);
const WIDTH: u64 = 30;
