//! The settings that declare a cache.

use super::value::{Raw, Value, ValueRefusal, bad, list, names, quote};
use quorate_core::model::{Database, DatabaseSet, EvictionPolicy};
use quorate_core::text::{is_word, parse_eviction, parse_integer};

/// The setting `cache`: the bits of a [`DatabaseSet`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CacheDatabases(u16);

impl CacheDatabases {
    /// The databases whose keys may be evicted.
    #[must_use]
    pub const fn set(self) -> DatabaseSet {
        DatabaseSet::from_bits(self.0)
    }
}

impl Value for CacheDatabases {
    const FORM: &'static str = "a list of database numbers, or \"all\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        let sets = match raw {
            Raw::Integer(number) => vec![named(&number.to_string())?],
            Raw::List(items) => {
                Result::from_iter(items.iter().map(|item| Ok(Self::parse(item)?.0)))?
            }
            Raw::Word(_) | Raw::Text(_) | Raw::Other => match Raw::from_toml(raw.text()?.trim()) {
                items @ Raw::List(_) => vec![Self::parse(&items)?.0],
                _ => list(raw, names, named)?,
            },
        };
        Ok(Self(sets.into_iter().fold(0, |all, bits| all | bits)))
    }

    fn to_toml(&self) -> String {
        if self.set() == DatabaseSet::ALL {
            return quote("all");
        }
        format!(
            "{:?}",
            Vec::from_iter(self.set().iter().map(Database::number))
        )
    }
}

/// The bits of the databases that a word stands for.
fn named(word: &str) -> Result<u16, ValueRefusal> {
    if is_word(word, "all") {
        return Ok(DatabaseSet::ALL.bits());
    }
    if is_word(word, "none") {
        return Ok(0);
    }
    match parse_integer(word) {
        Some(number @ 0..16) => Ok(1 << number),
        _ => Err(bad(
            "databases have the numbers 0 to 15, and \"all\" names them all",
        )),
    }
}

impl Value for Option<EvictionPolicy> {
    const FORM: &'static str = "\"auto\", \"s3-fifo\", \"volatile\", \"none\" or a policy of Redis";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        let text = raw.text()?;
        if is_word(text, "auto") {
            return Ok(None);
        }
        let policy =
            parse_eviction(text).ok_or_else(|| bad(format!("it must be {}", Self::FORM)))?;
        Ok(Some(policy))
    }

    fn to_toml(&self) -> String {
        quote(self.map_or("auto", EvictionPolicy::name))
    }
}
