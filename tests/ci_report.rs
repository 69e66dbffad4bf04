//! What `.ci/failures` makes of the output of a test that has really failed.

#![cfg(test)]

use std::process::Command;

#[test]
fn a_panic_is_shown_with_the_command_that_repeats_it() {
    const NAME: &str = "a_panic_is_shown_with_the_command_that_repeats_it";
    if std::env::var_os("MADE_TO_FAIL").is_some() {
        println!("{}", "noise\n".repeat(100));
        panic!("the cause\n{}", "details\n".repeat(100));
    }
    let mut failing = Command::new(std::env::current_exe().unwrap());
    failing
        .env_clear()
        .env("MADE_TO_FAIL", "1")
        .args(["--exact", NAME]);
    let output = String::from_utf8(failing.output().unwrap().stdout).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let logs = [
        (
            "lints",
            format!("error: unused import\n{}", "more\n".repeat(100)),
        ),
        (
            "quick",
            format!(
                "settings: SEED=1\n{output}error: test failed, to rerun pass `--test ci_report`\n"
            ),
        ),
    ];
    let mut report = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.ci/failures"));
    report.arg(".ci/run");
    for (step, log) in logs {
        std::fs::write(dir.path().join(step), log).unwrap();
        report.arg(dir.path().join(step));
    }
    let report = String::from_utf8(report.output().unwrap().stdout).unwrap();
    for part in [
        "FAILED step lints\n    error: unused import\n",
        "repeat: .ci/run lints\n",
        &format!("FAILED {NAME}\n    panicked at tests/ci_report.rs:"),
        "the cause\n",
        &format!(
            "repeat: SEED=1 cargo test --test ci_report -- --include-ignored --exact {NAME}\n"
        ),
    ] {
        assert!(report.contains(part), "{part}: {report}");
    }
    assert!(
        report.lines().count() <= 50 && !report.contains("noise"),
        "{report}"
    );
}
