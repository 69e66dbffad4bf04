//! Answers the messages of standing grants, and reports what this home holds.

use std::sync::atomic::Ordering;

use smallvec::SmallVec;

use super::ReplicaService;
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::model::{NodeTag, PartitionId, lock};
use quorate_core::ring::View;
use quorate_core::wire::{
    FrameReader, HomeReports, KeyReport, OPERATIONS_MAX, RecallPosition, Refusal, SettledNotice,
    StandingRecalls, StandingRenewal, StandingRenewed, call,
};
use quorate_env::Now;

impl ReplicaService {
    /// True if this home may grant or ask for a session. Code that changes a condition looks at the sessions afterwards.
    pub(crate) fn allows_standing(&self) -> bool {
        !self.leases.is_stopping.load(Ordering::SeqCst)
            && !self.is_barred()
            && !self.replica.holds.is_any(self.clock.monotonic())
    }

    /// The other homes of a partition, if this node is one and they do not change.
    pub(crate) fn co_homes(
        &self,
        view: &View,
        partition: PartitionId,
    ) -> Option<SmallVec<NodeTag, 2>> {
        let homes = view.homes(partition);
        let own = self.self_tag;
        let place = homes
            .iter()
            .position(|home| *home == own)
            .filter(|_| view.others(partition).is_none() && view.loan(partition).is_none())?;
        let mut others = SmallVec::new();
        for home in homes[..place].iter().chain(&homes[place + 1..]) {
            others.push(*home);
        }
        Some(others)
    }

    pub(crate) fn renew_standing(
        &self,
        from: NodeTag,
        renewal: StandingRenewal,
    ) -> Option<StandingRenewed> {
        let leases = &self.leases;
        let wall = self.clock.wall();
        let recalls = leases.with_standing(|grantor, now| {
            let view = self.view.borrow().clone();
            if !self.allows_standing() || renewal.ring != view.version() {
                return None;
            }
            leases.standing.on_renewal(now);
            if !leases.standing.has_granted.swap(true, Ordering::SeqCst) {
                leases.wake.notify_one();
            }
            let is_shared = |partition| {
                self.co_homes(&view, partition)
                    .is_some_and(|homes| homes.contains(&from))
            };
            let scope = || self.partitions.all().map(is_shared).collect();
            grantor.renew(
                from,
                renewal,
                scope,
                self.replica.clock.read(wall).millis(),
                now,
            )
        });
        leases.acknowledged.notify_waiters();
        // Read last: a write that the session has missed has moved the clock before.
        Some(StandingRenewed {
            recalls: recalls?,
            clock: self.replica.clock.read(wall),
        })
    }

    /// Stops serving what another home has recalled. `None`: all that rests on its session.
    pub(crate) fn on_standing_recalls(&self, from: NodeTag, recalls: Option<&StandingRecalls>) {
        let holder = &self.leases.standing.holder;
        let Some(recalls) = recalls else {
            return lock(holder).end_session(from);
        };
        for &(hash, stamp) in &recalls.keys {
            self.replica.store.unsettle_below(hash, stamp, || {
                lock(holder).on_doubt(from, recalls.position, hash, stamp);
            });
        }
    }

    /// Another node has found these states settled.
    pub(crate) fn on_notices(&self, notices: &[SettledNotice]) {
        self.settle(notices.iter().map(|notice| (notice, &[][..])));
        let now = self.clock.monotonic();
        let mut tally = lock(&self.leases.waits.tally);
        for notice in notices {
            tally.on_notice(notice, now);
        }
    }

    /// Answers an [`Operation::Settled`](quorate_core::wire::Operation::Settled). Another node may have relayed it unread, so
    /// a malformed one must not close the connection.
    pub fn on_client_notices(&self, encoded: &[u8]) -> Result<call::Noted, Refusal> {
        match FrameReader::new(encoded).read::<Vec<SettledNotice>>() {
            Ok(notices) if notices.len() <= OPERATIONS_MAX as usize => {
                self.on_notices(&notices);
                Ok(call::Noted)
            }
            Ok(_) | Err(_) => Err(Refusal::TooBig),
        }
    }

    /// Applies notices, each with the homes that have reported its stamp to this one.
    pub(crate) fn settle<'a>(
        &self,
        notices: impl Iterator<Item = (&'a SettledNotice, &'a [(NodeTag, RecallPosition)])> + Clone,
    ) {
        let leases = &self.leases;
        let view = self.view.borrow().clone();
        leases.with_standing(|grantor, now| {
            notices
                .clone()
                .for_each(|(notice, _)| grantor.on_notice(notice, now));
        });
        leases.acknowledged.notify_waiters();
        let listed = notices.filter(|(notice, _)| notice.holders.contains(&leases.writer));
        let mut ahead = listed.clone().map(|(notice, _)| notice.hash);
        for (number, (notice, reported)) in listed.enumerate() {
            if number % PREFETCH_KEYS == 0 {
                self.replica.store.prefetch_by_hash(&mut ahead);
            }
            let Some(others) = self.co_homes(&view, self.partitions.of(notice.hash)) else {
                continue;
            };
            self.replica.store.settle(notice.hash, notice.stamp, || {
                // A final answer holds only from now on.
                leases.ages.touch(notice.hash, || leases.now());
                let holder = lock(&leases.standing.holder);
                holder
                    .settles(notice.hash, notice.stamp, &others, reported)
                    .filter(|_| holder.ring() == view.version())
            });
        }
    }

    /// What this home holds of the keys with these hashes, each with whether the caller has written it.
    pub(crate) fn reports(
        &self,
        caller: Option<NodeTag>,
        keys: impl Iterator<Item = (u64, bool)>,
        now: Now,
    ) -> HomeReports {
        let leases = &self.leases;
        let view = self.view.borrow().clone();
        let position = caller.and_then(|caller| lock(&leases.standing.grantor).position(caller));
        let knows_grants = leases
            .waits
            .unknown_until(self.self_tag, now.monotonic)
            .is_none()
            && !self.is_barred();
        let report = |(hash, is_written)| {
            let partition = self.partitions.of(hash);
            let is_home =
                view.others(partition).is_none() && view.homes(partition).contains(&self.self_tag);
            let counts = knows_grants && is_home && self.replica.has_whole(partition);
            KeyReport {
                hash,
                held: self.replica.store.stamp_by_hash(hash),
                counts,
                is_written,
                ..KeyReport::default()
            }
        };
        let mut reports = HomeReports {
            home: self.self_tag,
            writer: leases.writer,
            position,
            holders: Vec::new(),
            keys: keys.map(report).collect(),
        };
        let clock = self.replica.clock.read(now.wall).millis();
        leases.with_standing(|grantor, now| {
            grantor.on_clock(clock, now);
            grantor.mark(&mut reports, now);
        });
        reports
    }
}
