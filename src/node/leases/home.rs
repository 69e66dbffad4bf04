//! Answers the lease messages of other nodes, and finds the marks of a response.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::Instant;

use super::KEYS_MAX;
use crate::env::Now;
use crate::model::{DatabaseSet, HlcTime, Kind, Millis, NodeTag, Summary, lock};
use crate::net::LARGE_BYTES;
use crate::node::replica::serve::ReplicaService;
use crate::protocol::{ALL_KEYS, EXPIRY_MARGIN};
use crate::ring::View;
use crate::wire::{
    Answer, FIRST_READ_SINCE, Granted, HoldWords, LeaseMarks, LeaseRequest, Operation,
    OperationRole, RESPONSE_VALUES_BYTES_MAX, Refusal, Renewal, Renewed, WantedGrant, encode,
};

impl ReplicaService {
    /// Encodes the answer to a node's request.
    pub fn serve_lease(&self, from: NodeTag, request: LeaseRequest, out: &mut Vec<u8>) {
        let (leases, mut encoded) = (&self.leases, Vec::new());
        let answer = match request {
            LeaseRequest::Renew(renewal, keys) => match self.renew(from, renewal, &keys) {
                Some(renewed) => {
                    encode(&renewed, &mut encoded);
                    Answer::Renewed(serde_bytes::Bytes::new(&encoded))
                }
                None => Answer::Refused(Refusal::NoSession),
            },
            // Another process of this node may still be serving its clients.
            LeaseRequest::Recall(holder, _) if holder != leases.writer => {
                Answer::Refused(Refusal::NoSession)
            }
            LeaseRequest::Recall(_, hashes) => {
                leases.on_recall(from, hashes.as_deref());
                Answer::Released
            }
            LeaseRequest::End(holder, session) => {
                lock(&leases.grantor).end(holder, session);
                leases.acknowledged.notify_waiters();
                Answer::Released
            }
        };
        encode(&answer, out);
    }

    /// Renews a session, and grants what it can of these keys.
    pub(super) fn renew(
        &self,
        from: NodeTag,
        renewal: Renewal,
        keys: &[WantedGrant],
    ) -> Option<Renewed> {
        let (leases, versions) = (&self.leases, &self.replica.versions);
        // All conditions are read under the lock: code that changes one looks at the sessions afterwards.
        let mut grantor = lock(&leases.grantor);
        if leases.is_stopping.load(Ordering::SeqCst)
            || self.is_barred()
            || !versions.callers_have_leases()
        {
            return None;
        }
        let view = self.view.borrow().clone();
        let renewed = grantor.renew(from, renewal, view.version(), leases.now());
        if !leases.has_sessions.swap(true, Ordering::SeqCst) {
            leases.wake.notify_one();
        }
        drop(grantor);
        leases.acknowledged.notify_waiters();
        let (mut renewed, mut room, now) =
            (renewed?, RESPONSE_VALUES_BYTES_MAX / 4, self.clock.now());
        for wanted in keys.iter().take(KEYS_MAX) {
            let granted = self.grant(renewed.session, wanted, &view, now);
            let bytes = granted
                .as_ref()
                .and_then(|granted| granted.value.as_ref())
                .map_or(0, Bytes::len);
            renewed.grants.push(granted);
            let Some(left) = room.checked_sub(bytes) else {
                break;
            };
            room = left;
        }
        Some(renewed)
    }

    fn grant(&self, session: u64, wanted: &WantedGrant, view: &View, now: Now) -> Option<Granted> {
        let (key, leases) = (self.hashed(&wanted.key).ok()?, &self.leases);
        if view.others(key.partition).is_some()
            || !view.homes(key.partition).contains(&self.self_tag)
        {
            return None;
        }
        let clock = self.replica.clock.read(now.wall).millis();
        self.replica
            .vouch_for(key, now.monotonic, |held, copy_value| {
                let held = held.map(|held| as_granted(held, clock));
                let is_unfit = |held: Summary| {
                    !held.kind.is_clear(false)
                        || held.kind.is_mergeable()
                        || held.is_over(clock.saturating_add(EXPIRY_MARGIN))
                };
                let expires_at = held.and_then(|held| held.expires_at);
                if held.is_some_and(is_unfit)
                    || (wanted.only_live && held.is_none_or(|held| held.value_bytes.is_none()))
                {
                    return None;
                }
                let is_long = leases.grant(session, key.hash, expires_at)?
                    && self.replica.versions.oldest() >= FIRST_READ_SINCE;
                let is_small = held
                    .and_then(|held| held.value_bytes)
                    .is_some_and(|bytes| bytes < LARGE_BYTES as u64);
                Some(Granted {
                    held,
                    is_long,
                    value: (wanted.with_value && is_small).then(copy_value).flatten(),
                })
            })
    }

    /// The first round of a flush: see [`Replica::hold`](crate::node::replica::Replica::hold). Nothing is granted during it.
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

    /// Recalls everything if a native client that knows no leases is connected.
    pub fn on_callers_changed(&self) {
        if !self.replica.versions.callers_have_leases() {
            self.leases.revoke_all();
        }
    }

    /// Resolves when the recalls of these keys have closed, also those of this node's last process.
    pub async fn recalls_closed(&self, hashes: Vec<u64>) {
        if let Some(until) = self
            .leases
            .waits
            .unknown_until(self.self_tag, self.clock.monotonic())
        {
            tokio::time::sleep_until(until).await;
        }
        self.leases.closed(hashes).await;
    }

    /// Whether nodes may still serve what this one has granted in another ring, or before its restart.
    pub(crate) fn has_leases_before(&self, ring: u64) -> bool {
        let leases = &self.leases;
        leases
            .waits
            .unknown_until(self.self_tag, self.clock.monotonic())
            .is_some()
            || lock(&leases.grantor).has_sessions_before(ring, leases.now())
    }

    /// The marks of the response to these operations. Call it after they have run. In most cases they are not looked at.
    #[expect(single_use_lifetimes, reason = "it cannot be elided in `impl Trait`")]
    pub fn lease_marks<'a>(
        &self,
        caller: Option<NodeTag>,
        operations: impl Iterator<Item = Operation<'a>>,
        now: Now,
    ) -> LeaseMarks {
        let (leases, mut marks) = (&self.leases, LeaseMarks::default());
        let clock = || self.replica.clock.read(now.wall).millis();
        let (is_calm, unknown) = (
            leases.is_calm(clock),
            leases.waits.unknown_until(self.self_tag, now.monotonic),
        );
        if is_calm && unknown.is_none() && leases.waits.is_empty() {
            return marks;
        }
        let versions = &self.replica.versions;
        let caller = caller
            .filter(|_| versions.oldest() >= FIRST_READ_SINCE && versions.callers_have_leases());
        for operation in operations {
            let class = operation.class();
            let hash = match (class.role, class.key) {
                (OperationRole::Notice | OperationRole::Hint, _) => continue,
                (_, Some(key)) => self.hasher.hash(key),
                _ if matches!(operation, Operation::Hold(..)) => ALL_KEYS,
                _ => continue,
            };
            if !is_calm && leases.is_open(hash, clock()) {
                match caller
                    .and_then(|node| lock(&leases.grantor).sole_holder(hash, node, leases.now()))
                {
                    Some(holder) => marks.of_caller.push(((self.self_tag, hash), holder)),
                    None => marks.recalls.push((self.self_tag, hash)),
                }
            }
            if matches!(operation, Operation::Update(..)) {
                // This node has asked the other homes in place of the coordinator.
                marks
                    .recalls
                    .extend(leases.waits.homes_of(hash).map(|home| (home, hash)));
            }
            let left = |until: Instant| {
                u64::try_from((until - now.monotonic).as_millis() + 1).unwrap_or(u64::MAX)
            };
            marks.restarted = unknown.map(|until| (self.self_tag, left(until)));
        }
        marks.recalls.sort_unstable();
        marks.recalls.dedup();
        marks
    }
}

/// Homes replace an expired value by a tombstone at different times, and must report the same state all the same.
fn as_granted(held: Summary, clock: Millis) -> Summary {
    if held.is_live(clock) || held.kind == Kind::Locked {
        return held;
    }
    Summary {
        stamp: held.stamp,
        expires_at: None,
        value_bytes: None,
        kind: Kind::String,
    }
}
