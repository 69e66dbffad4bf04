//! Nodes that speak only the protocol of the previous release, as during an upgrade.
//!
//! They run today's code, but publish and negotiate the older version. A run fails if one of them sends or gets an operation,
//! a change, an answer or a refusal that this version lacks.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::command::Change;
use quorate::wire::{Answer, FrameReader, Operation, ResponseHeader, call, encode};
use serde::Serialize;
use serde::de::IgnoredAny;

use crate::broken::parse;
use crate::cluster::{Cluster, Memory, Node};
use crate::merging::plain_plan;
use crate::run::run_seed;

/// Whether the run of a seed has such nodes.
pub(crate) const fn is_in(seed: u64) -> bool {
    seed % 7 >= 5
}

/// Whether a node runs the previous release now. Half of the nodes begin with it, and each restart switches.
pub(crate) fn runs_it(node: &Node) -> bool {
    let digit = node.id.as_str().bytes().next_back().unwrap();
    (u64::from(digit) + node.epoch).is_multiple_of(2)
}

thread_local! {
    /// Each run has a thread of its own. A panic in the task of a message would look like its loss.
    static UNREADABLE: Cell<Option<String>> = const { Cell::new(None) };
}

/// Remembers a failed check until the end of the run.
pub(crate) fn note(checked: Result<(), String>) {
    if let Err(message) = checked {
        UNREADABLE.set(Some(message));
    }
}

pub(crate) fn assert_all_were_readable() {
    assert_eq!(
        UNREADABLE.take(),
        None,
        "protocol {WIRE_VERSION} lacks this message"
    );
}

pub(crate) fn check_request(request: &Bytes) -> Result<(), String> {
    for operation in parse(request).1 {
        check(&operation, OPERATIONS)?;
        if let Operation::Update(call::Update { updates, .. }) = operation {
            let changes: Vec<Change> = FrameReader::new(updates.changes)
                .read()
                .expect("well-formed changes");
            if let Some(new) = changes
                .iter()
                .find(|change| change.wire_version() > WIRE_VERSION)
            {
                return Err(format!("{new:?}"));
            }
        }
    }
    Ok(())
}

pub(crate) fn check_response(response: &Bytes) -> Result<(), String> {
    let mut reader = FrameReader::new(response);
    let header: ResponseHeader<'_> = reader.read().expect("a well-formed response");
    (0..header.count).try_for_each(|_| match reader.read().expect("a well-formed answer") {
        Answer::Refused(refusal) => check(&refusal, REFUSALS),
        answer => check(&answer, ANSWERS),
    })
}

/// A variant is encoded as its name, or as a map from its name to its fields.
fn check(variant: &(impl Serialize + std::fmt::Debug), known: &str) -> Result<(), String> {
    let mut bytes = Vec::new();
    encode(variant, &mut bytes);
    let name = FrameReader::new(&bytes)
        .read_own::<&str>()
        .unwrap_or_else(|_| {
            let map: BTreeMap<&str, IgnoredAny> = FrameReader::new(&bytes).read_own().unwrap();
            map.into_keys().next().unwrap()
        });
    if known.split(' ').any(|known| known == name) {
        Ok(())
    } else {
        Err(format!("{variant:?}"))
    }
}

#[test]
fn an_unknown_operation_is_noticed() {
    for operation in [
        Operation::Census,
        Operation::Permit(call::Permit { epoch: 1, disk: 2 }),
    ] {
        assert_eq!(check(&operation, OPERATIONS), Ok(()));
        assert_eq!(check(&operation, "r w"), Err(format!("{operation:?}")));
    }
}

#[test]
fn a_ring_names_its_older_node_and_speaks_its_protocol_until_it_is_upgraded() {
    run_seed(5, async {
        let mut cluster = Cluster::start(5, 3, plain_plan());
        for (oldest, named) in [
            (WIRE_VERSION, &["n1"][..]),
            (quorate::wire::WIRE_VERSION, &[]),
        ] {
            tokio::time::sleep(std::time::Duration::from_secs(3)).await;
            let status = cluster.status(0).unwrap();
            assert_eq!(status.replica.versions.oldest(), oldest);
            assert_eq!(
                Vec::from_iter(status.ring().await.older.into_iter().map(|older| older.id)),
                named
            );
            cluster.kill(1);
            cluster.start_node(1, &Memory::Kept);
        }
    });
}

pub(crate) const WIRE_VERSION: u32 = 16;
// The names of the variants in that version.
const OPERATIONS: &str = "A B C Cs D E F G H Hc Hn Hp Hr I J K Ks L M N O P Q R S T U W X Y Z a b c d e et f fl g ga gq h i j k kf kr l ls m ms n o p pd pl px q r rn rq s si sv sw t u v w wa x y z";
const ANSWERS: &str = "A B D E G H I J K L M N O P Ps Pu R S Us W X Y Z a b c d e f g ga h i k l ls m n o p px q r rq s si sv t u v w wa x y z";
const REFUSALS: &str = "B M NS V b c d f g l m o r v";
