//! Prints at the end of `cargo test` which tests were skipped, and why.

use std::collections::BTreeSet;
use std::os::unix::process::parent_id;

fn main() {
    // Editors and other test runners request this.
    if std::env::args().any(|argument| argument == "--list") {
        return;
    }
    let file = concat!(env!("CARGO_TARGET_TMPDIR"), "/skipped");
    let text = std::fs::read_to_string(file).unwrap_or_default();
    // All programs of one `cargo test` have the same parent. Entries of other runs are ignored.
    let run = parent_id().to_string();
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    let skipped: BTreeSet<&str> = lines
        .filter(|(of, _)| *of == run)
        .map(|(_, what)| what)
        .collect();
    println!(
        "\n`.ci/run` also runs the slow tests, which are ignored by default: see tests/README.md."
    );
    if skipped.is_empty() {
        println!("skipped: nothing");
    } else {
        let skipped: Vec<&str> = skipped.into_iter().collect();
        println!("skipped: {}", skipped.join("; "));
    }
}
