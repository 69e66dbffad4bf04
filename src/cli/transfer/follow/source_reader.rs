//! A second connection to the server that a link follows, for reading keys as they are now.

use std::collections::BTreeMap;

use super::link::Link;
use super::standing::{Position, Standing};
use super::stream::StreamWrite;
use crate::cli::transfer::fingerprint::Precision;
use crate::cli::transfer::key_copy::encoded;
use crate::cli::transfer::scope::Key;
use crate::cli::transfer::server::{RespClient, parsed};
use quorate_core::resp::Reply;
use quorate_env::{Clock, SystemClock};

/// Connects when it is first used, and again after a failover.
pub(super) struct SourceReader<'a> {
    link: &'a Link,
    connection: Option<RespClient>,
    /// The commands that the cluster lacks, each with the place of its key if it always has one.
    unknown: BTreeMap<Vec<u8>, Option<usize>>,
}

impl<'a> SourceReader<'a> {
    pub(super) const fn new(link: &'a Link) -> Self {
        Self {
            link,
            connection: None,
            unknown: BTreeMap::new(),
        }
    }

    pub(super) fn server(&mut self) -> anyhow::Result<&mut RespClient> {
        let login = self.link.primary();
        let kept = self
            .connection
            .take()
            .filter(|server| server.name == login.name());
        let server = kept.map_or_else(|| RespClient::connect(&login), Ok)?;
        Ok(self.connection.insert(server))
    }

    pub(super) fn disconnect(&mut self) {
        self.connection = None;
    }

    /// How far the server is in the link's stream. `None`: they are not in step just now, as during a failover.
    pub(super) fn position(&mut self) -> anyhow::Result<Option<Position>> {
        let position = Standing::read(self.server()?)?.position;
        let stream = self.link.stream_of(&position.history);
        let is_ahead = stream.is_some_and(|stream| stream.applied() <= position.offset);
        Ok(is_ahead.then_some(position))
    }

    /// The server's present offset, if it is still in the history of an earlier position.
    pub(super) fn offset_after(&mut self, before: &Position) -> anyhow::Result<Option<u64>> {
        let now = self.position()?;
        Ok(now.and_then(|now| (now.history == before.history).then_some(now.offset)))
    }

    /// When each of these keys of one database expires, in Unix time.
    pub(super) fn expiries(&mut self, keys: &[Key]) -> anyhow::Result<Vec<Option<u64>>> {
        let server = self.server()?;
        server.select(keys[0].database)?;
        let (command, since) = match server.precision()? {
            Precision::Exact => (&b"PEXPIRETIME"[..], 0),
            Precision::Rough => (&b"PTTL"[..], SystemClock.wall().0),
        };
        let questions = Vec::from_iter(keys.iter().map(|key| encoded(&[command, &key.name])));
        let expiry = |reply| {
            Ok(u64::try_from(parsed::<i64>(reply)?)
                .ok()
                .map(|at| since + at))
        };
        server
            .pipeline(&questions)?
            .into_iter()
            .map(expiry)
            .collect()
    }

    /// The keys of a command that the cluster lacks. `None`: the server names none.
    pub(super) fn keys_of(&mut self, write: &StreamWrite) -> anyhow::Result<Option<Vec<Key>>> {
        let name = write.word(0).to_ascii_uppercase();
        if !self.unknown.contains_key(&name) && self.unknown.len() < UNKNOWN_MAX {
            let info = self.server()?.call(&[b"COMMAND", b"INFO", &name])?;
            self.unknown.insert(name.clone(), only_key(info));
        }
        if let Some(Some(place)) = self.unknown.get(&name) {
            return Ok(Some(vec![Key::new(write.database, write.word(*place))]));
        }
        let words = write.words.iter().map(Vec::as_slice);
        let question = Vec::from_iter([&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(words));
        let names = parsed::<Vec<Vec<u8>>>(self.server()?.call(&question)?).ok();
        let key = |name: &Vec<u8>| Key::new(write.database, name);
        Ok(names.map(|names| names.iter().map(key).collect()))
    }
}

/// The place of a command's key, if this reply to `COMMAND INFO` says that it always has exactly one.
fn only_key(info: Reply) -> Option<usize> {
    let facts = parsed::<Vec<Vec<Reply>>>(info).ok()?.pop()?;
    let flags: Vec<String> = parsed(facts.get(2)?.clone()).ok()?;
    let [first, last] = [3, 4].map(|place| parsed::<usize>(facts.get(place)?.clone()).ok());
    first.filter(|first| {
        *first > 0 && Some(*first) == last && !flags.iter().any(|flag| flag == "movablekeys")
    })
}

const UNKNOWN_MAX: usize = 100_000;
