//! The error of decoding.

use std::fmt::Display;

use thiserror::Error;

/// Why bytes are not the encoding of the expected type. It is boxed, because every decoding function returns it.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct DecodeError(Box<rmp_serde::decode::Error>);

impl DecodeError {
    #[cold]
    pub(super) fn new(error: rmp_serde::decode::Error) -> Self {
        Self(Box::new(error))
    }
}

impl serde::de::Error for DecodeError {
    #[cold]
    fn custom<T: Display>(message: T) -> Self {
        Self::new(rmp_serde::decode::Error::Syntax(message.to_string()))
    }
}
