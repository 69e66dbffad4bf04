//! Streams against Valkey, clients that wait for them, and their way through files and other servers.

use std::time::Duration;

use quorate::env::SeededRng;
use redis::{Connection, Value};
use support::redis_server::Redis;
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, call, connect, eventually, expect, skipped};

use crate::deployed::{Deployed, MEMBER, OTHER_PROXY, PROXY};

#[test]
#[ignore = "slow: real processes"]
fn random_commands_have_the_replies_and_events_of_valkey() {
    let Some(valkey) = Redis::valkey(&["--notify-keyspace-events", "Ktgn"]) else {
        return skipped("streams", "valkey-server is not installed");
    };
    let ring = Deployed::own(&["notify_keyspace_events=Ktgn"]);
    let single = Cluster::start(1, &["notify_keyspace_events=Ktgn"]);
    let doors = [&ring.nodes[PROXY], &ring.nodes[MEMBER], &single.nodes[0]];
    for (seed, door) in (0..6).zip(doors.iter().cycle()) {
        let addresses = [&valkey.address, &door.resp];
        let mut both = addresses.map(|address| connect(address));
        let mut listeners = addresses.map(|address| connect(address));
        for (client, listener) in both.iter_mut().zip(&mut listeners) {
            call(client, "FLUSHALL");
            call(client, if seed < 3 { "HELLO 2" } else { "HELLO 3" });
            call(listener, "PSUBSCRIBE __keyspace@0__:*");
        }
        let rng = SeededRng::from_seed(seed);
        for step in 0..1_200 {
            let line = random_command(&rng, step);
            let [theirs, ours] = both
                .each_mut()
                .map(|client| without_times(&line, query(client, &line)));
            assert_eq!(ours, theirs, "seed {seed}, step {step}: {line:.300}");
        }
        for client in &mut both {
            call(client, "XADD end 1-1 f v");
        }
        let [theirs, ours] = listeners.each_mut().map(events_until_end);
        let first = ours
            .iter()
            .zip(&theirs)
            .position(|(one, other)| one != other);
        let near = |events: &[String]| events[first.unwrap_or(0).saturating_sub(3)..][..6].to_vec();
        assert!(
            ours == theirs,
            "seed {seed}: {:?}, not {:?}",
            near(&ours),
            near(&theirs)
        );
    }
}

fn query(client: &mut Connection, line: &str) -> Value {
    let words = Vec::from_iter(line.split(' '));
    client
        .send_packed_command(&redis::Cmd::new().arg(words).get_packed_command())
        .unwrap();
    client.recv_response().unwrap()
}

fn events_until_end(listener: &mut Connection) -> Vec<String> {
    let events = std::iter::repeat_with(|| format!("{:?}", listener.recv_response().unwrap()));
    events.take_while(|event| !event.contains(":end")).collect()
}

/// IDs are near the step, so that many commands find what they name.
fn random_command(rng: &SeededRng, step: u64) -> String {
    let below = |bound: u64| rng.next_u64() % bound;
    let one_of = |all: &[&'static str]| all[usize::try_from(below(all.len() as u64)).unwrap()];
    let template = match below(40) {
        0..16 => "XADD $k $new f $v",
        16 => one_of(RARE),
        _ => one_of(USUAL),
    };
    let words = template.split(' ').map(|word| match word {
        "$k" => one_of(&["a", "a", "a", "a", "b"]).to_owned(),
        "$g" => one_of(&["g", "g", "g", "h"]).to_owned(),
        "$c" => one_of(&["ann", "bo", "a"]).to_owned(),
        "$new" => format!("{}{}", step / 3 + 1, one_of(&["-*", "-*", "-*", "-1"])),
        "$id" => format!(
            "{}{}",
            (step / 3 + 1).saturating_sub(below(12)),
            one_of(&["", "-0", "-1"])
        ),
        "$old" => format!("{}{}", one_of(&["", "("]), below(step / 3 + 2)),
        "$n" => below(5).to_string(),
        "$many" => (20 + below(200)).to_string(),
        "$v" => one_of(&["v", "7", "-5000", "long text "])
            .replace(' ', "_")
            .repeat(1 + usize::from(below(4) == 0) * 30),
        word => word.to_owned(),
    });
    let line = Vec::from_iter(words).join(" ");
    match below(8) {
        0 if !line.contains("IDLE")
            && !line.starts_with("XINFO")
            && !line.starts_with("XPENDING") =>
        {
            format!("EVAL return(redis.pcall(unpack(ARGV))) 1 a {line}")
        }
        _ => line,
    }
}

/// Replaces what depends on the clock or on the memory layout of Valkey.
fn without_times(line: &str, reply: Value) -> Value {
    let is_varying = |name: &Value| {
        let names = ["idle", "inactive", "radix-tree-nodes", "radix-tree-keys"];
        names
            .iter()
            .any(|known| *name == Value::BulkString(known.as_bytes().to_vec()))
    };
    let blank = |value: Value| {
        if value == Value::Int(-1) {
            value
        } else {
            Value::Nil
        }
    };
    match reply {
        Value::Int(1_000_000_000_000..) => Value::Nil,
        Value::Map(pairs) => Value::Map(Vec::from_iter(pairs.into_iter().map(|(name, value)| {
            let value = if is_varying(&name) {
                blank(value)
            } else {
                without_times(line, value)
            };
            (name, value)
        }))),
        Value::Array(mut all) => {
            let is_delivery = matches!(&all[..], [_, _, Value::Int(_), Value::Int(_)])
                && line.starts_with("XPENDING");
            for place in 0..all.len() {
                let value = std::mem::replace(&mut all[place], Value::Nil);
                let varies =
                    (is_delivery && place == 2) || (place > 0 && is_varying(&all[place - 1]));
                all[place] = if varies {
                    blank(value)
                } else {
                    without_times(line, value)
                };
            }
            Value::Array(all)
        }
        reply => reply,
    }
}

const USUAL: &[&str] = &[
    "XADD $k MAXLEN ~ $many $new g $v h $v",
    "XADD $k NOMKSTREAM MAXLEN ~ $many LIMIT $many $new f $v",
    "XLEN $k",
    "XRANGE $k $old + COUNT $n",
    "XRANGE $k $id $id",
    "XREVRANGE $k $old - COUNT $n",
    "XDEL $k $id $id",
    "XREAD COUNT $n STREAMS $k $id",
    "XREAD STREAMS a b $id +",
    "XGROUP CREATE $k $g $id MKSTREAM",
    "XGROUP CREATECONSUMER $k $g $c",
    "XREADGROUP GROUP $g $c COUNT $n STREAMS $k >",
    "XREADGROUP GROUP $g $c COUNT $n STREAMS $k >",
    "XREADGROUP GROUP $g $c COUNT $n NOACK STREAMS $k >",
    "XREADGROUP GROUP $g $c COUNT $n STREAMS a b > $id",
    "XREADGROUP GROUP $g $c COUNT $n STREAMS $k $id",
    "XACK $k $g $id $id $id",
    "XPENDING $k $g",
    "XPENDING $k $g $old + $n",
    "XPENDING $k $g IDLE 500000 - + 9 $c",
    "XCLAIM $k $g $c 0 $id $id",
    "XCLAIM $k $g $c 0 $id $id IDLE 900000 RETRYCOUNT $n FORCE JUSTID",
    "XCLAIM $k $g $c 500000 $id $id LASTID $id",
    "XAUTOCLAIM $k $g $c 0 $old COUNT $n",
    "XAUTOCLAIM $k $g $c 500000 - COUNT 1 JUSTID",
    "XINFO GROUPS $k",
    "XINFO CONSUMERS $k $g",
    "XINFO STREAM $k",
    "XINFO STREAM $k FULL COUNT $n",
];
const RARE: &[&str] = &[
    "XTRIM $k MAXLEN $many",
    "XTRIM $k MINID $id",
    "XTRIM $k MAXLEN ~ $n",
    "XADD b MAXLEN 0 $new f v",
    "XSETID $k $id",
    "XSETID $k $id ENTRIESADDED $many MAXDELETEDID $id",
    "XGROUP SETID $k $g $id ENTRIESREAD $n",
    "XGROUP SETID $k $g $",
    "XGROUP DELCONSUMER $k $g $c",
    "XGROUP DESTROY $k h",
    "XDEL $k x",
    "XACK $k $g x",
    "XADD $k 0-0 f v",
    "XADD $k LIMIT 1 * f",
    "XRANGE $k (+ x",
    "DEL b",
    "COPY a b REPLACE",
    "TYPE $k",
    "OBJECT ENCODING $k",
    "GET $k",
];

#[test]
#[ignore = "slow: real processes"]
fn waiting_readers_are_served_in_order_through_any_node() {
    let cluster = Deployed::own(&[]);
    let mut writer = cluster.connect(OTHER_PROXY);
    call(&mut writer, "XGROUP CREATE s g $ MKSTREAM");
    let mut count = 0;
    let mut wait = |line: &str| {
        let mut waiter = cluster.connect(PROXY);
        waiter
            .send_packed_command(format!("{line}\r\n").as_bytes())
            .unwrap();
        count += 1;
        eventually("it waits", PATIENCE, || {
            cluster.metric(PROXY, "quorate_pop_waiters") == Some(count)
        });
        waiter
    };
    let mut reader = wait("XREAD BLOCK 0 STREAMS other s $ $");
    let mut consumers = ["a", "b", "c"].map(|name| {
        wait(&format!(
            "XREADGROUP GROUP g {name} COUNT 1 BLOCK 0 STREAMS s >"
        ))
    });
    let next = |waiter: &mut Connection| format!("{:?}", waiter.recv_response());
    call(&mut writer, "XADD s 1-1 job first");
    assert!(next(&mut reader).contains("first") && next(&mut consumers[0]).contains("first"));
    call(
        &mut writer,
        "EVAL redis.call('xadd',KEYS[1],'2-1','job','second') 2 s other",
    );
    assert!(next(&mut consumers[1]).contains("second"));
    call(&mut writer, "XGROUP DESTROY s g");
    assert!(next(&mut consumers[2]).contains("NOGROUP"));
    assert_eq!(query(&mut reader, "XREAD BLOCK 20 STREAMS s $"), Value::Nil);
}

#[test]
#[ignore = "slow: real processes"]
fn a_reader_of_new_entries_waits_through_a_take_over() {
    let mut cluster = Cluster::start(1, &[LOAD_TIMEOUT]);
    let (mut writer, mut reader) = (cluster.connect(0), cluster.connect(0));
    call(&mut writer, "XADD s 1-1 age old");
    reader
        .send_packed_command(b"XREAD BLOCK 0 STREAMS s $\r\n")
        .unwrap();
    eventually("it waits", PATIENCE, || {
        cluster.metric(0, "quorate_pop_waiters") == Some(1)
    });
    cluster.take_over(0);
    eventually("it has taken over", PATIENCE, || {
        cluster.log(0).contains("found an image")
    });
    call(&mut writer, "XADD s 2-1 age new");
    reader
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    let reply = format!("{:?}", reader.recv_response());
    assert!(reply.contains("new") && !reply.contains("old"), "{reply}");
    expect(&mut writer, "XLEN s", "2");
}

#[test]
#[ignore = "slow: real processes"]
fn streams_arrive_whole_from_a_server_a_saved_file_and_an_export() {
    let Some(valkey) = Redis::valkey(&[]) else {
        return skipped("import of streams", "valkey-server is not installed");
    };
    let source = &mut connect(&valkey.address);
    let rng = SeededRng::from_seed(7);
    (0..1_500).for_each(|step| drop(query(source, &random_command(&rng, step))));
    call(source, "XGROUP CREATE empty g 0 MKSTREAM");
    call(source, "SAVE");
    let (_, dir): (String, String) = redis::cmd("CONFIG")
        .arg(&["GET", "dir"])
        .query(source)
        .unwrap();
    let contents = |client: &mut Connection| {
        ["a", "b", "empty"].map(|key| {
            let line = format!("XINFO STREAM {key} FULL COUNT 0");
            // An imported consumer was last seen, and perhaps active, at the import.
            format!("{:?}", without_times(&line, query(client, &line))).replace("int(-1)", "nil")
        })
    };
    let expected = contents(source);
    let cluster = Deployed::shared();
    let node = format!("--node={}", cluster.nodes[PROXY].resp);
    let export = format!("{dir}/export.resp");
    for from in [
        format!("redis://{}", valkey.address),
        format!("{dir}/dump.rdb"),
        export.clone(),
    ] {
        call(&mut cluster.connect(MEMBER), "FLUSHALL");
        for args in [["import", &from, &node], ["export", &export, &node]] {
            let output = support::program().args(args).output().unwrap();
            assert!(output.status.success(), "{args:?}: {output:?}");
        }
        assert_eq!(contents(&mut cluster.connect(MEMBER)), expected, "{from}");
    }
}
