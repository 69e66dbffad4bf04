//! From a value to a payload.

use super::footer::{REDIS_2_6, REDIS_4, VALKEY_9};
use super::output::RdbOutput;
use super::{dump_stream, ziplist};
use crate::Held;
use crate::rdb::codes::types;
use quorate_core::model::{
    Collected, Collection, FieldExpiries, Fields, Kind, Lead, Millis, Ranking, Score,
    StoredCollection,
};

/// The payload of a value as [`State::whole`](crate::State::whole) returns it, in time and memory proportional to its size.
/// Hash fields that have expired by `now` are left out.
///
/// It has the plainest encoding and the lowest version that hold the value, so that most servers restore it. Redis and
/// Valkey have no common format for hash fields that expire: those get Valkey's.
///
/// `None`: the value is damaged, all its fields have expired, or Redis has no such kind. A mergeable value or a cache entry
/// must be given as the string or set that clients see.
#[must_use]
pub fn dump(held: &Held, now: Millis, lead: Lead) -> Option<Vec<u8>> {
    if held.kind == Kind::String {
        let mut out = RdbOutput::new(types::STRING, REDIS_2_6, lead);
        out.string(&held.value);
        return Some(out.finish());
    }
    let stored = StoredCollection::decode(held.kind, &held.value)?;
    if held.kind == Kind::Locked || stored.collection.count() == 0 {
        return None;
    }
    let out = match &stored.collection {
        Collection::List(elements) if elements.bytes() > ziplist::BLOCK_BYTES => {
            ziplist::write(elements, lead)
        }
        Collection::List(elements) => names(types::LIST, elements, lead),
        Collection::Set(members) => names(types::SET, members, lead),
        Collection::SortedSet(ranking) => sorted_set(ranking, lead)?,
        Collection::Hash(fields) => hash(fields, &stored.expiries.unwrap_or_default(), now, lead)?,
        Collection::Stream(stream) => dump_stream::write(stream, lead),
        Collection::String(_) => return None,
    };
    Some(out.finish())
}

fn names(code: u8, collection: &impl Collected, lead: Lead) -> RdbOutput {
    let mut out = RdbOutput::new(code, REDIS_2_6, lead);
    out.count(collection.len());
    collection.entries().for_each(|(name, _)| out.string(name));
    out
}

fn sorted_set(ranking: &Ranking, lead: Lead) -> Option<RdbOutput> {
    let mut out = RdbOutput::new(types::ZSET_2, REDIS_4, lead);
    out.count(ranking.len());
    for (member, score) in ranking.entries() {
        out.string(member);
        out.raw(&Score::decode(score)?.get().to_le_bytes());
    }
    Some(out)
}

fn hash(fields: &Fields, expiries: &FieldExpiries, now: Millis, lead: Lead) -> Option<RdbOutput> {
    let is_timed = expiries.next(now).is_some();
    let mut out = if is_timed {
        RdbOutput::new(types::HASH_2, VALKEY_9, lead)
    } else {
        RdbOutput::new(types::HASH, REDIS_2_6, lead)
    };
    let live = fields
        .entries()
        .map(|(name, value)| (name, value, expiries.get(name)))
        .filter(|(.., at)| at.is_none_or(|at| at > now));
    out.count(Some(live.clone().count()).filter(|count| *count > 0)?);
    for (name, value, at) in live {
        out.string(name);
        out.string(value);
        if is_timed {
            out.time(at);
        }
    }
    Some(out)
}
