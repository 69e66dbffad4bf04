//! Values near their limit: they get other keys, are dumped and restored, and grow by their bits.

use std::time::Duration;

use futures_util::future::{join, join_all};
use redis::Value;
use tokio::time::sleep;

use super::nodes::{Connection, Nodes, in_each_layout, with_nodes};
use crate::bystanders::with_ring;
use crate::deployed::{Deployed, SECOND};

/// The commands that give a key 60 entries of 10 kB: two such values are more than a transaction may write.
const FILLS: [&str; 7] = [
    "RPUSH @ #",
    "SADD @ #",
    "ZADD @ 1 #",
    "HSET @ # 1",
    "HSETEX @ EXAT 4000000000 FIELDS 1 % #",
    "XADD @ * f #",
    "APPEND @ #",
];

/// Bytes that cannot be compressed.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let step = |state: &u64| {
        Some(
            state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1),
        )
    };
    let states = std::iter::successors(Some(seed), step).skip(1);
    Vec::from_iter(states.map(|state| state.to_be_bytes()[0]).take(length))
}

fn fill(client: &mut Connection<'_>, command: &str, key: &str) {
    for number in 0..60 {
        let words = command.split(' ').map(|word| match word {
            "@" => key.into(),
            "%" => number.to_string(),
            "#" => format!("{key}{number:<10000}"),
            _ => word.to_owned(),
        });
        let () = client.call(Vec::from_iter(words));
    }
}

fn dump(client: &mut Connection<'_>, key: &str) -> Option<Vec<u8>> {
    client.call(&["DUMP", key])
}

fn together(client: &mut Connection<'_>, commands: &str) -> Vec<Value> {
    let () = client.run("MULTI").unwrap();
    for command in commands.split(';') {
        let () = client.run(command).unwrap();
    }
    client.run("EXEC").unwrap()
}

/// Deletes all keys. No stage may be left then.
fn assert_nothing_stays(nodes: &Nodes<'_>) {
    let () = nodes.connect(0).run("FLUSHALL").unwrap();
    nodes.wait(30 * SECOND);
    for member in nodes.ring.members.clone() {
        let held = nodes.ring.cluster().status(member).unwrap().store.bytes();
        assert!(held < 500_000, "n{member}: {held}");
    }
}

#[test]
fn long_values_of_each_type_are_swapped_copied_and_moved() {
    in_each_layout(&[], |nodes| {
        let client = &mut nodes.connect(0);
        for command in FILLS {
            fill(client, command, "a");
            fill(client, command, "b");
            let () = client.run("EXPIREAT a 4000000001").unwrap();
            let [a, b] = ["a", "b"].map(|key| dump(client, key));
            together(client, "RENAME a t;RENAME b a;RENAMENX t b");
            assert!(
                [&b, &a, &None]
                    .into_iter()
                    .eq(&["a", "b", "t"].map(|key| dump(client, key))),
                "{command}"
            );
            assert_eq!(client.run("EXPIRETIME a"), Ok(-1));
            assert_eq!(client.run("COPY b a"), Ok(0));
            assert_eq!(client.run("COPY b a REPLACE"), Ok(1));
            assert_eq!(client.run("MOVE a 1"), Ok(1));
            assert!(
                [&None, &a]
                    .into_iter()
                    .eq(&["a", "b"].map(|key| dump(client, key))),
                "{command}"
            );
            for command in ["DEL b", "SELECT 1"] {
                let () = client.run(command).unwrap();
            }
            assert!(dump(client, "a") == a, "{command}");
            assert_eq!(client.run("EXPIRETIME a"), Ok(4_000_000_001_u64));
            for command in ["DEL a", "SELECT 0"] {
                let () = client.run(command).unwrap();
            }
        }
        assert_nothing_stays(nodes);
    });
}

#[test]
fn commands_before_and_after_a_copy_change_only_their_own_key() {
    const SCRIPT: &str = "local count = redis.call('rpush', 'b', 'x')
        redis.call('rename', 'b', 'd')
        redis.call('copy', 'd', 'e')
        redis.call('rpush', 'e', redis.call('rpop', 'd') .. count)
        return redis.call('lindex', 'e', -1)";
    in_each_layout(&[], |nodes| {
        let client = &mut nodes.connect(0);
        let ends = |client: &mut Connection<'_>, key| -> Vec<String> {
            client.run(&format!("LRANGE {key} 60 -1")).unwrap()
        };
        fill(client, FILLS[0], "a");
        let () = client.run("WATCH a").unwrap();
        let commands =
            "RPUSH a 1;COPY a b;RPUSH b 2 3;RPUSH a 4;RENAME a c;EXPIRE c 500;LLEN b;LLEN c;LLEN a";
        assert_eq!(together(client, commands)[6..], [63, 62, 0].map(Value::Int));
        assert_eq!(ends(client, "b"), ["1", "2", "3"]);
        assert_eq!(ends(client, "c"), ["1", "4"]);
        assert_eq!(
            (client.run("TTL b"), client.run("PERSIST c")),
            (Ok(-1), Ok(1))
        );
        assert_eq!(client.call::<String>(&["EVAL", SCRIPT, "0"]), "x64");
        assert_eq!(ends(client, "d"), ["1", "2", "3"]);
        assert_eq!(ends(client, "e"), ["1", "2", "3", "x", "x64"]);
        // A copy of a copy, a command that needs the whole value, and a value that goes before the end.
        fill(client, FILLS[1], "s");
        let replies = together(
            client,
            "COPY s t;SADD t x;COPY t u;SINTERCARD 2 u t;RENAME c f;DEL f",
        );
        assert_eq!(replies[3], Value::Int(61));
        assert_eq!(client.run("EXISTS c f s t u"), Ok(3));
        let copies = "for i = 1, 4 do redis.pcall('copy', 'd', 'copy' .. i) end";
        let refused = redis::cmd("EVAL").arg(copies).arg(0).exec(client);
        assert_eq!(refused.unwrap_err().code(), Some("TOOBIG"));
        assert_eq!(client.run("EXISTS copy1"), Ok(0));
        assert_nothing_stays(nodes);
    });
}

/// Gives the keys `a` and `b` lists of 200 kB that begin with their names.
async fn fill_two(ring: &Deployed) {
    for key in ["a", "b"] {
        ring.must(0, &format!("RPUSH {key} {key} {}", "x".repeat(200_000)))
            .await;
    }
}

async fn firsts(ring: &Deployed, node: usize) -> String {
    let read = "MULTI;LINDEX a 0;LINDEX b 0;LLEN a;LLEN b;EXISTS t;EXEC";
    ring.must(node, read).await
}

const SWAP: &str = "MULTI;RENAME a t;RENAME b a;RENAME t b;EXEC";

#[test]
fn a_swap_is_whole_whenever_its_proxy_or_a_home_dies() {
    let outcomes = std::sync::Arc::new(std::sync::Mutex::new(std::collections::BTreeSet::new()));
    for step in 0..24 {
        let outcomes = std::sync::Arc::clone(&outcomes);
        with_ring(step, 4, &[], async move |ring| {
            ring.set_delay(1);
            fill_two(&ring).await;
            let [proxy, other] = ring.proxies;
            let victim = if step % 2 == 0 {
                proxy
            } else {
                ring.places("a")[0]
            };
            let kill = async {
                sleep(Duration::from_millis(3 * step)).await;
                ring.cluster_mut().kill(victim);
            };
            let swap = tokio::time::timeout(10 * SECOND, ring.send(proxy, SWAP));
            let (reply, ()) = Box::pin(join(swap, kill)).await;
            sleep(5 * SECOND).await;
            let found = firsts(&ring, other).await;
            let is_swapped = found == "b a 2 2 0";
            assert!(is_swapped || found == "a b 2 2 0", "{step}: {found}");
            assert!(is_swapped || reply.as_deref() != Ok("OK OK OK"), "{step}");
            outcomes
                .lock()
                .unwrap()
                .insert((victim == proxy, is_swapped));
        });
    }
    let outcomes = outcomes.lock().unwrap();
    assert!(
        outcomes.contains(&(true, false)) && outcomes.contains(&(true, true)),
        "{outcomes:?}"
    );
}

#[test]
fn scripts_of_many_nodes_swap_the_same_values_in_turn() {
    with_ring(0, 4, &[], async |ring| {
        ring.set_delay(1);
        fill_two(&ring).await;
        let script =
            "redis.call('rename','a','t')redis.call('rename','b','a')redis.call('rename','t','b')";
        let command = format!("EVAL {script} 3 a b t");
        let nodes = (0..15).map(|number| number % ring.spare);
        join_all(nodes.map(|node| Box::pin(ring.must(node, &command)))).await;
        assert_eq!(firsts(&ring, 0).await, "b a 2 2 0");
    });
}

#[test]
fn the_payload_of_a_full_collection_is_restored() {
    in_each_layout(&["max_value_bytes=256KiB"], |nodes| {
        let client = &mut nodes.connect(0);
        for (command, length) in [
            (&["RPUSH", "k"][..], 1_000),
            (&["ZADD", "k", "0"], 100),
            (&["APPEND", "k"], 4_096),
        ] {
            let mut seeds = 0..;
            for count in [100, 1] {
                // A string takes one part at a time.
                let count = if command[0] == "APPEND" { 1 } else { count };
                let mut add = || {
                    let mut add = redis::Cmd::new();
                    add.arg(&command[..2]);
                    for seed in seeds.by_ref().take(count) {
                        add.arg(&command[2..]).arg(noise(seed, length));
                    }
                    add.exec(client)
                };
                let refused = std::iter::repeat_with(&mut add).find_map(Result::err);
                assert_eq!(refused.unwrap().code(), Some("TOOBIG"));
            }
            let payload = dump(client, "k").unwrap();
            assert!(payload.len() > 256 << 10, "{command:?}: {}", payload.len());
            let () = client.call(("RESTORE", "copy", 0, &payload, "REPLACE"));
            assert!(dump(client, "copy") == Some(payload), "{command:?}");
            let () = client.run("DEL k").unwrap();
        }
    });
}

#[test]
fn similar_elements_make_a_short_payload() {
    with_nodes(3, &[3], &[], |nodes| {
        let client = &mut nodes.connect(0);
        let common = Vec::from_iter(noise(0, 1_000).iter().map(|byte| b'a' + byte % 26));
        let elements = (0..500).map(|number: u32| [&number.to_be_bytes(), &common[..]].concat());
        let elements = Vec::from_iter(elements);
        let () = client.call(("RPUSH", "k", &elements));
        let payload = dump(client, "k").unwrap();
        assert!(payload.len() < 500_000 / 6, "{}", payload.len());
        let () = client.call(("RESTORE", "copy", 0, &payload));
        assert!(client.run("LRANGE copy 0 -1") == Ok(elements));
    });
}

#[test]
#[ignore = "slow without optimisation"]
fn a_bitmap_grows_beyond_the_limit_of_an_argument() {
    with_nodes(4, &[4, 0, 1, 2, 3], &["max_value_bytes=auto"], |nodes| {
        let client = &mut nodes.connect(0);
        assert_eq!(client.run("SETBIT b 200000000 1"), Ok(0));
        assert_eq!(client.run("BITFIELD b SET u8 200000008 255"), Ok([0]));
        assert_eq!(client.run("SETRANGE b 25000002 a"), Ok(25_000_003));
        assert_eq!(client.run("BITCOUNT b"), Ok(12));
        assert_eq!(client.run("RENAME b c"), Ok(()));
        let home = nodes.ring.places("c")[0];
        nodes.ring.cluster_mut().kill(home);
        assert_eq!(client.run("BITPOS c 1 24000000"), Ok(200_000_000));
        assert_eq!(client.run::<Vec<u8>>("GET c").unwrap().len(), 25_000_003);
    });
}
