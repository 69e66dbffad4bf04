//! Digests of a value, from which two servers are compared without holding either value.

use std::io;

use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use super::argument_list::Arguments;
use super::key_copy::{KeyCopy, Verb};
use super::stream_copy::claimed_ids;

/// One digest for each part in which two copies of a key can differ. It does not depend on how a value was split into pages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Fingerprint {
    /// The command that adds to a value of this type.
    kind: Option<Verb>,
    value: u128,
    pub(super) expires_at: Option<u64>,
    field_expiries: u128,
    /// The names, positions and consumers of a stream's groups.
    groups: u128,
    pending: u128,
    last_id: u128,
    /// What Redis 7 has added to a stream: the entries that were added, and the last one that was deleted.
    stream_counters: u128,
    /// How many entries each group has read, also since Redis 7.
    group_counters: u128,
}

/// How two copies of a key differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mismatch {
    Type,
    Value,
    Expiry,
    FieldExpiry,
    Groups,
    Pending,
    StreamCounters,
}

/// How much the older of two servers tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precision {
    Exact,
    /// Before Redis 7, an expiry is only known as a distance from now, and streams have no counters.
    Rough,
}

impl Fingerprint {
    pub(super) fn of(copy: &KeyCopy) -> io::Result<Self> {
        let mut print = Self {
            expires_at: copy.expires_at,
            ..Self::default()
        };
        for command in copy.commands() {
            let (verb, arguments) = command?;
            print.add(verb, &arguments);
        }
        Ok(print)
    }

    pub(super) fn compare(&self, other: &Self, precision: Precision) -> Option<Mismatch> {
        let is_exact = precision == Precision::Exact;
        let is_expiry_equal = match (self.expires_at, other.expires_at) {
            (Some(own), Some(others)) if !is_exact => own.abs_diff(others) <= ROUGH_EXPIRY_MS,
            (own, others) => own == others,
        };
        let checks = [
            (self.kind == other.kind, Mismatch::Type),
            (self.groups == other.groups, Mismatch::Groups),
            // Before the value, which includes the placeholders of pending entries.
            (self.pending == other.pending, Mismatch::Pending),
            (self.value == other.value, Mismatch::Value),
            (is_expiry_equal, Mismatch::Expiry),
            (
                self.field_expiries == other.field_expiries,
                Mismatch::FieldExpiry,
            ),
            (
                self.has_position_of(other, precision),
                Mismatch::StreamCounters,
            ),
            (
                !is_exact || self.group_counters == other.group_counters,
                Mismatch::Groups,
            ),
        ];
        let failed = checks.into_iter().find(|(is_equal, _)| !is_equal);
        failed.map(|(_, mismatch)| mismatch)
    }

    /// Whether two streams have had the same entries added.
    pub(super) fn has_position_of(&self, other: &Self, precision: Precision) -> bool {
        self.last_id == other.last_id
            && (precision == Precision::Rough || self.stream_counters == other.stream_counters)
    }

    fn add(&mut self, verb: Verb, arguments: &Arguments<'_>) {
        let words = Vec::from_iter(arguments.words());
        if (Verb::Set..=Verb::AddEntry).contains(&verb) {
            self.kind = Some(verb);
        }
        match (verb, &words[..]) {
            (Verb::Set, [value, ..]) => self.append(digest(&without_cache(value))),
            (Verb::SetFields | Verb::AddMembers, _) => {
                let elements = words.chunks(verb.width());
                elements.for_each(|element| include(&mut self.value, element));
            }
            (Verb::AddScores, _) => {
                for [score, member] in words.as_chunks().0 {
                    include(&mut self.value, &[&score_bits(score), member]);
                }
            }
            (Verb::Push, _) => words.iter().for_each(|word| self.append(xxh3_128(word))),
            (Verb::AddEntry | Verb::DeleteEntry | Verb::TrimEntries, _) => {
                self.append(xxh3_128(&arguments.encoded));
            }
            (Verb::AddGroup, [name, last, ..]) => {
                include(&mut self.groups, &[b"", name, last]);
                include(&mut self.group_counters, &words);
            }
            (Verb::AddConsumer, _) => include(&mut self.groups, &words),
            (Verb::Claim, [group, consumer, .., count, _, _]) => {
                for id in claimed_ids(arguments) {
                    include(&mut self.pending, &[group, consumer, &id.encode(), count]);
                }
            }
            (Verb::SetLastId, [last, counters @ ..]) => {
                self.last_id = digest(&[last]);
                self.stream_counters = digest(counters);
            }
            (Verb::ExpireFields, _) => include(&mut self.field_expiries, &words),
            (Verb::Delete | Verb::Expire, _)
            | (Verb::Set | Verb::AddGroup | Verb::Claim | Verb::SetLastId, _) => {}
        }
    }

    /// Adds the next element of a value whose order matters.
    fn append(&mut self, element: u128) {
        let both = [self.value.to_le_bytes(), element.to_le_bytes()];
        self.value = xxh3_128(both.as_flattened());
    }
}

/// Adds an element to a digest in which the order does not matter.
fn include(sum: &mut u128, element: &[&[u8]]) {
    *sum = sum.wrapping_add(digest(element));
}

fn digest(words: &[&[u8]]) -> u128 {
    words.iter().fold(0, |before: u128, word| {
        let seed = u64::try_from(before >> 64).expect("it has 64 bits");
        xxh3_128_with_seed(word, seed).wrapping_add(before.rotate_left(1))
    })
}

/// Servers print the same score with different digits.
fn score_bits(text: &[u8]) -> [u8; 8] {
    let score = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    // The sum turns -0 into 0.
    (score.unwrap_or(f64::NAN) + 0.0).to_le_bytes()
}

/// A string, without the bytes in which a HyperLogLog remembers its last count: `PFCOUNT` changes them.
fn without_cache(value: &[u8]) -> [&[u8]; 2] {
    match value.split_at_checked(16) {
        Some((header, registers)) if header.starts_with(b"HYLL") => [&header[..8], registers],
        Some(_) | None => [value, &[]],
    }
}

/// A reply takes time, and so does the one from which the other server got its expiry.
const ROUGH_EXPIRY_MS: u64 = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn print(commands: &str) -> Fingerprint {
        let mut copy = KeyCopy::new(0, b"key");
        for command in commands.split(';') {
            let words = Vec::from_iter(command.split(' ').map(str::as_bytes));
            copy.push(Verb::parse(words[0]).unwrap(), &words[1..]);
        }
        Fingerprint::of(&copy).unwrap()
    }

    #[test]
    fn only_the_content_counts() {
        let claim = |ids, time, count| {
            format!("XCLAIM g c 0 {ids} TIME {time} RETRYCOUNT {count} FORCE JUSTID")
        };
        let apart = format!("{};{}", claim("2-0", 7, 1), claim("1-0", 8, 1));
        for (one, other, mismatch) in [
            ("SADD a b;SADD c", "SADD c;SADD b a", None),
            ("RPUSH a b;RPUSH c", "RPUSH a;RPUSH b c", None),
            ("ZADD 1e3 a -0 b", "ZADD 0 b 1000 a", None),
            (&claim("1-0 2-0", 5, 1), &apart, None),
            (&claim("1-0 2-0", 5, 2), &apart, Some(Mismatch::Pending)),
            ("RPUSH a b", "RPUSH b a", Some(Mismatch::Value)),
            ("HSET a 1 b 2", "HSET a 2 b 1", Some(Mismatch::Value)),
            ("HSET a b", "HSET b a", Some(Mismatch::Value)),
            ("HSET ab c", "HSET a bc", Some(Mismatch::Value)),
            (
                "ZADD 0.1 a",
                "ZADD 0.10000000000000002 a",
                Some(Mismatch::Value),
            ),
            ("SADD a", "RPUSH a", Some(Mismatch::Type)),
        ] {
            let found = print(one).compare(&print(other), Precision::Exact);
            assert_eq!(found, mismatch, "{one}");
        }
    }
}
