//! What a transaction has asked of a value that stays on its homes, and what they have answered.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::held::Write;
use crate::reply::Reply;
use quorate_core::model::{Kind, Millis, Version, lock};
use quorate_core::wire::FrameReader;

/// Stands for the value after some calls of a log.
#[derive(Debug, Clone)]
pub(crate) struct RemoteValue {
    pub(super) log: Arc<Mutex<CallLog>>,
    pub(super) calls: usize,
    pub(super) bytes: usize,
    /// The content version on which the calls build.
    pub(super) version: Option<Version>,
    /// The key whose homes have the value, if it was [given](super::given) to another.
    pub(super) source: Option<Bytes>,
    /// How many copies were made of it. `None`: it is a copy itself.
    pub(super) copies: Option<usize>,
}

impl RemoteValue {
    /// A copy, whose further calls have a log of their own. `None`: there may be no more.
    pub(super) fn fork(&mut self) -> Option<Self> {
        let copies = self.copies.as_mut().filter(|copies| **copies < FORKS_MAX)?;
        *copies += 1;
        let log = &mut *lock(&self.log);
        let fork = log.forks.entry((self.calls, *copies)).or_insert_with(|| {
            Arc::new(Mutex::new(CallLog {
                calls: log.calls[..self.calls].to_vec(),
                answers: log.answers.iter().take(self.calls).cloned().collect(),
                ..CallLog::default()
            }))
        });
        lock(fork).asker.clone_from(&log.asker);
        Some(Self {
            log: Arc::clone(fork),
            source: self.source.clone(),
            copies: None,
            ..*self
        })
    }
}

/// The commands of a transaction on one remote value. All runs share it.
#[derive(Debug, Default)]
pub(super) struct CallLog {
    /// The calls, encoded so that states do not depend on commands.
    pub(super) calls: Vec<Bytes>,
    /// The answers that are known so far, which belong to the first calls.
    pub(super) answers: Vec<CallAnswer>,
    /// What the transaction writes after so many calls.
    pub(super) write: Option<(usize, Write)>,
    /// How many bytes and round trips were spent on the remote value, both counted in bytes.
    pub(super) spent: usize,
    pub(super) needs_value: bool,
    /// The memory of the answers and of the write.
    pub(super) received: usize,
    pub(super) asker: Option<LogAsker>,
    /// The logs of the value's copies, by the number of calls before each and its own number.
    pub(super) forks: BTreeMap<(usize, usize), Arc<Mutex<Self>>>,
}

/// Asks a home about encoded calls on a version, of which so many were answered before, and waits for the reply.
#[derive(Clone)]
pub(super) struct LogAsker(pub(super) Arc<AskFn>);

type AskFn = dyn Fn(Option<Version>, &[Bytes], usize) -> Option<Reply> + Send + Sync;

impl std::fmt::Debug for LogAsker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LogAsker")
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CallAnswer {
    pub(super) reply: Reply,
    pub(super) is_changed: bool,
    /// The kind, length and expiry of the value afterwards.
    pub(super) value: Option<(Kind, usize, Option<Millis>)>,
}

impl CallLog {
    /// Takes the encoded answers to all calls that have none yet.
    pub(super) fn on_answers(&mut self, encoded: &[u8]) {
        match FrameReader::new(encoded).read_own::<(Vec<CallAnswer>, Write)>() {
            Ok((answers, write)) if self.answers.len() + answers.len() == self.calls.len() => {
                self.spent += EXCHANGE_BYTES + encoded.len();
                self.answers.extend(answers);
                self.received = write.bytes()
                    + self
                        .answers
                        .iter()
                        .map(|answer| answer.reply.memory())
                        .sum::<usize>();
                self.write = Some((self.calls.len(), write));
            }
            Ok(_) | Err(_) => self.needs_value = true,
        }
    }

    /// The answer to the call with this number. A call that differs from the last run's replaces it and all later ones.
    pub(super) fn answer(&mut self, number: usize, call: Bytes) -> Option<CallAnswer> {
        if self.calls.get(number) != Some(&call) {
            self.truncate(number);
            self.calls.push(call);
        }
        self.answers.get(number).cloned()
    }

    pub(super) fn truncate(&mut self, count: usize) {
        self.calls.truncate(count);
        self.answers.truncate(count);
        self.write.take_if(|(calls, _)| *calls > count);
        self.forks.retain(|(calls, _), _| *calls <= count);
    }

    /// Whether a run has lacked something, of the value or of a copy.
    pub(super) fn is_lacking(&self) -> bool {
        self.needs_value
            || self.answers.len() < self.calls.len()
            || self.forks.values().any(|fork| lock(fork).is_lacking())
    }
}

impl PartialEq for RemoteValue {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.log, &other.log) && self.calls == other.calls
    }
}

impl Eq for RemoteValue {}

/// An exchange takes about as long as the transfer of so many bytes.
pub(super) const EXCHANGE_BYTES: usize = 32 * 1024;
/// After so many copies of one value, a transaction fetches it.
const FORKS_MAX: usize = 64;
