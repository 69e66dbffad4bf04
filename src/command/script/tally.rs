//! Counts the commands that a script calls.

use std::time::Duration;

use crate::{CallName, CallTally, Reply};
use quorate_core::resp::Args;

/// The calls of one run of a script.
#[derive(Debug, Default)]
pub(super) struct ScriptTally {
    tally: CallTally,
    /// The latest error, which is not counted yet: if the script passes it on, it is counted when the client gets it.
    last_error: Option<String>,
    /// Whether the present call was not run.
    is_rejected: bool,
}

impl ScriptTally {
    /// The error of a call that is not run.
    pub(super) fn reject(&mut self, error: impl Into<String>) -> Reply {
        self.is_rejected = true;
        Reply::Error(error.into())
    }

    pub(super) fn add(&mut self, args: Args<'_>, reply: &Reply, took: Duration) {
        let is_rejected = std::mem::take(&mut self.is_rejected);
        let error = if let Reply::Error(text) = reply {
            Some(text)
        } else {
            None
        };
        if let Some(earlier) = error.and_then(|text| self.last_error.replace(text.clone())) {
            self.tally.add_errors(&earlier, 1);
        }
        let Some(name) = CallName::of(args) else {
            return;
        };
        let counts = self.tally.of(name);
        if is_rejected {
            counts.rejected += 1;
        } else {
            counts.calls += 1;
            counts.time += took;
            counts.failed += u64::from(error.is_some());
        }
    }

    /// The counts of a script that has ended with this reply.
    pub(super) fn finish(mut self, reply: &Reply) -> CallTally {
        if let Some(last) = self.last_error
            && !matches!(reply, Reply::Error(text) if text.starts_with(&last))
        {
            self.tally.add_errors(&last, 1);
        }
        self.tally
    }
}
