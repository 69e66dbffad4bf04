//! The [`Directory`] of a proxy. It does not gossip or vote: members brief it. `docs/design/proxies.md` has the argument.

pub(super) mod check_ins;
mod search;
mod sightings;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};

use self::sightings::Sightings;
use super::config::own_entry;
use super::incarnation::{next_incarnation, plausible};
use super::table_file::TableFile;
use super::{
    Absence, Birth, Candidate, Config, Directory, IncompatiblePeer, Load, MembershipError,
    Published, Wanted, read_table,
};
use crate::anti_entropy::DigestGossip;
use crate::membership::briefing::{AttachedProxy, Outline, WholeLoad};
use crate::membership::directory::ProxySide;
use crate::membership::servers::ServerList;
use quorate_core::digest::DigestSet;
use quorate_core::model::{NodeId, NodeTag, lock};
use quorate_core::ring::{Member, MemberEntry, MemberState, MemberTable, Share, View};
use quorate_env::{Env, Tasks};
use quorate_net::Dialler;
use quorate_net::Rejection;
use quorate_node::context::NodeContext;
use quorate_node::state::pubsub::Channels;

/// How a proxy is attached to the members. Clones share it.
#[derive(Debug, Clone)]
pub struct Attachment(Arc<AttachmentState>);

#[derive(Debug)]
struct AttachmentState {
    config: Config,
    dialler: Arc<dyn Dialler>,
    own: Mutex<(MemberEntry, Load)>,
    /// The member table from this proxy's last run.
    remembered: MemberTable,
    last_incarnation: u64,
    table_file: TableFile,
    sightings: Mutex<Sightings>,
    /// The task that checks in with each node, and what wakes it. Locked after `sightings`.
    followers: Mutex<BTreeMap<NodeTag, (Tasks, Arc<Notify>)>>,
    check_ins: AtomicU64,
    /// See [`CheckIn::searching_node`](super::briefing::CheckIn::searching_node).
    searching_node: Mutex<Option<SocketAddr>>,
    view: watch::Sender<Arc<View>>,
    changes: watch::Sender<()>,
}

impl Attachment {
    /// A proxy that knows no ring yet. It looks for one once it is [started](ProxySide::start).
    pub fn open(
        config: Config,
        env: &Env,
        dialler: Arc<dyn Dialler>,
    ) -> Result<Self, MembershipError> {
        let params = config.params.clone();
        let mut remembered = plausible(
            &read_table(&*env.disk, &params)?.unwrap_or_default(),
            env.clock.wall(),
        );
        let last_incarnation = remembered
            .get(&config.id)
            .map_or_default(|own| own.incarnation);
        let own = own_entry(&config, next_incarnation(env, &config.id, &remembered));
        let table_file = TableFile::new(Arc::clone(&env.disk), params.clone());
        remembered.merge_entry(own.clone());
        // Otherwise the wall clock makes the next incarnation greater.
        if own.incarnation > env.clock.wall().0 {
            table_file.save(|| remembered.clone())?;
        }
        let waiting = Member {
            state: MemberState::Joining,
            ..own.to_member(true)
        };
        Ok(Self(Arc::new(AttachmentState {
            sightings: Mutex::new(Sightings::new(config.id.tag(), params.clone())),
            view: watch::Sender::new(Arc::new(View::new(params, vec![waiting]))),
            own: Mutex::new((own, Load::at_start())),
            config,
            dialler,
            remembered,
            last_incarnation,
            table_file,
            followers: Mutex::default(),
            check_ins: AtomicU64::new(0),
            searching_node: Mutex::default(),
            changes: watch::Sender::default(),
        })))
    }

    fn prompt_all(&self) {
        lock(&self.0.followers)
            .values()
            .for_each(|(_, wake)| wake.notify_one());
    }
}

impl ProxySide for Attachment {
    fn start(&self, node: NodeContext, channels: Arc<Channels>) {
        self.spawn_searches(node, channels);
    }

    fn prompt(&self, member: NodeTag) {
        if let Some((_, wake)) = lock(&self.0.followers).get(&member) {
            wake.notify_one();
        }
    }

    fn introduction(&self) -> AttachedProxy {
        let (entry, load) = &*lock(&self.0.own);
        AttachedProxy {
            node: entry.to_member(true),
            load: WholeLoad(load.clone()),
            clock_ahead_ms: None,
            checked_in: None,
        }
    }

    fn refusal(&self) -> Option<Rejection> {
        let sightings = lock(&self.0.sightings);
        let refusing = sightings.nodes.values().find(|node| node.is_refusing);
        let of_member = refusing.map(|node| {
            let id = &node.member.id;
            format!("{id} does not attach it: it has too many proxies, or a member has this name")
        });
        self.0
            .dialler
            .refusal()
            .or_else(|| of_member.map(Rejection::of))
    }

    fn outline(&self) -> Option<Arc<Outline>> {
        lock(&self.0.sightings).adopted.clone()
    }

    fn server_list(&self) -> ServerList {
        let sightings = lock(&self.0.sightings);
        let lists = sightings.witnesses().map(|outline| &outline.servers);
        ServerList::merged(&Vec::from_iter(lists))
    }
}

impl Directory for Attachment {
    fn attachment(&self) -> Option<&dyn ProxySide> {
        Some(self)
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.0.view.subscribe()
    }

    fn loss_epoch(&self) -> u64 {
        self.outline().map_or_default(|outline| outline.loss_epoch)
    }

    fn incarnation(&self) -> u64 {
        lock(&self.0.own).0.incarnation
    }

    fn last_incarnation(&self) -> u64 {
        self.0.last_incarnation
    }

    /// Always true: a proxy holds no data, so it has acknowledged nothing in an earlier run.
    fn is_first_start(&self) -> bool {
        true
    }

    fn publish_load(&self, load: Load) {
        let mut own = lock(&self.0.own);
        let is_urgent = load.details.overrides != own.1.details.overrides
            || load.details.addresses != own.1.details.addresses;
        own.1 = Load {
            is_stopping: own.1.is_stopping,
            ..load
        };
        drop(own);
        if is_urgent {
            self.prompt_all();
        }
    }

    fn loads(&self) -> BTreeMap<NodeId, Load> {
        lock(&self.0.sightings).loads()
    }

    fn absences(&self) -> BTreeMap<NodeId, Absence> {
        lock(&self.0.sightings).absences()
    }

    fn publish_stopping(&self, is_stopping: bool) -> Published<'_> {
        lock(&self.0.own).1.is_stopping = is_stopping;
        self.prompt_all();
        Box::pin(tokio::time::sleep(FAREWELL))
    }

    fn table_bytes(&self) -> Bytes {
        Bytes::new()
    }

    fn incompatible_peers(&self) -> Vec<IncompatiblePeer> {
        lock(&self.0.sightings).incompatible_peers()
    }

    fn birth(&self) -> Birth {
        Birth::Waits(lock(&self.0.sightings).wait.clone())
    }

    fn silent_seeds(&self) -> Vec<String> {
        let has_met_none = lock(&self.0.sightings).adopted.is_none();
        let seeds = self.0.config.seeds.iter();
        seeds.filter(|_| has_met_none).cloned().collect()
    }

    fn candidates(&self) -> Vec<Candidate> {
        self.outline()
            .map_or_default(|outline| outline.candidates.clone())
    }

    fn set_wanted(&self, id: &NodeId, wanted: Wanted) -> bool {
        let is_own = *id == self.0.config.id;
        if is_own {
            lock(&self.0.own).0.state = if wanted == Wanted::Stays {
                MemberState::Up
            } else {
                MemberState::Left
            };
            self.prompt_all();
        }
        is_own
    }

    fn set_share(&self, share: Share) {
        lock(&self.0.own).0.zone.clone_from(&share.zone);
        self.0.view.send_modify(|view| {
            *view = Arc::new(View::clone(view).seen_by(self.0.config.id.tag(), share.zone));
        });
    }

    fn refused_messages(&self) -> u64 {
        0
    }
}

/// A proxy has no records to compare.
impl DigestGossip for Attachment {
    fn publish(&self, _digest_set: Arc<DigestSet>) {}

    fn received(&self) -> BTreeMap<NodeTag, Arc<DigestSet>> {
        BTreeMap::new()
    }

    fn complete_in(&self, _version: u64) -> BTreeSet<NodeTag> {
        BTreeSet::new()
    }

    fn set_comparing(&self, _is_comparing: bool) -> bool {
        false
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        Some(self.0.changes.subscribe())
    }
}

/// Time for the last check-in to leave, and for the messages that end the proxy's read leases.
const FAREWELL: Duration = Duration::from_millis(100);
