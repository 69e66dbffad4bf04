//! The checks of the ring's zones.

use std::collections::BTreeMap;

use super::{Doctor, Finding};
use quorate_core::model::majority;
use quorate_core::ring::{Member, Phase, Role, View};

impl Doctor {
    pub(super) fn zones(&self) -> Vec<Finding> {
        let view = self.status.coordinator.view().unlent();
        let findings = [missing_zones, vital_zones, uneven_zones].map(|check| check(&view));
        findings.into_iter().flatten().collect()
    }
}

/// Names the members without a zone, if others have one.
fn missing_zones(view: &View) -> Option<Finding> {
    let members = view
        .members()
        .iter()
        .filter(|member| member.role == Role::Member);
    let (without, with): (Vec<_>, Vec<_>) = members.partition(|member| member.zone.is_empty());
    if without.is_empty() || with.is_empty() {
        return None;
    }
    let named = without
        .iter()
        .take(NAMED_MAX)
        .map(|member| member.id.as_str());
    let named = Vec::from_iter(named).join(", ");
    let who = match without.len() {
        1 => format!("{named} has"),
        count if count <= NAMED_MAX => format!("{named} have"),
        count => format!("{named} and {} more have", count - NAMED_MAX),
    };
    let found = format!("{who} no zone, while other members have one");
    let advice = "set `zone` in the configuration of each, and reload it; until then they count as a zone of their own, \
                  so the loss of one real zone can take two copies of a key, and requests for it fail";
    Some(Finding::warning("zones", found, advice))
}

/// Names the zones without which some keys have no majority, although they would have one without any single member.
fn vital_zones(view: &View) -> Option<Finding> {
    let mut vital = BTreeMap::<&str, u32>::new();
    for partition in view.params().partitions.all() {
        let homes = view.homes(partition);
        let spare = homes.len().saturating_sub(majority(homes.len()));
        let mut copies = BTreeMap::<&str, usize>::new();
        for zone in homes.iter().filter_map(|home| view.zone_of(*home)) {
            *copies.entry(zone).or_default() += 1;
        }
        for (zone, count) in copies {
            if !zone.is_empty() && count > spare.max(1) {
                *vital.entry(zone).or_default() += 1;
            }
        }
    }
    let all = view.params().partitions.count();
    let named = vital
        .iter()
        .map(|(zone, count)| format!("zone {zone} ({count} of {all} partitions)"));
    let named = Vec::from_iter(named).join(", or of ");
    let advice = "spread the members over at least as many zones as a key has copies (n), with about the same weight in \
                  each; until then, requests for those keys fail while that zone is down";
    let found = format!("keys would lose their majority with the loss of {named}");
    (!vital.is_empty() && view.phase() == Phase::Stable)
        .then(|| Finding::warning("zones", found, advice))
}

/// Names the fullest member, if zones make it hold much more than the share of its weight.
fn uneven_zones(view: &View) -> Option<Finding> {
    if !view.has_zones() || view.phase() != Phase::Stable {
        return None;
    }
    let held = |member: &Member| view.homes_held(member.tag) as u64;
    let weight = |member: &Member| u64::from(member.weight.max(1));
    let with_copies = || view.members().iter().filter(|member| held(member) > 0);
    let copies: u64 = with_copies().map(held).sum();
    let weights: u64 = with_copies().map(weight).sum();
    let share = |member: &Member| (copies * weight(member) / weights).max(1);
    let partitions = u64::from(view.params().partitions.count());
    // A node holds a partition only once. With a weight beyond that, the others hold more without zones too.
    if with_copies().any(|member| share(member) > partitions) {
        return None;
    }
    let is_overfull =
        |member: &&Member| held(member) > share(member) + (share(member) / 4).max(SPARE_PARTITIONS);
    let percent = |member: &Member| held(member) * 100 / share(member) - 100;
    let overfull = with_copies().filter(is_overfull);
    let fullest = overfull.max_by_key(|member| percent(member))?;
    let zone = match fullest.zone.as_str() {
        "" => "no zone".to_owned(),
        zone => format!("zone {zone}"),
    };
    let found = format!(
        "{} ({zone}) holds {} of {partitions} partitions, {} % more than the share of its weight",
        fullest.id,
        held(fullest),
        percent(fullest)
    );
    let advice = "copies go to different zones, however small a zone is, and nodes without a zone count as one: \
                  give all zones about the same total weight, or set no zones; until then that node needs more \
                  memory than the others, or keys are evicted early";
    Some(Finding::warning("zones", found, advice))
}

/// Where partitions are few, a node may hold nearly so many more than its share without zones too.
const SPARE_PARTITIONS: u64 = 16;
const NAMED_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::doctor::Severity;
    use quorate_core::ring::{Partitions, RingParams};

    fn ring_in(zones: &str) -> View {
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 3,
        };
        let members = zones.split(',').enumerate().map(|(number, zone)| Member {
            zone: zone.to_owned(),
            ..Member::new(format!("n{number}").parse().unwrap())
        });
        View::new(params, members.collect())
    }

    #[test]
    fn members_without_a_zone_are_named_if_others_have_one() {
        let found = |zones: &str| missing_zones(&ring_in(zones)).map(|finding| finding.found);
        assert_eq!([found("a,b,c"), found(",,")], [None, None]);
        for (zones, start) in [
            ("a,b,c,", "n3 has no zone"),
            (",a,", "n0, n2 have no zone"),
            ("a,,,,,,,", "n1, n2, n3, n4, n5 and 2 more have no zone"),
        ] {
            assert!(found(zones).unwrap().starts_with(start), "{zones}");
        }
    }

    #[test]
    fn zones_that_hold_a_majority_are_named() {
        let found = |zones: &str| vital_zones(&ring_in(zones)).map(|finding| finding.found);
        for harmless in ["a,b,c", "a,a,b,b,c,c", ",,", "a", "a,b"] {
            assert_eq!(found(harmless), None, "{harmless}");
        }
        for zones in ["a,a,b", "a,a,a"] {
            let expected =
                "keys would lose their majority with the loss of zone a (16 of 16 partitions)";
            assert_eq!(found(zones).unwrap(), expected);
        }
        assert!(
            found("a,a,b,b")
                .unwrap()
                .contains("partitions), or of zone b (")
        );
    }

    #[test]
    fn a_node_that_zones_overfill_is_named() {
        let of = |shares: &[(&str, u32)]| {
            let params = RingParams {
                cluster: "blue".to_owned(),
                partitions: Partitions::new(256).unwrap(),
                n: 3,
            };
            let members = shares.iter().zip(0..).map(|(share, number)| Member {
                zone: share.0.to_owned(),
                weight: share.1,
                ..Member::new(format!("n{number}").parse().unwrap())
            });
            uneven_zones(&View::new(params, members.collect()))
        };
        let finding = of(&[("za", 1), ("", 1), ("", 1), ("", 1)]).unwrap();
        assert_eq!(finding.severity, Severity::Warning);
        assert_eq!(
            finding.found,
            "n0 (zone za) holds 256 of 256 partitions, 33 % more than the share of its weight"
        );
        assert_eq!(of(&[("", 1); 4]), None);
        assert_eq!(of(&[("a", 1), ("b", 1), ("c", 1)].repeat(2)), None);
        assert_eq!(of(&[("a", 1), ("b", 1), ("c", 4)]), None, "by weight");
    }
}
