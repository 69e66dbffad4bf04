//! Zones are not lost when machines are added and replaced.

use support::setup::{command, edit_zone, init};
use support::{PATIENCE, eventually, free_ports, http_get};

use super::Started;

#[test]
#[ignore = "slow: real processes"]
fn the_doctor_and_the_page_name_a_member_without_a_zone() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = free_ports(4);
    let names = ["a", "b", "c", "d"];
    let machines = names.iter().zip(port + 100..);
    let machines = machines.map(|(name, port)| format!(" {name}=127.0.0.1:{port}"));
    init(
        dir,
        &format!("--set partitions=64{}", String::from_iter(machines)),
    );
    for (name, zone) in [("a", "x"), ("b", "y"), ("c", "z")] {
        edit_zone(dir, name, zone);
    }
    let _nodes = names.map(|name| Started::new(&mut command(dir, &format!("run {name}"))));
    eventually("the doctor names it", PATIENCE, || {
        let report = command(dir, "doctor --config a").output().unwrap().stdout;
        String::from_utf8_lossy(&report).contains("warning zones: d has no zone")
    });
    eventually("the page names it", PATIENCE, || {
        let status = http_get(&format!("127.0.0.1:{}", port + 200), "/status.json");
        status.is_some_and(|text| text.contains("d has no zone"))
    });
}
