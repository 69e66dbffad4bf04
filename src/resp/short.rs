//! A quick look at requests before they are parsed.

/// The first argument of each of the next requests, which is usually its key.
///
/// It is only a guess, for prefetching: it checks nothing, and ends at the first request that is incomplete, long or unusual.
#[derive(Debug)]
pub struct LookAhead<'a>(pub &'a [u8]);

impl LookAhead<'_> {
    /// Takes a line like `*3` or `$16`.
    fn length(&mut self) -> Option<usize> {
        let mut length = 0;
        for (at, &byte) in self.0.iter().enumerate().skip(1).take(DIGITS_MAX + 1) {
            if byte == b'\r' {
                self.0 = self.0.get(at + 2..)?;
                return Some(length);
            }
            length = length * 10 + usize::from(byte.wrapping_sub(b'0'));
        }
        None
    }
}

impl<'a> Iterator for LookAhead<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let mut first = None;
        for number in 0..self.length().filter(|words| *words <= WORDS_MAX)? {
            let length = self.length()?;
            if number == 1 {
                first = self.0.get(..length);
            }
            self.0 = self.0.get(length + 2..)?;
        }
        first.filter(|key| key.len() <= KEY_BYTES_MAX)
    }
}

const DIGITS_MAX: usize = 4;
const WORDS_MAX: usize = 8;
/// To hash a longer key twice costs more than prefetching saves.
const KEY_BYTES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_the_keys_of_complete_requests() {
        let input = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*3\r\n$3\r\nSET\r\n$2\r\nbc\r\n$0\r\n\r\n";
        assert!(LookAhead(input).eq([&b"a"[..], b"bc"]));
        for end in 0..input.len() {
            assert_eq!(LookAhead(&input[..end]).count(), usize::from(end >= 20));
        }
        assert_eq!(LookAhead(b"*2\r\n$-1\r\nPING\r\n").count(), 0);
    }
}
