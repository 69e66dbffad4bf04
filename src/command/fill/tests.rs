//! The syntax, the rights, and updates that are repeated.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::{any, prop_assert, proptest};

use crate::{
    Change, Command, Context, FillClaim, FillUpdate, FillValue, Limit, Reply, State, Users, keys_in,
};
use quorate_core::model::{CacheEntry, Database, FillId, HlcTime, Millis, Tag, Version};
use quorate_core::resp::KeptRequest;

fn request(line: &str) -> KeptRequest {
    KeptRequest::of_words(&Vec::from_iter(
        ["QUORATE"].into_iter().chain(line.split(' ')),
    ))
}

fn id(number: u64) -> FillId {
    FillId::new(HlcTime(number), 0)
}

fn context(now: u64, limit: &Limit) -> Context<'_> {
    Context {
        now: Millis(now),
        lead: quorate_core::model::Lead::NONE,
        database: Database::default(),
        value_bytes_max: 200,
        bounds: &crate::Bounds::PLAIN,
        seed: now,
        limit,
    }
}

/// Applies an update at a time, to the record of a state.
fn apply(state: &mut State, update: &FillUpdate, now: u64) -> Reply {
    *state = State::of(Some(&state.record(Version::default())), Millis(now));
    update
        .apply(state, context(now, &Limit::at_once()))
        .unwrap_or_else(|error| error)
}

fn claim(caller: u64, is_for_string: bool) -> FillUpdate {
    let exclusive_for = Duration::from_millis(10);
    FillUpdate::Claim(FillClaim {
        caller: id(caller),
        exclusive_for,
        token_life: 10 * exclusive_for,
        tags: Bytes::new(),
        void: Vec::new(),
        is_for_string,
    })
}

fn store(caller: u64, token: &Reply, bytes: usize) -> FillUpdate {
    FillUpdate::Store(FillValue {
        caller: id(caller),
        token: token.fill_id().unwrap(),
        value: vec![b'v'; bytes].into(),
        fresh_until: Millis(500),
        expires_at: Millis(900),
    })
}

#[test]
fn wrong_arguments_are_explained() {
    let many = format!("FETCH k TAGS 17{}", " t".repeat(17));
    let long = format!("INVALIDATE TAGS {}", "t".repeat(257));
    for (line, why) in [
        ("FETCH", "'quorate|fetch'"),
        ("FETCH k LEASE", "syntax"),
        ("FETCH k LEASE 0", "LEASE must be between 1 and 3600000"),
        ("FETCH k WAIT -1", "WAIT must be between 0"),
        ("FETCH k WAIT soon", "not an integer"),
        ("FETCH k TAGS 2 a", "syntax"),
        ("FETCH k TAGS 9223372036854775807 a", "syntax"),
        ("FETCH k TAGS 1 a TAGS 1 b", "syntax"),
        (&many, "the number of tags must be between 0 and 16"),
        (&long, "the length of a tag"),
        ("FILL k t v", "'quorate|fill'"),
        ("FILL k t v STALE 1", "syntax"),
        ("FILL k t v PX 0", "PX must be"),
        ("FILL k t v PX 1 STALE 9223372036854775807", "STALE must be"),
        ("ABANDON k", "'quorate|abandon'"),
        ("INVALIDATE SOFT KEYS", "'quorate|invalidate'"),
        ("INVALIDATE SOFT TAGS t", "syntax"),
    ] {
        let error = Command::parse(request(line).args())
            .unwrap_err()
            .to_string();
        assert!(error.contains(why), "{line}: {error}");
    }
}

#[test]
fn rights_cover_every_key_and_tag() {
    let users = Users::parse("user default on nopass ~a* %R~r* %W~w* +@all -@dangerous").unwrap();
    let is_allowed = |line: &str| {
        let request = request(line);
        users
            .anonymous()
            .unwrap()
            .rights
            .check_parsed(&Ok(Command::parse(request.args()).unwrap()), request.args())
            .is_ok()
    };
    for line in [
        "fetch a tags 2 a r wait 0",
        "FILL a t v PX 1",
        "ABANDON a t",
        "INVALIDATE SOFT KEYS a w",
        "INVALIDATE TAGS a w",
    ] {
        assert!(is_allowed(line), "{line}");
    }
    for line in [
        "FETCH r",
        "FETCH w",
        "FETCH a WAIT 0 TAGS 2 a b",
        "FILL r t v PX 1",
        "ABANDON r t",
        "INVALIDATE KEYS a r",
        "INVALIDATE SOFT KEYS b",
        "INVALIDATE TAGS a r",
    ] {
        assert!(!is_allowed(line), "{line}");
    }
    assert_eq!(
        keys_in(request("INVALIDATE SOFT KEYS a b").args()).unwrap(),
        [b"a", b"b"]
    );
}

#[test]
fn a_retry_has_the_same_reply_but_brings_nothing_back() {
    let state = &mut State::default();
    let token = apply(state, &claim(1, false), 1);
    assert_eq!(apply(state, &claim(1, false), 2), token);
    assert_eq!(apply(state, &claim(2, false), 3), Reply::Nil);
    for (caller, is_stored) in [(3, true), (3, true), (4, false)] {
        assert_eq!(apply(state, &store(caller, &token, 1), 4), is_stored.into());
    }
    apply(state, &FillUpdate::Invalidate, 5);
    assert_ne!(apply(state, &claim(1, false), 6), token);
    assert_eq!(apply(state, &store(3, &token, 1), 7), false.into());
}

#[test]
fn a_token_is_passed_on_for_ten_turns() {
    let state = &mut State::default();
    let token = apply(state, &claim(0, false), 0);
    for caller in 1..10 {
        assert_eq!(apply(state, &claim(caller, false), 10 * caller), token);
    }
    assert_eq!(apply(state, &store(11, &token, 1), 100), false.into());
    assert!(state.is_missing());
}

#[test]
fn the_longest_value_can_be_replaced() {
    let state = &mut State::default();
    let token = apply(state, &claim(1, false), 1);
    std::assert_matches!(apply(state, &store(2, &token, 164), 2), Reply::Error(text) if text.starts_with("TOOBIG"));
    assert_eq!(apply(state, &store(2, &token, 163), 2), true.into());
    assert!(apply(state, &claim(3, false), 600).fill_id().is_some());
}

#[test]
fn a_placeholder_is_a_missing_key_that_any_write_voids() {
    let limit = &Limit::at_once();
    for (line, is_read) in [
        ("GET k", true),
        ("TYPE k", true),
        ("DEL k", false),
        ("GETDEL k", false),
        ("SET k v NX", false),
        ("SET k v XX", false),
        ("HSET k f v", false),
    ] {
        let state = &mut State::default();
        let change = Change::of(line);
        let token = apply(state, &claim(1, true), 1);
        assert_eq!(
            change.make(state, context(2, limit)),
            change.make(&mut State::default(), context(2, limit)),
            "{line}"
        );
        assert_eq!(
            apply(state, &store(1, &token, 1), 3),
            is_read.into(),
            "{line}"
        );
    }
}

#[test]
fn a_tag_stays_small_and_is_rarely_extended() {
    let mut tag = Tag::new(id(1), Millis(0));
    for key in 0..100 {
        tag.pin(key, Millis(1_000), Millis(0), 200);
        assert!(tag.encode().len() <= 200 && tag.expires_at() == Millis(1_000));
    }
    let writes = (0..1_000_000).filter(|&now| {
        let before = tag.expires_at();
        tag.keep(now, Millis(now + 60_000), Millis(now));
        tag.expires_at() != before
    });
    assert!(writes.count() < 100);
}

/// Images contain these bytes.
#[test]
fn the_stored_forms_stay_the_same() {
    let numbers = |all: &[u64]| Vec::from_iter(all.iter().flat_map(|number| number.to_le_bytes()));
    let tags = [&[21, 0, 0, 0], &numbers(&[8, 0])[..], b"\x01\0\0\0t"].concat();
    let stored = [
        &[1],
        &numbers(&[1, 0, 2, 0, 3, 4, 5])[..],
        &[0; 4],
        &numbers(&[9, 0, 6, 7]),
        &tags,
        b"value",
    ]
    .concat();
    let entry = CacheEntry::decode(&stored);
    let (token, filled) = entry.token.zip(entry.filled).unwrap();
    assert_eq!([token.id, token.caller, filled.caller], [1, 2, 9].map(id));
    assert_eq!(
        [
            token.issued,
            token.exclusive_until,
            token.expires_at,
            filled.fresh_until,
            filled.expires_at
        ],
        [3, 4, 5, 6, 7].map(Millis)
    );
    assert!(filled.value == b"value" && entry.tags().eq([(&b"t"[..], id(8))]));
    assert_eq!(entry.encode(), stored);
    let mut tag = Tag::new(id(8), Millis(1));
    tag.keep(0, Millis(2), Millis(1));
    tag.pin(4, Millis(3), Millis(1), 200);
    assert_eq!(tag.encode(), numbers(&[8, 0, 1, 2, 3, 4]));
    assert_eq!(Tag::decode(&tag.encode()), Some(tag));
}

proptest! {
    #[test]
    fn any_bytes_decode(bits in proptest::collection::vec(proptest::bool::weighted(0.1), 0..200), byte in any::<u8>()) {
        let bytes = Vec::from_iter(bits.iter().enumerate().map(|(at, bit)| u8::from(*bit) * if at == 0 { 1 } else { byte }));
        let entry = CacheEntry::decode(&bytes);
        prop_assert!(entry.tags().count() <= bytes.len());
        let encoded = entry.encode();
        prop_assert!(CacheEntry::decode(&encoded) == entry);
    }
}
