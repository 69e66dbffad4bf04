//! Lists the keys of a running server: all databases, and all primaries of a Redis Cluster.

use anyhow::{bail, ensure};

use super::completeness::{Incomplete, wait_until_complete};
use super::fingerprint::Precision;
use super::key_copy::{DATABASES, Scanned, SizeLimits, Visit, encoded};
use super::login::ServerLogin;
use super::scope::Scope;
use super::server::{RespClient, ServerRefusal, parsed, with_retries};
use super::topology::{Poll, Primary, SourceLayout, has_same_shards};
use super::values::ValueReader;

/// A server to copy from. It is only read.
pub(super) struct LiveSource {
    pub(super) topology: SourceLayout,
    pub(super) primaries: Vec<Primary>,
    /// One for each primary.
    servers: Vec<Server>,
}

/// A connection, and what its server said at the start.
struct Server {
    client: RespClient,
    run: Option<String>,
    incomplete_reads: Option<usize>,
}

impl LiveSource {
    /// `primary` chooses among those that a Sentinel monitors.
    pub(super) fn connect(login: &ServerLogin, primary: Option<&str>) -> anyhow::Result<Self> {
        let mut topology = SourceLayout::find(login, primary)?;
        let primaries = topology.primaries(Poll::First)?;
        let servers = primaries
            .iter()
            .map(|primary| Server::connect(&primary.login));
        Ok(Self {
            servers: servers.collect::<anyhow::Result<_>>()?,
            topology,
            primaries,
        })
    }

    /// About how many keys there are. 0: that is not known.
    pub(super) fn keys(&self, scope: &Scope) -> u64 {
        let all = self
            .servers
            .iter()
            .flat_map(|server| key_counts(&server.client));
        let wanted =
            all.filter(|(database, _)| scope.has_database(*database) && scope.pattern_text == b"*");
        wanted.fold(0, |sum, (_, keys)| sum.saturating_add(keys))
    }

    /// For each primary, a number that changes with each write, as of its last `INFO`.
    pub(super) fn changes(&self) -> Vec<Option<usize>> {
        let count = |server: &Server| {
            ["total_writes", "rdb_changes_since_last_save"]
                .into_iter()
                .find_map(|field| server.client.info_number(field))
        };
        self.servers.iter().map(count).collect()
    }

    pub(super) fn precision(&mut self) -> anyhow::Result<Precision> {
        let mut all = self.servers.iter_mut();
        all.try_fold(Precision::Exact, |least, server| {
            Ok(least.max(server.client.precision()?))
        })
    }

    /// Visits each key that exists all the time, at least once.
    pub(super) fn read(
        mut self,
        scope: &Scope,
        limits: SizeLimits,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<()> {
        for server in &mut self.servers {
            // Other shards may have taken long.
            server.begin()?;
            let databases = open_databases(&mut server.client, scope, visit)?;
            let mut reader = ValueReader::new(&mut server.client, limits)?;
            for database in databases {
                reader.read_database(database, &scope.pattern_text, visit)?;
            }
            server.check()?;
        }
        self.check_primaries()
    }

    /// The databases to list, each with the place of its primary. `visit` gets those that the user may not select.
    pub(super) fn databases(
        &mut self,
        scope: &Scope,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<Vec<(usize, u32)>> {
        let mut all = Vec::new();
        for (place, server) in self.servers.iter_mut().enumerate() {
            server.client.refresh_info()?;
            let own = open_databases(&mut server.client, scope, visit)?;
            all.extend(own.into_iter().map(|database| (place, database)));
        }
        Ok(all)
    }

    /// The connection to the primary at this place.
    pub(super) fn server(&mut self, place: usize) -> &mut RespClient {
        &mut self.servers[place].client
    }

    /// Visits those of these keys that exist.
    pub(super) fn read_keys(
        &mut self,
        database: u32,
        names: &[Vec<u8>],
        limits: SizeLimits,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<()> {
        self.by_primary(database, names, |server, places| {
            let own = places.iter().map(|place| names[*place].clone());
            ValueReader::new(server, limits)?.read_keys(database, own.collect(), visit)
        })
    }

    /// Whether each of these keys exists. One that the user may not read counts as missing.
    pub(super) fn has_keys(
        &mut self,
        database: u32,
        names: &[Vec<u8>],
    ) -> anyhow::Result<Vec<bool>> {
        let mut found = vec![false; names.len()];
        self.by_primary(database, names, |server, places| {
            let questions = places.iter().map(|at| encoded(&[b"EXISTS", &names[*at]]));
            let questions = Vec::from_iter(questions);
            with_retries(|| {
                for (place, reply) in places.iter().zip(server.pipeline(&questions)?) {
                    let is_denied = ServerRefusal::of(&reply).is_some_and(|why| why.is_denial());
                    found[*place] = !is_denied && parsed(reply)?;
                }
                Ok(())
            })
        })?;
        Ok(found)
    }

    /// Fails if keys may have been missed since the connection was made.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        self.servers.iter_mut().try_for_each(Server::check)?;
        self.check_primaries()
    }

    /// Calls `ask` for each primary that has the database and holds some of these keys, with their places.
    fn by_primary(
        &mut self,
        database: u32,
        names: &[Vec<u8>],
        mut ask: impl FnMut(&mut RespClient, &[usize]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for (primary, server) in self.primaries.iter().zip(&mut self.servers) {
            let places = (0..names.len()).filter(|place| primary.holds(&names[*place]));
            let places = Vec::from_iter(places);
            if places.is_empty() {
                continue;
            }
            let lacks_it = |refusal: &ServerRefusal| refusal.code == "ERR";
            match server.client.select(database) {
                Ok(()) => ask(&mut server.client, &places)?,
                Err(error) if error.downcast_ref().is_some_and(lacks_it) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn check_primaries(&mut self) -> anyhow::Result<()> {
        let now = self.topology.primaries(Poll::All)?;
        ensure!(has_same_shards(&self.primaries, &now), SLOTS_HAVE_MOVED);
        for (before, now) in self.primaries.iter().zip(now) {
            ensure!(
                before.id == now.id,
                "keys may have been missed, because {} has taken over from {}",
                now.login.name(),
                before.login.name()
            );
        }
        Ok(())
    }
}

impl Server {
    fn connect(login: &ServerLogin) -> anyhow::Result<Self> {
        let mut server = Self {
            client: RespClient::connect(login)?,
            run: None,
            incomplete_reads: None,
        };
        server.begin()?;
        Ok(server)
    }

    /// Waits until the server holds all its data.
    fn begin(&mut self) -> anyhow::Result<()> {
        self.client.refresh_info()?;
        wait_until_complete(&mut self.client)?;
        self.run = self.client.info_text("run_id").map(str::to_owned);
        self.incomplete_reads = self.client.info_number("incomplete_reads");
        Ok(())
    }

    /// Fails if the server has not held all its data since [`Self::begin`].
    fn check(&mut self) -> anyhow::Result<()> {
        let server = &mut self.client;
        server.refresh_info()?;
        // The cursors of a node are valid everywhere.
        ensure!(
            server.is_quorate() || server.info_text("run_id") == self.run.as_deref(),
            "keys may have been missed, because {} has restarted",
            server.name
        );
        if let Some(why) = Incomplete::of(server) {
            bail!("keys may have been missed, because {} {why}", server.name);
        }
        ensure!(
            server.info_number("incomplete_reads") == self.incomplete_reads,
            "too many nodes are syncing or down, so keys may have been missed: see `quorate ring status`"
        );
        Ok(())
    }
}

/// The databases that may have keys. Those that the user may not select are reported instead.
pub(super) fn open_databases(
    server: &mut RespClient,
    scope: &Scope,
    visit: &mut Visit<'_>,
) -> anyhow::Result<Vec<u32>> {
    if let Some(only) = scope.database {
        return Ok(vec![only]);
    }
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

pub(super) const SLOTS_HAVE_MOVED: &str =
    "slots of the Redis Cluster have moved, so keys may have been missed";
/// How far databases are tried on a server that does not list them.
const DATABASES_MAX: u32 = 1 << 16;
