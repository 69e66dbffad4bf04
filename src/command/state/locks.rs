//! The steps of a transaction on several keys, as changes of one key each: see `node/transactions`.
//!
//! Each step has the same result if it is applied again, so that a node that does not know whether it was applied
//! repeats it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::decision;
use super::remote::{Original, RemoteCalls};
use crate::{Context, Held, Reply, State, StepReply, Write};
use quorate_core::model::{KeyLock, Millis, Stamp, StoredCollection, TransactionId, changes};

/// A step of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Lock the key, and return its value as [`Reply::Seen`].
    #[serde(rename = "l")]
    Lock(KeyLock),
    /// Lock the key, and return its value unless that has more bytes than this: see [`StepReply::Omitted`].
    #[serde(rename = "L")]
    LockUpTo(KeyLock, u32),
    /// Remove the lock of this transaction, if the key has it, and write the value.
    #[serde(rename = "u")]
    Unlock(TransactionId, Write),
    /// Unlock the key and write the value, like `Unlock`. If that changes the content, the reply is that of a read without
    /// the value.
    #[serde(rename = "U")]
    UnlockAndShow(TransactionId, Write),
    /// On a decision record: commit the transaction with this number and these writes, unless it was aborted.
    #[serde(rename = "c")]
    Commit(u64, Vec<(Bytes, Write)>),
    /// On a decision record: abort the transaction, unless it was committed. A term keeps its commits, and gets no more. Replies
    /// like `Inspect`.
    #[serde(rename = "a")]
    Abort(u64, Bytes),
    /// On a decision record: forget what the transaction has written, because all keys are unlocked.
    #[serde(rename = "f")]
    Finish(u64),
    /// On a decision record: return what is decided, and what the transaction has written to this key.
    #[serde(rename = "d")]
    Inspect(u64, Bytes),
    /// Does nothing, after which a stand-in delivers this write as a plain hint. For 0.4.0; goes in 0.6.0.
    #[serde(rename = "r")]
    Replay(Box<(Stamp, Option<Bytes>, Option<Millis>)>),
    /// Evaluate commands on a copy of the value, whether it is locked or not.
    #[serde(rename = "e")]
    Evaluate(Box<RemoteCalls>),
    /// On a decision record: commit this group of the term with this number, unless the term is closed. The writes are
    /// those of all its groups so far. Replies with [`StepReply::Commits`].
    #[serde(rename = "t")]
    Extend(u64, u32, Vec<(Bytes, Write)>),
    /// On a decision record: close the term, as `Abort` does. Replies with [`StepReply::Commits`].
    #[serde(rename = "T")]
    Close(u64),
    /// On a ledger: admit no further forwarded transactions, and return its value. Unlike other steps, it waits for a lock.
    #[serde(rename = "s")]
    Freeze,
    /// On a [stage](super::given): keep this value. Replies with [`Reply::Seen`] without the bytes, and with nil if there is none.
    #[serde(rename = "g")]
    Stage(Option<Held>),
    /// `Stage` with the value of a locked key; with none if that has other content by now.
    #[serde(rename = "G")]
    StageFrom(Box<Original>),
}

impl Step {
    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Reply {
        let owner = state.lock().map(|lock| lock.id);
        let reply = self.take(state, context);
        let unlocks =
            matches!(self, Self::Unlock(id, _) | Self::UnlockAndShow(id, _) if owner == Some(*id));
        assert!(
            owner.is_none() || unlocks || state.lock().map(|lock| lock.id) == owner,
            "only its transaction ends a lock"
        );
        reply
    }

    fn take(&self, state: &mut State, context: Context<'_>) -> Reply {
        let reply = match self {
            Self::Replay(_) => return Reply::Ok,
            Self::Evaluate(calls) => return calls.apply(state, context),
            Self::Lock(lock) => return lock_key(state, *lock, u32::MAX),
            Self::LockUpTo(lock, bytes_max) => return lock_key(state, *lock, *bytes_max),
            Self::Unlock(id, write) => {
                let is_locked = state.lock().is_some_and(|lock| lock.id == *id);
                if is_locked && let Err(damaged) = state.unlock(write, context.now) {
                    return Reply::Error(damaged.to_string());
                }
                StepReply::Unlocked(is_locked)
            }
            Self::UnlockAndShow(id, write) => {
                let before = state.show(0).sighting().map(|seen| seen.version);
                let unlocked = Self::Unlock(*id, write.clone()).apply(state, context);
                let after = state.show(0);
                return if after.sighting().map(|seen| seen.version) == before {
                    unlocked
                } else {
                    after
                };
            }
            Self::Freeze => return freeze(state),
            Self::Stage(held) => return state.stage(held.as_ref()),
            // Its proposer turns it into a `Stage`.
            Self::StageFrom(_) => return Reply::Nil,
            Self::Commit(number, writes) => decision::commit(state, *number, writes, context.now),
            Self::Abort(number, key) => decision::abort(state, *number, key, context.now),
            Self::Finish(number) => decision::finish(state, *number, context.now),
            Self::Inspect(number, key) => decision::inspect(state, *number, key),
            Self::Extend(number, group, writes) => {
                decision::extend(state, *number, *group, writes, context.now)
            }
            Self::Close(number) => decision::close(state, *number, context.now),
        };
        Reply::Step(reply)
    }

    /// Whether the step leaves nearly all entries of a large collection untouched.
    pub(crate) fn is_local_on(&self, stored: &StoredCollection) -> bool {
        match self {
            Self::Evaluate(calls) => calls.updates().all(|update| update.is_quick_on(stored)),
            Self::LockUpTo(_, bytes_max) => *bytes_max as usize <= LOCAL_BYTES,
            Self::Unlock(_, Write::Change(change))
            | Self::UnlockAndShow(_, Write::Change(change)) => {
                let changes = changes(&change.value).unwrap_or_default();
                let removed: usize = changes.iter().map(|(_, removed, _)| removed).sum();
                removed + change.value.len() <= LOCAL_BYTES
            }
            Self::Unlock(_, write) | Self::UnlockAndShow(_, write) => write.bytes() == 0,
            Self::Lock(_) | Self::Commit(..) | Self::Abort(..) => false,
            Self::Finish(_) | Self::Inspect(..) | Self::Replay(_) => false,
            Self::Extend(..) | Self::Close(_) | Self::Freeze => false,
            Self::Stage(_) | Self::StageFrom(_) => false,
        }
    }

    /// What the step writes, if it is an unlock.
    pub(crate) const fn write(&self) -> Option<&Write> {
        if let Self::Unlock(_, write) | Self::UnlockAndShow(_, write) = self {
            Some(write)
        } else {
            None
        }
    }

    /// The whole value that the step writes.
    pub(crate) const fn replacement(&self) -> Option<&Bytes> {
        if let Self::Stage(Some(held)) = self {
            Some(&held.value)
        } else if let Some(Write::Set(written)) = self.write() {
            Some(&written.value)
        } else {
            None
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Lock(_) | Self::LockUpTo(..) | Self::Finish(_) => 0,
            Self::Close(_) | Self::Freeze => 0,
            Self::Unlock(_, write) | Self::UnlockAndShow(_, write) => write.bytes(),
            Self::Evaluate(calls) => calls.bytes(),
            Self::Stage(held) => held.as_ref().map_or_default(|held| held.value.len()),
            Self::StageFrom(original) => original.key.len() + original.calls.bytes(),
            Self::Replay(write) => write.1.as_ref().map_or_default(Bytes::len),
            Self::Commit(_, writes) | Self::Extend(_, _, writes) => {
                let bytes = writes.iter().map(|(key, write)| key.len() + write.bytes());
                bytes.sum()
            }
            Self::Abort(_, key) | Self::Inspect(_, key) => key.len(),
        }
    }
}

fn lock_key(state: &mut State, lock: KeyLock, bytes_max: u32) -> Reply {
    match state.lock() {
        Some(other) if other.id != lock.id => return Reply::Step(StepReply::Locked(other)),
        Some(_) => {}
        None => state.set_lock(lock),
    }
    state.show(bytes_max)
}

/// Clears the first byte of a ledger, and returns its value.
fn freeze(state: &mut State) -> Reply {
    if let Some(lock) = state.lock() {
        return Reply::Step(StepReply::Locked(lock));
    }
    let Some(mut held) = state.whole() else {
        return Reply::Nil;
    };
    if let [1, rest @ ..] = &held.value[..] {
        held.value = [&[0], rest].concat().into();
        state.edit(Some(held.clone()));
    }
    Reply::Bulk(held.value)
}

/// Entries of this total length are copied or changed in less than a millisecond.
pub(crate) const LOCAL_BYTES: usize = 8 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Limit};
    use quorate_core::model::{HlcTime, Kind, Millis, NodeTag};

    #[test]
    fn a_read_waits_for_one_transaction_only() {
        let context = Context {
            now: Millis(0),
            lead: quorate_core::model::Lead::NONE,
            database: quorate_core::model::Database::default(),
            value_bytes_max: 100,
            bounds: &crate::Bounds::PLAIN,
            seed: 0,
            limit: &Limit::at_once(),
        };
        let lock = |number| KeyLock {
            id: TransactionId {
                coordinator: NodeTag(1),
                slot: 0,
                number,
            },
            begun: HlcTime(0),
        };
        let mut state = State::default();
        Change::of("SET k v").make(&mut state, context);
        Change::Step(Step::Lock(lock(2))).make(&mut state, context);
        let is_locked = Reply::Step(StepReply::Locked(lock(2)));
        let write = Change::of("SET k w");
        for waiting in [
            Change::Read,
            Change::Read.after(lock(2), true),
            Change::Read.after(lock(1), false),
            write.after(lock(1), true),
        ] {
            assert_eq!(waiting.make(&mut state, context), is_locked, "{waiting:?}");
        }
        let reply = Change::Read.after(lock(1), true).make(&mut state, context);
        let value = Bytes::from_static(b"v");
        assert_eq!(reply, Reply::Seen(Some((value, Kind::String, None)), None));
        assert_eq!(state.lock(), Some(lock(2)));
    }
}
