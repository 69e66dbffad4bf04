//! Validates gossip messages before chitchat gets them.
//!
//! The sender of a message is known from the certificate of the connection, not from the message. chitchat
//! trusts everything that it decodes: an inconsistent message can even end its loop for good. So everything that
//! it relies on is checked here, on the bytes. Layout of chitchat 0.11, little-endian:
//!
//! ```text
//! message  = magic 2, protocol version 1, kind 1, body
//! body     = syn: digest, cluster name | syn-ack: digest, delta | ack: delta | bad cluster: -
//! digest   = nodes 2, (id, heartbeat 8, last_gc_version 8, max_version 8) x nodes
//! id       = name, generation 8, address
//! delta    = blocks; block = kind 1 (end, zstd, plain), length 2, bytes
//! in blocks: tag 1, then node: id, last_gc_version 8, from_version 8 | key value: key, value,
//!            version 8, status 1 | max version: version 8
//! ```

use std::collections::BTreeSet;

use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};

use super::gossip_id::GossipId;
use super::known_ids::{KnownIds, Members};
use super::refusals::GossipRefusal;
use quorate_core::model::NodeId;

/// For fuzz targets: whether a node that knows only itself accepts a message from `from`.
#[doc(hidden)]
#[must_use]
pub fn is_trusted(from: &str, body: &[u8]) -> bool {
    let (Ok(own), Ok(from)) = ("own".parse(), from.parse()) else {
        return false;
    };
    let own = GossipId::new(&own, 1, ([127, 0, 0, 1], 1).into());
    validate(&from, body, &KnownIds::new(own, Members::new())).is_ok()
}

/// Decodes a message if it is valid and its sender may send it.
///
/// The first two messages of a gossip round contain a digest of all nodes that the sender knows, including itself.
/// A digest without the sender is refused. A digest also names other nodes, as Scuttlebutt requires. Those that
/// gossip has no room for are left out of it, and being named does not add a node to the ring.
pub(super) fn validate(
    from: &NodeId,
    body: &[u8],
    known: &KnownIds,
) -> Result<ChitchatMessage, GossipRefusal> {
    let kind = *body
        .get(HEADER_BYTES - 1)
        .ok_or(GossipRefusal::Invalid("shorter than a header"))?;
    let mut rest = &body[HEADER_BYTES..];
    let mut named = Vec::new();
    if kind == SYN || kind == SYN_ACK {
        named = digest_ids(&mut rest)?;
        if !named.iter().any(|id| id.tag == from.tag()) {
            return Err(GossipRefusal::OtherName);
        }
    }
    if kind == SYN_ACK || kind == ACK {
        check_delta(rest, known).map_err(GossipRefusal::Invalid)?;
    }
    let message = decode(body)?;
    let left_out = known.admit(from, &named)?;
    if left_out.is_empty() {
        return Ok(message);
    }
    decode(&without(body, &left_out).ok_or(MALFORMED_DIGEST)?)
}

fn decode(mut body: &[u8]) -> Result<ChitchatMessage, GossipRefusal> {
    let message = ChitchatMessage::deserialize(&mut body)
        .map_err(|_| GossipRefusal::Invalid("malformed message"))?;
    match body.is_empty() {
        true => Ok(message),
        false => Err(GossipRefusal::Invalid("extra bytes after the message")),
    }
}

fn digest_ids(digest: &mut &[u8]) -> Result<Vec<GossipId>, GossipRefusal> {
    let nodes = u16::deserialize(digest).map_err(|_| MALFORMED_DIGEST)?;
    let mut ids = Vec::new();
    for _ in 0..nodes {
        let id = digest_entry(digest).ok_or(MALFORMED_DIGEST)?;
        ids.push(GossipId::from_chitchat(&id).ok_or(GossipRefusal::OtherName)?);
    }
    Ok(ids)
}

fn digest_entry(digest: &mut &[u8]) -> Option<ChitchatId> {
    let id = ChitchatId::deserialize(digest).ok()?;
    let _heartbeat = u64::deserialize(digest).ok()?;
    let _last_gc = sane_version(digest)?;
    let _max = sane_version(digest)?;
    Some(id)
}

/// A message without some of the nodes in its digest.
fn without(body: &[u8], left_out: &BTreeSet<GossipId>) -> Option<Vec<u8>> {
    let (header, mut rest) = body.split_at_checked(HEADER_BYTES)?;
    let nodes = u16::deserialize(&mut rest).ok()?;
    let mut count = 0_u16;
    let mut entries = Vec::new();
    for _ in 0..nodes {
        let start = rest;
        let id = GossipId::from_chitchat(&digest_entry(&mut rest)?)?;
        if !left_out.contains(&id) {
            count += 1;
            entries.extend_from_slice(&start[..start.len() - rest.len()]);
        }
    }
    let mut message = header.to_vec();
    count.serialize(&mut message);
    message.extend(entries);
    message.extend_from_slice(rest);
    Some(message)
}

/// Checks what chitchat asserts when it applies a delta, and that the delta has no news about this node itself.
/// It may repeat what this node has published: the digest that it replies to can be older than what its sender knows.
fn check_delta(blocks: &[u8], known: &KnownIds) -> Result<(), &'static str> {
    let ops = unpack(blocks).ok_or("malformed delta")?;
    let mut rest = ops.as_slice();
    let mut max_version = None;
    let mut is_own = false;
    while !rest.is_empty() {
        let tag = u8::deserialize(&mut rest).map_err(|_| "malformed delta")?;
        let version = match tag {
            NODE => {
                let id = sane_id(&mut rest).ok_or("malformed node in a delta")?;
                is_own = known.is_own(id);
                let last_gc = sane_version(&mut rest).ok_or("a version out of range")?;
                sane_version(&mut rest).ok_or("a version out of range")?;
                max_version = Some(0);
                last_gc
            }
            KEY_VALUE => {
                for bytes_max in [KEY_BYTES_MAX, VALUE_BYTES_MAX] {
                    String::deserialize(&mut rest)
                        .ok()
                        .filter(|text| text.len() <= bytes_max)
                        .ok_or("a key or value out of range")?;
                }
                let version = sane_version(&mut rest).ok_or("a version out of range")?;
                u8::deserialize(&mut rest).map_err(|_| "malformed delta")?;
                let before = max_version.replace(version);
                if before.is_none_or(|before| version <= before) {
                    return Err("versions that do not increase");
                }
                version
            }
            MAX_VERSION => {
                let version = sane_version(&mut rest).ok_or("a version out of range")?;
                let before = max_version.replace(version);
                if before.is_none_or(|before| version < before) {
                    return Err("a maximum version below that of a key");
                }
                version
            }
            _ => return Err("malformed delta"),
        };
        if is_own && !known.has_published(version) {
            known.set_impersonated();
            return Err("data in the name of this node from another node");
        }
    }
    Ok(())
}

/// The operations in a delta's blocks.
fn unpack(mut blocks: &[u8]) -> Option<Vec<u8>> {
    const END: u8 = 0;
    const COMPRESSED: u8 = 1;
    const PLAIN: u8 = 2;
    let mut ops = Vec::new();
    for _ in 0..BLOCKS_MAX {
        let kind = u8::deserialize(&mut blocks).ok()?;
        if kind == END {
            return Some(ops);
        }
        let length = usize::from(u16::deserialize(&mut blocks).ok()?);
        let (block, rest) = blocks.split_at_checked(length)?;
        blocks = rest;
        match kind {
            COMPRESSED => ops.extend(zstd::bulk::decompress(block, BLOCK_BYTES_MAX).ok()?),
            PLAIN => ops.extend_from_slice(block),
            _ => return None,
        }
    }
    None
}

fn sane_id(bytes: &mut &[u8]) -> Option<GossipId> {
    GossipId::from_chitchat(&ChitchatId::deserialize(bytes).ok()?)
}

/// chitchat increments versions by one. This limit leaves enough room for that.
fn sane_version(bytes: &mut &[u8]) -> Option<u64> {
    let version = u64::deserialize(bytes).ok()?;
    (version < u64::MAX / 2).then_some(version)
}

const HEADER_BYTES: usize = 4;
const MALFORMED_DIGEST: GossipRefusal = GossipRefusal::Invalid("malformed digest");

const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
const ACK: u8 = 2;

const NODE: u8 = 0;
const KEY_VALUE: u8 = 1;
const MAX_VERSION: u8 = 2;

/// A delta has blocks of 16 KiB before compression, and 64 KiB in total after it. More blocks than this indicate
/// a decompression bomb.
const BLOCKS_MAX: usize = 64;
/// chitchat's own limit for a block.
const BLOCK_BYTES_MAX: usize = u16::MAX as usize;
/// Keys are short names.
const KEY_BYTES_MAX: usize = 256;
/// chitchat can pass on only what fits into a message beside a full digest.
const VALUE_BYTES_MAX: usize = 32 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> GossipId {
        GossipId::new(&name.parse().unwrap(), 1, ([127, 0, 0, 1], 1).into())
    }

    fn known() -> KnownIds {
        KnownIds::new(id("self"), Members::new())
    }

    fn validate(
        from: &str,
        body: &[u8],
        known: &KnownIds,
    ) -> Result<ChitchatMessage, GossipRefusal> {
        super::validate(&from.parse().unwrap(), body, known)
    }

    fn header(kind: u8) -> Vec<u8> {
        let mut bytes = 45_139u16.to_le_bytes().to_vec();
        bytes.extend([0, kind]);
        bytes
    }

    fn syn(names: &[&str]) -> Vec<u8> {
        let mut bytes = header(SYN);
        u16::try_from(names.len()).unwrap().serialize(&mut bytes);
        for name in names {
            id(name).to_chitchat().serialize(&mut bytes);
            (0..3).for_each(|number: u64| number.serialize(&mut bytes));
        }
        "blue".serialize(&mut bytes);
        bytes
    }

    /// An acknowledgement whose delta is `ops` about the node `name`.
    fn ack(name: &str, ops: &[(u8, u64)]) -> Vec<u8> {
        let mut plain = vec![NODE];
        id(name).to_chitchat().serialize(&mut plain);
        (0..2).for_each(|_| 0u64.serialize(&mut plain));
        for (tag, version) in ops {
            plain.push(*tag);
            if *tag == KEY_VALUE {
                "key".serialize(&mut plain);
                "value".serialize(&mut plain);
            }
            version.serialize(&mut plain);
            if *tag == KEY_VALUE {
                plain.push(0);
            }
        }
        let mut bytes = header(ACK);
        bytes.push(2);
        u16::try_from(plain.len()).unwrap().serialize(&mut bytes);
        bytes.extend(plain);
        bytes.push(0);
        bytes
    }

    #[test]
    fn a_digest_must_contain_its_sender() {
        std::assert_matches!(
            validate("a", &syn(&["a", "b"]), &known()),
            Ok(ChitchatMessage::Syn { .. })
        );
        let refused = |from: &str, names: &[&str]| validate(from, &syn(names), &known()).err();
        assert_eq!(refused("c", &["a", "b"]), Some(GossipRefusal::OtherName));
        assert_eq!(refused("a", &[]), Some(GossipRefusal::OtherName));
    }

    #[test]
    fn a_digest_of_whole_names_is_of_another_version() {
        let mut bytes = header(SYN);
        1_u16.serialize(&mut bytes);
        ChitchatId::new("a", 1, ([127, 0, 0, 1], 1).into()).serialize(&mut bytes);
        (0..3).for_each(|number: u64| number.serialize(&mut bytes));
        "blue".serialize(&mut bytes);
        let refused = validate("a", &bytes, &known()).err();
        assert_eq!(refused, Some(GossipRefusal::OtherName));
    }

    #[test]
    fn broken_messages_are_refused() {
        let whole = syn(&["a"]);
        for end in 0..whole.len() {
            assert!(
                validate("a", &whole[..end], &known()).is_err(),
                "truncated at {end}"
            );
        }
        assert!(validate("a", &[whole, vec![0]].concat(), &known()).is_err());
    }

    #[test]
    fn nodes_without_room_are_left_out_of_the_message() {
        let known = known();
        let own: NodeId = "self".parse().unwrap();
        known.set_members([(own.tag(), own)].into());
        let crowd: Vec<String> = (0..1_200).map(|n| format!("n{n}")).collect();
        let crowd: Vec<&str> = crowd.iter().map(String::as_str).collect();
        let length = |message: ChitchatMessage| message.serialize_to_vec().len();
        let accepted = length(validate("n0", &syn(&crowd), &known).unwrap());
        // The node itself is the 1,000th.
        assert_eq!(accepted, syn(&crowd[..999]).len());
        std::assert_matches!(
            validate("n1100", &syn(&["n1100"]), &known),
            Err(GossipRefusal::RingIsFull { .. })
        );
        let again = length(validate("n0", &syn(&crowd), &known).unwrap());
        assert_eq!(again, accepted, "known nodes are still accepted");
    }

    #[test]
    fn a_delta_that_contradicts_itself_is_refused() {
        let is_trusted = |ops: &[(u8, u64)]| validate("a", &ack("b", ops), &known()).is_ok();
        assert!(is_trusted(&[]));
        assert!(is_trusted(&[(KEY_VALUE, 1), (KEY_VALUE, 7)]));
        assert!(is_trusted(&[(MAX_VERSION, 7)]));
        assert!(!is_trusted(&[(KEY_VALUE, 0)]));
        assert!(!is_trusted(&[(KEY_VALUE, 2), (KEY_VALUE, 2)]));
        assert!(!is_trusted(&[(KEY_VALUE, 100), (MAX_VERSION, 50)]));
        assert!(!is_trusted(&[(KEY_VALUE, u64::MAX)]));
        assert!(!is_trusted(&[(MAX_VERSION, u64::MAX)]));
        assert!(!is_trusted(&[(3, 1)]));
    }

    #[test]
    fn data_of_this_node_from_others_is_refused() {
        let known = known();
        assert!(validate("a", &ack("b", &[(KEY_VALUE, 1)]), &known).is_ok());
        assert!(!known.is_impersonated());
        assert!(validate("a", &ack("self", &[(KEY_VALUE, 1)]), &known).is_err());
        assert!(known.is_impersonated());
    }

    #[test]
    fn an_echo_of_what_this_node_has_published_is_no_impersonation() {
        let known = known();
        known.on_published(7);
        assert!(validate("a", &ack("self", &[(KEY_VALUE, 7)]), &known).is_ok());
        assert!(!known.is_impersonated());
        assert!(
            validate(
                "a",
                &ack("self", &[(KEY_VALUE, 7), (MAX_VERSION, 8)]),
                &known
            )
            .is_err()
        );
        assert!(known.is_impersonated());
    }

    #[test]
    fn a_decompression_bomb_is_refused() {
        let zeros = zstd::bulk::compress(&[0; BLOCK_BYTES_MAX], 0).unwrap();
        let mut bytes = header(ACK);
        for _ in 0..1_000 {
            bytes.push(1);
            u16::try_from(zeros.len()).unwrap().serialize(&mut bytes);
            bytes.extend(&zeros);
        }
        bytes.push(0);
        assert!(validate("a", &bytes, &known()).is_err());
    }
}
