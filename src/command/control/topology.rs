//! What clients ask to find their server: `CLUSTER`, `SENTINEL` and `ROLE`.

use crate::{Call, CommandError, SessionCommand};

/// A question about the servers.
#[derive(Debug, Clone, Copy)]
pub enum TopologyQuery<'a> {
    /// `ROLE`
    Role,
    /// `INFO` at the address of the Sentinel.
    SentinelInfo,
    /// A command of Redis Cluster.
    Cluster(ClusterQuery<'a>),
    /// `SENTINEL`, with the name of a primary if it takes one.
    Sentinel(SentinelQuery, &'a [u8]),
}

/// A command of Redis Cluster.
#[derive(Debug, Clone, Copy)]
#[expect(missing_docs, reason = "each is the subcommand of its name")]
pub enum ClusterQuery<'a> {
    Info,
    KeySlot(&'a [u8]),
    MyId,
    Nodes,
    Shards,
    /// `is_capitals`: the subcommand was written in capital letters.
    Slots {
        is_capitals: bool,
    },
    Links,
    /// `REPLICAS` and `SLAVES`, with the ID of a primary
    Replicas(&'a [u8]),
    /// `ASKING`, `READONLY` and `READWRITE`
    Routing,
    /// A subcommand that changes the cluster or lists the keys of a slot.
    Other,
}

/// A subcommand of `SENTINEL`.
#[derive(Debug, Clone, Copy)]
#[expect(missing_docs, reason = "each is the subcommand of its name")]
pub enum SentinelQuery {
    /// `GET-MASTER-ADDR-BY-NAME`
    Address,
    CkQuorum,
    Master,
    Masters,
    MyId,
    /// `REPLICAS` and `SLAVES`
    Replicas,
    Sentinels,
    /// A subcommand that changes what a Sentinel monitors.
    Other,
}

type Parsed<'a> = Result<SessionCommand<'a>, CommandError>;

/// `ROLE`
pub(crate) const fn role(_: Call<'_>) -> Parsed<'_> {
    Ok(SessionCommand::Topology(TopologyQuery::Role))
}

/// `ASKING`, `READONLY`, `READWRITE`
pub(crate) const fn routing(_: Call<'_>) -> Parsed<'_> {
    Ok(SessionCommand::Topology(TopologyQuery::Cluster(
        ClusterQuery::Routing,
    )))
}

/// `CLUSTER subcommand...`. `exists` says whether Redis has a subcommand.
pub(crate) fn cluster(call: Call<'_>, exists: fn(&[u8]) -> bool) -> Parsed<'_> {
    use ClusterQuery as Q;
    let (query, words) = match call.upper(1).as_slice() {
        b"INFO" => (Q::Info, 2),
        b"KEYSLOT" => (Q::KeySlot(call.word(2)), 3),
        b"MYID" | b"MYSHARDID" => (Q::MyId, 2),
        b"NODES" => (Q::Nodes, 2),
        b"SHARDS" => (Q::Shards, 2),
        b"SLOTS" => (
            Q::Slots {
                is_capitals: call.word(1) == b"SLOTS",
            },
            2,
        ),
        b"LINKS" => (Q::Links, 2),
        b"REPLICAS" | b"SLAVES" => (Q::Replicas(call.word(2)), 3),
        _ if exists(call.word(1)) => (Q::Other, call.len()),
        _ => return Err(call.unknown_subcommand()),
    };
    with_words(call, words, TopologyQuery::Cluster(query))
}

/// `SENTINEL subcommand...`
pub(crate) fn sentinel(call: Call<'_>) -> Parsed<'_> {
    use SentinelQuery as Q;
    let (query, words) = match call.upper(1).as_slice() {
        b"GET-MASTER-ADDR-BY-NAME" | b"GET-PRIMARY-ADDR-BY-NAME" => (Q::Address, 3),
        b"CKQUORUM" => (Q::CkQuorum, 3),
        b"MASTER" | b"PRIMARY" => (Q::Master, 3),
        b"MASTERS" | b"PRIMARIES" => (Q::Masters, 2),
        b"MYID" => (Q::MyId, 2),
        b"REPLICAS" | b"SLAVES" => (Q::Replicas, 3),
        b"SENTINELS" => (Q::Sentinels, 3),
        _ => (Q::Other, call.len()),
    };
    with_words(call, words, TopologyQuery::Sentinel(query, call.word(2)))
}

fn with_words<'a>(call: Call<'a>, words: usize, query: TopologyQuery<'a>) -> Parsed<'a> {
    if call.len() == words {
        Ok(SessionCommand::Topology(query))
    } else {
        Err(call.subcommand_arity())
    }
}
