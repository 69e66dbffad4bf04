//! Large values that stay on their homes while a transaction uses them.
//!
//! The transaction records its commands on such a key in a log, and goes on with made-up replies. A home evaluates the
//! log, and the transaction runs again with the real ones. When a run has made only calls that the log answers, its result is
//! right. Commands that do not depend on each other's replies therefore take one exchange in all.
//!
//! A script may fail on a made-up reply, and would then run once for each key. So calls that it has made on two keys are
//! [anticipated](State::anticipate) on the others, and if that does not help, it waits for each reply: see [`Asker`].

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::call_log::{CallAnswer, EXCHANGE_BYTES, LogAsker, RemoteValue};
use super::content::Content;
use super::held::{Held, Write};
use super::{Context, State};
use crate::facts::Input;
use crate::reply::Reply;
use crate::update::Update;
use crate::{Bounds, Pace};
use quorate_core::model::{Kind, Millis, Summary, Version, lock};
use quorate_core::wire::{FrameReader, encode};

/// A command with all that its result depends on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RemoteCall {
    update: Update,
    now: Millis,
    seed: u64,
}

/// Asks a home to evaluate commands on a copy of its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteCalls {
    /// The content version that the transaction has found.
    version: Option<Version>,
    calls: Vec<RemoteCall>,
    /// How many of the first `calls` were answered before, and need no answer again.
    answered: usize,
    /// How long the answers and the write may be; `None`: as long as a string.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<usize>,
}

/// Sends calls to a home, and blocks the thread of the script until the reply is there. `None`: there is none.
#[derive(Clone)]
pub struct Asker(pub Arc<dyn Fn(RemoteCalls) -> Option<Reply> + Send + Sync>);

/// The value that a locked key has after some commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    pub(super) key: Bytes,
    /// The length of the value.
    pub(super) bytes: usize,
    pub(super) calls: RemoteCalls,
}

impl std::fmt::Debug for Asker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Asker")
    }
}

/// What a run lacks of a remote value.
#[derive(Debug)]
pub enum Lack {
    /// The reply to these calls, for [`State::on_answers`].
    Answers(RemoteCalls),
    /// The value itself, for [`State::with_value`]: a command needs all of it, or further exchanges would cost more.
    Value,
}

impl State {
    /// A key whose value stays on its homes.
    #[must_use]
    pub fn remote(summary: &Summary) -> Self {
        let kind = if summary.kind == Kind::TimedHash {
            Kind::Hash
        } else {
            summary.kind
        };
        let mut state = Self::without_value(&Summary { kind, ..*summary });
        let bytes = summary
            .value_bytes
            .unwrap_or(0)
            .try_into()
            .unwrap_or(usize::MAX);
        state.content.remote = Some(Box::new(RemoteValue {
            log: Arc::default(),
            calls: 0,
            bytes,
            version: state.version.first,
            source: None,
            copies: Some(0),
        }));
        state
    }

    /// Whether the key's value is on other nodes.
    #[must_use]
    pub const fn is_remote(&self) -> bool {
        self.content.remote.is_some()
    }

    /// Whether commands have used the key's remote value.
    #[must_use]
    pub fn has_calls(&self) -> bool {
        self.content
            .remote
            .as_ref()
            .is_some_and(|remote| remote.calls > 0)
    }

    /// Whether a run that began with this state has used a reply that was made up, or could not go on. The transaction has
    /// `room` for so many more bytes.
    #[must_use]
    pub fn lack(&self, room: usize) -> Option<Lack> {
        let remote = self.content.remote.as_ref()?;
        let log = lock(&remote.log);
        if !log.needs_value && log.answers.len() == log.calls.len() {
            return None;
        }
        let is_dear = log.spent > (remote.bytes + FREE_EXCHANGES * EXCHANGE_BYTES).min(SPENT_MAX);
        let calls = remote.to_calls(&log.calls, log.answers.len());
        Some(
            if log.needs_value
                || (remote.bytes <= room / 2
                    && (is_dear || calls.bytes() > CALLS_BYTES_MAX.max(remote.bytes / 2)))
            {
                Lack::Value
            } else {
                Lack::Answers(calls)
            },
        )
    }

    /// Whether [`Self::lack`] finds something, in this state or a copy.
    #[must_use]
    pub fn is_lacking(&self) -> bool {
        let remote = self.content.remote.as_ref();
        remote.is_some_and(|remote| lock(&remote.log).is_lacking())
    }

    /// This state, and one for each copy of its remote value. Each has its own [`Self::lack`], which the same homes answer.
    #[must_use]
    pub fn with_copies(&self) -> Vec<Self> {
        let mut all = vec![self.clone()];
        if let Some(remote) = &self.content.remote {
            for fork in lock(&remote.log).forks.values() {
                let mut copy = self.clone();
                copy.content.remote = Some(Box::new(RemoteValue {
                    log: Arc::clone(fork),
                    ..(**remote).clone()
                }));
                all.push(copy);
            }
        }
        all
    }

    /// Where the value is, if another key has given it and it is remote.
    pub(super) fn original(&self) -> Option<Original> {
        let remote = self.content.remote.as_ref()?;
        Some(Original {
            key: remote.source.clone()?,
            bytes: remote.bytes,
            calls: remote.to_calls(&lock(&remote.log).calls[..remote.calls], remote.calls),
        })
    }

    /// What is still needed to know the write with which a transaction leaves the key in this state; `None`: nothing.
    #[must_use]
    pub fn lack_of_write(&self) -> Option<Lack> {
        let remote = self
            .content
            .remote
            .as_ref()
            .filter(|_| self.is_changed && !self.is_given && self.remote_write().is_none())?;
        let mut log = lock(&remote.log);
        log.truncate(remote.calls);
        Some(if log.needs_value {
            Lack::Value
        } else {
            Lack::Answers(remote.to_calls(&log.calls, remote.calls))
        })
    }

    /// Takes a home's reply to [`Lack::Answers`]. Returns `false` if the key has other content by now.
    #[must_use]
    pub fn on_answers(&self, reply: &Reply) -> bool {
        let (Some(remote), Reply::Bulk(encoded)) = (&self.content.remote, reply) else {
            return false;
        };
        lock(&remote.log).on_answers(encoded);
        true
    }

    /// The memory of what homes have answered about the remote value.
    #[must_use]
    pub fn received_bytes(&self) -> usize {
        self.content.remote.as_ref().map_or_default(|remote| {
            let log = lock(&remote.log);
            log.received
                + log
                    .forks
                    .values()
                    .map(|fork| lock(fork).received)
                    .sum::<usize>()
        })
    }

    /// Lets scripts wait for the replies to their first calls on the remote value.
    pub fn set_asker(&self, asker: impl FnOnce() -> Asker) {
        if let Some(remote) = &self.content.remote {
            lock(&remote.log).asker.get_or_insert_with(|| {
                let Asker(ask) = asker();
                LogAsker(Arc::new(move |version, calls, answered| {
                    ask(RemoteCalls {
                        version,
                        calls: RemoteCall::decode_all(calls),
                        answered,
                        room: None,
                    })
                }))
            });
        }
    }

    /// Drops the calls of earlier runs, because the next one has another time.
    pub fn forget_calls(&self) {
        if let Some(remote) = &self.content.remote {
            let mut log = lock(&remote.log);
            log.truncate(remote.calls);
            log.forks.clear();
        }
    }

    /// If a run has begun to treat one remote value as it has treated another, logs the same calls for all values of that kind
    /// which it has not reached, as far as their answers should fit into `room`. A wrong guess only costs these answers.
    pub fn anticipate<'a, S: Iterator<Item = &'a Self>>(states: S, room: usize) {
        let mut models = BTreeMap::new();
        let mut lacking = Vec::new();
        let mut unreached = Vec::new();
        for state in states.filter(|state| !state.has_calls()) {
            let Some((remote, (kind, _))) = state.content.remote.as_ref().zip(state.listed())
            else {
                continue;
            };
            let log = lock(&remote.log);
            match log.calls.first() {
                None => unreached.push((kind, remote)),
                Some(first) if log.answers.len() < log.calls.len() => {
                    lacking.push((kind, first.clone()));
                }
                Some(first) => _ = models.insert((kind, first.clone()), remote),
            }
        }
        let Some(((kind, _), model)) = lacking.iter().find_map(|begun| models.get_key_value(begun))
        else {
            return;
        };
        let model = lock(&model.log);
        let each = model.received + model.calls.iter().map(Bytes::len).sum::<usize>();
        for (_, remote) in unreached
            .iter()
            .filter(|(other, _)| other == kind)
            .take(room / each)
        {
            lock(&remote.log).calls.clone_from(&model.calls);
        }
    }

    /// Rebuilds this state with its value, by replaying the logged calls on `first`, the state that the transaction found.
    #[must_use]
    pub fn with_value(&self, mut first: Self, context: Context<'_>) -> Self {
        // Their replies have fitted on a home, so no call may be refused here.
        let bounds = &Bounds {
            reply_bytes: usize::MAX,
            ..*context.bounds
        };
        if let Some(remote) = &self.content.remote {
            for call in RemoteCall::decode_all(&lock(&remote.log).calls[..remote.calls]) {
                call.apply(&mut first, Context { bounds, ..context });
            }
        }
        first
    }

    /// Notes that a command needs the whole value. Returns whether that is remote, so that the run has to end.
    pub(crate) fn misses_value(&self) -> bool {
        self.content
            .remote
            .as_ref()
            .inspect(|remote| lock(&remote.log).needs_value = true)
            .is_some()
    }

    /// Whether so many replies were made up that the run should end: a script may wait for one that never comes.
    pub(crate) fn has_guessed_enough(&self) -> bool {
        self.content
            .remote
            .as_ref()
            .is_some_and(|remote| remote.calls > GUESSES_MIN + 4 * lock(&remote.log).answers.len())
    }

    /// Executes a command by the log. `None`: the value is here, or the command does not need it.
    pub(crate) fn call_remote(&mut self, update: &Update, context: Context<'_>) -> Option<Reply> {
        let remote = self
            .content
            .remote
            .as_mut()
            .filter(|_| update.facts().input == Input::Content)?;
        // The log has a copy of an argument for each call with it.
        if context.limit.add_logged(update.bytes()) > context.bounds.reply_bytes {
            return Some(Reply::reads_too_much(context.bounds.reply_bytes));
        }
        let call = RemoteCall {
            update: update.clone(),
            now: context.now,
            seed: context.seed,
        };
        let answer = lock(&remote.log).answer(remote.calls, call.encode());
        let may_wait = context.limit.pace() != Pace::Brief;
        let answer = answer.or_else(|| may_wait.then(|| remote.ask())?);
        remote.calls += 1;
        let Some(answer) = answer else {
            return Some(if update.replies_value() {
                Reply::Nil
            } else {
                Reply::Integer(0)
            });
        };
        match answer.value {
            Some((kind, bytes, expires_at)) => {
                remote.bytes = bytes;
                self.content.held = Some(Held {
                    value: Bytes::new(),
                    kind,
                    expires_at,
                });
            }
            None if answer.is_changed => self.set(None),
            // Its last field has expired.
            None => self.content = Content::default(),
        }
        if answer.is_changed {
            self.on_write();
        }
        Some(answer.reply)
    }

    pub(super) fn remote_write(&self) -> Option<Write> {
        let remote = self.content.remote.as_ref()?;
        let (calls, write) = lock(&remote.log).write.clone()?;
        (calls == remote.calls).then_some(write)
    }
}

impl RemoteValue {
    fn to_calls(&self, calls: &[Bytes], answered: usize) -> RemoteCalls {
        RemoteCalls {
            version: self.version,
            calls: RemoteCall::decode_all(calls),
            answered,
            room: None,
        }
    }

    /// Waits for the answer to the latest call, unless an earlier one was made up.
    fn ask(&self) -> Option<CallAnswer> {
        let log = lock(&self.log);
        let is_next = log.answers.len() == self.calls && self.calls < ASKED_MAX && !log.needs_value;
        let asker = log.asker.clone().filter(|_| is_next)?;
        let calls = log.calls.clone();
        drop(log);
        let Reply::Bulk(encoded) = asker.0(self.version, &calls, self.calls)? else {
            return None;
        };
        let mut log = lock(&self.log);
        log.on_answers(&encoded);
        log.answers.get(self.calls).cloned()
    }
}

impl RemoteCall {
    fn encode(&self) -> Bytes {
        let mut encoded = Vec::new();
        encode(self, &mut encoded);
        encoded.into()
    }

    fn decode_all(encoded: &[Bytes]) -> Vec<Self> {
        let calls = Vec::from_iter(
            encoded
                .iter()
                .flat_map(|call| FrameReader::new(call).read_own()),
        );
        debug_assert_eq!(calls.len(), encoded.len(), "they were encoded here");
        calls
    }

    fn apply(&self, state: &mut State, context: Context<'_>) -> CallAnswer {
        state.drop_if_expired(self.now);
        let was_changed = std::mem::take(&mut state.is_changed);
        let reply = self.update.apply(
            state,
            Context {
                now: self.now,
                seed: self.seed,
                ..context
            },
        );
        let is_changed = state.is_changed;
        state.is_changed |= was_changed;
        CallAnswer {
            reply,
            is_changed,
            value: state
                .known()
                .map(|known| (known.kind, known.bytes, known.expires_at)),
        }
    }
}

impl RemoteCalls {
    /// Replies with the encoded answers and the write; with no bytes if they take too long or are too large; and with nil if
    /// the content is another one.
    pub(super) fn apply(&self, state: &mut State, context: Context<'_>) -> Reply {
        if state.version.show() != self.version || state.stored().held.is_none() {
            return Reply::Nil;
        }
        let first = State {
            content: state.stored().clone(),
            ..State::default()
        };
        let mut copy = first.clone();
        let mut answers = Vec::new();
        let room = self.room.unwrap_or(context.value_bytes_max);
        let worth = first.held_bytes() + CALL_BYTES * self.calls.len();
        context.limit.take_exceeded();
        let mut bytes = 0;
        let mut memory = 0;
        for (number, call) in self.calls.iter().enumerate() {
            let answer = call.apply(&mut copy, context);
            bytes += answer.reply.bytes();
            memory += answer.reply.decoded_memory();
            if bytes > worth
                || memory > room
                || context.limit.is_over()
                || context.limit.take_exceeded()
            {
                return Reply::Bulk(Bytes::new());
            }
            answers.extend((number >= self.answered).then_some(answer));
        }
        let write = if copy.is_changed {
            copy.to_write(Some(&first))
        } else {
            Write::Nothing
        };
        let mut encoded = Vec::new();
        if bytes + write.bytes() <= room {
            encode(&(answers, write), &mut encoded);
        }
        Reply::Bulk(encoded.into())
    }

    /// The value after the calls. `None`: there is none, or the content is another one.
    pub(super) fn result_on(&self, mut state: State, context: Context<'_>) -> Option<Held> {
        if state.version.first != self.version || state.is_missing() {
            return None;
        }
        for call in &self.calls {
            call.apply(&mut state, context);
        }
        state.whole()
    }

    /// Whether the answers may be as long as the value.
    #[must_use]
    pub fn may_return_value(&self) -> bool {
        self.updates()
            .skip(self.answered)
            .any(Update::replies_value)
    }

    pub(crate) fn updates(&self) -> impl Iterator<Item = &Update> {
        self.calls.iter().map(|call| &call.update)
    }

    pub(super) fn bytes(&self) -> usize {
        self.updates()
            .map(|update| CALL_BYTES + update.bytes())
            .sum()
    }
}

const FREE_EXCHANGES: usize = 4;
const SPENT_MAX: usize = 128 * EXCHANGE_BYTES;
const CALLS_BYTES_MAX: usize = 1024 * 1024;
const CALL_BYTES: usize = 32;
const GUESSES_MIN: usize = 1_024;
/// Each question repeats the calls before it, so a script waits only for so many on one key.
const ASKED_MAX: usize = 16;
