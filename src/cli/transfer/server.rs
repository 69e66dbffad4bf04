//! A connection to Redis or to a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::cli::redis::ServerConnection;
use anyhow::{Context, anyhow};
use thiserror::Error;
use tokio::time::Instant;

use super::fingerprint::Precision;
use super::key_copy::{BATCH_KEYS, SizeLimits, encoded};
use super::login::ServerLogin;
use super::write_gate::WriteGate;
use crate::cli::redis::FromReply;
use quorate_core::model::Backoff;
use quorate_core::resp::Reply;
use quorate_core::text::escaped;
use quorate_env::{Clock, SystemClock};

/// An open connection. If the server has closed it while it was idle, it is opened again.
pub(super) struct RespClient {
    pub(super) login: ServerLogin,
    connection: ServerConnection,
    /// How many were opened. A new one has no `WATCH`.
    pub(super) connections: u64,
    used_at: Instant,
    pub(super) name: String,
    info: String,
    /// Whether the server is a Quorate node that allows `QUORATE INFO` and `EXPORT`, which need the same rights.
    pub(super) has_export: bool,
    /// Whether this user may run transactions; `None` until one is needed.
    has_transactions: Option<bool>,
    /// Whether the server has each command that was asked for.
    known: BTreeMap<&'static [u8], bool>,
    database: u32,
    /// Set if other threads may end the program while this connection writes.
    pub(super) gate: Option<Arc<WriteGate>>,
}

impl RespClient {
    pub(super) fn connect(login: &ServerLogin) -> anyhow::Result<Self> {
        let mut client = Self {
            login: login.clone(),
            connection: login.connect()?,
            connections: 1,
            used_at: SystemClock.monotonic(),
            name: login.name(),
            info: String::new(),
            has_export: false,
            has_transactions: None,
            known: BTreeMap::new(),
            database: 0,
            gate: None,
        };
        client.refresh_info()?;
        client.set_level()?;
        Ok(client)
    }

    /// The listener may have a weaker level, at which a read can miss a key.
    fn set_level(&mut self) -> anyhow::Result<()> {
        if self.is_quorate() {
            self.query::<()>(&[
                b"QUORATE", b"LEVEL", b"READ", b"quorum", b"WRITE", b"quorum",
            ])?;
        }
        Ok(())
    }

    /// Reopens the connection if the server has closed it while it was idle. Call this only between pipelines: part of one
    /// must not be sent twice.
    fn reopen_if_closed(&mut self) -> anyhow::Result<()> {
        let now = SystemClock.monotonic();
        let idle = now - std::mem::replace(&mut self.used_at, now);
        if idle < IDLE_MAX || self.exchange(&[encoded(&[b"PING"])]).is_ok() {
            return Ok(());
        }
        self.reopen()
    }

    /// Replaces the connection, in the same database.
    pub(super) fn reopen(&mut self) -> anyhow::Result<()> {
        self.connection = self.login.connect()?;
        self.connections += 1;
        self.known.clear();
        self.used_at = SystemClock.monotonic();
        let database = std::mem::take(&mut self.database);
        self.set_level()?;
        self.select(database)
    }

    /// Returns one reply for each command, error replies included.
    pub(super) fn pipeline(&mut self, commands: &[impl AsRef<[u8]>]) -> anyhow::Result<Vec<Reply>> {
        if !commands.is_empty() {
            self.reopen_if_closed()?;
        }
        let Some(gate) = self.gate.clone() else {
            return self.exchange(commands);
        };
        let may_arrive_late = |replies: &anyhow::Result<Vec<Reply>>| {
            replies.as_ref().map_or(true, |replies| {
                let mut refusals = replies.iter().filter_map(ServerRefusal::of);
                refusals.any(|refusal| refusal.is_temporary())
            })
        };
        gate.pass(|| self.exchange(commands), may_arrive_late)
    }

    fn exchange(&mut self, commands: &[impl AsRef<[u8]>]) -> anyhow::Result<Vec<Reply>> {
        let lost = |error| anyhow!("the connection to {} failed: {error}", self.name);
        let mut replies = Vec::with_capacity(commands.len());
        for part in commands.chunks(BATCH_KEYS) {
            let mut buffer = Vec::new();
            for (place, command) in part.iter().enumerate() {
                buffer.extend_from_slice(command.as_ref());
                if buffer.len() >= SEND_BYTES || place + 1 == part.len() {
                    self.connection.send(&buffer).map_err(lost)?;
                    buffer.clear();
                }
            }
            for _ in part {
                replies.push(self.connection.receive().map_err(lost)?);
            }
            self.used_at = SystemClock.monotonic();
        }
        Ok(replies)
    }

    /// Runs two reads at a time, with no write between them unless the server refuses that transaction.
    pub(super) fn read_pairs(&mut self, pairs: &[[Vec<u8>; 2]]) -> anyhow::Result<Vec<[Reply; 2]>> {
        let mut replies = vec![None; pairs.len()];
        let multi = encoded(&[b"MULTI"]);
        let exec = encoded(&[b"EXEC"]);
        if self.has_transactions.is_none() {
            let reply = self.pipeline(&[&multi, &exec])?.pop();
            self.has_transactions = Some(matches!(reply, Some(Reply::Array(_))));
        }
        if self.has_transactions == Some(true) {
            let commands = pairs
                .iter()
                .flat_map(|[first, second]| [&multi, first, second, &exec]);
            let all = self.pipeline(&Vec::from_iter(commands))?;
            replies = all.into_iter().skip(3).step_by(4).map(executed).collect();
        }
        let refused = pairs
            .iter()
            .zip(&replies)
            .filter(|(_, reply)| reply.is_none());
        let commands = Vec::from_iter(refused.flat_map(|(pair, _)| pair));
        let mut plain = self.pipeline(&commands)?.into_iter();
        let replies = replies
            .into_iter()
            .filter_map(|pair| pair.or_else(|| Some([plain.next()?, plain.next()?])));
        Ok(replies.collect())
    }

    /// Returns the reply, which may be an error reply.
    pub(super) fn call(&mut self, words: &[&[u8]]) -> anyhow::Result<Reply> {
        Ok(self.pipeline(&[encoded(words)])?.remove(0))
    }

    /// Runs a command that is safe to repeat, with retries.
    pub(super) fn query<T: FromReply>(&mut self, words: &[&[u8]]) -> anyhow::Result<T> {
        let reply = with_retries(|| parsed(self.call(words)?));
        reply.with_context(|| format!("{} failed on {}", words[0].escape_ascii(), self.name))
    }

    pub(super) fn select(&mut self, database: u32) -> anyhow::Result<()> {
        if database != self.database {
            self.query::<()>(&[b"SELECT", database.to_string().as_bytes()])?;
            self.database = database;
        }
        Ok(())
    }

    pub(super) fn refresh_info(&mut self) -> anyhow::Result<()> {
        // Redis counts each unknown command as an error.
        let own = if self.info.is_empty() || self.is_quorate() {
            parsed::<String>(self.call(&[b"QUORATE", b"INFO"])?)
        } else {
            Err(anyhow!("it is no Quorate node"))
        };
        self.has_export = own.is_ok();
        self.info = match (self.query::<String>(&[b"INFO"]), own) {
            (Ok(info), own) => info + &own.unwrap_or_default(),
            (Err(error), Ok(own)) if error.is::<ServerRefusal>() => own,
            (Err(error), Err(_)) if error.is::<ServerRefusal>() && !self.knows(b"QUORATE")? => {
                self.infer_info()?
            }
            (Err(error), _) => return Err(error),
        };
        Ok(())
    }

    /// What `INFO` would say, as far as commands show it that a read-only user may run.
    fn infer_info(&mut self) -> anyhow::Result<String> {
        let hello: BTreeMap<String, Reply> =
            parsed(self.call(&[b"HELLO", b"2"])?).unwrap_or_default();
        let field = |name: &str| parsed::<String>(hello.get(name)?.clone()).ok();
        let mode = field("mode");
        let is_cluster = match &mode {
            Some(mode) => mode == "cluster",
            None => ServerRefusal::of(&self.call(&[b"CLUSTER", b"SLOTS"])?).is_none(),
        };
        let refusal = ServerRefusal::of(&self.call(&[b"SCAN", b"0", b"COUNT", b"1"])?);
        let facts = [
            (is_cluster, "cluster_enabled:1\n"),
            (mode.as_deref() == Some("sentinel"), "redis_mode:sentinel\n"),
            (
                refusal.is_some_and(|refusal| refusal.code == "LOADING"),
                "loading:1\n",
            ),
            (
                field("role").as_deref() == Some("replica"),
                "master_link_status:unknown\n",
            ),
        ];
        Ok(facts
            .iter()
            .filter(|fact| fact.0)
            .map(|fact| fact.1)
            .collect())
    }

    /// Whether the server has a command that takes arguments.
    pub(super) fn knows(&mut self, name: &'static [u8]) -> anyhow::Result<bool> {
        if let Some(is_known) = self.known.get(name) {
            return Ok(*is_known);
        }
        let refusal = ServerRefusal::of(&self.call(&[name])?);
        let is_known = refusal.is_none_or(|refusal| !refusal.text.contains("unknown command"));
        self.known.insert(name, is_known);
        Ok(is_known)
    }

    pub(super) fn precision(&mut self) -> anyhow::Result<Precision> {
        Ok(if self.knows(b"PEXPIRETIME")? {
            Precision::Exact
        } else {
            Precision::Rough
        })
    }

    /// A page of the names of a database's keys. `cursor` is `None` before the first page and after the last one.
    pub(super) fn scan(
        &mut self,
        database: u32,
        cursor: &mut Option<Vec<u8>>,
        options: &[&[u8]],
    ) -> anyhow::Result<Vec<Vec<u8>>> {
        self.select(database)?;
        let count = BATCH_KEYS.to_string();
        let from = cursor.take().unwrap_or_else(|| b"0".to_vec());
        let words = [&[b"SCAN", &from[..], b"COUNT", count.as_bytes()], options].concat();
        let (next, names): (Vec<u8>, _) = self.query(&words)?;
        *cursor = Some(next).filter(|next| next != b"0");
        Ok(names)
    }

    /// Whether the server's `INFO` names all databases that have keys. The `INFO` of earlier Quorate releases does not tell
    /// them apart.
    pub(super) fn lists_databases(&self) -> bool {
        self.info.contains("# Keyspace") && !self.is_quorate()
    }

    /// The names and values of `INFO`.
    pub(super) fn info(&self) -> impl Iterator<Item = (&str, &str)> {
        self.info.lines().filter_map(|line| line.split_once(':'))
    }

    pub(super) fn info_text(&self, field: &str) -> Option<&str> {
        Some(self.info().find(|(name, _)| *name == field)?.1)
    }

    pub(super) fn info_number(&self, field: &str) -> Option<usize> {
        self.info_text(field)?.parse().ok()
    }

    pub(super) fn size_limits(&self) -> SizeLimits {
        let string = self.info_number("max_value_bytes");
        let string = string.unwrap_or(REDIS_VALUE_BYTES_MAX);
        let collection = self.info_number("max_collection_bytes").unwrap_or(string);
        SizeLimits { string, collection }
    }

    pub(super) fn is_quorate(&self) -> bool {
        self.info().any(|(name, _)| name == "quorate_version")
    }

    pub(super) fn may_have_siblings(&self) -> bool {
        self.is_quorate() && self.info_number("mergeable_enabled") != Some(0)
    }
}

/// The two replies in that of `EXEC`, or its temporary error twice. `None`: the commands must run outside a transaction.
fn executed(reply: Reply) -> Option<[Reply; 2]> {
    let is_refused = |reply: &Reply| {
        ServerRefusal::of(reply)
            .is_some_and(|refusal| !refusal.is_temporary() && refusal.code != "WRONGTYPE")
    };
    match reply {
        Reply::Array(pair) if !pair.iter().any(is_refused) => pair.try_into().ok(),
        reply => ServerRefusal::of(&reply)?
            .is_temporary()
            .then(|| [reply.clone(), reply]),
    }
}

/// An error reply.
#[derive(Debug, Error)]
#[error("{} {}", escaped(.code), escaped(.text))]
pub(super) struct ServerRefusal {
    pub(super) code: String,
    text: String,
}

impl ServerRefusal {
    pub(super) fn new(code: &str, text: &str) -> Self {
        Self {
            code: code.to_owned(),
            text: text.to_owned(),
        }
    }

    pub(super) fn of(reply: &Reply) -> Option<Self> {
        let Reply::Error(error) = reply else {
            return None;
        };
        let (code, text) = error.split_once(' ').unwrap_or((error, ""));
        Some(Self::new(code, text))
    }

    pub(super) fn is_too_big(&self) -> bool {
        self.code == "TOOBIG"
    }

    pub(super) fn is_denial(&self) -> bool {
        self.code == "NOPERM"
    }

    /// Whether a server of the source says that it is not, or no longer, the one to ask.
    pub(super) fn is_of_failover(&self) -> bool {
        matches!(&*self.code, "MOVED" | "ASK" | "CLUSTERDOWN" | "MASTERDOWN")
    }

    pub(super) fn is_temporary(&self) -> bool {
        matches!(
            &*self.code,
            "NOQUORUM" | "UNCERTAIN" | "BUSY" | "TRYAGAIN" | "LOADING"
        )
    }
}

/// Converts a reply. An error reply becomes a [`ServerRefusal`].
pub(super) fn parsed<T: FromReply>(reply: Reply) -> anyhow::Result<T> {
    if let Some(refusal) = ServerRefusal::of(&reply) {
        return Err(refusal.into());
    }
    T::of(reply).context("the reply has an unexpected form")
}

/// Repeats an action while the server refuses it for a temporary reason, for about ten seconds.
pub(super) fn with_retries<T>(mut action: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    for failures in 0..RETRIES_MAX {
        match action() {
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(ServerRefusal::is_temporary) =>
            {
                std::thread::sleep(RETRY_PAUSE.after(failures));
            }
            done => return done,
        }
    }
    action()
}

const RETRIES_MAX: u32 = 8;
const RETRY_PAUSE: Backoff = Backoff::millis(100, 3000);
/// Half the shortest `timeout` that Redis has for idle clients.
const IDLE_MAX: Duration = Duration::from_millis(500);
const SEND_BYTES: usize = 64 << 10;
/// For a server that does not report its limit.
const REDIS_VALUE_BYTES_MAX: usize = 512 << 20;
