//! What a change of the ring would move.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::copy_sizes::CopySizes;
use super::error::{RingRequestError, parse_name};
use super::progress::{Stored, scaled, sources};
use crate::membership::Candidate;
use crate::sync::transfers::CopySpeed;
use quorate_config::Settings;
use quorate_core::model::{NodeId, NodeTag, PartitionId, Quorum};
use quorate_core::ring::{Member, MemberState, Phase, Role, View, free_place};

/// The most nodes that can join in one plan: placement takes longer the more there are.
pub const PLANNED_MAX: usize = 100;

/// The change to plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanRequest {
    /// The nodes that join.
    pub joining: Vec<String>,
    /// The nodes that leave.
    pub leaving: Vec<String>,
    /// The nodes that take the places of others.
    pub replacing: Vec<Replacement>,
    /// The zones of the new nodes, in turn: first of those that join, then of those that replace others.
    pub zones: Vec<String>,
    /// The weight of each new node.
    pub weight: Option<u32>,
}

/// A new node takes the place of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The member.
    pub old: String,
    /// The new node.
    pub new: String,
}

/// What a change of the ring would move. Field names are part of the JSON output: do not change them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RingPlan {
    /// How many members there would be.
    pub members: usize,
    /// How much more than its share the fullest member holds now.
    pub balance_before: f64,
    /// How much more than its share the fullest member would hold after the change.
    pub balance_after: f64,
    /// The number of partition copies that the change makes.
    pub partitions: u64,
    /// The approximate total size of the copied partitions, in bytes.
    pub bytes: u64,
    /// Which node copies from which.
    pub moves: Vec<PlannedMove>,
    /// About how many seconds the change takes; `null` if that is not known.
    #[serde(default)]
    pub eta_s: Option<u64>,
    /// The new nodes, as they were planned.
    pub joining: Vec<PlannedNode>,
    /// The copies whose size is not known, and was taken to be the average.
    pub averaged: Option<u64>,
    /// What `eta_s` is based on.
    pub rate: Option<PlannedRate>,
    /// How many replicas each key would lack, out of n, because too few nodes would hold data.
    #[serde(default)]
    pub missing_copies: usize,
}

/// The speed that a plan expects of each node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedRate {
    /// How fast a node sends and receives without a rate limit, in bytes per second.
    pub bytes_per_s: u64,
    /// Whether `bytes_per_s` is the rate of the last transfer of the node that replies. Otherwise the rate is assumed.
    pub is_observed: bool,
    /// The setting `transfer_bytes_per_s` of the node that replies.
    pub limit_bytes_per_s: u64,
}

/// A new node in a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedNode {
    /// The new node's name.
    pub id: String,
    /// The new node's zone.
    pub zone: String,
    /// The new node's weight.
    pub weight: u32,
}

/// The data that one node copies from another in a planned change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMove {
    /// The node that has the data.
    pub from: String,
    /// The node that copies the data.
    pub to: String,
    /// The number of partitions.
    pub partitions: u64,
    /// The approximate size of the copied partitions, in bytes.
    pub bytes: u64,
}

impl RingPlan {
    /// Adds the plan's duration if all nodes copy at `speed`: the time of the busiest node, plus the time that any change
    /// takes.
    #[must_use]
    pub fn at_speed(self, speed: CopySpeed) -> Self {
        let mut nodes = BTreeMap::<&str, (u64, u64)>::new();
        for moved in &self.moves {
            nodes.entry(&moved.from).or_default().0 += moved.bytes;
            nodes.entry(&moved.to).or_default().1 += moved.bytes;
        }
        let times = nodes
            .into_values()
            .map(|(sent, received)| speed.time(sent, received));
        Self {
            eta_s: Some((FIXED_TIME + times.max().unwrap_or_default()).as_secs()),
            rate: Some(PlannedRate {
                bytes_per_s: speed.unlimited(),
                is_observed: speed.observed.is_some(),
                limit_bytes_per_s: speed.limit,
            }),
            ..self
        }
    }

    /// Plans that some nodes join and others leave. `known`: the nodes that gossip has reported.
    ///
    /// # Errors
    /// Says why this is not possible.
    pub(crate) fn new(
        view: &View,
        stored: Stored,
        sizes: &CopySizes,
        request: &PlanRequest,
        known: &[Candidate],
    ) -> Result<Self, RingRequestError> {
        let members = request.members(view, known)?;
        let joining = members.iter().skip(view.members().len());
        let joining = joining.map(PlannedNode::of).collect();
        let is_staying = |member: &&Member| member.state != MemberState::Leaving;
        let up = |member: &Member| Member {
            state: MemberState::Up,
            ..member.clone()
        };
        let after = members.iter().filter(is_staying).map(up).collect();
        let change = view.turn(view.version().wrapping_add(1), Phase::Copying, members);
        let bytes_of = sizes.of_each(view.params().partitions.count(), stored.bytes_per_copy());
        let mut moves = BTreeMap::<(NodeTag, NodeTag), (u64, f64)>::new();
        let mut copies = 0;
        let mut averaged = 0;
        for partition in view.params().partitions.all() {
            for to in new_homes(&change, partition) {
                copies += 1;
                averaged += u64::from(!sizes.is_known(partition));
                for from in sources(&change, partition, to) {
                    let moved = moves.entry((from, to)).or_default();
                    *moved = (moved.0 + 1, moved.1 + bytes_of(partition));
                }
            }
        }
        let name = |tag| change.member(tag).map_or_default(|m| m.id.to_string());
        let after = view.turn(view.version().wrapping_add(2), Phase::Stable, after);
        Ok(Self {
            members: after.members().len(),
            missing_copies: usize::from(view.params().n) - after.homes(PartitionId(0)).len(),
            balance_before: view.balance(),
            balance_after: after.balance(),
            partitions: copies,
            bytes: moves.values().map(|(_, bytes)| scaled(1, *bytes)).sum(),
            eta_s: None,
            averaged: Some(averaged),
            rate: None,
            joining,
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

impl PlannedNode {
    fn of(member: &Member) -> Self {
        Self {
            id: member.id.to_string(),
            zone: member.zone.clone(),
            weight: member.weight,
        }
    }
}

impl PlanRequest {
    /// Checks that enough nodes with data would stay for requests, as a real leave does.
    ///
    /// # Errors
    /// Says why the change would be refused.
    pub(crate) fn check_rest(
        &self,
        view: &View,
        known: &[Candidate],
        quorum: Quorum,
    ) -> Result<(), RingRequestError> {
        let members = self.members(view, known)?;
        let is_leaving = |member: &Member| member.state == MemberState::Leaving;
        let stay = members
            .iter()
            .filter(|member| member.role == Role::Member && !is_leaving(member));
        let rest = stay.count();
        let need = view.members_min(quorum.r().max(quorum.w()));
        if rest < need && members.iter().any(is_leaving) {
            return Err(RingRequestError::TooFewPlanned { rest, need });
        }
        Ok(())
    }

    /// The partitions that would be copied and whose sizes are not known, by a node that they would be copied from.
    pub(crate) fn unknown_by_source(
        &self,
        view: &View,
        known: &[Candidate],
        sizes: &CopySizes,
    ) -> Result<BTreeMap<NodeTag, Vec<PartitionId>>, RingRequestError> {
        let members = self.members(view, known)?;
        let change = view.turn(view.version().wrapping_add(1), Phase::Copying, members);
        let mut unknown = BTreeMap::<_, Vec<_>>::new();
        for partition in view
            .params()
            .partitions
            .all()
            .filter(|partition| !sizes.is_known(*partition))
        {
            let mut from =
                new_homes(&change, partition).flat_map(|to| sources(&change, partition, to));
            if let Some(source) = from.next() {
                unknown.entry(source).or_default().push(partition);
            }
        }
        Ok(unknown)
    }

    /// The members during the change: the present ones, then the new ones.
    fn members(&self, view: &View, known: &[Candidate]) -> Result<Vec<Member>, RingRequestError> {
        if view.phase() != Phase::Stable {
            return Err(RingRequestError::Changing);
        }
        if self.joining.len() + self.replacing.len() > PLANNED_MAX {
            return Err(RingRequestError::TooManyJoin(PLANNED_MAX));
        }
        let weight_max = Settings::weight_max();
        if !(1..=weight_max).contains(&self.weight.unwrap_or(1)) {
            return Err(RingRequestError::InvalidWeight(weight_max));
        }
        // As in the configuration, a zone is empty or has the form of a node's name.
        let is_valid = |zone: &String| zone.is_empty() || zone.parse::<NodeId>().is_ok();
        if !self.zones.iter().all(is_valid) {
            return Err(RingRequestError::InvalidZone);
        }
        let mut members = view.members().to_vec();
        let mut leave = |name: &String| {
            let member = members.iter_mut().find(|member| member.id.as_str() == name);
            let member = member.ok_or_else(|| RingRequestError::NoMember(name.clone()))?;
            member.state = MemberState::Leaving;
            Ok::<_, RingRequestError>(member.clone())
        };
        for name in &self.leaving {
            leave(name)?;
        }
        let mut new: Vec<_> = self.joining.iter().map(|name| (name, None)).collect();
        for replacement in &self.replacing {
            new.push((&replacement.new, Some(leave(&replacement.old)?)));
        }
        let has_zones = members.iter().any(|member| !member.zone.is_empty());
        let mut zones = self.zones.iter().cycle();
        for (name, old) in new {
            let id = parse_name(name)?;
            if members.iter().any(|member| member.id == id) {
                return Err(RingRequestError::IsMember(id));
            }
            let entry = known.iter().find(|node| node.entry.id == id);
            let seen = entry.map(|node| node.entry.to_member(true));
            let like = seen.as_ref().or(old.as_ref());
            let zone = zones.next().or_else(|| like.map(|like| &like.zone));
            if has_zones && zone.is_none() {
                return Err(RingRequestError::NoZone(id));
            }
            let stay = members
                .iter()
                .filter(|member| member.state != MemberState::Leaving);
            let taken: Vec<_> = stay.map(place_of).collect();
            let place = old.as_ref().map_or_else(|| id.tag(), place_of);
            members.push(Member {
                state: MemberState::Joining,
                zone: zone.cloned().unwrap_or_default(),
                weight: self.weight.or_else(|| Some(like?.weight)).unwrap_or(1),
                role: like.map_or(Role::Member, |like| like.role),
                place: Some(free_place(place, &taken)),
                ..Member::new(id)
            });
        }
        let stays =
            |member: &Member| member.role == Role::Member && member.state != MemberState::Leaving;
        match members.iter().any(stays) {
            true => Ok(members),
            false => Err(RingRequestError::NoneRemains),
        }
    }
}

/// The nodes that copy a partition during a change.
fn new_homes(change: &View, partition: PartitionId) -> impl Iterator<Item = NodeTag> {
    let next = change.others(partition).unwrap_or_default().iter().copied();
    next.filter(move |next| !change.homes(partition).contains(next))
}

fn place_of(member: &Member) -> NodeTag {
    member.place.unwrap_or(member.tag)
}

/// A change waits for a second in which further ones may be requested. Another one is allowed for its epochs.
const FIXED_TIME: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Load;
    use quorate_core::ring::{
        Difference, MemberEntry, Partitions, RingMember, RingParams, RingRecord,
    };

    fn ring(names: &[&str]) -> View {
        let member = |name: &&str| Member::new(name.parse().unwrap());
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(256).unwrap(),
            n: 3,
        };
        View::new(params, names.iter().map(member).collect())
    }

    fn strings(texts: &[&str]) -> Vec<String> {
        texts.iter().map(ToString::to_string).collect()
    }

    fn request(joining: &[&str], leaving: &[&str]) -> PlanRequest {
        PlanRequest {
            joining: strings(joining),
            leaving: strings(leaving),
            ..PlanRequest::default()
        }
    }

    fn member(name: &str, zone: &str, weight: u32) -> RingMember {
        RingMember {
            id: name.parse().unwrap(),
            disk: 1,
            role: Role::Member,
            zone: zone.to_owned(),
            weight,
            state: MemberState::Up,
            place: None,
            next: None,
        }
    }

    /// Five members in three zones.
    fn zoned() -> RingRecord {
        let members = vec![
            member("a", "x", 2),
            member("b", "x", 1),
            member("c", "y", 1),
            member("d", "y", 3),
            member("e", "z", 1),
        ];
        RingRecord::first(7, members)
    }

    fn view_of(record: &RingRecord) -> View {
        let members = record.members.iter().map(|member| Member {
            zone: member.zone.clone(),
            weight: member.weight,
            state: member.state,
            place: member.place,
            ..Member::new(member.id.clone())
        });
        ring(&["a"]).turn(record.epoch, record.phase, members.collect())
    }

    fn plan_in(
        record: &RingRecord,
        request: &PlanRequest,
        known: &[Candidate],
    ) -> Result<RingPlan, RingRequestError> {
        let sizes = CopySizes::default();
        RingPlan::new(&view_of(record), Stored::default(), &sizes, request, known)
    }

    /// Carries out a change, and compares it with its plan. Returns the ring after it.
    fn carry_out(record: &RingRecord, difference: Difference, plan: &RingPlan) -> RingRecord {
        let begun = record.begin(difference).unwrap();
        let change = view_of(&begun);
        let mut real = BTreeMap::new();
        for partition in change.params().partitions.all() {
            for &to in change.others(partition).unwrap_or_default() {
                if let Some(from) = change.replaced_by(partition, to) {
                    *real.entry((from, to)).or_insert(0) += 1;
                }
            }
        }
        let tag = |name: &str| name.parse::<NodeId>().unwrap().tag();
        let row =
            |planned: &PlannedMove| ((tag(&planned.from), tag(&planned.to)), planned.partitions);
        assert_eq!(plan.moves.iter().map(row).collect::<BTreeMap<_, _>>(), real);
        assert_eq!(plan.partitions, change.new_copies());
        let done = begun.advance().advance();
        assert!((plan.balance_after - view_of(&done).balance()).abs() < 1e-9);
        done
    }

    #[test]
    fn a_plan_has_the_zones_and_the_weight_of_new_nodes() {
        let mut request = request(&["f", "g", "h"], &["b"]);
        let refused = plan_in(&zoned(), &request, &[]).unwrap_err();
        assert!(refused.to_string().contains("--zone"), "{refused}");
        request.zones = strings(&["z", "x"]);
        request.weight = Some(0);
        let refused = plan_in(&zoned(), &request, &[]).unwrap_err();
        assert_eq!(refused, RingRequestError::InvalidWeight(1_000));
        request.weight = Some(4);
        let difference = Difference {
            joining: vec![
                member("f", "z", 4),
                member("g", "x", 4),
                member("h", "z", 4),
            ],
            leaving: vec!["b".parse().unwrap()],
            ..Difference::default()
        };
        let plan = plan_in(&zoned(), &request, &[]).unwrap();
        carry_out(&zoned(), difference, &plan);
    }

    #[test]
    fn a_plan_has_only_zones_that_a_node_can_have() {
        let refusal = |zone: &str| {
            let mut request = request(&["f"], &[]);
            request.zones = strings(&[zone]);
            plan_in(&zoned(), &request, &[]).err()
        };
        assert_eq!(refusal(""), None);
        assert_eq!(refusal(&"z".repeat(63)), None);
        assert_eq!(
            refusal(&"z".repeat(64)),
            Some(RingRequestError::InvalidZone)
        );
        assert_eq!(refusal("a b"), Some(RingRequestError::InvalidZone));
    }

    #[test]
    fn a_replacement_is_planned_with_its_place_and_a_known_node_as_it_is() {
        let first = zoned();
        let mut replace = PlanRequest::default();
        replace.replacing.push(Replacement {
            old: "a".to_owned(),
            new: "f".to_owned(),
        });
        let difference = Difference {
            joining: vec![RingMember {
                place: Some(first.members[0].place()),
                ..member("f", "x", 2)
            }],
            leaving: vec!["a".parse().unwrap()],
            ..Difference::default()
        };
        let plan = plan_in(&first, &replace, &[]).unwrap();
        let replaced = carry_out(&first, difference, &plan);
        // `a` comes back in another zone, and finds its place taken.
        let known = Candidate {
            entry: MemberEntry {
                id: "a".parse().unwrap(),
                incarnation: 2,
                revision: 1,
                state: MemberState::Left,
                role: Role::Member,
                zone: "z".to_owned(),
                weight: 3,
                quic: ([127, 0, 0, 1], 1).into(),
                resp: String::new(),
                http: String::new(),
                successor: None,
            },
            is_reachable: true,
            is_alive: true,
        };
        let difference = Difference {
            joining: vec![member("a", "z", 3)],
            ..Difference::default()
        };
        let plan = plan_in(&replaced, &request(&["a"], &[]), &[known]).unwrap();
        carry_out(&replaced, difference, &plan);
    }

    #[test]
    fn a_plan_is_what_the_change_moves() {
        let ring = ring(&["a", "b", "c", "d"]);
        let stored = Stored {
            bytes: 3 * 256 * 1_000,
            copies: 3 * 256,
            ..Stored::default()
        };
        let sizes = CopySizes::default();
        let plan = |joining: &[&str], leaving: &[&str]| {
            RingPlan::new(&ring, stored, &sizes, &request(joining, leaving), &[])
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
        let removed = RingPlan::new(&ring, stored, &sizes, &request(&[], &["a"]), &[]).unwrap();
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
    fn a_plan_counts_the_copies_whose_sizes_are_not_known() {
        let ring = ring(&["a", "b", "c", "d"]);
        let leave = request(&[], &["a"]);
        let tag = |name: &str| name.parse::<NodeId>().unwrap().tag();
        let is_home =
            |name: &str, partition: &PartitionId| ring.homes(*partition).contains(&tag(name));
        let all = || ring.params().partitions.all();
        let mut sizes = CopySizes::default();
        sizes.sent.extend(
            all()
                .filter(|partition| is_home("b", partition))
                .map(|partition| (partition, 1)),
        );
        // `a` is a home of all that `b` lacks.
        let lacking: Vec<_> = all().filter(|partition| !is_home("b", partition)).collect();
        let plan = RingPlan::new(&ring, Stored::default(), &sizes, &leave, &[]).unwrap();
        assert_eq!(plan.averaged, Some(lacking.len() as u64));
        let unknown = leave.unknown_by_source(&ring, &[], &sizes).unwrap();
        assert_eq!(unknown, [(tag("a"), lacking)].into());
    }

    #[test]
    fn the_time_of_a_plan_is_that_of_its_busiest_node() {
        let moved = |to: &str, bytes| PlannedMove {
            from: "a".to_owned(),
            to: to.to_owned(),
            partitions: 1,
            bytes,
        };
        let plan = RingPlan {
            moves: vec![moved("b", 3_000), moved("c", 2_000)],
            ..plan_in(&zoned(), &request(&[], &["a"]), &[]).unwrap()
        };
        let observed = Some(1_000);
        let eta_s = |limit| plan.clone().at_speed(CopySpeed { limit, observed }).eta_s;
        assert_eq!(eta_s(u64::MAX), Some(2 + 5), "`a` sends all");
        assert_eq!(eta_s(100), Some(2 + 3 + 30), "`b` pauses longest");
    }

    #[test]
    fn a_plan_says_that_a_leave_would_be_refused() {
        let check = |joining: &[&str], leaving: &[&str]| {
            request(joining, leaving).check_rest(
                &ring(&["a", "b"]),
                &[],
                Quorum::majority(3).unwrap(),
            )
        };
        let refused = check(&[], &["b"]).unwrap_err();
        assert_eq!(
            refused,
            RingRequestError::TooFewPlanned { rest: 1, need: 2 }
        );
        assert!(refused.to_string().contains("To end the cluster"));
        assert_eq!(check(&["c"], &["b"]), Ok(()));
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
        let former = load(256, 256_000, false);
        let usual = load(150, 150_000, false);
        let restarted = load(0, 7_000, true);
        let stored = Stored::of(&ring, |member| match member.id.as_str() {
            "a" | "b" => Some(&former),
            "c" => Some(&usual),
            "d" => Some(&restarted),
            _ => None,
        });
        let plan = RingPlan::new(
            &ring,
            stored,
            &CopySizes::default(),
            &request(&["f"], &[]),
            &[],
        )
        .unwrap();
        assert_eq!(plan.bytes, plan.partitions * 1_000);
    }
}
