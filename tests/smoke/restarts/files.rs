//! The image of a single node, which has no peer to make up for a flaw.

use support::images::{KEYS, SEALED, kept, single};
use support::{PATIENCE, eventually};

#[test]
fn a_take_over_keeps_the_records_without_a_setting() {
    let (mut cluster, data) = single("persist=off");
    for count in 1..=2 {
        cluster.take_over(0);
        eventually("it has taken over", PATIENCE, || {
            cluster.log(0).matches("found an image").count() == count
        });
        assert_eq!(kept(&cluster), KEYS);
    }
    cluster.end(0);
    assert!(!data.join(SEALED).exists());
}
