//! The values of flags that have a unit. A number alone has the unit that the flag names.

use std::time::Duration;

use anyhow::ensure;

use quorate_core::text::parse_duration_in;
use quorate_net::DAYS_MAX;

pub(super) fn seconds(text: &str) -> anyhow::Result<Duration> {
    match text.parse() {
        Ok(seconds) => Ok(Duration::from_secs(seconds)),
        Err(_) => Ok(parse_duration_in(text, "s")?),
    }
}

/// The values of `--set`, and that of `--cache` as one more.
pub(super) fn with_cache(set: &[String], cache: Option<&str>) -> Vec<String> {
    let cache = cache.map(|databases| format!("cache={databases}"));
    set.iter().cloned().chain(cache).collect()
}

/// How long a certificate or a revocation list is valid.
pub(super) fn days(text: &str) -> anyhow::Result<u32> {
    let time = parse_duration_in(text, "d")?;
    let days = u32::try_from(time.as_secs() / DAY.as_secs())?;
    ensure!(
        DAY * days == time && (1..=DAYS_MAX).contains(&days),
        "it must be 1 to {DAYS_MAX} whole days"
    );
    Ok(days)
}

const DAY: Duration = Duration::from_hours(24);
