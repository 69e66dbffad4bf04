//! The keys that a connection has written lately, for `WAIT`.

use bytes::Bytes;

use quorate_core::model::Database;

/// The latest keys, in a buffer that is emptied when it is full.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// Each key as the ring uses it, after its length in two bytes.
    keys: Vec<u8>,
    /// Earlier writes were dropped, or a command may have written keys that it has not named.
    pub(crate) has_more: bool,
    /// Only a client that asks for more than its writes have anyway is worth much memory.
    is_awaited: bool,
}

impl Written {
    #[inline]
    pub(crate) fn add(&mut self, database: Database, key: &[u8]) {
        let key = database.key(key);
        let bytes_max = if self.is_awaited {
            AWAITED_BYTES_MAX
        } else {
            BYTES_MAX
        };
        if self.keys.len() + 2 + key.len() > bytes_max {
            self.keys.clear();
            self.has_more = true;
        }
        if let Ok(length) = u16::try_from(key.len())
            && 2 + key.len() <= bytes_max
        {
            self.keys.extend_from_slice(&length.to_le_bytes());
            self.keys.extend_from_slice(&key);
        }
    }

    /// The keys, perhaps with repetitions.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.keys.as_slice();
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let key;
            (key, rest) = after.split_at(u16::from_le_bytes(*length).into());
            Some(key)
        })
    }

    /// The keys to wait for, each once.
    pub(crate) fn awaited(&mut self) -> Vec<Bytes> {
        self.is_awaited = true;
        let mut keys = Vec::from_iter(self.keys().map(Bytes::copy_from_slice));
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// All homes have all writes.
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
        self.has_more = false;
    }
}

const BYTES_MAX: usize = 512;
const AWAITED_BYTES_MAX: usize = 64 * 1024;
