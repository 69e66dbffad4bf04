//! Deliberate bugs of terms and ledgers, which the simulator must notice. A node decides these things within itself, so they
//! cannot be injected between nodes as other breakages are. A release build has none of them.

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    /// A commit ignores that its term is closed.
    CommitAfterClose,
    /// To close a term erases its writes.
    CloseErases,
    /// The record of a term has only the writes of its last group.
    LastWritesOnly,
    /// A group that changes nothing replies without a commit.
    ReadsSkipCommit,
    /// Another node unlocks keys with the writes of a term that is still open.
    UnlockWithoutClose,
    /// After a commit without a reply, the runner unlocks with what it believes.
    UnlockFromMemory,
    /// The next term uses the record before all keys are unlocked.
    EarlyNextTerm,
    /// A key that the term holds is locked again to fetch its value.
    LockAgain,
    /// The sender only reads its ledger before it sends an order again.
    ResendWithoutSeal,
    /// A runner ignores that a ledger is sealed.
    SealIgnored,
    /// A new term drops the receipts of earlier ones.
    ReceiptsEndWithTerm,
    /// A ledger that is lost counts as one without receipts.
    LostLedgerIsEmpty,
    /// A read returns the value behind the first lock that it finds.
    ReadBehindFirstLock,
}

#[cfg(any(debug_assertions, feature = "testing"))]
thread_local! {
    static INJECTED: std::cell::Cell<Option<Flaw>> = const { std::cell::Cell::new(None) };
}

impl Flaw {
    /// Whether the nodes on this thread have the flaw.
    #[inline]
    #[must_use]
    pub fn is_injected(self) -> bool {
        #[cfg(any(debug_assertions, feature = "testing"))]
        return INJECTED.get() == Some(self);
        #[cfg(not(any(debug_assertions, feature = "testing")))]
        false
    }

    /// Sets the flaw of the nodes on this thread.
    #[cfg(any(debug_assertions, feature = "testing"))]
    pub fn inject(flaw: Option<Self>) {
        INJECTED.set(flaw);
    }
}
