//! A `SET` without conditions, from its parser to the homes.

use bytes::Bytes;

use crate::ExpiryArg;

/// An unconditional write of a string.
///
/// `V` is how the value is held: borrowed from the client's input, as a place in a plan's buffer, or owned. Most writes stay
/// in this form until they are records. One that needs consensus becomes an [`Update`](crate::Update) or a
/// [`Change`](crate::Change), which nodes send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlainSet<V = Bytes> {
    /// The value.
    pub value: V,
    /// When the value expires. A TTL counts from the time of the write's version.
    pub expiry: Option<ExpiryArg>,
}

impl<V> PlainSet<V> {
    /// Converts the value of this `SET` to another type, and keeps its expiry.
    #[inline]
    pub fn map<W>(self, hold: impl FnOnce(V) -> W) -> PlainSet<W> {
        PlainSet {
            value: hold(self.value),
            expiry: self.expiry,
        }
    }
}
