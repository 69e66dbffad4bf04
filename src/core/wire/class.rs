//! The one table that says how each operation is treated.

use super::{FinalRead, Operation, call};

/// The row of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperationClass<'a> {
    /// The key that the operation is about.
    pub key: Option<&'a [u8]>,
    /// Which quorum, if any, the answer to the operation counts towards.
    pub role: OperationRole,
    traits: u8,
}

/// What an answer counts for. That decides whether the caller's ring is good enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationRole {
    /// A read quorum of homes.
    Read,
    /// A write quorum of homes.
    Write,
    /// A write quorum, in place of a home.
    Hint,
    /// An update in the ring of this version.
    Vote(u64),
    /// Nothing: it only ends a promise or copies a record, and is always welcome.
    Notice,
    /// No quorum of homes.
    Other,
}

impl OperationClass<'_> {
    /// A replica carries the operation out for a native client.
    pub(crate) const FOR_CLIENTS: u8 = 1;
    /// The operation must be the only one in its frame, because each may take a millisecond. Anything else is an error.
    pub const ALONE: u8 = 2;
    /// The answer to the operation may contain a large value.
    pub const LARGE_ANSWER: u8 = 4;
    /// The operation scans whole partitions.
    pub const SCANS: u8 = 8;
    /// The answer may be as long as the longest record, so the operation is refused if the response is full.
    pub const NEEDS_ROOM: u8 = 16;
    /// The operation waits until a sealed partition is restored from the image.
    pub const NEEDS_IMAGE: u8 = 32;
    /// The operation waits until a sealed partition is restored from the image, but only if there is no other home.
    ///
    /// Without votes, a `DEL` goes on as a plain write, which finds no value. That is better than waiting for other homes,
    /// but a sole replica is restored without any.
    pub const NEEDS_ONLY_IMAGE: u8 = 64;

    /// Whether the operation has one of these traits.
    pub const fn has(self, wanted: u8) -> bool {
        self.traits & wanted != 0
    }
}

impl<'a> Operation<'a> {
    /// The key, the role and the traits of this operation.
    #[inline]
    #[expect(clippy::too_many_lines, reason = "a table")]
    pub fn class(&self) -> OperationClass<'a> {
        use OperationClass as C;
        use OperationRole::{Hint, Notice, Other, Read, Vote, Write};
        let on = |key: &'a [u8], role, traits| C {
            key: Some(key),
            role,
            traits,
        };
        let keyless = |traits| C {
            key: None,
            role: Other,
            traits,
        };
        let open = C::FOR_CLIENTS;
        match *self {
            Self::Read(call::Read { key })
            | Self::Summary(call::Summary { key })
            | Self::Query(call::Query { key, .. })
            | Self::Final(
                FinalRead::Read(key) | FinalRead::Summary(key) | FinalRead::Query(key, _),
            ) => on(key, Read, open | C::NEEDS_IMAGE),
            Self::ReadLarge(call::ReadLarge { key })
            | Self::QueryLarge(call::QueryLarge { key, .. })
            | Self::Final(FinalRead::ReadLarge(key) | FinalRead::QueryLarge(key, _)) => {
                on(key, Read, open | C::NEEDS_IMAGE | C::LARGE_ANSWER)
            }
            Self::State(call::State { key, wanted }) => {
                let large = u8::from(wanted.takes_large) * C::LARGE_ANSWER;
                on(key, Read, open | C::NEEDS_IMAGE | C::ALONE | large)
            }
            Self::Write(call::Write { key, .. }) => on(key, Write, open | C::NEEDS_ONLY_IMAGE),
            Self::WriteOnce(call::WriteOnce { key, .. }) => on(key, Write, open),
            Self::Expire(call::Expire { key, .. }) => on(key, Write, open | C::NEEDS_IMAGE),
            Self::Restore(call::Restore { key, .. }) => on(key, Write, 0),
            Self::Hint(call::Hint { key, .. }) | Self::HintExpiry(call::HintExpiry { key, .. }) => {
                on(key, Hint, open)
            }
            Self::Prepare(call::Prepare { key, ring, .. }) => {
                on(key, Vote(ring), open | C::NEEDS_ONLY_IMAGE)
            }
            Self::Accept(call::Accept { key, ring, .. })
            | Self::AcceptChange(call::AcceptChange { key, ring, .. })
            | Self::AcceptChanges(call::AcceptChanges { key, ring, .. }) => {
                on(key, Vote(ring), open)
            }
            Self::Release(call::Release { key, .. }) => on(key, Notice, open),
            Self::HintedRead(call::HintedRead { key })
            | Self::HintedSummary(call::HintedSummary { key }) => on(key, Other, open),
            Self::HintedReadLarge(call::HintedReadLarge { key }) => {
                on(key, Other, open | C::LARGE_ANSWER)
            }
            Self::Update(call::Update { key, .. })
            | Self::Issue(call::Issue { key, .. })
            | Self::RecallCopies(call::RecallCopies { key }) => on(key, Other, open),
            Self::KeepReplies(call::KeepReplies { key, .. }) => on(key, Other, open),
            Self::FetchReplies(call::FetchReplies { key, .. }) => {
                on(key, Other, open | C::ALONE | C::LARGE_ANSWER)
            }
            Self::Usage(call::Usage { key }) => on(key, Other, 0),
            Self::FetchLarge(call::FetchLarge { key }) => {
                on(key, Notice, C::ALONE | C::LARGE_ANSWER)
            }
            Self::Scan(_) | Self::ScanDiffering(_) | Self::Count(_) => keyless(C::SCANS),
            Self::Moment(_) => keyless(C::SCANS | C::ALONE),
            Self::List(_) => keyless(open | C::SCANS | C::ALONE),
            Self::Touch(_) | Self::Settled(_) | Self::EndTerm(_) => keyless(open | C::ALONE),
            Self::Pin(call::Pin { ring, .. }) => C {
                role: Vote(ring),
                ..keyless(open | C::ALONE)
            },
            Self::Offer(_) | Self::Unpin(_) => keyless(open | C::ALONE),
            Self::Poll(_) | Self::Report(_) | Self::Watch(_) | Self::Lease(_) => keyless(C::ALONE),
            Self::Census | Self::StopCensus | Self::LogCensus | Self::LoanCensus => {
                keyless(C::ALONE)
            }
            Self::Proxy(_) | Self::Gather(_) | Self::Run(_) => keyless(C::ALONE),
            Self::AwaitRecalls(_) | Self::AwaitCopies(_) | Self::Message(_) => keyless(open),
            Self::Compare(_) | Self::Symbols(_) | Self::States(_) => keyless(C::NEEDS_ROOM),
            Self::Fetch(_) | Self::Members | Self::Channels(_) => keyless(C::NEEDS_ROOM),
            Self::Subscribers(_) | Self::Interest | Self::RecallInterest => keyless(0),
            Self::Ages(_) => keyless(0),
            Self::Hold(_) | Self::Flush(_) | Self::Evict(_) | Self::Purge(_) => keyless(0),
            Self::Ring(_) | Self::RingPromise(_) | Self::RingAccept(_) => keyless(0),
            Self::Clock | Self::Permit(_) | Self::HasLost(_) | Self::Survey(_) => keyless(0),
            // Native clients send these, but not to a replica.
            Self::Describe(_) | Self::Changes(_) | Self::Relay(_) => keyless(0),
        }
    }

    /// Whether the operation asks a home to store a new state.
    #[must_use]
    pub fn changes_record(&self) -> bool {
        self.class().role == OperationRole::Write
            || matches!(
                self,
                Self::Accept(_) | Self::AcceptChange(_) | Self::AcceptChanges(_)
            )
    }

    /// Whether the operation delivers a published message.
    #[must_use]
    pub const fn is_message(&self) -> bool {
        matches!(self, Self::Message(_))
    }

    /// Whether a replica carries it out for a native client.
    #[must_use]
    pub fn is_for_clients(&self) -> bool {
        self.class().has(OperationClass::FOR_CLIENTS)
    }
}
