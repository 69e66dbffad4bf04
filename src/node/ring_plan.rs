//! What a change of the ring would move.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::copy_sizes::CopySizes;
use super::ring_error::{RingRequestError, parse_name};
use super::ring_progress::{Stored, scaled, sources};
use crate::model::{NodeId, NodeTag};
use crate::ring::{Member, MemberState, Phase, Role, View};

/// The most nodes that can join in one plan: placement takes longer the more there are.
pub const PLANNED_MAX: usize = 100;

/// What a change of the ring would move. Field names are part of the JSON output: do not change them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RingPlan {
    /// How many members there would be.
    pub members: usize,
    /// How much more than its share the fullest member holds now.
    pub balance_before: f64,
    /// The same after the change.
    pub balance_after: f64,
    /// The copies of partitions that are made.
    pub partitions: u64,
    /// Their bytes, about.
    pub bytes: u64,
    /// Which node copies from which.
    pub moves: Vec<PlannedMove>,
    /// About how many seconds it takes; `null` if that is not known.
    #[serde(default)]
    pub eta_s: Option<u64>,
}

/// What one node copies from another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMove {
    /// The node that has the data.
    pub from: String,
    /// The node that copies it.
    pub to: String,
    /// The number of partitions.
    pub partitions: u64,
    /// Their bytes, about.
    pub bytes: u64,
}

impl RingPlan {
    /// Adds the time that it takes if each node copies so many bytes in a second.
    #[must_use]
    pub fn at_pace(self, bytes_per_s: u64) -> Self {
        let mut received = BTreeMap::<&str, u64>::new();
        for moved in &self.moves {
            *received.entry(&moved.to).or_default() += moved.bytes;
        }
        let most = received.into_values().max().unwrap_or(0);
        Self {
            eta_s: Some(most.div_ceil(bytes_per_s.max(1))),
            ..self
        }
    }

    /// Plans that some nodes join and others leave.
    ///
    /// # Errors
    /// Says why this is not possible.
    pub fn new(
        view: &View,
        stored: Stored,
        sizes: &CopySizes,
        joining: &[String],
        leaving: &[String],
    ) -> Result<Self, RingRequestError> {
        if view.phase() != Phase::Stable {
            return Err(RingRequestError::Changing);
        }
        if joining.len() > PLANNED_MAX {
            return Err(RingRequestError::TooManyJoin(PLANNED_MAX));
        }
        let mut members = view.members().to_vec();
        for name in leaving {
            let member = members.iter_mut().find(|member| member.id.as_str() == name);
            let member = member.ok_or_else(|| RingRequestError::NoMember(name.clone()))?;
            member.state = MemberState::Leaving;
        }
        for name in joining {
            let id = parse_name(name)?;
            if members.iter().any(|member| member.id == id) {
                return Err(RingRequestError::IsMember(id));
            }
            members.push(newcomer(id));
        }
        let is_staying = |member: &&Member| member.state != MemberState::Leaving;
        let after: Vec<_> = members.iter().filter(is_staying).cloned().collect();
        if !after.iter().any(|member| member.role == Role::Member) {
            return Err(RingRequestError::NoneRemains);
        }
        let change = view.turn(view.version().wrapping_add(1), Phase::Copying, members);
        let bytes_of = sizes.of_each(view.params().partitions.count(), stored.bytes_per_copy());
        let (mut moves, mut copies) = (BTreeMap::<(NodeTag, NodeTag), (u64, f64)>::new(), 0);
        for partition in view.params().partitions.all() {
            let homes = change.homes(partition);
            let next = change.others(partition).unwrap_or_default();
            for &to in next.iter().filter(|next| !homes.contains(next)) {
                copies += 1;
                for from in sources(&change, partition, to) {
                    let moved = moves.entry((from, to)).or_default();
                    *moved = (moved.0 + 1, moved.1 + bytes_of(partition));
                }
            }
        }
        let name = |tag| {
            change
                .member(tag)
                .map_or_else(String::new, |m| m.id.to_string())
        };
        let up = |member: Member| Member {
            state: MemberState::Up,
            ..member
        };
        let after = after.into_iter().map(up).collect();
        let after = view.turn(view.version().wrapping_add(2), Phase::Stable, after);
        Ok(Self {
            members: after.members().len(),
            balance_before: view.balance(),
            balance_after: after.balance(),
            partitions: copies,
            bytes: moves.values().map(|(_, bytes)| scaled(1, *bytes)).sum(),
            eta_s: None,
            moves: moves
                .into_iter()
                .map(|((from, to), (partitions, bytes))| PlannedMove {
                    from: name(from),
                    to: name(to),
                    partitions,
                    bytes: scaled(1, bytes),
                })
                .collect(),
        })
    }
}

/// A node that could join, like the usual member: in no zone, with weight 1.
fn newcomer(id: NodeId) -> Member {
    Member {
        state: MemberState::Joining,
        ..Member::new(id)
    }
}

#[cfg(test)]
mod tests {
    use super::super::membership::Load;
    use super::*;
    use crate::ring::{Partitions, RingParams};

    fn ring(names: &[&str]) -> View {
        let member = |name: &&str| Member {
            state: MemberState::Up,
            ..newcomer(name.parse().unwrap())
        };
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(256).unwrap(),
            n: 3,
        };
        View::new(params, names.iter().map(member).collect())
    }

    #[test]
    fn a_plan_is_what_the_change_moves() {
        let ring = ring(&["a", "b", "c", "d"]);
        let stored = Stored {
            bytes: 3 * 256 * 1_000,
            copies: 3 * 256,
            missing: 0,
        };
        let plan = |joining: &[&str], leaving: &[&str]| {
            let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
            let (joining, leaving): (Vec<_>, Vec<_>) = (names(joining), names(leaving));
            RingPlan::new(&ring, stored, &CopySizes::default(), &joining, &leaving)
        };
        let joined = plan(&["e"], &[]).unwrap();
        assert_eq!(joined.members, 5);
        assert_eq!(joined.bytes, joined.partitions * 1_000);
        assert!(joined.moves.iter().all(|moved| moved.to == "e"));
        let sum: u64 = joined.moves.iter().map(|moved| moved.partitions).sum();
        assert!(
            sum == joined.partitions && (120..190).contains(&sum),
            "{sum}"
        );
        let left = plan(&[], &["a"]).unwrap();
        // Three nodes are left, and each of them holds everything.
        assert_eq!(
            left.partitions,
            ring.homes_held("a".parse::<NodeId>().unwrap().tag()) as u64
        );
        assert!(left.moves.iter().all(|moved| moved.from == "a"));
        // A dead node cannot be copied from: each partition comes from the two others that have it.
        let ring = ring.with_reachability(|id| id.as_str() != "a");
        let removed =
            RingPlan::new(&ring, stored, &CopySizes::default(), &[], &["a".to_owned()]).unwrap();
        assert_eq!(removed.partitions, left.partitions);
        assert_eq!(removed.bytes, left.bytes * 2);
        assert!(removed.moves.iter().all(|moved| moved.from != "a"));
        assert!(
            plan(&["a"], &[])
                .unwrap_err()
                .to_string()
                .contains("already")
        );
        assert!(
            plan(&[], &["x"])
                .unwrap_err()
                .to_string()
                .contains("no node `x`")
        );
        assert!(plan(&[], &["a", "b", "c", "d"]).is_err());
    }

    #[test]
    fn former_partitions_and_nodes_without_data_do_not_distort_a_plan() {
        let ring = ring(&["a", "b", "c", "d", "e"]);
        let load = |partitions: u32, bytes, is_syncing| Load {
            bytes,
            partitions: Some(partitions),
            is_syncing,
            ..Load::default()
        };
        // `a` and `b` have not deleted what they held before a join, `d` has restarted, and `e` has long been down.
        let (former, usual) = (load(256, 256_000, false), load(150, 150_000, false));
        let restarted = load(0, 7_000, true);
        let stored = Stored::of(&ring, |member| match member.id.as_str() {
            "a" | "b" => Some(&former),
            "c" => Some(&usual),
            "d" => Some(&restarted),
            _ => None,
        });
        let plan =
            RingPlan::new(&ring, stored, &CopySizes::default(), &["f".to_owned()], &[]).unwrap();
        assert_eq!(plan.bytes, plan.partitions * 1_000);
    }
}
