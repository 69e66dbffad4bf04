//! `quorate run` without a configuration.

use support::setup::{command, expect, names};

#[test]
fn a_partial_configuration_is_refused() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    std::fs::write(dir.join("empty.toml"), "").unwrap();
    for args in [
        "run empty.toml",
        "run --config empty.toml --port 7000",
        "run --set n=3",
        "run --set role=proxy",
        "run --take-over",
    ] {
        expect(&mut command(dir, args), 78, "cert_file is not set");
    }
    for args in ["run missing.toml", "run ."] {
        expect(&mut command(dir, args), 78, "cannot read the configuration");
    }
    for (name, value) in [
        ("QUORATE_NODE", "a"),
        ("QUORATE_SEEDS", ""),
        ("QUORATE_SEDS", "a"),
    ] {
        expect(command(dir, "run").env(name, value), 78, name);
    }
    assert_eq!(names(dir), ["empty.toml"]);
}
