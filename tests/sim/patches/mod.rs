//! Breakages that are inside a node. The source has no switches for them: `run` in this folder patches a copy of it.

use std::process::Command;

use support::skipped;

use crate::are_noticed_alone;
use crate::breakage::Breakage;
use crate::seeds::Family;

#[test]
fn each_breakage_within_nodes_has_a_patch_that_applies() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sim/patches/run");
    let output = Command::new("bash").args([script, "check"]).output();
    let output = output.expect("bash is installed");
    let problem = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{problem}");
    let patched = String::from_utf8(output.stdout).unwrap();
    let patched = Vec::from_iter(patched.lines().map(Breakage::named));
    let all = Breakage::OF_RUNNERS
        .into_iter()
        .chain(Breakage::OF_LOGS)
        .chain(Breakage::OF_LOANS)
        .chain(Breakage::OF_BATCHES)
        .chain(Breakage::OF_PINS);
    assert_eq!(patched, Vec::from_iter(all.map(Some)));
}

#[test]
#[ignore = "slow: many breakages, in a build of its own"]
fn patched_breakages_are_noticed() {
    if option_env!("QUORATE_SIM_PATCHED").is_none() {
        return skipped("breakages within nodes", "needs tests/sim/patches/run");
    }
    are_noticed_alone(Family::Queues, Breakage::OF_RUNNERS);
    are_noticed_alone(Family::Crashes, Breakage::OF_LOGS);
    are_noticed_alone(Family::StandIns, Breakage::OF_LOANS);
    are_noticed_alone(Family::Batches, Breakage::OF_BATCHES);
    are_noticed_alone(Family::Pins, Breakage::OF_PINS);
}
