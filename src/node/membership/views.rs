//! What is different from one view of the ring to the next.

use tracing::info;

use crate::model::{NodeTag, PartitionId};
use crate::ring::{Member, Phase, RingRecord, View};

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
    let oldest = record.past.last().map_or(0, |(epoch, _)| *epoch);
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
        if after.member(member.tag).is_none() {
            info!(node = %member.id, "left the ring");
        }
    }
}
