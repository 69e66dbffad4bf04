//! Requests and their outcomes, as the servers of a node see them.

use bytes::Bytes;
use thiserror::Error;

use crate::consensus::UpdateError;
use quorate_command::{Change, Commands, ExpiryArg, Held, PlainSet, Reply, Script, State, Update};
use quorate_core::model::{Kind, LargeCollection, Level, Published, Record, Summary};
use quorate_protocol::{MergeError, QuorumNotMet};

/// One operation on one key, as a protocol server passes it on.
#[derive(Debug, Clone)]
pub struct Request {
    /// The key.
    pub key: Bytes,
    /// What to do.
    pub action: Action,
    /// The request's consistency level.
    pub level: Level,
    /// Whether stand-ins may count towards a majority (sloppy quorum); never at level `linearizable`.
    pub is_sloppy: bool,
}

impl Request {
    pub(super) const fn is_read(&self) -> bool {
        self.action.is_read()
    }

    pub(super) const fn is_update(&self) -> bool {
        matches!(self.action, Action::Update(_))
    }

    /// Whether stand-ins may count towards the request's majority. At level `one` it promises none.
    pub(super) const fn counts_stand_ins(&self) -> bool {
        match self.level {
            Level::One => true,
            Level::Quorum | Level::All | Level::LocalQuorum => self.is_sloppy,
            Level::Linearizable => false,
        }
    }

    pub(super) fn barrier(&self) -> Option<&Barrier> {
        if let Action::Barrier(barrier) = &self.action {
            Some(barrier)
        } else {
            None
        }
    }
}

/// Why the later writes of a connection are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedWrite {
    /// A write has got `NOQUORUM` or `UNCERTAIN`.
    NoQuorum,
    /// A write has got `BUSY`.
    Busy,
}

/// Which part of its command a request is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CommandPart {
    /// The command has no other request, or is no read.
    #[default]
    Only,
    /// The first read of a command on several keys.
    First,
    /// A further read of such a command.
    Later,
}

/// What to do with a key.
#[derive(Debug, Clone)]
pub enum Action {
    /// Read the value.
    Get,
    /// Read the value together with its kind and expiry. Not for mergeable values or a stream that combines requests.
    Dump,
    /// Read everything but the value.
    Summary,
    /// Read the value for these commands. If it is large, a home may evaluate them instead.
    Query(Vec<Update>),
    /// Write a value.
    Set(PlainSet),
    /// Delete.
    Delete,
    /// Change when the value expires; `None`: never.
    Expire {
        /// The new expiry.
        expiry: Option<ExpiryArg>,
    },
    /// Update the value atomically.
    Update(Change),
    /// Send a delta of a mergeable value, or a record that is decided. The coordinator makes this of other actions.
    Merge(Box<Record>),
    /// Something that all earlier requests precede, and all later ones follow.  It has no key of its own.
    Barrier(Box<Barrier>),
}

/// See [`Action::Barrier`].
#[derive(Debug, Clone)]
pub enum Barrier {
    /// Publish a message. The reply is the number of its receivers.
    Publish(Published),
    /// Execute commands together. The reply is that of `Coordinator::run_commands`.
    Commands(Commands),
}

impl Action {
    /// A write of this value.
    #[must_use]
    pub const fn set(value: Bytes, expiry: Option<ExpiryArg>) -> Self {
        Self::Set(PlainSet { value, expiry })
    }

    pub(super) const fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Get | Self::Dump | Self::Summary | Self::Query(_)
        )
    }

    /// The script that the action runs, if it runs one.
    pub(super) fn script(&self) -> Option<&Script> {
        let Self::Update(Change::Update(update)) = self else {
            return None;
        };
        update.script()
    }

    /// About how many bytes of it are sent to each home.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Set(set) => set.value.len(),
            Self::Update(change) => change.bytes(),
            Self::Merge(record) => record.value_bytes(),
            Self::Query(_)
            | Self::Barrier(_)
            | Self::Get
            | Self::Dump
            | Self::Summary
            | Self::Delete
            | Self::Expire { .. } => 0,
        }
    }
}

/// The outcome of a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The value that `Get` has found, if there is one.
    Value(Option<Bytes>),
    /// The value that `Get` has found, which is a collection of this type.
    Collection(Kind, Bytes),
    /// The value that `Get` has found, which is a large collection.
    Large(Box<LargeCollection>),
    /// `Get` has found a value that is no string, and has not fetched it.
    WrongType,
    /// The replies to a `Query` that a home has evaluated; any other `Query` has the outcome of `Get`.
    /// For `Dump`, one [`Reply::Seen`].
    Answered(Vec<Reply>),
    /// The summary that `Summary` has found, if there is a live value.
    Summary(Option<Summary>),
    /// A `Set` has succeeded.
    Written,
    /// A `Delete` has succeeded. True if there was a live value.
    Deleted(bool),
    /// An `Expire` has succeeded.
    Expiry {
        /// Whether there was a live value.
        existed: bool,
        /// Whether the value had an expiry before. Only a request that removes the expiry finds that out for certain.
        had_end: bool,
    },
    /// The reply to an `Update` or a `Barrier`.
    Updated(Reply),
    /// A request of any kind has failed.
    Failed(RequestError),
}

impl Outcome {
    /// How many bytes of values the outcome holds. A large collection shares the memory of the store, and does not count.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Answered(replies) => replies.iter().map(Reply::bytes).sum(),
            Self::Value(Some(value)) | Self::Collection(_, value) => value.len(),
            Self::Large(_)
            | Self::Value(None)
            | Self::Summary(_)
            | Self::WrongType
            | Self::Written
            | Self::Deleted(_)
            | Self::Expiry { .. }
            | Self::Updated(_)
            | Self::Failed(_) => 0,
        }
    }

    /// The value that a read has found; `None`: there is none.
    #[must_use]
    pub fn found(self) -> Option<State> {
        let (value, kind) = match self {
            Self::Value(value) => (value?, Kind::String),
            Self::Collection(kind, value) => (value, kind),
            Self::Large(large) => return Some(State::from(*large)),
            Self::Summary(_)
            | Self::WrongType
            | Self::Written
            | Self::Answered(_)
            | Self::Deleted(_)
            | Self::Expiry { .. }
            | Self::Updated(_)
            | Self::Failed(_) => return None,
        };
        let held = Held {
            value,
            kind,
            expires_at: None,
        };
        Some(Some(held).into())
    }
}

/// Why a request failed. The server translates it to the error codes of its protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Too few replicas replied to a read.
    #[error("{} of {} replies needed to read{}", .0.got, .0.need, why(*.0))]
    Read(QuorumNotMet),
    /// An update, or a linearizable write, has failed.
    #[error("{0}")]
    Update(#[from] UpdateError),
    /// A concurrent update prevented the read, which is then retried in another way.
    #[error("too few home nodes agreed on the key while it was being written")]
    Contended,
    /// A key was deleted whose value only absent homes know.
    #[error(
        "the key is deleted, but whether it existed is unknown: most of its home nodes are away; see `quorate ring status`"
    )]
    DeletedUnknown,
    /// Too many requests are waiting already, or too many bytes of large ones.
    #[error("too many requests are waiting; nothing was changed")]
    Overloaded,
    /// The request was sent before the reply to an earlier write, which has failed.
    #[error("an earlier write of this pipeline has failed; nothing was changed")]
    AfterFailure(FailedWrite),
    /// Too few replicas acknowledged a write.
    #[error(
        "{} of {} acknowledgements needed to write{}; the write may still take effect",
        .0.got, .0.need, why(*.0)
    )]
    Write(QuorumNotMet),
    /// Most peers refuse this node's writes, because its clock is this many milliseconds ahead.
    #[error(
        "this node's clock is {0} ms ahead of that of most other nodes, which refuse its writes: use \
         another node, and correct the clock of this one (max_clock_drift)"
    )]
    ClockRefused(u64),
    /// Most homes of a kept key cannot write their logs. Nothing was changed.
    #[error("{}", quorate_command::UNSAVED.trim_start_matches("MISCONF "))]
    Unsaved,
    /// The whole value was wanted, and is longer than this node has memory for.
    #[error("the reply has more than {0} bytes (limited by max_memory): ask for less at a time")]
    TooLong(usize),
    /// The request does not fit a mergeable value.
    #[error(transparent)]
    Merge(#[from] MergeError),
}

fn why(error: QuorumNotMet) -> String {
    match error.refusal {
        Some(refusal) => format!(" ({refusal})"),
        None => String::new(),
    }
}
