//! Which replicas hold the same data for which partitions, and which of them reconcile.
//!
//! Digests are compared only if they are of the same epoch. If two digests differ in one epoch, a late
//! write may be the reason. If they differ in two epochs in succession, the partition is reconciled by
//! the node with the lower name. If several homes agree with each other, only the lowest of them
//! reconciles with the one that differs: not every pair has to.
//!
//! In a busy ring, writes and evictions overtake each other at the end of every epoch, so a few partitions differ by
//! chance, and now and then the same one twice. But then it differs by other records. So a difference that changes
//! must last for two more epochs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::digest::DigestSet;
use quorate_core::model::{Digest, Epoch, NodeTag, PartitionId};
use quorate_core::ring::View;

/// One node's knowledge of which partitions agree with those of its peers.
#[derive(Debug, Default)]
pub struct Agreement {
    own: History,
    peers: BTreeMap<NodeTag, Peer>,
    /// How often a partition was compared with a peer.
    pub rounds: u64,
    /// How often a partition that had differed agreed again; `agreement_rounds`: after how many epochs
    /// in all.
    pub agreements: u64,
    /// See `agreements`.
    pub agreement_rounds: u64,
}

/// The last few digest sets of one node: clocks differ, and so does the time when digest sets arrive.
#[derive(Debug, Default)]
struct History(BTreeMap<Epoch, Arc<DigestSet>>);

#[derive(Debug, Default)]
struct Peer {
    history: History,
    /// The epoch of the last comparison.
    compared: Option<Epoch>,
    /// The first epoch of an unbroken series of comparisons.
    since: Epoch,
    /// The first epoch of an unbroken series of comparisons in which both this node and the peer published digests.
    with_digests_since: Epoch,
    partitions: usize,
    differing: BTreeMap<PartitionId, Differing>,
    has_other_age: bool,
}

/// A partition whose digest differs from a peer's.
#[derive(Debug, Clone, Copy, Default)]
struct Differing {
    /// Epochs in succession in which the digests differed, since the last session, without those that are excused.
    rounds: u32,
    /// Epochs in which the digests have differed since they last agreed.
    rounds_in_all: u32,
    /// Digests of epochs before this one do not show the effect of the last session.
    not_before: Epoch,
    /// This node's digest minus the peer's, when they were last compared.
    difference: Digest,
    /// Epochs that are not among `rounds`, because the difference was another one than before.
    excused: u32,
}

impl Differing {
    fn count(&mut self, difference: Digest) {
        let has_changed = self.rounds > 0 && difference != self.difference;
        if has_changed && self.excused < EXCUSED_MAX {
            self.excused += 1;
        } else {
            self.rounds += 1;
        }
        self.rounds_in_all += 1;
        self.difference = difference;
    }
}

/// The state of agreement with a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeerAgreement {
    /// The last epoch for which both had digests.
    pub epoch: Option<Epoch>,
    /// The number of partitions of both that were compared.
    pub partitions: usize,
    /// The number of compared partitions that differ.
    pub differing: usize,
    /// The peer leaves tombstones out of its digests at another age (`hint_window`), so its digests cannot be compared.
    pub has_other_age: bool,
}

impl Peer {
    fn is_steady_since(&self, since: Epoch) -> bool {
        self.compared >= Some(Epoch(since.0 + STEADY))
    }
}

impl History {
    fn push(&mut self, digest_set: &Arc<DigestSet>) {
        if self
            .0
            .last_key_value()
            .is_some_and(|(epoch, _)| digest_set.epoch.0 + KEPT as u64 * 4 < epoch.0)
        {
            // Its clock was set back.
            self.0.clear();
        }
        self.0.insert(digest_set.epoch, Arc::clone(digest_set));
        while self.0.len() > KEPT {
            self.0.pop_first();
        }
    }

    /// The newest epoch for which both have a digest set.
    fn common<'a>(&'a self, other: &'a Self) -> Option<(&'a DigestSet, &'a DigestSet)> {
        let mut newest = self.0.iter().rev();
        newest.find_map(|(epoch, digest_set)| Some((&**digest_set, &**other.0.get(epoch)?)))
    }
}

impl Agreement {
    /// This node's digest set of a new epoch.
    pub fn on_own(&mut self, digest_set: &Arc<DigestSet>) {
        self.own.push(digest_set);
    }

    /// The digest set of a peer.
    pub fn on_peer(&mut self, peer: NodeTag, digest_set: &Arc<DigestSet>) {
        self.peers.entry(peer).or_default().history.push(digest_set);
    }

    /// Compares new digest sets with those of all peers; returns whether there was anything to compare.
    pub fn compare(&mut self, own: NodeTag, view: &View) -> bool {
        let before = self.rounds;
        self.peers.retain(|peer, _| view.member(*peer).is_some());
        for (&tag, peer) in &mut self.peers {
            let Some((ours, theirs)) = self.own.common(&peer.history) else {
                continue;
            };
            if peer.compared == Some(ours.epoch) {
                continue;
            }
            // One of the last few epochs, however far apart those are.
            let is_recent = |before: Epoch| self.own.0.contains_key(&before);
            if !peer.compared.is_some_and(is_recent) {
                peer.since = ours.epoch;
            }
            if peer.since == ours.epoch || ours.digests.is_empty() || theirs.digests.is_empty() {
                peer.with_digests_since = ours.epoch;
            }
            peer.compared = Some(ours.epoch);
            peer.has_other_age = ours.tombstone_age_ms != theirs.tombstone_age_ms;
            if peer.has_other_age {
                continue;
            }
            let mut compared = BTreeSet::new();
            for (&partition, digest) in &ours.digests {
                let homes = view.homes(partition);
                let Some(other) = theirs.digests.get(&partition) else {
                    continue;
                };
                if !homes.contains(&own) || !homes.contains(&tag) {
                    continue;
                }
                compared.insert(partition);
                if digest != other {
                    let differing = peer.differing.entry(partition).or_default();
                    if ours.epoch >= differing.not_before {
                        differing.count(digest.minus(*other));
                    }
                } else if let Some(ended) = peer.differing.remove(&partition) {
                    self.agreements += 1;
                    self.agreement_rounds += u64::from(ended.rounds_in_all);
                }
            }
            peer.differing
                .retain(|partition, _| compared.contains(partition));
            peer.partitions = compared.len();
            self.rounds += compared.len() as u64;
        }
        self.rounds != before
    }

    /// The partitions that this node must reconcile with a peer, by peer.
    #[must_use]
    pub fn due(&self, own: NodeTag, view: &View) -> BTreeMap<NodeTag, BTreeSet<PartitionId>> {
        let name = |tag: NodeTag| view.member(tag).map(|member| &member.id);
        let mut due = BTreeMap::new();
        for (&tag, peer) in &self.peers {
            if !view.member(tag).is_some_and(|member| member.reachable) {
                continue;
            }
            let is_lower = name(own) < name(tag);
            let is_mine = |(partition, differing): &(&PartitionId, &Differing)| {
                let rounds = differing.rounds;
                if rounds >= ROUNDS_PATIENCE {
                    // The node that should have reconciled them has not.
                    return true;
                }
                let homes = view.homes(**partition).iter().copied();
                let mut others = homes.filter(|&home| home != own && home != tag);
                // If a lower home holds the same as this one, it reconciles with the peer. If a lower
                // home holds the same as the peer, this node reconciles with that one instead.
                let is_left_to_another = others.any(|home| {
                    (name(home) < name(own) && self.agrees(home, **partition, view))
                        || (name(home) < name(tag) && self.are_alike(home, tag, **partition, view))
                });
                rounds >= ROUNDS_MIN && is_lower && !is_left_to_another
            };
            let partitions: BTreeSet<PartitionId> = peer
                .differing
                .iter()
                .filter(is_mine)
                .map(|(p, _)| *p)
                .collect();
            if !partitions.is_empty() {
                due.insert(tag, partitions);
            }
        }
        due
    }

    /// A session begins: comparisons during the session are not counted.
    pub fn on_session_begin(&mut self, peer: NodeTag, partition: PartitionId) {
        self.on_session_end(peer, partition, Epoch(u64::MAX));
    }

    /// A session has ended, successfully or not, in this epoch: only differences from now on count.
    pub fn on_session_end(&mut self, peer: NodeTag, partition: PartitionId, epoch: Epoch) {
        let peer = self.peers.get_mut(&peer);
        if let Some(differing) = peer.and_then(|peer| peer.differing.get_mut(&partition)) {
            differing.rounds = 0;
            differing.excused = 0;
            differing.not_before = epoch;
        }
    }

    /// Whether all homes of a partition, including this node, are reachable and had the same digest
    /// in the last epoch. They must also have been compared for some time: digests leave out what
    /// expires soon, and that must have expired.
    #[must_use]
    pub fn is_unanimous(&self, own: NodeTag, partition: PartitionId, view: &View) -> bool {
        self.are_all_homes(own, partition, view, |home| {
            let peer = self.peers.get(&home);
            peer.is_some_and(|peer| peer.is_steady_since(peer.with_digests_since))
                && self.agrees(home, partition, view)
        })
    }

    /// Whether a partition must be compared key by key: some home publishes no digest of it, because it evicts alone.
    /// All else is as for [`Self::is_unanimous`].
    #[must_use]
    pub fn lacks_digest(&self, own: NodeTag, partition: PartitionId, view: &View) -> bool {
        let lacks = |history: &History| {
            let last = history.0.last_key_value();
            last.is_some_and(|(_, digest_set)| !digest_set.digests.contains_key(&partition))
        };
        let mut peers = view
            .homes(partition)
            .iter()
            .filter_map(|home| self.peers.get(home));
        (lacks(&self.own) || peers.any(|peer| lacks(&peer.history)))
            && self.are_all_homes(own, partition, view, |home| {
                self.in_step(home, view).is_some()
            })
    }

    /// Whether this node is a home, and all others have been compared for some time and meet a condition.
    fn are_all_homes(
        &self,
        own: NodeTag,
        partition: PartitionId,
        view: &View,
        condition: impl Fn(NodeTag) -> bool,
    ) -> bool {
        let homes = view.homes(partition);
        let is_steady = |home: NodeTag| {
            let peer = self.peers.get(&home);
            peer.is_some_and(|peer| peer.is_steady_since(peer.since))
        };
        // A ring that is decided may have fewer nodes than n.
        (view.epoch().is_some() || homes.len() == usize::from(view.params().n))
            && homes.contains(&own)
            && homes
                .iter()
                .all(|&home| home == own || (is_steady(home) && condition(home)))
    }

    /// The state of agreement with a peer.
    #[must_use]
    pub fn with(&self, peer: NodeTag) -> PeerAgreement {
        let peer = self.peers.get(&peer);
        peer.map_or_default(|peer| PeerAgreement {
            epoch: peer.compared,
            partitions: peer.partitions,
            differing: peer.differing.len(),
            has_other_age: peer.has_other_age,
        })
    }

    /// Whether two peers had the same digest for a partition when they were last compared. The first of
    /// them must be reachable.
    fn are_alike(&self, one: NodeTag, other: NodeTag, partition: PartitionId, view: &View) -> bool {
        let digest = |tag: NodeTag| {
            let peer = self.peers.get(&tag)?;
            let epoch = peer.compared?;
            let digest_set = peer.history.0.get(&epoch)?;
            Some((epoch, *digest_set.digests.get(&partition)?))
        };
        let is_reachable = view.member(one).is_some_and(|member| member.reachable);
        is_reachable && digest(one).is_some_and(|one| digest(other) == Some(one))
    }

    /// Whether a peer is reachable and had the same digest for a partition in one of this node's last
    /// two epochs.
    fn agrees(&self, peer: NodeTag, partition: PartitionId, view: &View) -> bool {
        self.in_step(peer, view).is_some_and(|peer| {
            let has_digest = |history: &History| {
                let last = history.0.last_key_value().map(|(_, last)| last);
                let compared = peer.compared.and_then(|epoch| history.0.get(&epoch));
                let mut both = last.into_iter().chain(compared);
                both.all(|digest_set| digest_set.digests.contains_key(&partition))
            };
            has_digest(&self.own)
                && has_digest(&peer.history)
                && !peer.differing.contains_key(&partition)
        })
    }

    /// A peer, if it is reachable, was compared in one of this node's last two epochs, and has the same age of tombstones.
    fn in_step(&self, peer: NodeTag, view: &View) -> Option<&Peer> {
        let is_reachable = view.member(peer).is_some_and(|member| member.reachable);
        let peer = self.peers.get(&peer).filter(|_| is_reachable)?;
        let epochs = || self.own.0.keys();
        let newest = epochs().rev().nth(1).or_else(|| epochs().next());
        let is_fresh = peer.compared.is_some() && peer.compared >= newest.copied();
        (is_fresh && !peer.has_other_age).then_some(peer)
    }
}

/// Digest sets stored for each node: those of sixteen seconds, which is more than clocks should differ
/// by.
const KEPT: usize = 4;
/// A difference in a single epoch may be a late write.
const ROUNDS_MIN: u32 = 2;
/// With 20 of 4,096 partitions that differ by chance, one does so in four epochs in succession once in weeks.
const EXCUSED_MAX: u32 = 2;
/// Fifteen epochs, a minute: longer than the time for which digests leave out what expires soon.
const STEADY: u64 = 15;
/// After this many epochs, and those that are excused, any node that sees the difference reconciles it.
const ROUNDS_PATIENCE: u32 = 6;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::NodeId;
    use quorate_core::ring::{Member, Partitions, RingParams};

    const P: PartitionId = PartitionId(0);

    fn tag(name: &str) -> NodeTag {
        name.parse::<NodeId>().unwrap().tag()
    }

    /// Three homes of one partition; those in `down` are unreachable.
    fn view(down: &[&str]) -> View {
        let member = |name: &str| Member {
            reachable: !down.contains(&name),
            ..Member::new(name.parse().unwrap())
        };
        let params = RingParams {
            cluster: "c".to_owned(),
            partitions: Partitions::new(1).unwrap(),
            n: 3,
        };
        View::new(params, ["a", "b", "c"].map(member).to_vec())
    }

    fn digest_set(epoch: u64, digest: u64) -> Arc<DigestSet> {
        Arc::new(DigestSet {
            epoch: Epoch(epoch),
            tombstone_age_ms: 9,
            digests: BTreeMap::from([(P, Digest(digest))]),
        })
    }

    /// What `own` knows after these epochs, if the homes have these digests.
    fn after(own: &str, epochs: std::ops::Range<u64>, held: [u64; 3]) -> Agreement {
        let mut agreement = Agreement::default();
        for epoch in epochs {
            for (name, held) in ["a", "b", "c"].into_iter().zip(held) {
                let digest_set = digest_set(epoch, held);
                if name == own {
                    agreement.on_own(&digest_set);
                } else {
                    agreement.on_peer(tag(name), &digest_set);
                }
            }
            agreement.compare(tag(own), &view(&[]));
        }
        agreement
    }

    fn partners(agreement: &Agreement, own: &str, view: &View) -> Vec<NodeTag> {
        let due = agreement.due(tag(own), view).into_keys();
        let mut due: Vec<NodeTag> = due.collect();
        due.sort_by_key(|tag| view.member(*tag).map(|member| member.id.clone()));
        due
    }

    #[test]
    fn of_homes_that_agree_the_lowest_reconciles_with_the_other() {
        let all = view(&[]);
        for (held, a, b, c) in [
            ([1, 1, 1], vec![], vec![], vec![]),
            ([1, 1, 2], vec!["c"], vec![], vec![]),
            ([1, 2, 1], vec!["b"], vec![], vec![]),
            ([1, 2, 2], vec!["b"], vec![], vec![]),
            ([1, 2, 3], vec!["b", "c"], vec!["c"], vec![]),
        ] {
            for (own, wanted) in [("a", a), ("b", b), ("c", c)] {
                let agreement = after(own, 1..3, held);
                let wanted: Vec<NodeTag> = wanted.into_iter().map(tag).collect();
                assert_eq!(partners(&agreement, own, &all), wanted, "{own} of {held:?}");
            }
        }
    }

    #[test]
    fn one_epoch_is_not_enough_and_a_session_resets_the_count() {
        let all = view(&[]);
        let mut agreement = after("a", 1..2, [1, 2, 1]);
        assert!(partners(&agreement, "a", &all).is_empty());
        agreement = after("a", 1..3, [1, 2, 1]);
        agreement.on_session_begin(tag("b"), P);
        assert!(partners(&agreement, "a", &all).is_empty());
        agreement.on_session_end(tag("b"), P, Epoch(4));
        for (epoch, is_due) in [(3, false), (4, false), (5, true)] {
            agreement.on_own(&digest_set(epoch, 1));
            agreement.on_peer(tag("b"), &digest_set(epoch, 2));
            assert!(agreement.compare(tag("a"), &all));
            assert_eq!(
                !partners(&agreement, "a", &all).is_empty(),
                is_due,
                "epoch {epoch}"
            );
        }
        agreement.on_own(&digest_set(6, 3));
        agreement.on_peer(tag("b"), &digest_set(6, 3));
        agreement.compare(tag("a"), &all);
        assert!(partners(&agreement, "a", &all).is_empty());
        assert_eq!((agreement.agreements, agreement.agreement_rounds), (1, 4));
    }

    #[test]
    fn a_difference_that_changes_must_last_longer() {
        for held in [&[2, 2][..], &[2, 3, 3], &[2, 3, 4, 5]] {
            let mut agreement = Agreement::default();
            for (epoch, held) in (1..).zip(held) {
                assert!(partners(&agreement, "a", &view(&[])).is_empty());
                // Both take the same writes.
                agreement.on_own(&digest_set(epoch, 100 * epoch));
                agreement.on_peer(tag("b"), &digest_set(epoch, 100 * epoch + held));
                agreement.compare(tag("a"), &view(&[]));
            }
            assert_eq!(partners(&agreement, "a", &view(&[])), [tag("b")]);
        }
    }

    #[test]
    fn only_reachable_homes_reconcile_and_others_take_over() {
        let agreement = after("b", 1..3, [1, 1, 2]);
        assert!(
            partners(&agreement, "b", &view(&[])).is_empty(),
            "a reconciles them"
        );
        assert_eq!(partners(&agreement, "b", &view(&["a"])), [tag("c")]);
        assert!(partners(&agreement, "b", &view(&["a", "c"])).is_empty());
        // The node that should have reconciled them has not, for a long time.
        let agreement = after("c", 1..8, [1, 1, 2]);
        assert_eq!(partners(&agreement, "c", &view(&[])), [tag("a"), tag("b")]);
    }

    #[test]
    fn different_epochs_and_different_ages_are_not_compared() {
        let mut agreement = Agreement::default();
        agreement.on_own(&digest_set(5, 1));
        agreement.on_peer(tag("b"), &digest_set(6, 2));
        assert!(!agreement.compare(tag("a"), &view(&[])));
        // A clock that was set back.
        agreement.on_own(&digest_set(1_000, 1));
        agreement.on_own(&digest_set(100, 1));
        agreement.on_peer(tag("b"), &digest_set(100, 1));
        assert!(agreement.compare(tag("a"), &view(&[])));
        let other = DigestSet {
            tombstone_age_ms: 8,
            ..(*digest_set(101, 1)).clone()
        };
        agreement.on_own(&digest_set(101, 1));
        agreement.on_peer(tag("b"), &Arc::new(other));
        assert!(!agreement.compare(tag("a"), &view(&[])));
        assert!(agreement.with(tag("b")).has_other_age);
    }

    #[test]
    fn unanimity_needs_all_homes_for_a_minute() {
        let all = view(&[]);
        let is_unanimous =
            |agreement: &Agreement, view: &View| agreement.is_unanimous(tag("a"), P, view);
        assert!(!is_unanimous(&after("a", 1..10, [1, 1, 1]), &all));
        let agreement = after("a", 1..20, [1, 1, 1]);
        assert!(is_unanimous(&agreement, &all));
        assert!(!is_unanimous(&agreement, &view(&["c"])));
        assert!(!is_unanimous(&after("a", 1..20, [1, 1, 2]), &all));
        // However rarely digest sets arrive.
        let mut rarely = Agreement::default();
        for epoch in [900, 1_800, 2_700] {
            rarely.on_own(&digest_set(epoch, 1));
            for peer in ["b", "c"] {
                rarely.on_peer(tag(peer), &digest_set(epoch, 1));
            }
            rarely.compare(tag("a"), &all);
            assert_eq!(is_unanimous(&rarely, &all), epoch > 900);
        }
        // Digests received long ago do not show the present state.
        let mut agreement = agreement;
        for epoch in 20..24 {
            agreement.on_own(&digest_set(epoch, 1));
            agreement.on_peer(tag("b"), &digest_set(epoch, 1));
            agreement.compare(tag("a"), &all);
        }
        assert!(!is_unanimous(&agreement, &all));
    }

    /// Regression test: a value that expires soon was left out of the first digest, and its tombstone was purged.
    #[test]
    fn epochs_without_digests_do_not_count_for_the_minute() {
        let all = view(&[]);
        let mut agreement = Agreement::default();
        for epoch in 1..40 {
            let mut of_c = DigestSet::clone(&digest_set(epoch, 1));
            of_c.digests.retain(|_, _| epoch > 20);
            agreement.on_own(&digest_set(epoch, 1));
            agreement.on_peer(tag("b"), &digest_set(epoch, 1));
            agreement.on_peer(tag("c"), &Arc::new(of_c));
            agreement.compare(tag("a"), &all);
            assert_eq!(agreement.is_unanimous(tag("a"), P, &all), epoch >= 35);
        }
    }
}
