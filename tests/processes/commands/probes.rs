//! The commands with which clients find out what a server can do.

use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use support::dialogue::Client;
use support::redis_server::Redis;
use support::{Cluster, PATIENCE, SCRIPT_TIMEOUT, eventually, skipped};

use crate::deployed::{Deployed, MEMBER, PROXY};

#[test]
#[ignore = "slow: real processes"]
fn probes_get_replies_that_their_clients_accept() {
    let ring = Deployed::shared();
    let alone = Cluster::start(1, &[]);
    let mut wrong = Vec::new();
    for node in [&alone.nodes[0], &ring.nodes[MEMBER], &ring.nodes[PROXY]] {
        let mut client = Client::new(&node.resp, &[]);
        for (probe, sender, accepted) in PROBES {
            let reply = client.call(probe);
            if !accepted.iter().any(|start| reply.starts_with(start)) {
                wrong.push(format!("{sender}: {probe}: {reply}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[ignore = "slow: real processes"]
fn every_command_of_valkey_exists_or_is_unknown_in_its_words() {
    let Some(valkey) = Redis::valkey(&[]) else {
        return skipped("refused commands", "run tests/clients/install");
    };
    let alone = Cluster::start(1, &[]);
    let mut ours = Client::new(&alone.nodes[0].resp, &[]);
    let names = Client::new(&valkey.address, &[]).call("COMMAND LIST");
    let mut lacking = 0;
    for name in names.split(' ').skip(1).filter(|name| !name.contains('|')) {
        if ours.call(&format!("COMMAND INFO {name}")) == "*1 $-1" {
            let reply = ours.call(name);
            let start = format!("-ERR unknown command '{name}'");
            assert!(reply.starts_with(&start), "{reply}");
            lacking += 1;
        }
    }
    assert!(lacking > 10, "{lacking}");
    assert!(ours.call("SAVE").contains("`quorate export`"));
}

#[test]
#[ignore = "slow: real processes"]
fn without_a_log_waitaof_replies_as_a_redis_without_that_file() {
    let Some(valkey) = Redis::valkey(&[]) else {
        return skipped("WAITAOF", "run tests/clients/install");
    };
    let ring = Deployed::own(&["persist=off"]);
    let alone = Cluster::start(1, &[SCRIPT_TIMEOUT, "persist=off"]);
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

const ANY_ERROR: &str = "-ERR ";
const UNKNOWN: &str = "-ERR unknown command";

/// A probe, who sends it, and the beginnings of the replies with which that client goes on. The clients do not run here: the
/// rows follow their sources. All probes are sent on one connection, which uses RESP3 after `HELLO 3`.
#[rustfmt::skip]
const PROBES: &[(&str, &str, &[&str])] = &[
    ("WAIT 0 0", "Redisson, before a lock", &[":"]),
    ("WAITAOF 0 0 0", "Redisson, before a lock", &["*2 :0 :0"]),
    ("SORT_RO none", "Redisson", &["*0"]),
    ("EVALSHA_RO ffffffffffffffffffffffffffffffffffffffff 0", "Redisson", &["-NOSCRIPT", UNKNOWN]),
    ("CLIENT SETINFO LIB-NAME jedis", "Jedis, go-redis, rueidis, redis-rs", &["+OK"]),
    ("CONFIG GET timeout", "StackExchange.Redis", &["*2 timeout "]),
    ("CONFIG GET replica-read-only", "StackExchange.Redis", &["*"]),
    ("CONFIG GET databases", "StackExchange.Redis, RedisInsight", &["*2 databases 16"]),
    ("SENTINEL MASTERS", "StackExchange.Redis and RedisInsight, to tell a Sentinel", &[ANY_ERROR]),
    ("CLUSTER INFO", "RedisInsight, to tell a cluster", &[ANY_ERROR]),
    ("CONFIG GET notify-keyspace-events", "Spring Session", &["*2 notify-keyspace-events"]),
    ("CONFIG GET maxclients", "Datadog", &["*2 maxclients "]),
    ("CONFIG GET *", "redis_exporter", &["*"]),
    ("LATENCY LATEST", "redis_exporter", &["*"]),
    ("LATENCY HISTOGRAM", "redis_exporter", &["*", ANY_ERROR]),
    ("COMMANDLOG LEN slow", "redis_exporter", &[":", ANY_ERROR]),
    ("MODULE LIST", "RedisInsight, Redis OM, RedisVL", &["*0"]),
    ("COMMAND INFO json.get", "RedisInsight, to find modules", &["*1 $-1"]),
    ("FUNCTION LIST", "applications that choose between FCALL and EVAL", &["-ERR unknown command 'FUNCTION'"]),
    ("HELLO 3", "Lettuce, redis-client, ioredis, rueidis", &["%7 server redis"]),
    ("CLIENT MAINT_NOTIFICATIONS ON", "go-redis, node-redis, redis-py", &["-ERR unknown subcommand"]),
    ("CLIENT TRACKING ON OPTIN", "rueidis", &["+OK"]),
    ("CLIENT NO-TOUCH ON", "rueidis", &["+OK"]),
    ("CLIENT NO-EVICT ON", "rueidis", &["+OK"]),
    ("CLIENT CAPA redirect", "rueidis", &["+OK"]),
];

const WAITS: &str = "WAITAOF 0 0 0;SET k v;WAITAOF 0 0 100000;WAITAOF 0 1 20;WAITAOF 0 3000000000 1;WAITAOF;WAITAOF 0 0;\
    WAITAOF 0 0 0 0;WAITAOF 1 0 0;WAITAOF 1 1 1;WAITAOF 2 0 0;WAITAOF -1 0 0;WAITAOF x x x;WAITAOF 0 -1 0;WAITAOF 0 x 0;\
    WAITAOF 0 0 -1;WAITAOF 1 0 x;WAITAOF 0 0 1.5;WAITAOF 1 0 9223372036854775807;\
    MULTI;SET a 1;WAITAOF 0 1 0;WAITAOF 1 0 0;WAITAOF 0 x 0;INCR a;EXEC;MULTI;WAITAOF 0 1 0;EXEC;MULTI;WAITAOF 0;EXEC;\
    EVAL \"return redis.call('waitaof', 0, 1, 0)\" 0;EVAL \"return redis.pcall('waitaof', 1, 0, 0)\" 0;\
    EVAL \"redis.call('set', KEYS[1], 1) return redis.call('waitaof', 0, 1, 0)\" 1 a;\
    EVAL_RO \"return type(redis.call('wait', 5, 0))\" 1 a;EVAL \"return redis.pcall('wait', 0, -1)\" 0";
