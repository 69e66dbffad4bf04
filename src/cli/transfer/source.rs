//! Lists the keys of a running server: all databases, and all primaries of a Redis Cluster.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use redis::Value;

use super::completeness::{Incomplete, wait_until_complete};
use super::key_copy::{DATABASES, Scanned, SizeLimits, Visit};
use super::login::ServerLogin;
use super::sentinel;
use super::server::{RespClient, ServerRefusal, parsed};
use super::values::ValueReader;
use quorate_core::text::HostPort;

/// A server to copy from. It is only read.
pub(super) struct LiveSource {
    servers: Vec<RespClient>,
    slots: Slots,
    database: Option<u32>,
}

/// The primary of each range of slots. Empty: it is no Redis Cluster.
type Slots = BTreeMap<(u16, u16), HostPort>;

impl LiveSource {
    /// `primary` chooses among those that a Sentinel monitors.
    pub(super) fn connect(login: &ServerLogin, primary: Option<&str>) -> anyhow::Result<Self> {
        let mut first = sentinel::connect_through(login, primary)?;
        if Incomplete::of(&first) == Some(Incomplete::Loading) {
            // It may not answer `CLUSTER SLOTS` yet.
            wait_until_complete(&mut first)?;
        }
        let slots = slots(&mut first)?;
        let mut primaries = Vec::from_iter(slots.values());
        primaries.sort_by_key(|primary| (primary.host.clone(), primary.port));
        primaries.dedup();
        let servers = primaries
            .iter()
            .map(|primary| RespClient::connect(&login.at(primary)?));
        let mut servers = servers.collect::<anyhow::Result<Vec<_>>>()?;
        if servers.is_empty() {
            servers.push(first);
        }
        servers.iter_mut().try_for_each(wait_until_complete)?;
        Ok(Self {
            servers,
            slots,
            database: login.database,
        })
    }

    /// The logins of the source's primaries.
    pub(super) fn logins(&self) -> Vec<ServerLogin> {
        self.servers
            .iter()
            .map(|server| server.login.clone())
            .collect()
    }

    /// Fails if a Redis Cluster was resharded, or has another primary, since the connection was made.
    pub(super) fn check_slots(&mut self) -> anyhow::Result<()> {
        let last = self.servers.last_mut().expect("there is a server");
        ensure!(
            slots(last)? == self.slots,
            "slots of the Redis Cluster have moved, so keys may have been missed"
        );
        Ok(())
    }

    /// About how many keys there are.
    pub(super) fn keys(&self) -> u64 {
        let all = self.servers.iter().flat_map(key_counts);
        let wanted = all.filter(|(database, _)| self.database.is_none_or(|only| only == *database));
        wanted.fold(0, |sum, (_, keys)| sum.saturating_add(keys))
    }

    /// Visits each matching key that exists all the time, at least once.
    pub(super) fn read(
        mut self,
        pattern: &[u8],
        limits: SizeLimits,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<()> {
        for server in &mut self.servers {
            // Other shards may have taken long.
            server.refresh_info()?;
            wait_until_complete(server)?;
            let incomplete_reads = server.info_number("incomplete_reads");
            let run = server.info_text("run_id").map(str::to_owned);
            let databases = match self.database {
                Some(only) => vec![only],
                None => open_databases(server, visit)?,
            };
            let mut reader = ValueReader::new(server, limits)?;
            for database in databases {
                reader.read_database(database, pattern, visit)?;
            }
            server.refresh_info()?;
            // The cursors of a node are valid everywhere.
            ensure!(
                server.is_quorate() || server.info_text("run_id") == run.as_deref(),
                "keys may have been missed, because {} has restarted",
                server.name
            );
            if let Some(why) = Incomplete::of(server) {
                bail!("keys may have been missed, because {} {why}", server.name);
            }
            ensure!(
                server.info_number("incomplete_reads") == incomplete_reads,
                "too many nodes are syncing or down, so keys may have been missed: see `quorate ring status`"
            );
        }
        self.check_slots()
    }
}

/// The databases that may have keys. Those that the user may not select are reported instead.
fn open_databases(server: &mut RespClient, visit: &mut Visit<'_>) -> anyhow::Result<Vec<u32>> {
    let is_listed = server.lists_databases();
    let candidates = if is_listed {
        key_counts(server).map(|(database, _)| database).collect()
    } else {
        Vec::from_iter(0..DATABASES_MAX)
    };
    let mut open = Vec::new();
    let mut denied = Vec::new();
    for database in candidates {
        let Err(error) = server.select(database) else {
            open.push(database);
            continue;
        };
        match error.downcast_ref::<ServerRefusal>() {
            Some(refusal) if refusal.is_denial() && (is_listed || database < DATABASES) => {
                denied.push(database);
            }
            Some(refusal) if !is_listed && (refusal.is_denial() || refusal.code == "ERR") => break,
            _ => return Err(error),
        }
    }
    if !denied.is_empty() {
        visit(Scanned::Unsearched(format!(
            "any keys in the databases {denied:?}: the user may not run SELECT"
        )))?;
    }
    Ok(open)
}

/// The databases that have keys, and how many.
fn key_counts(server: &RespClient) -> impl Iterator<Item = (u32, u64)> {
    server.info().filter_map(|(name, value)| {
        let keys = value.strip_prefix("keys=")?.split(',').next()?;
        Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
    })
}

fn slots(server: &mut RespClient) -> anyhow::Result<Slots> {
    let mut slots = Slots::new();
    if server.info_number("cluster_enabled") != Some(1) || server.is_quorate() {
        return Ok(slots);
    }
    for range in server.query::<Vec<Vec<Value>>>(&[b"CLUSTER", b"SLOTS"])? {
        let [first, last, primary] = range
            .first_chunk()
            .cloned()
            .context("a slot has no primary")?;
        let primary: Vec<Value> = parsed(primary)?;
        let [host, port] = primary
            .first_chunk()
            .cloned()
            .context("a primary has no address")?;
        let host = parsed::<Option<String>>(host)?.unwrap_or_default();
        slots.insert(
            (parsed(first)?, parsed(last)?),
            HostPort {
                host,
                port: parsed(port)?,
            },
        );
    }
    ensure!(
        !slots.is_empty(),
        "{} has not joined its Redis Cluster: it knows no slots",
        server.name
    );
    Ok(slots)
}

/// How far databases are tried on a server that does not list them.
const DATABASES_MAX: u32 = 1 << 16;
