//! The Redis client for tests that look at bytes. The others use the `redis` crate, as applications do.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::ops::Range;
use std::time::Duration;

use quorate::resp::{Reply, decode};

use crate::wait::PATIENCE;

/// A connection that never retries, and keeps what it has received beyond the last reply.
pub struct RawClient {
    stream: TcpStream,
    input: Vec<u8>,
}

impl RawClient {
    pub fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        Self::with_timeout(address, PATIENCE)
    }

    pub fn with_timeout(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(Self {
            stream,
            input: Vec::new(),
        })
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// The bytes of the next reply or push.
    pub fn receive(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = [0; 16_384];
        loop {
            if let Some(length) = reply_length(&self.input) {
                return Ok(self.input.drain(..length).collect());
            }
            match self.stream.read(&mut bytes)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.input.extend_from_slice(&bytes[..count]),
            }
        }
    }

    /// Sends a request, and decodes its reply.
    pub fn call(&mut self, request: &[u8]) -> io::Result<Reply> {
        self.send(request)?;
        let reply = decode(&self.receive()?).map_err(io::Error::other)?;
        Ok(reply.ok_or(io::ErrorKind::InvalidData)?.0)
    }

    /// Whether the other side has not closed the connection yet.
    pub fn is_open(&self) -> bool {
        self.stream.set_nonblocking(true).unwrap();
        let has_ended = matches!(self.stream.peek(&mut [0]), Ok(0));
        self.stream.set_nonblocking(false).unwrap();
        !has_ended
    }

    /// What has arrived after the last reply.
    pub fn unread(&self) -> &[u8] {
        &self.input
    }
}

/// Sends bytes and `QUIT`. Returns all replies until the node closes the connection.
pub fn talk(address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).unwrap();
    // Write errors are ignored: the node may close the connection early, and its replies so far count.
    drop(stream.write_all(bytes));
    drop(stream.write_all(b"\r\n*1\r\n$4\r\nQUIT\r\n"));
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut answer = Vec::new();
    drop(stream.read_to_end(&mut answer));
    answer
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A request as clients send it.
pub fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        let word = word.as_ref();
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// The length of the first reply. `None`: it is not complete yet.
pub fn reply_length(input: &[u8]) -> Option<usize> {
    let (mut at, mut left) = (0, 1);
    while left > 0 {
        let line = line(input, at)?;
        let number = || {
            std::str::from_utf8(&input[line.clone()])
                .unwrap()
                .parse::<i64>()
        };
        // A length of -1 means null.
        let count = || usize::try_from(number().unwrap()).unwrap_or(0);
        left -= 1;
        let kind = input[at];
        at = line.end + 2;
        match kind {
            b'$' | b'=' | b'!' if input[line.start] != b'-' => at += count() + 2,
            b'*' | b'~' | b'>' => left += count(),
            b'%' => left += 2 * count(),
            _ => {}
        }
    }
    (at <= input.len()).then_some(at)
}

/// The range of a line that starts at `at`, without its first byte and its end.
fn line(input: &[u8], at: usize) -> Option<Range<usize>> {
    let rest = input.get(at + 1..)?;
    let end = rest.iter().position(|byte| *byte == b'\r')?;
    // The line is complete only with its line feed.
    (end + 1 < rest.len()).then_some(at + 1..at + 1 + end)
}

/// The replies within an array.
pub fn items(reply: &[u8]) -> Vec<&[u8]> {
    let mut rest = line(reply, 0).map_or(&[][..], |line| &reply[line.end + 2..]);
    let mut items = Vec::new();
    while let Some(length) = reply_length(rest) {
        let (item, after) = rest.split_at(length);
        items.push(item);
        rest = after;
    }
    items
}
