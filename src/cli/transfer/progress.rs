//! Counts keys, lists the skipped ones, and draws a progress bar on a terminal.

use std::io::{self, Write};

use anyhow::anyhow;
use indicatif::{ProgressBar, ProgressFinish};

use super::scope::quoted;
use crate::cli::bar::progress_bar;

/// What an import or export has done so far.
pub(super) struct TransferProgress<'a> {
    pub(super) copied: u64,
    pub(super) skipped: u64,
    pub(super) expired: u64,
    pub(super) computed: u64,
    /// The skipped keys, each with its database and the reason. If `Some`, they are collected here instead of being listed.
    pub(super) refused: Option<Vec<(u32, Vec<u8>, String)>>,
    out: &'a mut dyn Write,
    bar: ProgressBar,
}

impl<'a> TransferProgress<'a> {
    pub(super) fn new(out: &'a mut dyn Write) -> Self {
        Self {
            copied: 0,
            skipped: 0,
            expired: 0,
            computed: 0,
            refused: None,
            out,
            bar: ProgressBar::hidden(),
        }
    }

    /// Shows the bar. `total` is an estimate; 0: unknown.
    pub(super) fn begin(&mut self, total: u64) {
        let template = if total == 0 {
            "{pos} keys"
        } else {
            "[{bar:30}] {pos} of {len} keys"
        };
        self.bar = progress_bar(total, template).with_finish(ProgressFinish::AndClear);
    }

    pub(super) fn on_copied(&mut self) {
        self.copied += 1;
        self.show(self.copied + self.skipped + self.expired + self.computed);
    }

    /// Moves the bar to so many keys.
    pub(super) fn show(&self, keys: u64) {
        self.bar.set_position(keys);
    }

    pub(super) fn on_skipped(
        &mut self,
        database: u32,
        key: &[u8],
        reason: &str,
    ) -> anyhow::Result<()> {
        if let Some(refused) = &mut self.refused {
            refused.push((database, key.to_vec(), reason.to_owned()));
            return Ok(());
        }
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
        self.bar.finish_and_clear();
        if self.computed > 0 {
            self.print(&format!(
                "left out {} entries of QUORATE FETCH, which applications compute again",
                self.computed
            ))?;
        }
        self.print(summary)
    }

    pub(super) fn print(&mut self, line: &str) -> io::Result<()> {
        self.bar.suspend(|| writeln!(self.out, "{line}"))
    }
}

pub(super) const INCOMPLETE: &str = "the import is incomplete, and is safe to run again";
