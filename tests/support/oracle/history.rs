//! What the clients of a round have sent and received.

use std::fmt;
use std::time::Duration;

use quorate::command::OUT_OF_MEMORY;
use quorate::model::Millis;
use quorate::resp::Reply;

use super::model::{Words, parse, show, split};

/// The requests of a round, in the order in which they were sent.
pub struct History {
    pub keys: Vec<String>,
    /// Roughly the time of the servers.
    pub now: Millis,
    pub entries: Vec<Entry>,
}

pub struct Entry {
    pub client: usize,
    pub node: usize,
    pub may_fail: bool,
    /// Whether its node has limits that the commands of a race can meet.
    pub has_limits: bool,
    pub request: Request,
    /// The same for all requests of a pipeline.
    pub sent: Moment,
    pub ended: Moment,
    /// `None`: the connection was closed, or stayed silent.
    pub reply: Option<Reply>,
}

#[derive(Clone, Copy)]
pub struct Moment {
    /// Orders the events of a round, also those at the same time.
    pub number: u64,
    /// Since the beginning of the test.
    pub time: Duration,
}

#[derive(Clone)]
pub enum Request {
    One(Call),
    Watch(Vec<String>),
    /// `MULTI`, these commands, and `EXEC`.
    Exec(Vec<Call>),
}

#[derive(Clone)]
pub struct Call {
    pub sent: Words,
    /// The same, unless that is a script that only runs this command.
    pub meant: Words,
}

impl History {
    /// A write that has succeeded although an earlier one of its pipeline has failed.
    pub fn write_after_failure(&self) -> Option<&Entry> {
        let has_failed = |entry: &&Entry| entry.result().is_none() && !entry.has_met_limit();
        self.entries.iter().enumerate().find_map(|(place, entry)| {
            let mut failed = self.entries[..place].iter().filter(has_failed);
            let is_wrong = entry.result().is_some()
                && failed.any(|earlier| entry.depends_on(earlier, &self.keys));
            is_wrong.then_some(entry)
        })
    }

    /// One line for each request, with its places in `order`.
    pub fn show(&self, order: &[usize]) -> String {
        let lines = self.entries.iter().enumerate().map(|(number, entry)| {
            let places = (1..).zip(order).filter(|(_, of)| **of == number);
            let places: Vec<_> = places.map(|(place, _)| format!("#{place}")).collect();
            format!("{:>7} {entry}", places.concat())
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

impl Entry {
    /// The reply, unless the request has failed in a way in which it cannot on Redis.
    pub fn result(&self) -> Option<&Reply> {
        self.reply.as_ref().filter(|reply| !is_failure(reply))
    }

    /// Whether it was refused because an earlier write of its pipeline has failed.
    pub fn follows_failure(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| {
            show(reply).contains("an earlier write of this pipeline has failed")
        })
    }

    /// Whether it has failed with the promise that it has no effect.
    pub fn is_refused(&self) -> bool {
        matches!(&self.reply, Some(Reply::Error(text)) if text.contains("nothing was changed"))
    }

    /// Whether both are writes of one pipeline, so that this one must not take effect unless the earlier one does. Writes of one
    /// key are in progress together, and each has its own result.
    pub fn depends_on(&self, earlier: &Self, keys: &[String]) -> bool {
        let names = |entry: &Self, key| {
            entry
                .request
                .calls()
                .iter()
                .any(|call| call.meant.contains(key))
        };
        (self.client, self.sent.number) == (earlier.client, earlier.sent.number)
            && self.request.may_write()
            && earlier.request.may_write()
            && !keys
                .iter()
                .any(|key| names(self, key) && names(earlier, key))
    }

    /// Whether it is a `SET` that has met another write while a home was silent.
    pub fn has_raced(&self) -> bool {
        matches!(self.only_reply(), Some(Reply::Error(text)) if text.starts_with("UNCERTAIN the write has met another one"))
    }

    /// Its reply, or that of the only command of its transaction.
    fn only_reply(&self) -> Option<&Reply> {
        match (&self.request, &self.reply) {
            (Request::Exec(calls), Some(Reply::Array(replies))) if calls.len() == 1 => {
                replies.first()
            }
            (_, reply) => reply.as_ref(),
        }
    }

    /// Whether a full node or a small limit has refused it as a whole.
    pub fn has_met_limit(&self) -> bool {
        self.has_limits
            && matches!(self.only_reply(), Some(Reply::Error(text)) if text.starts_with("TOOBIG ") || text.starts_with(OUT_OF_MEMORY))
            && self.request.may_write()
    }
}

impl Request {
    pub fn plain(words: Words) -> Self {
        Self::One(Call::plain(words))
    }

    pub fn calls(&self) -> &[Call] {
        match self {
            Self::One(call) => std::slice::from_ref(call),
            Self::Watch(_) => &[],
            Self::Exec(calls) => calls,
        }
    }

    fn may_write(&self) -> bool {
        let mut calls = self.calls().iter();
        calls.any(|call| parse(&call.meant).is_some_and(|multi_key| !multi_key.is_read()))
    }

    /// What is sent. The reply to the last command is the reply to the request.
    pub fn commands(&self) -> Vec<Words> {
        let calls = self.calls().iter().map(|call| call.sent.clone()).collect();
        match self {
            Self::One(_) => calls,
            Self::Watch(keys) => vec![[split("WATCH"), keys.clone()].concat()],
            Self::Exec(_) => [vec![split("MULTI")], calls, vec![split("EXEC")]].concat(),
        }
    }
}

impl Call {
    pub fn plain(words: Words) -> Self {
        Self {
            sent: words.clone(),
            meant: words,
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [sent, ended] = [self.sent, self.ended].map(|at| at.time.as_secs_f64() * 1e3);
        let commands = Vec::from_iter(self.request.commands().iter().map(|of| of.join(" ")));
        let reply = self.reply.as_ref().map(show);
        write!(
            f,
            "{sent:.1}-{ended:.1} ms, client {} at n{}: {} -> {}",
            self.client,
            self.node,
            commands.join("; "),
            reply.as_deref().unwrap_or("no reply")
        )
    }
}

fn is_failure(reply: &Reply) -> bool {
    match reply {
        Reply::Error(text) => {
            let answers = ["ERR ", "WRONGTYPE ", "NOGROUP ", "BUSYGROUP ", "BUSYKEY "];
            !answers.iter().any(|prefix| text.starts_with(prefix))
        }
        Reply::Array(replies) => replies.iter().any(is_failure),
        _ => false,
    }
}
