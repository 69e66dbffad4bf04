//! Keyspace notifications: messages about what happens to keys.

use std::time::Duration;

use quorate::command::commands;
use redis::Commands;
use support::events::{BLOCKING, COMMANDS, NEWER, STREAMS, next, wants};
use support::{Cluster, PATIENCE, eventually};

#[test]
fn a_node_alone_tells_of_evicted_keys() {
    let cluster = Cluster::start(1, &["max_memory=96MiB", "cache=all"]);
    let (mut reader, mut writer) = (cluster.connect(0), cluster.connect(0));
    wants(&mut writer, "Ke");
    let mut messages = reader.as_pubsub();
    messages.psubscribe("__keyspace@0__:*").unwrap();
    let mut written = 0;
    eventually("a key was evicted", PATIENCE, || {
        for _ in 0..100 {
            let () = writer
                .set(format!("key:{written}"), vec![b'v'; 100_000])
                .unwrap();
            written += 1;
        }
        let message = next(&mut messages, Duration::from_millis(1));
        let Some(message) = message else {
            return false;
        };
        let key = message
            .strip_prefix("__keyspace@0__:")
            .and_then(|rest| rest.strip_suffix(" evicted"));
        let key = key.unwrap_or_else(|| panic!("{message}"));
        let is_there: bool = writer.exists(key).unwrap();
        !is_there
    });
}

#[test]
fn the_events_of_all_commands_on_keys_are_tested() {
    let tested = COMMANDS
        .split('|')
        .chain(BLOCKING.split('|'))
        .chain(STREAMS.split('|'));
    let tested = tested.chain(NEWER.map(|(command, _)| command));
    let tested: Vec<_> = tested
        .map(|command| command.split(' ').next().unwrap().to_lowercase())
        .collect();
    for facts in commands() {
        let has_keys = facts.first_key > 0 || facts.flags.contains(&"movablekeys");
        if has_keys && !["scripting", "pubsub", "transactions"].contains(&facts.group) {
            assert!(
                tested.iter().any(|name| name == facts.name),
                "{}",
                facts.name
            );
        }
    }
}
