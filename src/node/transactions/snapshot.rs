//! Reads without locks: snapshots of several keys, and the versions for `WATCH`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout_at};

use super::allowance::LargeTurn;
use super::evaluation::{Basis, Effect};
use super::plain_reads::{PlainReader, PlainReads};
use super::remote::Needed;
use super::work::{Need, WatchedKey, Work};
use super::{KEYS_AT_ONCE, PAUSE, RetryReason, Transactions, not_applied};
use crate::consensus::{PendingUpdate, UpdateError};
use quorate_command::{Change, Reply, State, States};
use quorate_core::model::{Database, KeyLock, Kind, LARGE_COLLECTION_BYTES, Millis, lock};
use quorate_protocol::poll_hold;

/// What one attempt at a snapshot has read.
struct Found<'a> {
    states: States,
    plain: PlainReads<'a>,
    /// The versions of the keys that were read through their proposers.
    seen: Vec<WatchedKey>,
    bytes: usize,
}

/// What earlier attempts have learned. It shortens the time in which no key may change.
#[derive(Default)]
struct Earlier {
    /// After a failed attempt all keys are probably known, so the reads are confirmed before the commands run.
    has_failed: bool,
    /// The keys whose values stay on their homes. If these are read first, the other keys need no second read.
    large: BTreeSet<Bytes>,
}

impl Transactions {
    /// The content version of each key. Waits for transactions that have locked them.
    ///
    /// # Errors
    /// If one of them cannot be read.
    pub(crate) async fn sightings(&self, keys: &[Bytes]) -> Result<Vec<WatchedKey>, UpdateError> {
        let wanted = Vec::from_iter(keys.iter().map(|key| (key.clone(), Need::Version)));
        let mut sightings = Vec::with_capacity(keys.len());
        for round in wanted.chunks(KEYS_AT_ONCE) {
            for ((key, _), reply) in round.iter().zip(self.read_round(round, true).await?) {
                let seen = reply.sighting().ok_or(UpdateError::Unanswered)?;
                let kind = reply.omitted().map(|summary| summary.kind);
                sightings.push(WatchedKey {
                    key: key.clone(),
                    seen,
                    is_elusive: !seen.is_live || kind == Some(Kind::TimedHash),
                    witness: None,
                });
            }
        }
        Ok(sightings)
    }

    /// True if any of the watched keys has changed.
    pub(super) async fn is_outdated(&self, watched: &[WatchedKey]) -> Result<bool, UpdateError> {
        let keys = Vec::from_iter(watched.iter().map(|watched| watched.key.clone()));
        let mut both = watched.iter().zip(self.sightings(&keys).await?);
        self.await_witnesses(watched).await;
        Ok(!both.all(|(watched, now)| watched.is_unchanged(now.seen)))
    }

    /// Gives the witnesses time to receive the notices of homes that were silent. That takes the poll that is open, and one more.
    pub(super) async fn await_witnesses(&self, watched: &[WatchedKey]) {
        let mut end = None;
        for witness in watched.iter().filter_map(|key| key.witness.as_ref()) {
            let end = *end.get_or_insert_with(|| self.step_deadline() + 2 * poll_hold(true));
            if timeout_at(end, witness.caught_up()).await.is_err() {
                return;
            }
        }
    }

    /// Runs a transaction that only reads. `None`: it writes after all, or its keys change too often, so they must be locked.
    pub(super) async fn read(
        &self,
        work: &mut Work,
        reader: &dyn PlainReader,
        until: Instant,
    ) -> Result<Option<Reply>, UpdateError> {
        let turn = LargeTurn::new();
        let clock = &self.0.node.env.clock;
        let end = clock.monotonic() + self.0.node.timeout;
        let mut earlier = Earlier::default();
        for tries in 1..=SNAPSHOTS_MAX {
            match self
                .snapshot(work, reader, &mut earlier, until, &turn)
                .await
            {
                Ok(reply) => return Ok(reply),
                Err(RetryReason::TooLarge(result)) => return result.map(Some),
                Err(RetryReason::Unavailable(_, error) | RetryReason::Failed(error)) => {
                    return Err(error);
                }
                Err(RetryReason::NoTurn) => self.await_turn(&turn, until).await,
                Err(
                    RetryReason::Conflict
                    | RetryReason::Deadlock(_)
                    | RetryReason::Busy(..)
                    | RetryReason::TermOver,
                ) => {}
            }
            earlier.has_failed = true;
            self.0.stats.repeated.fetch_add(1, Ordering::Relaxed);
            // The more keys there are, the longer their locks would hold up writers.
            let more = work.keys.len() / (2 * KEYS_AT_ONCE);
            if tries >= SNAPSHOTS_MIN + more || (tries >= SNAPSHOTS_MIN && clock.monotonic() >= end)
            {
                break;
            }
        }
        Ok(None)
    }

    /// Reads all values, and then all versions again. If none has changed, the keys had these values at the same time,
    /// between the two reads. [Plain reads](PlainReads) mostly show that by themselves. `None`: a script writes or publishes.
    async fn snapshot(
        &self,
        work: &mut Work,
        reader: &dyn PlainReader,
        earlier: &mut Earlier,
        until: Instant,
        turn: &LargeTurn,
    ) -> Result<Option<Reply>, RetryReason> {
        let mut found = Found {
            states: States::new(Database::default()),
            plain: PlainReads::new(reader),
            seen: Vec::new(),
            bytes: 0,
        };
        // Answers about remote values hold for one time.
        let mut asked_at = None;
        let (replies, trial) = loop {
            Box::pin(self.read_unread(work, &mut found, &mut earlier.large, turn)).await?;
            let states = &mut found.states;
            let now = asked_at
                .take()
                .unwrap_or_else(|| self.0.updater.expiry_time());
            if earlier.has_failed && !found.plain.are_whole().await? {
                return Err(RetryReason::Conflict);
            }
            let mut trial = self
                .evaluate(work, Basis::Known(states, &[]), now, until)
                .await?;
            if !work.is_read && has_effects(work) {
                return Ok(None);
            }
            match std::mem::replace(&mut trial.effect, Effect::Outgrown) {
                Effect::Lacking(_) => {
                    Box::pin(self.supply(states, None, Needed::Replies(work.lacking_runs), turn))
                        .await?;
                    asked_at = Some(now);
                }
                Effect::Applied(replies, _) => break (replies, trial),
                Effect::Refused(reply) => {
                    trial.report();
                    return Ok(Some(reply));
                }
                Effect::NeedsKeys(_) => states.remote().for_each(|(_, state)| state.forget_calls()),
                Effect::Outgrown => asked_at = Some(now),
            }
        };
        let Found {
            mut plain, seen, ..
        } = found;
        let is_torn = seen.len() + plain.len() > 1
            && (!plain.are_whole().await? || self.is_outdated(&seen).await?);
        if is_torn {
            return Err(RetryReason::Conflict);
        }
        trial.report();
        Ok(Some(Reply::Array(replies)))
    }

    /// Reads the keys of a transaction that it has no state of yet.
    async fn read_unread(
        &self,
        work: &Work,
        found: &mut Found<'_>,
        large: &mut BTreeSet<Bytes>,
        turn: &LargeTurn,
    ) -> Result<(), RetryReason> {
        let unread = work
            .keys
            .iter()
            .filter(|(key, _)| found.states.of(key).is_none());
        let are_plain = PlainReads::suit(work, &self.0.node);
        let (later, first): (Vec<_>, Vec<_>) = unread
            .map(|(key, need)| (key.clone(), *need))
            .partition(|(key, _)| are_plain && !large.contains(key));
        let first = first.chunks(KEYS_AT_ONCE).map(|round| (round, false));
        let later = later.chunks(2 * KEYS_AT_ONCE).map(|round| (round, true));
        for (round, is_plain) in Vec::from_iter(first.chain(later)) {
            let is_lazy = self.room_for_copies(found.bytes, turn) == 0;
            let mut replies = vec![None; round.len()];
            if is_plain && !is_lazy {
                let keys = round.iter().map(|(key, _)| key.clone());
                replies = found.plain.read(keys.collect()).await?;
            }
            let rest = round
                .iter()
                .zip(&replies)
                .filter(|(_, reply)| reply.is_none());
            let rest = Vec::from_iter(rest.map(|(wanted, _)| wanted.clone()));
            let mut others = self.read_round(&rest, is_lazy).await?.into_iter();
            if !rest.is_empty() {
                found.plain.on_other_read();
            }
            for ((key, need), reply) in round.iter().zip(replies) {
                let is_other = reply.is_none();
                let reply = reply
                    .or_else(|| others.next())
                    .ok_or(UpdateError::Unanswered)?;
                large.extend((!is_lazy && reply.omitted().is_some()).then(|| key.clone()));
                let room = self.room_for_copies(found.bytes, turn);
                let state = self.state_of(key, *need, reply, None, room).await?;
                found.bytes += key.len() + state.copied_bytes();
                self.reserve(found.bytes, work.keys.len(), turn)?;
                found.seen.extend(is_other.then(|| WatchedKey {
                    key: key.clone(),
                    seen: state.sighting(),
                    is_elusive: false,
                    witness: None,
                }));
                found.states.insert(key.clone(), state, Millis(0));
            }
        }
        Ok(())
    }

    /// The state that a read, or this lock, has found. A value is copied from this node's store only if it fits into `room`.
    pub(super) async fn state_of(
        &self,
        key: &Bytes,
        need: Need,
        reply: Reply,
        lock: Option<KeyLock>,
        room: usize,
    ) -> Result<State, UpdateError> {
        if let Some(summary) = reply.omitted().filter(|_| need == Need::Version) {
            return Ok(State::without_value(&summary));
        }
        let updater = &self.0.updater;
        if let Some(summary) = reply.omitted() {
            // A large collection shares the memory of the store.
            let is_copied = summary.kind == Kind::String
                || summary.value_bytes <= Some(bytes_wanted(need).into());
            if is_copied && summary.value_bytes > Some(room as u64) {
                return Ok(State::remote(&summary));
            }
            return Ok(updater.own_or_remote(key, &reply, summary).await);
        }
        let state = updater
            .state_of(key, reply, lock, self.step_deadline())
            .await;
        state.map_err(not_applied)?.ok_or(UpdateError::Unanswered)
    }

    /// Reads keys at the same time. If `is_lazy`, all values stay on their homes.
    async fn read_round(
        &self,
        keys: &[(Bytes, Need)],
        is_lazy: bool,
    ) -> Result<Vec<Reply>, UpdateError> {
        if let Some(ended) = self.0.unlocking.ended(keys.iter().map(|(key, _)| key)) {
            ended.await;
        }
        let until = self.step_deadline();
        let submitted = Vec::from_iter(keys.iter().map(|(key, need)| {
            let change = Change::ReadUpTo(if is_lazy { 0 } else { bytes_wanted(*need) }, None);
            (key, change.clone(), self.0.updater.submit(key, change))
        }));
        let mut replies = Vec::with_capacity(keys.len());
        for (key, change, pending) in submitted {
            replies.push(self.finish_read(key, change, pending, until).await?);
        }
        Ok(replies)
    }

    /// Waits for a read, and repeats it if its reply is lost.
    pub(super) async fn finish_read(
        &self,
        key: &Bytes,
        change: Change,
        mut pending: Result<PendingUpdate, UpdateError>,
        until: Instant,
    ) -> Result<Reply, UpdateError> {
        loop {
            match pending?.await.unwrap_or(Err(UpdateError::Unanswered)) {
                Err(UpdateError::Uncertain | UpdateError::AnswerLost)
                    if self.0.node.env.clock.monotonic() < until =>
                {
                    sleep(PAUSE).await;
                    pending = self.0.updater.submit(key, change.clone());
                }
                reply => return reply.map_err(not_applied),
            }
        }
    }
}

/// Whether the last run has written or published something.
fn has_effects(work: &Work) -> bool {
    let notes = lock(&work.notes);
    notes.host.has_written() || !notes.messages.is_empty()
}

/// Up to which length a read or a lock returns the value. A longer one stays on its homes.
pub(super) fn bytes_wanted(need: Need) -> u32 {
    match need {
        Need::Version => 0,
        Need::Whole => u32::MAX,
        Need::Value => LARGE_COLLECTION_BYTES as u32 - 1,
    }
}

/// So often a transaction that only reads is tried without locks: at least, and at most.
const SNAPSHOTS_MIN: usize = 2;
const SNAPSHOTS_MAX: usize = 12;
