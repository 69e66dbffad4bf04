//! Answers reads from this node's cached values, and renews their sessions.

mod multi_key;
pub(crate) mod requests;
mod settling;
mod standing;
mod upkeep;
mod value;
mod waiting;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::watch;

use self::requests::{ReadyCall, ready};
use self::settling::UnsettledReads;
pub(crate) use self::value::LocalValue;
use crate::context::NodeContext;
use crate::service::ReplicaService;
use crate::state::handoff::Owed;
use crate::state::leases::{Leases, TIMEOUT_MIN};
use quorate_core::model::{HashedKey, Millis, NodeTag, lock};
use quorate_core::ring::View;
use quorate_protocol::{Holder, Lookup};

/// A node as a holder of leases.
pub(crate) struct LocalReads {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) service: Arc<ReplicaService>,
    owed: watch::Receiver<Arc<Owed>>,
    unsettled: UnsettledReads,
}

/// Why a read has to ask the homes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotCached {
    /// The read should also [ask](LocalReads::reserve) for a lease.
    Wanted,
    /// The next read will be local without asking for a lease.
    Coming,
}

impl LocalReads {
    /// `None`: this node takes no leases. It grants them all the same.
    pub(crate) fn start(
        node: Arc<NodeContext>,
        owed: watch::Receiver<Arc<Owed>>,
    ) -> Option<Arc<Self>> {
        let this = Arc::new(Self {
            service: node.service.clone()?,
            node,
            owed,
            unsettled: UnsettledReads::default(),
        });
        this.node
            .env
            .tasks
            .spawn_named("the keeper of leases", Arc::clone(&this).keep_up());
        this.node
            .env
            .tasks
            .spawn_named("the settler of records", Arc::clone(&this).settle_records());
        (this.node.timeout >= TIMEOUT_MIN).then_some(this)
    }

    pub(crate) fn leases(&self) -> &Arc<Leases> {
        &self.service.leases
    }

    /// Looks up the cached value of a key.
    pub(crate) fn look_up<'a>(
        &'a self,
        bytes: &'a [u8],
        hash: u64,
        wall: Millis,
    ) -> Result<LocalValue<'a>, NotCached> {
        let leases = self.leases();
        let clock = self.node.clock.read(wall).millis();
        let now = leases.now();
        let mut holder = lock(&leases.holder);
        let hit = match holder.look_up(bytes, hash, clock, now) {
            Lookup::Hit(hit) => hit,
            Lookup::Requested => return Err(NotCached::Coming),
            Lookup::Missing => return Err(NotCached::Wanted),
            Lookup::Lapsed(homes) => {
                drop(holder);
                homes.into_iter().for_each(|home| self.renew(home));
                return Err(NotCached::Coming);
            }
        };
        if !leases.is_ticking.load(Ordering::SeqCst) && holder.next_renewal(now).is_some() {
            leases.is_ticking.store(true, Ordering::SeqCst);
            leases.wake.notify_one();
        }
        drop(holder);
        hit.to_renew.into_iter().for_each(|home| self.renew(home));
        if hit
            .held
            .is_some_and(|held| self.node.flushes.covers(bytes, held.stamp))
        {
            leases.with_holder(|holder| holder.remove(hash));
            return Err(NotCached::Wanted);
        }
        let key = HashedKey {
            bytes,
            hash,
            partition: self.service.partitions.of(hash),
        };
        let value = LocalValue {
            service: &self.service,
            key,
            held: hit.held,
            value: hit.value,
        };
        if hit.is_to_report && value.summary().is_some() {
            let view = self.node.view.borrow();
            let others = view
                .homes(key.partition)
                .iter()
                .filter(|home| **home != self.node.self_tag);
            self.node.uses.note(others.map(|home| (*home, hash)));
        }
        Ok(value)
    }

    /// See [`Holder::is_to_fetch`].
    pub(crate) fn is_to_fetch(&self, key_hash: u64) -> bool {
        let leases = self.leases();
        lock(&leases.holder).is_to_fetch(key_hash, self.node.self_tag, leases.cached_max())
    }

    /// See [`Holder::has`].
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        let leases = self.leases();
        let clock = self.clock();
        lock(&leases.holder).has(key, self.node.hasher.hash(key), clock, leases.now())
    }

    /// Whether this node may have a cached value for a key.
    pub(crate) fn allows(&self, key: &[u8]) -> bool {
        self.leases().allows(key) && self.node.merging.conflicts.kind_of(key).is_none()
    }

    /// Changes the cached values, after those whose homes change were dropped.
    fn with_holder_in_ring<T>(&self, change: impl FnOnce(&mut Holder, &View) -> T) -> T {
        self.leases().with_holder(|holder| {
            // Read under the lock, so that the holder never goes back to an earlier ring.
            let view = self.node.view.borrow().clone();
            holder.on_ring(view.version(), |hash, home| {
                let partition = self.service.partitions.of(hash);
                view.others(partition).is_none() && view.homes(partition).contains(&home)
            });
            change(holder, &view)
        })
    }

    /// Whether a home may have missed an acknowledged write.
    pub(crate) fn is_owed(&self, home: NodeTag) -> bool {
        !self.owed.borrow().stand_ins(home).is_empty()
    }

    /// Whether a home has stopped answering. It may still hear this node, and writes would then wait for a session whose
    /// recalls never arrive. So it gets only probes.
    pub(crate) fn is_silent(&self, home: NodeTag) -> bool {
        let contacts = &self.node.contacts;
        let now = self.node.env.clock.monotonic();
        if contacts.needs_probe(home, now) {
            drop(self.node.probe(home));
        }
        contacts.is_late(home, now)
    }

    pub(crate) fn renew(&self, home: NodeTag) {
        let leases = self.leases();
        if self.is_owed(home) {
            return leases.with_holder(|holder| holder.end_session(home));
        }
        let call = self.with_holder_in_ring(|holder, _| holder.call(home, [], leases.now()));
        if self.is_silent(home) {
            return leases.on_renewed(&call, None);
        }
        self.send(ready(call, Vec::new()));
    }

    fn send(&self, ready: ReadyCall) {
        let (call, request) = ready;
        let home = call.home;
        let leases = Arc::clone(self.leases());
        if home == self.node.self_tag {
            return leases.on_renewed(&call, self.service.renew(home, request));
        }
        let unsent = call.clone();
        let sent = self.node.lease_request(home, &request, move |answer| {
            leases.on_answer(&call, answer)
        });
        if sent.is_err() {
            self.leases().on_renewed(&unsent, None);
        }
    }

    pub(crate) fn clock(&self) -> Millis {
        self.node.clock.read(self.node.env.clock.wall()).millis()
    }
}
