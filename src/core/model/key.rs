//! Which byte strings are valid keys.

use thiserror::Error;

/// The longest key, in bytes: 64 KiB, so that a length fits 16 bits and a frame holds many keys.
pub const KEY_BYTES_MAX: usize = 64 * 1024;

/// Why bytes are not a valid key. A key may contain any bytes, including NUL and invalid UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum KeyError {
    /// A key has at least one byte.
    #[error("key is empty, a key has 1 to {KEY_BYTES_MAX} bytes")]
    Empty,
    /// A key has at most [`KEY_BYTES_MAX`] bytes.
    #[error("key has {bytes} bytes, the limit is {KEY_BYTES_MAX}")]
    TooLong {
        /// The length of the given bytes.
        bytes: usize,
    },
}

/// Checks the name that a client gives a key. It may be empty, because the ring then uses it with a prefix: see
/// [`Database::key`](super::Database::key).
pub fn check_key_name(name: &[u8]) -> Result<(), KeyError> {
    if name.is_empty() {
        Ok(())
    } else {
        check_key(name)
    }
}

/// Checks bytes from outside before the ring uses them as a key.
pub fn check_key(key: &[u8]) -> Result<(), KeyError> {
    match key.len() {
        0 => Err(KeyError::Empty),
        1..=KEY_BYTES_MAX => Ok(()),
        bytes => Err(KeyError::TooLong { bytes }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_inclusive() {
        assert_eq!(check_key(b""), Err(KeyError::Empty));
        assert_eq!(check_key(b"\0"), Ok(()));
        assert_eq!(check_key(&[0xff; KEY_BYTES_MAX]), Ok(()));
        assert_eq!(
            check_key(&[0; KEY_BYTES_MAX + 1]),
            Err(KeyError::TooLong {
                bytes: KEY_BYTES_MAX + 1
            })
        );
    }
}
