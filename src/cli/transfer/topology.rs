//! Finds the primaries of a source, also after a failover: the server itself, the one that a Sentinel names, or those of
//! a Redis Cluster.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use anyhow::{Context, anyhow, bail, ensure};

use super::completeness::{Incomplete, wait_until_complete};
use super::login::ServerLogin;
use super::server::{RespClient, parsed};
use quorate_core::resp::Reply;
use quorate_core::text::{HostPort, excerpt};
use quorate_front::resp_server::slot_of;

/// Who knows the primaries.
pub(super) struct SourceLayout {
    kind: Kind,
    /// The credentials of the primaries.
    login: ServerLogin,
    /// The Sentinels, or the nodes of the cluster. The one that has answered last comes first.
    informants: Vec<ServerLogin>,
    connection: Option<RespClient>,
}

enum Kind {
    Single,
    /// With the name of the primary.
    Sentinel(String),
    Cluster,
}

/// A server that holds keys.
#[derive(Clone)]
pub(super) struct Primary {
    pub(super) login: ServerLogin,
    /// What tells it from another one, however its address is written.
    pub(super) id: String,
    /// Empty outside a Redis Cluster.
    pub(super) slots: Vec<RangeInclusive<u16>>,
}

/// Whom to ask.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Poll {
    /// The first informant that answers.
    First,
    /// All that answer, because one may have missed a failover.
    All,
}

/// What one informant knows.
struct Opinion {
    /// In the order of their slots.
    primaries: Vec<Primary>,
    others: Vec<HostPort>,
    /// A Sentinel's number of the last failover.
    epoch: u64,
    is_failing_over: bool,
}

impl Primary {
    pub(super) fn holds(&self, key: &[u8]) -> bool {
        let has_slot = |slot| self.slots.iter().any(|slots| slots.contains(&slot));
        self.slots.is_empty() || has_slot(slot_of(key))
    }
}

impl SourceLayout {
    /// `name` chooses among the primaries that a Sentinel monitors.
    pub(super) fn find(login: &ServerLogin, name: Option<&str>) -> anyhow::Result<Self> {
        let is_sentinel =
            |server: &RespClient| Incomplete::of(server) == Some(Incomplete::Sentinel);
        // A Sentinel often has no password, and refuses that of its primary.
        let mut first = RespClient::connect(login).or_else(|error| {
            let anonymous = login.anonymous().map(|login| RespClient::connect(&login));
            anonymous
                .and_then(Result::ok)
                .filter(is_sentinel)
                .ok_or(error)
        })?;
        if Incomplete::of(&first) == Some(Incomplete::Loading) {
            // It may not answer `CLUSTER SLOTS` yet.
            wait_until_complete(&mut first)?;
        }
        let kind = match name {
            Some(name) if is_sentinel(&first) => Kind::Sentinel(name.to_owned()),
            Some(_) => bail!("--primary needs a Sentinel, and {} is none", first.name),
            None if is_sentinel(&first) => Kind::Sentinel(only_primary(&mut first)?),
            None if first.info_number("cluster_enabled") == Some(1) && !first.is_quorate() => {
                Kind::Cluster
            }
            None => Kind::Single,
        };
        Ok(Self {
            kind,
            login: login.clone(),
            informants: vec![first.login.impatient()],
            connection: None,
        })
    }

    pub(super) fn primaries(&mut self, poll: Poll) -> anyhow::Result<Vec<Primary>> {
        if matches!(self.kind, Kind::Single) {
            return Ok(vec![Primary {
                login: self.login.clone(),
                id: self.login.name(),
                slots: Vec::new(),
            }]);
        }
        let mut newest = self.ask_first()?;
        if poll == Poll::First {
            return Ok(newest.primaries);
        }
        let mut is_failing_over = newest.is_failing_over;
        for informant in &self.informants[1..] {
            let asked = RespClient::connect(informant).and_then(|mut other| self.ask(&mut other));
            let Ok(opinion) = asked else { continue };
            let ids = |opinion: &Opinion| {
                Vec::from_iter(opinion.primaries.iter().map(|one| one.id.clone()))
            };
            is_failing_over |= opinion.is_failing_over
                || (matches!(self.kind, Kind::Cluster) && ids(&opinion) != ids(&newest));
            if opinion.epoch > newest.epoch {
                newest = opinion;
            }
        }
        ensure!(!is_failing_over, "a failover of the source is under way");
        Ok(newest.primaries)
    }

    fn ask_first(&mut self) -> anyhow::Result<Opinion> {
        let mut first_error = None;
        for _ in 0..self.informants.len() {
            let connection = self.connection.take();
            let asked = connection
                .map_or_else(|| RespClient::connect(&self.informants[0]), Ok)
                .and_then(|mut informant| Ok((self.ask(&mut informant)?, informant)));
            match asked {
                Ok((opinion, informant)) => {
                    self.learn_of(&opinion.others)?;
                    self.connection = Some(informant);
                    return Ok(opinion);
                }
                Err(error) => first_error.get_or_insert(error),
            };
            self.informants.rotate_left(1);
        }
        Err(first_error.unwrap_or_else(|| anyhow!("nobody knows the primaries")))
    }

    fn learn_of(&mut self, others: &[HostPort]) -> anyhow::Result<()> {
        self.informants.truncate(1);
        for other in others.iter().take(INFORMANTS_MAX) {
            let other = self.informants[0].at(other)?;
            if self
                .informants
                .iter()
                .all(|known| known.name() != other.name())
            {
                self.informants.push(other);
            }
        }
        Ok(())
    }

    fn ask(&self, informant: &mut RespClient) -> anyhow::Result<Opinion> {
        let login = self.login.beside(&informant.login);
        match &self.kind {
            Kind::Sentinel(name) => ask_sentinel(informant, name, &login),
            Kind::Cluster | Kind::Single => ask_cluster(informant, &login),
        }
    }
}

/// Whether the slots are shared out as before, whichever servers have them now.
pub(super) fn has_same_shards(before: &[Primary], now: &[Primary]) -> bool {
    let slots = |primary: &Primary| primary.slots.clone();
    before.iter().map(slots).eq(now.iter().map(slots))
}

fn ask_sentinel(
    sentinel: &mut RespClient,
    name: &str,
    login: &ServerLogin,
) -> anyhow::Result<Opinion> {
    // Its user need not have the right to these two.
    let mut ask = |what: &[u8]| sentinel.call(&[b"SENTINEL", what, name.as_bytes()]);
    let others: Vec<Fields> = parsed(ask(b"SENTINELS")?).unwrap_or_default();
    let known: Fields = parsed(ask(b"MASTER")?).unwrap_or_default();
    let address: Option<(String, u16)> =
        sentinel.query(&[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name.as_bytes()])?;
    let (host, port) = address
        .with_context(|| format!("{} monitors no primary `{}`", sentinel.name, excerpt(name)))?;
    let address = HostPort { host, port };
    let login = login.at(&address)?;
    // Once a replica is promoted, it is named, although the failover goes on with the other replicas.
    let is_promoted = address_in(&known).is_some_and(|former| former != address);
    let flags = known.get("flags").map_or_default(String::as_str);
    let epoch = known.get("config-epoch").and_then(|text| text.parse().ok());
    Ok(Opinion {
        primaries: vec![Primary {
            id: login.name(),
            login,
            slots: Vec::new(),
        }],
        others: others.iter().filter_map(address_in).collect(),
        epoch: epoch.unwrap_or(0),
        is_failing_over: flags.contains("failover_in_progress") && !is_promoted,
    })
}

fn ask_cluster(node: &mut RespClient, login: &ServerLogin) -> anyhow::Result<Opinion> {
    let mut primaries = BTreeMap::<String, Primary>::new();
    let mut others = Vec::new();
    let ranges: Vec<Vec<Reply>> = node.query(&[b"CLUSTER", b"SLOTS"])?;
    for range in ranges {
        let [first, last, servers @ ..] = &range[..] else {
            bail!("a slot has no primary");
        };
        let servers = servers.iter().cloned().map(cluster_node);
        let servers = servers.collect::<anyhow::Result<Vec<_>>>()?;
        let (address, id) = servers.first().context("a slot has no primary")?;
        let login = login.at(address)?;
        let id = id.clone().unwrap_or_else(|| login.name());
        let slots = Vec::new();
        let primary = primaries
            .entry(id.clone())
            .or_insert(Primary { login, id, slots });
        primary
            .slots
            .push(parsed(first.clone())?..=parsed(last.clone())?);
        for (address, _) in servers {
            others.extend((!others.contains(&address)).then_some(address));
        }
    }
    ensure!(
        !primaries.is_empty(),
        "{} has not joined its Redis Cluster: it knows no slots",
        node.name
    );
    let mut primaries = Vec::from_iter(primaries.into_values());
    for primary in &mut primaries {
        primary.slots.sort_by_key(|slots| *slots.start());
    }
    primaries.sort_by_key(|primary| *primary.slots[0].start());
    Ok(Opinion {
        primaries,
        others,
        epoch: 0,
        is_failing_over: false,
    })
}

/// The address and the ID of a node in the reply to `CLUSTER SLOTS`.
fn cluster_node(reply: Reply) -> anyhow::Result<(HostPort, Option<String>)> {
    let mut facts = parsed::<Vec<Reply>>(reply)?.into_iter();
    let mut next = || facts.next().unwrap_or(Reply::Null);
    let host = parsed::<Option<String>>(next())?.unwrap_or_default();
    let port = parsed(next()).context("a primary has no address")?;
    Ok((HostPort { host, port }, parsed(next())?))
}

/// What a Sentinel says about a server.
type Fields = BTreeMap<String, String>;

fn address_in(fields: &Fields) -> Option<HostPort> {
    Some(HostPort {
        host: fields.get("ip")?.clone(),
        port: fields.get("port")?.parse().ok()?,
    })
}

fn only_primary(sentinel: &mut RespClient) -> anyhow::Result<String> {
    let primaries: Vec<Fields> = sentinel.query(&[b"SENTINEL", b"MASTERS"])?;
    let names = primaries
        .into_iter()
        .filter_map(|mut fields| fields.remove("name"));
    match &Vec::from_iter(names)[..] {
        [only] => Ok(only.clone()),
        [] => bail!("{} is a Sentinel that monitors nothing", sentinel.name),
        several => bail!(
            "{} is a Sentinel with several primaries: choose one of {} with --primary",
            sentinel.name,
            excerpt(&several.join(", "))
        ),
    }
}

const INFORMANTS_MAX: usize = 1_000;
