//! The simulator: whole clusters in virtual time, driven by one seed, and a checker for what their
//! clients observed.
//!
//! `cargo test` runs a sample. `.ci/run simulator` runs the series of seeds, and `QUORATE_TEST_SCALE` makes them longer.

#![cfg(test)]

mod absences;
mod backlogs;
mod births;
mod breakage;
mod broken;
mod bystanders;
mod chains;
mod changes;
mod checker;
mod cluster;
mod costs;
mod crashes;
mod decisions;
mod deployed;
mod entropy;
mod evictions;
mod fills;
mod finals;
mod fleet;
mod leases;
mod leftovers;
mod lifetimes;
mod losses;
mod machines;
mod merging;
mod mixed;
mod native;
mod newer;
mod oracle;
mod order;
mod outages;
mod pages;
mod patches;
mod pins;
mod previous;
mod purges;
mod queues;
mod races;
#[cfg(test)]
mod reconnects;
#[cfg(test)]
mod replies;
mod restarts;
mod ring;
mod run;
mod scenario;
mod seeds;
mod share;
mod sleepers;
mod stalls;
mod stand_ins;
mod standing;
mod stops;
mod streams;
mod traces;
mod transfers;
mod updates;
mod world;
mod zombies;

use std::collections::BTreeMap;
use std::time::Duration;

use self::breakage::Breakage;
use self::changes::Change;
use self::run::{Report, Setting, run};
use self::scenario::Variant;
use self::seeds::{Family, series};
use self::world::faults::Fault;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
#[ignore = "slow: many seeds"]
fn every_seed_keeps_what_its_level_promises() {
    let seeds = series(SEEDS);
    let run = |seed| run(seed, Setting::of(seed, Variant::Usual));
    let reports = Family::Levels.run_all(seeds, run);
    let sum = |of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
    let time: Duration = reports.iter().map(|report| report.virtual_time).sum();
    let mut faults: BTreeMap<Fault, u64> = BTreeMap::new();
    for (fault, count) in reports.iter().flat_map(|report| &report.faults) {
        *faults.entry(*fault).or_default() += count;
    }
    let all: u64 = faults.values().sum();
    let hours = time.as_secs_f64() / 3_600.0;
    let per_ten_minutes = time.as_secs() / 600;
    println!(
        "{} seeds, {hours:.1} cluster-hours, {} operations checked ({} answered), {} messages, \
         {all} faults ({:.0} in ten minutes): {faults:?}",
        reports.len(),
        sum(|report| report.operations),
        sum(|report| report.answered),
        sum(|report| report.messages),
        all as f64 / (hours * 6.0),
    );
    for (name, is_sloppy) in [("level one", false), ("sloppy quorums", true)] {
        let of = reports
            .iter()
            .filter(|report| report.is_sloppy == is_sloppy);
        let (reads, stale) = of.fold((0, 0), |(reads, stale), report| {
            (reads + report.stale.0, stale + report.stale.1)
        });
        println!("{name}: {stale} of {reads} reads were stale");
    }
    println!(
        "{} hints stored, {} replayed, {} records evicted, {} epochs decided by consensus",
        sum(|report| report.hints.0),
        sum(|report| report.hints.1),
        sum(|report| report.evicted),
        sum(|report| report.epochs),
    );
    assert!(sum(|report| report.evicted) > 0, "no node was full");
    let has_changed = reports.iter().any(|report| report.epochs > 3);
    assert!(has_changed, "no ring was changed by consensus");
    for fault in Fault::ALL {
        assert!(faults.contains_key(&fault), "{fault:?} never happened");
    }
    assert!(all >= 50 * per_ten_minutes, "too few faults: {all}");
    check_ring_changes(&reports);
}

/// Prints how often each kind of change was completed. Each must have been, with the oracle and with gossip.
fn check_ring_changes(reports: &[Report]) {
    for (name, has_gossip) in [("the oracle", false), ("gossip", true)] {
        let of_mode = reports.iter().filter(|of| of.has_gossip == has_gossip);
        let mut changes: BTreeMap<Change, u64> = BTreeMap::new();
        for (change, count) in of_mode.flat_map(|report| &report.changes) {
            *changes.entry(*change).or_default() += count;
        }
        println!("changes of the ring with {name}: {changes:?}");
        // Only one seed in ten has gossip, so a shorter series could miss a kind by chance.
        if reports.len() as u64 >= SEEDS_FOR_ALL_CHANGES {
            for change in Change::ALL {
                assert!(changes.contains_key(&change), "no {change:?} with {name}");
            }
        }
    }
}

/// The sample of the simulator that `cargo test` runs.
mod sample {
    use super::{BREAKAGE_SEEDS_MAX, Breakage, Family, is_noticed};

    #[test]
    fn a_seed_of_levels_passes() {
        Family::Levels.check(0);
    }

    #[test]
    fn a_seed_of_zombies_passes() {
        Family::Zombies.check(0);
    }

    #[test]
    fn a_seed_of_updates_passes() {
        Family::Updates.check(0);
    }

    #[test]
    fn a_seed_of_evictions_passes() {
        Family::Evictions.check(0);
    }

    #[test]
    fn a_seed_of_merging_passes() {
        Family::Merging.check(0);
    }

    #[test]
    fn a_seed_of_races_passes() {
        Family::Races.check(0);
    }

    #[test]
    #[cfg(feature = "scripts")]
    fn a_seed_of_backlogs_passes() {
        Family::Backlogs.check(0);
    }

    #[test]
    fn a_seed_of_leases_passes() {
        Family::Leases.check(0);
    }

    #[test]
    fn a_breakage_is_noticed() {
        is_noticed(Family::Levels, Breakage::AckBeforeW, BREAKAGE_SEEDS_MAX);
    }
}

#[test]
fn one_seed() {
    let Some(seed) = variable("QUORATE_SIM_SEED") else {
        return;
    };
    let variant = seeds::wanted_variant();
    let breakage = variant.breakage();
    match Family::wanted() {
        Family::Levels => seeds::show(run(seed, Setting::of(seed, variant))),
        Family::Zombies => seeds::show(zombies::run(seed, breakage)),
        Family::Updates => seeds::show(updates::run(seed, variant)),
        Family::Mixed => seeds::show(mixed::run(seed, variant)),
        Family::Evictions => seeds::show(evictions::run(seed, variant)),
        Family::Merging => seeds::show(merging::run(seed, breakage)),
        Family::Races => seeds::show(races::run(seed, variant)),
        Family::Batches => seeds::show(races::run_batches(seed, variant)),
        Family::Pins => seeds::show(pins::cases::run(seed)),
        Family::Losses => seeds::show(losses::run(seed, breakage)),
        Family::Fills => seeds::show(fills::run(seed, breakage)),
        Family::Finals => seeds::show(finals::run(seed, breakage)),
        Family::Queues => seeds::show(queues::run(seed, breakage)),
        Family::Sleepers => seeds::show(sleepers::run(seed, breakage)),
        Family::Standing => seeds::show(standing::run(seed, breakage)),
        Family::Leases => seeds::show(leases::run(seed, breakage)),
        Family::Images => seeds::show(restarts::run(seed, breakage)),
        Family::StandIns => seeds::show(stand_ins::cases::run(seed, breakage)),
        Family::Splits => seeds::show(stand_ins::splits::run(seed, breakage)),
        Family::Loans => seeds::show(stand_ins::loans::run(seed)),
        Family::Backlogs => seeds::show(backlogs::run(seed)),
        Family::Stalls => seeds::show(stalls::run(seed)),
        Family::Crashes => seeds::show(crashes::run(seed)),
        Family::Stops => seeds::show(stops::run(seed)),
        Family::Lifetimes => seeds::show(lifetimes::run(seed)),
        Family::Transfers => seeds::show(transfers::run(seed, breakage)),
    }
}

/// Returns a seed that fails with a breakage: the recorded one, or else the first below `seeds`.
///
/// Any change to messages or timing gives a seed another run, so a recorded seed that passes is not an error.
fn is_noticed(family: Family, breakage: Breakage, seeds: u64) -> u64 {
    let search = || {
        let (seed, why) = family.first_to_notice(breakage, 0..seeds)?;
        println!("seed to record: {family:?} {breakage:?} {seed}");
        Some((seed, why))
    };
    let recorded = breakage.recorded_seed(family);
    let noticed = recorded.and_then(|seed| family.first_to_notice(breakage, seed..seed + 1));
    let Some((seed, why)) = noticed.or_else(search) else {
        panic!("{breakage:?} was not noticed in {seeds} seeds");
    };
    let why = why.lines().next().unwrap_or_default();
    println!("{breakage:?}: noticed by seed {seed} of {family:?}, {why}");
    seed
}

fn are_noticed(family: Family, breakages: impl IntoIterator<Item = Breakage>) {
    for breakage in breakages {
        is_noticed(family, breakage, BREAKAGE_SEEDS_MAX);
    }
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_requests_are_noticed() {
    are_noticed(Family::Levels, Breakage::OF_REQUESTS);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_ring_changes_are_noticed() {
    are_noticed(Family::Levels, Breakage::OF_RING);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_repair_are_noticed() {
    are_noticed(Family::Zombies, Breakage::OF_REPAIR);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_updates_are_noticed() {
    are_noticed(Family::Updates, share::of(Breakage::OF_UPDATES));
}

#[test]
fn a_member_and_its_sidecar_recover_from_one_wrong_clock() {
    Family::Transfers.check(670_019);
}

#[test]
fn a_ring_of_two_admits_a_member_that_has_lost_its_disk() {
    Family::Levels.check(90_318);
}

#[test]
fn a_node_that_has_left_with_a_full_disk_stores_its_epoch_later() {
    Family::Levels.check(19);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_transactions_are_noticed() {
    are_noticed(Family::Transfers, share::of(Breakage::OF_TRANSACTIONS));
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_evictions_are_noticed() {
    are_noticed(Family::Evictions, share::of(Breakage::OF_EVICTIONS));
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_the_mix_are_noticed() {
    are_noticed(Family::Mixed, share::of(Breakage::OF_MIX));
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_the_order_are_noticed() {
    for breakage in share::of(Breakage::OF_ORDER) {
        let seed = is_noticed(Family::Races, breakage, BREAKAGE_SEEDS_MAX);
        let failure = Family::Races.first_to_fail_control(breakage, seed..seed + 1);
        assert_eq!(failure, None, "it fails without {breakage:?} too");
    }
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_with_a_scenario_are_noticed() {
    for (breakage, family) in Breakage::WITH_SCENARIO {
        if share::has(breakage) {
            is_noticed(family, breakage, SCENARIO_SEEDS_MAX);
        }
    }
}

/// Regression test: the replay of an older hint wrote an old value under a new ballot.
#[test]
#[ignore = "slow: many seeds"]
fn no_write_with_one_copy_is_lost_while_nodes_keep_being_cut_off() {
    let failed = Family::Levels.first_to_fail_control(Breakage::HintsUnsynced, series(24));
    assert_eq!(failed, None);
}

#[test]
#[ignore = "slow: many seeds"]
fn scenarios_pass_without_their_breakages() {
    let seeds = series(CONTROL_SEEDS);
    for (breakage, family) in Breakage::WITH_SCENARIO {
        if let Some((seed, why)) = family.first_to_fail_control(breakage, seeds.clone()) {
            panic!("seed {seed} of {family:?} with QUORATE_SIM_CONTROL={breakage:?}: {why}");
        }
    }
}

#[test]
#[ignore = "slow: many seeds"]
fn nothing_that_was_deleted_ever_returns() {
    let seeds = series(ZOMBIE_SEEDS);
    let run = |seed| zombies::run(seed, None);
    let mut total = zombies::Tally::default();
    for tally in Family::Zombies.run_all(seeds.clone(), run) {
        total.add(tally);
    }
    println!("seeds {seeds:?}: {total:?}");
    assert!(
        total.fixed > 0 && total.purged > 0 && total.evicted > 0,
        "{total:?}"
    );
}

#[test]
#[ignore = "slow: many seeds"]
fn updates_are_atomic_whatever_happens() {
    let seeds = series(UPDATE_SEEDS);
    let run = |seed| updates::run(seed, Variant::Usual);
    let mut total = updates::Tally::default();
    for tally in Family::Updates.run_all(seeds.clone(), run) {
        total.add(tally);
    }
    println!("seeds {seeds:?}: {total:?}");
    for fault in Fault::ALL {
        assert!(
            total.faults.contains_key(&fault),
            "{fault:?} never happened"
        );
    }
    assert!(total.uncertain < total.updates / 20, "{total:?}");
    assert!(total.evicted > 0, "{total:?}");
    assert!(total.fast_accepts > 0 && total.handovers > 0, "{total:?}");
}

#[test]
#[ignore = "slow: many seeds"]
fn transactions_on_several_keys_are_whole_or_not_there() {
    let seeds = series(TRANSFER_SEEDS);
    let run = |seed| transfers::run(seed, None);
    let mut total = transfers::Tally::default();
    for tally in Family::Transfers.run_all(seeds.clone(), run) {
        total.add(tally);
    }
    println!("seeds {seeds:?}: {total:?}");
    let all = total.transfers + total.single + total.uncertain + total.failed;
    assert!(total.transfers > all / 4 && total.audits > 0, "{total:?}");
}

#[test]
#[ignore = "slow: many seeds"]
fn levels_updates_expiry_and_flushes_mix() {
    let seeds = series(MIXED_SEEDS);
    let run = |seed| mixed::run(seed, Variant::Usual);
    let mut total = mixed::Tally::default();
    for tally in Family::Mixed.run_all(seeds.clone(), run) {
        total.add(tally);
    }
    let hours = total.virtual_time.as_secs_f64() / 3_600.0;
    println!("mixed seeds {seeds:?}, {hours:.1} cluster-hours: {total:?}");
    for work in mixed::Work::ALL {
        assert!(
            total.answered.contains_key(&work),
            "{work:?} never happened"
        );
    }
    assert!(
        total.flushes > 0 && total.progressed > 0 && total.evicted > 0,
        "{total:?}"
    );
}

#[test]
#[ignore = "slow: many seeds"]
fn full_nodes_never_return_an_older_value() {
    let seeds = series(EVICTION_SEEDS);
    let run = |seed| evictions::run(seed, Variant::Usual);
    let mut total = evictions::Tally::default();
    for tally in Family::Evictions.run_all(seeds.clone(), run) {
        total.add(tally);
    }
    println!("seeds {seeds:?}: {total:?}");
    assert!(
        total.hits > 0 && total.misses > 0 && total.reset > 0,
        "{total:?}"
    );
    // Reads that may be stale are not checked. They must be rare.
    assert!(total.incomplete * 20 < total.hits, "{total:?}");
}

#[test]
#[ignore = "slow: many seeds"]
fn merging_loses_no_write_and_brings_none_back() {
    let seeds = series(MERGING_SEEDS);
    let tallies = Family::Merging.run_all(seeds.clone(), |seed| merging::run(seed, None));
    let sum = |of: fn(&merging::Tally) -> u64| tallies.iter().map(of).sum::<u64>();
    let (operations, failed) = (sum(|of| of.operations), sum(|of| of.failed));
    let (checked, evicted) = (sum(|of| of.checked_reads), sum(|of| of.evicted));
    println!(
        "seeds {seeds:?}: {operations} operations, {failed} failed, {checked} reads checked, {evicted} evicted"
    );
    assert!(failed < operations / 4 && checked > operations / 8 && evicted > 0);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_merging_are_noticed() {
    are_noticed(Family::Merging, Breakage::OF_MERGING);
}

#[test]
#[ignore = "slow: many seeds"]
fn a_record_altered_in_memory_is_found_and_healed() {
    for seed in 0..20 {
        zombies::damage(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_leases_are_noticed() {
    are_noticed_alone(Family::Leases, share::of(Breakage::OF_LEASES));
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_standing_grants_are_noticed() {
    are_noticed_alone(Family::Standing, Breakage::OF_STANDING);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_final_answers_are_noticed() {
    are_noticed_alone(Family::Finals, Breakage::OF_FINALS);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_lasting_leases_are_noticed() {
    are_noticed_alone(Family::Sleepers, Breakage::OF_SLEEPERS);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_losses_are_noticed() {
    are_noticed_alone(Family::Losses, Breakage::OF_LOSSES);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_fills_are_noticed() {
    are_noticed_alone(Family::Fills, Breakage::OF_FILLS);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_images_are_noticed() {
    are_noticed_alone(Family::Images, Breakage::OF_IMAGES);
}

#[test]
#[ignore = "slow: many breakages"]
fn breakages_of_stand_ins_are_noticed() {
    are_noticed_alone(Family::StandIns, share::of(Breakage::OF_STAND_INS));
}

/// The seed that notices a breakage must pass if its messages are only rebuilt.
fn are_noticed_alone(family: Family, breakages: impl IntoIterator<Item = Breakage>) {
    for breakage in breakages {
        let seed = is_noticed(family, breakage, BREAKAGE_SEEDS_MAX);
        assert_eq!(
            family.first_to_notice(Breakage::Nothing, seed..seed + 1),
            None,
            "it fails without {breakage:?} too"
        );
    }
}

// The length of each series at scale 1.
const SEEDS: u64 = 100;
const ZOMBIE_SEEDS: u64 = 50;
const UPDATE_SEEDS: u64 = 10;
const MIXED_SEEDS: u64 = 10;
const TRANSFER_SEEDS: u64 = 10;
const MERGING_SEEDS: u64 = 10;
const EVICTION_SEEDS: u64 = 25;
const CONTROL_SEEDS: u64 = 1;
const SEEDS_FOR_ALL_CHANGES: u64 = 300;
const BREAKAGE_SEEDS_MAX: u64 = 1_000;
/// At least one seed in ten detects a breakage in its scenario. If none of these does, the scenario must be changed.
const SCENARIO_SEEDS_MAX: u64 = 100;
