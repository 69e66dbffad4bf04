//! Answers reads from this node's cached values, and renews their sessions.

pub(crate) mod requests;
mod settling;
mod standing;
mod upkeep;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::watch;

use self::settling::UnsettledReads;
use crate::context::NodeContext;
use crate::handoff::Owed;
use crate::leases::{Leases, TIMEOUT_MIN};
use crate::service::ReplicaService;
use quorate_core::model::{Body, HashedKey, Kind, Millis, NodeTag, Summary, lock};
use quorate_core::ring::View;
use quorate_core::wire::{Granted, LeaseRequest, WantedGrant};
use quorate_net::LARGE_BYTES;
use quorate_protocol::{Holder, LeaseCall, Lookup};

/// A node as a holder of leases.
pub(crate) struct LocalReads {
    pub(super) node: Arc<NodeContext>,
    pub(super) service: Arc<ReplicaService>,
    owed: watch::Receiver<Arc<Owed>>,
    unsettled: UnsettledReads,
}

/// A valid cached value of a key.
pub(crate) struct LocalValue<'a> {
    service: &'a ReplicaService,
    key: HashedKey<'a>,
    state: Granted,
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

    pub(super) fn leases(&self) -> &Arc<Leases> {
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
        };
        drop(holder);
        hit.to_renew.into_iter().for_each(|home| self.renew(home));
        if hit
            .state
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
            state: hit.state,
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

    /// Drops the cached values whose homes change.
    pub(super) fn follow_ring(&self, holder: &mut Holder, view: &View) {
        holder.on_ring(view.version(), |hash, home| {
            let partition = self.service.partitions.of(hash);
            view.others(partition).is_none() && view.homes(partition).contains(&home)
        });
    }

    /// Whether a home may have missed an acknowledged write.
    pub(super) fn is_owed(&self, home: NodeTag) -> bool {
        !self.owed.borrow().holders(home).is_empty()
    }

    /// Whether a home has stopped answering. It may still hear this node, and writes would then wait for a session whose
    /// recalls never arrive. So it gets only probes.
    pub(super) fn is_silent(&self, home: NodeTag) -> bool {
        let contacts = &self.node.contacts;
        let now = self.node.env.clock.monotonic();
        if contacts.needs_probe(home, now) {
            drop(self.node.probe(home));
        }
        contacts.is_late(home, now)
    }

    pub(super) fn renew(&self, home: NodeTag) {
        let leases = self.leases();
        if self.is_owed(home) {
            return leases.with_holder(|holder| holder.end_session(home));
        }
        if self.is_silent(home) {
            return;
        }
        let call = leases.with_holder(|holder| {
            let view = self.node.view.borrow().clone();
            self.follow_ring(holder, &view);
            holder.call(home, [], leases.now())
        });
        self.send(call, Vec::new());
    }

    pub(super) fn send(&self, call: LeaseCall, keys: Vec<WantedGrant>) {
        let home = call.home;
        let renewal = call.renewal;
        let leases = Arc::clone(self.leases());
        if home == self.node.self_tag {
            return leases.on_renewed(&call, self.service.renew(home, renewal, &keys));
        }
        let unsent = call.clone();
        let sent =
            self.node
                .lease_request(home, &LeaseRequest::Renew(renewal, keys), move |answer| {
                    leases.on_answer(&call, answer)
                });
        if sent.is_err() {
            self.leases().on_renewed(&unsent, None);
        }
    }

    pub(super) fn clock(&self) -> Millis {
        self.node.clock.read(self.node.env.clock.wall()).millis()
    }
}

impl<'a> LocalValue<'a> {
    /// A state whose value is in this node's store.
    pub(super) fn stored(service: &'a ReplicaService, key: HashedKey<'a>, held: Summary) -> Self {
        Self {
            service,
            key,
            state: Granted {
                held: Some(held),
                ..Granted::default()
            },
        }
    }

    /// The summary of a string in this node's store that is too long to be copied at once.
    pub(crate) fn long_string(&self) -> Option<Summary> {
        self.summary().filter(|held| {
            held.kind == Kind::String
                && held.value_bytes >= Some(LARGE_BYTES as u64)
                && self.service.replica.summary(self.key) == Some(*held)
        })
    }

    /// The summary of the value, if there is one.
    pub(crate) fn summary(&self) -> Option<Summary> {
        self.state.held.filter(|held| held.value_bytes.is_some())
    }

    /// Shows the value. `None`: it is large, or has just changed.
    pub(crate) fn show<T>(&self, show: impl FnOnce(Option<(&[u8], Kind)>) -> T) -> Option<T> {
        match (self.summary(), &self.state.value) {
            (None, _) => Some(show(None)),
            (Some(held), Some(value)) => Some(show(Some((value, held.kind)))),
            (Some(held), None) if held.value_bytes >= Some(LARGE_BYTES as u64) => None,
            (Some(held), None) => self.service.replica.read(self.key, |record| {
                let value = record
                    .filter(|record| record.stamp() == held.stamp)?
                    .value?;
                Some(show(Some((value, held.kind))))
            }),
        }
    }

    /// The value, shared rather than copied where that is possible. `None`: as for [`Self::show`].
    pub(crate) fn body(&self) -> Option<Body> {
        if let Some(value) = &self.state.value {
            return Some(Body::Value(value.clone()));
        }
        if self.summary().is_some_and(|held| held.kind != Kind::String)
            && let Some(shared) = self.shared()
        {
            return Some(shared);
        }
        self.show(|found| {
            found.map_or(Body::Tombstone, |(value, _)| {
                Body::Value(Bytes::copy_from_slice(value))
            })
        })
    }

    /// A large value in this node's store, which is not copied.
    pub(crate) fn shared(&self) -> Option<Body> {
        let held = self.summary().filter(|_| self.state.value.is_none())?;
        let record = self.service.replica.collection(self.key)?;
        (record.stamp() == held.stamp).then_some(record.body)
    }

    /// True if the value is short enough to be kept, but is neither kept nor in this node's store.
    pub(crate) fn lacks_value(&self) -> bool {
        self.summary()
            .is_some_and(|held| held.value_bytes < Some(LARGE_BYTES as u64))
            && self.show(|_| ()).is_none()
    }

    /// A read was answered with it.
    pub(crate) fn count(&self) {
        self.service
            .leases
            .stats
            .local_reads
            .fetch_add(1, Ordering::Relaxed);
    }
}
