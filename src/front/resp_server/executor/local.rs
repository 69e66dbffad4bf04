//! Commands on a node that is the only one in its ring: they run directly on its store, without a plan.

use bytes::Bytes;

use crate::resp_server::plan::VALUES_BYTES_MAX;
use crate::resp_server::replies::retry::Retry;
use crate::resp_server::replies::{
    Outcomes, RingTime, Shape, count_read, encode, encode_reply, one,
};
use crate::resp_server::stats::RespStats;
use quorate_command::{DataCommand, Held, Keys, Needs, State, Update, WRONG_TYPE};
use quorate_core::model::{Kind, LargeCollection, LockedValue, Millis};
use quorate_core::resp::Encoder;
use quorate_core::wire::Refusal;
use quorate_net::LARGE_BYTES;
use quorate_node::coordinator::{Local, LocalKey, Outcome, RequestError};
use quorate_protocol::QuorumNotMet;

/// What is known of the request that a command came in.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestFacts {
    pub(crate) bytes: usize,
    /// The hash of the request's first argument, if it was prefetched: see [`LocalKey::hash`].
    pub(crate) hash: Option<u64>,
}

/// Runs a command directly on the store. Returns whether it succeeded. `None`: it is too large for
/// that, and nothing was done.
pub(super) fn run_local(
    local: &Local<'_>,
    command: &DataCommand<'_>,
    RequestFacts { bytes, hash }: RequestFacts,
    now: Millis,
    stats: &RespStats,
    reply: &mut Encoder<'_>,
) -> Option<bool> {
    let is_set = matches!(command, DataCommand::Set { .. } | DataCommand::MSet { .. });
    if local.is_slowed(bytes) || (is_set && !local.takes(bytes)) {
        return None;
    }
    let first = |name| LocalKey { name, hash };
    let (outcomes, shape): (Outcomes, _) = match *command {
        // Values go straight from the store into the output.
        DataCommand::Get { key } => {
            return get(local, first(key), true, stats, reply).then_some(true);
        }
        DataCommand::MGet { keys } => return get_all(local, keys, stats, reply),
        DataCommand::Set { key, set: write } if write.value.len() < LARGE_BYTES => {
            let expires_at = write.expiry.map(|expiry| expiry.moment(now, local.lead()));
            let outcome = set(local, first(key), write.value, expires_at)?;
            (one(outcome), Shape::Ok)
        }
        DataCommand::MSet { pairs }
            if pairs.len() <= WRITTEN_KEYS_MAX && bytes <= VALUES_BYTES_MAX =>
        {
            local.write_together(pairs.iter().map(|(key, value)| (key, Some(value))))?;
            (one(Outcome::Written), Shape::Ok)
        }
        DataCommand::Del { keys } if keys.len() == 1 => {
            (one(delete(local, keys.iter().next()?)?), Shape::Count)
        }
        DataCommand::Del { keys } if keys.len() <= WRITTEN_KEYS_MAX => {
            let deleted = local.write_together(keys.iter().map(|key| (key, None)))?;
            reply.integer(deleted as i64);
            return Some(true);
        }
        DataCommand::Exists { keys } if keys.len() <= KEYS_MAX => {
            let look = || Option::<Outcomes>::from_iter(keys.iter().map(|key| summary(local, key)));
            let summaries =
                look().filter(|first| keys.len() == 1 || look().as_ref() == Some(first));
            (summaries?, Shape::Count)
        }
        DataCommand::Update { key, ref update } => match update.needs() {
            Needs::Summary(query) => (one(summary(local, key)?), Shape::Known(query)),
            Needs::Value => return answer(local, key, update, now, stats, reply),
            Needs::Expiry(expiry) => match expiry.map(|expiry| expiry.moment(now, local.lead())) {
                // An expiry in the past deletes the key, as in Redis.
                Some(at) if at <= now => (one(delete(local, key)?), Shape::Count),
                Some(at) => (one(expire(local, key, Some(at))?), Shape::Count),
                None => (one(expire(local, key, None)?), Shape::Persisted),
            },
            Needs::Consensus => {
                let updated = local.update(first(key), update)?.map(Outcome::Updated);
                (one(updated.unwrap_or_else(refused)), Shape::Update)
            }
        },
        DataCommand::Set { .. }
        | DataCommand::MSet { .. }
        | DataCommand::Del { .. }
        | DataCommand::Exists { .. }
        | DataCommand::MultiKey(_) => return None,
        // A script would block other connections.
        DataCommand::Script { .. } | DataCommand::NamedScript { .. } => return None,
    };
    let time = RingTime::of(now, local.lead());
    Some(encode(&outcomes, shape, time, stats, Retry::NEVER, reply).is_none())
}

/// Encodes the values of an `MGET`. `None`: they are too many or too long, or one is being changed.
fn get_all(
    local: &Local<'_>,
    keys: Keys<'_>,
    stats: &RespStats,
    reply: &mut Encoder<'_>,
) -> Option<bool> {
    if keys.len() > KEYS_MAX {
        return None;
    }
    let before = Vec::from_iter(keys.iter().map(|key| local.summary(key)));
    let held = || before.iter().flatten();
    if held().filter_map(|held| held.value_bytes).sum::<u64>() > VALUES_BYTES_MAX as u64
        || held().any(|held| held.kind == Kind::Locked)
    {
        return None;
    }
    // If no key has changed between the two looks, the values are of one moment.
    let is_whole = reply.attempt(|reply| {
        reply.array(keys.len());
        keys.iter()
            .for_each(|key| _ = get(local, key.into(), false, stats, reply));
        keys.iter().map(|key| local.summary(key)).eq(before)
    });
    is_whole.then_some(true)
}

/// Answers a read of a value, from a copy unless a short part is enough. `None`: the value or the reply is too long.
fn answer(
    local: &Local<'_>,
    key: &[u8],
    update: &Update,
    now: Millis,
    stats: &RespStats,
    reply: &mut Encoder<'_>,
) -> Option<bool> {
    let large = local.collection(key);
    let is_quick = |large: &LargeCollection| {
        large.entries().kind != Kind::Locked && update.is_quick_on(large.entries())
    };
    let is_long = |large: &LargeCollection| large.entries().bytes() >= LARGE_BYTES;
    if large
        .as_ref()
        .is_some_and(|large| is_long(large) && !is_quick(large))
    {
        return None;
    }
    if let Some(large) = large.filter(is_quick) {
        let answer = local.answer(update, State::from(large), now);
        if answer.bytes() > LARGE_BYTES {
            return None;
        }
        count_read(stats, true);
        encode_reply(&answer, reply);
        return Some(true);
    }
    let read = local.get(key.into(), |record| {
        let Some((value, kind)) = record else {
            return Some(None);
        };
        if kind == Kind::Locked {
            return None;
        }
        let work = kind.work_bytes(value.len());
        let is_short = value.len() < LARGE_BYTES && !update.is_slow(work);
        is_short.then(|| {
            Some(Held {
                value: Bytes::copy_from_slice(value),
                kind,
                expires_at: None,
            })
        })
    })?;
    let is_hit = read.is_some();
    let answer = local.answer(update, read.into(), now);
    // The same field may be requested many times. Such a reply must be sent in parts.
    if answer.bytes() > LARGE_BYTES {
        return None;
    }
    count_read(stats, is_hit);
    encode_reply(&answer, reply);
    Some(true)
}

/// The summary of a key: everything but its value. `None`: an update is needed.
fn summary(local: &Local<'_>, key: &[u8]) -> Option<Outcome> {
    let held = local.summary(key);
    let is_clear = held.is_none_or(|held| held.kind.is_clear(false));
    is_clear.then_some(Outcome::Summary(held))
}

/// Encodes a value. A collection is null, or an error if `is_strict`. Returns false, without a reply, if `is_strict` and the
/// value is long, so that it must be sent in parts, or locked.
#[inline(always)]
fn get(
    local: &Local<'_>,
    key: LocalKey<'_>,
    is_strict: bool,
    stats: &RespStats,
    reply: &mut Encoder<'_>,
) -> bool {
    local.get(key, |record| {
        let is_late =
            |(value, kind): (&[u8], Kind)| value.len() >= LARGE_BYTES || kind == Kind::Locked;
        if is_strict && record.is_some_and(is_late) {
            return false;
        }
        let record = match record {
            // It was locked a moment ago.
            Some((value, Kind::Locked)) => LockedValue::behind(value),
            record => record,
        };
        count_read(stats, record.is_some());
        match record {
            Some((value, Kind::String)) => reply.bulk(value),
            Some(_) if is_strict => reply.error(WRONG_TYPE),
            Some(_) | None => reply.null(),
        }
        true
    })
}

fn set(
    local: &Local<'_>,
    key: LocalKey<'_>,
    value: &[u8],
    expires_at: Option<Millis>,
) -> Option<Outcome> {
    let written = local.write(key, Some(value), expires_at).transpose()?;
    Some(written.map_or_else(refused, |_| Outcome::Written))
}

fn delete(local: &Local<'_>, key: &[u8]) -> Option<Outcome> {
    let deleted = local.write(key.into(), None, None).transpose()?;
    Some(deleted.map_or_else(refused, Outcome::Deleted))
}

/// Sets or removes the expiry of a key. `None`: only an update can do that, as the key is locked or has fields that
/// expire.
fn expire(local: &Local<'_>, key: &[u8], at: Option<Millis>) -> Option<Outcome> {
    match local.change_expiry(key, at) {
        Ok((Some(held), _)) if !held.kind.is_clear(false) => None,
        Ok((held, before)) => Some(Outcome::Expiry {
            existed: held.is_some_and(|summary| {
                summary.value_bytes.is_some() && summary.kind != Kind::Pending
            }),
            had_end: before.is_some(),
        }),
        Err(refusal) => Some(refused(refusal)),
    }
}

fn refused(refusal: Refusal) -> Outcome {
    Outcome::Failed(RequestError::Write(QuorumNotMet {
        need: 1,
        got: 0,
        refusal: Some(refusal),
    }))
}

/// The most keys of a command that runs directly on the store. They take about a tenth of a millisecond, without
/// yielding.
const KEYS_MAX: usize = 256;
/// The most keys of an `MSET` or `DEL` that runs directly on the store. They take a few milliseconds, and far longer with locks.
const WRITTEN_KEYS_MAX: usize = 4_096;
