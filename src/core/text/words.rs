//! Keywords, truth values and whole numbers.

use crate::model::EvictionPolicy;

/// Whether a text is this keyword, whatever its letter case, and with `-`, `_`, a space or nothing between its parts.
#[must_use]
pub fn is_word(text: &str, word: &str) -> bool {
    let is_letter = |c: &char| !matches!(c, '-' | '_') && !c.is_whitespace();
    let given = text
        .chars()
        .filter(is_letter)
        .map(|c| c.to_ascii_lowercase());
    given.eq(word.chars().filter(is_letter))
}

/// Reads `true`, `false` or one of their usual synonyms.
#[must_use]
pub fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" | "enable" | "enabled" => Some(true),
        "false" | "no" | "n" | "off" | "0" | "disable" | "disabled" => Some(false),
        _ => None,
    }
}

/// Reads a whole number, which may have `_` between its digits.
#[must_use]
pub fn parse_integer(text: &str) -> Option<i128> {
    text.trim().replace('_', "").parse().ok()
}

/// Reads our name of an eviction policy, or that of Redis. The order of eviction is always that of S3-FIFO.
#[must_use]
pub fn parse_eviction(text: &str) -> Option<EvictionPolicy> {
    let is_among = |words: &str| words.split(' ').any(|word| is_word(text, word));
    let policies = [
        (
            EvictionPolicy::All,
            "s3-fifo allkeys-lru allkeys-lfu allkeys-random lru lfu",
        ),
        (
            EvictionPolicy::Volatile,
            "volatile volatile-lru volatile-lfu volatile-random volatile-ttl",
        ),
        (EvictionPolicy::None, "none noeviction off"),
    ];
    policies
        .into_iter()
        .find_map(|(policy, words)| is_among(words).then_some(policy))
}

/// The text between a pair of quotes; `None` if it is not one quoted string.
#[must_use]
pub fn unquoted(text: &str) -> Option<&str> {
    ['"', '\''].into_iter().find_map(|quote| {
        let inside = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inside.contains(quote)).then_some(inside)
    })
}
