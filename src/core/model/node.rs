//! The name of a node, and the number that represents it in versions.

use std::borrow::Borrow;
use std::fmt;
use std::hash::Hasher;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use thiserror::Error;

/// The longest node name: it must fit into a DNS label and a certificate's URI.
pub const NODE_NAME_BYTES_MAX: usize = 63;

/// The name of a node, unique in its cluster: 1 to 63 of `a-z A-Z 0-9 . _ -`.
///
/// Cheap to clone. A node is identified by its name alone; its restarts are distinguished by the
/// incarnation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeId(Arc<str>);

/// A 64-bit number that represents a node's name in a [`super::Version`] and in placement. It is a hash
/// of the name, the same on every machine. The ring refuses two members with the same tag.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct NodeTag(pub u64);

impl NodeTag {
    /// The tag for this writer's plain writes, which do not depend on the previous value.
    #[must_use]
    pub const fn of_plain_writes(self) -> Self {
        Self(self.0 & !3)
    }

    /// The tag for this writer's updates: it distinguishes their versions from those of plain writes.
    #[must_use]
    pub const fn of_updates(self) -> Self {
        Self(self.0 | 1)
    }
}

/// Why text is not a valid node name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NodeIdError {
    /// Empty or too long.
    #[error("node name `{name}` has {} bytes, it must have 1 to {NODE_NAME_BYTES_MAX}", name.len())]
    Length {
        /// The name as given.
        name: String,
    },
    /// A character outside the allowed set.
    #[error("node name `{name}` contains {found:?}, allowed are a-z A-Z 0-9 . _ -")]
    Character {
        /// The name as given.
        name: String,
        /// The first character that is not allowed.
        found: char,
    },
}

impl NodeId {
    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The number that represents this name.
    #[must_use]
    pub fn tag(&self) -> NodeTag {
        // The zero key is part of the wire version: every node must compute the same tag.
        let mut hasher = SipHasher13::new();
        hasher.write(self.0.as_bytes());
        NodeTag(hasher.finish())
    }

    /// The number that represents one start of this node in the versions of its writes.
    #[must_use]
    pub fn writer_tag(&self, incarnation: u64) -> NodeTag {
        let mut hasher = SipHasher13::new();
        hasher.write(self.0.as_bytes());
        hasher.write_u64(incarnation);
        NodeTag(hasher.finish())
    }
}

impl FromStr for NodeId {
    type Err = NodeIdError;

    fn from_str(name: &str) -> Result<Self, NodeIdError> {
        if name.is_empty() || name.len() > NODE_NAME_BYTES_MAX {
            return Err(NodeIdError::Length {
                name: name.to_owned(),
            });
        }
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        match name.chars().find(|&c| !allowed(c)) {
            Some(found) => Err(NodeIdError::Character {
                name: name.to_owned(),
                found,
            }),
            None => Ok(Self(name.into())),
        }
    }
}

impl TryFrom<String> for NodeId {
    type Error = NodeIdError;

    fn try_from(name: String) -> Result<Self, NodeIdError> {
        name.parse()
    }
}

impl From<NodeId> for String {
    fn from(id: NodeId) -> Self {
        id.0.as_ref().to_owned()
    }
}

impl Borrow<str> for NodeId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        assert!("node-0".parse::<NodeId>().is_ok());
        assert!("a".repeat(NODE_NAME_BYTES_MAX).parse::<NodeId>().is_ok());
        std::assert_matches!("".parse::<NodeId>(), Err(NodeIdError::Length { .. }));
        std::assert_matches!(
            "a".repeat(64).parse::<NodeId>(),
            Err(NodeIdError::Length { .. })
        );
        std::assert_matches!(
            "a/b".parse::<NodeId>(),
            Err(NodeIdError::Character { found: '/', .. })
        );
    }

    #[test]
    fn the_tag_never_changes() {
        // If this changes, the wire version must change too.
        assert_eq!(
            "node-0".parse::<NodeId>().unwrap().tag(),
            NodeTag(NODE_0_TAG)
        );
    }

    const NODE_0_TAG: u64 = 2_147_889_344_157_549_554;
}
