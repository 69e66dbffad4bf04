//! Short requests that have arrived whole, as nearly all do. They need no state between their words.

use std::ops::Range;

/// Shows where each word of the first request is, and returns the length of the request.
///
/// `None`: it is incomplete, long, or not in the usual form. The words that were shown mean nothing then.
#[inline]
pub(super) fn split_short(input: &[u8], mut on_word: impl FnMut(Range<usize>)) -> Option<usize> {
    let (words, mut at) = length(input, 0, b'*')?;
    if words > WORDS_MAX {
        return None;
    }
    for _ in 0..words {
        let (length, start) = length(input, at, b'$')?;
        at = start + length + 2;
        on_word(start..start + length);
    }
    (at <= input.len()).then_some(at)
}

/// The number in a line of this kind, if it has up to four digits, and where the next line begins.
#[inline(always)]
fn length(input: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    // Fewer bytes follow only if the last word is empty. That is left to the parser.
    let [first, line @ ..] = input.get(at..)?.first_chunk::<7>()?;
    let digit = |byte: u8| Some(usize::from(byte.wrapping_sub(b'0'))).filter(|digit| *digit < 10);
    let mut length = digit(line[0]).filter(|_| *first == kind)?;
    for digits in 1..DIGITS_END {
        if line[digits..].starts_with(b"\r\n") {
            return Some((length, at + digits + 3));
        }
        // A leading zero is an error.
        length = 10 * length + digit(line[digits]).filter(|_| length > 0)?;
    }
    None
}

/// The first argument of each of the next requests, which is usually its key.
///
/// They are those that the parser will find. It ends at the first request that is not short, or has no argument.
#[derive(Debug)]
pub struct LookAhead<'a>(pub &'a [u8]);

impl<'a> Iterator for LookAhead<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let input = std::mem::take(&mut self.0);
        let mut number = 0;
        let mut first = None;
        let consumed = split_short(input, |word| {
            if number == 1 {
                first = Some(word);
            }
            number += 1;
        })?;
        let first = input.get(first?).filter(|key| key.len() <= KEY_BYTES_MAX)?;
        self.0 = input.get(consumed..)?;
        Some(first)
    }
}

/// A number has fewer digits.
const DIGITS_END: usize = 5;
const WORDS_MAX: usize = 8;
/// A longer argument is hardly a key, and would be hashed for nothing.
const KEY_BYTES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_the_keys_of_complete_requests() {
        let input = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*3\r\n$3\r\nSET\r\n$2\r\nbc\r\n$1\r\nv\r\n";
        assert!(LookAhead(input).eq([&b"a"[..], b"bc"]));
        for end in 0..input.len() {
            assert_eq!(LookAhead(&input[..end]).count(), usize::from(end >= 20));
        }
        let after_ping = [b"*1\r\n$4\r\nPING\r\n", &input[..]].concat();
        let mut keys = LookAhead(&after_ping);
        assert_eq!([keys.next(), keys.next()], [None, None]);
        assert_eq!(LookAhead(b"*2\r\n$-1\r\nPING\r\n").count(), 0);
    }
}
