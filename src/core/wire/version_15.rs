//! The encodings that wire version 15 has added, as release 0.3.0 sends them.

use super::version_14::{line, payload, summary};
use super::*;
use crate::model::Record;

#[test]
fn frames_of_version_15_stay_the_same() {
    let text = [operations(), answers(), surveys()].concat().concat();
    assert_eq!(text, include_str!("frames-15.txt"), "{text}");
}

fn operations() -> Vec<String> {
    let key = Bytes::new(b"key");
    let inner = Bytes::new(b"inner");
    let id = RepliesId {
        coordinator: NodeTag(3),
        sequence: 4,
        at: HlcTime(0x1234),
    };
    let all = [
        Operation::KeepReplies(call::KeepReplies {
            key,
            id,
            outcome: inner,
        }),
        Operation::FetchReplies(call::FetchReplies { key, id }),
        Operation::Read(call::Read { key }).or_final(),
        Operation::Summary(call::Summary { key }).or_final(),
        Operation::Query(call::Query {
            key,
            queries: inner,
        })
        .or_final(),
        Operation::ReadLarge(call::ReadLarge { key }).or_final(),
        Operation::QueryLarge(call::QueryLarge {
            key,
            queries: inner,
        })
        .or_final(),
        Operation::Report(call::Report { hashes: inner }),
        Operation::Settled(call::Settled { notices: inner }),
    ];
    all.iter().map(line).collect()
}

fn answers() -> Vec<String> {
    let stream = Record {
        kind: Kind::Stream,
        ..Record::value(from_wire((0x1234, 5)), None, "entries".into())
    };
    let all = [
        Answer::Final(FinalAnswer::Record(RecordRef::from(&stream).into())),
        Answer::Final(FinalAnswer::Summary(summary())),
        Answer::Final(FinalAnswer::Replies(summary(), Some(Bytes::new(b"inner")))),
        Answer::Refused(Refusal::NoScript),
    ];
    all.iter().map(line).collect()
}

fn surveys() -> Vec<String> {
    vec![
        payload(&SurveyTopic::NamedClients),
        payload(&ClientAddresses {
            resp: ("host".to_owned(), 6379),
            sentinel: Some(("host".to_owned(), 26379)),
            is_cluster: true,
            has_tls: false,
            serves: true,
        }),
        payload(&NamedClient {
            id: 1,
            is_subscriber: true,
            fields: "name=worker".to_owned(),
        }),
    ]
}
