//! The machines of a cluster, and the configuration of each. Writes no files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};

use super::machine::{Machine, MachineArg};
use super::zones::{Zones, abridged};
use quorate_config::{Checked, Settings, Sources};
use quorate_core::model::NodeId;
use quorate_core::ring::Role;

/// What `quorate init` remembers for the machines that are added later.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Inventory {
    machines: Vec<Machine>,
    /// The names of the machines that were given with `--proxy`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    proxies: BTreeSet<NodeId>,
    /// The zones of the machines that have one.
    #[serde(default, skip_serializing_if = "Zones::is_empty")]
    zones: Zones,
    /// The `--set` of the first call, and the ring-wide ones of later calls.
    set: Vec<String>,
}

/// A bundle that is not written yet.
#[derive(Debug)]
pub(super) struct BundlePlan {
    pub(super) machine: Machine,
    /// The text of the bundle's configuration file.
    pub(super) config: String,
    /// What the bundle's configuration file means, apart from names, paths and `quic_listen`.
    pub(super) checked: Checked,
    /// Whether the zone of the machine was chosen for it, and is no default. The choice may be to have none.
    has_own_zone: bool,
}

impl Inventory {
    pub(super) const fn is_empty(&self) -> bool {
        self.machines.is_empty()
    }

    /// The machines that hold data, in the order in which they were added.
    pub(super) fn members(&self) -> impl Iterator<Item = &Machine> {
        self.machines
            .iter()
            .filter(|machine| !self.proxies.contains(&machine.name))
    }

    /// Makes proxies of machines that are about to be added. One that has its bundle keeps its role.
    pub(super) fn mark_proxies(&mut self, args: &[MachineArg]) {
        let new = args
            .iter()
            .map(|arg| &arg.machine)
            .filter(|machine| !self.machines.contains(machine));
        self.proxies.extend(new.map(|machine| machine.name.clone()));
    }

    /// Takes the zones from the configurations in the bundles, as far as those are still there.
    pub(super) fn read_zones(&mut self, config_of: impl Fn(&NodeId) -> Option<Sources>) {
        for Machine { name, .. } in &self.machines {
            if let Some(config) = config_of(name) {
                self.zones.on_bundle(name, &config);
            }
        }
    }

    /// Forgets the roles and zones of machines that are removed and not replaced.
    pub(super) fn forget(&mut self, names: &[NodeId]) {
        for name in names {
            self.proxies.remove(name);
            self.zones.set(name, "");
        }
    }

    /// Takes machines off the list. Their roles and zones stay, for those that replace them.
    pub(super) fn remove(&mut self, names: &[NodeId]) -> anyhow::Result<()> {
        for name in names {
            let place = self
                .machines
                .iter()
                .position(|machine| machine.name == *name);
            let place = place.with_context(|| {
                format!("this cluster has no machine {name}: check the name and --dir")
            })?;
            self.machines.remove(place);
        }
        Ok(())
    }

    /// Adds the machines that it does not have yet, and plans their bundles.
    pub(super) fn add(
        &mut self,
        args: &[MachineArg],
        set: &[String],
    ) -> anyhow::Result<Vec<BundlePlan>> {
        let before = self.machines.len();
        let zones = self.append(args, given_in(set, "zone").as_deref())?;
        ensure!(
            self.machines.len() > before,
            "these machines have their bundles already, and nothing is overwritten"
        );
        ensure!(
            self.members().next().is_some(),
            "proxies hold no data: name the members too, or give the --dir of their cluster"
        );
        if before == 0 {
            // There are earlier ones if all machines are replaced.
            self.set.extend_from_slice(set);
        }
        let given = Sources {
            set: [&self.set, set].concat(),
            ..Sources::default()
        };
        if let Some(key) = OWN_KEYS.iter().find(|key| given.given(key).is_some()) {
            bail!("--set cannot change {key}: it follows from NAME=ADDRESS and --cluster");
        }
        let plans = (before..).zip(&zones);
        let plans =
            plans.map(|(place, zone)| self.plan(place, before == 0, &given, zone.as_deref()));
        let plans = plans.collect::<anyhow::Result<Vec<_>>>()?;
        for plan in &plans {
            self.zones
                .set(&plan.machine.name, &plan.checked.settings.zone);
        }

        let first = Sources {
            set: self.set.clone(),
            ..Sources::default()
        };
        let earlier = (0..before).map(|place| self.plan(place, true, &first, None));
        let earlier = earlier.collect::<anyhow::Result<Vec<_>>>()?;
        check_ports(&earlier, &plans)?;
        let settings = &plans[0].checked.settings;
        if let Some(founder) = earlier.first() {
            let fixed = |settings: &Settings| (settings.quorum().n(), settings.partitions);
            ensure!(
                fixed(settings) == fixed(&founder.checked.settings),
                "n and partitions cannot change once a cluster exists"
            );
            self.set
                .extend(set.iter().filter(|set| is_ring_wide(set)).cloned());
        } else {
            ensure!(
                self.members().count() > 1 || given.given("n").is_some(),
                "one machine cannot keep 3 copies of each key: name more machines, or add --set n=1. To add a machine to \
                 a cluster, give the --dir that its `quorate init` wrote"
            );
        }
        Ok(plans)
    }

    /// What may be wrong with the zones of the machines that were just added.
    pub(super) fn zone_warnings(&self, plans: &[BundlePlan]) -> Vec<String> {
        let members = Vec::from_iter(self.members().map(|member| &member.name));
        let mut warnings = Vec::new();
        for plan in plans.iter().filter(|plan| !plan.has_own_zone) {
            let name = &plan.machine.name;
            let settings = &plan.checked.settings;
            let risk = match settings.role {
                Role::Member => "the loss of its real zone could take two copies of a key",
                Role::Proxy => "its reads could leave its real zone without need",
            };
            warnings.extend(self.zones.doubt(settings, &members).map(|doubt| {
                format!("{name} {doubt}: {risk}. Before you copy its bundle, set `zone` in its quorate.toml")
            }));
        }
        let is_new = |name: &NodeId| plans.iter().any(|plan| plan.machine.name == *name);
        let (new, old): (Vec<_>, Vec<_>) = members.into_iter().partition(|name| is_new(name));
        let has_zone = |name: &&NodeId| self.zones.of(name).is_some();
        if new.iter().any(has_zone) && !old.is_empty() && !old.iter().any(has_zone) {
            warnings.push(format!(
                "the bundles of {} have no zone here. If they have none on their machines either, the first member with a zone \
                 must hold all data: see docs/design/ring.md#weights-and-zones",
                abridged(&Vec::from_iter(old.iter().map(|name| name.as_str())))
            ));
        }
        warnings
    }

    /// Appends the machines that are not on the list. Returns the zone that was chosen for each: beside its address, for the
    /// whole call, or for the machine that it replaces.
    fn append(
        &mut self,
        args: &[MachineArg],
        zone_of_call: Option<&str>,
    ) -> anyhow::Result<Vec<Option<String>>> {
        let before = self.machines.len();
        let mut zones = Vec::new();
        for MachineArg { machine, zone } in args {
            let zone = zone.as_deref();
            let known = self.zones.of(&machine.name);
            if self.machines[..before].contains(machine) {
                ensure!(
                    zone.is_none_or(|zone| zone == known.unwrap_or_default()),
                    "{} has its bundle already, and nothing is overwritten: set `zone` in its quorate.toml, here and on its \
                     machine",
                    machine.name
                );
                continue;
            }
            ensure!(
                self.machines.len() < MACHINES_MAX,
                "at most {MACHINES_MAX} machines are supported"
            );
            self.machines
                .iter()
                .try_for_each(|other| machine.check_beside(other))?;
            self.machines.push(machine.clone());
            zones.push(zone.or(zone_of_call).or(known).map(str::to_owned));
        }
        Ok(zones)
    }

    fn plan(
        &self,
        place: usize,
        is_founder: bool,
        given: &Sources,
        zone: Option<&str>,
    ) -> anyhow::Result<BundlePlan> {
        let mut given = given.clone();
        given.set.extend(zone.map(|zone| format!("zone={zone}")));
        let machine = &self.machines[place];
        // A host name may resolve only on its own machine, so it is not looked up here.
        let quic = SocketAddr::new(machine.ip().unwrap_or(EXAMPLE_IP), machine.address.port);
        let mut set = vec![format!("quic_listen={quic}")];
        set.extend(
            ["node", "ca_file", "cert_file", "key_file"].map(|key| format!("{key}=implied")),
        );
        set.extend(self.membership(place, is_founder));
        set.extend(self.listeners(place)?);
        set.extend(given.set.iter().cloned());
        let checked = Settings::load(&Sources {
            set,
            ..Sources::default()
        })?;

        let mut config = format!("{HEADER}quic_listen = \"{}\"\n", machine.address);
        let chosen = checked.settings.chosen();
        for entry @ (key, value) in &checked.settings.all() {
            if !OWN_KEYS.contains(key) && (chosen.contains(entry) || given.given(key).is_some()) {
                config += &format!("{key} = {value}\n");
            }
        }
        for (key, advice) in SUGGESTED {
            if given.given(key).is_none() {
                config += advice;
            }
        }
        Ok(BundlePlan {
            machine: machine.clone(),
            config,
            checked,
            has_own_zone: zone.is_some(),
        })
    }

    /// How a node finds its ring. One that is added never begins a second ring, even if all others are down.
    fn membership(&self, place: usize, is_founder: bool) -> Vec<String> {
        if self.machines.len() == 1 {
            return Vec::new();
        }
        let is_proxy = self.proxies.contains(&self.machines[place].name);
        let earlier = self.machines[..place].iter();
        let place = earlier
            .filter(|machine| !self.proxies.contains(&machine.name))
            .count();
        // The first machines may be retired one day, so the latest ones are seeds too.
        let seeds = self.members().enumerate();
        let seeds = seeds.filter(|(at, _)| *at < FOUNDERS_MAX || at.abs_diff(place) < FOUNDERS_MAX);
        let seeds: Vec<_> = seeds
            .map(|(_, seed)| format!("\"{}\"", seed.address))
            .collect();
        let founders: Vec<_> = self
            .members()
            .take(FOUNDERS_MAX)
            .map(|machine| format!("\"{}\"", machine.name))
            .collect();
        let start = if is_proxy {
            "role=proxy".to_owned()
        } else if is_founder {
            format!("birth=[{}]", founders.join(","))
        } else {
            "join_only=true".to_owned()
        };
        vec![format!("seeds=[{}]", seeds.join(",")), start]
    }

    /// Nodes on one machine cannot all have the default addresses for clients and HTTP.
    fn listeners(&self, place: usize) -> anyhow::Result<Vec<String>> {
        let machine = &self.machines[place];
        let is_second = self.machines[..place]
            .iter()
            .any(|other| other.address.host == machine.address.host);
        let Some(ip) = machine
            .loopback()
            .or_else(|| is_second.then_some(Ipv4Addr::LOCALHOST.into()))
        else {
            return Ok(Vec::new());
        };
        let port = machine.address.port;
        let ports = port
            .checked_sub(PORT_DISTANCE)
            .filter(|port| *port > 0)
            .zip(port.checked_add(PORT_DISTANCE));
        let (resp, http) = ports.with_context(|| {
            format!("{machine} also needs the ports {PORT_DISTANCE} below and above its own: choose another port")
        })?;
        Ok(vec![
            format!("resp_listen={}", SocketAddr::new(ip, resp)),
            format!("http_listen={}", SocketAddr::new(ip, http)),
        ])
    }
}

/// Whether a `--set` has a key that should be the same on all machines.
fn is_ring_wide(set: &str) -> bool {
    Settings::ring_wide().any(|key| given_in(&[set.to_owned()], key).is_some())
}

/// The value that these `--set` give a key.
fn given_in(set: &[String], key: &str) -> Option<String> {
    let sources = Sources {
        set: set.to_vec(),
        ..Sources::default()
    };
    sources.given(key)
}

/// Checks that no two nodes of one machine have the same TCP address.
fn check_ports(earlier: &[BundlePlan], plans: &[BundlePlan]) -> anyhow::Result<()> {
    let mut taken = BTreeMap::new();
    for BundlePlan {
        machine, checked, ..
    } in earlier.iter().chain(plans)
    {
        let host = machine
            .loopback()
            .is_none()
            .then_some(&machine.address.host);
        let resp = checked.settings.resp_listen.all().iter().copied();
        for address in resp.chain(checked.settings.http_listen) {
            if let Some(other) = taken.insert((host, address), machine)
                && address.port() != 0
            {
                bail!(
                    "{other} and {machine} would both listen on TCP {address}: choose other ports"
                );
            }
        }
    }
    Ok(())
}

/// Keys that follow from the arguments and from the files of a bundle.
const OWN_KEYS: [&str; 6] = [
    "cluster",
    "node",
    "ca_file",
    "cert_file",
    "key_file",
    "quic_listen",
];
const HEADER: &str = "\
# A Quorate node. Its name and its cluster are those in node.pem, beside this file.
# `quorate config default` shows all keys and what they do.
";
const SUGGESTED: [(&str, &str); 2] = [
    (
        "max_memory",
        "\n# What the application leaves free. The default is 80 % of the machine.\n# max_memory = \"4GiB\"\n",
    ),
    (
        "zone",
        "\n# The copies of a key are placed in different zones.\n# zone = \"zone-a\"\n",
    ),
];
/// Reserved for documentation (RFC 5737).
const EXAMPLE_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
/// As between the default ports: 7379, 7479 and 7579.
const PORT_DISTANCE: u16 = 100;
/// The most machines that begin a ring: as many as a ring has voters.
const FOUNDERS_MAX: usize = 7;
const MACHINES_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_call_passes_on_only_its_ring_wide_settings() {
        let mut inventory = Inventory::default();
        let mut add = |machine: &str, set: &str| {
            let set = Vec::from_iter(set.split_whitespace().map(str::to_owned));
            inventory
                .add(&[machine.parse().unwrap()], &set)
                .unwrap()
                .remove(0)
                .config
        };
        add("a=10.0.0.1", "n=1 persist=off");
        add("b=10.0.0.2", "persist=shutdown zone=north");
        let config = add("c=10.0.0.3", "");
        assert!(
            config.contains("persist = \"shutdown\"") && !config.contains("north"),
            "{config}"
        );
    }
}
