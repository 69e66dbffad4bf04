//! The steps of a plan: requests that refer to the plan's buffer while that still grows.

use std::ops::Range;

use bytes::Bytes;

use quorate_command::{Change, ExpiryArg, PlainSet, Update};
use quorate_core::model::{Database, Level, Levels};
use quorate_node::coordinator::{Action, Barrier, CommandPart, Request};

/// The levels of requests on a key, and whether other nodes may stand in for its home nodes.
pub(crate) type LevelsOf<'a> = &'a (dyn Fn(&[u8]) -> (Levels, bool) + Sync);

/// One request on a key.
#[derive(Debug)]
pub(crate) struct KeyStep {
    pub(crate) key: Range<usize>,
    pub(super) verb: Verb,
    pub(super) part: CommandPart,
}

#[derive(Debug)]
pub(crate) enum Verb {
    Get,
    /// A read that answers the plan's queries in this range.
    Query(Range<usize>),
    Barrier(Box<Barrier>),
    Summary,
    Set(PlainSet<Span>),
    Delete,
    Expire {
        expiry: Option<ExpiryArg>,
    },
    /// The next of the plan's updates.
    Update,
    /// A queued update that only reads a mergeable value.
    MergedRead,
}

/// Where a part of a request is: small ones are copied into one buffer, large ones are shared.
#[derive(Debug, Clone)]
pub(crate) enum Span {
    /// At this place in the plan's buffer.
    Copied(Range<usize>),
    /// The shared part with this index.
    Shared(usize),
}

impl Span {
    pub(crate) fn bytes(&self, buffer: &Bytes, shared: &[Bytes]) -> Bytes {
        match self {
            Self::Copied(range) => buffer.slice(range.clone()),
            Self::Shared(number) => shared[*number].clone(),
        }
    }
}

impl KeyStep {
    /// The request for the coordinator.
    pub(crate) fn request(
        &self,
        buffer: &Bytes,
        shared: &[Bytes],
        levels: LevelsOf<'_>,
        queries: &[Update],
        updates: &mut impl Iterator<Item = Update>,
    ) -> Request {
        let action = match &self.verb {
            Verb::Get => Action::Get,
            Verb::Query(range) => Action::Query(queries[range.clone()].to_vec()),
            Verb::Barrier(barrier) => Action::Barrier(barrier.clone()),
            Verb::Summary => Action::Summary,
            Verb::Set(set) => Action::set(set.value.bytes(buffer, shared), set.expiry),
            Verb::Delete => Action::Delete,
            Verb::Expire { expiry } => Action::Expire { expiry: *expiry },
            // There is one update for each of these steps.
            Verb::Update | Verb::MergedRead => {
                Action::Update(updates.next().map_or(Change::Read, Change::Update))
            }
        };
        self.with(action, buffer, levels)
    }

    /// A request with another action on the step's key, at the step's level.
    pub(crate) fn with(&self, action: Action, buffer: &Bytes, levels: LevelsOf<'_>) -> Request {
        let (level, is_sloppy) = self.level(buffer, levels);
        Request {
            key: buffer.slice(self.key.clone()),
            action,
            level,
            is_sloppy,
        }
    }

    /// The consistency level of the step, and whether other nodes may stand in for the homes of its key.
    pub(crate) fn level(&self, buffer: &[u8], levels: LevelsOf<'_>) -> (Level, bool) {
        let (levels, is_sloppy) = levels(Database::split(&buffer[self.key.clone()]).1);
        let level = match self.verb {
            Verb::Get | Verb::Summary | Verb::Query(_) | Verb::MergedRead => levels.read,
            Verb::Set(_) | Verb::Delete | Verb::Expire { .. } | Verb::Barrier(_) | Verb::Update => {
                levels.write
            }
        };
        (level, is_sloppy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shared_is_not_copied() {
        let buffer = Bytes::from("a value");
        let shared = [Bytes::from("a large value")];
        assert_eq!(Span::Copied(2..7).bytes(&buffer, &shared), "value");
        let large = Span::Shared(0).bytes(&buffer, &shared);
        assert_eq!(large.as_ptr(), shared[0].as_ptr());
    }
}
