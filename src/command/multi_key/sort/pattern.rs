//! The patterns of `SORT`, which turn an element into the name of another key.

use bytes::Bytes;

/// The argument of `BY` or `GET`: `weight_*`, `user:*->name`, or `#` for the element itself.
#[derive(Debug, Clone)]
pub(super) struct KeyPattern {
    text: Bytes,
    /// The position of the first `*`, which stands for the element.
    star: Option<usize>,
    /// The position of the `->` that is followed by a field of a hash.
    arrow: Option<usize>,
}

impl KeyPattern {
    /// Takes time linear in the text.
    pub(super) fn new(text: Bytes) -> Self {
        let star = memchr::memchr(b'*', &text);
        let arrow = star.and_then(|star| Some(star + memchr::memmem::find(&text[star..], b"->")?));
        Self {
            star,
            arrow: arrow.filter(|arrow| arrow + 2 < text.len()),
            text,
        }
    }

    pub(super) fn is_element(&self) -> bool {
        self.text == "#"
    }

    /// Whether the pattern names a key for each element.
    pub(super) const fn has_keys(&self) -> bool {
        self.star.is_some()
    }

    /// The parts of the key for an element.
    pub(super) fn key<'a>(&'a self, element: &'a [u8]) -> Option<[&'a [u8]; 3]> {
        let star = self.star?;
        let end = self.arrow.unwrap_or(self.text.len());
        Some([&self.text[..star], element, &self.text[star + 1..end]])
    }

    pub(super) fn field(&self) -> Option<Bytes> {
        Some(self.text.slice(self.arrow? + 2..))
    }

    pub(super) const fn bytes(&self) -> usize {
        self.text.len()
    }

    /// Whether all keys of the pattern are certain to be in the Redis Cluster slot of `key`.
    pub(super) fn shares_slot_with(&self, key: &[u8]) -> bool {
        let wildcard = self.text.iter().position(|byte| b"*?[\\".contains(byte));
        let hashed = match wildcard {
            Some(wildcard) => hash_tag(&self.text[..wildcard]),
            None => hash_tag(&self.text).or(Some(&self.text)),
        };
        hashed == hash_tag(key).or(Some(key))
    }
}

/// The text in the first pair of braces, unless that is empty.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[memchr::memchr(b'{', key)? + 1..];
    Some(&rest[..memchr::memchr(b'}', rest)?]).filter(|tag| !tag.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tag_before_any_wildcard_keeps_a_pattern_in_the_slot() {
        for (pattern, key, is_shared) in [
            ("{a}:*", "{a}:list", true),
            ("w:{a}:*->f", "a", true),
            ("list", "list", true),
            ("{b}:*", "{a}:list", false),
            ("*:{a}", "{a}", false),
            ("{a*}", "{a*}", false),
            ("{}{a}*", "{a}", false),
            ("list*", "list", false),
        ] {
            let shares = KeyPattern::new(pattern.into()).shares_slot_with(key.as_bytes());
            assert_eq!(shares, is_shared, "{pattern} {key}");
        }
    }
}
