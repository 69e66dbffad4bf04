//! Encodes replies directly into the output.

use std::fmt::NumBuffer;

/// The version of RESP on a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The version with which a connection starts.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// Learns of the errors that an [`Encoder`] writes.
pub trait ErrorSink: std::fmt::Debug + Send + Sync {
    /// Called with the text of each error.
    fn on_error(&mut self, text: &str);
}

/// Appends replies to an output.
#[derive(Debug)]
pub struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    errors: Option<&'a mut dyn ErrorSink>,
}

impl<'a> Encoder<'a> {
    /// An encoder for a connection that speaks `protocol`.
    #[must_use]
    pub const fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Self {
        Self {
            out,
            protocol,
            errors: None,
        }
    }

    /// Passes its errors to `sink` as well.
    #[must_use]
    pub fn reporting_to(self, sink: &'a mut dyn ErrorSink) -> Self {
        Self {
            errors: Some(sink),
            ..self
        }
    }

    /// The version of the connection.
    #[must_use]
    pub const fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Encodes replies, and takes them back if `encode` returns false. It must encode no error.
    pub fn attempt(&mut self, encode: impl FnOnce(&mut Self) -> bool) -> bool {
        let start = self.out.len();
        let is_kept = encode(self);
        if !is_kept {
            self.out.truncate(start);
        }
        is_kept
    }

    /// A reply that is encoded already, for this protocol.
    pub fn encoded(&mut self, reply: &[u8]) {
        self.out.extend_from_slice(reply);
    }

    /// A short text without line breaks.
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text);
    }

    /// An error: an upper-case code, then a sentence.
    pub fn error(&mut self, text: &str) {
        if let Some(errors) = &mut self.errors {
            errors.on_error(text);
        }
        self.line(b'-', text);
    }

    /// A number.
    pub fn integer(&mut self, number: i64) {
        self.digits(b':', number.format_into(&mut NumBuffer::new()));
    }

    /// A number that may have a fraction.
    pub fn decimal(&mut self, text: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text.as_bytes()),
            Protocol::Resp3 => self.line(b',', text),
        }
    }

    /// Any bytes.
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.length(b'$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// The start of a bulk string: this many bytes and a line break must follow.
    pub fn bulk_start(&mut self, bytes: usize) {
        self.length(b'$', bytes);
    }

    /// Text for humans: `INFO` and similar commands.
    pub fn verbatim(&mut self, text: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text.as_bytes()),
            Protocol::Resp3 => {
                self.length(b'=', text.len() + VERBATIM_TEXT.len());
                self.out.extend_from_slice(VERBATIM_TEXT);
                self.out.extend_from_slice(text.as_bytes());
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// Encodes `text` as a verbatim string, or as a bulk string in RESP2. `format` should have three letters.
    pub fn verbatim_of(&mut self, format: &str, text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                // As in Redis: three letters, padded with spaces.
                let format = format!("{format:<3.3}:");
                self.length(b'=', text.len() + format.len());
                self.out.extend_from_slice(format.as_bytes());
                self.out.extend_from_slice(text);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// True or false; in RESP2 a number.
    pub fn boolean(&mut self, is_so: bool) {
        match self.protocol {
            Protocol::Resp2 => self.integer(i64::from(is_so)),
            Protocol::Resp3 => self.line(b'#', if is_so { "t" } else { "f" }),
        }
    }

    /// A number of any length.
    pub fn big_number(&mut self, text: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text.as_bytes()),
            Protocol::Resp3 => self.line(b'(', text),
        }
    }

    /// Null, instead of a value.
    pub fn null(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Resp2 => b"$-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// Null, instead of an array.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Resp2 => b"*-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// The start of an array: `items` replies follow.
    pub fn array(&mut self, items: usize) {
        self.length(b'*', items);
    }

    /// The start of a message that is not a reply: `items` replies follow.
    pub fn push(&mut self, items: usize) {
        match self.protocol {
            Protocol::Resp2 => self.length(b'*', items),
            Protocol::Resp3 => self.length(b'>', items),
        }
    }

    /// The start of a map: twice as many replies as `entries` follow, each key before its value.
    pub fn map(&mut self, entries: usize) {
        match self.protocol {
            Protocol::Resp2 => self.length(b'*', 2 * entries),
            Protocol::Resp3 => self.length(b'%', entries),
        }
    }

    /// The start of a set: `items` replies follow.
    pub fn set(&mut self, items: usize) {
        match self.protocol {
            Protocol::Resp2 => self.length(b'*', items),
            Protocol::Resp3 => self.length(b'~', items),
        }
    }

    #[inline(always)]
    fn length(&mut self, kind: u8, length: usize) {
        let digit = |place: usize| b"0123456789"[length / place % 10];
        let out = &mut *self.out;
        // A copy of a fixed length needs no call: it takes about half as long as `format_into`.
        match length {
            0..10 => out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
            10..100 => out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
            100..1_000 => {
                out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']);
            }
            _ => self.digits(kind, length.format_into(&mut NumBuffer::new())),
        }
    }

    fn digits(&mut self, kind: u8, digits: &str) {
        self.out.push(kind);
        self.out.extend_from_slice(digits.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// The text may quote client input: a line break in it must not start another reply.
    fn line(&mut self, kind: u8, text: &str) {
        self.out.push(kind);
        self.out.extend(
            text.bytes()
                .map(|byte| if byte.is_ascii_control() { b' ' } else { byte }),
        );
        self.out.extend_from_slice(b"\r\n");
    }
}

const VERBATIM_TEXT: &[u8] = b"txt:";

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(protocol: Protocol, encode: impl FnOnce(&mut Encoder<'_>)) -> String {
        let mut out = Vec::new();
        encode(&mut Encoder::new(&mut out, protocol));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn lengths_have_all_their_digits() {
        for length in 0..1_100 {
            let line = encoded(Protocol::Resp2, |reply| reply.bulk_start(length));
            assert_eq!(line, format!("${length}\r\n"));
        }
    }

    #[test]
    fn numbers_have_all_their_digits() {
        for number in [0, 7, -7, 10, 12_345, i64::MAX, i64::MIN] {
            assert_eq!(
                encoded(Protocol::Resp2, |e| e.integer(number)),
                format!(":{number}\r\n")
            );
        }
    }

    #[test]
    fn both_versions() {
        let reply = |e: &mut Encoder<'_>| {
            e.null();
            e.map(1);
            e.set(2);
            e.verbatim("hi");
        };
        assert_eq!(
            encoded(Protocol::Resp2, reply),
            "$-1\r\n*2\r\n*2\r\n$2\r\nhi\r\n"
        );
        assert_eq!(
            encoded(Protocol::Resp3, reply),
            "_\r\n%1\r\n~2\r\n=6\r\ntxt:hi\r\n"
        );
    }

    #[test]
    fn an_error_text_cannot_inject_a_reply() {
        let text = encoded(Protocol::Resp2, |e| e.error("ERR 'a\r\n+OK\r\n'"));
        assert_eq!(text, "-ERR 'a  +OK  '\r\n");
    }
}
