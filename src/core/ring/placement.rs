//! Which members are the homes of which partition: a pure function of the members.
//!
//! Weighted rendezvous hashing (Thaler, Ravishankar, 1998; weights after Schindelhauer, Schomaker,
//! 2005) gives each partition an order of all members. The position of a member depends only on itself:
//! if a member joins or leaves, only its own share moves. This alone would be uneven (1.22 times the
//! mean at 100 members). So no member becomes a home of many more partitions than its share, after
//! Mirrokni, Thorup, Zadimoghaddam, *Consistent Hashing with Bounded Loads* (2018). Homes are assigned
//! in rounds: first one home for each partition, then the second ones.
//!
//! A bound costs movement: if it falls because a member joins, each full member passes a home on, and
//! those that get them may be full too. Hence the bound is looser where partitions are few (see
//! `SPARE_HOMES`), and it falls for one member after the other, not for all at once.
//!
//! Almost always, the homes are among the first few members of the order. So only these are sorted:
//! the others cost one hash each.
//!
//! All arithmetic is on integers, so that equal members lead to equal homes on every machine.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::model::{NodeTag, PartitionId};

use super::Partitions;

/// A member that can hold data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate<'a> {
    /// The tag of the member.
    pub tag: NodeTag,
    /// What the order of partitions depends on: its own tag, or that of the member whose place it has taken.
    pub place: NodeTag,
    /// The member's share of the data, relative to the other members; at least 1.
    pub weight: u32,
    /// Members in one zone can fail together.
    pub zone: &'a str,
}

/// The homes of all partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    homes: Vec<NodeTag>,
    homes_each: usize,
    orders: Orders,
    /// The zone of each member of `orders`.
    zones: Vec<String>,
    /// The number of partitions of which each member is a home.
    held: BTreeMap<NodeTag, usize>,
}

impl Placement {
    /// Places n homes for each partition. With fewer members than n, all of them are homes.
    #[must_use]
    pub fn new(candidates: &[Candidate<'_>], n: u8, partitions: Partitions) -> Self {
        let mut candidates = candidates.to_vec();
        candidates.sort_by_key(|member| member.tag);
        candidates.dedup_by_key(|member| member.tag);
        let homes_each = usize::from(n).min(candidates.len());
        let orders = Orders::new(&candidates, partitions);
        let mut deal = Deal::new(&candidates, homes_each, partitions);
        for _rank in 0..homes_each {
            for partition in partitions.all() {
                deal.next_home(partition, &orders);
            }
        }
        let tag = |&member: &usize| candidates[member].tag;
        let homes: Vec<NodeTag> = deal.homes.iter().flatten().map(tag).collect();
        let held = deal.held.iter().map(|&held| usize::try_from(held));
        let held = candidates.iter().zip(held);
        Self {
            homes,
            held: held
                .map(|(member, held)| (member.tag, held.unwrap_or(usize::MAX)))
                .collect(),
            homes_each,
            orders,
            zones: candidates
                .iter()
                .map(|member| member.zone.to_owned())
                .collect(),
        }
    }

    /// Whether this placement was computed for exactly these candidates, in any order.
    pub(super) fn is_of(&self, candidates: &[Candidate<'_>]) -> bool {
        let mut candidates = candidates.to_vec();
        candidates.sort_by_key(|member| member.tag);
        let theirs = candidates.iter().map(|candidate| {
            (
                candidate.tag,
                candidate.place,
                weight(candidate),
                candidate.zone,
            )
        });
        let ours = self.orders.members.iter().zip(&self.zones);
        theirs
            .eq(ours.map(|(member, zone)| (member.tag, member.place, member.weight, zone.as_str())))
    }

    /// The homes of a partition, in order.
    #[must_use]
    pub fn homes(&self, partition: PartitionId) -> &[NodeTag] {
        let start = usize::from(partition.0) * self.homes_each;
        &self.homes[start..start + self.homes_each]
    }

    /// The members that are not homes of a partition, in the order in which they stand in.
    pub(crate) fn stand_ins(&self, partition: PartitionId) -> impl Iterator<Item = NodeTag> + '_ {
        let homes = self.homes(partition);
        let order = self.orders.all(partition);
        let tags = order.map(|member| self.orders.members[member].tag);
        tags.filter(|tag| !homes.contains(tag))
    }

    /// The number of partitions of which a member is a home.
    #[must_use]
    pub(crate) fn homes_held(&self, tag: NodeTag) -> usize {
        self.held.get(&tag).copied().unwrap_or(0)
    }
}

/// The members in the order of each partition.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Orders {
    /// All members, with their places and weights.
    members: Vec<Ordered>,
    /// The members with which each order begins, one partition after the other.
    first: Vec<u32>,
    /// Where the first members of each partition begin.
    starts: Vec<usize>,
}

/// A member, and what its position in each order depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ordered {
    tag: NodeTag,
    place: NodeTag,
    weight: u64,
}

impl Orders {
    fn new(candidates: &[Candidate<'_>], partitions: Partitions) -> Self {
        let ordered = |member: &Candidate<'_>| Ordered {
            tag: member.tag,
            place: member.place,
            weight: weight(member),
        };
        let members: Vec<Ordered> = candidates.iter().map(ordered).collect();
        let all: u64 = members.iter().map(|member| member.weight).sum();
        // The number of members below a cost is on average its product with all weights and ln 2.
        let limit = match members.len() <= FIRST_MEMBERS {
            true => u64::MAX,
            false => (3 * FIRST_MEMBERS as u64) * (1 << 47) / all,
        };
        let least_hash = members
            .iter()
            .map(|member| least_hash(limit, member.weight));
        let least_hashes: Vec<u64> = least_hash.collect();
        let mut orders = Self {
            members,
            first: Vec::new(),
            starts: vec![0],
        };
        let are_equal = orders
            .members
            .windows(2)
            .all(|pair| pair[0].weight == pair[1].weight);
        let mut first = Vec::new();
        for partition in partitions.all() {
            let seed = seed(partition);
            let hashes = orders
                .members
                .iter()
                .map(|member| mix(member.place.0 ^ seed));
            let few = hashes.zip(&least_hashes).zip(0u32..);
            let few = few.filter(|((hash, least), _)| hash >= least);
            first.clear();
            first.extend(few.map(|((hash, _), member)| (hash, member)));
            if !(are_equal && sort_by_hash(&mut first)) {
                for (rank, member) in &mut first {
                    (*rank, _) = orders.cost(partition, *member as usize);
                }
                first.sort_unstable();
            }
            orders.first.extend(first.iter().map(|(_, member)| member));
            orders.starts.push(orders.first.len());
        }
        orders
    }

    /// The members with which the order of a partition begins.
    fn first(&self, partition: PartitionId) -> impl Iterator<Item = usize> + '_ {
        let at = usize::from(partition.0);
        let first = self.first[self.starts[at]..self.starts[at + 1]].iter();
        first.map(|&member| member as usize)
    }

    /// All members in the order of a partition. Those after the first ones are sorted only if they are requested.
    fn all(&self, partition: PartitionId) -> impl Iterator<Item = usize> + '_ {
        let first = self.first(partition);
        let is_all = first.size_hint().0 == self.members.len();
        let rest = std::iter::once_with(move || {
            if is_all {
                return Vec::new();
            }
            let mut all: Vec<usize> = (0..self.members.len()).collect();
            all.sort_by_cached_key(|&member| self.cost(partition, member));
            all.split_off(self.first(partition).count())
        });
        first.chain(rest.flatten())
    }

    /// The order of a partition is that of rising costs.
    fn cost(&self, partition: PartitionId, member: usize) -> (u64, usize) {
        let Ordered { place, weight, .. } = self.members[member];
        // -log2 of a uniform number is exponentially distributed. Divided by the weights, each member
        // has the smallest value with a probability in proportion to its weight.
        let cost = minus_log2(mix(place.0 ^ seed(partition))) / weight;
        (cost, member)
    }
}

/// Sorts members of equal weight by falling hashes. That is the order of their costs and needs no logarithms, unless two hashes
/// are so close that their costs may be rounded to the same number. Returns whether none are.
fn sort_by_hash(hashes: &mut [(u64, u32)]) -> bool {
    hashes.sort_unstable_by_key(|(hash, _)| Reverse(*hash));
    hashes
        .windows(2)
        .all(|pair| pair[0].0 - pair[1].0 >= DISTINCT_HASHES)
}

/// The homes while they are assigned.
struct Deal {
    /// The zone of each member.
    zones: Vec<usize>,
    zone_count: usize,
    /// The maximum number of partitions of which each member may be a home.
    caps: Vec<u64>,
    held: Vec<u64>,
    homes: Vec<SmallVec<usize, 3>>,
}

impl Deal {
    fn new(members: &[Candidate<'_>], homes_each: usize, partitions: Partitions) -> Self {
        let mut weights = BTreeMap::<&str, u64>::new();
        for member in members {
            *weights.entry(member.zone).or_default() += weight(member);
        }
        let numbers: BTreeMap<&str, usize> = weights.keys().copied().zip(0..).collect();
        let all: u64 = weights.values().sum();
        let count = u64::from(partitions.count());
        let cap = |member: &Candidate<'_>| {
            let cap = bounded_share(count * homes_each as u64, member, all);
            // If there are as many zones as homes, each zone holds everything. So a member of a small
            // zone needs at least its share of its zone.
            let in_zone = match weights.len() == homes_each {
                true => bounded_share(count, member, weights[member.zone]),
                false => 0,
            };
            cap.max(in_zone).min(count)
        };
        Self {
            zones: members.iter().map(|member| numbers[member.zone]).collect(),
            zone_count: weights.len(),
            caps: members.iter().map(cap).collect(),
            held: vec![0; members.len()],
            homes: vec![SmallVec::new(); partitions.count() as usize],
        }
    }

    /// Assigns one more home to a partition.
    fn next_home(&mut self, partition: PartitionId, orders: &Orders) {
        let homes = &self.homes[usize::from(partition.0)];
        let zone = |&member: &usize| self.zones[member];
        // Once each zone has a home, all zones are allowed again.
        let is_first_of_zone = |&(at, home): &(usize, &usize)| {
            !homes[..at].iter().any(|other| zone(other) == zone(home))
        };
        let zones_used = homes.iter().enumerate().filter(is_first_of_zone).count();
        let fits = |member: &usize| {
            let is_zone_taken =
                zones_used < self.zone_count && homes.iter().any(|home| zone(home) == zone(member));
            !is_zone_taken && !homes.contains(member)
        };
        let has_room = |&member: &usize| self.held[member] < self.caps[member];
        let fullness = |member: usize| (self.held[member] << 32) / self.caps[member].max(1);
        let cost = |member: usize| orders.cost(partition, member);
        let all = || (0..self.zones.len()).filter(fits);
        let chosen = orders
            .first(partition)
            .find(|member| fits(member) && has_room(member))
            .or_else(|| all().filter(has_room).min_by_key(|&member| cost(member)))
            // If every member that fits is full, distinct zones are more important than load.
            .or_else(|| all().min_by_key(|&member| (fullness(member), cost(member))));
        if let Some(chosen) = chosen {
            self.held[chosen] += 1;
            self.homes[usize::from(partition.0)].push(chosen);
        }
    }
}

fn weight(member: &Candidate<'_>) -> u64 {
    u64::from(member.weight.max(1))
}

/// The maximum number of homes of a member if all members with their weights share `slots`.
fn bounded_share(slots: u64, member: &Candidate<'_>, all: u64) -> u64 {
    const ONE: u128 = 1 << 32;
    let weight = u128::from(weight(member));
    let share = u128::from(slots) * weight * ONE / u128::from(all.max(1));
    let spare = (u128::from(SPARE_HOMES) * ONE).min(share / 2);
    // Rounded up or down by chance, which is fixed for each member: see the module's documentation.
    let chance = u128::from(mix(member.place.0 ^ ROUNDING) >> 32);
    let cap = (share + spare.max(share * SPARE_PERCENT / 100) + chance) / ONE;
    cap as u64
}

/// The least hash with which a member of this weight has at most this cost.
fn least_hash(cost: u64, weight: u64) -> u64 {
    // The cost falls as the hash grows. One bit after the other, from the highest.
    let is_above = |hash: u64| minus_log2(hash) / weight > cost;
    let add = |hash: u64, bit: u32| match is_above(hash | (1 << bit)) {
        true => hash | (1 << bit),
        false => hash,
    };
    let most_above = (0..u64::BITS).rev().fold(0, add);
    match is_above(most_above) {
        true => most_above.saturating_add(1),
        false => 0,
    }
}

/// -log2(hash / 2^64) as a fixed-point number with 48 fractional bits, of which 24 are exact. It uses
/// repeated squaring (Knuth, *The Art of Computer Programming* 1.2.2, exercise 25), because a floating
/// point logarithm may differ between machines.
const fn minus_log2(hash: u64) -> u64 {
    const BITS: u32 = 24;
    let hash = hash | 1;
    let zeros = hash.leading_zeros();
    // The mantissa, at least 1 and less than 2, with 31 fractional bits.
    let mut mantissa = (hash << zeros) >> 32;
    let mut fraction = 0;
    let mut bit = 0;
    while bit < BITS {
        let square = (mantissa * mantissa) >> 31;
        // 1 if the square is 2 or more. Then it is halved.
        let carry = square >> 32;
        fraction = (fraction << 1) | carry;
        mantissa = square >> carry;
        bit += 1;
    }
    // log2 = 63 - zeros + fraction, and the result is 64 - log2.
    ((zeros as u64 + 1) << 48) - (fraction << (48 - BITS))
}

const fn seed(partition: PartitionId) -> u64 {
    mix(partition.0 as u64 + 1)
}

/// A bijection of 64 bits that looks random: the finaliser of `SplitMix64` (Steele, Lea, Flood, 2014).
const fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// How much more than its share a member may hold.
const SPARE_PERCENT: u128 = 10;
/// A member may be a home of this many partitions more than its share, but not of more than 1.5 times its share. It
/// counts where it allows more than [`SPARE_PERCENT`]: below 120 partitions for each member.
const SPARE_HOMES: u64 = 12;
/// The number of members of each order that are sorted at once, on average.
const FIRST_MEMBERS: usize = 24;
/// The logarithms of two hashes with this distance differ by more than 2^-16. That is 2^32 in the units of a cost, and so more than
/// any weight by which they are divided.
const DISTINCT_HASHES: u64 = 1 << 48;
/// Separates the hashes that round from those that order.
const ROUNDING: u64 = 0x726f_756e_6469_6e67;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const Q: u32 = 4_096;

    fn equal(count: u64) -> Vec<Candidate<'static>> {
        let member = |n| Candidate {
            tag: NodeTag(mix(n + 77)),
            place: NodeTag(mix(n + 77)),
            weight: 1,
            zone: "",
        };
        (0..count).map(member).collect()
    }

    fn place(members: &[Candidate<'_>], n: u8) -> Placement {
        Placement::new(members, n, Partitions::new(Q).unwrap())
    }

    fn all() -> impl Iterator<Item = PartitionId> {
        Partitions::new(Q).unwrap().all()
    }

    #[test]
    fn members_of_equal_weight_are_in_the_order_of_their_costs() {
        for (count, weight) in [(7, 1), (24, u32::MAX), (300, 100)] {
            let mut members = equal(count);
            members.iter_mut().for_each(|member| member.weight = weight);
            let orders = Orders::new(&members, Partitions::new(Q).unwrap());
            let is_sorted = |partition| {
                orders
                    .first(partition)
                    .is_sorted_by_key(|member| orders.cost(partition, member))
            };
            assert!(all().all(is_sorted), "{count} members of weight {weight}");
        }
    }

    /// Homes in `after` that were not homes before, over all partitions.
    fn moved(before: &Placement, after: &Placement) -> usize {
        all()
            .map(|p| {
                after
                    .homes(p)
                    .iter()
                    .filter(|home| !before.homes(p).contains(home))
                    .count()
            })
            .sum()
    }

    #[test]
    fn balance_and_movement_keep_their_bounds() {
        for count in [3u64, 5, 10, 30, 100] {
            let members = equal(count + 1);
            let before = place(&members[..members.len() - 1], 3);
            let after = place(&members, 3);
            let mean = f64::from(Q) * 3.0 / count as f64;
            let most = before.held.values().copied().max().unwrap() as f64 / mean;
            assert!(
                most <= 1.11,
                "{count} members: the fullest has {most:.3} times the mean"
            );
            // At least this much must move: the homes that the new member gets, or that the leaving
            // member had.
            let newcomer = members.last().unwrap().tag;
            let joined = moved(&before, &after) as f64 / after.homes_held(newcomer) as f64;
            let left = moved(&after, &before) as f64 / after.homes_held(newcomer) as f64;
            assert!(
                joined <= 1.2,
                "{count} members: a join moves {joined:.3} times the least"
            );
            assert!(
                left <= 1.2,
                "{count} members: a leave moves {left:.3} times the least"
            );
        }
    }

    #[test]
    fn homes_are_in_distinct_zones() {
        for (zones, count) in [(3u64, 9u64), (3, 4), (4, 10), (5, 30)] {
            const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
            let mut members = equal(count);
            for (member, zone) in members.iter_mut().zip((0..zones).cycle()) {
                member.zone = NAMES[usize::try_from(zone).unwrap()];
            }
            let zone = |tag| members.iter().find(|m| m.tag == tag).unwrap().zone;
            let placement = place(&members, 3);
            for partition in all() {
                let homes = placement.homes(partition).iter();
                let distinct: BTreeSet<&str> = homes.map(|&tag| zone(tag)).collect();
                assert_eq!(distinct.len(), 3, "{count} members in {zones} zones");
            }
        }
    }

    #[test]
    fn with_fewer_zones_than_copies_each_zone_has_one() {
        for (in_first, count) in [(1, 4), (2, 4), (3, 7), (2, 20)] {
            let mut members = equal(count);
            members[..in_first]
                .iter_mut()
                .for_each(|member| member.zone = "a");
            let zone = |tag| members.iter().find(|m| m.tag == tag).unwrap().zone;
            let placement = place(&members, 3);
            for partition in all() {
                let homes = placement.homes(partition).iter();
                let distinct: BTreeSet<&str> = homes.map(|&tag| zone(tag)).collect();
                assert_eq!(distinct.len(), 2, "{in_first} of {count} members");
            }
        }
    }

    #[test]
    fn weights_are_shares() {
        let mut members = equal(9);
        members[0].weight = 3;
        let placement = place(&members, 2);
        let share = usize::try_from(Q * 2 * 3 / 11).unwrap();
        let heavy = placement.homes_held(members[0].tag);
        assert!(
            heavy > share * 9 / 10 && heavy <= share * 11 / 10 + 1,
            "{heavy} of {share}"
        );
    }

    #[test]
    fn logarithm_is_right() {
        for hash in [1u64, 2, 3, 1 << 20, u64::MAX / 3, u64::MAX / 2, u64::MAX] {
            let got = minus_log2(hash) as f64 / 2f64.powi(48);
            let want = 64.0 - ((hash | 1) as f64).log2();
            assert!((got - want).abs() < 1e-6, "{hash}: {got} {want}");
        }
    }

    proptest! {
        #[test]
        fn equal_members_in_any_order_give_equal_homes(
            tags in prop::collection::btree_set(any::<u64>(), 0..12),
            n in 1u8..6,
            turn in 0usize..12,
        ) {
            const ZONES: [&str; 3] = ["x", "y", "z"];
            let mut members: Vec<_> = tags.iter().map(|&tag| Candidate {
                tag: NodeTag(tag),
                place: NodeTag(tag),
                weight: 1 + u32::try_from(tag % 3).unwrap(),
                zone: ZONES[usize::try_from(tag % 5 % 3).unwrap()],
            }).collect();
            let partitions = Partitions::new(64).unwrap();
            let placement = Placement::new(&members, n, partitions);
            for partition in partitions.all() {
                let homes = placement.homes(partition);
                let distinct: BTreeSet<_> = homes.iter().collect();
                prop_assert_eq!(distinct.len(), usize::from(n).min(members.len()));
                let list = homes.len() + placement.stand_ins(partition).count();
                prop_assert_eq!(list, members.len(), "a preference list has all members");
            }
            let by = turn.min(members.len());
            members.rotate_left(by);
            members.reverse();
            prop_assert_eq!(Placement::new(&members, n, partitions), placement);
        }
    }

    /// Rings with each feature of the placement.
    fn varied_rings() -> [Vec<Candidate<'static>>; 7] {
        let with = |count, change: fn(usize, &mut Candidate<'static>)| {
            let mut members = equal(count);
            let numbered = members.iter_mut().enumerate();
            numbered.for_each(|(number, member)| change(number, member));
            members
        };
        [
            equal(5),
            equal(100),
            equal(600),
            with(9, |number, member| member.weight = [1, 2, 5][number % 3]),
            with(7, |number, member| member.zone = ["a", "b"][number % 2]),
            with(30, |number, member| {
                member.zone = ["a", "b", "c"][number % 3];
                member.weight = [1, 3][number % 2];
            }),
            with(6, |number, member| member.place.0 ^= u64::from(number == 2)),
        ]
    }

    /// A hash of the homes of all partitions, in order.
    fn fingerprint(members: &[Candidate<'_>]) -> u64 {
        let placement = place(members, 3);
        let homes = all().flat_map(|partition| placement.homes(partition).to_vec());
        homes.fold(0, |hash, home| mix(hash ^ home.0))
    }

    /// If this changes, nodes of both versions disagree on the homes of keys, and cannot be in one ring.
    #[test]
    fn homes_are_fixed_for_ever() {
        let found = varied_rings().map(|members| fingerprint(&members));
        assert_eq!(found, FINGERPRINTS_OF_VERSION_11);
    }

    const FINGERPRINTS_OF_VERSION_11: [u64; 7] = [
        0xac42_5a59_9602_5136,
        0xd9e2_9bbc_7ff8_df2d,
        0x11bc_32ee_9802_53bb,
        0x6505_57cd_fad9_ca83,
        0x7dba_59ca_e1f6_f76e,
        0xc804_15ba_b410_70f9,
        0xd19e_58ac_2b25_7bf8,
    ];
}
