//! Durations and sizes as people write them: `1h 30m`, `0.5s`, `64MiB`, `4gb`, `512Mi`.

use std::fmt;
use std::time::Duration;

use humantime::DurationError;
use thiserror::Error;

use super::escape::excerpt;

/// A number of bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

/// What `KB`, `MB`, `GB` and `TB` mean if their `B` is a capital. All other units mean the same everywhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SizeUnits {
    /// Powers of 1000: in settings and flags.
    Standard,
    /// Powers of 1024: in commands of Redis.
    Redis,
}

/// Why text is not a duration or a size.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum UnitError {
    /// Something else where a number was expected.
    #[error("expected a number that is not negative, and then its unit")]
    Number,
    /// A number without a unit where one is needed; with the known units.
    #[error("a unit is missing: {0}")]
    UnitMissing(&'static str),
    /// A unit that does not exist; with the known units.
    #[error("`{0}` is not a unit: {1}")]
    UnitUnknown(String, &'static str),
    /// A comma or a space between digits.
    #[error(
        "a comma or space in a number is ambiguous: use a point for fractions, and no separator for thousands"
    )]
    Separator,
    /// The duration or size is too large to be represented.
    #[error("the number is too large, or has too many digits")]
    TooLarge,
}

/// Reads a duration: one or more numbers, each with a unit. A single `0` needs no unit.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    let text = normalised(text, DURATION_DIGITS_MAX)?.to_lowercase();
    let text = ["milliseconds", "millisecond", "msecs"]
        .iter()
        .fold(text, |text, long| text.replace(long, "ms"));
    // Months and years have no fixed length.
    let mut units = text.split(|c: char| !c.is_alphabetic());
    if let Some(unit) = units.find(|unit| unit.starts_with("mo") || unit.starts_with('y')) {
        return Err(UnitError::UnitUnknown(excerpt(unit), DURATION_UNIT_NAMES));
    }
    humantime::parse_duration(&text).map_err(|error| match error {
        DurationError::UnknownUnit { unit, .. } if unit.is_empty() => {
            UnitError::UnitMissing(DURATION_UNIT_NAMES)
        }
        DurationError::UnknownUnit { unit, .. } => {
            UnitError::UnitUnknown(excerpt(&unit), DURATION_UNIT_NAMES)
        }
        DurationError::NumberOverflow => UnitError::TooLarge,
        _ => UnitError::Number,
    })
}

/// Reads a duration where a number alone has this unit.
pub fn parse_duration_in(text: &str, unit: &str) -> Result<Duration, UnitError> {
    let unit = if text.contains(char::is_alphabetic) {
        ""
    } else {
        unit
    };
    parse_duration(&format!("{text}{unit}"))
}

/// Writes a duration so that [`parse_duration`] reads the same one.
#[must_use]
pub fn format_duration(duration: Duration) -> String {
    let mut rest = duration.as_nanos();
    let mut text = String::new();
    for (unit, length) in DURATION_UNITS {
        if rest >= length.as_nanos() {
            text.push_str(&format!("{}{unit}", rest / length.as_nanos()));
            rest %= length.as_nanos();
        }
    }
    if text.is_empty() {
        text.push_str("0s");
    }
    text
}

/// Reads a size. `k`, `m`, `g` and `t` are powers of 1000, as in Redis and Kubernetes. With an `i` or Redis's small `b`,
/// they are powers of 1024.
pub fn parse_size(text: &str, units: SizeUnits) -> Result<ByteSize, UnitError> {
    let text = normalised(text, SIZE_DIGITS_MAX)?;
    let (number, unit) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    let reader = parse_size::Config::new();
    let (reader, unit) = match unit.to_ascii_lowercase().as_bytes() {
        b"" if number.contains('.') && !number.contains(['e', 'E']) => {
            return Err(UnitError::UnitMissing(SIZE_UNIT_NAMES));
        }
        b"" | b"b" | b"byte" | b"bytes" => (reader, ""),
        [b'k' | b'm' | b'g' | b't', b'b'] if units == SizeUnits::Redis || unit.ends_with('b') => {
            (reader.with_binary(), unit)
        }
        [scale, rest @ ..]
            if b"kmgt".contains(scale) && matches!(rest, b"" | b"b" | b"i" | b"ib") =>
        {
            (reader, unit)
        }
        _ => return Err(UnitError::UnitUnknown(excerpt(unit), SIZE_UNIT_NAMES)),
    };
    match reader.parse_size(format!("{}{unit}", number.trim_end())) {
        Ok(bytes) => Ok(ByteSize(bytes)),
        Err(parse_size::Error::PosOverflow) => Err(UnitError::TooLarge),
        Err(_) => Err(UnitError::Number),
    }
}

/// Writes a size for people to read, rounded to one decimal: `1.5 MiB`. [`ByteSize`] displays the exact one.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    match BINARY_UNITS.iter().find(|(_, size)| bytes >= *size) {
        Some((unit, size)) => format!("{:.1} {unit}", bytes as f64 / *size as f64),
        None => format!("{bytes} B"),
    }
}

/// Reads `1%` to `100%`, and returns hundredths of a percent.
#[must_use]
pub fn parse_percent(text: &str) -> Option<u16> {
    let number = normalised(text.trim().strip_suffix('%')?, DURATION_DIGITS_MAX).ok()?;
    let hundredths = parse_size::parse_size(format!("{number}e2")).ok()?;
    u16::try_from(hundredths)
        .ok()
        .filter(|hundredths| (100..=10_000).contains(hundredths))
}

impl fmt::Display for ByteSize {
    /// In the largest binary unit that divides it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fits = |(_, bytes): &&(&str, u64)| self.0 != 0 && self.0.is_multiple_of(*bytes);
        match BINARY_UNITS.iter().find(fits) {
            Some((unit, bytes)) => write!(f, "{}{unit}", self.0 / bytes),
            None => write!(f, "{}", self.0),
        }
    }
}

/// Refuses what the libraries would misread: they join `1 5` to 15, and overflow on the longest numbers.
fn normalised(text: &str, digits_max: usize) -> Result<String, UnitError> {
    let text = text.trim().trim_start_matches('+');
    if text.len() > TEXT_BYTES_MAX {
        return Err(UnitError::TooLarge);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    if !text.starts_with(is_numeric) {
        return Err(UnitError::Number);
    }
    let text = text.replace('_', "");
    let parts: Vec<_> = text
        .split(|c: char| c == ',' || c.is_whitespace())
        .filter(|part| !part.is_empty())
        .collect();
    if parts
        .windows(2)
        .any(|pair| pair[0].ends_with(is_numeric) && pair[1].starts_with(is_numeric))
    {
        return Err(UnitError::Separator);
    }
    if text
        .split(|c| !is_numeric(c))
        .any(|number| number.len() > digits_max)
    {
        return Err(UnitError::TooLarge);
    }
    let zero = if text.starts_with('.') { "0" } else { "" };
    Ok(format!("{zero}{}", parts.join(" ")))
}

const TEXT_BYTES_MAX: usize = 100;
const DURATION_DIGITS_MAX: usize = 12;
const SIZE_DIGITS_MAX: usize = 20;

const DURATION_UNITS: [(&str, Duration); 7] = [
    ("d", Duration::from_hours(24)),
    ("h", Duration::from_hours(1)),
    ("m", Duration::from_mins(1)),
    ("s", Duration::from_secs(1)),
    ("ms", Duration::from_millis(1)),
    ("us", Duration::from_micros(1)),
    ("ns", Duration::from_nanos(1)),
];
const DURATION_UNIT_NAMES: &str = "units are ms, s, m, h, d";

const BINARY_UNITS: [(&str, u64); 4] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
];
const SIZE_UNIT_NAMES: &str = "units are B, KB, MB, GB, TB (1000) and KiB, MiB, GiB, TiB (1024)";
