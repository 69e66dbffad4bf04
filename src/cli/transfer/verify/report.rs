//! Shows the progress and the result of a comparison, as text or as JSON.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use anyhow::{anyhow, bail};
use serde::Serialize;
use tokio::time::Instant;

use super::difference::Difference;
use crate::cli::transfer::progress::TransferProgress;
use crate::cli::transfer::scope::Key;
use quorate_env::{Clock, SystemClock};

/// What a comparison has found so far.
pub(super) struct Report<'a> {
    pub(super) totals: Totals,
    is_json: bool,
    progress: TransferProgress<'a>,
    logged_at: Instant,
}

/// The result in JSON.
#[derive(Default, Serialize)]
pub(super) struct Totals {
    equal: bool,
    /// The keys of both sides.
    compared: u64,
    different: u64,
    repaired: u64,
    /// The differences that are left, by their kind.
    kinds: BTreeMap<&'static str, u64>,
    /// The first of those.
    differences: Vec<Listed>,
    /// Whether the source was written to during the comparison.
    pub(super) source_changed: bool,
}

#[derive(Serialize)]
struct Listed {
    database: u32,
    key: String,
    kind: &'static str,
    message: String,
}

impl<'a> Report<'a> {
    pub(super) fn new(out: &'a mut dyn Write, is_json: bool) -> Self {
        Self {
            totals: Totals::default(),
            is_json,
            progress: TransferProgress::new(out),
            logged_at: SystemClock.monotonic(),
        }
    }

    /// `total` is an estimate; 0: unknown.
    pub(super) fn begin(&mut self, total: u64) {
        self.progress.begin(total);
    }

    pub(super) fn on_compared(&mut self, keys: usize) {
        self.totals.compared += keys as u64;
        self.progress.show(self.totals.compared);
        // A log has no bar.
        if self.logged_at.elapsed() >= LOGGED_EVERY && !io::stderr().is_terminal() {
            self.logged_at = SystemClock.monotonic();
            drop(writeln!(io::stderr(), "{} so far", self.summary()));
        }
    }

    pub(super) fn on_repaired(&mut self, key: &Key, former: &Difference) -> io::Result<()> {
        self.totals.repaired += 1;
        if self.totals.repaired > LISTED_MAX {
            return Ok(());
        }
        self.line(&format!("repaired {key}: {former}"))
    }

    /// A difference stays.
    pub(super) fn on_left(&mut self, key: &Key, difference: &Difference) -> io::Result<()> {
        self.totals.different += 1;
        *self.totals.kinds.entry(difference.kind()).or_default() += 1;
        if self.totals.different > LISTED_MAX {
            return Ok(());
        }
        let name = &key.name[..key.name.len().min(NAME_BYTES_MAX)];
        self.totals.differences.push(Listed {
            database: key.database,
            key: str::from_utf8(name)
                .map_or_else(|_| name.escape_ascii().to_string(), str::to_owned),
            kind: difference.kind(),
            message: difference.to_string(),
        });
        self.line(&format!("{key}: {difference}"))
    }

    /// Prints the result. It fails if a difference is left.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        self.totals.equal = self.totals.different == 0;
        // Not as an I/O error: a closed pipe would end the program as a success.
        self.print_result()
            .map_err(|error| anyhow!("cannot print the result: {error}"))?;
        if self.totals.equal {
            return Ok(());
        }
        let has = |kind: &str| self.totals.kinds.contains_key(kind);
        let can_be_copied = |kind: &&str| !["extra", "skipped", "changing"].contains(kind);
        let advice = [
            (
                self.totals.kinds.keys().any(can_be_copied),
                "; --repair copies keys from the source",
            ),
            (
                has("extra"),
                "; --delete-extra deletes keys that only the cluster has",
            ),
            (has("changing"), "; stop the writes to compare all keys"),
        ];
        let advice = advice.iter().filter(|(applies, _)| *applies);
        bail!(
            "the source and the cluster differ{}",
            String::from_iter(advice.map(|(_, text)| *text))
        )
    }

    fn print_result(&mut self) -> io::Result<()> {
        if self.is_json {
            return self.progress.finish(&serde_json::to_string(&self.totals)?);
        }
        if self.totals.different.max(self.totals.repaired) > LISTED_MAX {
            self.line(&format!("only the first {LISTED_MAX} keys are listed"))?;
        }
        if self.totals.source_changed {
            self.line(
                "warning: the source was written to meanwhile; a key may have changed after it was compared",
            )?;
        }
        self.progress.finish(&self.summary())
    }

    fn summary(&self) -> String {
        let totals = &self.totals;
        let kinds = totals.kinds.iter();
        let kinds = Vec::from_iter(kinds.map(|(kind, count)| format!("{count} {kind}")));
        let left = match totals.different {
            0 => "no difference".to_owned(),
            count => format!("{count} different ({})", kinds.join(", ")),
        };
        match totals.repaired {
            0 => format!("compared {} keys: {left}", totals.compared),
            count => format!(
                "compared {} keys, repaired {count}: {left}",
                totals.compared
            ),
        }
    }

    fn line(&mut self, text: &str) -> io::Result<()> {
        if self.is_json {
            return Ok(());
        }
        self.progress.print(text)
    }
}

/// For differences that are left, and for those that were repaired.
const LISTED_MAX: u64 = 1_000;
const NAME_BYTES_MAX: usize = 1_024;
const LOGGED_EVERY: Duration = Duration::from_secs(5);
