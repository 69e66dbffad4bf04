//! Answers reads from this home's settled records, and renews the sessions that allow it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{LocalReads, LocalValue, NotCached};
use quorate_core::model::{HashedKey, Kind, Millis, NodeTag, Summary, lock};
use quorate_core::ring::View;
use quorate_core::wire::{FrameReader, LeaseRequest, StandingRenewed, call};
use quorate_net::LARGE_BYTES;
use quorate_protocol::{HITS_REPORTED, StandingState, as_granted, has_standing_grants, may_serve};
use quorate_store::SettledState;

/// Why a home does not serve its record of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NotServed {
    /// Standing grants do not cover the key, or it has no record that could be served.
    Excluded,
    /// The sessions are being requested.
    NoSessions,
    /// The record is not settled, or the sessions are being renewed.
    Unsettled,
}

impl LocalReads {
    /// The settled record of a key, or else its cached value.
    pub(crate) fn look_up_settled<'a>(
        &'a self,
        bytes: &'a [u8],
        hash: u64,
        wall: Millis,
    ) -> Result<LocalValue<'a>, NotCached> {
        let key = HashedKey {
            bytes,
            hash,
            partition: self.service.partitions.of(hash),
        };
        self.with_settled(key, wall, |_, held| {
            LocalValue::stored(&self.service, key, held)
        })
        .or_else(|first| {
            self.look_up(bytes, hash, wall)
                .map_err(|second| match first {
                    NotServed::Unsettled => NotCached::Coming,
                    NotServed::Excluded | NotServed::NoSessions => second,
                })
        })
    }

    /// Like [`Self::look_up_settled`], for a caller that has only the key.
    pub(crate) fn look_up_now<'a>(&'a self, key: &'a [u8]) -> Result<LocalValue<'a>, NotCached> {
        self.look_up_settled(key, self.node.hasher.hash(key), self.node.env.clock.wall())
    }

    /// A key was read in a way that cannot settle its record.
    pub(crate) fn note_unsettled(&self, key_hash: u64) {
        if self.node.replica().is_some() {
            self.unsettled.note(key_hash);
        }
    }

    /// Like [`Self::look_up_settled`] followed by [`LocalValue::show`] and [`LocalValue::count`], with one look into
    /// the store for a short value.
    pub(crate) fn show_settled<T>(
        &self,
        bytes: &[u8],
        hash: u64,
        wall: Millis,
        mut show: impl FnMut(Option<(&[u8], Kind)>) -> T,
    ) -> Option<T> {
        let key = HashedKey {
            bytes,
            hash,
            partition: self.service.partitions.of(hash),
        };
        let settled = self.with_settled(key, wall, |found, held| {
            let shown = held
                .value_bytes
                .filter(|bytes| *bytes < LARGE_BYTES as u64)
                .and_then(|_| found.read())
                .map(|value| show(Some((value, held.kind))));
            (LocalValue::stored(&self.service, key, held), shown)
        });
        let (cached, shown) = settled
            .or_else(|_| self.look_up(bytes, hash, wall).map(|cached| (cached, None)))
            .ok()?;
        shown
            .or_else(|| cached.show(show))
            .inspect(|_| cached.count())
    }

    /// The state that this home would serve to its own client now, for the read of another node.
    pub(crate) fn servable_state(&self, key: HashedKey<'_>, wall: Millis) -> Option<Summary> {
        let served = self.with_settled(key, wall, |found, _| found.held);
        if matches!(served, Err(NotServed::NoSessions | NotServed::Unsettled)) {
            self.unsettled.note(key.hash);
        }
        served.ok()
    }

    /// Passes a record that may be served to `serve`, under its lock. This decides for all readers, on this node and on others.
    fn with_settled<T>(
        &self,
        key: HashedKey<'_>,
        wall: Millis,
        serve: impl FnOnce(&SettledState<'_>, Summary) -> T,
    ) -> Result<T, NotServed> {
        let leases = self.leases();
        let service = &*self.service;
        let (others, ring) = {
            let view = self.node.view.borrow();
            let is_small = has_standing_grants(&view, self.node.quorum);
            (
                service
                    .co_homes(&view, key.partition)
                    .filter(|others| is_small && !others.is_empty()),
                view.version(),
            )
        };
        let others = others
            .filter(|_| {
                service.replica.is_complete(key.partition)
                    && !service.is_barred()
                    && self.node.merging.conflicts.kind_of(key.bytes).is_none()
            })
            .ok_or(NotServed::Excluded)?;
        let now = leases.now();
        let mut holder = lock(&leases.standing.holder);
        if !holder.is_for(
            key.bytes,
            leases.standing.changes.load(Ordering::Relaxed),
            now,
        ) {
            return Err(NotServed::Excluded);
        }
        holder.on_ring(ring);
        let state = holder.state(&others, now);
        let due = holder.on_read(&others, now);
        let is_to_report = holder.is_to_report(key.hash, now);
        drop(holder);
        due.into_iter().for_each(|home| self.renew_standing(home));
        let clock = self.node.clock.read(wall).millis();
        if state == StandingState::Missing {
            return Err(NotServed::NoSessions);
        }
        let (is_to_report, served) = service.replica.store.settled(key, |found| {
            let found = found
                .filter(|found| may_serve(found.held, clock))
                .ok_or(NotServed::Excluded)?;
            if found.era.map(StandingState::Live) != Some(state) {
                return Err(NotServed::Unsettled);
            }
            let is_to_report = found.held.value_bytes.is_some()
                && (is_to_report || found.uses() < HITS_REPORTED.into());
            Ok((is_to_report, serve(&found, as_granted(found.held, clock))))
        })?;
        if is_to_report {
            self.node
                .uses
                .note(others.iter().map(|home| (*home, key.hash)));
        }
        Ok(served)
    }

    /// Whether a read can settle this node's record of a key, for which it has to ask all homes.
    pub(crate) fn may_settle(&self, view: &View, key: HashedKey<'_>) -> bool {
        let leases = self.leases();
        let has_sessions = |others: &[NodeTag]| {
            lock(&leases.standing.holder).state(others, leases.now()) != StandingState::Missing
        };
        self.service
            .co_homes(view, key.partition)
            .is_some_and(|others| has_sessions(&others))
            && self.allows(key.bytes)
            && self
                .service
                .replica
                .summary(key)
                .is_some_and(|held| may_serve(held, self.clock()))
    }

    pub(crate) fn renew_standing(&self, home: NodeTag) {
        let leases = self.leases();
        let service = Arc::clone(&self.service);
        let now = leases.now();
        let holder = &leases.standing.holder;
        let call = lock(holder).call(home, self.clock(), now);
        let request = LeaseRequest::RenewStanding(call.renewal.clone());
        let unsent = call.clone();
        if !service.allows_standing()
            || self.is_silent(home)
            || self.is_owed(home)
            || self.is_owed(self.node.self_tag)
        {
            return lock(holder).on_reply(&unsent, None, now);
        }
        leases.standing.on_renewal(now);
        let sent = self.node.lease_request(home, &request, move |answer| {
            let reply: Option<StandingRenewed> = match answer {
                Some(call::LeaseReply::Renewed { encoded }) => {
                    Some(FrameReader::new(encoded).read()?)
                }
                _ => None,
            };
            if let Some(reply) = &reply {
                service.on_standing_recalls(home, Some(&reply.recalls));
            }
            let leases = &service.leases;
            lock(&leases.standing.holder).on_reply(&call, reply.as_ref(), leases.now());
            if !leases.is_ticking.load(Ordering::SeqCst) {
                leases.wake.notify_one();
            }
            Ok(())
        });
        if sent.is_err() {
            lock(holder).on_reply(&unsent, None, now);
        }
    }
}
