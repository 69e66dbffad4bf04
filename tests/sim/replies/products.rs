//! Replies and states that are a product of two inputs. `tests/processes/limits` measures the memory that they take.

use redis::{RedisResult, Value};

use super::nodes::{Connection, Nodes, in_each_layout, with_nodes};

#[test]
fn a_reply_that_has_no_room_changes_nothing() {
    in_each_layout(&[], |nodes| {
        (0..nodes.ring.spare).for_each(|node| make_small(nodes, node));
        let client = &mut nodes.connect(0);
        let value = "v".repeat(100_000);
        let () = client
            .run(&format!("HSETEX h EX 999 FIELDS 1 f {value}"))
            .unwrap();
        let get = |times| format!("HGETEX h PERSIST FIELDS {times}{}", " f".repeat(times));
        assert_eq!(code(client.run(&get(200))), "TOOBIG");
        for commands in [
            vec![get(200)],
            vec![get(50); 4],
            vec!["SET other 1".into(), get(900)],
        ] {
            let () = client.call("MULTI");
            for command in commands {
                let () = client.run(&command).unwrap();
            }
            assert_eq!(code(client.run("EXEC")), "TOOBIG");
        }
        assert!(client.run::<[i64; 1]>("HTTL h FIELDS 1 f").unwrap()[0] > 0);
        assert_eq!(client.run("EXISTS other"), Ok(0));
        assert_eq!(client.run(&get(3)), Ok(vec![value; 3]));
    });
}

#[test]
fn a_home_keeps_to_the_memory_of_the_node_that_has_asked() {
    with_nodes(3, &[3, 4], &["max_value_bytes=16MiB"], |nodes| {
        make_small(nodes, 3);
        let [small, large] = &mut [0, 1].map(|node| nodes.connect(node));
        let () = large.call(&["HSET", "h", "f", &"v".repeat(1_000_000)]);
        let get = format!("HGETEX h EX 999 FIELDS 18{}", " f".repeat(18));
        assert_eq!(code(small.run(&get)), "TOOBIG");
        assert_eq!(small.run("HTTL h FIELDS 1 f"), Ok([-1]));
        assert_eq!(large.run::<Vec<String>>(&get).unwrap().len(), 18);
    });
}

/// For 0.4.0; goes in 0.6.0.
#[test]
fn a_proxy_of_the_previous_release_never_gets_names_with_numbers() {
    with_nodes(3, &[3, 0], &[], |nodes| {
        let [proxy, member] = &mut [0, 1].map(|node| nodes.connect(node));
        set_previous(nodes, true);
        let repeated = deliver(member, "during");
        assert_eq!(proxy.run("XACK during g 1-1"), Ok(1));
        assert_eq!(
            proxy
                .run::<Vec<Value>>("XPENDING during g - + 99")
                .unwrap()
                .len(),
            19
        );

        set_previous(nodes, false);
        let numbered = deliver(member, "after");
        assert!(numbered < repeated / 5, "{numbered} of {repeated} bytes");

        set_previous(nodes, true);
        for command in ["XPENDING after g", "DUMP after", "COPY after copy"] {
            assert!(proxy.run::<Value>(command).is_err(), "{command}");
        }
        assert_eq!(
            member
                .run::<Vec<Value>>("XPENDING after g - + 99")
                .unwrap()
                .len(),
            20
        );
    });
}

fn make_small(nodes: &Nodes<'_>, node: usize) {
    let cluster = nodes.ring.cluster();
    let memory = cluster.status(node).unwrap().replica.memory();
    memory.set(Some(64 << 20));
}

fn set_previous(nodes: &Nodes<'_>, is_previous: bool) {
    let cluster = nodes.ring.cluster();
    let proxy = cluster.tag(nodes.ring.proxies[0]);
    cluster.network.set_previous(proxy, is_previous);
    let own = if is_previous {
        crate::previous::WIRE_VERSION
    } else {
        quorate::wire::WIRE_VERSION
    };
    let status = cluster.status(nodes.ring.proxies[0]).unwrap();
    status.replica.versions.set_own(own);
}

/// Delivers twenty entries to a consumer with a long name, and returns the memory of the stream.
fn deliver(client: &mut Connection<'_>, key: &str) -> usize {
    for number in 1..=20 {
        let () = client.run(&format!("XADD {key} 1-{number} f v")).unwrap();
    }
    let () = client.run(&format!("XGROUP CREATE {key} g 0")).unwrap();
    let read = format!("XREADGROUP GROUP g {} STREAMS {key} >", "c".repeat(1_000));
    let () = client.run(&read).unwrap();
    client.run(&format!("MEMORY USAGE {key}")).unwrap()
}

fn code(result: RedisResult<Value>) -> String {
    let error = result.and_then(Value::extract_error).map(drop).unwrap_err();
    error.code().unwrap().to_owned()
}
