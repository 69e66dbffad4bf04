//! The name of a key reaches nobody who may not list keys.

use std::fs;

use support::{Cluster, FEW_PARTITIONS, PATIENCE, call, eventually, expect, http_get};

#[test]
#[ignore = "slow: real processes"]
fn no_command_route_or_log_line_shows_the_key_of_another_user() {
    let users = tempfile::NamedTempFile::new().unwrap();
    let rules = "user default off\nuser blog on >pw ~* &* +@all\nuser shop on >pw ~shop:* +@all -@dangerous -scan -randomkey\n";
    fs::write(&users, rules).unwrap();
    let acl = format!("acl_file={}", users.path().display());
    let cluster = Cluster::start(
        3,
        &[
            FEW_PARTITIONS,
            &acl,
            "log=debug",
            "notify_keyspace_events=KEA",
        ],
    );
    let [mut blog, mut waiter, mut shop] = [0; 3].map(|node| cluster.connect(node));
    expect(
        &mut blog,
        "AUTH blog pw;CONFIG SET slowlog-log-slower-than 0;SET blog:secret v EX 100;GET blog:secret",
        "v",
    );
    expect(&mut blog, "LPUSH blog:secret v", "WRONGTYPE");
    expect(&mut waiter, "AUTH blog pw", "ok");
    let pop = redis::cmd("BLPOP")
        .arg(("blog:secret:queue", 0))
        .get_packed_command();
    waiter.send_packed_command(&pop).unwrap();
    expect(&mut shop, "AUTH shop pw", "ok");
    for request in REQUESTS {
        let reply = call(&mut shop, request);
        assert!(!reply.contains("secret"), "{request}: {reply}");
    }
    expect(&mut shop, "QUORATE EXPORT 0 *", "NOPERM");
    expect(&mut blog, "QUORATE EXPORT 0 *", "secret");
    let page = |path| http_get(&cluster.nodes[0].http, path).unwrap();
    eventually("the page has findings", PATIENCE, || {
        page("/status.json").contains("\"check\"")
    });
    for path in [
        "/",
        "/status.json",
        "/metrics",
        "/readyz",
        "/healthz",
        "/joinedz",
    ] {
        assert!(!page(path).contains("secret"), "{path}");
    }
    assert!(!cluster.doctor(0).0.contains("secret"));
    assert!((0..3).all(|node| !cluster.log(node).contains("blog:secret")));
}

/// Whatever lists, samples or quotes keys.
const REQUESTS: [&str; 17] = [
    "KEYS *",
    "SCAN 0",
    "RANDOMKEY",
    "QUORATE EXPORT 0 *",
    "QUORATE INFO",
    "INFO everything",
    "SLOWLOG GET",
    "CLIENT LIST",
    "ACL LOG",
    "MEMORY STATS",
    "MEMORY DOCTOR",
    "LATENCY LATEST",
    "CLUSTER GETKEYSINSLOT 0 100",
    "PSUBSCRIBE __key*",
    "EVAL return(redis.call('KEYS','*')) 0",
    "EVAL return(redis.call('SCAN',0)) 0",
    "EVAL return(redis.call('RANDOMKEY')) 0",
];
