//! The encodings that wire version 14 has added, as release 0.2.0 sends them.

use std::fmt::Debug;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::*;
use crate::model::Record;
use crate::model::{ChannelKind, PartitionId, Stamp, Summary};

const KEY: bytes::Bytes = bytes::Bytes::from_static(b"key");
const NODE: NodeTag = NodeTag(3);
const VERSION: Version = from_wire((0x1234, 5));
const STAMP: Stamp = Stamp {
    value: VERSION,
    expiry: from_wire((0x1235, 6)),
};

#[test]
fn frames_of_version_14_stay_the_same() {
    let text = [operations(), leases(), marks(), watches(), others()]
        .concat()
        .concat();
    assert_eq!(text, include_str!("frames-14.txt"), "{text}");
}

#[test]
fn the_origin_and_the_mark_of_a_record_are_skipped() {
    let bytes = b"\x83\x00\x92\xcd\x12\x34\x05\x06\x07\x07\xc3";
    let record: WireRecord<'_> = FrameReader::new(bytes).read().unwrap();
    assert_eq!(record, RecordRef::from(&Record::tombstone(VERSION)).into());
}

/// The name of a variant or a type, and its bytes.
pub(super) fn line(item: &(impl Serialize + Debug)) -> String {
    let name = format!("{item:?}");
    let name = name.split(['(', ' ']).next().unwrap();
    let bytes = String::from_iter(encoded(item).iter().map(|byte| format!("{byte:02x}")));
    format!("{name} {bytes}\n")
}

/// The line of something that travels inside an operation or an answer. It must also be read back whole.
pub(super) fn payload<T: Serialize + DeserializeOwned + Debug>(item: &T) -> String {
    let read: T = FrameReader::new(&encoded(item)).read_own().unwrap();
    assert_eq!(format!("{read:?}"), format!("{item:?}"));
    line(item)
}

fn encoded(item: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    encode(item, &mut out);
    out
}

pub(super) fn summary() -> Summary {
    Record::tombstone(VERSION).summary()
}

fn operations() -> Vec<String> {
    let key = Bytes::new(b"key");
    let tombstone = Record::tombstone(VERSION);
    let mut offer = WireProposal::new((&tombstone).into(), b"lineage");
    offer.own = Some(key);
    let message = |onward| {
        Operation::Message(WireMessage {
            id: Some((NODE, 1)),
            kind: ChannelKind::Shard,
            channel: key,
            text: key,
            onward,
            is_probe: true,
        })
    };
    let operations = [
        Operation::Accept(call::Accept {
            key,
            proposal: offer,
            ring: 4,
        }),
        Operation::AcceptChanges(call::AcceptChanges {
            key,
            proposal: offer,
            base: STAMP,
            ring: 4,
        }),
        Operation::AwaitCopies(call::AwaitCopies { hashes: key }),
        Operation::RecallCopies(call::RecallCopies { key }),
        message(Onward::Clients),
        message(Onward::Nobody),
        Operation::Proxy(call::Proxy { request: key }),
        Operation::Gather(call::Gather { question: key }),
        Operation::Query(call::Query { key, queries: key }),
        Operation::QueryLarge(call::QueryLarge { key, queries: key }),
        Operation::List(call::List { request: key }),
        Operation::Watch(call::Watch { request: key }),
        Operation::Survey(call::Survey {
            topic: SurveyTopic::Evictions,
        }),
    ];
    let answers = [
        Answer::Proxy(key),
        Answer::Surveys(key),
        Answer::Replies(summary(), Some(key)),
        Answer::Listed(key),
        Answer::Watch(key),
    ];
    Vec::from_iter(operations.iter().map(line).chain(answers.iter().map(line)))
}

const POSITION: RecallPosition = RecallPosition {
    session: 1,
    number: 2,
};

fn leases() -> Vec<String> {
    let renewal = Renewal {
        holder: NODE,
        ring: 4,
        session: Some(1),
        applied: 2,
    };
    let wanted = WantedGrant {
        key: KEY,
        with_value: false,
        only_live: true,
    };
    let recalls = StandingRecalls {
        position: POSITION,
        keys: vec![(7, STAMP)],
    };
    let requests = [
        LeaseRequest::Renew(renewal, vec![wanted]),
        LeaseRequest::RenewStanding(StandingRenewal {
            holder: NODE,
            ring: 4,
            attempt: 5,
            applied: Some(POSITION),
            clock: Millis(6),
            round_trip_ms: Some(7),
            keyspaces: [("hot:", true)].into_iter().collect(),
        }),
        LeaseRequest::RecallStanding(NODE, Some(recalls.clone())),
        LeaseRequest::EndStanding(NODE, 1),
        LeaseRequest::Settled(vec![SettledNotice {
            hash: 7,
            stamp: STAMP,
            holders: vec![NODE],
        }]),
    ];
    let mut lines = Vec::from_iter(requests.iter().map(payload));
    lines.push(payload(&StandingRenewed {
        recalls,
        clock: HlcTime(8),
    }));
    lines.push(payload(&Renewed {
        session: 1,
        recalls: vec![(2, 7)],
        grants: vec![Some(Granted {
            held: Some(summary()),
            value: Some(KEY),
            is_long: true,
        })],
    }));
    lines
}

fn marks() -> Vec<String> {
    let own = OwnMarks {
        cached: vec![CachedMark {
            hash: 7,
            number: 1,
            holder: Some(NODE),
        }],
        reports: HomeReports {
            home: NodeTag(1),
            writer: NodeTag(2),
            position: Some(POSITION),
            holders: vec![(NODE, 4)],
            keys: vec![KeyReport {
                hash: 7,
                held: Some(STAMP),
                counts: true,
                is_written: false,
                unaware: 5,
                recalled: None,
            }],
        },
    };
    vec![payload(&LeaseMarks {
        headroom: None,
        recalls: vec![(NODE, 1)],
        restarted: Some((NODE, 2)),
        own: Some(own),
    })]
}

fn watches() -> Vec<String> {
    let watcher = Watcher {
        writer: NODE,
        round: 1,
    };
    let id = WatchId {
        is_queue: true,
        hash: 7,
    };
    let position = PrefixPosition {
        log: 1,
        next: 2,
        issued: Duration::new(3, 4),
    };
    let state = Some(WatchedState {
        stamp: STAMP,
        kind: Some(Kind::Hash),
        is_locked: false,
        expires_at: Some(Millis(9)),
    });
    let edits = WatchEdits {
        wanted: vec![WantedWatch {
            key: KEY,
            ticket: 2,
            waits_since: Some(3),
        }],
        dropped: vec![(id, 4)],
        clock: Millis(5),
    };
    let requests = [
        WatchRequest::Keys(watcher, edits),
        WatchRequest::Poll(watcher, 2, 3),
        WatchRequest::End(watcher),
        WatchRequest::Prefixes(vec![KEY], Some(position), true),
    ];
    let notice = WatchNotice {
        id,
        ticket: 2,
        state,
        is_last: true,
    };
    let replies = [
        WatchReply::Keys(1, vec![state, None]),
        WatchReply::Notices(vec![Some(notice), None]),
        WatchReply::Changes(position, Some(vec![(KEY, state)])),
    ];
    let requests = requests.iter().map(payload);
    Vec::from_iter(requests.chain(replies.iter().map(payload)))
}

fn others() -> Vec<String> {
    vec![
        payload(&OwnPromise {
            held: Some(STAMP),
            expires_at: Some(Millis(9)),
            floor: from_wire((1, 2)),
            results: VERSION,
            flushes: 4,
        }),
        payload(&KeysRequest {
            query: KeyQuery {
                database: 1,
                pattern: Some(KEY),
                kind: None,
            },
            partitions: vec![PartitionId(2)],
            from: 3,
            count: 4,
        }),
        payload(&ListedKeys {
            keys: vec![(1, KEY, summary())],
            covered: 2,
            until: Some(3),
        }),
        payload(&NodeCensus {
            epoch: 1,
            disk: 2,
            sources: vec![3],
            permits: Some(vec![NODE]),
            has_leases: true,
            saw_reopening: false,
            is_proven: true,
        }),
    ]
}
