//! `SORT` and `MOVE`, with Valkey as the control.

use support::Cluster;
use support::dialogue::Client;

#[test]
fn in_cluster_mode_patterns_keep_to_the_slot_of_their_source() {
    let node = Cluster::start(1, &["cluster_mode=emulated"]);
    let setup = ["RPUSH {a}l 1 2", "MSET {a}w1 9 {a}w2 8 w1 9 w2 8"];
    let mut client = Client::new(&node.nodes[0].resp, &setup);
    for (command, start) in [
        ("SORT {a}l BY {a}w* GET # GET {a}w*", "*4 2 8 1 9"),
        ("SORT {a}l BY nosort", "*2 1 2"),
        (
            "SORT {a}l BY w*",
            "-ERR BY option of SORT denied in Cluster",
        ),
        ("SORT_RO {a}l GET w*", "-ERR GET option of SORT denied in"),
        ("MULTI", "+OK"),
        ("SORT {a}l BY w* STORE {a}l", "+QUEUED"),
        ("LLEN {a}l", "+QUEUED"),
        ("EXEC", "*2 -ERR BY option"),
    ] {
        let reply = client.call(command);
        assert!(reply.starts_with(start), "{command}: {reply}");
    }
}
