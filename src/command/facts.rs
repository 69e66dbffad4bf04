//! The properties of an operation on one key. Each type of operation states all of them in one match, in its `facts()`.
//!
//! Those functions are `const` and always inlined. So they allocate nothing, and an accessor of [`Update`](crate::Update)
//! compiles to a match that computes only its own property.

use crate::data::geo::GeoSearch;
use crate::data::streams::TouchedRecords;
use crate::{ExpiryArg, FieldOperation, KeyEvent, Page, Selection};
use quorate_core::model::WriteRole;

/// All that is known about an operation before it is evaluated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UpdateFacts<'a> {
    pub(crate) access: Access,
    /// The approximate size of the operation's variable parts.
    pub(crate) bytes: usize,
    /// Whether the value grows by `bytes`, whatever it holds.
    pub(crate) appends: bool,
    pub(crate) input: Input,
    pub(crate) returns: Returns,
    pub(crate) work: Cost,
    pub(crate) touched: Touched<'a>,
    pub(crate) events: Events,
    /// How many misses Redis reports if the key does not exist.
    pub(crate) misses: usize,
    /// Whether the key has changed even if the reply is nil, zero or negative.
    pub(crate) always_writes: bool,
    /// Whether a value that is being computed for the key may still be stored afterwards.
    pub(crate) keeps_placeholder: bool,
}

/// What an operation may do to its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    /// Producers are the commands that Redis refuses when it is full, except for those with which workers take jobs.
    Write(WriteRole),
    /// No read, and no role of its own: a script, whose commands have theirs, or a message.
    Indirect,
}

/// How much of the present value an operation depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input {
    /// At most whether there is a value.
    Existence,
    /// The kind, the length and the expiry.
    Metadata,
    /// The content, also if the operation only keeps it.
    Content,
}

/// What the reply to an operation contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Returns {
    /// Little, however large the value is.
    Short,
    /// A part of the value, which may be all of it.
    Part,
    /// Random entries.
    Random,
    /// All entries of a collection, however many there are.
    Everything,
    /// The whole value in another form. A node that made that itself would need the memory for both.
    Payload,
}

/// How the time of an operation grows with its arguments and with a value that is decoded as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cost {
    /// None that counts: the coordinator carries the operation out.
    Negligible,
    /// Copies bytes.
    Copying,
    /// Looks at all entries.
    Scanning,
    /// Looks at all entries, and each change of one copies some of its neighbours.
    Editing,
    /// Measures the distance to all places, or compresses all entries.
    Measuring,
    /// Sorts all entries.
    Sorting,
    /// Hashes its arguments.
    Hashing,
    /// Decodes its argument, which may be compressed.
    Restoring,
    /// Runs a script.
    Unbounded,
}

/// The entries of a large value that an operation touches besides those that it names. Those of a string are its bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Touched<'a> {
    Named,
    All,
    /// A number of entries, next to each other.
    Adjacent(u64),
    /// A number of entries, anywhere.
    Scattered(u64),
    /// A page of a scan with this count.
    Scanned(usize),
    /// The bytes of a string between two positions.
    Bytes(i64, i64),
    /// The bytes of a string between two positions that count bits.
    Bits(i64, i64),
    /// The zeros with which a string is filled up to this offset.
    GapBefore(u64),
    /// The pages of a string that `BITFIELD` writes, and the gap before them.
    BitFields(&'a [FieldOperation]),
    /// The elements of a list between two positions.
    Inside(i64, i64),
    /// The elements of a list that are not between two positions.
    Outside(i64, i64),
    /// The members of a sorted set that are shown.
    Shown(&'a Selection, &'a Page),
    /// The members of a sorted set that are removed.
    Removed(&'a Selection),
    /// The places that a search examines.
    Places(&'a GeoSearch),
    /// All elements, which are compared with each other.
    Compared,
    /// The elements that follow this many others, up to a count.
    Window(u64, Option<u64>),
    /// Records of a stream.
    Records(TouchedRecords<'a>),
}

/// The keyspace events that are particular to an operation.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Events {
    /// The listed events, if the key has changed.
    OnChange(&'static [KeyEvent]),
    /// The listed events, if the key existed, even if it stays as it is.
    OnExisting(&'static [KeyEvent]),
    /// `expire` if the key has got an expiry, even the same one. Otherwise these, if it has changed.
    ExpireOr(&'static [KeyEvent]),
    /// If the key has changed: one of two lists, depending on when fields expire.
    ByTime {
        at: ExpiryArg,
        future: &'static [KeyEvent],
        past: &'static [KeyEvent],
    },
    /// `restore`, if a value has been written.
    Restore,
}

impl<'a> UpdateFacts<'a> {
    /// A read that returns the part of the value that it names.
    #[inline]
    pub(crate) const fn read(bytes: usize) -> Self {
        Self {
            access: Access::Read,
            bytes,
            appends: false,
            input: Input::Content,
            returns: Returns::Part,
            work: Cost::Copying,
            touched: Touched::Named,
            events: Events::OnChange(&[]),
            misses: 1,
            always_writes: false,
            keeps_placeholder: true,
        }
    }

    /// A write that adds data, and has a short reply. A full home refuses it.
    #[inline]
    pub(crate) const fn producer(bytes: usize, events: &'static [KeyEvent]) -> Self {
        Self {
            access: Access::Write(WriteRole::Producer),
            ..Self::consumer(bytes, events)
        }
    }

    /// A write that removes, moves or acknowledges what is there, and has a short reply.
    #[inline]
    pub(crate) const fn consumer(bytes: usize, events: &'static [KeyEvent]) -> Self {
        Self {
            access: Access::Write(WriteRole::Consumer),
            returns: Returns::Short,
            events: Events::OnChange(events),
            misses: 0,
            keeps_placeholder: false,
            ..Self::read(bytes)
        }
    }

    /// A write that removes entries which it does not name, and returns them.
    #[inline]
    pub(crate) const fn pop(events: &'static [KeyEvent]) -> Self {
        Self::consumer(0, events).returning(Returns::Part)
    }

    #[inline]
    pub(crate) const fn appending(self) -> Self {
        Self {
            appends: true,
            ..self
        }
    }

    #[inline]
    pub(crate) const fn depending_on(self, input: Input) -> Self {
        Self { input, ..self }
    }

    #[inline]
    pub(crate) const fn returning(self, returns: Returns) -> Self {
        Self { returns, ..self }
    }

    #[inline]
    pub(crate) const fn doing(self, work: Cost) -> Self {
        Self { work, ..self }
    }

    #[inline]
    pub(crate) const fn touching(self, touched: Touched<'a>) -> Self {
        Self { touched, ..self }
    }

    #[inline]
    pub(crate) const fn causing(self, events: Events) -> Self {
        Self { events, ..self }
    }

    #[inline]
    pub(crate) const fn with_misses(self, misses: usize) -> Self {
        Self { misses, ..self }
    }

    #[inline]
    pub(crate) const fn always_writing(self) -> Self {
        Self {
            always_writes: true,
            ..self
        }
    }

    #[inline]
    pub(crate) const fn keeping_placeholder(self) -> Self {
        Self {
            keeps_placeholder: true,
            ..self
        }
    }
}

impl Access {
    #[inline]
    pub(crate) const fn is_read(self) -> bool {
        matches!(self, Self::Read)
    }

    #[inline]
    pub(crate) const fn role(self) -> Option<WriteRole> {
        match self {
            Self::Write(role) => Some(role),
            Self::Read | Self::Indirect => None,
        }
    }
}
