//! The native client's databases, error codes, fallible updates, tags and certificates.

use std::time::Duration;

use quorate::Certificates;
use support::connect_native;
use support::{Cluster, FEW_PARTITIONS, PATIENCE, certificates, eventually, quorate};

#[test]
#[ignore = "slow: real processes"]
fn a_client_outlasts_its_first_certificate() {
    let mut cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let [renewed, outdated] = [(); 2].map(|()| runtime.block_on(connect_native(&cluster)));
    let certs = cluster.certs();
    let succeeds = |args: &[&str]| {
        let dir = ["--dir", certs.to_str().unwrap()];
        assert!(
            quorate(&[&["certs"][..], args, &dir].concat())
                .status
                .success()
        );
    };
    succeeds(&["issue", "--client", "next"]);
    let other = tempfile::tempdir().unwrap();
    certificates(other.path(), "other", &["a"]);
    assert!(
        renewed
            .renew(&Certificates::read(other.path(), "a").unwrap())
            .is_err()
    );
    renewed
        .renew(&Certificates::read(&certs, "next").unwrap())
        .unwrap();
    succeeds(&["revoke", "--client", "client"]);
    cluster.end(0);
    cluster.restart_with(
        0,
        &[("QUORATE_CRL_FILE", certs.join("ca.crl").to_str().unwrap())],
    );
    let works = |client: &quorate::Client| {
        let client = client.within(Duration::from_secs(2));
        runtime.block_on(client.set("key", "value")).is_ok()
    };
    eventually("it has connected again", PATIENCE, || works(&renewed));
    assert!(!works(&outdated));
}
