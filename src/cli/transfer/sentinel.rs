//! Finds the primary that a Sentinel monitors.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};

use super::completeness::Incomplete;
use super::login::ServerLogin;
use super::server::RespClient;
use quorate_core::text::{HostPort, excerpt};

/// Connects to a server, or to its primary if it is a Sentinel. `name` is needed if that monitors several.
pub(super) fn connect_through(
    login: &ServerLogin,
    name: Option<&str>,
) -> anyhow::Result<RespClient> {
    let is_sentinel = |server: &RespClient| Incomplete::of(server) == Some(Incomplete::Sentinel);
    // A Sentinel often has no password, and refuses that of its primary.
    let mut first = RespClient::connect(login).or_else(|error| {
        let anonymous = login.anonymous().map(|login| RespClient::connect(&login));
        anonymous
            .and_then(Result::ok)
            .filter(is_sentinel)
            .ok_or(error)
    })?;
    if !is_sentinel(&first) {
        ensure!(
            name.is_none(),
            "--primary needs a Sentinel, and {} is none",
            first.name
        );
        return Ok(first);
    }
    let name = match name {
        Some(name) => name.to_owned(),
        None => only_primary(&mut first)?,
    };
    let address: Option<(String, u16)> =
        first.query(&[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name.as_bytes()])?;
    let (host, port) = address
        .with_context(|| format!("{} monitors no primary `{}`", first.name, excerpt(&name)))?;
    RespClient::connect(&login.at(&HostPort { host, port })?)
}

fn only_primary(sentinel: &mut RespClient) -> anyhow::Result<String> {
    let primaries: Vec<BTreeMap<String, String>> = sentinel.query(&[b"SENTINEL", b"MASTERS"])?;
    let names = primaries.into_iter().filter_map(|mut of| of.remove("name"));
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
