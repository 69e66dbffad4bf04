//! One small state machine per operation: it receives replies and returns actions.
//!
//! Replicas are numbered by their position in the preference list. This module does not use names,
//! sockets, clocks or threads: its driver performs the actions and reports when the deadline passes.
//! `docs/consistency.md` documents for users what follows from it.

mod admission;
mod agreement;
pub mod batch;
mod busy_keys;
mod caspaxos;
mod contacts;
pub mod cut;
mod description;
mod eviction;
mod exchange;
mod hints;
mod holders;
mod keys;
mod last_copies;
mod lease;
mod liveness;
pub mod loan;
mod loss;
mod merge;
mod nearest;
mod overrides;
mod plain;
mod presence;
mod proposer;
mod quorum;
mod read;
mod ring_change;
mod route;
pub mod runner;
pub mod snapshot;
mod staleness;
mod time_point;
pub mod times;
mod waiting;
mod watch;
mod write;

pub use admission::{CallSize, Demand, Gate, GateLoad, GateTicket, TimedCall, TooMuchWaits, Woken};
pub use agreement::{Agreement, PeerAgreement};
pub use busy_keys::BusyKeys;
pub use caspaxos::differences::DifferenceLog;
pub use caspaxos::{
    Evaluated, Evaluation, Lineage, LongReplies, Promise, Proposed, UnrecordedReplies,
    UpdateAction, UpdateId, UpdateOp, UpdatePlan, Updated, Updates,
};
pub use contacts::Contacts;
pub use description::{ClientSettings, Description};
pub use eviction::{Fate, HomeState, fate_of};
pub use exchange::{Differences, Exchange, STATE_BYTES};
pub use hints::{Ended, Hint, HintLimits, HintQueues, HintSummary, Kept, Missed, MissedExpiry};
pub use holders::Holders;
pub use keys::{FoundKey, HomeKeys, KeysPage, KeysReplies, MergedKeys};
pub use last_copies::{OtherCopies, StopRisk};
pub use lease::{
    ALL_KEYS, GrantRequest, GrantScope, Grantor, HITS_REPORTED, Holder, KeyUse, LeaseCall,
    LeaseHit, Lookup, MarkTally, RecallPush, SESSION_AT_HOLDER, SESSION_AT_HOME, Settlement,
    StandingCall, StandingGrantor, StandingHolder, StandingPush, StandingState, Uptime, as_granted,
    grants_needed, has_standing_grants, may_serve,
};
pub use liveness::{Contact, Liveness, Precedence};
pub use loss::{EMPTYING_SINCE, PERMIT_AT_HOLDER, PERMIT_AT_VOTER, Survey};
pub use merge::{
    ContextKey, Edit, EditLimits, Issuer, MergeError, MergeRead, MergeReply, Observed, Planned,
    Source, reduce,
};
pub use nearest::{FinalOdds, HomeDistance, NearestHomes};
pub use overrides::{Override, Overrides};
pub use plain::{FirstTry, PlainStep, UpdateEnd};
pub use presence::{Presence, Standing};
pub use proposer::{ProposerChoice, ProposerFacts, ProposerRole, ProposerSearch};
pub use quorum::{JointVoters, QuorumNotMet, StandIn, Voters, replica_count};
pub use read::{OtherHomes, ReadAction, ReadOp, ReadPlan, ReadReply, StandIns, Want};
pub use ring_change::{
    RingProgress, RingProgresses, is_blocked, may_abort, may_advance, may_roll_back,
};
pub use route::{Combination, RequestKind, Route, RouteFacts};
pub use staleness::{Samples, WriteSample};
pub use time_point::TimePoint;
pub use waiting::{WaitPlace, WaitingLines};
pub use watch::{
    PrefixLog, PrefixTally, Pulse, WatchCall, WatchEnd, WatchHost, WatchRing, WatchTable, poll_hold,
};
pub use write::{WriteAction, WriteOp, WritePlan};

quorate_core::decodable!(
    cut::LogReport,
    Updated,
    runner::ForwardedTransaction,
    runner::Served
);
