//! Zones are not lost when machines are added and replaced.

use std::fs;
use std::path::Path;

use quorate::app::bundle::read_settings;
use support::setup::{command, edit_zone, expect, init};

fn zone_of(dir: &Path, name: &str) -> String {
    let checked = read_settings(Some(&dir.join(name)), Vec::new()).unwrap();
    checked.settings.zone
}

#[test]
fn a_machine_keeps_its_zone_until_it_is_removed() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let all = "a=10.0.0.1,zone=x b=10.0.0.2:7480,zone=y c=10.0.0.3 --proxy p=10.0.0.4,zone=x";
    assert_eq!(init(dir, &format!("{all} --set zone=z")), "");
    let zones = || ["a", "b", "c", "p"].map(|name| zone_of(dir, name));
    assert_eq!(zones(), ["x", "y", "z", "x"]);

    // The bundles may have been moved to their machines.
    fs::remove_dir_all(dir.join("a")).unwrap();
    fs::write(dir.join("p/quorate.toml"), "not TOML").unwrap();
    expect(&mut command(dir, "certs issue --node b --force"), 0, "");
    let replaced = "--replace a=10.0.1.1 --replace b=10.0.1.2 --replace p=10.0.1.4";
    assert_eq!(init(dir, replaced), "");
    assert_eq!(zones(), ["x", "y", "z", "x"]);

    init(
        dir,
        "--replace a=10.0.1.1,zone=w --replace p=10.0.1.4,zone=",
    );
    init(dir, "--replace b=10.0.1.2 --set zone=v");
    assert_eq!(zones(), ["w", "v", "z", ""]);

    init(dir, "--remove a");
    fs::remove_dir_all(dir.join("a")).unwrap();
    fs::remove_file(dir.join("certs/a.pem")).unwrap();
    let warning = init(dir, "a=10.0.2.1");
    assert!(
        warning.contains("a gets the zone z of the first call"),
        "{warning}"
    );
}

#[test]
fn zones_that_were_edited_into_bundles_count_too() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    assert_eq!(init(dir, "a=10.0.0.1 b=10.0.0.2 c=10.0.0.3"), "");
    for (name, zone) in [("a", "x"), ("b", "y"), ("c", "z")] {
        edit_zone(dir, name, zone);
    }
    assert_eq!(init(dir, "--replace c=10.0.0.9"), "");
    assert_eq!(zone_of(dir, "c"), "z");

    let warning = init(dir, "d=10.0.0.4");
    let expected = "d has no zone, while members are in x, y, z: the loss of";
    assert!(warning.contains(expected), "{warning}");
    let warning = init(dir, "--proxy p=10.0.0.5 --proxy q=10.0.0.6,zone=x");
    assert!(warning.contains("p has no zone") && warning.contains("reads"));
    assert_eq!(warning.lines().count(), 1);

    // An earlier call has seen the edit.
    fs::remove_dir_all(dir.join("b")).unwrap();
    edit_zone(dir, "a", "w");
    init(dir, "--replace a=10.0.1.1 --replace b=10.0.1.2");
    assert_eq!([zone_of(dir, "a"), zone_of(dir, "b")], ["w", "y"]);
}

#[test]
fn zones_that_are_wrong_or_come_late_are_reported() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    init(dir, "a=10.0.0.1 b=10.0.0.2");
    for (args, code, why) in [
        ("c=10.0.0.3,d=10.0.0.4", 2, "only a zone can follow"),
        ("c=10.0.0.3,zone=x/y", 2, "a zone has"),
        ("c=10.0.0.3,zone=x,zone=y", 2, "a zone has"),
        ("a=10.0.0.1,zone=x c=10.0.0.3", 1, "set `zone` in its"),
    ] {
        expect(
            &mut command(dir, &format!("init --dir . {args}")),
            code,
            why,
        );
    }
    assert_eq!(init(dir, "--proxy p=10.0.0.5,zone=x"), "");
    let warning = init(dir, "c=10.0.0.3,zone=x");
    assert!(
        warning.contains("the bundles of a, b have no zone"),
        "{warning}"
    );
}
