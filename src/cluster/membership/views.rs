//! The first view of the ring, and what is different from one view to the next.

use tracing::info;

use quorate_core::model::{NodeId, NodeTag, PartitionId};
use quorate_core::ring::{Member, Phase, RingMember, RingParams, RingRecord, View};

/// The stored ring, with its partitions placed before the node starts. A placement takes milliseconds, and the clients of a
/// process that is taken over would wait for it.
#[derive(Debug, Clone)]
pub struct PreparedRing {
    record: RingRecord,
    view: View,
}

impl PreparedRing {
    /// Whether a node holds data in this ring.
    #[must_use]
    pub fn has_home(&self, id: &NodeId) -> bool {
        self.record.member(id).is_some_and(RingMember::holds_data)
    }

    pub(super) fn new(params: &RingParams, record: RingRecord) -> Self {
        let member = |member: &RingMember| as_decided(member, Member::new(member.id.clone()));
        let members = record.members.iter().map(member).collect();
        let view = first_view(params, &record, members, None);
        Self { record, view }
    }
}

/// The view with which a node starts. `prepared` is ignored if the ring has changed since.
pub(super) fn first_view(
    params: &RingParams,
    record: &RingRecord,
    members: Vec<Member>,
    prepared: Option<PreparedRing>,
) -> View {
    let before = match prepared {
        Some(prepared) if prepared.record == *record => prepared.view,
        Some(_) | None => View::new(params.clone(), Vec::new()),
    };
    before
        .turn(record.epoch, record.phase, members)
        .with_loss_state(record.loss_state())
        .with_ring_id(record.ring)
        .with_loans(record.open_loans())
}

/// A member with the properties that an epoch gives it, and the others from `known`.
pub(super) fn as_decided(decided: &RingMember, known: Member) -> Member {
    Member {
        zone: decided.zone.clone(),
        weight: decided.weight,
        role: decided.role,
        state: decided.state,
        place: decided.place,
        next: decided.next.clone(),
        ..known
    }
}

/// The partitions of which a node becomes a home, or was none for some time since the ring that it knew before.
pub(super) fn gained<'a>(
    before: &'a View,
    after: &'a View,
    record: &RingRecord,
    own: NodeTag,
) -> impl Iterator<Item = PartitionId> + 'a {
    let known = before.epoch().unwrap_or(0);
    let missed = record.past.iter().filter(|(epoch, _)| *epoch > known);
    let between: Vec<View> = missed
        .map(|(epoch, members)| {
            let members = members.iter().map(|member| Member {
                zone: member.zone.clone(),
                weight: member.weight,
                role: member.role,
                place: member.place,
                ..Member::new(member.id.clone())
            });
            before.turn(*epoch, Phase::Stable, members.collect())
        })
        .collect();
    let oldest = record.past.last().map_or_default(|(epoch, _)| *epoch);
    // Earlier epochs are forgotten. A partition that moves away and back takes four.
    let is_unknown = known > 0 && known + 3 < oldest;
    let is_home = move |view: &View, partition| view.writers(partition).contains(&own);
    after.params().partitions.all().filter(move |&partition| {
        let was_always = !is_unknown
            && is_home(before, partition)
            && between.iter().all(|view| is_home(view, partition));
        is_home(after, partition) && !was_always
    })
}

/// The partitions whose copies on a node do not count, because the ring has reopened since the view that it had.
pub(super) fn outdated<'a>(
    before: &'a View,
    record: &RingRecord,
    own: NodeTag,
) -> impl Iterator<Item = PartitionId> + use<'a> {
    let known = before.epoch().unwrap_or(u64::MAX);
    let losses = record
        .losses
        .as_ref()
        .filter(|losses| losses.reopened_in > known);
    let was_left_out = losses.map(|losses| {
        known + 1 < losses.closed_in || record.members.iter().all(|member| member.id.tag() != own)
    });
    before.params().partitions.all().filter(move |partition| {
        was_left_out.is_some_and(|all| all || before.is_other(*partition, own))
    })
}

pub(super) fn log_changes(before: &View, after: &View) {
    for member in after.members() {
        match before.member(member.tag) {
            None => info!(node = %member.id, zone = member.zone, "joined the ring"),
            Some(old) if old.reachable != member.reachable => {
                info!(node = %member.id, reachable = member.reachable, "reachability changed");
            }
            Some(_) => {}
        }
    }
    for member in before.members() {
        // Before the first epoch that it receives, a node does not know who is a member. It may be about to join.
        if before.epoch().is_some() && after.member(member.tag).is_none() {
            info!(node = %member.id, "left the ring");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::NodeId;
    use quorate_core::ring::{Difference, MemberState, Partitions, Role};

    const PARTITIONS: u32 = 64;

    fn id(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    fn member(name: &str) -> RingMember {
        RingMember {
            id: id(name),
            disk: 1,
            role: Role::Member,
            zone: String::new(),
            weight: 1,
            state: MemberState::Up,
            place: None,
            next: None,
        }
    }

    /// Epochs 1 to 7: `d` joins three nodes that hold everything, is a member in epoch 4, and leaves again.
    fn epochs() -> [RingRecord; 7] {
        let change = |stable: &RingRecord, difference| {
            let copying = stable.begin(difference).unwrap();
            let switching = copying.advance();
            let stable = switching.advance();
            [copying, switching, stable]
        };
        let join = Difference {
            joining: vec![member("d")],
            ..Difference::default()
        };
        let leave = Difference {
            leaving: vec![id("d")],
            ..Difference::default()
        };
        let one = RingRecord::first(7, ["a", "b", "c"].map(member).to_vec());
        let [two, three, four] = change(&one, join);
        let [five, six, seven] = change(&four, leave);
        [one, two, three, four, five, six, seven]
    }

    fn view(record: &RingRecord) -> View {
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(PARTITIONS).unwrap(),
            n: 3,
        };
        let members = record.members.iter().map(|member| Member {
            state: member.state,
            ..Member::new(member.id.clone())
        });
        let members: Vec<Member> = members.collect();
        View::new(params, members.clone()).turn(record.epoch, record.phase, members)
    }

    /// What a node gains if it knows one epoch and then learns of another one.
    fn gained_by(name: &str, known: &RingRecord, next: &RingRecord) -> Vec<PartitionId> {
        gained(&view(known), &view(next), next, id(name).tag()).collect()
    }

    /// The partitions of which a node is a home, and the others.
    fn held_and_not(name: &str, record: &RingRecord) -> (Vec<PartitionId>, Vec<PartitionId>) {
        let view = view(record);
        let tag = id(name).tag();
        let all = view.params().partitions.all();
        all.partition(|partition| view.homes(*partition).contains(&tag))
    }

    #[test]
    fn a_prepared_ring_is_used_only_if_the_ring_is_still_the_same() {
        let mut records = epochs().to_vec();
        // Another ring with the same number of the epoch.
        records.push(RingRecord::first(8, ["a", "b", "e"].map(member).to_vec()));
        for stored in &records {
            let prepared = PreparedRing::new(view(stored).params(), stored.clone());
            for present in &records {
                let expected = view(present);
                let params = expected.params();
                let members = expected.members().to_vec();
                let first = first_view(params, present, members, Some(prepared.clone()));
                for partition in params.partitions.all() {
                    assert_eq!(first.homes(partition), expected.homes(partition));
                    assert_eq!(first.others(partition), expected.others(partition));
                    let is_reused =
                        std::ptr::eq(first.homes(partition), prepared.view.homes(partition));
                    assert_eq!(is_reused, stored == present);
                }
            }
        }
    }

    #[test]
    fn a_node_gains_partitions_when_a_change_begins_and_not_again() {
        let [one, two, three, four, five, six, seven] = epochs();
        let (of_d, _) = held_and_not("d", &four);
        let (_, lost_by_a) = held_and_not("a", &four);
        assert!(!of_d.is_empty() && !lost_by_a.is_empty());
        assert_eq!(gained_by("d", &one, &two), of_d);
        assert_eq!(gained_by("a", &one, &two), []);
        assert_eq!(gained_by("a", &four, &five), lost_by_a);
        assert_eq!(gained_by("d", &four, &five), []);
        for (known, next) in [
            (&two, &three),
            (&three, &four),
            (&five, &six),
            (&six, &seven),
        ] {
            assert_eq!(gained_by("a", known, next), []);
            assert_eq!(gained_by("d", known, next), []);
        }
    }

    #[test]
    fn a_node_gains_what_it_had_lost_in_epochs_that_it_has_missed() {
        let [one, two, _, four, five, _, seven] = epochs();
        let (kept, lost) = held_and_not("a", &four);
        assert!(!kept.is_empty() && !lost.is_empty());
        // It is a home of everything in both epochs that it sees.
        assert_eq!(gained_by("a", &one, &seven), lost);
        assert_eq!(gained_by("a", &two, &five), lost);
        // In a change that was aborted, it got every write.
        assert_eq!(gained_by("a", &one, &two.abort()), []);
    }

    #[test]
    fn a_node_that_has_missed_more_than_eight_stable_epochs_gains_all_its_partitions() {
        let [one, _, _, four, _, _, mut last] = epochs();
        for disk in 2..9 {
            last = last.with_disk(&id("b"), disk);
        }
        assert_eq!(last.past.last().unwrap().0, four.epoch);
        assert_eq!(gained_by("a", &one, &last), held_and_not("a", &four).1);
        // Now the epoch in which it had lost partitions is forgotten.
        last = last.with_disk(&id("b"), 9);
        assert_eq!(gained_by("a", &one, &last), held_and_not("a", &one).0);
        assert_eq!(gained_by("d", &one, &last), [], "it is not a member");
    }
}
