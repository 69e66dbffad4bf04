//! A cluster of one machine outlives its certificate.

use support::setup::{command, expect};

#[test]
fn only_a_single_machine_gets_a_certificate_for_ten_years() {
    for (machines, days) in [("a=10.0.0.1", 3649), ("a=10.0.0.1 b=10.0.0.2", 364)] {
        let dir = tempfile::tempdir().unwrap();
        let init = format!("init --dir . --set n=1 {machines}");
        expect(&mut command(dir.path(), &init), 0, "Created");
        let shown = format!("\"days_left\": {days},");
        let show = "certs show --json a/node.pem";
        expect(&mut command(dir.path(), show), 0, &shown);
    }
}
