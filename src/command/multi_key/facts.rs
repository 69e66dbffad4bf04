//! The properties of each command on several keys, in one match.

use bytes::Bytes;

use super::keyspace::KeyspaceCommand;
use super::operands::Combined;
use super::sets::MultiKeySets;
use super::sort::MultiKeySort;
use super::sorted_sets::MultiKeyRanked;
use super::{MultiKeyCommand, MultiKeyOperation};
use crate::facts::{Access, Input};
use crate::{End, GeoUpdate, KeyEvent, Update};
use quorate_core::model::WriteRole;

/// All that is known about a command on several keys before it is evaluated.
#[derive(Debug, Clone, Copy)]
pub(super) struct JointFacts<'a> {
    pub(super) access: Access,
    pub(super) arguments: Arguments<'a>,
    /// Whether the command only replaces or deletes its keys, or asks whether they exist.
    pub(super) is_blind: bool,
    pub(super) work: JointWork<'a>,
    pub(super) events: JointEvents,
}

/// The arguments of a command besides its keys. They are added up only on demand.
#[derive(Debug, Clone, Copy)]
pub(super) enum Arguments<'a> {
    Bytes(usize),
    Values(&'a [Bytes]),
    Patterns(&'a MultiKeySort),
}

/// What the time of a command depends on.
#[derive(Debug, Clone, Copy)]
pub(super) enum JointWork<'a> {
    /// Nothing that is checked beforehand. A script is checked command by command.
    Unchecked,
    /// Not the size of the values.
    Constant,
    /// Copies the values.
    Copying,
    /// Combines the entries of the values.
    Combining,
    /// Combines the registers of HyperLogLogs, which takes a while even for short ones.
    Registers,
    /// Takes the product of the lengths of its values.
    Quadratic,
    /// Goes through all keys of the transaction.
    Listing,
    /// Applies this update to each key.
    OnEach(&'a Update),
    /// Searches the last key for places.
    Searching(&'a GeoUpdate),
    /// Reads the last key. The lookups of other keys check their effort themselves.
    Sorting(&'a MultiKeySort),
}

/// The keyspace events of a command, unless it fails.
#[derive(Debug, Clone, Copy)]
pub(super) enum JointEvents {
    /// None but those that the commands it consists of have noted.
    Noted,
    /// All keys are read.
    Read,
    /// All keys are read, and the first one is changed.
    Merged(KeyEvent),
    /// The first key gets a result from the others.
    Stored(KeyEvent),
    /// All keys are deleted.
    Deleted,
    /// All keys are written, or none.
    Written(&'static [KeyEvent]),
    /// The value of the first key is copied to the last.
    Copied,
    /// The value of the first key goes to the last, with an event for each.
    Moved([KeyEvent; 2]),
    /// An element goes from one end of the first list to one end of the last.
    MovedElement(End, End),
    /// A member goes from the first set to the last.
    MovedMember,
}

impl MultiKeyOperation {
    #[inline(always)]
    pub(super) const fn facts(&self) -> JointFacts<'_> {
        use {JointEvents as V, JointFacts as F, JointWork as W, KeyEvent as E};
        match self {
            Self::One(update) => F::of_update(update),
            Self::Get => F::read(W::Copying),
            Self::Set(set) => F {
                is_blind: set.is_plain,
                arguments: Arguments::Values(set.values.as_slice()),
                ..F::producer(W::Constant, V::Written(set.expiry.write_events()))
            },
            Self::Delete => F::consumer(W::Constant, V::Deleted).blind(),
            Self::Exists => F::read(W::Constant).blind(),
            Self::Rename(_) => F::consumer(W::Copying, V::Moved([E::RenameFrom, E::RenameTo])),
            Self::Copy(..) => F::producer(W::Copying, V::Copied),
            Self::Move(_) => F::consumer(W::Copying, V::Moved([E::MoveFrom, E::MoveTo])),
            Self::MoveElement(from, to) => F::consumer(W::Constant, V::MovedElement(*from, *to)),
            Self::Pop(update) => F::consumer(W::OnEach(update), V::Noted),
            Self::Blocking(_) => F::consumer(W::Copying, V::Noted),
            Self::Streams(read) if read.is_read() => F::new(Access::Read, W::Copying, V::Noted),
            Self::Streams(_) => F::consumer(W::Copying, V::Noted),
            Self::HllCount => F::read(W::Registers),
            Self::HllMerge => F::producer(W::Registers, V::Merged(E::PfAdd)),
            Self::Sets(MultiKeySets::Combine(_, false) | MultiKeySets::Count(_))
            | Self::Ranked(
                MultiKeyRanked::Combine {
                    is_stored: false, ..
                }
                | MultiKeyRanked::Count(_),
            ) => F::read(W::Combining),
            Self::Sets(MultiKeySets::Combine(how, true)) => F::stored(match how {
                Combined::Union => E::SUnionStore,
                Combined::Intersection => E::SInterStore,
                Combined::Difference => E::SDiffStore,
            }),
            Self::Sets(MultiKeySets::Move(_)) => F::consumer(W::Combining, V::MovedMember),
            Self::Ranked(MultiKeyRanked::Combine { how, .. }) => F::stored(match how {
                Combined::Union => E::ZUnionStore,
                Combined::Intersection => E::ZInterStore,
                Combined::Difference => E::ZDiffStore,
            }),
            Self::Ranked(MultiKeyRanked::StoreRange(..)) => F::stored(E::ZRangeStore),
            Self::StorePlaces(search, event) => {
                F::producer(W::Searching(search), V::Stored(*event))
                    .with(Arguments::Bytes(search.facts().bytes))
            }
            Self::Sort(sort) if sort.is_stored => {
                F::producer(W::Sorting(sort), V::Stored(E::SortStore))
                    .with(Arguments::Patterns(sort))
            }
            Self::Sort(sort) => F::read(W::Sorting(sort)).with(Arguments::Patterns(sort)),
            Self::Bits(_) => F::stored(E::Set),
            Self::Subsequence(_) => F::read(W::Quadratic),
            Self::Keyspace(KeyspaceCommand::Flush(_)) => F::consumer(W::Listing, V::Noted),
            Self::Keyspace(_) => F::new(Access::Read, W::Listing, V::Noted),
            Self::Script(script) => {
                let access = if script.is_read_only {
                    Access::Read
                } else {
                    Access::Indirect
                };
                // The source is shared, and other nodes get only its name.
                F::new(access, W::Unchecked, V::Noted)
                    .with(Arguments::Bytes(script.bytes() - script.source.len()))
            }
            Self::Publish(_) => F::new(Access::Indirect, W::Unchecked, V::Noted),
        }
    }
}

impl<'a> JointFacts<'a> {
    const fn new(access: Access, work: JointWork<'a>, events: JointEvents) -> Self {
        Self {
            access,
            arguments: Arguments::Bytes(0),
            is_blind: false,
            work,
            events,
        }
    }

    #[inline(always)]
    const fn of_update(update: &'a Update) -> Self {
        let facts = update.facts();
        Self {
            arguments: Arguments::Bytes(facts.bytes),
            is_blind: matches!(facts.input, Input::Existence),
            ..Self::new(facts.access, JointWork::OnEach(update), JointEvents::Noted)
        }
    }

    const fn read(work: JointWork<'a>) -> Self {
        Self::new(Access::Read, work, JointEvents::Read)
    }

    const fn producer(work: JointWork<'a>, events: JointEvents) -> Self {
        Self::new(Access::Write(WriteRole::Producer), work, events)
    }

    const fn consumer(work: JointWork<'a>, events: JointEvents) -> Self {
        Self::new(Access::Write(WriteRole::Consumer), work, events)
    }

    /// A write of a combination of the other keys to the first one.
    const fn stored(event: KeyEvent) -> Self {
        Self::producer(JointWork::Combining, JointEvents::Stored(event))
    }

    const fn with(self, arguments: Arguments<'a>) -> Self {
        Self { arguments, ..self }
    }

    const fn blind(self) -> Self {
        Self {
            is_blind: true,
            ..self
        }
    }
}

impl MultiKeyCommand {
    /// Whether the command never changes anything.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        self.operation.facts().access.is_read()
    }

    /// See [`Update::role`].
    #[must_use]
    pub const fn role(&self) -> Option<WriteRole> {
        self.operation.facts().access.role()
    }

    /// Whether a transaction can execute the command without the values of its keys.
    #[must_use]
    pub const fn is_blind(&self) -> bool {
        self.operation.facts().is_blind
    }

    /// Whether the command replaces its keys, and has the same reply whatever they hold.
    #[must_use]
    pub const fn only_sets(&self) -> bool {
        self.is_blind() && matches!(self.role(), Some(WriteRole::Producer))
    }

    /// The approximate size of the command's arguments in bytes, without the source of a script.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let keys: usize = self.keys.iter().map(Bytes::len).sum();
        keys + match self.operation.facts().arguments {
            Arguments::Bytes(bytes) => bytes,
            Arguments::Values(values) => values.iter().map(Bytes::len).sum(),
            Arguments::Patterns(sort) => sort.bytes(),
        }
    }
}
