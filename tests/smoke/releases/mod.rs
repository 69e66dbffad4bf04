//! What each release offered and stored must keep working.

mod interface;

use std::fs;

use support::releases::{HintedRing, RELEASES, file_of};

#[test]
fn nothing_that_was_released_has_disappeared() {
    let mut ring = HintedRing::start();
    let present = interface::of(&ring);
    if let Ok(name) = std::env::var("QUORATE_RECORD_RELEASE") {
        fs::write(
            file_of(&name, "txt"),
            Vec::from_iter(present).join("\n") + "\n",
        )
        .unwrap();
        return ring.save(&file_of(&name, "tar.gz"), |node| node.kill().unwrap());
    }
    let released = RELEASES
        .map(|name| fs::read_to_string(file_of(name, "txt")).unwrap())
        .concat();
    let missing = Vec::from_iter(released.lines().filter(|line| !present.contains(*line)));
    assert!(missing.is_empty(), "{missing:#?}");
}
