//! Which nodes hold hints for which homes, as received through gossip.

use std::collections::BTreeMap;

use quorate_core::model::NodeTag;

/// The home nodes for which other nodes still hold hints.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Owed {
    stand_ins: BTreeMap<NodeTag, Vec<NodeTag>>,
    has_unknown_copies: bool,
}

impl Owed {
    /// From pairs of a node that holds hints and the home that they are for.
    #[must_use]
    pub fn new(held: impl IntoIterator<Item = (NodeTag, NodeTag)>) -> Self {
        let mut owed = BTreeMap::<_, Vec<_>>::new();
        for (stand_in, home) in held {
            owed.entry(home).or_default().push(stand_in);
        }
        Self {
            stand_ins: owed,
            ..Self::default()
        }
    }

    /// Sets whether the disk of some member may hold records that are older than those of the homes.
    #[must_use]
    pub const fn with_unknown_copies(mut self, has_unknown_copies: bool) -> Self {
        self.has_unknown_copies = has_unknown_copies;
        self
    }

    /// Whether an old record may still reach one of these homes, so that they need their tombstones.
    #[must_use]
    pub fn bars_purges(&self, homes: &[NodeTag]) -> bool {
        self.has_unknown_copies || homes.iter().any(|home| self.stand_ins.contains_key(home))
    }

    /// What [`Owed::new`] takes.
    pub fn pairs(&self) -> impl Iterator<Item = (NodeTag, NodeTag)> {
        self.stand_ins
            .iter()
            .flat_map(|(home, stand_ins)| stand_ins.iter().map(|stand_in| (*stand_in, *home)))
    }

    /// Whether there are no hints in the ring.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.stand_ins.is_empty()
    }

    /// The nodes that hold hints for a home.
    #[must_use]
    pub fn stand_ins(&self, home: NodeTag) -> &[NodeTag] {
        self.stand_ins.get(&home).map_or(&[], Vec::as_slice)
    }
}
