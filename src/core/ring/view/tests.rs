//! Views and their versions.

use super::*;

fn member(name: &str) -> Member {
    Member::new(name.parse().unwrap())
}

fn view(members: Vec<Member>) -> View {
    let partitions = Partitions::new(64).unwrap();
    View::new(
        RingParams {
            cluster: "blue".to_owned(),
            partitions,
            n: 3,
        },
        members,
    )
}

#[test]
fn reachability_changes_no_homes_and_no_version() {
    let before = view(vec![member("a"), member("b"), member("c"), member("d")]);
    let mut members = before.members().to_vec();
    members[1].reachable = false;
    let after = before.update(members);
    assert_eq!(after.version(), before.version());
    assert!(Arc::ptr_eq(&after.homes.placement, &before.homes.placement));
    let alone = before.with_reachability(|id| id.as_str() == "a");
    let reachable: Vec<_> = alone.members().iter().map(|m| m.reachable).collect();
    assert_eq!(reachable, [true, false, false, false]);
    assert_eq!(alone.version(), before.version());
    assert!(Arc::ptr_eq(&alone.homes.placement, &before.homes.placement));
    let fewer = before.update(before.members()[..3].to_vec());
    assert_ne!(fewer.version(), before.version());
    assert_eq!(fewer.homes(PartitionId(0)).len(), 3);
}

fn states(members: &[Member], states: [MemberState; 5]) -> Vec<Member> {
    let with = |(member, state): (&Member, MemberState)| Member {
        state,
        ..member.clone()
    };
    let members = members.iter().zip(states).map(with);
    members
        .filter(|member| member.state != MemberState::Left)
        .collect()
}

/// `e` replaces `a`.
fn replacement() -> [View; 4] {
    use MemberState::{Joining, Leaving, Left, Up};
    let all = ["a", "b", "c", "d", "e"].map(member);
    let before = view(states(&all, [Up, Up, Up, Up, Left]));
    let before = before.turn(1, Phase::Stable, before.members().to_vec());
    let both = states(&all, [Leaving, Up, Up, Up, Joining]);
    let copying = before.turn(2, Phase::Copying, both.clone());
    let switching = copying.turn(3, Phase::Switching, both);
    let after = switching.turn(4, Phase::Stable, states(&all, [Left, Up, Up, Up, Up]));
    [before, copying, switching, after]
}

#[test]
fn while_homes_change_writes_need_those_before_and_after() {
    let [before, copying, switching, after] = replacement();
    let mut moving = 0;
    for partition in before.params().partitions.all() {
        let old = before.homes(partition);
        let new = after.homes(partition);
        assert_eq!(
            (copying.homes(partition), switching.homes(partition)),
            (old, new)
        );
        let is_moving = !is_same(old, new);
        moving += usize::from(is_moving);
        assert_eq!(copying.others(partition), is_moving.then_some(new));
        assert_eq!(switching.others(partition), is_moving.then_some(old));
        for view in [&copying, &switching] {
            let writers = view.writers(partition);
            assert!(old.iter().chain(new).all(|home| writers.contains(home)));
            assert!(writers.starts_with(view.homes(partition)));
            assert!(view.stand_ins(partition).all(|tag| !writers.contains(&tag)));
        }
        assert_eq!(before.others(partition), None);
        if is_moving {
            let [a, e] = ["a", "e"].map(|name| name.parse::<NodeId>().unwrap().tag());
            let is_swapped = old.contains(&a) && new.contains(&e);
            let replaced = copying.replaced_by(partition, e);
            assert!(!is_swapped || replaced.is_some_and(|home| !new.contains(&home)));
            assert_eq!(copying.replaced_by(partition, old[0]), None);
        }
    }
    assert!(moving > 0 && moving < 64, "{moving}");
}

#[test]
fn a_replacement_takes_over_exactly_the_partitions_of_the_old_member() {
    let before = view(["a", "b", "c", "d", "e"].map(member).to_vec());
    let [a, new] = ["a", "x"].map(|name| name.parse::<NodeId>().unwrap().tag());
    let mut members = before.members().to_vec();
    members[0] = Member {
        place: Some(a),
        ..member("x")
    };
    let after = before.turn(2, Phase::Stable, members);
    assert_eq!(after.homes_held(new), before.homes_held(a));
    for partition in before.params().partitions.all() {
        let homes = before.homes(partition).iter();
        let homes = homes.map(|&home| if home == a { new } else { home });
        assert_eq!(homes.collect::<Vec<_>>(), after.homes(partition));
    }
}

#[test]
fn a_weight_counts_after_the_change() {
    let before = view(["a", "b", "c", "d", "e"].map(member).to_vec());
    let tag = before.members()[0].tag;
    let mut members = before.members().to_vec();
    members[0].next = Some(Share::of("", 2));
    let change = before.turn(2, Phase::Copying, members.clone());
    assert_eq!(change.homes_held(tag), before.homes_held(tag));
    let switching = before.turn(3, Phase::Switching, members.clone());
    assert!(switching.homes_held(tag) > before.homes_held(tag) * 5 / 4);
    assert_eq!(change.new_copies(), switching.new_copies());
}

/// Regression test: a new home slept through an abort and the next change. It acknowledged a write, and then cleared it.
#[test]
fn a_home_that_is_far_behind_may_lose_a_partition() {
    let views = replacement();
    let stable = &views[0];
    let copying = &views[1];
    let mut partitions = stable.params().partitions.all();
    let moving = partitions
        .find(|partition| copying.others(*partition).is_some())
        .unwrap();
    let ahead = |view: &View, epochs| view.may_lose_before(view.version() + epochs, moving);
    assert_eq!([1, 2].map(|epochs| ahead(copying, epochs)), [false, true]);
    assert_eq!([3, 4].map(|epochs| ahead(stable, epochs)), [false, true]);
}

#[test]
fn homes_refuse_nodes_whose_ring_differs_too_much() {
    let views = replacement();
    let partitions = || views[0].params().partitions.all();
    let is_moving = |p: &PartitionId| !is_same(views[0].homes(*p), views[3].homes(*p));
    for partition in partitions() {
        for (now, view) in (0..).zip(&views) {
            for (caller, known) in (0..).zip(&views) {
                let version = known.version();
                let (writes, reads) = match (caller, now) {
                    // By then this home may have missed the writes of a whole epoch.
                    (3, 0) => (true, false),
                    _ if caller >= now || !is_moving(&partition) => (true, true),
                    // The next homes would miss writes.
                    (0, 1 | 2) => (false, now == 1),
                    (1, 2) => (true, false),
                    (2, 3) => (true, true),
                    (1, 3) => (true, false),
                    _ => (false, false),
                };
                assert_eq!(
                    view.accepts_writes_of(version, partition),
                    writes,
                    "{caller} {now}"
                );
                assert_eq!(
                    view.answers_reads_of(version, partition),
                    reads,
                    "{caller} {now}"
                );
            }
        }
        // A ring that is forgotten, and one that this node does not know yet.
        assert!(!views[3].accepts_writes_of(0, partition));
        assert!(views[3].accepts_writes_of(9, partition));
    }
}

#[test]
fn proxies_and_joining_nodes_hold_nothing() {
    let mut members = vec![member("a"), member("b"), member("c"), member("d")];
    members[1].role = Role::Proxy;
    members[2].state = MemberState::Joining;
    let view = view(members);
    assert_eq!(view.homes(PartitionId(9)).len(), 2);
    assert_eq!(view.homes_held(view.members()[1].tag), 0);
    assert!((view.balance() - 1.0).abs() < f64::EPSILON);
}

#[test]
fn the_version_depends_on_placement_only_and_never_changes() {
    let before = view(vec![member("a"), member("b")]);
    // Nodes compare it: if it changes, they take each other's ring for a different one.
    assert_eq!(before.version(), VERSION_OF_A_B);
    assert_eq!(
        view(vec![member("b"), member("a")]).version(),
        VERSION_OF_A_B
    );
    let changed = |change: fn(&mut Member)| {
        let mut members = before.members().to_vec();
        change(&mut members[0]);
        before.update(members).version()
    };
    assert_eq!(changed(|m| m.incarnation = 9), VERSION_OF_A_B);
    assert_eq!(changed(|m| m.http = "h".to_owned()), VERSION_OF_A_B);
    assert_ne!(changed(|m| m.weight = 2), VERSION_OF_A_B);
    assert_ne!(changed(|m| m.zone = "z".to_owned()), VERSION_OF_A_B);
    assert_ne!(changed(|m| m.role = Role::Proxy), VERSION_OF_A_B);
    assert_ne!(changed(|m| m.state = MemberState::Leaving), VERSION_OF_A_B);
}

#[test]
fn a_placement_is_computed_again_only_if_its_members_change() {
    let before = view(["a", "b", "c", "d"].map(member).into());
    let same = before.turn(1, Phase::Copying, before.members().to_vec());
    assert!(Arc::ptr_eq(&before.homes.placement, &same.homes.placement));
    let changes: [fn(&mut Member); 4] = [
        |m| m.weight = 2,
        |m| m.zone = "z".to_owned(),
        |m| m.place = Some(NodeTag(1)),
        |m| m.role = Role::Proxy,
    ];
    for change in changes {
        let mut members = before.members().to_vec();
        change(&mut members[0]);
        let after = before.turn(1, Phase::Stable, members.clone());
        assert!(after.homes.placement == view(members).homes.placement);
    }
}

const VERSION_OF_A_B: u64 = 10_839_540_876_157_715_885;
