//! The exit for a node whose ring has ended: its voters no longer exist, and their successors have begun a new one.
//! Or it went on because discovery was outdated, while another side kept the majority.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use super::RingChanges;
use crate::membership::Wanted;
use quorate_core::model::{NodeTag, majority};
use quorate_core::ring::RingRecord;
use quorate_env::until_tick;
use quorate_protocol::PERMIT_AT_VOTER;

impl RingChanges {
    /// Forgets a ring that has ended, so that this node joins the new one like any other.
    pub(super) async fn leave_ended_rings(&self) {
        let mut views = self.view.clone();
        let mut since = None;
        while views.wait_for(|view| view.continues()).await.is_ok() {
            sleep(until_tick(&*self.service.clock, CHECK_INTERVAL)).await;
            let is_outlived = self.is_outlived();
            let ended = self.proposing.keeper.record().filter(|record| {
                is_outlived || (!self.has_voters(record) && self.directory.has_other_ring_only())
            });
            let Some(record) = ended else {
                since = None;
                continue;
            };
            if (is_outlived
                || self.now() >= *since.get_or_insert_with(|| self.now()) + PERMIT_AT_VOTER)
                && self.service.handoff.is_loaded()
            {
                since = None;
                self.forget(&record).await;
            }
        }
    }

    /// Whether another ring has served for longer than this one. A side that has lost its majority has had a break.
    fn is_outlived(&self) -> bool {
        let view = Arc::clone(&self.view.borrow());
        let permit = &self.service.replica.permit;
        let loads = self
            .directory
            .loads()
            .into_iter()
            .filter(|(id, _)| view.is_reachable(id.tag()));
        loads
            .filter_map(|(_, load)| load.details.serving)
            .for_each(|(since, ring)| permit.inherit(since, ring));
        let own = permit
            .serving(self.service.leases.now())
            .filter(|(_, ring)| *ring == view.ring_id());
        own.zip(self.directory.oldest_rival())
            .is_some_and(|(own, rival)| rival < own)
    }

    /// Whether most voters are reachable, and still have their votes.
    fn has_voters(&self, record: &RingRecord) -> bool {
        let view = Arc::clone(&self.view.borrow());
        let loads = self.directory.loads();
        let voters = record.voters();
        let votes = |(tag, disk): &&(NodeTag, u64)| {
            *disk == self.proposing.keeper.disk_id()
                || view.member(*tag).is_some_and(|member| {
                    member.reachable
                        && loads
                            .get(&member.id)
                            .is_some_and(|load| load.new_disk.is_none())
                })
        };
        voters.iter().filter(votes).count() >= majority(voters.len())
    }

    /// Forgets a ring that has ended, so that this node can join another one. The node's records and hints go first: in the
    /// new ring they would be stale.
    async fn forget(&self, record: &RingRecord) {
        let service = Arc::clone(&self.service);
        let keeper = Arc::clone(&self.proposing.keeper);
        for home in service.handoff.summaries().into_keys() {
            service.handoff.drop_all(home);
        }
        service.handoff.flush().await;
        let running = self.directory.incompatible_peers();
        for node in self.directory.candidates() {
            // The other ring will read this table, and must not take its own members for lost.
            if running.iter().any(|peer| peer.id == node.entry.id) {
                if node.entry.is_lost() {
                    self.directory.set_wanted(&node.entry.id, Wanted::Stays);
                }
            } else if !node.is_reachable && record.member(&node.entry.id).is_some() {
                self.directory.set_wanted(&node.entry.id, Wanted::Lost);
            }
        }
        let forget = move || {
            service
                .replica
                .begin(&Vec::from_iter(service.partitions.all()));
            service.replica.set_collected(0);
            service.replica.forget_floors();
            service.leases.revoke_all();
            keeper.forget()
        };
        match self.proposing.node.env.tasks.offload(forget).await {
            Ok(Ok(())) => warn!(
                "the ring of this node has ended, so it joins the one that discovery lists (on_loss)"
            ),
            Ok(Err(error)) => warn!(%error, "cannot forget a ring that has ended"),
            Err(_stopping) => {}
        }
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
