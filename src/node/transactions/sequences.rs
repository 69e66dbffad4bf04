//! Guesses the next keys of a queue. Jobs are numbered, so a term can lock the keys of several in one round.

use std::sync::Mutex;

use bytes::Bytes;
use hashlink::LruCache;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use quorate_core::model::lock;

/// The last number in the keys of each form, by the hash of that.
#[derive(Debug)]
pub(super) struct Sequences(Mutex<LruCache<u64, u64>>);

impl Default for Sequences {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(FORMS_MAX)))
    }
}

impl Sequences {
    /// Notes a key that a term has to lock. Returns those that follow it, if it follows the last one of its form.
    pub(super) fn after(&self, key: &[u8]) -> Vec<Bytes> {
        let Some((before, number, after)) = split(key) else {
            return Vec::new();
        };
        let last = lock(&self.0).insert(xxh3_64_with_seed(before, xxh3_64(after)), number);
        let follows = last.is_some_and(|last| (last + 1..=last + AHEAD + 1).contains(&number));
        let next = (number + 1..=number + AHEAD).filter(|_| follows);
        let key_of = |number: u64| {
            [before, number.to_string().as_bytes(), after]
                .concat()
                .into()
        };
        next.map(key_of).collect()
    }
}

/// The last number in a key, and what is around it.
fn split(key: &[u8]) -> Option<(&[u8], u64, &[u8])> {
    let end = key.iter().rposition(u8::is_ascii_digit)? + 1;
    let start = key[..end].iter().rposition(|byte| !byte.is_ascii_digit())? + 1;
    let digits = Some(&key[start..end]).filter(|digits| digits[0] != b'0' && digits.len() < 19)?;
    let number = str::from_utf8(digits).ok()?.parse().ok()?;
    Some((&key[..start], number, &key[end..]))
}

/// Each key that the term does not get to use costs two updates.
const AHEAD: u64 = 8;
const FORMS_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_that_follow_each_other_are_continued() {
        let sequences = Sequences::default();
        for key in [
            "q2:97:lock",
            "q2:98",
            "q2:50",
            "q2:056",
            "q2:057",
            "q2:wait",
            "7",
            "8",
        ] {
            assert_eq!(sequences.after(key.as_bytes()), [""; 0], "{key}");
        }
        let next = sequences.after(b"q2:98:lock");
        assert_eq!(next[..2], ["q2:99:lock", "q2:100:lock"]);
        assert_eq!(next.last().unwrap(), "q2:106:lock");
        assert_eq!(sequences.after(b"q2:107:lock")[0], "q2:108:lock");
    }
}
