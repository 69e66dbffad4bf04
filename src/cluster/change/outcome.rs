//! How the last change of the ring has ended.
//!
//! No epoch says so, and a node may skip epochs. So it compares the members before and after: if they are different, a
//! change was done. If they are the same, and the change that was in progress is gone, that one was aborted.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use super::progress::ChangeNodes;
use quorate_core::model::{NodeId, lock};
use quorate_core::ring::{FORCED_AHEAD, MemberState, RingMember, RingRecord, Share};

/// A change of the ring that has ended. Field names are part of the JSON output: do not change them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedChange {
    /// `join`, `leave`, `replace` for both, or `share` for another weight or zone.
    pub kind: String,
    /// The nodes that the change was about.
    pub nodes: Vec<String>,
    /// What changes, in words.
    pub title: String,
    /// How the change has ended.
    pub outcome: ChangeOutcome,
    /// Whether the change was a forced removal. The `kind` of such a change is `leave`.
    #[serde(default)]
    pub forced: bool,
}

/// How a change of the ring has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeOutcome {
    /// The ring has its new members.
    Done,
    /// The ring is as it was before.
    Aborted,
}

/// Follows the epochs that a node gets to know, with the ID of their ring.
#[derive(Debug, Default)]
pub struct ChangeWatch(Mutex<Option<(u64, Followed)>>);

#[derive(Debug)]
struct Followed {
    epoch: u64,
    /// The members if the change in this epoch is aborted.
    before: Shares,
    /// The members if the change in this epoch is completed; equal to `before` if there is no change.
    after: Shares,
    last: Option<EndedChange>,
}

type Shares = BTreeMap<NodeId, Share>;

impl ChangeWatch {
    /// Notes an epoch, unless a later one is known. Returns the last change that has ended since the first call.
    pub(crate) fn note(&self, record: &RingRecord) -> Option<EndedChange> {
        let mut followed = lock(&self.0);
        followed.take_if(|(ring, _)| *ring != record.ring);
        let (_, followed) = followed
            .get_or_insert_with(|| (record.ring, Followed::new(record.epoch, &record.members)));
        for (epoch, members) in record.past.iter().rev() {
            followed.on_epoch(*epoch, members);
        }
        followed.on_epoch(record.epoch, &record.members);
        followed.last.clone()
    }
}

impl Followed {
    fn new(epoch: u64, members: &[RingMember]) -> Self {
        let without = |state| members.iter().filter(move |member| member.state != state);
        let share = |member: &RingMember| Share::of(&member.zone, member.weight);
        let next = |member: &RingMember| member.next.clone().unwrap_or_else(|| share(member));
        Self {
            epoch,
            before: without(MemberState::Joining)
                .map(|member| (member.id.clone(), share(member)))
                .collect(),
            after: without(MemberState::Leaving)
                .map(|member| (member.id.clone(), next(member)))
                .collect(),
            last: None,
        }
    }

    fn on_epoch(&mut self, epoch: u64, members: &[RingMember]) {
        if epoch <= self.epoch {
            return;
        }
        let next = Self::new(epoch, members);
        let last = if next.before != self.before {
            let done = EndedChange::between(&self.before, &next.before, ChangeOutcome::Done);
            // Nothing else skips so many epochs.
            let forced = done.kind == "leave" && epoch - self.epoch >= FORCED_AHEAD;
            Some(EndedChange { forced, ..done })
        } else if self.after != self.before && next.after != self.after {
            Some(EndedChange::between(
                &self.before,
                &self.after,
                ChangeOutcome::Aborted,
            ))
        } else {
            self.last.take()
        };
        *self = Self { last, ..next };
    }
}

impl EndedChange {
    fn between(before: &Shares, after: &Shares, outcome: ChangeOutcome) -> Self {
        let joining = after.keys().filter(|id| !before.contains_key(*id));
        let leaving = before.keys().filter(|id| !after.contains_key(*id));
        let changed = before
            .keys()
            .filter(|id| after.get(*id).is_some_and(|share| *share != before[*id]));
        let nodes = ChangeNodes {
            joining: joining.map(NodeId::to_string).collect(),
            leaving: leaving.map(NodeId::to_string).collect(),
            changed: changed.map(NodeId::to_string).collect(),
        };
        Self {
            kind: nodes.kind().to_owned(),
            nodes: nodes.all(),
            title: nodes.title(),
            outcome,
            forced: false,
        }
    }
}

impl fmt::Display for EndedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = match self.outcome {
            ChangeOutcome::Done => "done",
            ChangeOutcome::Aborted => "aborted",
        };
        let title = match self.forced {
            true => format!("forced removal of {}", self.nodes.join(", ")),
            false => self.title.clone(),
        };
        write!(f, "{title}: {outcome}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{Difference, Role};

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

    fn first() -> RingRecord {
        RingRecord::first(1, ["a", "b", "c"].map(member).to_vec())
    }

    fn begin(ring: &RingRecord, joining: &[&str], leaving: &[&str]) -> RingRecord {
        let difference = Difference {
            joining: joining.iter().copied().map(member).collect(),
            leaving: leaving.iter().copied().map(id).collect(),
            ..Difference::default()
        };
        ring.begin(difference).unwrap()
    }

    /// What a node reports that has seen only these epochs.
    fn last(seen: &[&RingRecord]) -> String {
        let watch = ChangeWatch::default();
        let mut last = None;
        for record in seen {
            last = watch.note(record);
        }
        last.map_or_else(|| "none".to_owned(), |last| last.to_string())
    }

    #[test]
    fn a_change_ends_as_done_or_aborted() {
        let first = first();
        let copying = begin(&first, &["d"], &["a"]);
        let switching = copying.advance();
        let done = switching.advance();
        let back = switching.abort();
        assert_eq!(last(&[&first, &copying, &switching, &back]), "none");
        assert_eq!(
            last(&[&copying, &switching, &done]),
            "replacement of a by d: done"
        );
        assert_eq!(
            last(&[&switching, &back, &back.abort()]),
            "replacement of a by d: aborted"
        );
        let later = done.with_disk(&id("b"), 2);
        assert_eq!(
            last(&[&copying, &done, &later]),
            "replacement of a by d: done"
        );
        assert_eq!(last(&[&done, &later]), "none", "it was before the start");
        let heavier = Difference {
            shares: BTreeMap::from([(id("b"), Share::of("", 2))]),
            ..Difference::default()
        };
        let copying = first.begin(heavier).unwrap();
        assert_eq!(
            last(&[&copying, &copying.abort()]),
            "zone or weight change of b: aborted"
        );
        assert_eq!(
            last(&[&copying, &copying.advance().advance()]),
            "zone or weight change of b: done"
        );
    }

    #[test]
    fn epochs_may_be_skipped_or_late() {
        let first = first();
        let joining = begin(&first, &["d"], &[]);
        let joined = joining.advance().advance();
        assert_eq!(last(&[&first, &joined, &joining]), "join of d: done");
        let leaving = begin(&joined, &[], &["d"]);
        assert_eq!(last(&[&joining, &leaving]), "join of d: done");
        // The members are the same as at first, but nothing was aborted.
        assert_eq!(
            last(&[&joining, &leaving.advance().advance()]),
            "leave of d: done"
        );
        let again = begin(&joining.abort(), &["d"], &[]);
        assert_eq!(last(&[&joining, &again]), "join of d: aborted");
        let forced = joining.without(&[id("b"), id("c")], FORCED_AHEAD);
        assert_eq!(last(&[&joining, &forced]), "forced removal of b, c: done");
    }
}
