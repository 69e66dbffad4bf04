//! What consensus decides for a key: updates, plain requests, and the steps of transactions.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::effort::SLOW_BYTES;
use super::state::locks::LOCAL_BYTES;
use super::update::{REPLIES_BYTES_MAX, Update};
use super::{Context, ExpiryArg, Held, PlainSet, Reply, State, Step, StepReply};
use quorate_core::model::{
    Database, Flushes, KeyLock, Kind, Lead, Millis, StoredCollection, TransactionId, Version,
    WriteRole,
};

/// A change of a key that is decided by consensus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// No change: returns the current value.
    #[serde(rename = "l")]
    Read,
    /// A `Read` that is retried after it found the key locked by this transaction.
    ///
    /// If another transaction has locked the key since, the value under that lock is newer than the first try, so it is
    /// returned: the reader does not wait again.
    #[serde(rename = "a")]
    ReadAfter(TransactionId),
    /// `Read`, or `ReadAfter` this transaction, without a value that has more bytes than this: see [`StepReply::Omitted`].
    #[serde(rename = "L")]
    ReadUpTo(u32, Option<TransactionId>),
    /// Write a value with this expiry: a [`PlainSet`] whose time is fixed.
    ///
    /// Nodes send it under its own name, so it cannot merge with [`StringUpdate::Set`](crate::StringUpdate::Set). Unlike
    /// that, it has no role and no limit on its size: its sender has checked both.
    #[serde(rename = "s")]
    Set(Bytes, Option<Millis>),
    /// Delete.
    #[serde(rename = "d")]
    Delete,
    /// Write the value of another key, unless that key was flushed since it was read.
    #[serde(rename = "p")]
    Put(Copied),
    /// Set or remove the expiry.
    #[serde(rename = "e")]
    Expire(Option<Millis>),
    /// Execute a command.
    #[serde(rename = "u")]
    Update(Update),
    /// Execute commands if the key was not written since the client has seen it missing, with this content version.
    /// Otherwise do nothing.
    #[serde(rename = "t")]
    Transaction(Option<Version>, Vec<Update>),
    /// Execute commands if the key still exists with this content version.
    #[serde(rename = "v")]
    LiveTransaction(Version, Vec<Update>),
    /// Execute commands.
    #[serde(rename = "m")]
    Together(Vec<Update>),
    /// Carry out a step of a transaction on several keys.
    #[serde(rename = "x")]
    Step(Step),
    /// Make a change for a plain write.
    #[serde(rename = "P")]
    Plain(Box<PlainWrite<Self>>),
    /// Run a script. If it needs more than its key, or more time than an update has, nothing is changed, and the reply is [`StepReply::Aborted`], which no script
    /// can return.
    #[serde(rename = "S")]
    TryScript(Update),
    /// Execute commands that can also run singly. If their replies have more bytes than this, nothing is changed, and the reply
    /// is an error.
    #[serde(rename = "c")]
    Combined(usize, Vec<Update>),
    /// A `TryScript` on its way to a home, with the script's name in place of its source.
    #[serde(rename = "N")]
    NamedScript(Update),
}

/// A value that is copied from another key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// The value.
    pub value: Bytes,
    /// The type of the value.
    pub kind: Kind,
    /// When the value expires.
    pub expires_at: Option<Millis>,
    /// Write it only if the key has no value.
    pub if_absent: bool,
    /// The number of the source database, and the version of the value there.
    pub from: (u8, Version),
}

/// A `SET`, a `DEL` or a change of expiry that is decided by consensus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlainWrite<C> {
    /// The change that the write makes.
    pub change: C,
    /// The version with which the write was already sent to the homes, if it was. That attempt may have taken effect.
    pub tried: Option<Version>,
    /// A majority may have accepted that attempt, so a client may have read its value.
    #[serde(with = "as_time_limit")]
    pub may_be_seen: bool,
}

/// A time limit that has passed stands for true. A proposer of 0.4.0 then does not repeat the write either, and ignoring
/// its own limits only lets the newest version win. For 0.4.0; goes in 0.6.0.
mod as_time_limit {
    use quorate_core::model::HlcTime;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
    pub(super) fn serialize<S: Serializer>(is_set: &bool, to: S) -> Result<S::Ok, S::Error> {
        is_set.then_some(HlcTime(0)).serialize(to)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<bool, D::Error> {
        Ok(Option::deserialize(from)? == Some(HlcTime(0)))
    }
}

#[cfg(any(debug_assertions, feature = "testing"))]
impl Change {
    /// Parses a command on one key as a change.
    ///
    /// # Errors
    /// As for [`Update::of_words`].
    pub fn of_words<W: AsRef<[u8]>>(words: &[W]) -> Result<Self, Reply> {
        Update::of_words(words).map(Self::Update)
    }

    /// Parses a command whose words are separated by spaces.
    ///
    /// # Panics
    /// If the command is wrong.
    #[expect(clippy::panic, reason = "for tests")]
    #[must_use]
    pub fn of(command: &str) -> Self {
        let words: Vec<&str> = command.split_ascii_whitespace().collect();
        Self::of_words(&words).unwrap_or_else(|reply| panic!("{command}: {reply:?}"))
    }
}

impl Change {
    /// Applies the change and returns the reply.
    ///
    /// While the key is locked by a transaction, only steps of transactions change it.
    pub fn make(&self, state: &mut State, context: Context<'_>) -> Reply {
        let must_wait = |lock: &KeyLock| match self {
            Self::Step(_) => false,
            Self::ReadAfter(seen) => lock.id == *seen,
            Self::ReadUpTo(_, seen) => seen.is_none_or(|seen| lock.id == seen),
            Self::Read | Self::Set(..) | Self::Delete | Self::Put(_) | Self::Expire(_) => true,
            Self::Plain(_) | Self::Update(_) | Self::Together(_) | Self::TryScript(_) => true,
            Self::Combined(..) | Self::Transaction(..) | Self::LiveTransaction(..) => true,
            Self::NamedScript(_) => true,
        };
        if let Some(lock) = state.lock().filter(must_wait) {
            return Reply::Step(StepReply::Locked(lock));
        }
        match self {
            Self::Step(step) => step.apply(state, context),
            Self::Plain(write) => write.change.make(state, context),
            Self::Read | Self::ReadAfter(_) => state.show(u32::MAX),
            Self::ReadUpTo(bytes_max, _) => state.show(*bytes_max),
            Self::Set(value, expires_at) => {
                state.set(Some(Held {
                    value: value.clone(),
                    kind: Kind::String,
                    expires_at: *expires_at,
                }));
                Reply::Ok
            }
            Self::Put(copied) => {
                if copied.if_absent && !state.is_missing() {
                    return Reply::Integer(0);
                }
                state.set(Some(Held {
                    value: copied.value.clone(),
                    kind: copied.kind,
                    expires_at: copied.expires_at,
                }));
                Reply::Integer(1)
            }
            Self::Delete => state.delete().into(),
            Self::Expire(expires_at) => {
                let Some(known) = state.known() else {
                    return Reply::Array(vec![Reply::Integer(0), Reply::Integer(0)]);
                };
                let before = known.expires_at;
                if before.is_some() || expires_at.is_some() {
                    state.expire(*expires_at, Millis(0));
                }
                Reply::Array(vec![Reply::Integer(1), before.is_some().into()])
            }
            Self::Update(update) => update.apply(state, context),
            Self::TryScript(update) => try_script(update, state, context),
            Self::NamedScript(_) => {
                Reply::error("NOSCRIPT the script has arrived without its source")
            }
            Self::Together(updates) => transaction(updates, state, context),
            Self::Combined(bytes, updates) => {
                transaction_within((*bytes).min(REPLIES_BYTES_MAX), updates, state, context)
            }
            Self::Transaction(seen, updates) if state.is_as_seen(*seen, false) => {
                transaction(updates, state, context)
            }
            Self::LiveTransaction(seen, updates) if state.is_as_seen(Some(*seen), true) => {
                transaction(updates, state, context)
            }
            Self::Transaction(..) | Self::LiveTransaction(..) => Reply::Nil,
        }
    }

    /// Applies the change, but respects these flushes: a value that was read from another key before a flush is not
    /// written after it. Then the reply is [`Reply::Nil`].
    pub fn make_after(&self, flushes: &Flushes, state: &mut State, context: Context<'_>) -> Reply {
        if let Self::Put(copied) = self
            && let Ok(database) = Database::try_from(i64::from(copied.from.0))
            && copied.from.1 <= flushes.of(database)
        {
            return Reply::Nil;
        }
        state.within_headroom(context, || self.role(), |state| self.make(state, context))
    }

    /// The greatest role among the commands. Plain writes and the steps of transactions have none: their coordinators admit them.
    #[must_use]
    pub fn role(&self) -> Option<WriteRole> {
        self.updates().iter().filter_map(Update::role).max()
    }

    /// Passes on the reply to this change; `None`: the change is a plain write that has [raced](RACED).
    #[must_use]
    pub fn unless_raced(&self, reply: Reply) -> Option<Reply> {
        (!matches!(self, Self::Plain(_)) || reply != RACED).then_some(reply)
    }

    /// Whether the change runs a script.
    #[must_use]
    pub fn is_script(&self) -> bool {
        let mut updates = self.updates().iter();
        updates.any(|update| update.script().is_some())
    }

    /// Whether the change may take longer than a millisecond on a value of this size; see [`Update::is_slow`].
    #[must_use]
    pub fn is_slow(&self, held_bytes: usize) -> bool {
        if self.is_read() {
            return held_bytes > SLOW_BYTES;
        }
        if let Self::Step(Step::Evaluate(calls)) = self {
            let count = calls.updates().count();
            return count > CALLS_AT_ONCE
                || calls
                    .updates()
                    .any(|update| update.is_slow(held_bytes.saturating_mul(count)));
        }
        if let Self::Step(step) = self {
            return held_bytes.saturating_add(step.bytes()) > SLOW_BYTES;
        }
        let mut updates = self.updates().iter();
        updates.any(|update| update.is_slow(held_bytes))
    }

    /// Whether the change is a step of a transaction on several keys.
    #[must_use]
    pub const fn is_step(&self) -> bool {
        matches!(self, Self::Step(_))
    }

    /// Whether the change leaves nearly all entries of this large collection untouched.
    #[must_use]
    pub fn is_local_on(&self, stored: &StoredCollection) -> bool {
        if let Self::Step(step) = self {
            step.is_local_on(stored)
        } else if let Self::ReadUpTo(bytes_max, _) = self {
            *bytes_max as usize <= LOCAL_BYTES
        } else {
            !self.is_read()
                && self
                    .updates()
                    .iter()
                    .all(|update| update.is_quick_on(stored))
        }
    }

    /// Whether the change only returns the state of the key.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        matches!(self, Self::Read | Self::ReadAfter(_) | Self::ReadUpTo(..))
    }

    /// Whether the change can never modify the key, so that it is safe to repeat.
    #[must_use]
    pub fn only_reads(&self) -> bool {
        self.is_read()
            || matches!(self, Self::Step(Step::Evaluate(_)))
            || (!self.updates().is_empty() && self.updates().iter().all(Update::is_read))
    }

    /// Whether the reply to the change is short, however large the value is.
    #[must_use]
    pub fn has_short_reply(&self) -> bool {
        if let Self::Step(Step::Evaluate(calls)) = self {
            return !calls.updates().any(Update::replies_value);
        }
        !matches!(
            self,
            Self::Read
                | Self::ReadAfter(_)
                | Self::Step(Step::Lock(_) | Step::Abort(..) | Step::Inspect(..) | Step::Freeze)
        ) && !self.updates().iter().any(Update::replies_value)
    }

    /// The change to make when the key is unlocked. `is_first`: none but reads wait before it.
    #[must_use]
    pub fn after(self, lock: KeyLock, is_first: bool) -> Self {
        if is_first && let Self::ReadUpTo(bytes_max, _) = self {
            return Self::ReadUpTo(bytes_max, Some(lock.id));
        }
        match is_first && matches!(self, Self::Read | Self::ReadAfter(_)) {
            true => Self::ReadAfter(lock.id),
            false => self,
        }
    }

    /// The number of commands in the change, at least one.
    #[must_use]
    pub const fn count(&self) -> usize {
        match self.updates().len() {
            0 => 1,
            count => count,
        }
    }

    /// The commands that the change executes.
    #[must_use]
    pub const fn updates(&self) -> &[Update] {
        match self {
            Self::Read | Self::ReadAfter(_) | Self::Set(..) | Self::Delete | Self::Put(..) => &[],
            Self::Plain(_) | Self::Expire(_) | Self::Step(_) | Self::ReadUpTo(..) => &[],
            Self::Update(update) | Self::TryScript(update) | Self::NamedScript(update) => {
                std::slice::from_ref(update)
            }
            Self::Combined(_, updates) | Self::Together(updates) => updates.as_slice(),
            Self::Transaction(_, updates) | Self::LiveTransaction(_, updates) => updates.as_slice(),
        }
    }

    /// See [`Update::made_bytes`]. A step that brings a value from another key has the size of that.
    #[must_use]
    pub fn made_bytes(&self) -> usize {
        if let Self::Step(step) = self {
            return step.source().map_or_default(|(_, bytes)| bytes);
        }
        let made = self.updates().iter().map(Update::made_bytes);
        made.max().unwrap_or(0)
    }

    /// The long value or payload that the change brings in place of the present value.
    #[must_use]
    pub fn replacement(&self) -> Option<&Bytes> {
        let value = if let Self::Step(step) = self {
            step.replacement()
        } else {
            self.updates().iter().find_map(Update::payload)
        };
        value.filter(|value| value.len() > SLOW_BYTES)
    }

    /// The approximate size of the change in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let varied = match self {
            Self::Read | Self::ReadAfter(_) | Self::Delete | Self::Expire(_) => 0,
            Self::ReadUpTo(..) => 0,
            Self::Set(value, _) => value.len(),
            Self::Put(copied) => copied.value.len(),
            Self::Update(update) | Self::TryScript(update) | Self::NamedScript(update) => {
                update.bytes()
            }
            Self::Step(step) => step.bytes(),
            Self::Plain(write) => write.change.bytes(),
            Self::Transaction(_, updates)
            | Self::LiveTransaction(_, updates)
            | Self::Combined(_, updates)
            | Self::Together(updates) => {
                let bytes = updates.iter().map(|update| update.bytes() + OVERHEAD_BYTES);
                bytes.sum()
            }
        };
        varied + OVERHEAD_BYTES
    }
}

impl PlainSet {
    /// The change that carries out the write alone. A TTL stays relative, so that it counts from when the homes have replied.
    #[must_use]
    pub fn into_change(self, lead: Lead) -> Change {
        match self.expiry {
            Some(ExpiryArg::After(_)) => Change::Update(self.into()),
            Some(at @ ExpiryArg::At(_)) => {
                Change::Set(self.value, Some(at.moment(Millis(0), lead)))
            }
            None => Change::Set(self.value, None),
        }
    }
}

fn try_script(update: &Update, state: &mut State, context: Context<'_>) -> Reply {
    // An earlier script of the batch may have set it.
    context.limit.take_incomplete();
    let reply = update.apply(state, context);
    if context.limit.take_incomplete() | context.limit.take_outgrown() {
        Reply::Step(StepReply::Aborted)
    } else {
        reply
    }
}

/// Executes all commands, or none if they meet a limit.
fn transaction(updates: &[Update], state: &mut State, context: Context<'_>) -> Reply {
    transaction_within(
        context
            .collection_bytes_max()
            .saturating_add(REPLIES_BYTES_MAX),
        updates,
        state,
        context,
    )
}

fn transaction_within(
    bytes_max: usize,
    updates: &[Update],
    state: &mut State,
    context: Context<'_>,
) -> Reply {
    let before = state.clone();
    let mut replies = Vec::new();
    let mut bytes = 0;
    let mut memory = 0;
    // An earlier change of the batch may have set them.
    context.limit.take_exceeded();
    context.limit.take_lack_of_memory();
    for update in updates {
        let is_late = !replies.is_empty() && context.limit.is_over();
        let reply = (!is_late).then(|| update.apply(state, context));
        // If there was no time left to run a script, nothing of the transaction is applied.
        let reply = reply.filter(|_| !context.limit.take_undone());
        let Some(reply) = reply else {
            *state = before;
            context.limit.note_undone();
            return Reply::took_long(context.limit);
        };
        if update.script().is_none() {
            context.limit.on_reply(&reply);
        }
        if context.limit.take_exceeded() {
            *state = before;
            return reply.for_transaction(update.is_read(), context);
        }
        if context.limit.take_lack_of_memory() && updates.len() > 1 {
            *state = before;
            return Reply::no_room(context.bounds.headroom);
        }
        bytes += reply.bytes();
        memory += reply.decoded_memory();
        if bytes > bytes_max || memory > context.reply_bytes_max() {
            *state = before;
            return Reply::reads_too_much(bytes_max.min(context.reply_bytes_max()));
        }
        context.limit.make_room(memory);
        replies.push(reply);
    }
    Reply::Array(replies)
}

/// How a proposer encodes that a [`PlainWrite`] may have been read and replaced. No plain write has this reply otherwise.
pub const RACED: Reply = Reply::NoArray;
const OVERHEAD_BYTES: usize = 32;
/// The number of short commands that can be evaluated in less than a millisecond.
const CALLS_AT_ONCE: usize = 128;
