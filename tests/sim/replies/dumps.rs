//! `DUMP` and `RESTORE` at the limits, and on values that Redis lacks.

use futures_util::future::join;
use quorate::command::rdb::with_footer;
use redis::{RedisResult, Value};
use tokio::time::sleep;

use super::nodes::{Connection, in_each_layout};
use crate::bystanders::with_ring;
use crate::deployed::SECOND;

/// Replaces a key. Returns the code of the error, if there is one.
fn restore(client: &mut Connection<'_>, key: &str, payload: &[u8]) -> Option<String> {
    let mut command = redis::cmd("RESTORE");
    command.arg(key).arg(0).arg(payload).arg("REPLACE");
    let reply: RedisResult<()> = command.query(client);
    Some(reply.err()?.code().unwrap().to_owned())
}

/// A short payload that unpacks to a string of so many letters.
fn compressed(length: u32) -> Vec<u8> {
    let copies = (length - 1) / COPIED_BYTES;
    let mut packed = [0, b'x'].repeat((length - copies * COPIED_BYTES) as usize);
    packed.extend([0xff_u8 << 5, 0xff, 0].repeat(copies as usize));
    let lengths = [u32::try_from(packed.len()).unwrap(), length];
    let mut value = vec![0, 0xc3];
    for length in lengths {
        value.push(0x80);
        value.extend(length.to_be_bytes());
    }
    value.extend(packed);
    with_footer(value, 6)
}

#[test]
fn a_payload_that_unpacks_beyond_the_limit_changes_nothing() {
    in_each_layout(&["max_value_bytes=32KiB"], |nodes| {
        let client = &mut nodes.connect(0);
        assert_eq!(restore(client, "k", &compressed(32_768)), None);
        for length in [32_769, 2_000_000] {
            let refused = restore(client, "k", &compressed(length));
            assert_eq!(refused.as_deref(), Some("TOOBIG"), "{length}");
        }
        let () = client.run("MULTI").unwrap();
        let () = client.run("INCR count").unwrap();
        assert_eq!(restore(client, "k", &compressed(32_769)), None);
        let undone = client.run::<Value>("EXEC").unwrap_err();
        assert_eq!(undone.code(), Some("TOOBIG"));
        assert_eq!(client.run("EXISTS count"), Ok(0));
        assert_eq!(client.run("STRLEN k"), Ok(32_768));
    });
}

#[test]
fn a_full_node_refuses_the_commands_that_add_and_answers_the_others() {
    in_each_layout(&["eviction=none"], |nodes| {
        let client = &mut nodes.connect(0);
        let place = "p".repeat(5_000);
        let () = client.call(&["GEOADD", "g", "1", "1", &place]);
        let payload: Vec<u8> = client.run("DUMP g").unwrap();
        for number in 0..600 {
            let () = client.call(&["SET", &format!("page{number}"), &"x".repeat(2_000)]);
        }
        // Writes would fill only the first member, because that refuses most keys of the others too.
        let cluster = nodes.ring.cluster();
        let all = (0..cluster.nodes.len()).filter_map(|node| cluster.status(node));
        for member in all.filter(|node| node.store.keys() > 0) {
            let mut limit = 2 * member.store.bytes();
            while !member.replica.refuses_producers() {
                limit -= 1024;
                member.replica.memory().set(Some(limit));
            }
        }
        drop(cluster);
        for command in [
            &format!("ZADD d 2 {}", place.repeat(8)),
            &format!("GEOADD d 2 2 {}", place.repeat(8)),
            &format!("SORT g ALPHA {}STORE d", "GET # ".repeat(8)),
        ] {
            let refused = client.run::<Value>(command).unwrap_err();
            assert_eq!(refused.code(), Some("OOM"), "{command:.40}");
        }
        let refused = restore(client, "d", &compressed(40_000));
        assert_eq!(refused.as_deref(), Some("OOM"));
        assert_eq!(client.run("EXISTS d"), Ok(0));
        assert_eq!(client.run("DUMP g"), Ok(payload));
        for command in ["SORT g ALPHA", "GEORADIUS g 1 1 1 km"] {
            assert_eq!(client.run(command), Ok(vec![place.clone()]), "{command}");
        }
        assert_eq!(client.run("MOVE g 1"), Ok(1));
    });
}

#[test]
fn a_mergeable_value_is_dumped_as_clients_see_it() {
    in_each_layout(&["keyspace_conflict=tags:=set"], |nodes| {
        let client = &mut nodes.connect(0);
        let () = client.run("SADD tags:a x y").unwrap();
        let payload: Vec<u8> = client.run("DUMP tags:a").unwrap();
        assert!(restore(client, "tags:b", &payload).is_some());
        assert_eq!(client.run("EXISTS tags:b"), Ok(0));
        assert_eq!(restore(client, "plain", &payload), None);
        assert_eq!(client.run("SMISMEMBER plain x y z"), Ok([1, 1, 0]));
    });
}

#[test]
fn a_restored_list_serves_a_blocked_client() {
    with_ring(0, 4, &[], async |ring| {
        let restoring = async {
            sleep(SECOND).await;
            let restore = "RESTORE jobs 0 \x01\x02\x011\x046565\x06\0O-)r2:),";
            ring.must(0, restore).await
        };
        let waiting = ring.must(ring.proxies[0], "BLPOP jobs 3");
        let replies = Box::pin(join(waiting, restoring)).await;
        assert_eq!(replies, ("jobs 1".to_owned(), "OK".to_owned()));
    });
}

/// The most that one reference of LZF repeats.
const COPIED_BYTES: u32 = 264;
