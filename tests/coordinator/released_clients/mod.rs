//! Replays what the native client of the previous release has sent, and compares the answers with those that it has accepted.
//!
//! `tests/upgrade/run clients` runs the clients themselves. After a change of the answers that they pass,
//! `tests/upgrade/run record` writes the file in this folder again.

mod exchange;
mod record;

use std::mem::discriminant;
use std::path::{Path, PathBuf};

use quorate::command::{Change, Reply};
use quorate::msgpack::decode;
use quorate::ring::Phase;
use quorate::wire::{Answer, FrameReader, LENGTH_BYTES, LeaseMarks, OlderClient, ResponseHeader};
use serde_json::Value;
use tokio::time::sleep_until;

use self::exchange::Exchange;
use super::*;

/// The previous release, and the wire version of its client.
const RELEASES: [(&str, u32); 1] = [("2353c733", 16)];
/// How many rounds of `tests/upgrade/client.rs` are recorded.
const ROUNDS: i64 = 2;

#[tokio::test(start_paused = true)]
async fn each_gets_the_answers_that_it_knows_and_its_updates_take_effect() {
    for (release, wire_version) in RELEASES {
        let ring = ring_for_clients().await;
        let recorded = std::fs::read_to_string(file_of(release)).unwrap();
        let exchanges = Vec::from_iter(recorded.lines().map(Exchange::parse));
        assert!(exchanges.len() > 100, "{release}: {}", exchanges.len());
        let responses = replay(&ring, wire_version, &exchanges).await;
        for (line, (exchange, response)) in (1..).zip(exchanges.iter().zip(responses)) {
            let place = format!("{release}.txt:{line}");
            compare(&exchange.response, &response[LENGTH_BYTES..], &place);
        }
        for (key, command, expected) in [
            ("count", "INCRBY key 0", ROUNDS),
            ("hash", "HINCRBY key count 0", ROUNDS),
            ("list", "LLEN key", ROUNDS),
            ("script:0", "INCRBY key 0", 1),
            ("moved", "STRLEN key", 0),
        ] {
            let request = Request {
                key: key.into(),
                action: Action::Update(Change::of(command)),
                level: Level::Quorum,
                is_sloppy: false,
            };
            let ran = ring.nodes[0].coordinator.run(vec![request]).await;
            let expected = Outcome::Updated(Reply::Integer(expected));
            assert_eq!(ran.outcomes, [expected], "{release}: {key}");
        }
        ring.tasks.stop();
    }
}

/// Three members in their first epoch, at the addresses where they listen during a recording.
async fn ring_for_clients() -> Ring {
    let ring = Ring::new(3, 2, 2);
    let members = ring.nodes.iter().zip(11_479..).map(|(node, port)| Member {
        quic: ([127, 0, 7, 9], port).into(),
        ..member(&node.id)
    });
    let view = ring.view.turn(1, Phase::Stable, members.collect());
    let view = Arc::new(view.with_ring_id(1));
    for node in &ring.nodes {
        node.view.send_replace(Arc::clone(&view));
    }
    settle().await;
    ring
}

/// Gives each request to its node at the recorded time. Returns the response frames.
async fn replay(ring: &Ring, wire_version: u32, exchanges: &[Exchange]) -> Vec<Vec<u8>> {
    for node in &ring.nodes {
        node.parts.peer_server.on_older_clients(vec![OlderClient {
            wire_version,
            name: "client".to_owned(),
            address: [127, 0, 0, 1].into(),
        }]);
    }
    let mut responses = Vec::new();
    for exchange in exchanges {
        sleep_until(ring.started + exchange.at).await;
        let server = &ring.nodes[exchange.node].parts.client_server;
        let mut response = Vec::new();
        let late = server.serve(NodeTag::default(), &exchange.request, &mut response);
        let late = late.unwrap();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        ring.tasks.spawn(async move {
            if let Some(late) = late {
                response = late.await;
            }
            sender.send(response).unwrap();
        });
        responses.push(receiver);
    }
    futures_util::future::try_join_all(responses).await.unwrap()
}

fn compare(recorded: &[u8], present: &[u8], place: &str) {
    assert_eq!(recorded[0], present[0], "{place}: fields of the header");
    let mut readers = [recorded, present].map(FrameReader::new);
    let [then, now]: [ResponseHeader<'_>; 2] = readers.each_mut().map(|of| of.read().unwrap());
    assert_eq!(marks(&then), marks(&now), "{place}");
    let same_times = ResponseHeader {
        clock: then.clock,
        leases: then.leases,
        ..now
    };
    assert_eq!(then, same_times, "{place}");
    for _ in 0..then.count {
        match readers.each_mut().map(|of| of.read().unwrap()) {
            // An empty description means that the client knows it.
            [Answer::Described(then, _), Answer::Described(now, _)] => {
                if !then.is_empty() {
                    let [then, now] = [then, now].map(|text| decode(text).unwrap());
                    assert_has_fields(&then, &now, place);
                }
            }
            // Which changes a poll finds depends on what has arrived within the same millisecond.
            [then @ Answer::Changes(..), now] => {
                assert_eq!(discriminant(&then), discriminant(&now), "{place}: {now:?}");
            }
            [then, now] => assert_eq!(then, now, "{place}"),
        }
    }
    if !matches!(
        first_answer(recorded),
        Answer::Described(..) | Answer::Changes(..)
    ) {
        // Today's decoder would also take a new field that the client cannot read.
        assert_eq!(
            without_origins(answers(recorded)),
            answers(present),
            "{place}"
        );
    }
}

/// The marks of a response, without the time that sessions have left: a recording is made in real time.
fn marks(header: &ResponseHeader<'_>) -> Option<LeaseMarks> {
    let mut marks = LeaseMarks::decode(header.leases?).unwrap();
    if let Some(own) = &mut marks.own {
        own.reports.holders.iter_mut().for_each(|of| of.1 = 0);
    }
    Some(marks)
}

/// A record with an origin was a map that began with its version. Now it is the array that the client reads too.
fn without_origins(answers: &[u8]) -> Vec<u8> {
    let is_map = |bytes: &[u8]| bytes[0] >> 4 == 8 && bytes[1..] == [0, 0x92, 0xcf];
    if !answers.windows(4).any(is_map) {
        return answers.to_vec();
    }
    let mut reader = FrameReader::new(answers);
    let mut encoded = Vec::new();
    while let Ok(answer) = reader.read::<Answer<'_>>() {
        quorate::wire::encode(&answer, &mut encoded);
    }
    encoded
}

fn first_answer(response: &[u8]) -> Answer<'_> {
    FrameReader::new(answers(response)).read().unwrap()
}

/// The bytes after the header.
fn answers(response: &[u8]) -> &[u8] {
    let header: ResponseHeader<'_> = FrameReader::new(response).read().unwrap();
    let mut encoded = Vec::new();
    quorate::wire::encode(&header, &mut encoded);
    &response[encoded.len()..]
}

/// A description may gain fields, and the versions in it may rise. `is_sloppy` has another default, and `sloppy` is optional.
fn assert_has_fields(recorded: &Value, present: &Value, place: &str) {
    match recorded {
        Value::Object(fields) => {
            for (name, value) in fields
                .iter()
                .filter(|(name, _)| !name.starts_with("oldest_") && !name.ends_with("sloppy"))
            {
                let found = present.get(name);
                let found = found.unwrap_or_else(|| panic!("{place}: {name} is missing"));
                assert_has_fields(value, found, place);
            }
        }
        Value::Array(items) => {
            assert_eq!(
                Some(items.len()),
                present.as_array().map(Vec::len),
                "{place}"
            );
            for (number, item) in items.iter().enumerate() {
                assert_has_fields(item, &present[number], place);
            }
        }
        plain => assert_eq!(plain, present, "{place}"),
    }
}

fn file_of(release: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/coordinator/released_clients");
    dir.join(format!("{release}.txt"))
}
