//! Replies to `COMMAND` and its subcommands.

use std::sync::OnceLock;

use bytes::Bytes;

use crate::resp_server::buffers::output::Output;
use crate::resp_server::replies::{encode_reply, number};
use quorate_command::{
    CommandError, CommandFacts, CommandFilter, CommandKind, CommandQuery, Pattern, Reply, Typed,
    commands, key_flags, keys_in,
};
use quorate_core::resp::{Args, Encoder, Protocol};

/// Replies to `COMMAND` or one of its subcommands.
pub(crate) async fn answer(query: CommandQuery<'_>, output: &mut Output, protocol: Protocol) {
    let mut reply = output.encoder(protocol);
    match query {
        CommandQuery::Count | CommandQuery::List(_) => encode_reply(&whole(query), &mut reply),
        CommandQuery::Keys(args) => match keys_in(args) {
            Ok(keys) => {
                reply.array(keys.len());
                for key in keys {
                    output.encoder(protocol).bulk(key);
                    output.relieve().await;
                    if output.closed().is_some() {
                        return;
                    }
                }
            }
            Err(error) => reply.error(&error.to_string()),
        },
        CommandQuery::KeysAndFlags(args) => match with_flags(args) {
            Ok(keys) => {
                reply.array(keys.len());
                for key in keys {
                    encode_reply(&key, &mut output.encoder(protocol));
                    output.relieve().await;
                    if output.closed().is_some() {
                        return;
                    }
                }
            }
            Err(error) => reply.error(&error.to_string()),
        },
        CommandQuery::Info(names) if !names.is_empty() => {
            send(names, output, protocol).await;
        }
        CommandQuery::Docs(names) if !names.is_empty() => {
            send_docs(names, output, protocol).await;
        }
        CommandQuery::All | CommandQuery::Info(_) => {
            static ALL: OfProtocol = OfProtocol::new();
            ALL.put(&mut reply, |reply| encode_reply(&whole(query), reply));
        }
        CommandQuery::Docs(_) => {
            static DOCS: OfProtocol = OfProtocol::new();
            DOCS.put(&mut reply, |reply| encode_reply(&whole(query), reply));
        }
    }
}

/// The reply in one piece. It takes about a kilobyte for each name in the query.
pub(crate) fn whole(query: CommandQuery<'_>) -> Reply {
    let named = |facts: &CommandFacts| (facts.name.to_owned(), docs(facts));
    match query {
        CommandQuery::Count => number(commands().len() as u64),
        CommandQuery::List(filter) => {
            let found = commands().filter(|facts| is_listed(facts, filter));
            Reply::Array(found.map(|facts| Reply::Bulk(facts.name.into())).collect())
        }
        CommandQuery::Keys(args) => match keys_in(args) {
            Ok(keys) => Reply::Array(
                keys.into_iter()
                    .map(Bytes::copy_from_slice)
                    .map(Reply::Bulk)
                    .collect(),
            ),
            Err(error) => Reply::Error(error.to_string()),
        },
        CommandQuery::KeysAndFlags(args) => match with_flags(args) {
            Ok(keys) => Reply::Array(keys.collect()),
            Err(error) => Reply::Error(error.to_string()),
        },
        CommandQuery::Info(names) if !names.is_empty() => Reply::Array(
            names
                .iter()
                .map(|name| facts_of(name).map_or(Reply::Nil, info))
                .collect(),
        ),
        CommandQuery::Docs(names) if !names.is_empty() => {
            Reply::Named(names.iter().filter_map(facts_of).map(named).collect())
        }
        CommandQuery::All | CommandQuery::Info(_) => Reply::Array(commands().map(info).collect()),
        CommandQuery::Docs(_) => Reply::Named(commands().map(named).collect()),
    }
}

/// The keys of a request, each with what the request does with it.
fn with_flags(args: Args<'_>) -> Result<impl ExactSizeIterator<Item = Reply>, CommandError> {
    let keys = keys_in(args)?;
    let flags = CommandKind::of(args.word(0)).map_or([""; 2], |kind| key_flags(kind, args));
    Ok(keys.into_iter().enumerate().map(move |(place, key)| {
        let flags = flags[place.min(1)]
            .split(' ')
            .map(|flag| Reply::Status(flag.to_owned()));
        Reply::Array(vec![
            Reply::bulk(key),
            Reply::Typed(Typed::Set(flags.collect())),
        ])
    }))
}

fn is_listed(facts: &CommandFacts, filter: CommandFilter<'_>) -> bool {
    match filter {
        CommandFilter::All => true,
        CommandFilter::Category(name) => {
            let mut categories = facts.categories.iter();
            categories.any(|category| {
                category
                    .strip_prefix('@')
                    .is_some_and(|own| own.as_bytes().eq_ignore_ascii_case(name))
            })
        }
        CommandFilter::Pattern(pattern) => {
            Pattern::new(pattern).is_ok_and(|pattern| pattern.matches(facts.name.as_bytes()))
        }
        CommandFilter::Module => false,
    }
}

fn facts_of(name: &[u8]) -> Option<&'static CommandFacts> {
    CommandKind::of(name).map(CommandKind::facts)
}

/// Replies to `COMMAND INFO name...`, in parts: there may be any number of names.
async fn send(names: Args<'_>, output: &mut Output, protocol: Protocol) {
    output.encoder(protocol).array(names.len());
    for name in names.iter() {
        let mut reply = output.encoder(protocol);
        match facts_of(name) {
            Some(facts) => encode_reply(&info(facts), &mut reply),
            None => reply.null(),
        }
        output.relieve().await;
        if output.closed().is_some() {
            return;
        }
    }
}

/// Replies to `COMMAND DOCS name...`, for the commands that exist.
async fn send_docs(names: Args<'_>, output: &mut Output, protocol: Protocol) {
    let mut known = 0;
    for name in names.iter() {
        known += usize::from(facts_of(name).is_some());
        output.relieve().await;
    }
    output.encoder(protocol).map(known);
    for facts in names.iter().filter_map(facts_of) {
        output.encoder(protocol).bulk(facts.name.as_bytes());
        encode_reply(&docs(facts), &mut output.encoder(protocol));
        output.relieve().await;
        if output.closed().is_some() {
            return;
        }
    }
}

/// Name, arity, flags, first key, last key, step, categories, tips, key specifications,
/// sub-commands: as Redis 7 has them.
fn info(facts: &CommandFacts) -> Reply {
    let set = |words: &[&str]| {
        let words = words.iter().map(|word| Reply::Status((*word).to_owned()));
        Reply::Typed(Typed::Set(words.collect()))
    };
    let mut parts = vec![
        Reply::Bulk(facts.name.into()),
        Reply::Integer(facts.arity.into()),
        set(facts.flags),
        Reply::Integer(facts.first_key.into()),
        Reply::Integer(facts.last_key.into()),
        Reply::Integer(facts.key_step.into()),
        set(facts.categories),
    ];
    parts.resize(10, Reply::Array(Vec::new()));
    Reply::Array(parts)
}

fn docs(facts: &CommandFacts) -> Reply {
    let fields = [
        ("summary", facts.summary),
        ("since", facts.since),
        ("group", facts.group),
        ("complexity", facts.complexity),
    ];
    Reply::Map(fields.map(|(name, text)| (name.into(), text.into())).into())
}

/// A reply with all commands, encoded once for each protocol: a request of fourteen bytes has a reply of tens of
/// thousands.
struct OfProtocol([OnceLock<Vec<u8>>; 2]);

impl OfProtocol {
    const fn new() -> Self {
        Self([const { OnceLock::new() }; 2])
    }

    fn put(&self, reply: &mut Encoder<'_>, encode: impl FnOnce(&mut Encoder<'_>)) {
        let protocol = reply.protocol();
        let [resp2, resp3] = &self.0;
        let encoded = match protocol {
            Protocol::Resp2 => resp2,
            Protocol::Resp3 => resp3,
        };
        reply.encoded(encoded.get_or_init(|| {
            let mut out = Vec::new();
            encode(&mut Encoder::new(&mut out, protocol));
            out
        }));
    }
}
