//! Requests that wait to be run, stored as their arguments.

use super::Args;
use super::args::Word;

/// A request as it was received.
#[derive(Debug, Clone, Copy)]
pub struct Received<'a> {
    /// The arguments of the request.
    pub args: Args<'a>,
    /// The length of the request in bytes, as the client sent it.
    pub bytes: usize,
}

/// Owns the arguments of many requests.
///
/// There may be millions of short ones, so they share three buffers: a [`KeptRequest`](super::KeptRequest) for each
/// would take several times the memory that the client has sent.
#[derive(Debug, Default)]
pub struct RequestQueue {
    /// All arguments, one after the other.
    words: Vec<u8>,
    /// The length of each argument.
    lengths: Vec<u32>,
    requests: Vec<Entry>,
    bytes: usize,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    arguments: usize,
    bytes: usize,
}

/// Reads the requests of a [`RequestQueue`] in their order.
#[derive(Debug, Clone)]
pub struct QueueReader<'a> {
    words: &'a [u8],
    lengths: &'a [u32],
    requests: &'a [Entry],
    /// The arguments of the request that was read last.
    ranges: Vec<Word>,
}

impl RequestQueue {
    /// Copies a request, unless all requests together would have more than `bytes_max`. Returns whether it did.
    ///
    /// A request counts with the bytes that were sent, or with those that are stored if these are more: an inline
    /// command has less than four bytes between its arguments.
    #[must_use]
    pub fn push(&mut self, request: Received<'_>, bytes_max: usize) -> bool {
        let Received { args, bytes } = request;
        let word_bytes: usize = args.iter().map(<[u8]>::len).sum();
        let bytes = bytes.max(word_bytes + args.len() * size_of::<u32>());
        if self.bytes.saturating_add(bytes) > bytes_max {
            return false;
        }
        self.words.reserve(word_bytes);
        self.lengths.reserve(args.len());
        for word in args.iter() {
            let length = u32::try_from(word.len());
            assert!(length.is_ok(), "the parser accepts no argument of 4 GiB");
            self.lengths.extend(length);
            self.words.extend_from_slice(word);
        }
        let arguments = args.len();
        self.requests.push(Entry { arguments, bytes });
        self.bytes += bytes;
        true
    }

    /// The number of requests.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.requests.len()
    }

    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// The memory that is allocated for them.
    #[must_use]
    pub const fn allocated_bytes(&self) -> usize {
        self.words.capacity()
            + self.lengths.capacity() * size_of::<u32>()
            + self.requests.capacity() * size_of::<Entry>()
    }

    /// A reader at the first request.
    #[must_use]
    pub fn reader(&self) -> QueueReader<'_> {
        QueueReader {
            words: &self.words,
            lengths: &self.lengths,
            requests: &self.requests,
            ranges: Vec::new(),
        }
    }
}

impl QueueReader<'_> {
    /// The next request. The time is proportional to the number of its arguments.
    pub fn read(&mut self) -> Option<Received<'_>> {
        let entry = self.requests.split_off_first()?;
        let lengths = self.lengths.split_off(..entry.arguments)?;
        let mut end = 0;
        self.ranges.clear();
        self.ranges.extend(lengths.iter().map(|&length| {
            let start = end;
            end += length as usize;
            Word::from(start..end)
        }));
        Some(Received {
            args: Args::new(self.words.split_off(..end)?, &self.ranges),
            bytes: entry.bytes,
        })
    }

    /// The number of requests that were not read yet.
    #[must_use]
    pub const fn remaining(&self) -> usize {
        self.requests.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::KeptRequest;

    fn push(queue: &mut RequestQueue, words: &[&str], bytes: usize) -> bool {
        let request = KeptRequest::of_words(words);
        let args = request.args();
        queue.push(Received { args, bytes }, 100)
    }

    #[test]
    fn requests_are_read_as_they_were_pushed() {
        let requests: [&[&str]; 3] = [&["SET", "k", "a\r\nb"], &["PING"], &["SET", "", ""]];
        let mut queue = RequestQueue::default();
        assert!(requests.iter().all(|words| push(&mut queue, words, 30)));
        let mut reader = queue.reader();
        for words in requests {
            let Received { args, bytes } = reader.read().unwrap();
            assert!(args.iter().eq(words.iter().map(|word| word.as_bytes())));
            assert_eq!(bytes, 30);
        }
        assert!(reader.read().is_none());
    }

    #[test]
    fn the_limit_holds_for_what_was_sent_and_for_what_is_stored() {
        let mut queue = RequestQueue::default();
        assert!(!push(&mut queue, &["PING"], 101));
        // An inline command of 42 bytes.
        assert!(!push(&mut queue, &["a"; 21], 42));
        assert!(queue.is_empty() && queue.allocated_bytes() == 0);
        assert!(push(&mut queue, &["a"; 20], 40));
        assert!(queue.allocated_bytes() >= 100);
        assert!(!push(&mut queue, &["PING"], 6));
    }
}
