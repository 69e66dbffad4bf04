//! The two text formats of metrics, and which one a scraper accepts.

/// A text format for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TextFormat {
    /// Prometheus's own format, 0.0.4, which all tools can read.
    Prometheus,
    /// `OpenMetrics` 1.0.0.
    OpenMetrics,
}

impl TextFormat {
    /// The format for this `Accept` header: `OpenMetrics` only if the client asks for it.
    #[must_use]
    pub(crate) fn accepted(accept: &str) -> Self {
        let open = quality(accept, "application/openmetrics-text");
        if open > 0.0 && open >= quality(accept, "text/plain") {
            Self::OpenMetrics
        } else {
            Self::Prometheus
        }
    }

    /// The `Content-Type` of a response in this format.
    #[must_use]
    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Converts `OpenMetrics` text to this format.
    pub(super) fn convert(self, open_metrics: String) -> String {
        match self {
            Self::Prometheus => to_prometheus(&open_metrics),
            Self::OpenMetrics => open_metrics,
        }
    }
}

/// The quality value (0 to 1) of a media type in an `Accept` header; 0 if it is not listed.
fn quality(accept: &str, wanted: &str) -> f32 {
    let ranges = accept.split(',').filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next()?;
        let quality = parts.find_map(|part| part.strip_prefix("q="));
        let quality = quality.map_or(Some(1.0), |quality| quality.parse().ok());
        quality.filter(|_| name.eq_ignore_ascii_case(wanted))
    });
    ranges.fold(0.0, f32::max)
}

/// In Prometheus's format, the `HELP` and `TYPE` lines of a counter have the name of its series, which
/// ends in `_total`. In `OpenMetrics` they omit that suffix. Everything else is the same.
fn to_prometheus(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len() + open_metrics.len() / 16);
    let mut help = None;
    for line in open_metrics.lines().filter(|line| *line != "# EOF") {
        if let Some(described) = line.strip_prefix("# HELP ") {
            help = described.split_once(' ');
            continue;
        }
        let Some((name, kind)) = described_type(line) else {
            text.extend([line, "\n"]);
            continue;
        };
        let suffix = if kind == "counter" { "_total" } else { "" };
        if let Some((_, help)) = help.take() {
            text.extend(["# HELP ", name, suffix, " ", help, "\n"]);
        }
        text.extend(["# TYPE ", name, suffix, " ", kind, "\n"]);
    }
    text
}

fn described_type(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("# TYPE ")?.split_once(' ')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openmetrics_is_only_sent_to_clients_that_ask_for_it() {
        let prometheus = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
            application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=0.0.4;q=0.2,*/*;q=0.1";
        for (accept, wanted) in [
            ("", TextFormat::Prometheus),
            ("*/*", TextFormat::Prometheus),
            ("text/html, text/plain;q=0.9", TextFormat::Prometheus),
            ("application/openmetrics-text;q=0", TextFormat::Prometheus),
            (
                "text/plain, application/openmetrics-text; q=0.5",
                TextFormat::Prometheus,
            ),
            ("application/openmetrics-text", TextFormat::OpenMetrics),
            (prometheus, TextFormat::OpenMetrics),
        ] {
            assert_eq!(TextFormat::accepted(accept), wanted, "{accept}");
        }
    }

    #[test]
    fn counters_keep_their_help_and_type() {
        let open_metrics = "# HELP a Things.\n# TYPE a counter\na_total{b=\"c\"} 1\n\
            # HELP d Others.\n# TYPE d gauge\nd 2\n# EOF\n";
        assert_eq!(
            to_prometheus(open_metrics),
            "# HELP a_total Things.\n# TYPE a_total counter\na_total{b=\"c\"} 1\n\
             # HELP d Others.\n# TYPE d gauge\nd 2\n"
        );
    }
}
