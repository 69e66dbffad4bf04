//! The commands with which clients find out what a server can do.

use std::time::Duration;

use quorate::env::{Clock, SystemClock};

use super::replies::Redis;
use super::tracking::Client;
use crate::common::{Cluster, PATIENCE, SCRIPT_TIMEOUT, eventually, skipped};
use crate::deployed::{Deployed, MEMBER, PROXY};

#[test]
#[ignore = "slow: real processes"]
fn waitaof_replies_as_a_redis_without_that_file() {
    let Some(valkey) = Redis::valkey(&[]) else {
        return skipped("WAITAOF", "run tests/clients/install");
    };
    let ring = Deployed::shared();
    let alone = Cluster::start(1, &[SCRIPT_TIMEOUT]);
    for node in [&alone.nodes[0], &ring.nodes[MEMBER], &ring.nodes[PROXY]] {
        for hello in ["HELLO 2", "HELLO 3"] {
            let mut both = [&valkey.address, &node.resp].map(|to| Client::new(to, &[hello]));
            for request in WAITS.split(';') {
                let [theirs, ours] = both.each_mut().map(|client| client.call(request));
                assert_eq!(ours, theirs, "{hello}: {request}");
            }
            // Quorate has no tips for any command.
            let [theirs, ours] = both.each_mut().map(|of| of.call("COMMAND INFO waitaof"));
            assert!(ours.contains("@blocking"), "{ours}");
            let before_tips = ours.trim_end_matches(" *0");
            assert!(theirs.starts_with(before_tips), "{ours}, not {theirs}");
        }
    }
    for address in [
        &valkey.address,
        &alone.nodes[0].resp,
        &ring.nodes[PROXY].resp,
    ] {
        wait_for_replicas(address);
    }
}

/// A wait for replicas lasts until its timeout or `CLIENT UNBLOCK`, and holds up only the later commands of its client.
fn wait_for_replicas(address: &str) {
    let [client, other] = &mut [(); 2].map(|()| Client::new(address, &[]));
    let begun = SystemClock.monotonic();
    assert_eq!(client.call("WAITAOF 0 1 300"), "*2 :0 :0");
    assert!(SystemClock.monotonic() - begun >= Duration::from_millis(290));
    let id = client.call("CLIENT ID").replace(':', "");
    for (reason, reply) in [("TIMEOUT", "*2 :0 :0"), ("ERROR", "-UNBLOCKED")] {
        client.send("SET k v\r\nWAITAOF 0 1 0\r\nGET k");
        assert_eq!(client.reply(), "+OK");
        eventually("the client is blocked", PATIENCE, || {
            other.call("INFO clients").contains("blocked_clients:1\r")
        });
        assert_eq!(other.call(&format!("CLIENT UNBLOCK {id} {reason}")), ":1");
        assert!(client.reply().starts_with(reply));
        assert_eq!(client.reply(), "v");
    }
    client.send("WAITAOF 0 1 0");
    eventually("the client is blocked", PATIENCE, || {
        other.call("CLIENT LIST").contains("flags=b")
    });
    *client = Client::new(address, &[]);
    eventually("a client that has left is forgotten", PATIENCE, || {
        other.call(&format!("CLIENT LIST ID {id}")).is_empty()
    });
}

const WAITS: &str = "WAITAOF 0 0 0;SET k v;WAITAOF 0 0 100000;WAITAOF 0 1 20;WAITAOF 0 3000000000 1;WAITAOF;WAITAOF 0 0;\
    WAITAOF 0 0 0 0;WAITAOF 1 0 0;WAITAOF 1 1 1;WAITAOF 2 0 0;WAITAOF -1 0 0;WAITAOF x x x;WAITAOF 0 -1 0;WAITAOF 0 x 0;\
    WAITAOF 0 0 -1;WAITAOF 1 0 x;WAITAOF 0 0 1.5;WAITAOF 1 0 9223372036854775807;\
    MULTI;SET a 1;WAITAOF 0 1 0;WAITAOF 1 0 0;WAITAOF 0 x 0;INCR a;EXEC;MULTI;WAITAOF 0 1 0;EXEC;MULTI;WAITAOF 0;EXEC;\
    EVAL \"return redis.call('waitaof', 0, 1, 0)\" 0;EVAL \"return redis.pcall('waitaof', 1, 0, 0)\" 0;\
    EVAL \"redis.call('set', KEYS[1], 1) return redis.call('waitaof', 0, 1, 0)\" 1 a;\
    EVAL_RO \"return type(redis.call('wait', 5, 0))\" 1 a;EVAL \"return redis.pcall('wait', 0, -1)\" 0";
