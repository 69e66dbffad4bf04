//! Gives up what the ring has lost: [`Survey`] decides, and this asks the nodes and proposes the epochs.

use std::collections::BTreeMap;

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::seen::Seen;
use super::{Electorate, FIRST_MAX, PAUSE, PAUSE_IN_CHANGE, PROGRESS_MAX, RingChanges};
use crate::epoch::keeper::UNANIMOUS;
use crate::epoch::permits::{own_census, request_census};
use crate::membership::{Candidate, Wanted};
use quorate_core::model::{NodeId, NodeTag};
use quorate_core::ring::{LossState, MemberState, RingMember, RingRecord, View};
use quorate_core::wire::NodeCensus;
use quorate_protocol::{EMPTYING_SINCE, Survey};

impl RingChanges {
    /// Whether `members` want `on_loss = "continue"`. `None` unless all members with data agree and all nodes could read
    /// such an epoch.
    pub(super) fn wanted_policy(&self, members: &[RingMember]) -> Option<bool> {
        let loads = self.directory.loads();
        let mut choices = members
            .iter()
            .filter(|member| member.holds_data())
            .map(|member| {
                if member.id == self.self_id {
                    return Some(self.continues);
                }
                Some(
                    loads
                        .get(&member.id)?
                        .details
                        .settings
                        .get("on_loss")?
                        .contains("continue"),
                )
            });
        let first = choices.next()??;
        choices.all(|choice| choice == Some(first)).then_some(first)
    }

    /// A node that was removed while it was cut off joins again, or stays if that has not begun.
    pub(super) fn come_back(&self, record: &RingRecord, nodes: &[Candidate]) {
        if record
            .member(&self.self_id)
            .is_none_or(|own| own.state == MemberState::Up)
            && nodes
                .iter()
                .any(|node| node.entry.id == self.self_id && node.entry.is_lost())
        {
            self.directory.set_wanted(&self.self_id, Wanted::Stays);
        }
    }

    /// Proposes a value that this node has accepted a while ago: until an epoch is decided, it confirms no permit.
    pub(super) async fn finish_vote(
        &self,
        record: &RingRecord,
        since: &mut Option<(u64, Instant)>,
    ) {
        let Some(next) = self.undecided(record) else {
            return;
        };
        if lasted(since, record.epoch, self.now()) >= PROGRESS_MAX {
            *since = None;
            self.propose(next, Electorate::after(record), &mut Seen::default())
                .await;
        }
    }

    pub(super) fn undecided(&self, record: &RingRecord) -> Option<RingRecord> {
        self.proposing
            .keeper
            .undecided(record.epoch)
            .filter(|_| self.needs_permits(record))
    }

    pub(super) fn needs_permits(&self, record: &RingRecord) -> bool {
        self.continues || record.continues() || record.loans().is_some()
    }

    /// Closes or reopens the ring if that is due. `Some`: ordinary changes must wait, and so long until the next round.
    pub(super) async fn give_up(
        &self,
        record: &RingRecord,
        nodes: &[Candidate],
        seen: &mut Seen,
    ) -> Option<Duration> {
        let syncing = seen
            .progress
            .values()
            .filter(|progress| progress.missing > 0);
        // No partition lacks its copies unless two homes are syncing.
        if !record.continues() && (syncing.count() < 2 || !self.is_emptying_wanted(record)) {
            seen.broken_since = None;
            return None;
        }
        let view = self.view.borrow().unlent();
        if view.version() != record.epoch {
            return Some(PAUSE_IN_CHANGE);
        }
        let survey = self.survey(record, &view, nodes, seen).await;
        if !record.continues() {
            return self.empty(&survey, seen).await;
        }
        let is_closed = record.loss_state() == LossState::Closed;
        if !is_closed && !survey.is_broken() {
            seen.broken_since = None;
            return None;
        }
        let node = &self.proposing.node;
        let broken_for = lasted(&mut seen.broken_since, record.epoch, self.now());
        let next = if is_closed {
            // What is given up is dated by this node, even if no other member is left to agree with.
            node.clock.trust.set();
            let renames = survey.is_unanimous();
            survey
                .reopening(broken_for, node.clock.tick(node.env.clock.wall()))
                .map(|next| {
                    if renames {
                        next.renamed(node.env.rng.next_u64())
                    } else {
                        next
                    }
                })
        } else {
            // Replies are of different moments, so one census is no proof.
            survey.closing().filter(|_| broken_for >= PROGRESS_MAX)
        };
        let Some(next) = next else {
            return Some(if is_closed { PAUSE_IN_CHANGE } else { PAUSE });
        };
        self.propose(next, electorate(&survey), seen).await;
        if is_closed {
            self.on_reopened(&survey, nodes);
        }
        Some(Duration::ZERO)
    }

    /// Whether some member would wait until a partition is emptied.
    fn is_emptying_wanted(&self, record: &RingRecord) -> bool {
        let replica = &self.service.replica;
        let loads = self.directory.loads();
        let members = record
            .members
            .iter()
            .filter(|member| member.holds_data() && member.id != self.self_id);
        let all_take = replica.takes_last_copies.load(Ordering::Relaxed)
            && members
                .filter_map(|member| loads.get(&member.id))
                .all(|load| load.details.takes_last_copies || load.version.is_empty());
        !all_take && replica.versions.all_know(EMPTYING_SINCE)
    }

    /// Empties the partitions whose homes have come back with too few copies. Nothing can be decided in them meanwhile, so the
    /// ring need not be closed.
    async fn empty(&self, survey: &Survey<'_>, seen: &mut Seen) -> Option<Duration> {
        let lacking = survey.forgotten();
        // Replies are of different moments, so one census is no proof.
        seen.lacking = &seen.lacking & &lacking;
        if seen.lacking.is_empty() {
            seen.lacking = lacking;
            seen.broken_since = None;
        }
        let lacking_for = lasted(&mut seen.broken_since, survey.record.epoch, self.now());
        if lacking_for < PROGRESS_MAX {
            return (!seen.lacking.is_empty()).then_some(PAUSE);
        }
        let node = &self.proposing.node;
        let mut partitions = std::mem::take(&mut seen.lacking);
        let mut up_to = node.clock.tick(node.env.clock.wall());
        // What was written during a loan stays.
        let mut loans = survey.record.open_loans().iter();
        if let Some(loan) = loans.find(|loan| {
            partitions
                .iter()
                .any(|partition| loan.keepers.contains_key(partition))
        }) {
            partitions.retain(|partition| loan.keepers.contains_key(partition));
            up_to = loan.since;
        }
        let next = survey.emptying(up_to, partitions)?;
        let electorate = if survey.has_voters() {
            Electorate::after(survey.record)
        } else {
            everyone(survey)
        };
        self.propose(next, electorate, seen).await;
        Some(Duration::ZERO)
    }

    fn on_reopened(&self, survey: &Survey<'_>, nodes: &[Candidate]) {
        let Some(next) = self
            .proposing
            .keeper
            .record()
            .filter(|next| next.epoch > survey.record.epoch)
        else {
            return;
        };
        let is_removed = |id: &NodeId| survey.lost.contains(&id.tag()) && next.member(id).is_none();
        for entry in nodes
            .iter()
            .map(|node| &node.entry)
            .filter(|entry| is_removed(&entry.id) && entry.state != MemberState::Left)
        {
            self.directory.set_wanted(&entry.id, Wanted::Lost);
        }
        let nodes = survey
            .record
            .members
            .iter()
            .filter(|member| is_removed(&member.id))
            .count();
        let partitions = survey
            .view
            .params()
            .partitions
            .all()
            .filter(|partition| next.begins_empty(*partition))
            .count();
        warn!(
            nodes,
            partitions, "the ring has given up lost nodes and emptied partitions (on_loss)"
        );
    }

    async fn survey<'a>(
        &self,
        record: &'a RingRecord,
        view: &'a View,
        nodes: &[Candidate],
        seen: &Seen,
    ) -> Survey<'a> {
        let mut present = self.take_census(nodes).await;
        present.retain(|_, census| census.epoch == record.epoch);
        let is_lost = |id: &&NodeId| {
            !present.contains_key(&id.tag())
                && self
                    .remove_after
                    .is_some_and(|after| seen.is_down(id, nodes, self.now(), after))
        };
        let here = nodes
            .iter()
            .filter(|node| present.contains_key(&node.entry.id.tag()));
        let listed = self.directory.discovered();
        Survey {
            record,
            view,
            lost: record
                .members
                .iter()
                .map(|member| &member.id)
                .filter(is_lost)
                .map(NodeId::tag)
                .collect(),
            is_everyone: listed.is_some_and(|listed| {
                listed.is_subset(&here.clone().map(|node| node.entry.quic).collect())
            }),
            spare: here
                .filter(|node| node.entry.state != MemberState::Left)
                .map(|node| seen.member(node))
                .collect(),
            present,
        }
    }

    async fn take_census(&self, nodes: &[Candidate]) -> BTreeMap<NodeTag, NodeCensus> {
        let node = &self.proposing.node;
        let peers = nodes
            .iter()
            .filter(|node| node.is_reachable && node.entry.id != self.self_id);
        let peers = Vec::from_iter(peers.map(|peer| peer.entry.id.tag()));
        let mut all = request_census(node, &peers, PROGRESS_MAX).await;
        all.insert(
            node.self_tag,
            own_census(&self.service, &self.proposing.keeper),
        );
        all
    }
}

fn electorate(survey: &Survey<'_>) -> Electorate {
    if survey.is_unanimous() {
        everyone(survey)
    } else {
        Electorate::after(survey.record)
    }
}

fn everyone(survey: &Survey<'_>) -> Electorate {
    let usual = Electorate::after(survey.record);
    // The voters that are left come first: they know what may have been decided.
    let mut voters = Vec::from_iter(survey.present.keys().copied());
    voters.sort_by_key(|node| !usual.voters.contains(node));
    voters.truncate(FIRST_MAX);
    Electorate {
        epoch: usual.epoch | UNANIMOUS,
        need: voters.len(),
        voters,
    }
}

/// For how long this has been called with the same epoch.
pub(super) fn lasted(since: &mut Option<(u64, Instant)>, epoch: u64, now: Instant) -> Duration {
    since.take_if(|(since_epoch, _)| *since_epoch != epoch);
    now - since.get_or_insert((epoch, now)).1
}
