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
}

impl ScriptTally {
    pub(super) fn add(&mut self, args: Args<'_>, reply: &Reply, took: Duration) {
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
        if error.is_some_and(|text| REJECTIONS.iter().any(|start| text.starts_with(start))) {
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

/// How the errors begin with which a call is refused before it runs.
const REJECTIONS: [&str; 4] = [
    "ERR Wrong number of args",
    "ERR This Redis command is not allowed",
    "ERR Write commands are not allowed",
    "ERR ACL failure",
];
