//! The setting `log`.

use super::value::{Raw, Value, ValueRefusal, bad, list, quote};
use quorate_core::text::excerpt;

/// Log levels, each alone or as `TARGET=LEVEL`, with commas between them.
///
/// It is checked here because the logging library takes a mistyped level for a target, and then logs nothing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct LogFilter(String);

impl LogFilter {
    /// In the spelling of the logging library.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Value for LogFilter {
    const FORM: &'static str = "text";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        let parts = list(
            raw,
            |part| vec![part],
            |part| {
                directive(part).ok_or_else(|| {
bad(format!("`{}` must be a level (off, error, warn, info, debug, trace) or TARGET=LEVEL", excerpt(part)))
})
            },
        )?;
        if parts.is_empty() {
            return Err(ValueRefusal::Missing);
        }
        Ok(Self(parts.join(",")))
    }

    fn to_toml(&self) -> String {
        quote(&self.0)
    }
}

fn directive(text: &str) -> Option<String> {
    let Some((target, name)) = text.split_once('=') else {
        return level(text).map(str::to_owned);
    };
    let target = target.trim();
    let level = level(name)?;
    let is_path = target
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | ':'));
    (is_path && !target.is_empty()).then(|| format!("{target}={level}"))
}

/// The synonyms are those of Redis and syslog.
fn level(name: &str) -> Option<&'static str> {
    Some(match name.trim().to_ascii_lowercase().as_str() {
        "off" | "none" | "nothing" => "off",
        "error" | "err" | "critical" | "fatal" => "error",
        "warn" | "warning" => "warn",
        "info" | "notice" => "info",
        "debug" | "verbose" => "debug",
        "trace" => "trace",
        _ => return None,
    })
}
