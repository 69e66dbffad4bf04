//! Siblings, counters and sets, as Redis clients see them.

use support::siblings::{KEYSPACES, number, run, siblings};
use support::{Cluster, LOAD_TIMEOUT};

#[test]
fn siblings_stay_until_a_write_with_their_context_replaces_them() {
    let cluster = Cluster::start(4, &[KEYSPACES, "siblings_max=3", LOAD_TIMEOUT]);
    let [a, b, c, d] = &mut [0, 1, 2, 3].map(|node| cluster.connect(node));
    run::<()>(a, "SET cart:1 milk").unwrap();
    let (milk, _) = siblings(b, "cart:1");
    run::<()>(c, &format!("QUORATE SSET cart:1 {milk} milk,eggs")).unwrap();
    run::<()>(d, &format!("QUORATE SSET cart:1 {milk} milk,tea EX 100")).unwrap();
    let (both, values) = siblings(a, "cart:1");
    assert_eq!(values, ["milk,tea", "milk,eggs"]);
    assert_eq!(run(a, "GET cart:1"), Ok("milk,tea".to_owned()));
    assert_eq!(cluster.metric(0, "quorate_siblings_hidden_total"), Some(1));
    assert!((1..=100).contains(&number(b, "TTL cart:1")));
    run::<()>(b, "SET cart:1 blind").unwrap();
    for (command, why) in [
        ("SET cart:1 fourth", "siblings_max"),
        (
            &format!("QUORATE SDEL cart:2 {both}"),
            "context is not one of this key",
        ),
        (
            "QUORATE SSET cart:1 AAAA x",
            "context is not one of this key",
        ),
        ("QUORATE SGET other", "keyspace_conflict"),
        ("APPEND cart:1 x", "a value with siblings"),
        ("RENAME cart:1 other", "atomic update"),
    ] {
        let error = run::<()>(a, command).unwrap_err().to_string();
        assert!(error.contains(why), "{command}: {error}");
    }
    assert_eq!(cluster.metric(0, "quorate_siblings_refused_total"), Some(1));
    run::<()>(c, &format!("QUORATE SDEL cart:1 {both}")).unwrap();
    assert_eq!(siblings(d, "cart:1").1, ["blind"]);
    assert_eq!(
        (number(a, "DEL cart:1"), number(b, "EXISTS cart:1")),
        (1, 0)
    );
    assert_eq!(run(c, "KEYS *"), Ok(Vec::<String>::new()));
    let long = "x".repeat(1 << 20);
    for on in [a, b, c, d] {
        let (context, _) = siblings(on, "cart:long");
        run::<()>(on, &format!("QUORATE SSET cart:long {context} {long}")).unwrap();
        assert!(siblings(on, "cart:long").1 == [long.as_str()]);
    }
}
