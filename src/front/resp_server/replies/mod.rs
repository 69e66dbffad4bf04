//! Turns outcomes into replies.

pub(crate) mod replier;
pub(crate) mod retry;
mod streams;

use futures_util::future::BoxFuture;
use smallvec::SmallVec;

use self::retry::Retry;
use crate::resp_server::buffers::output::Output;
use crate::resp_server::stats::RespStats;
use quorate_command::{Known, MetadataQuery, Part, Reply, Show, Shown, Typed, WRONG_TYPE};
use quorate_core::model::{Lead, Millis, Summary};
use quorate_core::resp::{Encoder, Protocol};
use quorate_node::consensus::UpdateError;
use quorate_node::coordinator::{Outcome, RequestError};

/// A pattern for the outcomes of plain reads and writes that have succeeded.
macro_rules! plain_outcome {
    () => {
        Outcome::Value(_)
            | Outcome::Collection(..)
            | Outcome::Large(_)
            | Outcome::WrongType
            | Outcome::Summary(_)
            | Outcome::Answered(_)
            | Outcome::Written
            | Outcome::Deleted(_)
            | Outcome::Expiry { .. }
    };
}
pub(crate) use plain_outcome;

/// The time by which TTLs and expiries are shown.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RingTime {
    now: Millis,
    lead: Lead,
}

impl RingTime {
    pub(crate) const fn of(now: Millis, lead: Lead) -> Self {
        Self { now, lead }
    }
}

/// How outcomes become a reply.
#[derive(Debug, Clone)]
pub(crate) enum Shape {
    Value,
    Values,
    Ok,
    Count,
    Persisted,
    /// Answered from the summary of the value.
    Known(MetadataQuery),
    /// The plan's query with this index, answered from the value.
    Answer(usize),
    /// The plan's query with this index, answered from the value that was read for the previous command.
    AnswerAgain(usize),
    Update,
}

/// Encodes the reply to one command. Returns the first outcome that is an error, with its index.
#[warn(clippy::wildcard_enum_match_arm)]
pub(crate) fn encode(
    outcomes: &[Outcome],
    shape: Shape,
    time: RingTime,
    stats: &RespStats,
    retry: Retry,
    reply: &mut Encoder<'_>,
) -> Option<(usize, RequestError)> {
    let mut numbered = outcomes.iter().enumerate();
    let failed = numbered.find_map(|(place, outcome)| match outcome {
        Outcome::Failed(error) => Some((place, *error)),
        Outcome::Updated(_) | plain_outcome!() => None,
    });
    if let Some((_, error)) = failed {
        // A `SET` becomes an update after some homes may have taken it.
        let may_be_stored = matches!(
            (&shape, error),
            (
                Shape::Ok,
                RequestError::Update(UpdateError::Busy | UpdateError::Locked)
            )
        );
        let retry = if may_be_stored { Retry::NEVER } else { retry };
        reply.error(&retry.error(error));
        return failed;
    }
    if !matches!(shape, Shape::Known(MetadataQuery::Usage(_))) {
        outcomes
            .iter()
            .for_each(|outcome| count_lookup(stats, outcome));
    }
    match shape {
        Shape::Value => outcomes
            .iter()
            .for_each(|outcome| encode_value(outcome, true, stats, reply)),
        Shape::Values => {
            reply.array(outcomes.len());
            outcomes
                .iter()
                .for_each(|outcome| encode_value(outcome, false, stats, reply));
        }
        Shape::Ok => reply.simple("OK"),
        Shape::Count => {
            let counted = outcomes.iter().filter(|outcome| counts(outcome)).count();
            reply.integer(counted as i64);
        }
        Shape::Persisted => {
            let is_persisted = matches!(
                outcomes,
                [Outcome::Expiry {
                    existed: true,
                    had_end: true
                }]
            );
            reply.integer(i64::from(is_persisted));
        }
        Shape::Known(query) => {
            let known = looked(outcomes).map(Known::from);
            encode_reply(&query.reply(known, time.now, time.lead), reply);
        }
        // Sent in parts, see [`send`].
        Shape::Answer(_) | Shape::AnswerAgain(_) => reply.null(),
        Shape::Update => match outcomes {
            [Outcome::Updated(update)] => encode_reply(update, reply),
            [Outcome::Failed(_) | plain_outcome!()] | [] | [_, _, ..] => reply.null(),
        },
    }
    None
}

/// Encodes a value. A collection is null, or an error if `is_strict`.
#[warn(clippy::wildcard_enum_match_arm)]
pub(crate) fn encode_value(
    outcome: &Outcome,
    is_strict: bool,
    stats: &RespStats,
    reply: &mut Encoder<'_>,
) {
    count_read(stats, !matches!(outcome, Outcome::Value(None)));
    match outcome {
        Outcome::Value(Some(value)) => reply.bulk(value),
        Outcome::Collection(..) | Outcome::Large(_) | Outcome::WrongType if is_strict => {
            reply.error(WRONG_TYPE);
        }
        Outcome::Updated(_) | Outcome::Failed(_) | plain_outcome!() => reply.null(),
    }
}

/// A count as a reply.
pub(crate) fn number(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Sends the reply to an update or a read, in parts. It may contain the same value many times, and must not be copied
/// faster than the client reads it.
pub(crate) async fn send(update: &Reply, output: &mut Output, protocol: Protocol) {
    let mut open: SmallVec<_, 2> = SmallVec::from([std::slice::from_ref(update).iter()]);
    while let Some(replies) = open.last_mut() {
        match replies.next() {
            None => _ = open.pop(),
            Some(Reply::Array(replies)) => {
                output.encoder(protocol).array(replies.len());
                open.push(replies.iter());
            }
            Some(Reply::Map(pairs)) => {
                output.encoder(protocol).map(pairs.len());
                for bytes in pairs.iter().flat_map(|(field, value)| [field, value]) {
                    output.bulk(bytes, protocol).await;
                    output.relieve().await;
                    if output.closed().is_some() {
                        return;
                    }
                }
            }
            Some(nested @ (Reply::Named(_) | Reply::Rows(_))) => {
                send_nested(nested, output, protocol).await;
            }
            Some(Reply::Entries(shown)) => send_entries(shown, output, protocol).await,
            Some(Reply::StreamEntries(shown)) => {
                streams::send_entries(shown, output, protocol).await;
            }
            Some(Reply::Streams(all)) => streams::send_all(all, output, protocol).await,
            Some(Reply::Bulk(bytes)) => output.bulk(bytes, protocol).await,
            Some(reply) => encode_reply(reply, &mut output.encoder(protocol)),
        }
        if !open.is_empty() {
            output.relieve().await;
        }
        if output.closed().is_some() {
            return;
        }
    }
}

/// Sends named replies or rows. They are nested only a few levels deep.
fn send_nested<'a>(
    nested: &'a Reply,
    output: &'a mut Output,
    protocol: Protocol,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        if let Reply::Named(replies) = nested {
            output.encoder(protocol).map(replies.len());
            for (name, reply) in replies {
                output.encoder(protocol).bulk(name.as_bytes());
                send(reply, output, protocol).await;
            }
        } else if let Reply::Rows(rows) = nested {
            output.encoder(protocol).array(rows.iter().len());
            for row in rows.iter() {
                send(&row, output, protocol).await;
                output.relieve().await;
                if output.closed().is_some() {
                    return;
                }
            }
        }
    })
}

async fn send_entries(shown: &Shown, output: &mut Output, protocol: Protocol) {
    let has_pairs = start(shown, &mut output.encoder(protocol));
    for part in shown.parts(has_pairs) {
        match part {
            Part::Bytes(bytes) if bytes.len() >= output.gathers() => {
                output.bulk(&shown.share(bytes), protocol).await;
            }
            part => encode_part(&part, &mut output.encoder(protocol)),
        }
        output.relieve().await;
        if output.closed().is_some() {
            return;
        }
    }
}

/// Encodes the start of a reply with entries. Returns whether each name and its value are an array of their own.
fn start(shown: &Shown, reply: &mut Encoder<'_>) -> bool {
    let has_pairs = shown.show == Show::Pairs && reply.protocol() == Protocol::Resp3;
    match shown.show {
        Show::Names | Show::Values => reply.array(shown.len()),
        Show::Set => reply.set(shown.len()),
        Show::Map => reply.map(shown.len()),
        Show::Pairs if has_pairs => reply.array(shown.len()),
        Show::Flat | Show::Pairs => reply.array(2 * shown.len()),
    }
    has_pairs
}

fn encode_part(part: &Part<'_>, reply: &mut Encoder<'_>) {
    match part {
        Part::Pair => reply.array(2),
        Part::Bytes(bytes) => reply.bulk(bytes),
        Part::Score(text) => reply.decimal(text),
        Part::Text(text) => reply.bulk(text.as_bytes()),
    }
}

fn encode_typed(typed: &Typed, reply: &mut Encoder<'_>) {
    match typed {
        Typed::Boolean(is_so) => reply.boolean(*is_so),
        Typed::BigNumber(text) => reply.big_number(text),
        Typed::Verbatim(format, text) => reply.verbatim_of(format, text),
        Typed::Map(pairs) => {
            reply.map(pairs.len());
            for each in pairs.iter().flat_map(|(key, value)| [key, value]) {
                encode_reply(each, reply);
            }
        }
        Typed::Set(replies) => {
            reply.set(replies.len());
            replies.iter().for_each(|each| encode_reply(each, reply));
        }
    }
}

/// Encodes a reply that is short: see [`send`].
pub(crate) fn encode_reply(given: &Reply, reply: &mut Encoder<'_>) {
    match given {
        // Only nodes send steps to each other.
        Reply::Nil | Reply::Step(_) => reply.null(),
        Reply::Reported(given, _) => encode_reply(given, reply),
        Reply::NoArray => reply.null_array(),
        Reply::Decimal(text) => reply.decimal(text),
        Reply::Entries(shown) => {
            let has_pairs = start(shown, reply);
            let parts = shown.parts(has_pairs);
            parts.for_each(|part| encode_part(&part, reply));
        }
        Reply::StreamEntries(shown) => streams::encode_entries(shown, reply),
        Reply::Streams(all) => streams::encode_all(all, reply),
        Reply::Ok => reply.simple("OK"),
        Reply::Integer(number) => reply.integer(*number),
        Reply::Bulk(bytes) => reply.bulk(bytes),
        Reply::Status(text) => reply.simple(text),
        Reply::Error(text) => reply.error(text),
        Reply::Array(replies) => {
            reply.array(replies.len());
            replies.iter().for_each(|each| encode_reply(each, reply));
        }
        Reply::Named(replies) => {
            reply.map(replies.len());
            for (name, given) in replies {
                reply.bulk(name.as_bytes());
                encode_reply(given, reply);
            }
        }
        Reply::Rows(rows) => {
            reply.array(rows.iter().len());
            rows.iter().for_each(|row| encode_reply(&row, reply));
        }
        Reply::Typed(typed) => encode_typed(typed, reply),
        Reply::Map(pairs) => {
            reply.map(pairs.len());
            for bytes in pairs.iter().flat_map(|(field, value)| [field, value]) {
                reply.bulk(bytes);
            }
        }
        Reply::Seen(seen, _) => match seen {
            Some((value, ..)) => reply.bulk(value),
            None => reply.null(),
        },
    }
}

pub(crate) fn count_read(stats: &RespStats, is_hit: bool) {
    let counter = if is_hit { &stats.hits } else { &stats.misses };
    counter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
}

/// Counts a read of metadata, such as `EXISTS` or `TTL`, as a hit or a miss.
pub(crate) fn count_lookup(stats: &RespStats, outcome: &Outcome) {
    if let Outcome::Summary(found) = outcome {
        count_read(stats, found.is_some());
    }
}

pub(crate) const fn counts(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Summary(Some(_)) | Outcome::Deleted(true) | Outcome::Expiry { existed: true, .. }
    )
}

const fn looked(outcomes: &[Outcome]) -> Option<Summary> {
    match outcomes {
        [Outcome::Summary(summary)] => *summary,
        _ => None,
    }
}

/// The outcomes of one command. One is stored inline, because most commands have one key.
pub(crate) type Outcomes = SmallVec<Outcome, 1>;

pub(crate) fn one(outcome: Outcome) -> Outcomes {
    SmallVec::from([outcome])
}
