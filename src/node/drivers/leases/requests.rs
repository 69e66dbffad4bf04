//! Asks for leases. A request that is to take one makes a slot, and its batch takes the lease request to the homes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use smallvec::SmallVec;

use super::LocalReads;
use crate::state::leases::{GRANTED_BYTES_MAX, KEYS_MAX, Leases};
use quorate_core::model::{Body, Kind, NodeTag, Stamp, StoredCollection, Summary};
use quorate_core::ring::View;
use quorate_core::wire::{FrameError, FrameReader, LeaseRequest, LeaseWanted, Renewed, call};
use quorate_net::LARGE_BYTES;
use quorate_protocol::{Holder, KeyUse, LeaseCall, Voters, grants_needed};

/// A request that is about to be sent.
#[derive(Clone, Copy)]
pub(crate) struct StartedRequest<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) hash: u64,
    /// The homes that it goes to anyway.
    pub(crate) asked: Voters,
    /// What it writes, if that may be leased.
    pub(crate) written: Option<(Stamp, &'a Bytes)>,
}

/// What the homes have answered to a read.
pub(crate) struct FoundState<'a> {
    pub(crate) hash: u64,
    pub(crate) held: Option<Summary>,
    /// The value, if all of it was fetched.
    pub(crate) value: Option<&'a Bytes>,
}

/// The hashes and keys of dropped cached values, each with a home that does not know that yet.
pub(crate) type Dropped = Vec<(NodeTag, u64, Bytes)>;

/// A call to a home that is ready to be sent.
pub(crate) type ReadyCall = (LeaseCall, LeaseRequest);

/// What one call asks for.
#[derive(Default)]
struct WantedLeases {
    hashes: Vec<u64>,
    keys: Vec<(Bytes, LeaseWanted)>,
}

impl LocalReads {
    /// Makes slots for those of these keys and their hashes whose reads are to take a lease.
    pub(crate) fn reserve(&self, keys: &[(Bytes, u64)]) {
        self.consider(keys, KeyUse::Read);
    }

    /// Makes slots for keys whose values a client is about to read and cache.
    pub(crate) fn reserve_followed(&self, keys: &[Bytes]) {
        let leases = self.leases();
        let wanted_lease = LeaseWanted::Read(GRANTED_BYTES_MAX);
        self.with_holder_in_ring(|holder, _| {
            for key in keys {
                let hash = self.node.hasher.hash(key);
                holder.reserve(key, hash, wanted_lease, leases.now(), leases.cached_max());
            }
        });
    }

    fn consider(&self, keys: &[(Bytes, u64)], usage: KeyUse) -> bool {
        let leases = self.leases();
        let clock = self.clock();
        self.with_holder_in_ring(|holder, view| {
            let now = leases.now();
            let mut is_any = false;
            for (key, hash) in keys {
                is_any |= self.allows(key)
                    && !(usage == KeyUse::Update && self.is_home(view, *hash))
                    && !holder.has(key, *hash, clock, now)
                    && holder.consider(key, *hash, usage, now, leases.optional_max());
            }
            is_any
        })
    }

    /// Asks for leases and short values in calls of their own, for keys that were used in another way than by a plain read or write.
    pub(crate) fn lease_aside(&self, keys: &[(Bytes, u64)], usage: KeyUse) {
        if self.consider(keys, usage) {
            // Until a home has these, it takes the recalls of its standing grants for open.
            self.node.send_notices();
            let started = Vec::from_iter(keys.iter().map(|(key, hash)| StartedRequest {
                key,
                hash: *hash,
                asked: Voters::NOBODY,
                written: None,
            }));
            self.ask_with(&started, Dropped::new(), Some);
        }
    }

    /// Drops the cached values of keys that this node is about to change. If their homes learn that in time, they need not recall them.
    pub(crate) fn drop_copies<'a>(&self, keys: impl Iterator<Item = (&'a Bytes, u64)>) -> Dropped {
        let leases = self.leases();
        let mut dropped = Dropped::new();
        let mut keys = keys.peekable();
        if keys.peek().is_some() && leases.has_copies() {
            leases.with_holder(|holder| {
                for (key, hash) in keys {
                    let homes = holder.remove(hash).into_iter();
                    dropped.extend(homes.map(|home| (home, hash, key.clone())));
                }
            });
        }
        dropped
    }

    /// Asks for the keys of these requests that are to take a lease, and reports what was `dropped`. `attach` adds a call to the frame
    /// of the requests, or returns it.
    pub(crate) fn ask_with(
        &self,
        requests: &[StartedRequest<'_>],
        dropped: Dropped,
        mut attach: impl FnMut(ReadyCall) -> Option<ReadyCall>,
    ) {
        if requests.is_empty() && dropped.is_empty() {
            return;
        }
        // Under one lock, so that the tickets of the calls are in the order of the slots.
        let calls = self.with_holder_in_ring(|holder, view| {
            let mut wanted_leases = BTreeMap::<NodeTag, Vec<WantedLeases>>::new();
            for request in requests {
                if let Some((stamp, value)) = request.written {
                    self.reserve_written(holder, view, request, stamp, value);
                }
                let homes = || self.homes_to_ask(view, request);
                let Some((wanted_lease, homes)) =
                    holder.take_wanted(request.key, request.hash, homes)
                else {
                    continue;
                };
                // A home reads the value from its own store.
                let mut has_value = homes.contains(&self.node.self_tag);
                for home in homes {
                    let wanted_lease = match wanted_lease {
                        LeaseWanted::Read(_) if has_value => LeaseWanted::Read(0),
                        wanted_lease => wanted_lease,
                    };
                    has_value = true;
                    let of_call = WantedLeases::last_of(wanted_leases.entry(home).or_default());
                    of_call.hashes.push(request.hash);
                    of_call.keys.push((request.key.clone(), wanted_lease));
                }
            }
            for (home, hash, key) in dropped {
                // A new request for the key releases the old grant too, and its own grant must stay.
                if !holder.has_asked(home, hash) {
                    let of_call = WantedLeases::last_of(wanted_leases.entry(home).or_default());
                    of_call.keys.push((key, LeaseWanted::Nothing));
                }
            }
            let mut calls = Vec::new();
            for (home, all) in wanted_leases {
                for WantedLeases { hashes, keys } in all {
                    let call = holder.call(home, hashes, self.leases().now());
                    calls.push(ready(call, keys));
                }
            }
            calls
        });
        for call in calls {
            if let Some(call) = attach(call) {
                self.send(call);
            }
        }
    }

    fn reserve_written(
        &self,
        holder: &mut Holder,
        view: &View,
        request: &StartedRequest<'_>,
        stamp: Stamp,
        value: &[u8],
    ) {
        let StartedRequest { key, hash, .. } = *request;
        if self.is_home(view, hash) || !self.allows(key) {
            return;
        }
        let leases = self.leases();
        let bytes_max = leases.optional_max();
        let now = leases.now();
        if holder.consider(key, hash, KeyUse::Write, now, bytes_max) {
            // A slice would keep the input of its client in memory.
            let value = Body::Value(Bytes::copy_from_slice(value));
            if !holder.on_value(hash, stamp, value, bytes_max) {
                holder.remove(hash);
            }
        }
    }

    /// The writes of a home need no lease: they settle its record.
    fn is_home(&self, view: &View, key_hash: u64) -> bool {
        let homes = view.homes(self.service.partitions.of(key_hash));
        homes.contains(&self.node.self_tag)
    }

    /// The homes to ask for a lease: this node, those that the request asks, and then near ones. Of equal ones a node always prefers the
    /// same, so that it needs few sessions.
    fn homes_to_ask(
        &self,
        view: &View,
        request: &StartedRequest<'_>,
    ) -> Option<SmallVec<NodeTag, 2>> {
        let partition = self.service.partitions.of(request.hash);
        if view.others(partition).is_some()
            || view.loan(partition).is_some()
            || self.leases().is_stopping.load(Ordering::SeqCst)
        {
            return None;
        }
        let own = self.node.self_tag;
        let now = self.node.env.clock.monotonic();
        let may_grant = |home| {
            !self.is_owed(home)
                && if home == own {
                    self.service.replica.is_complete(partition)
                } else {
                    view.is_reachable(home) && !self.node.contacts.is_late(home, now)
                }
        };
        let mut homes: SmallVec<_, 3> = view
            .homes(partition)
            .iter()
            .copied()
            .enumerate()
            .filter(|(_, home)| may_grant(*home))
            .collect();
        let liveness = self.node.liveness(view, now);
        homes.sort_by_key(|(number, home)| {
            let is_asked = request.asked.contains(*number);
            let distance = liveness.distance(*home);
            let nearness = distance.map(|distance| (distance.is_in_zone, Reverse(distance.rank)));
            Reverse((*home == own, is_asked, nearness))
        });
        let needed = homes.get(..grants_needed(self.node.quorum))?;
        Some(needed.iter().map(|(_, home)| *home).collect())
    }

    /// Notes what reads have found, and completes cached values with it.
    pub(crate) fn on_found(&self, states: &[FoundState<'_>]) {
        let leases = self.leases();
        if states.is_empty() {
            return;
        }
        leases.with_holder(|holder| {
            for &FoundState { hash, held, value } in states {
                let is_wanted =
                    holder.on_found(hash, held.map(|held| held.stamp), self.node.self_tag);
                let Some((held, value)) = held.zip(value).filter(|_| is_wanted) else {
                    continue;
                };
                if value.len() >= LARGE_BYTES && held.kind != Kind::String {
                    self.index(hash, held, value.clone());
                } else {
                    let value = Body::Value(value.clone());
                    holder.on_value(hash, held.stamp, value, leases.cached_max());
                }
            }
        });
    }

    /// Completes a cached value with a long collection, in the form in which a read costs what it touches.
    fn index(&self, key_hash: u64, held: Summary, value: Bytes) {
        let leases = Arc::clone(self.leases());
        if !Holder::may_keep(value.len(), leases.cached_max()) {
            return;
        }
        let tasks = self.node.env.tasks.clone();
        self.node.env.tasks.spawn(async move {
            let index = move || Some(StoredCollection::decode(held.kind, &value)?.owned().into());
            if let Ok(Some(large)) = tasks.compute(index).await {
                let value = Body::Large(Box::new(large));
                let bytes_max = leases.cached_max();
                leases
                    .with_holder(|holder| holder.on_value(key_hash, held.stamp, value, bytes_max));
            }
        });
    }

    /// Writes of these states are acknowledged, and their recalls have closed.
    pub(crate) fn on_written(&self, writes: impl Iterator<Item = (u64, Stamp)>) {
        let leases = self.leases();
        if leases.has_copies() {
            leases.with_holder(|holder| {
                writes.for_each(|(hash, stamp)| holder.on_written(hash, stamp));
            });
        }
    }
}

impl WantedLeases {
    /// The last call to a home, or a new one if that is full.
    fn last_of(calls: &mut Vec<Self>) -> &mut Self {
        if calls.last().is_none_or(|last| last.keys.len() >= KEYS_MAX) {
            calls.push(Self::default());
        }
        let last = calls.len() - 1;
        &mut calls[last]
    }
}

/// A call with its request.
pub(super) fn ready(call: LeaseCall, keys: Vec<(Bytes, LeaseWanted)>) -> ReadyCall {
    let request = if keys.is_empty() {
        LeaseRequest::Renew(call.renewal, Vec::new())
    } else {
        LeaseRequest::RenewLasting(call.renewal, call.ticket, keys)
    };
    (call, request)
}

impl Leases {
    /// A call has ended with this answer, or with none.
    pub(crate) fn on_answer(
        &self,
        call: &LeaseCall,
        answer: Option<call::LeaseReply<'_>>,
    ) -> Result<(), FrameError> {
        let reply = match answer {
            Some(call::LeaseReply::Renewed { encoded }) => Some(FrameReader::new(encoded).read()?),
            _ => None,
        };
        self.on_renewed(call, reply);
        Ok(())
    }

    pub(crate) fn on_renewed(&self, call: &LeaseCall, reply: Option<Renewed>) {
        self.with_holder(|holder| holder.on_reply(call, reply, self.cached_max()));
        self.renewed.notify_waiters();
    }
}
