//! Answers the lease messages of other nodes, and finds the marks of a response.

use futures_util::future::BoxFuture;
use smallvec::SmallVec;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::ReplicaService;
use crate::state::leases::{GRANTED_BYTES_MAX, KEYS_MAX};
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::model::{DatabaseSet, HlcTime, NodeTag, lock};
use quorate_core::ring::View;
use quorate_core::wire::{
    Granted, HoldWords, LeaseMarks, LeaseRequest, LeaseWanted, Operation, OperationRole, OwnMarks,
    RESPONSE_VALUES_BYTES_MAX, Refusal, Renewed, WantedGrant, call, encode, unpack_hashes,
};
use quorate_env::Now;
use quorate_protocol::{ALL_KEYS, GrantRequest, as_granted, may_serve};

impl ReplicaService {
    /// Carries out a node's request. The reply to a renewal is written to `encoded`, which must be empty.
    pub fn serve_lease<'r>(
        &self,
        from: NodeTag,
        request: LeaseRequest,
        encoded: &'r mut Vec<u8>,
    ) -> Result<call::LeaseReply<'r>, Refusal> {
        let leases = &self.leases;
        match request {
            LeaseRequest::Renew(..) | LeaseRequest::RenewLasting(..) => {
                encode(
                    &self.renew(from, request).ok_or(Refusal::NoSession)?,
                    encoded,
                );
            }
            LeaseRequest::RenewStanding(renewal) => {
                encode(
                    &self
                        .renew_standing(from, renewal)
                        .ok_or(Refusal::NoSession)?,
                    encoded,
                );
            }
            // Another process of this node may still be serving its clients.
            LeaseRequest::Recall(holder, _) | LeaseRequest::RecallStanding(holder, _)
                if holder != leases.writer =>
            {
                return Err(Refusal::NoSession);
            }
            LeaseRequest::Recall(_, hashes) => leases.on_recall(from, hashes.as_deref()),
            LeaseRequest::RecallStanding(_, recalls) => {
                self.on_standing_recalls(from, recalls.as_ref());
            }
            LeaseRequest::Settled(notices) => self.on_notices(&notices),
            LeaseRequest::EndStanding(holder, session) => {
                leases.with_standing(|grantor, now| grantor.end(holder, session, now));
                leases.acknowledged.notify_waiters();
            }
            LeaseRequest::End(holder, session) => {
                lock(&leases.grantor).end(holder, session);
                leases.acknowledged.notify_waiters();
            }
        }
        Ok(match &encoded[..] {
            [] => call::LeaseReply::Acknowledged,
            renewed => call::LeaseReply::Renewed {
                encoded: serde_bytes::Bytes::new(renewed),
            },
        })
    }

    /// Renews a session, and grants what it can of the keys of a request.
    pub(crate) fn renew(&self, from: NodeTag, request: LeaseRequest) -> Option<Renewed> {
        let (renewal, ticket, mut keys) = match request {
            LeaseRequest::RenewLasting(renewal, ticket, keys) => (renewal, Some(ticket), keys),
            // The keys are for 0.4.0; this goes in 0.6.0.
            LeaseRequest::Renew(renewal, keys) => {
                let wanted_lease = |wanted: WantedGrant| {
                    let bytes_max = u32::from(wanted.with_value) * GRANTED_BYTES_MAX;
                    (wanted.key, LeaseWanted::Read(bytes_max))
                };
                (renewal, None, keys.into_iter().map(wanted_lease).collect())
            }
            _ => return None,
        };
        keys.truncate(KEYS_MAX);
        let leases = &self.leases;
        if leases.standing.has_granted.load(Ordering::Relaxed)
            && leases.with_standing(|grantor, now| {
                grantor.barred(now).any(|slow| slow == renewal.holder)
            })
        {
            return None;
        }
        // All conditions are read under the lock: code that changes one looks at the sessions afterwards.
        let mut grantor = lock(&leases.grantor);
        if leases.is_stopping.load(Ordering::SeqCst) || self.is_barred() {
            return None;
        }
        let view = self.view.borrow().clone();
        let renewed = grantor.renew(from, renewal, view.version(), leases.now());
        if let Some((ticket, renewed)) = ticket.zip(renewed.as_ref()) {
            for (key, _) in &keys {
                grantor.release(renewed.session, ticket, self.hasher.hash(key), leases.now());
            }
        }
        if !leases.has_sessions.swap(true, Ordering::SeqCst) {
            leases.wake.notify_one();
        }
        drop(grantor);
        leases.acknowledged.notify_waiters();
        let mut renewed = renewed?;
        let mut room = RESPONSE_VALUES_BYTES_MAX / 4;
        let now = self.clock.now();
        let ticket = ticket.unwrap_or(u64::MAX);
        for wanted in keys
            .iter()
            .take_while(|(_, wanted_lease)| *wanted_lease != LeaseWanted::Nothing)
        {
            let granted = self.grant(renewed.session, ticket, wanted, &view, now);
            let bytes = granted
                .as_ref()
                .and_then(|granted| granted.value.as_ref())
                .map_or_default(Bytes::len);
            renewed.grants.push(granted);
            let Some(left) = room.checked_sub(bytes) else {
                break;
            };
            room = left;
        }
        Some(renewed)
    }

    fn grant(
        &self,
        session: u64,
        ticket: u64,
        wanted: &(Bytes, LeaseWanted),
        view: &View,
        now: Now,
    ) -> Option<Granted> {
        let (key, wanted_lease) = wanted;
        let key = self.hashed(key).ok()?;
        let leases = &self.leases;
        if view.others(key.partition).is_some()
            || !view.homes(key.partition).contains(&self.self_tag)
        {
            return None;
        }
        let clock = self.replica.clock.read(now.wall).millis();
        self.replica
            .vouch_for(key, now.monotonic, |held, copy_value, is_pinned| {
                let held = held.map(|held| as_granted(held, clock));
                let request = GrantRequest {
                    session,
                    ticket,
                    key_hash: key.hash,
                    expires_at: held.and_then(|held| held.expires_at),
                    is_writer: *wanted_lease == LeaseWanted::Written,
                };
                if is_pinned
|| held.is_some_and(|held| !may_serve(held, clock)) || !leases.grant(request) {
                    return None;
                }
                let is_wanted = |bytes| {
                    matches!(*wanted_lease, LeaseWanted::Read(most) if bytes < most.min(GRANTED_BYTES_MAX).into())
                };
                let has_value = held.and_then(|held| held.value_bytes).is_some_and(is_wanted);
                Some(Granted {
                    held,
                    is_long: false,
                    value: has_value.then(copy_value).flatten(),
                })
            })
    }

    /// The first round of a flush: see [`Replica::hold`](crate::replica::Replica::hold). Nothing is granted during it.
    pub fn hold(
        &self,
        databases: DatabaseSet,
        number: HoldWords,
        now: Now,
    ) -> Result<HlcTime, Refusal> {
        let held = self.replica.hold(databases, number, now)?;
        self.leases.revoke_all();
        Ok(held)
    }

    /// Resolves when the recalls of these keys have closed, also those of this node's last process.
    pub fn recalls_closed(&self, hashes: Vec<u64>, with_standing: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(until) = self
                .leases
                .waits
                .unknown_until(self.self_tag, self.clock.monotonic())
            {
                tokio::time::sleep_until(until).await;
            }
            self.leases.closed(hashes, with_standing).await;
        })
    }

    /// Whether nodes may still serve what this one has granted in another ring, or before its restart.
    pub fn has_leases_before(&self, ring: u64) -> bool {
        let leases = &self.leases;
        leases
            .waits
            .unknown_until(self.self_tag, self.clock.monotonic())
            .is_some()
            || leases.with_standing(|grantor, now| grantor.has_sessions_before(ring, now))
            || lock(&leases.grantor).has_sessions_before(ring, leases.now())
    }

    /// The marks of the response to these operations. Call it after they have run. In most cases they are not looked at.
    pub fn lease_marks<'a>(
        &self,
        caller: Option<NodeTag>,
        operations: impl Iterator<Item = Operation<'a>>,
        now: Now,
    ) -> LeaseMarks {
        let leases = &self.leases;
        let waits = &leases.waits;
        let mut marks = LeaseMarks::default();
        let clock = || self.replica.clock.read(now.wall).millis();
        let is_active = leases.standing.is_active(|| leases.now());
        let unknown = waits.unknown_until(self.self_tag, now.monotonic);
        if !is_active
            && unknown.is_none()
            && waits.is_empty()
            && !waits.has_tally.load(Ordering::SeqCst)
            && leases.is_calm(clock)
        {
            return marks;
        }
        let mut hashes = SmallVec::<u64, 4>::new();
        let mut reported = SmallVec::<_, 4>::new();
        for operation in operations {
            let class = operation.class();
            let hash = match (class.role, class.key) {
                (OperationRole::Notice | OperationRole::Hint, _) => continue,
                (_, Some(key)) => self.hasher.hash(key),
                _ if matches!(operation, Operation::Hold(_)) => ALL_KEYS,
                // Its reply names the homes with standing grants.
                _ if let Operation::Pin(call) = operation => {
                    hashes.extend(unpack_hashes(call.hashes));
                    continue;
                }
                _ if let Operation::Unpin(call) = operation => {
                    hashes.extend(unpack_hashes(call.hashes));
                    let written = unpack_hashes(call.hashes).filter(|_| is_active);
                    reported.extend(written.map(|hash| (hash, true)));
                    continue;
                }
                _ if let Operation::Report(call::Report { hashes: packed }) = operation => {
                    hashes.extend(unpack_hashes(packed));
                    for some in hashes.chunks(PREFETCH_KEYS) {
                        self.replica.store.prefetch_by_hash(some.iter().copied());
                    }
                    reported.extend(unpack_hashes(packed).map(|hash| (hash, false)));
                    continue;
                }
                _ => continue,
            };
            hashes.push(hash);
            match operation {
                Operation::Hold(_)
                    if leases.is_open(hash, clock()) || leases.is_standing_open(hash) =>
                {
                    marks.recalls.push((self.self_tag, hash));
                }
                // This node has asked the homes in place of the coordinator.
                Operation::Update(_) => {
                    let homes = waits.homes_of(hash, now.monotonic).into_iter();
                    marks.recalls.extend(homes.map(|home| (home, hash)));
                }
                _ if is_active && class.role != OperationRole::Other => {
                    // Nobody needs a notice of a key that has opted out.
                    let is_written = operation.changes_record()
                        && class.key.is_some_and(|key| leases.allows(key));
                    reported.push((hash, is_written));
                }
                _ => {}
            }
        }
        if hashes.is_empty() {
            return marks;
        }
        marks.own = self.own_marks(caller, &hashes, &reported, now);
        let unknown_ms = unknown.map(|until| (until - now.monotonic).as_millis() as u64 + 1);
        marks.restarted = unknown_ms.map(|ms| (self.self_tag, ms));
        marks.recalls.sort_unstable();
        marks.recalls.dedup();
        marks
    }

    /// The open recalls of the keys with these hashes, and the reports of those that are `reported`, each with whether the
    /// caller has written it.
    fn own_marks(
        &self,
        caller: Option<NodeTag>,
        hashes: &[u64],
        reported: &[(u64, bool)],
        now: Now,
    ) -> Option<OwnMarks> {
        let leases = &self.leases;
        let clock = || self.replica.clock.read(now.wall).millis();
        let mut reports = self.reports(caller, reported.iter().copied(), now);
        // Only a home has a use for the others.
        reports.keys.retain(|key| {
            key.unaware != 0
                || (key.held.is_some() && (key.is_written || reports.position.is_some()))
        });
        // After the reports, whose stamps may be newer than the answers.
        let mut cached = Vec::new();
        if !leases.is_calm(clock) {
            let open = hashes.iter().filter(|hash| leases.is_open(**hash, clock()));
            cached.extend(open.filter_map(|hash| leases.cached_mark(*hash)));
        }
        (!cached.is_empty() || !reports.keys.is_empty()).then_some(OwnMarks { cached, reports })
    }
}
