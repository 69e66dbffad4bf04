//! Replies to commands, as applications see them.

use bytes::Bytes;

use super::error::Error;
use quorate_command::{Part, Reply, Typed};

/// The reply to a command, with the types of RESP2: a map is a list of names and values in turn.
///
/// ```no_run
/// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
/// assert_eq!(cache.command(&["SADD", "tags", "new"]).await?, quorate::Value::Integer(1));
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value {
    /// Nothing.
    Nil,
    /// A short text, such as `OK`.
    Status(String),
    /// A whole number.
    Integer(i64),
    /// Any bytes.
    Bytes(Bytes),
    /// Several values.
    List(Vec<Self>),
}

impl Value {
    /// Converts a reply. An error in any part of it is returned.
    pub(super) fn of(reply: Reply) -> Result<Self, Error> {
        Ok(match reply {
            Reply::Error(text) => return Err(Error::Refused(text)),
            Reply::Seen(..) | Reply::Step(_) | Reply::Reported(..) => {
                return Err(Error::unexpected());
            }
            Reply::Nil | Reply::NoArray => Self::Nil,
            Reply::StreamEntries(_) | Reply::Streams(_) | Reply::Rows(_) => {
                Self::of(reply.with_entries_decoded())?
            }
            Reply::Ok => Self::Status("OK".to_owned()),
            Reply::Status(text) => Self::Status(text),
            Reply::Integer(number) => Self::Integer(number),
            Reply::Typed(Typed::Boolean(is_so)) => Self::Integer(is_so.into()),
            Reply::Bulk(bytes) | Reply::Typed(Typed::Verbatim(_, bytes)) => Self::Bytes(bytes),
            Reply::Decimal(text) | Reply::Typed(Typed::BigNumber(text)) => Self::Bytes(text.into()),
            Reply::Array(replies) | Reply::Typed(Typed::Set(replies)) => Self::list(replies)?,
            Reply::Typed(Typed::Map(pairs)) => {
                Self::list(pairs.into_iter().flat_map(<[_; 2]>::from))?
            }
            Reply::Map(pairs) => Self::List(
                pairs
                    .into_iter()
                    .flat_map(<[_; 2]>::from)
                    .map(Self::Bytes)
                    .collect(),
            ),
            Reply::Named(pairs) => Self::list(
                pairs
                    .into_iter()
                    .flat_map(|(name, reply)| [Reply::Bulk(name.into()), reply]),
            )?,
            Reply::Entries(shown) => {
                let parts = shown.parts(false).filter_map(|part| match part {
                    Part::Pair => None,
                    Part::Bytes(bytes) => Some(shown.share(bytes)),
                    Part::Score(text) | Part::Text(text) => Some(text.into()),
                });
                Self::List(parts.map(Self::Bytes).collect())
            }
        })
    }

    fn list(replies: impl IntoIterator<Item = Reply>) -> Result<Self, Error> {
        let values: Result<_, _> = replies.into_iter().map(Self::of).collect();
        values.map(Self::List)
    }

    /// The bytes of the value, if it is [`Value::Bytes`].
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let name = cache.command(&["HGET", "user:42", "name"]).await?.into_bytes();
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn into_bytes(self) -> Option<Bytes> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            Self::Nil | Self::Status(_) | Self::Integer(_) | Self::List(_) => None,
        }
    }
}
