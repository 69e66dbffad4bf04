//! Gathers what [`Founding`] decides by: the nodes that the settings name, and what the others have published.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::birth::{Birth, BirthWait, Claim, Founding, Name};
use super::seeds::is_own;
use super::{Config, Inner};
use quorate_core::model::NodeTag;

impl Inner {
    /// See [`Directory::birth`](super::Directory::birth).
    pub(super) fn birth(&self) -> Birth {
        let mut birth = match self.founding() {
            Ok(_) if is_meant_alone(&self.config) => Birth::Alone,
            Ok(founding) => founding.birth(),
            Err(why) => Birth::Waits(why),
        };
        if let Birth::Waits(BirthWait::Missing { silent_seeds, .. }) = &mut birth {
            *silent_seeds = self.silent_seeds();
        }
        birth
    }

    /// What this node publishes while it has no ring. One that serves already lets no other begin a ring with it.
    pub(super) fn claim(&self) -> Claim {
        match self.founding() {
            Ok(founding) if !is_meant_alone(&self.config) => founding.claim(),
            Err(BirthWait::JoinsOnly) => Claim::JoinsOnly,
            Ok(_) | Err(_) => Claim::Waits,
        }
    }

    fn founding(&self) -> Result<Founding, BirthWait> {
        let config = &self.config;
        if config.joins_only {
            return Err(BirthWait::JoinsOnly);
        }
        let has_discovery = config.discovery.is_some();
        // Discovery knows when a ring is gone. Otherwise it may be behind a split.
        if let Some(id) = self.roster().ring_holder(has_discovery) {
            return Err(BirthWait::RingExists(id));
        }
        let known = self.nodes_by_address();
        let node_at = |addr: SocketAddr| {
            let answered = || self.net.answered_at(addr).map(|id| id.tag());
            known.get(&addr).copied().or_else(answered)
        };
        let mut names = Vec::from_iter(config.birth.iter().cloned().map(Name::InBirth));
        if has_discovery {
            let listed = self.discovered().ok_or(BirthWait::NotDiscovered)?;
            let name = |addr| Name::Discovered(addr, known.get(&addr).copied());
            names.extend(listed.into_iter().map(name));
        }
        let has_list = !names.is_empty();
        if !has_list {
            let seeds = self.seed_addresses().into_iter();
            let others = seeds.filter(|(_, addr)| !addr.is_some_and(|at| is_own(at, config.quic)));
            names.extend(others.map(|(seed, addr)| Name::Seed(seed, addr.and_then(node_at))));
        }
        let met = self.roster().claims();
        Ok(Founding {
            own: config.id.clone(),
            names,
            count: config.birth_count,
            needs_company: config.params.n > 1 && !has_list && config.birth_count == 0,
            met,
            proxies: self.proxies.borrow().clone(),
        })
    }

    /// The nodes that can be reached, by the addresses that they advertise and by those of their connections.
    fn nodes_by_address(&self) -> BTreeMap<SocketAddr, NodeTag> {
        let peers = self.net.peers().borrow().clone();
        let connected = peers.iter().map(|(id, addr)| (*addr, id.tag()));
        let nodes = self.roster().candidates().into_iter();
        let reachable = nodes.filter(|node| node.is_reachable);
        let advertised = reachable.map(|node| (node.entry.quic, node.entry.id.tag()));
        connected.chain(advertised).collect()
    }
}

/// Whether a node serves before it knows a ring. Any other would miss existing keys, and lose its writes when it joins: whatever
/// r and w are, it is a quorum by itself at level `one`.
pub(super) const fn is_meant_alone(config: &Config) -> bool {
    config.params.n == 1
        && config.seeds.is_empty()
        && config.birth.is_empty()
        && config.birth_count == 0
        && !config.joins_only
        && config.discovery.is_none()
}
