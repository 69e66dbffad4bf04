//! The member table: the nodes that belong to the ring, merged from what all nodes know.
//!
//! A state-based CRDT (Shapiro, Preguiça, Baquero, Zawirski, 2011) with one register for each node. The
//! greatest entry wins by a total order, so tables are equal once they have merged the same entries, in
//! any order and any number of times.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use serde::de::{Error as _, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

use super::content::{bytes_hash, content_hash, packed};
use super::{Member, MemberState, Role};
use crate::model::{NodeId, NodeTag};
use crate::msgpack;

/// What the ring knows about one node.
///
/// Entries are ordered by their fields. A later start of the node wins over an earlier one. For the
/// same start, the higher revision wins, whether the node itself has made it or an admin who removes
/// the node. The other fields only break ties, so that two different entries are never equal in order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberEntry {
    /// The name of the node: the key of its entry in the table.
    pub id: NodeId,
    /// Identifies the start of the node: grows at each start.
    pub incarnation: u64,
    /// Counts the changes since that start.
    pub revision: u64,
    /// The state of the node's membership.
    pub state: MemberState,
    /// The role of the node.
    pub role: Role,
    /// Members in one zone can fail together.
    pub zone: String,
    /// The node's share of the data, relative to the other members.
    pub weight: u32,
    /// The address at which peers reach the node.
    pub quic: SocketAddr,
    /// The address at which clients reach the node.
    pub resp: String,
    /// The address at which the node serves metrics.
    pub http: String,
    /// The node that takes this node's place, if this node has left. This node stays in the ring until its successor is up.
    #[serde(default)]
    pub successor: Option<NodeId>,
}

/// The entries of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberTable {
    entries: BTreeMap<NodeId, MemberEntry>,
}

/// Why bytes are not a valid member table of this cluster.
#[derive(Debug, Error)]
pub enum TableError {
    /// The table is damaged or truncated.
    #[error("the member table is damaged ({0}); delete the file to join again")]
    Damaged(&'static str),
    /// The table was written by a later version of this program.
    #[error("the member table has format {found}, this version knows {FORMAT}; do not downgrade")]
    Format {
        /// The format found.
        found: u32,
    },
    /// The table belongs to another cluster.
    #[error(
        "the member table is of cluster `{found}`, this node is configured for `{expected}`: \
         use another data_dir, or set cluster = \"{found}\""
    )]
    Cluster {
        /// The cluster in the table.
        found: String,
        /// The cluster configured.
        expected: String,
    },
    /// The table belongs to a cluster with another number of partitions.
    #[error(
        "the cluster was created with partitions = {found}, this node is configured for {expected}: \
         the number cannot change"
    )]
    Partitions {
        /// The number in the table.
        found: u32,
        /// The number configured.
        expected: u32,
    },
}

impl MemberEntry {
    /// The other node that takes its place.
    #[must_use]
    pub fn replacement(&self) -> Option<&NodeId> {
        self.successor.as_ref().filter(|id| **id != self.id)
    }

    /// Whether the node was removed only because it was lost. It is then its own successor, and joins again when it is back.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.successor.as_ref() == Some(&self.id)
    }

    /// The node as a member of a ring.
    #[must_use]
    pub fn to_member(&self, reachable: bool) -> Member {
        Member {
            incarnation: self.incarnation,
            zone: self.zone.clone(),
            weight: self.weight,
            role: self.role,
            state: self.state,
            quic: self.quic,
            resp: self.resp.clone(),
            http: self.http.clone(),
            reachable,
            ..Member::new(self.id.clone())
        }
    }
}

impl MemberTable {
    /// Adds an entry if it is newer than the known one; returns whether it was.
    pub fn merge_entry(&mut self, entry: MemberEntry) -> bool {
        match self.entries.get(&entry.id) {
            Some(known) if *known >= entry => false,
            Some(_) => self.entries.insert(entry.id.clone(), entry).is_some(),
            None if self.entries.len() >= ENTRIES_MAX => false,
            None => self.entries.insert(entry.id.clone(), entry).is_none(),
        }
    }

    /// Adds the newer entries of another table; returns whether there were any.
    ///
    /// Merging is commutative, associative and idempotent, up to `ENTRIES_MAX` entries.
    pub fn merge(&mut self, other: &Self) -> bool {
        let merged = other
            .entries
            .values()
            .map(|entry| self.merge_entry(entry.clone()));
        merged.fold(false, |any, changed| any | changed)
    }

    /// Forgets nodes that are not in the ring, except for the thousand that were started last. Returns whether there were
    /// any. With the same ring, all nodes forget the same ones.
    pub fn forget(&mut self, is_member: impl Fn(&NodeId) -> bool) -> bool {
        let others = self.entries.values().filter(|entry| !is_member(&entry.id));
        let mut others: Vec<_> = others
            .map(|entry| (entry.incarnation, entry.id.clone()))
            .collect();
        let excess = others.len().saturating_sub(OTHERS_MAX);
        if excess > 0 {
            others.sort_unstable();
            for (_, id) in &others[..excess] {
                self.entries.remove(id);
            }
        }
        excess > 0
    }

    /// All entries, by name.
    pub fn entries(&self) -> impl Iterator<Item = &MemberEntry> {
        self.entries.values()
    }

    /// The entry of a node.
    #[must_use]
    pub fn get(&self, id: &NodeId) -> Option<&MemberEntry> {
        self.entries.get(id)
    }

    /// A hash of the content: equal tables have equal hashes on every machine.
    #[must_use]
    pub fn digest(&self) -> u64 {
        content_hash(&self.entries.values().collect::<Vec<_>>())
    }

    /// Nodes that cannot be in the ring because of a conflict with another one, and the reason. All
    /// nodes find the same conflicts in the same table.
    ///
    /// If two names have the same tag, the one that sorts first stays; otherwise the versions of both
    /// would be confused. If two nodes have the same QUIC address, the one that started later stays;
    /// the other one has moved or is gone.
    #[must_use]
    pub fn conflicts(&self) -> Vec<(NodeId, String)> {
        self.conflicts_by(NodeId::tag)
    }

    fn conflicts_by(&self, tag: impl Fn(&NodeId) -> NodeTag) -> Vec<(NodeId, String)> {
        let mut losers = Vec::new();
        let mut by_tag = BTreeMap::new();
        let mut by_addr: BTreeMap<SocketAddr, &MemberEntry> = BTreeMap::new();
        let present = self
            .entries
            .values()
            .filter(|entry| entry.state != MemberState::Left);
        for entry in present {
            if let Some(first) = by_tag.insert(tag(&entry.id), &entry.id) {
                by_tag.insert(tag(&entry.id), first);
                losers.push((
                    entry.id.clone(),
                    format!("its name has the same hash as {first}"),
                ));
                continue;
            }
            let Some(other) = by_addr.insert(entry.quic, entry) else {
                continue;
            };
            let newer = |e: &MemberEntry| (e.incarnation, e.id.clone());
            let (stays, goes) = if newer(other) > newer(entry) {
                (other, entry)
            } else {
                (entry, other)
            };
            by_addr.insert(entry.quic, stays);
            let reason = format!("{} now listens on its address {}", stays.id, stays.quic);
            losers.push((goes.id.clone(), reason));
        }
        losers
    }

    /// Encodes the table, for the disk and for peers.
    #[must_use]
    pub fn to_bytes(&self, cluster: &str, partitions: u32) -> Vec<u8> {
        let entries: Vec<_> = self.entries.values().collect();
        let body = packed(&(FORMAT, cluster, partitions, entries));
        let mut bytes = bytes_hash(&body).to_le_bytes().to_vec();
        bytes.extend(body);
        bytes
    }

    /// Decodes a table; one of another cluster is refused.
    pub fn from_bytes(bytes: &[u8], cluster: &str, partitions: u32) -> Result<Self, TableError> {
        if bytes.len() > TABLE_BYTES_MAX {
            return Err(TableError::Damaged("too long"));
        }
        let (sum, body) = bytes
            .split_first_chunk()
            .ok_or(TableError::Damaged("too short"))?;
        if u64::from_le_bytes(*sum) != bytes_hash(body) {
            return Err(TableError::Damaged("wrong checksum"));
        }
        let Format(found) = msgpack::decode(body).map_err(|_| TableError::Damaged("malformed"))?;
        if found != FORMAT {
            return Err(TableError::Format { found });
        }
        let (_, found_cluster, found, entries): (u32, String, u32, Vec<MemberEntry>) =
            msgpack::decode(body).map_err(|_| TableError::Damaged("malformed"))?;
        if found_cluster != cluster {
            let expected = cluster.to_owned();
            return Err(TableError::Cluster {
                found: found_cluster,
                expected,
            });
        }
        if found != partitions {
            return Err(TableError::Partitions {
                found,
                expected: partitions,
            });
        }
        let mut table = Self::default();
        entries
            .into_iter()
            .for_each(|entry| _ = table.merge_entry(entry));
        Ok(table)
    }
}

/// The format of a table, decoded without the rest, which may be different in a later format.
struct Format(u32);

impl<'de> Deserialize<'de> for Format {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct First;

        impl<'de> Visitor<'de> for First {
            type Value = Format;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list that starts with a format")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Format, A::Error> {
                let format = list.next_element()?;
                while list.next_element::<IgnoredAny>()?.is_some() {}
                format
                    .map(Format)
                    .ok_or_else(|| A::Error::invalid_length(0, &self))
            }
        }

        deserializer.deserialize_seq(First)
    }
}

/// The format of [`MemberTable::to_bytes`].
const FORMAT: u32 = 1;
/// How many nodes are remembered that have left, or have never been in the ring. Otherwise old news of a node that was
/// removed could bring it back.
const OTHERS_MAX: usize = 1_000;
/// The members of the largest ring, and twice [`OTHERS_MAX`]: a table and what another one has more.
const ENTRIES_MAX: usize = 3_072;
/// Two KiB for each entry: names and addresses need a tenth of it.
const TABLE_BYTES_MAX: usize = ENTRIES_MAX * 2_048;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry() -> impl Strategy<Value = MemberEntry> {
        (0u8..5, 0u64..3, 0u64..3, 0u8..4, 0u16..3).prop_map(
            |(name, incarnation, revision, state, port)| {
                use MemberState::{Joining, Leaving, Left, Up};
                MemberEntry {
                    id: format!("n{name}").parse().unwrap(),
                    incarnation,
                    revision,
                    state: [Joining, Up, Leaving, Left][usize::from(state)],
                    role: Role::Member,
                    zone: String::new(),
                    weight: 1,
                    quic: ([127, 0, 0, 1], port).into(),
                    resp: String::new(),
                    http: String::new(),
                    successor: None,
                }
            },
        )
    }

    fn table() -> impl Strategy<Value = MemberTable> {
        prop::collection::vec(entry(), 0..12).prop_map(|entries| {
            let mut table = MemberTable::default();
            entries
                .into_iter()
                .for_each(|entry| _ = table.merge_entry(entry));
            table
        })
    }

    fn merged(a: &MemberTable, b: &MemberTable) -> MemberTable {
        let mut table = a.clone();
        table.merge(b);
        table
    }

    proptest! {
        #[test]
        fn merge_is_commutative(a in table(), b in table()) {
            prop_assert_eq!(merged(&a, &b), merged(&b, &a));
            prop_assert_eq!(merged(&a, &b).digest(), merged(&b, &a).digest());
        }

        #[test]
        fn merge_is_associative(a in table(), b in table(), c in table()) {
            prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        }

        #[test]
        fn merge_is_idempotent(a in table(), b in table()) {
            let mut once = merged(&a, &b);
            prop_assert!(!once.merge(&b));
            prop_assert!(!once.merge(&a));
        }

        #[test]
        fn a_table_is_read_back_and_damage_is_detected(a in table(), at in any::<prop::sample::Index>()) {
            let bytes = a.to_bytes("blue", 64);
            prop_assert_eq!(&MemberTable::from_bytes(&bytes, "blue", 64).unwrap(), &a);
            let mut damaged = bytes.clone();
            damaged[at.index(bytes.len())] ^= 1;
            prop_assert!(MemberTable::from_bytes(&damaged, "blue", 64).is_err());
            prop_assert!(MemberTable::from_bytes(&bytes[..at.index(bytes.len())], "blue", 64).is_err());
        }

        #[test]
        fn without_conflicts_a_table_has_each_address_once(a in table()) {
            let losers: Vec<_> = a.conflicts().into_iter().map(|(loser, _)| loser).collect();
            let rest = a.entries().filter(|e| e.state != MemberState::Left && !losers.contains(&e.id));
            let mut addresses: Vec<_> = rest.map(|entry| entry.quic).collect();
            let all = addresses.len();
            addresses.sort();
            addresses.dedup();
            prop_assert_eq!(addresses.len(), all);
        }
    }

    fn up(name: &str, incarnation: u64, port: u16) -> MemberEntry {
        MemberEntry {
            id: name.parse().unwrap(),
            incarnation,
            revision: 0,
            state: MemberState::Up,
            role: Role::Member,
            zone: String::new(),
            weight: 1,
            quic: ([127, 0, 0, 1], port).into(),
            resp: String::new(),
            http: String::new(),
            successor: None,
        }
    }

    fn table_of(entries: impl IntoIterator<Item = MemberEntry>) -> MemberTable {
        let mut table = MemberTable::default();
        for entry in entries {
            table.merge_entry(entry);
        }
        table
    }

    fn names(losers: Vec<(NodeId, String)>) -> Vec<String> {
        losers.into_iter().map(|(loser, _)| loser.into()).collect()
    }

    #[test]
    fn a_node_that_left_returns_only_by_a_new_start_or_higher_revision() {
        let left = MemberEntry {
            state: MemberState::Left,
            revision: 1,
            ..up("a", 5, 1)
        };
        let mut table = table_of([left.clone()]);
        for revision in [0, 1] {
            assert!(!table.merge_entry(MemberEntry {
                revision,
                ..up("a", 5, 1)
            }));
        }
        assert_eq!(table.get(&left.id), Some(&left));
        let revised = MemberEntry {
            revision: 2,
            ..up("a", 5, 1)
        };
        assert!(table.clone().merge_entry(revised));
        assert!(table.merge_entry(up("a", 6, 1)));
    }

    #[test]
    fn of_two_at_one_address_the_later_start_stays() {
        let table = table_of([up("a", 7, 1), up("b", 9, 1), up("c", 8, 1), up("d", 1, 2)]);
        assert_eq!(names(table.conflicts()), ["a", "c"]);
    }

    #[test]
    fn of_two_with_one_tag_the_first_by_name_stays() {
        // Names whose tags are equal cannot be found in reasonable time.
        let first_letter = |id: &NodeId| NodeTag(u64::from(id.as_str().as_bytes()[0]));
        let entries = [
            up("a1", 1, 1),
            up("a2", 9, 2),
            up("b1", 1, 2),
            up("b2", 9, 1),
        ];
        let table = table_of(entries);
        // A node that is excluded for its tag does not occupy its address: `b1` stays though `a2`
        // started later.
        assert_eq!(names(table.conflicts_by(first_letter)), ["a2", "b2"]);
    }

    #[test]
    fn the_digest_never_changes() {
        // Nodes compare it: if it changes, nodes of two versions fetch each other's table again and
        // again.
        let table = table_of([up("a", 5, 1), up("b", 6, 2)]);
        assert_eq!(table.digest(), DIGEST_OF_A_B);
    }

    const DIGEST_OF_A_B: u64 = 4_862_403_719_523_821_090;

    #[test]
    fn a_later_format_is_not_reported_as_damage() {
        for body in [packed(&(2, "more", 1, 2, 3)), packed(&(2,))] {
            let mut bytes = bytes_hash(&body).to_le_bytes().to_vec();
            bytes.extend(body);
            let error = MemberTable::from_bytes(&bytes, "blue", 64).unwrap_err();
            std::assert_matches!(error, TableError::Format { found: 2 }, "{error}");
        }
    }

    #[test]
    fn the_largest_table_is_accepted_and_longer_input_is_refused() {
        let long = |n: usize| MemberEntry {
            zone: "z".repeat(63),
            resp: "r".repeat(300),
            http: "h".repeat(300),
            ..up(&format!("{n:063}"), u64::MAX, u16::MAX)
        };
        let bytes = table_of((0..ENTRIES_MAX).map(long)).to_bytes("blue", 64);
        assert!(MemberTable::from_bytes(&bytes, "blue", 64).is_ok());
        let error = MemberTable::from_bytes(&vec![0; TABLE_BYTES_MAX + 1], "blue", 64);
        std::assert_matches!(error, Err(TableError::Damaged("too long")));
    }

    #[test]
    fn a_cluster_forgets_the_first_of_thousands_of_nodes_that_left() {
        let is_member = |id: &NodeId| id.as_str() == "old";
        let left = |number: u16| MemberEntry {
            state: MemberState::Left,
            ..up(&format!("pod-{number}"), 10 + u64::from(number), number)
        };
        let mut tables = [0, 1].map(|_| table_of([up("old", 1, 1)]));
        for number in 2..5_000 {
            assert!(tables[0].merge_entry(left(number)), "there is room");
            tables[0].forget(is_member);
        }
        // The other node has missed some. Both agree, and still do when they merge again.
        for _ in 0..2 {
            let other = tables[0].clone();
            tables[1].merge(&other);
            tables[1].forget(is_member);
            tables.swap(0, 1);
            assert_eq!(tables[0], tables[1]);
        }
        assert_eq!(tables[0].entries.len(), 1 + OTHERS_MAX);
        assert!(tables[0].get(&"old".parse().unwrap()).is_some());
        assert!(tables[0].get(&"pod-4999".parse().unwrap()).is_some());
    }

    #[test]
    fn a_table_of_another_cluster_is_refused() {
        let bytes = MemberTable::default().to_bytes("blue", 64);
        let error = MemberTable::from_bytes(&bytes, "green", 64)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("`blue`") && error.contains("`green`"),
            "{error}"
        );
        std::assert_matches!(
            MemberTable::from_bytes(&bytes, "blue", 128),
            Err(TableError::Partitions {
                found: 64,
                expected: 128
            })
        );
    }
}
