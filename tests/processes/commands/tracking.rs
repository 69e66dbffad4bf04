//! `CLIENT TRACKING` across nodes, with redis-server as the control.

use support::dialogue::Client;
use support::redis_server::Redis;
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, SCRIPT_TIMEOUT, eventually, skipped};

use crate::deployed::{Deployed, MEMBER, OTHER_PROXY, PROXY};

fn invalidation(key: &str) -> String {
    format!(">2 invalidate *1 {key}")
}

const ALL: &str = ">2 invalidate _";

/// Commands of the tracking client, and after `!` those of another one. `@` makes keys unique. `TARGET` is the ID of a third
/// client, whose commands follow `>`.
const DIALOGUES: &[&str] = &[
    "CLIENT TRACKINGINFO; CLIENT GETREDIR; CLIENT CACHING YES; CLIENT CACHING x; CLIENT CACHING; CLIENT TRACKING; \
     CLIENT TRACKING x; CLIENT TRACKING ON x; CLIENT TRACKING ON PREFIX a; CLIENT TRACKING ON PREFIX; CLIENT GETREDIR 1; \
     CLIENT TRACKING ON OPTIN OPTOUT; CLIENT TRACKING ON REDIRECT x; CLIENT TRACKING ON REDIRECT 999999; \
     CLIENT TRACKING ON REDIRECT 0; CLIENT TRACKING ON REDIRECT TARGET REDIRECT TARGET; CLIENT TRACKING OFF BCAST",
    "CLIENT TRACKING ON OPTIN NOLOOP; CLIENT GETREDIR; CLIENT CACHING NO; CLIENT CACHING x; CLIENT TRACKING ON OPTOUT; \
     CLIENT CACHING YES | CLIENT TRACKINGINFO; CLIENT TRACKINGINFO; CLIENT TRACKING ON; CLIENT CACHING YES; \
     CLIENT TRACKING ON OPTOUT; CLIENT CACHING NO | CLIENT TRACKINGINFO; RESET; CLIENT TRACKINGINFO",
    "CLIENT TRACKING ON; GET @a; !SET @a 1; !SET @a 2; GET @a; !INCR @a; GET @a; !EXPIRE @a 999; GET @a; !DEL @a",
    "CLIENT TRACKING ON; MGET @a @b; EXISTS @c; TTL @d; TYPE @e; !MSET @a 1 @b 1 @c 1 @d 1 @e 1 @f 1",
    "!HSET @h f 1; !SADD @s 1; CLIENT TRACKING ON; HGETALL @h; SUNION @s @t; !HDEL @h f; !SADD @t 2; !SADD @s 2",
    "!RPUSH @l 1; CLIENT TRACKING ON; LRANGE @l 0 -1; ZCARD @z; !RENAME @l @z",
    "!SET @a 1; CLIENT TRACKING ON; GET @a; !MOVE @a 1; SELECT 2; GET @a; !SELECT 1; !MOVE @a 2",
    r#"CLIENT TRACKING ON; DUMP @a; !RESTORE @a 0 "\x00\x049572\x06\x00w}->ZPuW""#,
    "!RPUSH @l 1; CLIENT TRACKING ON; SORT @l; !RPUSH @l 2; SORT_RO @l BY @w*; !SET @w1 1; !RPUSH @l 3; GEOPOS @g a; !GEOADD @g 1 1 a",
    "CLIENT TRACKING ON; INCR @a; GETEX @a; !SET @a 5; GET @a; SET @a 6; GET @a | SET @a 7 | GET @a; !SET @a 8",
    "CLIENT TRACKING ON; SELECT 3; GET @a; !SELECT 3; !SET @a 1",
    "CLIENT TRACKING ON; GET @a; CLIENT TRACKING OFF; !SET @a 1",
    "CLIENT TRACKING ON; GET @a; CLIENT TRACKING ON NOLOOP; !SET @a 1",
    "CLIENT TRACKING ON OPTIN; GET @a | CLIENT CACHING YES | GET @b | GET @c; !MSET @a 1 @b 1 @c 1",
    "CLIENT TRACKING ON OPTOUT; GET @a | CLIENT CACHING NO | GET @b | GET @c; !MSET @a 1 @b 1 @c 1",
    "CLIENT TRACKING ON OPTIN; CLIENT CACHING YES | MULTI | PTTL @a | GET @a | EXEC | GET @b; !MSET @a 1 @b 1",
    "CLIENT TRACKING ON OPTIN; MULTI | GET @a | CLIENT CACHING YES | GET @b | EXEC; !MSET @a 1 @b 1",
    "CLIENT TRACKING ON; MULTI | GET @a | GET @b | EXEC; !SET @a 1; MULTI | SET @b 1 | PING | EXEC",
    "!SET @a 0; CLIENT TRACKING ON; EVAL \"return redis.call('get', KEYS[1])\" 1 @a; !SET @a 1",
    "CLIENT TRACKING ON; EVAL_RO \"return redis.call('mget', KEYS[1], KEYS[2])\" 2 @a @b; !SET @b 1",
    "CLIENT TRACKING ON; EVAL \"return redis.call('incr', KEYS[1])\" 1 @a; !SET @a 5",
    "CLIENT TRACKING ON NOLOOP; MGET @a @b; SET @a 1 EX 999; !SET @b 1; GET @a; INCR @a; GET @a; DEL @a",
    "CLIENT TRACKING ON NOLOOP; HGETALL @h; HSET @h f 1; HGET @h f; MULTI | HSET @h g 2 | EXPIRE @h 999 | EXEC",
    "!SET @a 1; CLIENT TRACKING ON NOLOOP; GET @a; SETNX @a 2; !SET @a 3",
    "HELLO 2; CLIENT TRACKING ON; GET @a; !SET @a 1",
    "CLIENT TRACKING ON REDIRECT TARGET; GET @a; !SET @a 1; >HELLO 3; GET @a; !SET @a 2",
    ">SUBSCRIBE __redis__:invalidate; HELLO 2; CLIENT TRACKING ON REDIRECT TARGET; GET @a; !SET @a 1; FLUSHDB",
    "CLIENT TRACKING ON; FLUSHALL",
    "!SET @a 1; CLIENT TRACKING ON; GET @a; !FLUSHALL; !SET @a 2",
    "!SET @a 1; CLIENT TRACKING ON; MGET @a @b; !SETNX @a 2; !DEL @b; !MULTI | GET @a | GET @b | INCR @c | EXEC; !COPY @a @d; !MULTI | INCR @a | INCR @c | EXEC",
    "!SET @a 1; CLIENT TRACKING ON NOLOOP; GET @a; EVAL \"redis.call('pexpire', KEYS[1], 999999) return redis.call('get', KEYS[1])\" 1 @a; !DEL @a",
    "CLIENT TRACKING ON BCAST OPTIN; CLIENT TRACKING ON BCAST PREFIX a PREFIX ab; CLIENT TRACKING ON BCAST PREFIX prefix PREFIX b; CLIENT TRACKING ON; CLIENT TRACKING ON BCAST PREFIX bc; CLIENT TRACKING ON BCAST PREFIX c; CLIENT TRACKINGINFO",
];

/// A step with its replies, and the pushes that each client has after it.
#[derive(Debug, PartialEq, Eq)]
struct Step {
    replies: String,
    pushes: [Vec<String>; 3],
}

fn transcript(dialogue: &str, near: &str, far: &str) -> Vec<Step> {
    let mut clients = [
        Client::new(near, &["HELLO 3"]),
        Client::new(far, &[]),
        Client::new(near, &[]),
    ];
    let target = clients[2].call("CLIENT ID");
    let run = |step: &str| {
        let client = &mut clients["!>"
            .find(|mark| step.starts_with(mark))
            .map_or_default(|place| place + 1)];
        let pipeline = step.trim_start_matches(['!', '>']).replace(" | ", "\r\n");
        client.send(&pipeline.replace("TARGET", target.trim_start_matches(':')));
        let mut replies = Vec::from_iter(pipeline.lines().map(|_| client.reply()));
        replies.retain(|_| !pipeline.starts_with("HELLO"));
        Step {
            replies: format!("{step}: {replies:?}"),
            pushes: clients.each_mut().map(Client::take_pushes),
        }
    };
    dialogue.split("; ").map(run).collect()
}

fn compare_with_redis(cluster: &Cluster, near: usize, far: usize) {
    let Some(redis) = Redis::start() else {
        return skipped("tracking", "redis-server is not installed");
    };
    let [near, far] = [near, far].map(|node| &cluster.nodes[node].resp);
    let mut different = Vec::new();
    for (number, dialogue) in DIALOGUES.iter().enumerate() {
        let dialogue = dialogue.replace('@', &format!("{number}:"));
        let expected = transcript(&dialogue, &redis.address, &redis.address);
        different.extend(
            transcript(&dialogue, near, far)
                .into_iter()
                .zip(expected)
                .find(|(ours, expected)| ours != expected),
        );
    }
    assert!(different.is_empty(), "{different:#?}");
}

#[test]
#[ignore = "slow: real processes"]
fn one_node_tracks_as_redis_does() {
    compare_with_redis(&Cluster::start(1, &[LOAD_TIMEOUT, SCRIPT_TIMEOUT]), 0, 0);
}

#[test]
#[ignore = "slow: real processes"]
fn a_ring_tracks_as_redis_does() {
    compare_with_redis(&Deployed::shared(), PROXY, MEMBER);
    compare_with_redis(&Deployed::shared(), MEMBER, OTHER_PROXY);
}

#[test]
#[ignore = "slow: real processes"]
fn whatever_ends_a_watch_reaches_an_idle_client() {
    let mut cluster = Cluster::start(3, &[LOAD_TIMEOUT, SCRIPT_TIMEOUT, "keyspace_local=x:=off"]);
    let mut client = Client::tracking(&cluster.nodes[0].resp, "");
    let mut writer = Client::new(&cluster.nodes[1].resp, &[]);
    for (read, write, push) in [
        (
            "EVAL \"return redis.call('get', 'k')\" 0",
            "SET k 1",
            invalidation("k"),
        ),
        ("GET k", "FLUSHALL", ALL.to_owned()),
    ] {
        client.cache(read);
        assert_eq!(writer.call(write), "+OK");
        assert_eq!(client.frame(), push, "{write}");
    }
    writer.call("SET brief 1 PX 1500");
    eventually("it has expired", PATIENCE, || {
        client.call("GET brief") == "_" || {
            assert_eq!(client.frame(), invalidation("brief"));
            false
        }
    });

    let mut client = Client::tracking(&cluster.nodes[0].resp, "");
    client.call("GET x:unleased");
    assert_eq!(client.take_pushes(), [""; 0]);
    writer.call("SET x:unleased 1");
    assert_eq!(client.frame(), invalidation("x:unleased"));

    cluster.take_over(0);
    assert_eq!(client.frame(), ALL);
    client.cache("GET k");
    assert_eq!(writer.call("SET k 2"), "+OK");
    assert_eq!(client.frame(), invalidation("k"));

    client.cache("GET k");
    cluster.kill(1);
    cluster.kill(2);
    assert_eq!(client.frame(), invalidation("k"));
}

#[test]
#[ignore = "slow: real processes"]
fn a_client_learns_of_a_closed_target_and_of_an_overflow() {
    let cluster = Cluster::start(1, &[LOAD_TIMEOUT]);
    let address = &cluster.nodes[0].resp;
    let mut other = Client::new(address, &[]);
    let id = other.call("CLIENT ID").replace(':', "");
    let mut client = Client::tracking(address, &format!("REDIRECT {id}"));
    assert!(other.call("INFO clients").contains("tracking_clients:1\r"));
    drop(other);
    eventually("the redirect is broken", PATIENCE, || {
        client.call("GET k");
        client.call("INCR k");
        client.take_pushes() == [format!(">2 tracking-redir-broken :{id}")]
    });
    let line = client.call("CLIENT INFO");
    assert!(
        line.contains("flags=tR ") && line.contains(&format!("redir={id} ")),
        "{line}"
    );
    assert!(
        client
            .call("CLIENT TRACKINGINFO")
            .contains("broken_redirect")
    );

    // Nothing can be sent within the reply to a transaction, so all its invalidations are queued.
    let keys = Vec::from_iter((0..100).map(|number| format!("{number:04000}")));
    let mut client = Client::tracking(address, "");
    client.call("MULTI");
    for key in &keys {
        client.call(&format!("GET {key}"));
        client.call(&format!("SET {key} 1"));
    }
    assert!(client.call("EXEC").starts_with("*200 "));
    assert_eq!(client.take_pushes(), [ALL]);

    for command in [
        "CLIENT TRACKING OFF",
        "MULTI",
        "CLIENT TRACKING ON",
        "MGET a b",
        "EXEC",
    ] {
        client.call(command);
    }
    assert_eq!(client.take_pushes(), [ALL]);
}

#[test]
#[ignore = "slow: real processes"]
fn a_racing_write_is_never_missed() {
    let cluster = Deployed::shared();
    let mut client = Client::tracking(&cluster.nodes[0].resp, "NOLOOP");
    let mut other = Client::new(&cluster.nodes[1].resp, &["SET k 0"]);
    for round in 0..300 {
        client.cache("GET k");
        other.send(&[format!("SET k {}", 1000 * round), "INCR k".to_owned()][round % 2]);
        // The client caches what it writes, too.
        let cached = match round % 3 {
            0 => client.call("GET k"),
            1 => client.call("INCR k").replace(':', ""),
            _ => client.call("SET k 7").replace("+OK", "7"),
        };
        // After an earlier invalidation, only a read makes the key a tracked one again, as in Redis.
        let is_tracked = std::mem::take(&mut client.pushes).is_empty() || round % 3 == 0;
        assert!(!other.reply().starts_with('-') && !cached.starts_with('-'));
        if is_tracked && other.call("GET k") != cached {
            assert_eq!(client.frame(), invalidation("k"), "round {round}");
        }
    }
}
