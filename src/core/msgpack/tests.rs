use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde::de::IgnoredAny;
use serde_bytes::ByteBuf;

use super::*;

/// Has every shape that serde knows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Value {
    Unit,
    Newtype(Wrapped),
    Numbers(u8, i16, u64, i64, u128, i128),
    Fields {
        flag: bool,
        time: Duration,
        address: SocketAddr,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        last: Option<char>,
    },
    Fraction(f32, f64),
    Empty((), Marker),
    Blobs(ByteBuf, Vec<u8>),
    List(Vec<Self>),
    Map(BTreeMap<String, Option<Self>>),
    Inner(Box<Self>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Wrapped(String);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Marker;

fn values() -> impl Strategy<Value = Value> {
    let plain = prop_oneof![
        Just(Value::Unit),
        Just(Value::Empty((), Marker)),
        any::<String>().prop_map(|text| Value::Newtype(Wrapped(text))),
        any::<(u8, i16, u64, i64, u128, i128)>()
            .prop_map(|(a, b, c, d, e, f)| Value::Numbers(a, b, c, d, e, f)),
        any::<(bool, u32, [u8; 4], Option<char>)>().prop_map(|(flag, ms, ip, last)| {
            Value::Fields {
                flag,
                time: Duration::from_millis(ms.into()),
                address: (ip, 7).into(),
                last,
            }
        }),
        (-1e9_f32..1e9, -1e99..1e99).prop_map(|(short, long)| Value::Fraction(short, long)),
        any::<Vec<u8>>().prop_map(|bytes| Value::Blobs(bytes.clone().into(), bytes)),
    ];
    plain.prop_recursive(4, 40, 20, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..20).prop_map(Value::List),
            btree_map("[a-z]{0,3}", prop::option::of(inner.clone()), 0..20).prop_map(Value::Map),
            inner.prop_map(|value| Value::Inner(Box::new(value))),
        ]
    })
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(value, &mut bytes);
    bytes
}

proptest! {
    #[test]
    fn values_survive_both_encodings(first in values(), second in values()) {
        let both = [encoded(&first), encoded(&second)].concat();
        let mut decoder = Decoder::new(&both);
        prop_assert!(decoder.read::<IgnoredAny>().is_ok());
        prop_assert_eq!(decoder.read::<Value>().unwrap(), second);
        prop_assert!(decoder.read::<IgnoredAny>().is_err());
        prop_assert_eq!(&decode::<Value>(&both).unwrap(), &first);
        prop_assert_eq!(decode::<Value>(&encode_named(&first)).unwrap(), first);
    }

    #[test]
    fn damaged_input_is_refused_or_read_as_rmp_serde_reads_it(
        value in values(),
        place in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        for mut bytes in [encoded(&value), encode_named(&value)] {
            let place = place.index(bytes.len());
            prop_assert!(decode::<Value>(&bytes[..place]).is_err());
            bytes[place] = byte;
            if let Ok(ours) = decode::<Value>(&bytes) {
                let theirs = rmp_serde::from_slice::<Value>(&bytes).unwrap();
                // As text, because a float may have become NaN.
                prop_assert_eq!(format!("{ours:?}"), format!("{theirs:?}"));
            }
        }
    }
}

#[test]
fn a_byte_string_and_an_array_of_numbers_stand_for_each_other() {
    let swapped = encoded(&(vec![1_u8, 2], ByteBuf::from([3, 4]), 5));
    let (bytes, numbers, last): (ByteBuf, Vec<u8>, u8) = decode(&swapped).unwrap();
    assert_eq!(bytes, [1, 2]);
    assert_eq!(numbers, [3, 4]);
    assert_eq!(last, 5);
}

#[test]
fn surplus_items_and_missing_content_are_refused() {
    assert!(decode::<(u8, u8)>(&encoded(&(1, 2, 3))).is_err());
    assert!(decode::<Value>(&encoded(&"Inner")).is_err());
}

#[test]
fn nesting_is_limited_for_collections_and_for_variants() {
    for level in [&b"\x81\xa4List\x91"[..], b"\x81\xa5Inner"] {
        let nested = |levels| [level.repeat(levels), encoded(&Value::Unit)].concat();
        assert!(decode::<Value>(&nested(150)).is_ok());
        let error = decode::<Value>(&nested(100_000)).unwrap_err();
        assert_eq!(error.to_string(), "depth limit exceeded");
    }
}
