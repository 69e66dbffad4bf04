//! Turns a shape into the bytes of a request.

use quorate::env::SeededRng;
use support::resp::encode;

pub(super) type Words = Vec<Vec<u8>>;

/// What the words of a shape stand for: see [`table`](super::table).
#[derive(Debug, Clone, Copy)]
pub(super) struct Sizes {
    /// The lengths of `@`, `G` and `C`, which a value was built with.
    pub(super) names: [usize; 3],
    pub(super) word: usize,
    pub(super) key: usize,
    pub(super) number: usize,
    /// The most repetitions.
    pub(super) times: usize,
    /// The number of the first one.
    pub(super) first: usize,
}

/// How a command is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wrapper {
    Alone,
    /// So many times in a `MULTI`.
    Multi(usize),
    /// So many times in a script, which returns all replies.
    Script(usize),
    /// So many times in a `MULTI` that also changes a busy key, so that a runner gets it.
    Busy(usize),
}

pub(super) fn pick<T: Copy>(rng: &SeededRng, from: &[T]) -> T {
    from[(rng.next_u64() % from.len() as u64) as usize]
}

impl Sizes {
    pub(super) fn words(self, shape: &str) -> Words {
        let parts = Vec::from_iter(shape.split_whitespace());
        let mut words_max = 0;
        let mut repeated = Vec::new();
        let mut is_inside = false;
        for part in &parts {
            match *part {
                "(" => (is_inside, words_max) = (true, 1_000),
                "[" => (is_inside, words_max) = (true, 99_000),
                "{" => (is_inside, words_max) = (true, usize::MAX),
                ")" | "]" | "}" => is_inside = false,
                part if is_inside => repeated.push(self.word(part, self.times).len() + 8),
                _ => {}
            }
        }
        let times = self
            .times
            .min(words_max / repeated.len().max(1))
            .min(REQUEST_BYTES_MAX / repeated.iter().sum::<usize>().max(1));
        let mut words = Vec::new();
        let mut parts = parts.into_iter();
        while let Some(part) = parts.next() {
            match part {
                "(" | "[" | "{" => {
                    let inner = parts
                        .by_ref()
                        .take_while(|part| !matches!(*part, ")" | "]" | "}"));
                    let inner = Vec::from_iter(inner);
                    for number in self.first..self.first + times {
                        words.extend(inner.iter().map(|part| self.word(part, number)));
                    }
                }
                "n" => words.push(times.to_string().into()),
                part => words.push(self.word(part, 0)),
            }
        }
        words
    }

    fn word(self, part: &str, number: usize) -> Vec<u8> {
        let [element, group, consumer] = self.names;
        let text = match part {
            "$" => KEY.to_owned(),
            "=" => "#".to_owned(),
            "@" => "e".repeat(element),
            "G" => "g".repeat(group),
            "C" => "c".repeat(consumer),
            _ if let Some(end @ ("" | "%" | "*")) = part.strip_prefix('K') => {
                "k".repeat(self.key) + &end.replace('%', &number.to_string())
            }
            _ if part.trim_matches(['-', '0']) == "N" => {
                part.replace('N', &self.number.to_string())
            }
            _ if let Some(start) = part.strip_suffix('#') => {
                start.to_owned() + &"x".repeat(self.word)
            }
            _ => part.replace('%', &number.to_string()).replace('~', " "),
        };
        text.into()
    }
}

impl Wrapper {
    pub(super) fn around(self, words: Words) -> Vec<u8> {
        let (times, first) = match self {
            Self::Alone => return encode(&words),
            Self::Script(times) => {
                let source = format!(
                    "local t = {{}} for i = 1, {times} do t[i] = redis.pcall(unpack(ARGV)) end return t"
                );
                let head = ["EVAL", &source, "1", KEY].map(Vec::from);
                return encode(&Vec::from_iter(head.into_iter().chain(words)));
            }
            Self::Multi(times) => (times, Vec::new()),
            Self::Busy(times) => (times, encode(&["INCR", BUSY_KEY])),
        };
        let command = encode(&words);
        let all = command.repeat(times.min(REQUEST_BYTES_MAX / command.len()).max(1));
        [encode(&["MULTI"]), first, all, encode(&["EXEC"])].concat()
    }
}

pub(super) const KEY: &str = "value";
pub(super) const BUSY_KEY: &str = "busy";
/// About what a small node takes from a client at once.
const REQUEST_BYTES_MAX: usize = 10_000_000;
