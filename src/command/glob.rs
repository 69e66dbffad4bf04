//! The glob patterns of `KEYS`, `SCAN ... MATCH`, `PSUBSCRIBE`, `PUBSUB CHANNELS` and `CONFIG GET`, as in Redis.
//!
//! A pattern is compiled once, and its length is limited. Matching then takes a few steps per byte of the text, for
//! any pattern.

use memchr::memmem;
use thiserror::Error;

/// A compiled pattern. `*` matches any text, `?` any byte, `[a-c]` one of these bytes, `[^a-c]` any other byte; `\`
/// escapes the next byte.
#[derive(Debug)]
pub struct Pattern {
    /// The parts between the stars. The first one must match at the beginning of the text, the last
    /// one at its end.
    parts: Vec<Part>,
    /// The minimum length of a matching text.
    least: usize,
    /// For each byte, a bit mask of the elements that it matches, for the long parts in the middle. 64 elements per
    /// word.
    masks: Vec<u64>,
    /// The number of words in `masks` for each byte.
    words: usize,
}

/// A pattern that is too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a pattern has at most {PATTERN_BYTES_MAX} bytes")]
pub struct PatternTooLong;

#[derive(Debug)]
enum Part {
    Literal(Vec<u8>),
    Mixed {
        elements: Vec<Element>,
        /// The position of its bits in the masks, if it is a long part in the middle.
        first_bit: Option<usize>,
    },
}

#[derive(Debug)]
enum Element {
    Byte(u8),
    Any,
    OneOf(Box<Class>),
}

/// A set of bytes.
#[derive(Debug, Default)]
struct Class([u64; 4]);

impl Pattern {
    /// Compiles a pattern. Time and memory are proportional to its length; see [`Self::memory`].
    pub fn new(pattern: &[u8]) -> Result<Self, PatternTooLong> {
        Self::check(pattern)?;
        let mut parts = Vec::new();
        let mut elements = Vec::new();
        let mut rest = pattern;
        loop {
            match rest.split_first() {
                Some((b'*', behind)) => {
                    // Several stars in a row are the same as one.
                    if !elements.is_empty() || parts.is_empty() {
                        parts.push(Part::new(std::mem::take(&mut elements)));
                    }
                    rest = behind;
                }
                Some(_) => {
                    let (element, behind) = Element::first(rest);
                    elements.extend(element);
                    rest = behind;
                }
                None => {
                    parts.push(Part::new(elements));
                    break;
                }
            }
        }
        let least = parts.iter().map(Part::len).sum();
        let mut compiled = Self {
            parts,
            least,
            masks: Vec::new(),
            words: 0,
        };
        compiled.make_masks();
        Ok(compiled)
    }

    /// Checks the length of a pattern.
    pub(crate) const fn check(pattern: &[u8]) -> Result<(), PatternTooLong> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(PatternTooLong);
        }
        Ok(())
    }

    /// Whether a text matches. This takes [`Self::steps_max`] steps at most.
    #[must_use]
    pub fn matches(&self, text: &[u8]) -> bool {
        self.matches_counted(text, &mut 0)
    }

    /// Whether a text matches. Adds the number of steps to `steps`.
    pub fn matches_counted(&self, text: &[u8], steps: &mut usize) -> bool {
        *steps += STEPS_MIN;
        if text.len() < self.least {
            return false;
        }
        let (first, between, last) = match self.parts.as_slice() {
            [] => return text.is_empty(),
            [only] => return text.len() == only.len() && only.is(text, steps),
            [first, between @ .., last] => (first, between, last),
        };
        // The text is long enough for both, as checked above.
        let (head, rest) = text.split_at(first.len());
        let (mut middle, tail) = rest.split_at(rest.len() - last.len());
        if !first.is(head, steps) || !last.is(tail, steps) {
            return false;
        }
        for part in between {
            let Some(end) = self.find(part, middle, steps) else {
                return false;
            };
            middle = &middle[end..];
        }
        true
    }

    /// The maximum number of steps for a text of this length. A step takes about a nanosecond.
    #[must_use]
    pub fn steps_max(&self, text_bytes: usize) -> usize {
        let between = match self.parts.as_slice() {
            [_, between @ .., _] => between,
            _ => &[],
        };
        let a_byte = between.iter().map(Part::steps_a_byte).max();
        STEPS_MIN + self.least + text_bytes * a_byte.unwrap_or(0)
    }

    /// The size of the compiled pattern in memory, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        let parts = self.parts.iter().map(Part::memory).sum::<usize>();
        size_of::<Self>() + parts + size_of_val(self.masks.as_slice())
    }

    /// The only text that matches, if there is only one.
    #[must_use]
    pub fn exact(&self) -> Option<&[u8]> {
        match self.parts.as_slice() {
            [Part::Literal(literal)] => Some(literal),
            _ => None,
        }
    }

    /// The common prefix of all matching texts.
    #[must_use]
    pub fn prefix(&self) -> &[u8] {
        match self.parts.first() {
            Some(Part::Literal(literal)) => literal,
            _ => &[],
        }
    }

    /// The end of the first match of a part.
    fn find(&self, part: &Part, text: &[u8], steps: &mut usize) -> Option<usize> {
        if text.len() < part.len() {
            return None;
        }
        match part {
            Part::Literal(literal) => {
                let found = memmem::find(text, literal).map(|place| place + literal.len());
                *steps += found.unwrap_or(text.len());
                found
            }
            Part::Mixed {
                elements,
                first_bit: None,
            } => {
                let mut places = text.windows(elements.len());
                let place = places.position(|window| all_match(elements, window, steps))?;
                Some(place + elements.len())
            }
            Part::Mixed {
                elements,
                first_bit: Some(first),
            } => self.find_by_bits(*first, elements.len(), text, steps),
        }
    }

    /// The Shift-And algorithm: there is a bit for each element of the part. It is set if all elements up to this one
    /// match the text up to the current position.
    fn find_by_bits(
        &self,
        first: usize,
        count: usize,
        text: &[u8],
        steps: &mut usize,
    ) -> Option<usize> {
        let last = first + count - 1;
        let from = first / 64;
        let to = last / 64;
        let mut matched = [0u64; WORDS_MAX];
        let matched = &mut matched[..=to - from];
        for (place, byte) in text.iter().enumerate() {
            *steps += matched.len();
            let row = usize::from(*byte) * self.words;
            let masks = &self.masks[row + from..=row + to];
            // A match can begin at each position.
            let mut carry = 1 << (first % 64);
            for (matched, mask) in matched.iter_mut().zip(masks) {
                let shifted = *matched << 1;
                let out = *matched >> 63;
                *matched = (shifted | carry) & mask;
                carry = out;
            }
            if matched[to - from] >> (last % 64) & 1 == 1 {
                return Some(place + 1);
            }
        }
        None
    }

    fn make_masks(&mut self) {
        let mut bits = 0;
        let parts_max = self.parts.len().saturating_sub(1);
        let between = self.parts.get_mut(1..parts_max).unwrap_or_default();
        for part in between {
            if let Part::Mixed {
                elements,
                first_bit,
            } = part
                && elements.len() > SHORT
            {
                *first_bit = Some(bits);
                bits += elements.len();
            }
        }
        self.words = bits.div_ceil(64);
        self.masks = vec![0; 256 * self.words];
        for part in &self.parts {
            let Part::Mixed {
                elements,
                first_bit: Some(first),
            } = part
            else {
                continue;
            };
            for (bit, element) in (*first..).zip(elements) {
                for byte in 0..=u8::MAX {
                    let word = usize::from(byte) * self.words + bit / 64;
                    self.masks[word] |= u64::from(element.matches(byte)) << (bit % 64);
                }
            }
        }
    }
}

impl Part {
    fn new(elements: Vec<Element>) -> Self {
        let literal = elements.iter().map(|element| match element {
            Element::Byte(byte) => Some(*byte),
            Element::Any | Element::OneOf(_) => None,
        });
        match literal.collect() {
            Some(literal) => Self::Literal(literal),
            None => Self::Mixed {
                elements,
                first_bit: None,
            },
        }
    }

    const fn len(&self) -> usize {
        match self {
            Self::Literal(literal) => literal.len(),
            Self::Mixed { elements, .. } => elements.len(),
        }
    }

    /// Whether this part matches a text of the same length.
    fn is(&self, text: &[u8], steps: &mut usize) -> bool {
        match self {
            Self::Literal(literal) => {
                *steps += literal.len();
                literal == text
            }
            Self::Mixed { elements, .. } => all_match(elements, text, steps),
        }
    }

    /// The number of steps per byte when searching for this part.
    const fn steps_a_byte(&self) -> usize {
        match self {
            Self::Literal(_) => 1,
            Self::Mixed {
                elements,
                first_bit: None,
            } => elements.len(),
            Self::Mixed {
                elements,
                first_bit: Some(first),
            } => (*first + elements.len() - 1) / 64 - *first / 64 + 1,
        }
    }

    fn memory(&self) -> usize {
        let own = match self {
            Self::Literal(literal) => literal.len(),
            Self::Mixed { elements, .. } => {
                let classes = elements.iter().filter(|e| matches!(e, Element::OneOf(_)));
                size_of_val(elements.as_slice()) + classes.count() * size_of::<Class>()
            }
        };
        size_of::<Self>() + own
    }
}

impl Element {
    /// Parses the first element of a pattern, which is not a star. Returns it, or `None` at the end, and the rest of
    /// the pattern.
    fn first(pattern: &[u8]) -> (Option<Self>, &[u8]) {
        let (element, behind) = match pattern {
            [b'?', behind @ ..] => (Self::Any, behind),
            [b'[', class @ ..] => {
                let (class, behind) = Class::first(class);
                (Self::OneOf(Box::new(class)), behind)
            }
            [b'\\', literal, behind @ ..] | [literal, behind @ ..] => {
                (Self::Byte(*literal), behind)
            }
            [] => return (None, pattern),
        };
        (Some(element), behind)
    }

    const fn matches(&self, byte: u8) -> bool {
        match self {
            Self::Byte(own) => *own == byte,
            Self::Any => true,
            Self::OneOf(class) => class.contains(byte),
        }
    }
}

impl Class {
    /// Parses a class after its opening bracket. Returns it and the rest of the pattern. An unclosed class ends with
    /// the pattern.
    fn first(class: &[u8]) -> (Self, &[u8]) {
        let (is_negated, mut rest) = match class {
            [b'^', rest @ ..] => (true, rest),
            rest => (false, rest),
        };
        let mut bytes = Self::default();
        loop {
            rest = match rest {
                [] => break,
                [b']', behind @ ..] => {
                    rest = behind;
                    break;
                }
                [b'\\', literal, behind @ ..] => {
                    bytes.add(*literal, *literal);
                    behind
                }
                [first, b'-', last, behind @ ..] => {
                    bytes.add(*first.min(last), *first.max(last));
                    behind
                }
                [literal, behind @ ..] => {
                    bytes.add(*literal, *literal);
                    behind
                }
            };
        }
        if is_negated {
            bytes.0 = bytes.0.map(|word| !word);
        }
        (bytes, rest)
    }

    fn add(&mut self, first: u8, last: u8) {
        for (place, word) in self.0.iter_mut().enumerate() {
            let start = place * 64;
            let low = usize::from(first).max(start);
            let high = usize::from(last).min(start + 63);
            if low <= high {
                *word |= (u64::MAX >> (63 - (high - low))) << (low - start);
            }
        }
    }

    const fn contains(&self, byte: u8) -> bool {
        self.0[(byte >> 6) as usize] >> (byte & 63) & 1 == 1
    }
}

/// Whether each element matches its byte.
fn all_match(elements: &[Element], text: &[u8], steps: &mut usize) -> bool {
    elements.iter().zip(text).all(|(element, byte)| {
        *steps += 1;
        element.matches(*byte)
    })
}

/// The maximum length of a pattern. It is limited because matching takes a few steps per byte of the text, and the masks
/// need 32 times the length of the pattern.
pub const PATTERN_BYTES_MAX: usize = 1_024;
/// Parts with up to this many elements are compared at each position. For longer ones the bit masks
/// are faster.
const SHORT: usize = 16;
/// One word more than the longest pattern needs, because its bits may begin in the middle of a
/// word.
const WORDS_MAX: usize = PATTERN_BYTES_MAX / 64 + 1;
/// The fixed cost of a match.
const STEPS_MIN: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &[u8], text: &[u8]) -> bool {
        Pattern::new(pattern).unwrap().matches(text)
    }

    #[test]
    fn patterns_are_those_of_redis() {
        for (pattern, text, expected) in [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("**", "anything", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h*llo", "hell", false),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h[a-c]llo", "hdllo", false),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("[\\]]", "]", true),
            ("[abc", "b", true),
            ("[", "[", false),
            ("a\\", "a\\", true),
            ("user:*:name", "user:42:name", true),
            ("*a*b*c*", "xxaxxbxxcxx", true),
            ("*a*b*c*", "xxaxxcxxbxx", false),
        ] {
            let found = matches(pattern.as_bytes(), text.as_bytes());
            assert_eq!(found, expected, "{pattern} {text}");
        }
    }

    #[test]
    fn stars_do_not_multiply() {
        let pattern = "*a".repeat(200);
        assert!(!matches(pattern.as_bytes(), &[b'a'; 199]));
        assert!(matches(pattern.as_bytes(), &[b'a'; 5_000]));
        assert!(!matches(format!("{pattern}b").as_bytes(), &[b'a'; 5_000]));
    }

    #[test]
    #[ignore = "slow without optimisation"]
    fn compiled_patterns_match_what_trying_all_places_does() {
        let mut seed = 0x9e37_79b9_7f4a_7c15u64;
        let mut next = |below: usize| {
            seed ^= seed << 13;
            seed ^= seed >> 7;
            seed ^= seed << 17;
            usize::try_from(seed >> 33).unwrap() % below
        };
        let short: &[&str] = &[
            "a", "b", "*", "?", "[ab]", "[^b]", "[a-c]", "[", "\\", "]", "-", "^",
        ];
        let long: &[&str] = &[
            "?", "?", "?", "?", "?", "?", "a", "[a-b]", "[^c]", "[^b]", "\\a",
        ];
        let mut matched = 0;
        for round in 0..40_000 {
            // One in four is long enough for the bit masks.
            let (elements, count) = match round % 4 {
                0 => (long, 20 + next(130)),
                _ => (short, next(8)),
            };
            let inner: String = (0..count).map(|_| elements[next(elements.len())]).collect();
            let pattern = match round % 3 {
                0 => inner,
                1 => format!("*{inner}*"),
                _ => format!("*{inner}*{inner}*a"),
            };
            let count = next(4 * count + 2);
            let text: Vec<u8> = (0..count).map(|_| b"aaab"[next(4)]).collect();
            let expected = matches_by_trying(pattern.as_bytes(), &text);
            let found = matches(pattern.as_bytes(), &text);
            assert_eq!(
                found,
                expected,
                "{pattern} {}",
                String::from_utf8_lossy(&text)
            );
            matched += usize::from(expected);
        }
        assert!((1_000..39_000).contains(&matched), "{matched}");
    }

    #[test]
    fn long_parts_are_found_where_they_are_and_nowhere_else() {
        for count in [17, 63, 64, 65, 127, 128, 129, 300] {
            let part = "a?".repeat(count / 2);
            let two = format!("*{part}x*{part}y*");
            let text = |ends: [&str; 2]| {
                let part = "ab".repeat(count / 2);
                format!("bb{part}{}aba{part}{}", ends[0], ends[1])
            };
            assert!(
                matches(two.as_bytes(), text(["x", "y"]).as_bytes()),
                "{count}"
            );
            assert!(
                !matches(two.as_bytes(), text(["y", "x"]).as_bytes()),
                "{count}"
            );
        }
    }

    #[test]
    fn steps_do_not_grow_with_the_product_of_the_lengths() {
        let long = vec![b'a'; 64 * 1024];
        let a = "a".repeat(PATTERN_BYTES_MAX - 3);
        let marks = "?".repeat(PATTERN_BYTES_MAX / 2 - 3);
        let classes = "[ab]".repeat(PATTERN_BYTES_MAX / 4 - 1);
        for pattern in [
            format!("*{a}b*"),
            format!("*?{}b*", "a".repeat(PATTERN_BYTES_MAX - 4)),
            format!("*{marks}b{marks}*"),
            format!("*{classes}b*"),
            format!("*[b{}]*", "b".repeat(PATTERN_BYTES_MAX - 6)),
            "*a".repeat(PATTERN_BYTES_MAX / 2),
            "*?".repeat(PATTERN_BYTES_MAX / 2),
            format!("*{}b*", "a?".repeat(7)),
            "*aa?aaaaaaaaaaaaaaa".repeat(PATTERN_BYTES_MAX / 19),
        ] {
            let mut steps = 0;
            let compiled = Pattern::new(pattern.as_bytes()).unwrap();
            compiled.matches_counted(&long, &mut steps);
            assert!(
                steps <= compiled.steps_max(long.len()),
                "{pattern}: {steps}"
            );
            assert!(steps <= 17 * long.len() + 2_000, "{pattern}: {steps}");
            assert!(
                compiled.memory() <= 64 * 1024,
                "{pattern}: {}",
                compiled.memory()
            );
        }
    }

    #[test]
    fn patterns_are_bounded_in_bytes() {
        let longest = vec![b'a'; PATTERN_BYTES_MAX];
        assert!(Pattern::new(&longest).is_ok());
        let longer = vec![b'a'; PATTERN_BYTES_MAX + 1];
        assert_eq!(Pattern::new(&longer).unwrap_err(), PatternTooLong);
    }

    // The reference implementation that the compiled form is compared with.

    /// Whether a text matches, by trying.
    ///
    /// Takes at most the product of the lengths, because it only backtracks to the last `*`.
    fn matches_by_trying(pattern: &[u8], text: &[u8]) -> bool {
        let mut rest = pattern;
        let mut left = text;
        // The pattern after the last star, and the text from which the star may take one more byte.
        let mut again: Option<(&[u8], &[u8])> = None;
        loop {
            if let Some((b'*', behind)) = rest.split_first() {
                again = Some((behind, left));
                rest = behind;
                continue;
            }
            let step = match (left.split_first(), rest.is_empty()) {
                (None, true) => return true,
                (Some((&byte, after)), false) => {
                    let (is_match, behind) = one(rest, byte);
                    is_match.then_some((behind, after))
                }
                _ => None,
            };
            if let Some(next) = step {
                (rest, left) = next;
                continue;
            }
            // Backtracks: the star takes one more byte.
            let Some((behind, swallowed)) = again else {
                return false;
            };
            let Some((_, fewer)) = swallowed.split_first() else {
                return false;
            };
            again = Some((behind, fewer));
            rest = behind;
            left = fewer;
        }
    }

    /// Whether the first element of a pattern, which is not a star, matches a byte. Also returns
    /// the rest.
    fn one(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
        match pattern {
            [b'?', behind @ ..] => (true, behind),
            [b'[', class @ ..] => one_of(class, byte),
            [b'\\', literal, behind @ ..] => (*literal == byte, behind),
            [literal, behind @ ..] => (*literal == byte, behind),
            [] => (false, pattern),
        }
    }

    /// Matches a byte against a class, given after its opening bracket, and also returns the rest of the pattern. An
    /// unclosed class ends with the pattern.
    fn one_of(class: &[u8], byte: u8) -> (bool, &[u8]) {
        let (is_negated, mut rest) = match class {
            [b'^', rest @ ..] => (true, rest),
            rest => (false, rest),
        };
        let mut is_in = false;
        loop {
            rest = match rest {
                [] => break,
                [b']', behind @ ..] => {
                    rest = behind;
                    break;
                }
                [b'\\', literal, behind @ ..] => {
                    is_in |= *literal == byte;
                    behind
                }
                [first, b'-', last, behind @ ..] => {
                    let low = first.min(last);
                    let high = first.max(last);
                    is_in |= (*low..=*high).contains(&byte);
                    behind
                }
                [literal, behind @ ..] => {
                    is_in |= *literal == byte;
                    behind
                }
            };
        }
        (is_in != is_negated, rest)
    }
}
