//! How a proxy finds members: through seeds, discovery, and the addresses that it has stored.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::Attachment;
use super::check_ins::Attending;
use super::sightings::Touch;
use crate::membership::birth::BirthWait;
use crate::membership::briefing::{BRIEFING_MAX, ProxyRequest};
use crate::membership::directory::ProxySide;
use crate::membership::gossip::partners::sample;
use crate::membership::seeds::{WARN_AFTER, is_own};
use quorate_core::model::{Backoff, lock};
use quorate_core::ring::{MemberState, MemberTable, Role};
use quorate_env::{Discovery, Tasks};
use quorate_net::GossipNet;
use quorate_node::context::NodeContext;
use quorate_node::state::pubsub::Channels;

/// Where addresses come from. Each has a task, so that a slow name service holds up no other.
enum Lead {
    Addresses(BTreeSet<SocketAddr>),
    Name(String),
    Discovery(Arc<dyn Discovery>),
}

impl Attachment {
    pub(super) fn spawn_searches(&self, node: NodeContext, channels: Arc<Channels>) {
        node.neighbours.set_proxy();
        let config = &self.0.config;
        let tasks = node.env.tasks.clone();
        let attending = Arc::new(Attending {
            attachment: self.clone(),
            node,
            channels,
        });
        let stored = self
            .0
            .remembered
            .entries()
            .filter(|member| member.role == Role::Member && member.state != MemberState::Left);
        let mut addresses = BTreeSet::from_iter(stored.map(|entry| entry.quic));
        let mut leads = Vec::from_iter(config.discovery.clone().map(Lead::Discovery));
        for seed in &config.seeds {
            match seed.parse() {
                Ok(address) => _ = addresses.insert(address),
                Err(_name) => leads.push(Lead::Name(seed.clone())),
            }
        }
        for lead in leads.into_iter().chain([Lead::Addresses(addresses)]) {
            tasks.spawn_named(
                "the search for members",
                Arc::clone(&attending).search(lead),
            );
        }
        tasks.spawn_named("the logger of waits", Arc::clone(&attending).log_waits());
        tasks.spawn_named("the writer of members", attending.remember_members());
    }

    /// Checks in at once when a connection ends or falls silent, and refers nodes that gossip with this one to a member.
    pub fn watch_network(&self, net: &dyn GossipNet, tasks: &Tasks) {
        let weak = Arc::downgrade(&self.0);
        net.report_silence(Box::new(move |peer, _| {
            if let Some(state) = weak.upgrade() {
                Self(state).prompt(peer);
            }
        }));
        let this = self.clone();
        let mut peers = net.peers();
        tasks.spawn(async move {
            let mut before = Arc::clone(&peers.borrow());
            while peers.changed().await.is_ok() {
                let now = Arc::clone(&peers.borrow_and_update());
                before
                    .keys()
                    .filter(|id| !now.contains_key(*id))
                    .for_each(|id| this.prompt(id.tag()));
                before = now;
            }
        });
        let (state, Some(mut gossip)) = (Arc::clone(&self.0), net.take_gossip()) else {
            return;
        };
        tasks.spawn(async move {
            while let Some(message) = gossip.recv().await {
                if !lock(&state.sightings)
                    .nodes
                    .contains_key(&message.from.tag())
                {
                    *lock(&state.searching_node) = Some(message.from_addr);
                }
            }
        });
    }
}

impl Lead {
    async fn addresses(&self, tasks: &Tasks) -> io::Result<BTreeSet<SocketAddr>> {
        match self {
            Self::Addresses(addresses) => Ok(addresses.clone()),
            Self::Name(name) => Ok(lookup_host(name).await?.collect()),
            Self::Discovery(discovery) => discovery.list(tasks).await,
        }
    }
}

impl Attending {
    /// Asks for the ring: often while no node of it replies, seldom while some are missing, and otherwise never.
    async fn search(self: Arc<Self>, lead: Lead) {
        let state = &self.attachment.0;
        let env = &self.node.env;
        let mut view = state.view.subscribe();
        let mut changes = state.changes.subscribe();
        let mut backoff = SEARCHES;
        let mut has_failed = false;
        let own = state.config.quic;
        loop {
            let found = lead.addresses(&env.tasks).await;
            if !std::mem::replace(&mut has_failed, found.is_err())
                && let Err(error) = &found
            {
                warn!(%error, "cannot look up the members (seeds, discovery)");
            }
            let mut found = found.unwrap_or_default();
            if found
                .iter()
                .any(|address| address.is_ipv4() == own.is_ipv4())
            {
                found.retain(|address| address.is_ipv4() == own.is_ipv4());
            }
            found.retain(|address| !is_own(*address, own));
            for node in lock(&state.sightings)
                .nodes
                .values()
                .filter(|node| node.touch != Touch::Lost)
            {
                found.remove(&node.member.quic);
            }
            join_all(
                sample(Vec::from_iter(found), ASKED_MAX, &env.rng)
                    .into_iter()
                    .map(|address| self.ask_seed(address)),
            )
            .await;
            sleep(backoff.take()).await;
            if !self.is_adrift() {
                backoff = SEARCHES;
                loop {
                    let adrift =
                        async { while !self.is_adrift() && changes.changed().await.is_ok() {} };
                    if timeout(SEARCH_PAUSE, adrift).await.is_ok()
                        || !view.borrow_and_update().is_whole()
                    {
                        break;
                    }
                }
            }
        }
    }

    fn is_adrift(&self) -> bool {
        !lock(&self.attachment.0.sightings)
            .witnesses()
            .any(|outline| outline.ring().is_some())
    }

    async fn ask_seed(self: &Arc<Self>, address: SocketAddr) {
        let state = &self.attachment.0;
        let Ok(seed) = state.dialler.dial(&address.to_string(), None).await else {
            return;
        };
        if let Ok(outline) = ProxyRequest::Outline
            .send(&self.node, seed, BRIEFING_MAX)
            .await
        {
            self.on_outline(seed, &Arc::new(outline));
        }
        let sightings = lock(&state.sightings);
        if sightings.adopted.is_some() && !sightings.nodes.contains_key(&seed) {
            self.node.transport.disconnect(seed);
        }
    }

    /// Says why there is no ring: at once if an operator must act, and otherwise after a while.
    async fn log_waits(self: Arc<Self>) {
        let state = &self.attachment.0;
        let clock = &self.node.env.clock;
        let late = clock.monotonic() + WARN_AFTER;
        let mut logged = None;
        let mut refused = false;
        while state.view.borrow().epoch().is_none() {
            let why = lock(&state.sightings).wait.clone();
            if (clock.monotonic() >= late || why == BirthWait::NameTaken)
                && logged.as_ref() != Some(&why)
            {
                warn!("no ring yet: {why}");
                logged = Some(why);
            }
            let unfit = lock(&state.sightings).incompatible_peers().pop();
            if let Some(peer) = unfit
                && !std::mem::replace(&mut refused, true)
            {
                warn!(node = %peer.id, theirs = peer.theirs, ours = peer.ours, "the ring has different parameters: configure the same ones");
            }
            sleep(BRIEFING_MAX).await;
        }
    }

    /// Stores the addresses of the members for the next start.
    async fn remember_members(self: Arc<Self>) {
        let mut view = self.attachment.0.view.subscribe();
        view.mark_changed();
        while view.changed().await.is_ok() {
            let Some(outline) = self.attachment.outline() else {
                continue;
            };
            let state = Arc::clone(&self.attachment.0);
            let mut table = MemberTable::default();
            table.merge_entry(lock(&state.own).0.clone());
            for node in &outline.candidates {
                table.merge_entry(node.entry.clone());
            }
            if let Ok(Err(error)) = self
                .node
                .env
                .tasks
                .offload(move || state.table_file.save(|| table))
                .await
            {
                warn!(%error, "cannot save the member table");
            }
        }
    }
}

const SEARCHES: Backoff = Backoff::millis(100, 1_000);
const SEARCH_PAUSE: Duration = Duration::from_secs(10);
/// The most addresses of one lead that a proxy asks in one round of its search.
const ASKED_MAX: usize = 8;
