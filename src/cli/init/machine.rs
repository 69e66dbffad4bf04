//! One `NAME=ADDRESS[,zone=ZONE]` of `quorate init`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use anyhow::{Context, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};

use quorate_core::model::NodeId;
use quorate_core::text::{HostPort, QUIC_PORT};

/// A node, and the address at which the others reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Machine {
    pub(super) name: NodeId,
    /// In one spelling, so that equal addresses compare equal.
    pub(super) address: HostPort,
}

impl Machine {
    /// `None` for a host name.
    pub(super) fn ip(&self) -> Option<IpAddr> {
        self.address.host.parse().ok()
    }

    pub(super) fn loopback(&self) -> Option<IpAddr> {
        self.ip().filter(IpAddr::is_loopback)
    }

    /// Checks that both can be in one cluster.
    pub(super) fn check_beside(&self, other: &Self) -> anyhow::Result<()> {
        let families = self
            .ip()
            .zip(other.ip())
            .map(|(a, b)| (a.is_ipv4(), b.is_ipv4()));
        // Some file systems ignore case.
        let why = if self.name.as_str().eq_ignore_ascii_case(other.name.as_str()) {
            "have the same name: each machine needs its own, unless one takes the place of the other (--replace)"
        } else if self.address == other.address {
            "have the same address: nodes on one machine need different ports"
        } else if self.loopback().is_some() != other.loopback().is_some() {
            "cannot reach each other: use loopback addresses for all nodes, or for none"
        } else if families.is_some_and(|(a, b)| a != b) {
            "cannot reach each other: use IPv4 for all nodes, or IPv6 for all"
        } else {
            return Ok(());
        };
        bail!("{other} and {self} {why}")
    }
}

impl FromStr for Machine {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (name, address) = text
            .split_once('=')
            .context("write NAME=ADDRESS, for example cache-1=10.0.0.5")?;
        Ok(Self {
            name: parse_name(name.trim())?,
            address: parse_address(address.trim())?,
        })
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.address)
    }
}

impl TryFrom<String> for Machine {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<Self> {
        text.parse()
    }
}

impl From<Machine> for String {
    fn from(machine: Machine) -> Self {
        machine.to_string()
    }
}

/// A machine as it is written on the command line.
#[derive(Debug, Clone)]
pub(super) struct MachineArg {
    pub(super) machine: Machine,
    /// `None`: not given. Empty: the machine is to have no zone.
    pub(super) zone: Option<String>,
}

impl FromStr for MachineArg {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let Some((machine, option)) = text.split_once(',') else {
            return Ok(Self {
                machine: text.parse()?,
                zone: None,
            });
        };
        let zone = option.trim_start().strip_prefix("zone=").context(
            "only a zone can follow a comma, as in cache-1=10.0.0.5,zone=a: separate machines with spaces",
        )?;
        let zone = zone.trim();
        ensure!(
            zone.is_empty() || zone.parse::<NodeId>().is_ok(),
            "a zone has up to 63 of a-z A-Z 0-9 . _ -"
        );
        Ok(Self {
            machine: machine.parse()?,
            zone: Some(zone.to_owned()),
        })
    }
}

fn parse_name(name: &str) -> anyhow::Result<NodeId> {
    ensure!(
        !name.starts_with(['.', '-']),
        "a name cannot begin with `.` or `-`: it also names a directory"
    );
    let is_reserved = ["ca", super::AUTHORITY_DIR]
        .iter()
        .any(|taken| name.eq_ignore_ascii_case(taken));
    ensure!(
        !is_reserved,
        "the name `{name}` is reserved for the files of the authority"
    );
    name.parse()
        .map_err(|_| anyhow!("a name has 1 to 63 of a-z A-Z 0-9 . _ -"))
}

fn parse_address(text: &str) -> anyhow::Result<HostPort> {
    ensure!(
        !text.chars().all(|c| c.is_ascii_digit()),
        "the IP address or host name is missing"
    );
    let HostPort { host, port } = HostPort::parse(text, QUIC_PORT)?;
    ensure!(port != 0, "the port must be 1 to 65535");
    ensure!(
        !host.contains('%'),
        "the scope of an IPv6 address is not the same on all machines: use an address without one"
    );
    let host = match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST => {
            bail!("other nodes cannot connect to {ip}: use the address of the machine")
        }
        Ok(ip) => ip.to_string(),
        Err(_) if host.eq_ignore_ascii_case("localhost") => Ipv4Addr::LOCALHOST.to_string(),
        Err(_) if host.starts_with(['-', '.']) || host.contains("..") => {
            bail!("`{host}` is not a host name")
        }
        Err(_) if host.contains(char::is_alphabetic) => host.to_ascii_lowercase(),
        Err(_) => bail!("an IPv4 address has four numbers up to 255, without leading zeros"),
    };
    Ok(HostPort { host, port })
}
