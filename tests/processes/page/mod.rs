//! The ring page. The test with a browser leaves its screenshots in `target/tmp/page`.

mod browser;

use quorate::env::{Clock, SeededRng, SystemClock};
use redis::Commands;
use serde_json::Value;
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, eventually, http_get, signal, skipped, suspend,
};

use self::browser::Browser;

#[test]
#[ignore = "slow: real processes and a browser"]
fn a_browser_shows_health_an_outage_and_a_join() {
    let Some(mut browser) = Browser::start() else {
        return skipped("the ring page in a browser", "Chromium is not installed");
    };
    let settings = [FEW_PARTITIONS, LOAD_TIMEOUT, "transfer_bytes_per_s=1MiB"];
    let cluster = Cluster::start_for_load(3, &settings);
    browser.open(&cluster.nodes[0].http);
    browser.wait_for("#verdict", "serving all keys.*All 3 nodes");
    browser.wait_for("#passed", "checks passed");
    let mut client = cluster.connect(0);
    let () = client.set("there", 1).unwrap();
    let () = client
        .mget(&["there", "there", "there", "missing"])
        .unwrap();
    browser.wait_for("#charts", "Hit ratio.*75 %.*MiB");
    browser.wait_for("#charts", "across zones 0[.0]* %, in the zone [0-9.]+ %");
    browser.photograph("healthy");

    cluster.kill(1);
    cluster.kill(2);
    browser.wait_for("#verdict", "Outage.*2 of 3 nodes");
    browser.wait_for("#findings", "node-2 at .* cannot be reached");
    browser.photograph("outage");
    suspend(cluster.nodes[0].pid);
    browser.wait_for("#verdict", "node-0 does not answer");
    signal(cluster.nodes[0].pid, "-CONT");
    browser.wait_for("#verdict", "Outage");
    drop(cluster);

    let mut cluster = Cluster::start_for_load(3, &settings);
    let (mut client, rng) = (cluster.connect(0), SeededRng::from_seed(1));
    // Random values cannot be compressed, so the join outlasts the screenshots.
    for key in 0..1_000 {
        let value: Vec<u8> = (0..4_096)
            .flat_map(|_| rng.next_u64().to_le_bytes())
            .collect();
        let () = client.set(key, value).unwrap();
    }
    browser.open(&cluster.nodes[0].http);
    cluster.join_with(1, &[("QUORATE_ZONE", "west")]);
    browser.wait_for("main", "node-3.*copying.*MiB.*west.*joining");
    browser.photograph("join");
}

#[test]
#[ignore = "slow: real processes"]
fn viewers_share_the_doctor_and_see_no_secrets() {
    let cluster = Cluster::start(1, &["slowlog_keys=true", "slowlog_threshold=0ms"]);
    let node = &cluster.nodes[0];
    let mut client = cluster.connect(0);
    let () = client.set("hush-key", "hush-value").unwrap();
    let () = client.get("hush-key").unwrap();
    assert!(redis::cmd("hush").exec(&mut client).is_err());
    // Each examination connects to the port for Redis clients once.
    let examinations = || {
        cluster
            .metric(0, "quorate_connections_accepted_total")
            .unwrap()
            - 1
    };
    assert_eq!(examinations(), 0);

    std::fs::write(&node.config, "n = \"hush\"").unwrap();
    signal(node.pid, "-HUP");
    let begun = SystemClock.monotonic();
    let get = |path| http_get(&node.http, path).unwrap();
    eventually("the page has the finding", PATIENCE, || {
        get("/status.json").contains("reload was refused")
    });
    for path in ["/", "/status.json"].repeat(20) {
        let response = get(path);
        assert!(response.contains("content-security-policy: default-src 'none'"));
        assert!(
            response.contains("needs attention") || path == "/",
            "{response}"
        );
        assert!(!response.contains("hush"), "{response}");
    }
    let count = examinations();
    assert!((1..=1 + begun.elapsed().as_secs() / 3).contains(&count));
    let status: Value =
        serde_json::from_str(get("/status.json").split_once("\r\n\r\n").unwrap().1).unwrap();
    assert_eq!([&status["keys"], &status["counters"]["read_hits"]], [1, 1]);
    assert!(cluster.doctor(0).0.contains("hush"));
}
