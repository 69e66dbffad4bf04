//! The cursors of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! A scan goes through names in the order of their hashes, and a cursor is the top 40 bits of a hash. So it is below
//! 10^14, and survives clients that hold it in a signed integer or a float, and Lua, which prints 14 digits.

/// A position in a scan. All names whose hashes have the same cursor are on one page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor(pub u64);

impl Cursor {
    /// The position of a name with this hash.
    #[must_use]
    pub const fn of_hash(hash: u64) -> Self {
        Self(hash >> (u64::BITS - BITS))
    }

    /// The cursor that a client has sent. As in Redis, any number is accepted, and bits that no cursor has are ignored.
    #[must_use]
    pub const fn of_client(number: u64) -> Self {
        Self(number & ((1 << BITS) - 1))
    }

    /// The lowest hash at this position.
    #[must_use]
    pub const fn first_hash(self) -> u64 {
        self.0 << (u64::BITS - BITS)
    }
}

const BITS: u32 = 40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_short_and_comes_back_as_it_is() {
        for hash in [1 << 52, 0x1234_5678_9abc_def0, u64::MAX] {
            let cursor = Cursor::of_hash(hash);
            assert!(cursor.0 < 10_u64.pow(14) && cursor.first_hash() <= hash);
            assert_eq!(Cursor::of_client(cursor.0), cursor);
            assert_eq!(Cursor::of_client(cursor.0 | 1 << 63), cursor);
        }
    }
}
