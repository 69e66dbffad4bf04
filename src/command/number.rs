//! Decimal addition for `INCRBYFLOAT`, and numbers in the format of C.

use quorate_core::model::Score;

/// The result of an addition.
#[derive(Debug)]
pub(super) enum Sum {
    /// The sum, formatted as in Redis.
    Is(String),
    /// One of the arguments is not a number.
    NoNumber,
    /// The sum is not finite.
    Infinite,
}

/// Adds two numbers in text form.
///
/// Redis adds with 80-bit floats and shows up to 17 digits after the decimal point. This function
/// adds such decimals exactly, and larger numbers as 64-bit floats.
pub(super) fn add(held: &[u8], by: &[u8]) -> Sum {
    let (Some(held), Some(by)) = (Decimal::read(held), Decimal::read(by)) else {
        return Sum::NoNumber;
    };
    if let (Some(held), Some(by)) = (held.exact, by.exact)
        && let Some(sum) = held.checked_add(by)
    {
        return Sum::Is(write(sum));
    }
    let sum = held.near + by.near;
    if sum.is_finite() {
        if sum.abs() >= WHOLE {
            return Sum::Is(format!("{sum}"));
        }
        let digits = format!("{sum:.17}");
        Sum::Is(
            digits
                .trim_end_matches('0')
                .trim_end_matches('.')
                .to_owned(),
        )
    } else {
        Sum::Infinite
    }
}

/// Formats a number as `printf` does with `%.*g`.
#[cfg(feature = "scripts")]
pub(super) fn general(number: f64, digits: usize) -> String {
    let digits = digits.max(1);
    let sign = if number.is_sign_negative() { "-" } else { "" };
    if number.is_nan() {
        return format!("{sign}nan");
    }
    if number.is_infinite() {
        return format!("{sign}inf");
    }
    let rounded = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = rounded.split_once('e').unwrap_or((&rounded, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trim = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    let whole = digits as i32;
    if (-4..whole).contains(&exponent) {
        let places = (whole - 1 - exponent) as usize;
        return trim(&format!("{number:.places$}"));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", trim(mantissa), exponent.unsigned_abs())
}

/// A score as text, with as few digits as are needed to read it back.
pub(super) fn score_text(score: Score) -> String {
    let number = score.get();
    let scientific = format!("{number:e}");
    match scientific.split_once('e') {
        // Also for infinities.
        None => scientific,
        Some((mantissa, exponent)) => match exponent.parse::<i32>() {
            Ok(-4..17) | Err(_) => number.to_string(),
            Ok(exponent) => {
                let sign = if exponent < 0 { '-' } else { '+' };
                format!("{mantissa}e{sign}{:02}", exponent.unsigned_abs())
            }
        },
    }
}

/// Parses a 64-bit float. As in C, a number that is too large or too small for one is refused.
pub(super) fn float(text: &[u8]) -> Option<f64> {
    // Nearly all are short and have no exponent, so they cannot be out of range.
    let is_plain = |byte: &u8| matches!(byte, b'0'..=b'9' | b'.' | b'-');
    if text.len() <= PLAIN_BYTES_MAX && text.iter().all(is_plain) {
        return str::from_utf8(text).ok()?.parse().ok();
    }
    let number = Decimal::read(text)?.near;
    let mantissa = text.split(|byte| matches!(byte, b'e' | b'E' | b'p' | b'P'));
    let has = |digits: std::ops::RangeInclusive<u8>| {
        let mantissa = mantissa.clone().next().unwrap_or_default();
        mantissa.iter().any(|byte| digits.contains(byte))
    };
    let is_out_of_range =
        (number.is_infinite() && has(b'0'..=b'9')) || (number == 0.0 && has(b'1'..=b'9'));
    (!is_out_of_range).then_some(number)
}

const PLAIN_BYTES_MAX: usize = 32;

/// Parses the end of a range of scores. As in Redis, a missing number is 0.
pub(super) fn bound(text: &[u8]) -> Option<f64> {
    match text.is_empty() {
        true => Some(0.0),
        false => Decimal::read(text).map(|decimal| decimal.near),
    }
}

/// Whether a number is finite; `None` if the text is not a number.
pub(super) fn is_finite(text: &[u8]) -> Option<bool> {
    Decimal::read(text).map(|decimal| decimal.near.is_finite())
}

struct Decimal {
    near: f64,
    /// The value in units of the last shown digit, if it can be represented.
    exact: Option<i128>,
}

impl Decimal {
    fn read(text: &[u8]) -> Option<Self> {
        if text.len() >= BYTES_MAX {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        if let Some(number) = hexadecimal(text) {
            return Some(number);
        }
        let is_plain = |c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.' | 'e' | 'E');
        // Redis accepts infinities as arguments, but refuses their sums.
        let is_infinite = matches!(
            text.trim_start_matches(['+', '-'])
                .to_ascii_lowercase()
                .as_str(),
            "inf" | "infinity"
        );
        if text.is_empty() || !(is_infinite || text.chars().all(is_plain)) {
            return None;
        }
        let near: f64 = text.parse().ok()?;
        let exact = match is_infinite {
            true => None,
            false => exact(text)?,
        };
        Some(Self { near, exact })
    }
}

/// Parses a hexadecimal number in the format of C: `0x1f`, `-0x1.8p-3`.
fn hexadecimal(text: &str) -> Option<Decimal> {
    let (is_negative, rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.trim_prefix('+')),
    };
    let rest = rest
        .strip_prefix("0x")
        .or_else(|| rest.strip_prefix("0X"))?;
    let (mantissa, exponent) = match rest.split_once(['p', 'P']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (rest, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut near = 0.0_f64;
    let mut number = Some(0_i128);
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = digit.to_digit(16)?;
        near = near.mul_add(16.0, f64::from(digit));
        number = number.and_then(|sum| sum.checked_mul(16)?.checked_add(i128::from(digit)));
    }
    if near == 0.0 {
        return Some(Decimal {
            near,
            exact: Some(0),
        });
    }
    let shift = exponent.checked_sub(i32::try_from(4 * fraction.len()).ok()?)?;
    let scaled = number.and_then(|number| {
        let scaled = number.checked_mul(10_i128.pow(DIGITS.unsigned_abs()))?;
        let factor = 1_i128.checked_shl(shift.unsigned_abs())?;
        let scaled = if shift < 0 {
            // Not exact if there are digits beyond the last shown one.
            (scaled % factor == 0).then(|| scaled / factor)?
        } else {
            scaled.checked_mul(factor)?
        };
        Some(if is_negative { -scaled } else { scaled })
    });
    let near = near * 2_f64.powi(shift);
    Some(Decimal {
        near: if is_negative { -near } else { near },
        exact: scaled,
    })
}

/// Parses a decimal number in units of the last shown digit, with rounding. Returns `None` if it is outside the range
/// of Redis, and `Some(None)` if it is valid but does not fit into 127 bits.
fn exact(text: &str) -> Option<Option<i128>> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (is_negative, digits) = match mantissa.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, mantissa.trim_prefix('+')),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let digits: Vec<u8> = whole.bytes().chain(fraction.bytes()).collect();
    let Some(first) = digits.iter().position(|digit| *digit != b'0') else {
        return Some(Some(0));
    };
    // An exponent that does not fit into 64 bits is out of range.
    let exponent: i64 = exponent.parse().ok()?;
    let place = |at: usize| at as i64;
    // The power of ten of the first digit that is not zero.
    let magnitude = exponent.saturating_add(place(whole.len()) - 1 - place(first));
    if !EXPONENTS.contains(&magnitude) {
        return None;
    }
    // The number of digits down to the last shown one. The next digit decides the rounding.
    let shown = magnitude + i64::from(DIGITS) + 1;
    let Ok(shown) = usize::try_from(shown) else {
        return Some(Some(0));
    };
    if shown > DIGITS_MAX {
        return Some(None);
    }
    let rest = &digits[first..];
    let mut number = (0..shown).fold(0_i128, |sum, at| {
        let digit = rest.get(at).map_or_default(|digit| digit - b'0');
        sum * 10 + i128::from(digit)
    });
    number += i128::from(rest.get(shown).is_some_and(|digit| *digit >= b'5'));
    Some(Some(if is_negative { -number } else { number }))
}

fn write(number: i128) -> String {
    let digits = format!("{:018}", number.unsigned_abs());
    let (whole, fraction) = digits.split_at(digits.len() - DIGITS as usize);
    let fraction = fraction.trim_end_matches('0');
    let sign = if number < 0 { "-" } else { "" };
    let point = if fraction.is_empty() { "" } else { "." };
    format!("{sign}{whole}{point}{fraction}")
}

/// Redis refuses longer numbers.
const BYTES_MAX: usize = 5 * 1024;
/// Digits after the decimal point.
const DIGITS: i32 = 17;
/// From this size on, a 64-bit float has no fraction.
const WHOLE: f64 = 1e17;
/// The decimal digits that fit into 127 bits.
const DIGITS_MAX: usize = 38;
/// The decimal exponents of the 80-bit floats that Redis uses.
const EXPONENTS: std::ops::RangeInclusive<i64> = -4_951..=4_932;

pub(crate) const NO_FLOAT: &str = "ERR value is not a valid float";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_those_of_redis() {
        for (held, by, sum) in [
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("0.1", "0.2", "0.3"),
            ("10.6", "-5", "5.6"),
            ("0", "-1.5", "-1.5"),
            ("1.23", "-1.23", "0"),
            ("-0.5", "0.25", "-0.25"),
            ("3", "4", "7"),
            ("+1", "1.", "2"),
            ("0x10", "-0x1p-1", "15.5"),
            ("0X.8", "+0xaP1", "20.5"),
            ("0", "1e-18", "0"),
            ("0", "-1e-4950", "0"),
            ("0.1", "0.000000000000000006", "0.10000000000000001"),
            ("0", "0.12345678901234567890123", "0.12345678901234568"),
        ] {
            match add(held.as_bytes(), by.as_bytes()) {
                Sum::Is(is) => assert_eq!(is, sum, "{held} + {by}"),
                Sum::NoNumber | Sum::Infinite => panic!("{held} + {by} is no sum"),
            }
        }
    }

    #[test]
    #[cfg(feature = "scripts")]
    fn numbers_are_written_as_in_c() {
        for (number, digits, text) in [
            (0.1, 17, "0.10000000000000001"),
            (1.0 / 3.0, 17, "0.33333333333333331"),
            (1e20, 17, "1e+20"),
            (1e-7, 17, "9.9999999999999995e-08"),
            (123_456_789_012_345_678.0, 17, "1.2345678901234568e+17"),
            (10.0, 17, "10"),
            (-0.0, 17, "-0"),
            (f64::NEG_INFINITY, 17, "-inf"),
            (9_007_199_254_740_992.0, 14, "9.007199254741e+15"),
            (0.1, 14, "0.1"),
            (99_999_999_999_999.5, 14, "1e+14"),
        ] {
            assert_eq!(general(number, digits), text);
        }
    }

    #[test]
    fn scores_have_as_few_digits_as_possible() {
        for (number, text) in [
            (0.1, "0.1"),
            (3.0, "3"),
            (-0.0, "-0"),
            (1_700_000_000_000.0, "1700000000000"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (-1.5e300, "-1.5e+300"),
            (0.0001, "0.0001"),
            (0.000_015, "1.5e-05"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            let score = Score::new(number).unwrap();
            assert_eq!(score_text(score), text);
            assert_eq!(
                float(text.as_bytes()).map(f64::to_bits),
                Some(number.to_bits())
            );
        }
        for text in ["", "x", "nan", "1e400", "1e-400", " 1", "-1e999"] {
            assert_eq!(float(text.as_bytes()), None, "{text}");
        }
        assert_eq!(
            (bound(b""), bound(b"1e400")),
            (Some(0.0), Some(f64::INFINITY))
        );
    }

    #[test]
    fn an_exponent_costs_no_time() {
        let sum = |held: &str, by: &str| match add(held.as_bytes(), by.as_bytes()) {
            Sum::Is(is) => is,
            Sum::NoNumber => "no number".to_owned(),
            Sum::Infinite => "infinite".to_owned(),
        };
        for zero in [
            "0e-2147483647",
            "0e2147483647",
            "0e-2147483648",
            "0.0e2147483647",
            "0e-99999999999",
        ] {
            assert_eq!(sum(zero, "1"), "1");
            assert_eq!(sum("1", zero), "1");
        }
        assert_eq!(sum("1e-2147483647", "1"), "no number");
        assert_eq!(sum("1e2147483647", "1"), "no number");
        assert_eq!(sum("1e39", "1"), format!("1{}", "0".repeat(39)));
        assert_eq!(sum("100e-2", "1"), "2");
        assert_eq!(sum(&"1".repeat(5 * 1024), "1"), "no number");
    }

    #[test]
    fn invalid_and_infinite_numbers_are_refused() {
        for text in [
            "", "a", "1a", " 1", "1 ", "nan", "0x", "0x1p", "0x.", "x1", "1e", "--1", ".",
            "1e5000", "-1e-5000",
        ] {
            std::assert_matches!(add(text.as_bytes(), b"1"), Sum::NoNumber, "{text:?}");
        }
        std::assert_matches!(add(b"inf", b"1"), Sum::Infinite);
        std::assert_matches!(add(b"1e308", b"1e308"), Sum::Infinite);
    }
}
