//! `QUORATE EXPORT`: a page of keys with their values, at one read for each.
//!
//! The reply is the next cursor and a list. An entry is `[key, type, expiry or -1, value]`, or only `[key]` if the client has
//! to read it with other commands: it is large, mergeable or locked, its fields expire, or the user may not read it.

use bytes::Bytes;
use futures_util::FutureExt;

use super::keys::{KeysError, Of, matching};
use crate::resp_server::Shared;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::state::session::Session;
use quorate_command::{Command, Cursor, Reply, Rights, State};
use quorate_core::model::{Database, Kind, Lead, Level, Millis};
use quorate_core::resp::KeptRequest;
use quorate_core::wire::KeyQuery;
use quorate_node::coordinator::{Action, Outcome, Request};
use quorate_node::ring_wide::Keyspace;
use quorate_protocol::FoundKey;

/// Replies with a page. Returns whether it succeeded.
pub(super) async fn send_page(
    cursor: u64,
    pattern: &[u8],
    session: &Session,
    shared: &Shared,
    mut out: Replier<'_>,
) -> bool {
    let coordinator = &shared.coordinator;
    let database = session.database();
    let wanted = KeyQuery {
        database: database.number(),
        pattern: Some(Bytes::copy_from_slice(pattern)),
        kind: None,
    };
    let of = Of {
        coordinator,
        listings: &shared.listings,
        wanted: &wanted,
        database,
    };
    let (mut keys, next) = match matching(of, cursor, PAGE_KEYS).boxed().await {
        Ok(page) => page,
        Err(KeysError::Request(error)) => return out.error(&out.retry.error(error)),
        Err(error) => return out.error(&error.to_string()),
    };
    let position = |found: &FoundKey| Keyspace::of(coordinator).position(&database.key(&found.key));
    let next = end_where_full(&mut keys, position).map_or(next, |end| end.0);
    let mut room = PAGE_BYTES;
    let mut requests = Vec::new();
    let mut entries = Vec::new();
    for found in keys {
        let key = Bytes::copy_from_slice(&database.key(&found.key));
        let is_read = found.value_bytes <= room.min(VALUE_BYTES_MAX)
            && !coordinator.is_mergeable(&key)
            && !matches!(found.kind, Kind::TimedHash | Kind::Stream)
            && WHOLE_READS.iter().any(|(kind, _)| *kind == found.kind)
            && may_read(&found.key, found.kind, session.limits());
        if is_read {
            room -= found.value_bytes;
            requests.push(Request {
                key,
                action: Action::Dump,
                level: Level::Quorum,
                is_sloppy: false,
            });
        }
        entries.push((found, is_read));
    }
    let mut requests = requests.into_iter();
    let mut values = coordinator.stream(&mut requests, HELD_BYTES);
    values.omit_events();
    let mut head = out.encoder();
    head.array(2);
    head.bulk(next.to_string().as_bytes());
    head.array(entries.len());
    let now = shared.coordinator.node().ring_time();
    for (found, is_read) in entries {
        let outcome = if is_read {
            values.next().boxed().await
        } else {
            None
        };
        out.send(&entry(found, outcome, now, shared.env.clock.lead()))
            .await;
        out.output.relieve().await;
        if out.output.closed().is_some() {
            break;
        }
    }
    true
}

/// Leaves the keys whose values do not fit to the next page, and returns its cursor. The first position always stays.
fn end_where_full(
    keys: &mut Vec<FoundKey>,
    position: impl Fn(&FoundKey) -> Cursor,
) -> Option<Cursor> {
    let mut bytes = 0;
    let mut small = keys
        .iter()
        .filter(|found| found.value_bytes <= VALUE_BYTES_MAX);
    let end = position(small.find(|found| {
        bytes += found.value_bytes;
        bytes > PAGE_BYTES && position(found) > position(&keys[0])
    })?);
    keys.retain(|found| position(found) < end);
    Some(end)
}

fn entry(found: FoundKey, outcome: Option<Outcome>, now: Millis, lead: Lead) -> Reply {
    let Some((value, expires_at)) = outcome.and_then(|outcome| dumped(found.kind, outcome, now))
    else {
        return Reply::Array(vec![Reply::Bulk(found.key)]);
    };
    let expires_at = expires_at.and_then(|at| i64::try_from(lead.to_civil(at).0).ok());
    Reply::Array(vec![
        Reply::Bulk(found.key),
        Reply::bulk(found.kind.name().as_bytes()),
        Reply::Integer(expires_at.unwrap_or(-1)),
        value,
    ])
}

/// The value and its expiry. `None`: the read has failed, or has found another kind than the listing did.
fn dumped(listed: Kind, outcome: Outcome, now: Millis) -> Option<(Reply, Option<Millis>)> {
    let Outcome::Answered(replies) = outcome else {
        return None;
    };
    let [seen @ Reply::Seen(Some((value, kind, expires_at)), _)] = &replies[..] else {
        return None;
    };
    let value = match *kind {
        kind if kind != listed => return None,
        Kind::String => Reply::Bulk(value.clone()),
        kind => elements(kind, State::of_reply(seen, None)?, now)?,
    };
    Some((value, *expires_at))
}

fn elements(kind: Kind, state: State, now: Millis) -> Option<Reply> {
    let request = whole_read(kind, b"key")?;
    let Ok(Command::Data(_, command)) = Command::parse(request.args()) else {
        return None;
    };
    let (_, read) = command.update()?;
    Some(read.answer(state, now, Lead::NONE, 0, PAGE_BYTES as usize))
        .filter(|reply| !matches!(reply, Reply::Error(_)))
}

/// Whether the user may run the ordinary command that shows all of a value.
pub(super) fn may_read(key: &[u8], kind: Kind, rights: Option<&Rights>) -> bool {
    rights
        .is_none_or(|rights| whole_read(kind, key).is_some_and(|request| allows(rights, &request)))
}

pub(super) fn may_select(database: Database, rights: Option<&Rights>) -> bool {
    let request = || KeptRequest::of_words(&[b"SELECT", database.number().to_string().as_bytes()]);
    rights.is_none_or(|rights| allows(rights, &request()))
}

fn allows(rights: &Rights, request: &KeptRequest) -> bool {
    let parsed = Command::parse(request.args());
    parsed.is_ok() && rights.check_parsed(&parsed, request.args()).is_ok()
}

fn whole_read(kind: Kind, key: &[u8]) -> Option<KeptRequest> {
    let (_, words) = WHOLE_READS.iter().find(|(own, _)| *own == kind)?;
    let mut words = Vec::from_iter(words.iter().map(|word| word.as_bytes()));
    words.insert(1, key);
    Some(KeptRequest::of_words(&words))
}

/// For each kind of value, the command that reads all of it, without the key argument.
const WHOLE_READS: [(Kind, &[&str]); 7] = [
    (Kind::TimedHash, &["HGETALL"]),
    (Kind::Stream, &["XRANGE", "-", "+"]),
    (Kind::String, &["GET"]),
    (Kind::Hash, &["HGETALL"]),
    (Kind::Set, &["SMEMBERS"]),
    (Kind::SortedSet, &["ZRANGE", "0", "-1", "WITHSCORES"]),
    (Kind::List, &["LRANGE", "0", "-1"]),
];
const PAGE_KEYS: usize = 2_000;
/// The limit on the bytes of values in one page, which the client holds at once. This node holds only [`HELD_BYTES`] of
/// them at a time.
const PAGE_BYTES: u64 = 4 << 20;
const HELD_BYTES: usize = 1 << 20;
const VALUE_BYTES_MAX: u64 = 256 << 10;
