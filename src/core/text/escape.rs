//! Makes text safe for terminals and logs.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Write};

/// The text on one line, with escapes for all characters that a terminal would act on.
///
/// JSON stays valid: the characters that it may contain get the `\u` form.
#[must_use]
pub fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match u8::try_from(c) {
            Ok(byte @ ..b' ') => shown.extend(byte.escape_ascii().map(char::from)),
            _ if is_unsafe(c) => shown.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => shown.push(c),
        }
    }
    Cow::Owned(shown)
}

/// The beginning of an input, for a message. The credentials of a URL are left out.
#[must_use]
pub fn excerpt(text: &str) -> String {
    let text = text.trim();
    let url = text
        .split_once("://")
        .and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1)));
    let public = url.map(|(scheme, host)| format!("{scheme}://...@{host}"));
    let mut chars = public.as_deref().unwrap_or(text).chars();
    let start: String = chars.by_ref().take(EXCERPT_CHARS).collect();
    format!(
        "{}{}",
        escaped(&start),
        chars.next().map_or_default(|_| "...")
    )
}

/// A writer that escapes formatted text (`write!`), except for its line breaks. Bytes (`write_all`) pass unchanged: they
/// are for stored values, and for the program's own colours.
#[derive(Debug)]
pub struct Escaping<W>(pub W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }

    fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> io::Result<()> {
        let text = text.to_string();
        let lines: Vec<_> = text.split('\n').map(escaped).collect();
        self.0.write_all(lines.join("\n").as_bytes())
    }
}

/// Control characters, Unicode's line breaks, and the marks that reverse the direction of text.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

const EXCERPT_CHARS: usize = 60;
