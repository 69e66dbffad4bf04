//! Why a client cannot connect, and why a request fails.

use thiserror::Error;

use quorate_core::wire::Refusal;
use quorate_node::consensus::UpdateError;
use quorate_node::coordinator::{RequestError, error_text};

/// Why a request has failed. After any error but [`Error::Uncertain`], nothing was changed.
///
/// ```no_run
/// # async fn example(cache: quorate::Client) {
/// match cache.increment("orders", 1).await {
///     Ok(number) => println!("order {number}"),
///     Err(quorate::Error::Uncertain(_)) => println!("a retry may count it twice"),
///     Err(error) => println!("it was not counted: {error}"),
/// }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Error {
    /// A write may have taken effect, or may still do so.
    #[error("{0}")]
    Uncertain(String),
    /// Too few home nodes have replied.
    #[error("{0}")]
    Unavailable(String),
    /// Too many requests are in flight, or others have kept changing the key of an `update`.
    #[error("too many requests are in flight, or change this key; nothing was changed")]
    Busy,
    /// Others have kept changing the key of a `try_update`.
    #[error("other clients have kept changing the key; nothing was changed")]
    Contended,
    /// The deadline of a read has passed.
    #[error("the deadline has passed")]
    TimedOut,
    /// The request is wrong, does not fit the value, or exceeds a limit. The text is that for Redis clients. A script that
    /// fails keeps its earlier changes, as in Redis.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// The word with which the error begins for Redis clients, such as `WRONGTYPE`, `OOM`, `NOQUORUM` or `UNCERTAIN`. They
    /// know neither `TIMEOUT` nor `CONTENDED`.
    ///
    /// ```
    /// let error = quorate::Error::Refused("OOM command not allowed".to_owned());
    /// assert_eq!(error.code(), "OOM");
    /// ```
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Uncertain(_) => "UNCERTAIN",
            Self::Unavailable(_) => "NOQUORUM",
            Self::Busy => "BUSY",
            Self::Contended => "CONTENDED",
            Self::TimedOut => "TIMEOUT",
            Self::Refused(text) => text.split(' ').next().unwrap_or_default(),
        }
    }

    pub(super) fn of(error: RequestError) -> Self {
        match error {
            RequestError::Write(why)
                if why.got == 0
                    && matches!(
                        why.refusal,
                        Some(Refusal::OutOfMemory | Refusal::ExceedsMemory)
                    ) =>
            {
                Self::Refused(error_text(error))
            }
            RequestError::Write(_)
            | RequestError::DeletedUnknown
            | RequestError::Update(
                UpdateError::Raced | UpdateError::Uncertain | UpdateError::AnswerLost,
            ) => Self::Uncertain(error.to_string()),
            RequestError::Update(UpdateError::NotApplied(why))
                if why
                    .refusal
                    .is_some_and(|why| why.is_final() && why != Refusal::Unknown) =>
            {
                Self::Refused(error_text(error))
            }
            RequestError::Update(UpdateError::Refused(why)) if why.is_final() => {
                Self::Refused(error_text(error))
            }
            RequestError::Read(_)
            | RequestError::Contended
            | RequestError::ClockRefused(_)
            | RequestError::Update(
                UpdateError::Refused(_)
                | UpdateError::NotApplied(_)
                | UpdateError::Locked
                | UpdateError::Unanswered,
            ) => Self::Unavailable(error.to_string()),
            RequestError::AfterFailure(_)
            | RequestError::Overloaded
            | RequestError::Update(UpdateError::Busy | UpdateError::Overloaded) => Self::Busy,
            RequestError::Merge(_)
            | RequestError::TooLong(_)
            | RequestError::Unsaved
            | RequestError::Update(
                UpdateError::Mergeable | UpdateError::TooManyKeys(_) | UpdateError::TooManyBytes(_),
            ) => Self::Refused(error_text(error)),
        }
    }

    /// A node has replied with something that the request cannot return.
    pub(super) fn unexpected() -> Self {
        Self::Uncertain("unexpected reply: a node runs another version of quorate".to_owned())
    }
}

/// Why a client cannot connect.
///
/// ```
/// use quorate::client::{Certificates, ConnectError};
///
/// let missing = Certificates::read("/nowhere", "app");
/// std::assert_matches!(missing, Err(ConnectError::Certificates(_)));
/// ```
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The certificates cannot be read, do not belong together, or are not those of a client.
    #[error("{0}")]
    Certificates(String),
    /// No seed has replied and accepted the client. There is one reason for each.
    #[error("cannot connect to any node: {}", .0.join("; "))]
    Unreachable(Vec<String>),
    /// The nodes are too new for this client.
    #[error("the nodes no longer work with this version of the client: upgrade it")]
    Version,

    /// The operating system has failed.
    #[error(transparent)]
    System(#[from] std::io::Error),
}
