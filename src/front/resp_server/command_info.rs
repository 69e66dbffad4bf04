//! Replies to `COMMAND` and its subcommands.

use std::sync::OnceLock;

use super::output::Output;
use crate::command::{
    CommandFacts, CommandFilter, CommandKind, CommandQuery, Pattern, commands, keys_in,
};
use crate::resp::{Args, Encoder, Protocol};

/// Replies to one of these commands.
pub(super) async fn answer(query: CommandQuery<'_>, output: &mut Output, protocol: Protocol) {
    let mut reply = output.encoder(protocol);
    match query {
        CommandQuery::Count => reply.integer(i64::try_from(commands().len()).unwrap_or(i64::MAX)),
        CommandQuery::List(filter) => {
            let found: Vec<_> = commands()
                .filter(|facts| is_listed(facts, filter))
                .collect();
            reply.array(found.len());
            found
                .iter()
                .for_each(|facts| reply.bulk(facts.name.as_bytes()));
        }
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
        CommandQuery::Info(names) if !names.is_empty() => {
            send(names, output, protocol).await;
        }
        CommandQuery::Docs(names) if !names.is_empty() => {
            send_docs(names, output, protocol).await;
        }
        CommandQuery::All | CommandQuery::Info(_) => {
            static ALL: OfProtocol = OfProtocol::new();
            ALL.put(&mut reply, |reply| {
                reply.array(commands().len());
                commands().for_each(|facts| encode(facts, reply));
            });
        }
        CommandQuery::Docs(_) => {
            static DOCS: OfProtocol = OfProtocol::new();
            DOCS.put(&mut reply, |reply| {
                reply.map(commands().len());
                commands().for_each(|facts| encode_docs(facts, reply));
            });
        }
    }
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
            Some(facts) => encode(facts, &mut reply),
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
        encode_docs(facts, &mut output.encoder(protocol));
        output.relieve().await;
        if output.closed().is_some() {
            return;
        }
    }
}

/// Name, arity, flags, first key, last key, step, categories, tips, key specifications,
/// sub-commands: as Redis 7 has them.
fn encode(facts: &CommandFacts, reply: &mut Encoder<'_>) {
    reply.array(10);
    reply.bulk(facts.name.as_bytes());
    reply.integer(i64::from(facts.arity));
    reply.set(facts.flags.len());
    facts.flags.iter().for_each(|flag| reply.simple(flag));
    reply.integer(i64::from(facts.first_key));
    reply.integer(i64::from(facts.last_key));
    reply.integer(i64::from(facts.key_step));
    reply.set(facts.categories.len());
    facts
        .categories
        .iter()
        .for_each(|category| reply.simple(category));
    (0..3).for_each(|_| reply.array(0));
}

fn encode_docs(facts: &CommandFacts, reply: &mut Encoder<'_>) {
    reply.bulk(facts.name.as_bytes());
    let fields = [
        ("summary", facts.summary),
        ("since", facts.since),
        ("group", facts.group),
        ("complexity", facts.complexity),
    ];
    reply.map(fields.len());
    for (name, text) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }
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
