//! What each release offered and stored must keep working.
//!
//! Each release has two files here, which its own program has written: `NAME.txt` lists its interface, and `NAME.tar.gz` has
//! the data directories of a [`HintedRing`]. Since 6ac89314 there are also `NAME-saved.tar.gz` (see [`saved`]) and a
//! program that uses its Rust API. To record the files of a release:
//!
//! ```sh
//! QUORATE_TEST_PROGRAM=/path/to/it QUORATE_RECORD_RELEASE=NAME cargo test --test smoke --test processes -- --include-ignored \
//!   releases::nothing releases::saved
//! ```

mod api_2353c733;
mod api_6ac89314;
mod api_74082347;
mod programs;
mod saved;
mod stored;

use support::{certificates, free_ports};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: real processes"]
async fn a_program_for_the_released_api_still_works() {
    let cluster = support::Cluster::start(
        3,
        &["keyspace_conflict=cart:=siblings", support::LOAD_TIMEOUT],
    );
    Box::pin(api_6ac89314::client(
        &cluster.certs(),
        &cluster.nodes[0].quic,
    ))
    .await
    .unwrap();
    Box::pin(api_74082347::client(
        &cluster.certs(),
        &cluster.nodes[0].quic,
    ))
    .await
    .unwrap();
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path(), "shop", &["app"]);
    Box::pin(api_6ac89314::node(dir.path(), free_ports(1) + 100))
        .await
        .unwrap();
    Box::pin(api_2353c733::node(dir.path(), free_ports(1) + 100))
        .await
        .unwrap();
}
