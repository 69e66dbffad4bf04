//! The encodings that wire version 16 has added, as release 0.4.0 sends them.

use super::version_14::{line, payload};
use super::*;
use crate::model::{Headroom, TransactionId};

#[test]
fn frames_of_version_16_stay_the_same() {
    let text = [operations(), payloads()].concat().concat();
    assert_eq!(text, include_str!("frames-16.txt"), "{text}");
}

fn operations() -> Vec<String> {
    let key = Bytes::new(b"key");
    let inner = Bytes::new(b"inner");
    let id = TransactionId {
        coordinator: NodeTag(3),
        slot: 4,
        number: 5,
    };
    let updates = WireUpdates {
        coordinator: NodeTag(1),
        sequence: 2,
        begun: HlcTime(3),
        until: HlcTime(4),
        is_open: false,
        value_bytes: 5,
        changes: inner,
        is_near: true,
    };
    let all = [
        Operation::StopCensus,
        Operation::Run(call::Run { forwarded: inner }),
        Operation::EndTerm(call::EndTerm { id, gap_us: 6 }),
        Operation::Update(call::Update { key, updates }),
    ];
    all.iter().map(line).collect()
}

fn payloads() -> Vec<String> {
    let renewal = Renewal {
        holder: NodeTag(3),
        ring: 4,
        session: Some(1),
        applied: 2,
    };
    let wanted = [
        LeaseWanted::Read(7),
        LeaseWanted::Written,
        LeaseWanted::Nothing,
    ];
    let keys = wanted.map(|wanted| (bytes::Bytes::from_static(b"key"), wanted));
    let intents = [
        StopIntent::Starts,
        StopIntent::Stays,
        StopIntent::Waits,
        StopIntent::Goes,
    ];
    let mut lines = vec![
        payload(&LeaseRequest::RenewLasting(renewal, 5, keys.into())),
        payload(&SurveyTopic::KeySums),
        payload(&Headroom::UNLIMITED),
    ];
    lines.extend(intents.iter().map(payload));
    lines
}
