//! The parser for requests in a stream of bytes.
//!
//! It finds the positions of a request and its arguments, and copies nothing. It remembers its
//! position, so that a large request that arrives in many pieces is scanned only once.

use bytes::Bytes;
use thiserror::Error;

use super::args::Word;
use super::short::split_short;
use super::{Args, KeptRequest};

/// The limits for a request.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The longest argument, in bytes.
    pub value_bytes_max: usize,
    /// The total size of the arguments of a request, in bytes.
    pub request_bytes_max: usize,
    /// The maximum number of arguments.
    pub args_max: usize,
}

/// What the parser found at the start of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parsed {
    /// The request is incomplete. The first `discard` bytes are no longer needed and must be dropped.
    Incomplete {
        /// How many bytes to drop now.
        discard: usize,
    },
    /// A request: [`Parser::args`] returns its arguments. It can be empty, like a single newline.
    Request {
        /// The length of the request in bytes.
        consumed: usize,
    },
    /// The end of a request that exceeds a limit. Its bytes were dropped as they arrived. The next
    /// request can be parsed after it.
    TooBig {
        /// How many bytes of it are in the input.
        consumed: usize,
        /// The size of the argument, or of all arguments, that exceeded the limit; 0 after [`Parser::give_up`].
        bytes: u64,
    },
}

/// Why bytes are not a valid request. The texts are those of Redis; the connection must be closed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProtocolError {
    /// The number of arguments is invalid or too large.
    #[error("Protocol error: invalid multibulk length")]
    MultibulkLength,
    /// The line with the number of arguments is too long.
    #[error("Protocol error: too big mbulk count string")]
    MultibulkLine,
    /// An argument does not start with `$`.
    #[error("Protocol error: expected '$', got '{}'", char::from(*.0))]
    NotBulk(u8),
    /// The length of an argument is invalid or too large.
    #[error("Protocol error: invalid bulk length")]
    BulkLength,
    /// The line with the length of an argument is too long.
    #[error("Protocol error: too big bulk count string")]
    BulkLine,
    /// An inline command is too long.
    #[error("Protocol error: too big inline request")]
    InlineLine,
    /// A client that has not logged in sends too many arguments.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// A client that has not logged in sends too long an argument or request.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// An inline command has unbalanced quotes.
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
    /// The client speaks HTTP. A web page or a webhook may be abused to send commands in a body.
    #[error("Protocol error: HTTP request")]
    Http,
}

/// Finds requests in a stream.
#[derive(Debug)]
pub struct Parser {
    limits: Limits,
    /// The longest payload of a `RESTORE`, if that is more than any other argument may have.
    payload_bytes_max: usize,
    /// A client that has not logged in may send only as much as a login needs.
    is_authenticated: bool,
    state: State,
    /// The position in the current request, from its start.
    at: usize,
    ranges: Vec<Word>,
    /// The arguments of an inline command, which can differ from the input if it has quotes or escapes.
    unquoted: Vec<u8>,
    is_inline: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Before the first byte of a request.
    Start,
    /// `left` arguments are still to come; `bytes` is the size of those before them.
    Arg { left: usize, bytes: usize },
    /// In an argument of this length.
    Body {
        left: usize,
        bytes: usize,
        length: usize,
    },
    /// In a request that exceeds a limit: `skip` bytes are to be dropped, then `left` arguments.
    Skipping {
        left: usize,
        skip: usize,
        bytes: u64,
    },
}

impl Parser {
    /// A parser at the start of a stream.
    #[must_use]
    pub const fn new(limits: Limits) -> Self {
        Self {
            limits,
            payload_bytes_max: 0,
            is_authenticated: true,
            state: State::Start,
            at: 0,
            ranges: Vec::new(),
            unquoted: Vec::new(),
            is_inline: false,
        }
    }

    /// Changes the limits for the arguments that have not begun yet.
    pub const fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Lets the payload of a `RESTORE` have this length, besides the other limits: it holds a whole collection.
    pub const fn set_payload_bytes_max(&mut self, bytes: usize) {
        self.payload_bytes_max = bytes;
    }

    /// Sets whether the client has logged in. Until then, requests have the same limits as in Redis.
    pub const fn set_authenticated(&mut self, is_authenticated: bool) {
        self.is_authenticated = is_authenticated;
    }

    /// Whether no request has begun. The bytes of one that is too large are dropped as they arrive, so there may be no
    /// input left of a request that has.
    #[must_use]
    pub const fn is_between_requests(&self) -> bool {
        matches!(self.state, State::Start)
    }

    /// See [`Parser::set_authenticated`].
    #[must_use]
    pub const fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    /// Parses the input. It must start with the first byte that was neither consumed nor discarded,
    /// and new bytes may only have been added at its end since the last call.
    #[inline]
    pub fn parse(&mut self, input: &[u8]) -> Result<Parsed, ProtocolError> {
        match self.short_request(input) {
            Some(consumed) => Ok(Parsed::Request { consumed }),
            None => self.parse_in_steps(input),
        }
    }

    /// The length of the next request, if it is complete, and so short that it cannot exceed a limit.
    fn short_request(&mut self, input: &[u8]) -> Option<usize> {
        // After a long or an inline request, `start` has memory to free.
        if !self.is_between_requests() || self.is_inline || self.ranges.capacity() > RANGES_KEPT {
            return None;
        }
        self.ranges.clear();
        let consumed = split_short(input, |word| self.ranges.push(word.into()))?;
        let limits = &self.limits;
        let bytes_max = limits.value_bytes_max.min(limits.request_bytes_max);
        let is_allowed = self.is_authenticated && self.ranges.len() <= limits.args_max;
        (is_allowed && consumed <= bytes_max).then_some(consumed)
    }

    fn parse_in_steps(&mut self, input: &[u8]) -> Result<Parsed, ProtocolError> {
        loop {
            let step = match self.state {
                State::Start => self.start(input)?,
                State::Arg { left: 0, .. } => {
                    Some(self.finish(Parsed::Request { consumed: self.at }))
                }
                State::Arg { left, bytes } => self.arg(input, left, bytes)?,
                State::Body {
                    left,
                    bytes,
                    length,
                } => self.body(input, left, bytes, length)?,
                State::Skipping { left, skip, bytes } => self.skip(input, left, skip, bytes)?,
            };
            if let Some(parsed) = step {
                return Ok(parsed);
            }
        }
    }

    /// The number of arguments that have arrived, if there are many; for short arguments their bookkeeping
    /// takes more memory than they do themselves.
    #[must_use]
    pub const fn many_args(&self) -> usize {
        match self.ranges.len() {
            0..=RANGES_KEPT => 0,
            many => many,
        }
    }

    /// The name of the command that has begun to arrive in this input; empty if there is none yet.
    #[must_use]
    pub fn name<'a>(&self, input: &'a [u8]) -> &'a [u8] {
        let name = self.ranges.first().filter(|_| !self.is_between_requests());
        name.and_then(|name| input.get(name.range()))
            .unwrap_or_default()
    }

    /// Drops the request that has begun, like one that has exceeded a limit.
    pub fn give_up(&mut self) {
        let (left, skip) = match self.state {
            State::Arg { left, .. } => (left, 0),
            State::Body { left, length, .. } => (left, length + 2),
            State::Start | State::Skipping { .. } => return,
        };
        self.ranges = Vec::new();
        self.state = State::Skipping {
            left,
            skip,
            bytes: 0,
        };
    }

    /// How many bytes of the current argument are still to come, if `bytes` of the current request have
    /// arrived; 0 if that is not known.
    #[must_use]
    pub const fn missing(&self, bytes: usize) -> usize {
        match self.state {
            State::Body { length, .. } => (self.at + length + 2).saturating_sub(bytes),
            State::Start | State::Arg { .. } | State::Skipping { .. } => 0,
        }
    }

    /// The arguments of the request that [`Parser::parse`] found last. `input` must start at the same
    /// byte as then.
    #[must_use]
    pub fn args<'a>(&'a self, input: &'a [u8]) -> Args<'a> {
        let input = if self.is_inline {
            &self.unquoted
        } else {
            input
        };
        Args::new(input, &self.ranges)
    }

    /// Returns the request that [`Parser::parse`] found last, so that it can be kept. `input` must be
    /// that request.
    #[must_use]
    pub fn keep(&mut self, input: &Bytes) -> KeptRequest {
        let ranges = std::mem::take(&mut self.ranges);
        match self.is_inline {
            true => KeptRequest::new(std::mem::take(&mut self.unquoted).into(), ranges),
            false => KeptRequest::new(input.clone(), ranges),
        }
    }

    /// The first line: `*3`, or an inline command.
    fn start(&mut self, input: &[u8]) -> Result<Option<Parsed>, ProtocolError> {
        self.at = 0;
        self.ranges.clear();
        // The memory for a large request must not be held until the connection is closed.
        self.ranges.shrink_to(RANGES_KEPT);
        self.unquoted.shrink_to(UNQUOTED_KEPT);
        match input.first() {
            None => Ok(Some(Parsed::Incomplete { discard: 0 })),
            Some(b'*') => {
                let Some((line, next)) = line(input, 1) else {
                    return incomplete(input.len() > LINE_BYTES_MAX, ProtocolError::MultibulkLine);
                };
                let count = integer(line).ok_or(ProtocolError::MultibulkLength)?;
                let max = i64::try_from(self.limits.args_max).unwrap_or(i64::MAX);
                if count > max {
                    return Err(ProtocolError::MultibulkLength);
                }
                if !self.is_authenticated && count > UNAUTHENTICATED_ARGS_MAX {
                    return Err(ProtocolError::UnauthenticatedMultibulkLength);
                }
                self.at = next;
                self.is_inline = false;
                // Redis treats `*0` and `*-1` as empty requests.
                let left = usize::try_from(count).unwrap_or(0);
                self.state = State::Arg { left, bytes: 0 };
                Ok(None)
            }
            Some(_) => self.inline(input),
        }
    }

    fn inline(&mut self, input: &[u8]) -> Result<Option<Parsed>, ProtocolError> {
        let line_bytes_max = if self.is_authenticated {
            LINE_BYTES_MAX
        } else {
            UNAUTHENTICATED_BYTES_MAX
        };
        let Some(end) = input.iter().position(|&byte| byte == b'\n') else {
            return incomplete(input.len() > line_bytes_max, ProtocolError::InlineLine);
        };
        if end > line_bytes_max {
            return Err(ProtocolError::InlineLine);
        }
        let line = input[..end].trim_suffix(b"\r");
        if is_http(line) {
            return Err(ProtocolError::Http);
        }
        self.unquoted.clear();
        self.is_inline = true;
        split_words(line, &mut self.unquoted, &mut self.ranges)?;
        Ok(Some(self.finish(Parsed::Request { consumed: end + 1 })))
    }

    /// The line before an argument: `$5`.
    fn arg(
        &mut self,
        input: &[u8],
        left: usize,
        bytes: usize,
    ) -> Result<Option<Parsed>, ProtocolError> {
        let Some(length) = self.bulk_length(input)? else {
            return Ok(Some(Parsed::Incomplete { discard: 0 }));
        };
        if !self.is_authenticated && bytes + length > UNAUTHENTICATED_BYTES_MAX {
            return Err(ProtocolError::UnauthenticatedBulkLength);
        }
        if length > self.limits.value_bytes_max && self.takes_payload(input, length) {
            self.state = State::Body {
                left: left - 1,
                bytes,
                length,
            };
        } else if length > self.limits.value_bytes_max
            || bytes + length > self.limits.request_bytes_max
        {
            let over = if length > self.limits.value_bytes_max {
                length
            } else {
                bytes + length
            };
            self.ranges = Vec::new();
            let skip = length + 2;
            self.state = State::Skipping {
                left: left - 1,
                skip,
                bytes: over as u64,
            };
        } else {
            self.state = State::Body {
                left: left - 1,
                bytes: bytes + length,
                length,
            };
        }
        Ok(None)
    }

    /// Whether the next argument is the payload of a `RESTORE`, and may have this length.
    fn takes_payload(&self, input: &[u8], length: usize) -> bool {
        length <= self.payload_bytes_max
            && self.ranges.len() == 3
            && self.name(input).eq_ignore_ascii_case(b"restore")
    }

    fn bulk_length(&mut self, input: &[u8]) -> Result<Option<usize>, ProtocolError> {
        match input.get(self.at) {
            None => return Ok(None),
            Some(b'$') => {}
            Some(&other) => return Err(ProtocolError::NotBulk(other)),
        }
        let Some((line, next)) = line(input, self.at + 1) else {
            return match input.len() - self.at > LINE_BYTES_MAX {
                true => Err(ProtocolError::BulkLine),
                false => Ok(None),
            };
        };
        let length = integer(line).and_then(|length| usize::try_from(length).ok());
        let length = length.filter(|&length| length <= BULK_BYTES_MAX);
        self.at = next;
        length.map(Some).ok_or(ProtocolError::BulkLength)
    }

    fn body(
        &mut self,
        input: &[u8],
        left: usize,
        bytes: usize,
        length: usize,
    ) -> Result<Option<Parsed>, ProtocolError> {
        // Redis does not check the two bytes after an argument, so they are not checked here either.
        if input.len() < self.at + length + 2 {
            return Ok(Some(Parsed::Incomplete { discard: 0 }));
        }
        self.ranges.push((self.at..self.at + length).into());
        self.at += length + 2;
        self.state = State::Arg { left, bytes };
        Ok(None)
    }

    fn skip(
        &mut self,
        input: &[u8],
        left: usize,
        skip: usize,
        bytes: u64,
    ) -> Result<Option<Parsed>, ProtocolError> {
        let here = skip.min(input.len() - self.at);
        self.at += here;
        if here < skip {
            let discard = std::mem::take(&mut self.at);
            self.state = State::Skipping {
                left,
                skip: skip - here,
                bytes,
            };
            return Ok(Some(Parsed::Incomplete { discard }));
        }
        if left == 0 {
            return Ok(Some(self.finish(Parsed::TooBig {
                consumed: self.at,
                bytes,
            })));
        }
        self.state = State::Skipping {
            left,
            skip: 0,
            bytes,
        };
        let before = self.at;
        match self.bulk_length(input)? {
            Some(length) => {
                self.state = State::Skipping {
                    left: left - 1,
                    skip: length + 2,
                    bytes,
                };
                Ok(None)
            }
            None => {
                self.at = 0;
                Ok(Some(Parsed::Incomplete { discard: before }))
            }
        }
    }

    fn finish(&mut self, parsed: Parsed) -> Parsed {
        self.state = State::Start;
        parsed
    }
}

/// Redis looks only for `POST` and `Host:`. But the request line comes first, and any method may be the name of a command.
fn is_http(line: &[u8]) -> bool {
    let mut words = line
        .split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty());
    let first = words.next().unwrap_or_default();
    let is_request = words
        .next()
        .zip(words.next_back())
        .is_some_and(|(target, version)| {
            let is_target = matches!(target, [b'/', ..] | b"*")
                || target.starts_with(b"http")
                || first == b"CONNECT";
            is_target && version.starts_with(b"HTTP/")
        });
    is_request
        || first.eq_ignore_ascii_case(b"post")
        || first
            .get(..5)
            .is_some_and(|name| name.eq_ignore_ascii_case(b"host:"))
}

/// The line that starts at `start`, without its line break, and the start of the next one.
pub(super) fn line(input: &[u8], start: usize) -> Option<(&[u8], usize)> {
    let rest = input.get(start..)?;
    let window = &rest[..rest.len().min(LINE_BYTES_MAX)];
    let end = window.iter().position(|&byte| byte == b'\r')?;
    // The newline must have arrived too.
    (rest.len() > end + 1).then(|| (&rest[..end], start + end + 2))
}

const fn incomplete(
    is_too_long: bool,
    error: ProtocolError,
) -> Result<Option<Parsed>, ProtocolError> {
    if is_too_long {
        Err(error)
    } else {
        Ok(Some(Parsed::Incomplete { discard: 0 }))
    }
}

/// An integer in the format of Redis: digits, perhaps with a minus, no plus and no leading zeros.
#[must_use]
pub fn integer(text: &[u8]) -> Option<i64> {
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [] => return None,
        [b'0'] => return (!is_negative).then_some(0),
        [b'0', ..] => return None,
        _ => {}
    }
    digits.iter().try_fold(0i64, |sum, &digit| {
        let digit = i64::from(digit.is_ascii_digit().then(|| digit - b'0')?);
        let sum = sum.checked_mul(10)?;
        if is_negative {
            sum.checked_sub(digit)
        } else {
            sum.checked_add(digit)
        }
    })
}

/// Splits an inline command into words like Redis (`sdssplitargs`): in double quotes `\n`, `\xff` and
/// similar sequences are escapes, in single quotes only `\'`. A closing quote ends the word.
fn split_words(
    line: &[u8],
    words: &mut Vec<u8>,
    ranges: &mut Vec<Word>,
) -> Result<(), ProtocolError> {
    let mut rest = line;
    loop {
        rest = rest.trim_ascii_start();
        let start = words.len();
        match rest.first() {
            None => return Ok(()),
            Some(_) => rest = take_word(rest, words)?,
        }
        ranges.push((start..words.len()).into());
    }
}

pub(super) fn take_word<'a>(
    mut rest: &'a [u8],
    words: &mut Vec<u8>,
) -> Result<&'a [u8], ProtocolError> {
    loop {
        match rest {
            [] => return Ok(rest),
            [byte, ..] if byte.is_ascii_whitespace() || *byte == 0 => return Ok(&rest[1..]),
            [quote @ (b'"' | b'\''), quoted @ ..] => {
                rest = take_quoted(quoted, *quote, words)?;
                return match rest.first() {
                    Some(byte) if !byte.is_ascii_whitespace() => Err(ProtocolError::Quotes),
                    _ => Ok(rest),
                };
            }
            [byte, after @ ..] => {
                words.push(*byte);
                rest = after;
            }
        }
    }
}

fn take_quoted<'a>(
    mut rest: &'a [u8],
    quote: u8,
    words: &mut Vec<u8>,
) -> Result<&'a [u8], ProtocolError> {
    loop {
        let (byte, after) = match rest {
            [] => return Err(ProtocolError::Quotes),
            [byte, after @ ..] if *byte == quote => return Ok(after),
            [b'\\', b'x', high, low, after @ ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                (hex(*high) << 4 | hex(*low), after)
            }
            [b'\\', escaped, after @ ..] if quote == b'"' => (unescape(*escaped), after),
            [b'\\', b'\'', after @ ..] if quote == b'\'' => (b'\'', after),
            [byte, after @ ..] => (*byte, after),
        };
        words.push(byte);
        rest = after;
    }
}

const fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    }
}

const fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        _ => digit - b'A' + 10,
    }
}

/// Two KiB.
const RANGES_KEPT: usize = 256;
const UNQUOTED_KEPT: usize = 1_024;
/// As in Redis: `AUTH`, or `HELLO` with all its options.
const UNAUTHENTICATED_ARGS_MAX: i64 = 10;
/// In Redis this is the limit for one argument; here it is for all of them together.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 * 1024;
/// As in Redis: a longer line is an error.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// As in Redis (`proto-max-bulk-len`): a longer argument is an error.
const BULK_BYTES_MAX: usize = 512 * 1024 * 1024;

#[cfg(test)]
mod tests;
