//! Deliberate breakages of the protocol. The simulator must detect each of them. Most are injected between a node and the
//! network: see `broken`.

use quorate::model::{Level, Quorum};
use serde::Deserialize;

use crate::seeds::Family;

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) enum Breakage {
    /// At level `quorum`, a write succeeds after one acknowledgement.
    AckBeforeW,
    /// At level `quorum`, a read returns after one reply.
    AnswerBeforeR,
    /// A coordinator counts an acknowledgement that never came.
    TimeoutIsAck,
    /// A replica acknowledges writes that it does not store.
    AckWithoutTaking,
    /// A replica sometimes loses a write that it has acknowledged.
    ForgetWrites,
    /// A read returns a value that only a minority holds, without writing it back.
    SkipWriteBack,
    /// Replicas order versions by their milliseconds only.
    CompareMillis,
    /// The last write to arrive wins, even if its version is older (repairs, delayed writes).
    OlderOverwrites,
    /// One replica is counted twice.
    CountOneTwice,
    /// The coordinator counts its own replica's reply as the reply of every replica.
    CountSelfForAll,
    /// A replica that has restarted without its data is counted in quorums before it has synced.
    CountAmnesiac,
    /// A superseded write counts as acknowledged, at level `quorum`.
    DropRestamping,
    /// A read ignores the versions that other replicas report.
    IgnoreVersions,
    /// Replicas answer reads from a cache of the last 200 ms.
    ServeFromCache,
    /// A stand-in drops a hint before its home has acknowledged it.
    DropHintsUnacknowledged,
    /// A replayed hint replaces what its home holds, even if that is newer.
    HintsOverwrite,
    /// A stand-in acknowledges a hint before it is on disk.
    HintsUnsynced,
    /// Stand-ins are counted in the quorum at `linearizable`.
    CountStandIns,
    /// Tombstones are purged by age alone, whatever other homes hold.
    PurgeByAge,
    /// Tombstones are purged although a home is unreachable.
    PurgeHomeAway,
    /// Anti-entropy does not transfer tombstones.
    TombstonesUncompared,
    /// Anti-entropy leaves out the last of the records that it should transfer.
    LastRepairLeftOut,
    /// A home that promises a ballot forgets it at once.
    ForgetPromise,
    /// A home accepts a state under a ballot older than one that it has promised.
    AcceptBelow,
    /// An update is applied to an older state than the newest that the homes hold.
    AdoptOlder,
    /// A home accepts an offer although it holds a newer record.
    OfferAfterWrite,
    /// A home accepts an offer although it has a newer lineage.
    OfferHidesLineage,
    /// A home accepts an offer from an earlier epoch.
    OfferAfterRingChange,
    /// The promise that a proposer has given itself is gone when its offer is sent.
    OfferUnpromised,
    /// That promise is released when the offer has arrived.
    OfferReleased,
    /// An offer that arrives late has the ballot of its proposer's next round, so that one version has two values.
    OfferReusesBallot,
    /// A proposer stores its result before another home has accepted it.
    OfferStoredFirst,
    /// After a hand-over two nodes each believe that they are the only proposer of a key, and homes accept the offers of both.
    TwoMasters,
    /// In a frame with several keys, a result that the home has refused counts as accepted.
    BatchFailureIsAccepted,
    /// A retried update is applied again.
    ApplyTwice,
    /// The information about flushes in frames is lost.
    FlushesUnread,
    /// A home is not informed that another one may already have applied an update, or may still do so.
    OpenUnsaid,
    /// A write counts as applied although the home refused it because of a promise.
    PromisedIsTaken,
    /// An update reports that a value has expired, but the other homes do not store its tombstone.
    ExpiredNotWrittenBack,
    /// A flush gets its version from the coordinator's clock alone, whatever the homes hold.
    FlushNotPastHeld,
    /// A client is told that nothing was changed, although an earlier home may have applied its update.
    UncertainIsNotMade,
    /// A home that has evicted a record replies that it has never known it.
    EvictionUnsaid,
    /// A home takes records that are older than what it has evicted.
    TakeBelowFloor,
    /// A repair or a hint brings back what a home has evicted.
    RepairUndoesEviction,
    /// A home that follows an eviction also drops newer versions of its keys.
    EvictNewer,
    /// A home drops what a home with much less memory has evicted.
    SmallDropsAtOthers,
    /// Each home evicts by the hits that it has counted itself, and ignores the evictions of the others.
    EvictByOwnHits,
    /// A home compares its floor with the last change of expiry of a record, not with the version of its value.
    FloorAgainstExpiry,
    /// A home takes back a record that a majority held, although it has evicted more since that was seen.
    RestoreAfterFloorRose,
    /// With five copies, a read returns what two homes hold, if a third one has evicted the key.
    OneVoucher,
    /// An update takes a key for evicted, but the homes do not store that it is.
    EvictionNotAccepted,
    /// New homes count as complete before they have copied their partitions.
    RingUncopied,
    /// A ring with other homes replaces the present one at once.
    RingNotJoint,
    /// Reads ask the new homes before these have copied their partitions.
    RingReadsEarly,
    /// A home serves requests of nodes that act by an earlier epoch.
    RingOlderServed,
    /// The next epoch is sometimes made from an older one than the present one, as if two changes were in progress.
    RingFromOlder,
    /// A new home does not check the digests of what it copies.
    RingCopyUnchecked,
    /// A change of a long value is applied to whatever a home holds.
    ChangeOtherBase,
    /// A home that learns of a new ring forgets its promises.
    RingForgetsPromises,
    /// A new home does not learn what the homes that it copies from have evicted.
    RingFloorUncopied,
    /// Homes store what a transaction has locked without its lock.
    LocksForgotten,
    /// Homes keep the old value of some keys when a transaction unlocks them.
    HalfOfTransactionKept,
    /// A repair copies a locked key without its lock.
    LockLostByRepair,
    /// A node that has lost its memory issues the same dots again.
    DotReused,
    /// A repair copies siblings without the dots of those that they have replaced.
    ContextDroppedByRepair,
    /// A delete removes siblings that are not in its context.
    BlindDeleteWins,
    /// A hint replaces older siblings.
    HintOverwritesSibling,
    /// A `DEL` writes a tombstone without consensus.
    DeleteIsPlain,
    /// A `SET` that a home refuses is sent to it again with a newer version.
    SetRestamped,
    /// A `SET` that its coordinator has accepted and another home has refused counts as done.
    SplitIsSuccess,
    /// The lineage of an update does not list the plain write that it has built on.
    PlainWriteUnlisted,
    /// A plain write erases the lineage of the result that it replaces.
    PlainWriteErasesLineage,
    /// A read copies a `SET` that no majority has accepted yet, and returns it.
    ReadCopiesUndecided,
    /// The stand-in of one home counts towards the majority of a `SET`, although the other homes answer.
    StandInVotes,
    /// A write is acknowledged while other homes still recall the leases of its key.
    RecallUnawaited,
    /// A coordinator that is named as the only holder neither drops its copy nor waits.
    OwnCopyKept,
    /// A holder acknowledges a recall, and keeps its copy.
    RecallIgnored,
    /// A holder acknowledges the end of its session, as after a flush, and keeps its copies.
    SessionEndIgnored,
    /// A renewal does not bring the recalls that its holder has slept through.
    SleeperNotTold,
    /// A holder takes a new session for the one that its home has forgotten.
    ForgottenSessionGoesOn,
    /// A reader gets the lease of a writer, while recalls are open.
    ReadGrantedAsWritten,
    /// A home releases a grant that its holder has got with a write, and still uses.
    ReleasedWhileHeld,
    /// A write is acknowledged while a home with a standing grant serves the state before it.
    WriteUnmarked,
    /// A read returns a state that such a home does not know of.
    ReadUnmarked,
    /// An update that changes nothing does so.
    PrepareUnmarked,
    /// A copy of such a state is granted.
    GrantUnmarked,
    /// A change queues no recall while the sessions have lapsed.
    LapsedUnqueued,
    /// A home that refuses a write because of a promise counts as knowing it.
    RefusalClosesMark,
    /// A notice is sent as soon as a majority has a write.
    NoticeBeforeMarks,
    /// A notice settles whatever record a home holds.
    NoticeOfOtherStamp,
    /// A notice also ends the recalls of homes that it does not list.
    NoticeEndsAllRecalls,
    /// A change leaves a record settled.
    UnsettledServed,
    /// A new session leaves records settled.
    SessionKeepsSettled,
    /// A notice of a state from before a session settles it.
    SessionRaisesNoDoubt,
    /// A notice of a state that was recalled settles it.
    RecallRaisesNoDoubt,
    /// Notices are not compared with doubts.
    LateNoticeSettles,
    /// A read settles a record although a home with a session has not reported it.
    ReadSettlesByMajority,
    /// A read settles a record that was recalled meanwhile.
    ReadIgnoresDoubt,
    /// A home gives a final answer with a record that is not settled.
    FinalUnsettled,
    /// A home gives a final answer although its sessions have lapsed.
    FinalLapsed,
    /// A home gives a final answer in the last 500 ms of a TTL.
    FinalNearExpiry,
    /// A home gives a final answer from a partition that moves.
    FinalWhileMoving,
    /// A home goes on giving final answers although it has missed a flush.
    FinalAcrossFlush,
    /// A node renews its permit although the voters do not reply.
    PermitUnconfirmed,
    /// A node that has lost its records reports complete copies, so the ring gives nothing up.
    CensusHidesLoss,
    /// An invalidation removes the value, but not the token of a computation in progress.
    TokenSurvivesInvalidation,
    /// A tag has the same ID after its invalidation.
    TagSurvivesInvalidation,
    /// A home that has crashed confirms the seal of an image.
    SealConfirmedByEmptyHome,
    /// An image is restored without regard to what the other home has evicted.
    ImageIgnoresFloor,
    /// Tombstones are purged although a stand-in holds an older hint.
    PurgeIgnoresHints,
    /// A value that expires during a split leaves no tombstone.
    ExpiryLeavesNothing,
    /// A sloppy hint is dropped when its value expires.
    ExpiredHintDropped,
    /// A change of expiry without a majority gives the value a new version.
    SloppyExpireRewrites,
    /// Homes vote without a permit in a ring that lends.
    LoanWithoutPermits,
    /// Voters give permits for an earlier epoch.
    PermitForEarlierEpoch,
    /// A permit allows any version.
    PermitWithoutCeiling,
    /// A loan begins while permits are out.
    LoanBesidePermits,
    /// The remaining home's record of a lent key is an answer.
    LastHomeAnswers,
    /// An unknown key counts as a missing one.
    UnknownIsMissing,
    /// `DEL` of an unknown key replies with a count.
    UnknownDeleteCounts,
    /// An expired value leaves no tombstone during a loan.
    KeepersForget,
    /// A loan ends although the homes have not copied it.
    LoanEndsUncopied,
    /// After most homes have come back empty, the records of the last one stay.
    LastCopySurvives,
    /// A `SET` that a majority may have accepted is written again.
    SetRepeated,
    /// A voter that has restarted does not wait for the permits of its last run.
    VoterForgetsPermits,
    /// Keepers take versions from before their loan.
    KeepersTakeOldVersions,
    /// One home with a copy ends a loan.
    OneCopyEndsLoan,
    /// A home copies a loan from one keeper.
    LoanCopiedFromOne,
    /// A home that has restarted as a keeper counts as having the old records.
    KeeperCountsAsHome,
    /// A key takes the pins of two batches.
    SharedPins,
    /// The pin of one home counts as a majority.
    OnePin,
    /// A batch builds on a record that only a minority holds.
    NewestBase,
    /// A home answers reads of a pinned key.
    ReadPastPin,
    /// A home takes plain writes of a pinned key.
    WritePastPin,
    /// A home votes on updates of a pinned key.
    UpdatePastPin,
    /// A pin recalls nothing.
    PinKeepsLeases,
    /// A coordinator does not wait for the recalls of its pins.
    EarlyDecision,
    /// Keys that a batch only reads may change before all its pins are there.
    EarlyReads,
    /// The version of a batch ignores what its homes hold.
    OwnClock,
    /// A batch that has read its keys is committed by a majority, without its decision record.
    NoDecision,
    /// So is one that only sets keys.
    MajorityCommits,
    /// A home votes for a version below the one that it holds.
    OldOffer,
    /// A coordinator drops its pins although a home may still commit them.
    GiveUpSilently,
    /// A decision record serves the next batch before the last one is stored.
    EarlyReuse,
    /// A home drops the pins of a silent coordinator.
    PinExpires,
    /// A home aborts a batch without the decision record.
    NoAbort,
    /// A home proposes to abort without a poll.
    AbortUnasked,
    /// A home that has answered a poll with no still votes yes.
    NoSeal,
    /// A home commits a batch before the recalls of its pins have closed.
    RecoverEarly,
    /// A home that has restarted answers polls with no.
    AmnesiaVotes,
    /// A home that copies a partition does not wait for its pins.
    SyncPastPin,
    /// Leased keys are not looked up again after the moment of their reads.
    OneLookup,
    /// Each answer counts as old.
    NoAge,
    /// The age of an answer is that of its version.
    AgeByVersion,
    /// A key grows old while a recall of it is open.
    AgeIgnoresRecalls,
    /// Reads with two young keys count as whole if the others have not changed.
    TwoYoung,
    /// A pipeline goes on writing after a write has failed.
    GoOnAfterFailure,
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
    ResendWithoutFreeze,
    /// A runner ignores that a ledger is frozen.
    FreezeIgnored,
    /// A new term drops the receipts of earlier ones.
    ReceiptsEndWithTerm,
    /// A ledger that is lost counts as one without receipts.
    LostLedgerIsEmpty,
    /// A read returns the value behind the first lock that it finds.
    ReadBehindFirstLock,
    /// A majority of trailing logs restores a partition.
    MajorityOfLogs,
    /// The logs are merged whole after a crash of all members.
    LogsUncut,
    /// A home votes for the purge of a tombstone that is not in its log.
    PurgeUnsaved,
    /// Messages are taken apart and rebuilt as for any breakage, but unchanged. This one must not be noticed.
    Nothing,
}

impl Breakage {
    /// Breakages of anti-entropy: see `zombies`.
    pub(crate) const OF_REPAIR: [Self; 4] = [
        Self::PurgeByAge,
        Self::PurgeHomeAway,
        Self::TombstonesUncompared,
        Self::LastRepairLeftOut,
    ];

    /// Breakages of the one order of a key's commands: see `races`.
    pub(crate) const OF_ORDER: [Self; 14] = [
        Self::OfferAfterWrite,
        Self::OfferHidesLineage,
        Self::OfferUnpromised,
        Self::OfferReleased,
        Self::OfferReusesBallot,
        Self::OfferStoredFirst,
        Self::DeleteIsPlain,
        Self::SetRestamped,
        Self::SplitIsSuccess,
        Self::PlainWriteUnlisted,
        Self::PlainWriteErasesLineage,
        Self::PromisedIsTaken,
        Self::ReadCopiesUndecided,
        Self::StandInVotes,
    ];

    /// Breakages of sloppy writes.
    pub(crate) const OF_STAND_INS: [Self; 4] = [
        Self::PurgeIgnoresHints,
        Self::ExpiryLeavesNothing,
        Self::ExpiredHintDropped,
        Self::SloppyExpireRewrites,
    ];

    /// Breakages of read leases.
    pub(crate) const OF_LEASES: [Self; 4] = [
        Self::OwnCopyKept,
        Self::RecallUnawaited,
        Self::RecallIgnored,
        Self::SessionEndIgnored,
    ];

    /// Breakages of leases that last, and of those that come with a write.
    pub(crate) const OF_SLEEPERS: [Self; 4] = [
        Self::SleeperNotTold,
        Self::ForgottenSessionGoesOn,
        Self::ReadGrantedAsWritten,
        Self::ReleasedWhileHeld,
    ];

    /// Breakages of terms and ledgers. They are within the nodes, so only a patched build has them: see `patches`.
    pub(crate) const OF_RUNNERS: [Self; 13] = [
        Self::CommitAfterClose,
        Self::CloseErases,
        Self::LastWritesOnly,
        Self::ReadsSkipCommit,
        Self::UnlockWithoutClose,
        Self::UnlockFromMemory,
        Self::EarlyNextTerm,
        Self::LockAgain,
        Self::ResendWithoutFreeze,
        Self::FreezeIgnored,
        Self::ReceiptsEndWithTerm,
        Self::LostLedgerIsEmpty,
        Self::ReadBehindFirstLock,
    ];

    /// Breakages of the write log, which are patches too.
    pub(crate) const OF_LOGS: [Self; 3] =
        [Self::MajorityOfLogs, Self::LogsUncut, Self::PurgeUnsaved];

    /// Breakages of permits and loans, which are patches too.
    pub(crate) const OF_LOANS: [Self; 16] = [
        Self::LoanWithoutPermits,
        Self::PermitForEarlierEpoch,
        Self::PermitWithoutCeiling,
        Self::LoanBesidePermits,
        Self::LastHomeAnswers,
        Self::UnknownIsMissing,
        Self::UnknownDeleteCounts,
        Self::KeepersForget,
        Self::LoanEndsUncopied,
        Self::LastCopySurvives,
        Self::SetRepeated,
        Self::VoterForgetsPermits,
        Self::KeepersTakeOldVersions,
        Self::OneCopyEndsLoan,
        Self::LoanCopiedFromOne,
        Self::KeeperCountsAsHome,
    ];

    /// Breakages of batches, which are patches too.
    pub(crate) const OF_BATCHES: [Self; 13] = [
        Self::SharedPins,
        Self::OnePin,
        Self::NewestBase,
        Self::ReadPastPin,
        Self::UpdatePastPin,
        Self::PinKeepsLeases,
        Self::EarlyDecision,
        Self::OwnClock,
        Self::MajorityCommits,
        Self::OldOffer,
        Self::PinExpires,
        Self::NoAbort,
        Self::AbortUnasked,
    ];

    /// More of those, and breakages of the order of reads. Each has a scripted case, in this order.
    pub(crate) const OF_PINS: [Self; 15] = [
        Self::WritePastPin,
        Self::NoDecision,
        Self::GiveUpSilently,
        Self::EarlyReuse,
        Self::NoSeal,
        Self::RecoverEarly,
        Self::AmnesiaVotes,
        Self::SyncPastPin,
        Self::OneLookup,
        Self::NoAge,
        Self::AgeByVersion,
        Self::TwoYoung,
        Self::AgeIgnoresRecalls,
        Self::GoOnAfterFailure,
        Self::EarlyReads,
    ];

    /// Breakages of standing grants.
    pub(crate) const OF_STANDING: [Self; 16] = [
        Self::WriteUnmarked,
        Self::ReadUnmarked,
        Self::PrepareUnmarked,
        Self::GrantUnmarked,
        Self::LapsedUnqueued,
        Self::RefusalClosesMark,
        Self::NoticeBeforeMarks,
        Self::NoticeOfOtherStamp,
        Self::NoticeEndsAllRecalls,
        Self::UnsettledServed,
        Self::SessionKeepsSettled,
        Self::SessionRaisesNoDoubt,
        Self::RecallRaisesNoDoubt,
        Self::LateNoticeSettles,
        Self::ReadSettlesByMajority,
        Self::ReadIgnoresDoubt,
    ];

    /// Breakages of final answers.
    pub(crate) const OF_FINALS: [Self; 5] = [
        Self::FinalUnsettled,
        Self::FinalLapsed,
        Self::FinalNearExpiry,
        Self::FinalWhileMoving,
        Self::FinalAcrossFlush,
    ];

    /// Breakages of rings that carry on after losses.
    pub(crate) const OF_LOSSES: [Self; 2] = [Self::PermitUnconfirmed, Self::CensusHidesLoss];

    /// Breakages of fill tokens and tags.
    pub(crate) const OF_FILLS: [Self; 2] = [
        Self::TokenSurvivesInvalidation,
        Self::TagSurvivesInvalidation,
    ];

    /// Breakages of restarts from images.
    pub(crate) const OF_IMAGES: [Self; 2] =
        [Self::SealConfirmedByEmptyHome, Self::ImageIgnoresFloor];

    /// Breakages of mergeable values.
    pub(crate) const OF_MERGING: [Self; 4] = [
        Self::DotReused,
        Self::ContextDroppedByRepair,
        Self::BlindDeleteWins,
        Self::HintOverwritesSibling,
    ];

    /// Breakages of evictions.
    pub(crate) const OF_EVICTIONS: [Self; 8] = [
        Self::SmallDropsAtOthers,
        Self::FloorAgainstExpiry,
        Self::RestoreAfterFloorRose,
        Self::EvictionUnsaid,
        Self::EvictNewer,
        Self::TakeBelowFloor,
        Self::RepairUndoesEviction,
        Self::EvictByOwnHits,
    ];

    /// Breakages of ring changes that the usual runs show.
    pub(crate) const OF_RING: [Self; 2] = [Self::RingUncopied, Self::RingNotJoint];

    /// Breakages that have a [scenario](crate::scenario), and the family that runs it.
    pub(crate) const WITH_SCENARIO: [(Self, Family); 15] = [
        (Self::OfferAfterRingChange, Family::Updates),
        (Self::TwoMasters, Family::Updates),
        (Self::CountAmnesiac, Family::Updates),
        (Self::HintsUnsynced, Family::Levels),
        (Self::RingCopyUnchecked, Family::Levels),
        (Self::RingReadsEarly, Family::Levels),
        (Self::RingOlderServed, Family::Levels),
        (Self::RingFromOlder, Family::Levels),
        (Self::RingFloorUncopied, Family::Evictions),
        (Self::OneVoucher, Family::Evictions),
        (Self::EvictionNotAccepted, Family::Evictions),
        (Self::BatchFailureIsAccepted, Family::Mixed),
        (Self::OpenUnsaid, Family::Mixed),
        (Self::ExpiredNotWrittenBack, Family::Mixed),
        (Self::RingForgetsPromises, Family::Updates),
    ];

    /// Breakages of transactions on several keys.
    pub(crate) const OF_TRANSACTIONS: [Self; 3] = [
        Self::LocksForgotten,
        Self::HalfOfTransactionKept,
        Self::LockLostByRepair,
    ];

    /// Breakages of updates.
    pub(crate) const OF_UPDATES: [Self; 5] = [
        Self::ForgetPromise,
        Self::AcceptBelow,
        Self::AdoptOlder,
        Self::ApplyTwice,
        Self::CountStandIns,
    ];

    /// Breakages that show up when levels, updates, expiry and flushes are mixed.
    pub(crate) const OF_MIX: [Self; 6] = [
        Self::UncertainIsNotMade,
        Self::ChangeOtherBase,
        Self::ApplyTwice,
        Self::ForgetPromise,
        Self::FlushesUnread,
        Self::FlushNotPastHeld,
    ];

    /// Breakages of requests and hints.
    pub(crate) const OF_REQUESTS: [Self; 16] = [
        Self::AckBeforeW,
        Self::AnswerBeforeR,
        Self::TimeoutIsAck,
        Self::AckWithoutTaking,
        Self::ForgetWrites,
        Self::SkipWriteBack,
        Self::CompareMillis,
        Self::OlderOverwrites,
        Self::CountOneTwice,
        Self::CountSelfForAll,
        Self::DropRestamping,
        Self::IgnoreVersions,
        Self::ServeFromCache,
        Self::DropHintsUnacknowledged,
        Self::HintsOverwrite,
        Self::CountStandIns,
    ];
}

impl Breakage {
    /// The breakage with this name.
    pub(crate) fn named(name: &str) -> Option<Self> {
        serde_json::from_value(name.into()).ok()
    }

    /// The seed of a family that is known to notice it. Each line of the file has a family, a breakage and a seed.
    pub(crate) fn recorded_seed(self, family: Family) -> Option<u64> {
        let names = format!("{family:?} {self:?} ");
        let mut lines = include_str!("breakage_seeds.txt").lines();
        let seed = lines.find_map(|line| line.strip_prefix(&names))?;
        Some(seed.parse().expect("a recorded seed is a number"))
    }

    /// Whether the ring changes in the runs that show it.
    pub(crate) const fn is_of_ring(self) -> bool {
        matches!(
            self,
            Self::RingUncopied
                | Self::RingNotJoint
                | Self::RingReadsEarly
                | Self::RingOlderServed
                | Self::RingFromOlder
                | Self::RingCopyUnchecked
                | Self::RingForgetsPromises
                | Self::RingFloorUncopied
                | Self::OfferAfterRingChange
        )
    }

    /// The level whose guarantee it violates.
    pub(crate) const fn level(self) -> Level {
        match self {
            Self::AckBeforeW
            | Self::AnswerBeforeR
            | Self::DropRestamping
            | Self::OlderOverwrites
            | Self::DropHintsUnacknowledged
            | Self::HintsOverwrite
            | Self::HintsUnsynced
            // At `linearizable` replies of incomplete homes do not count.
            | Self::RingReadsEarly
            // Former homes do not vote, but they store plain writes.
            | Self::RingOlderServed
            // At `quorum` nodes lose no data, so they copy only when the ring changes.
            | Self::RingCopyUnchecked => Level::Quorum,
            _ => Level::Linearizable,
        }
    }

    /// Whether it violates a guarantee about hints.
    pub(crate) const fn is_of_hints(self) -> bool {
        matches!(
            self,
            Self::DropHintsUnacknowledged | Self::HintsOverwrite | Self::HintsUnsynced
        )
    }

    /// The quorum that the coordinators actually use.
    pub(crate) fn quorum(self) -> Quorum {
        let quorum = match self {
            Self::AckBeforeW => Quorum::new(3, 2, 1),
            Self::AnswerBeforeR => Quorum::new(3, 1, 2),
            // With w = 1 a hint may be the only copy of a write.
            _ if self.is_of_hints() => Quorum::new(3, 3, 1),
            _ => Quorum::majority(3),
        };
        quorum.expect("at most three")
    }
}
