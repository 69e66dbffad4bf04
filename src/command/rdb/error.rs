//! The ways in which bytes can break the RDB format.

use thiserror::Error;

/// What is wrong with bytes that should be in the RDB format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RdbError {
    /// An encoded string stands where a length must.
    #[error("a length is missing")]
    MissingLength,
    /// The first byte of this thing names none of its encodings.
    #[error("{0} has an unknown encoding")]
    UnknownEncoding(&'static str),
    /// A part, such as "a list has a node", has a tag that is not defined.
    #[error("{0} of an unknown kind")]
    UnknownKind(&'static str),
    /// A string does not unpack to the length that it declares.
    #[error("a compressed string has a wrong length")]
    CompressedLength,
    /// A listpack, ziplist, zipmap or intset contradicts itself.
    #[error("the lengths in a packed collection do not match")]
    PackedLengths,
    /// A field lacks its value or expiry, or a member its score.
    #[error("an element is incomplete")]
    IncompleteElement,
    /// A score or the expiry of a field is some other text.
    #[error("a score or an expiry is not a number")]
    NotANumber,
    /// The items of a block are not the entries that it declares.
    #[error("a block of a stream is malformed")]
    StreamBlock,
}
