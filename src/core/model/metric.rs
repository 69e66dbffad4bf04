//! Metrics for monitoring: each module lists its own, and `/metrics` shows them all.

use std::sync::atomic::{AtomicU64, Ordering};

/// A metric, with its name without the program's prefix.
#[derive(Debug, Clone, PartialEq)]
pub struct Metric {
    /// The name of the metric. Metrics that share a name differ in their labels.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    /// The labels: names and values.
    pub labels: Vec<(&'static str, String)>,
    /// The value.
    pub value: MetricValue,
}

/// The value of a [`Metric`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MetricValue {
    /// A counter, which only grows while a node runs.
    Count(u64),
    /// A gauge, which grows and shrinks.
    Gauge(u64),
    /// A gauge that need not be an integer.
    Fraction(f64),
    /// A counter that need not be an integer.
    Total(f64),
}

impl Metric {
    /// A counter.
    #[must_use]
    pub fn count(name: &'static str, help: &'static str, counted: u64) -> Self {
        Self::new(name, help, MetricValue::Count(counted))
    }

    /// A counter that is shared between threads.
    #[must_use]
    pub fn counter(name: &'static str, help: &'static str, counter: &AtomicU64) -> Self {
        Self::count(name, help, counter.load(Ordering::Relaxed))
    }

    /// A gauge.
    #[must_use]
    pub fn gauge(name: &'static str, help: &'static str, value: u64) -> Self {
        Self::new(name, help, MetricValue::Gauge(value))
    }

    /// A gauge that need not be an integer: seconds, ratios and so on.
    #[must_use]
    pub fn fraction(name: &'static str, help: &'static str, value: f64) -> Self {
        Self::new(name, help, MetricValue::Fraction(value))
    }

    /// A counter of seconds.
    #[must_use]
    pub fn total(name: &'static str, help: &'static str, value: f64) -> Self {
        Self::new(name, help, MetricValue::Total(value))
    }

    /// Adds a label to the metric.
    #[must_use]
    pub fn of(mut self, label: &'static str, value: impl Into<String>) -> Self {
        self.labels.push((label, value.into()));
        self
    }

    const fn new(name: &'static str, help: &'static str, value: MetricValue) -> Self {
        Self {
            name,
            help,
            labels: Vec::new(),
            value,
        }
    }
}

/// A metric that is a histogram of durations for each set of labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistogramFamily {
    /// The name of the histogram, without the program's prefix.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    /// The upper bounds of the buckets.
    pub bounds_us: &'static [u64],
    /// The histograms.
    pub series: Vec<HistogramSeries>,
}

/// One histogram of a [`HistogramFamily`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistogramSeries {
    /// The labels: names and values.
    pub labels: Vec<(&'static str, &'static str)>,
    /// One bucket for each bound, and a last one for longer durations.
    pub counts: Vec<u64>,
    /// The sum of all durations.
    pub sum_us: u64,
}

/// Declares the counters of a module, one on each line: the field, its name in `/metrics`, its labels
/// and its help text.
///
/// ```text
/// counters! {
///     /// The counters of the server.
///     pub struct ServerStats {
///         refused_full = "clients_refused" { reason: "full" }, "Clients refused";
///     }
/// }
/// ```
#[macro_export]
macro_rules! counters {
    ($(#[$about:meta])* $vis:vis struct $stats:ident {
        $( $field:ident = $name:literal $({ $label:ident: $value:literal })?, $help:literal; )+
    } $( and { $($rest:tt)* } )?) => {
        $(#[$about])*
        #[derive(Debug, Default)]
        $vis struct $stats {
            $( #[doc = $help] pub $field: std::sync::atomic::AtomicU64, )+
            $( $($rest)* )?
        }

        impl $stats {
            /// The current values of these counters, as metrics for `/metrics`.
            #[must_use]
            $vis fn metrics(&self) -> Vec<$crate::model::Metric> {
                vec![ $(
                    $crate::model::Metric::counter($name, $help, &self.$field)
                        $( .of(stringify!($label), $value) )?
                ),+ ]
            }
        }
    };
}
pub use counters;

#[cfg(test)]
mod tests {
    use super::*;

    counters! {
        /// For the test.
        struct Server {
            accepted = "accepted", "Clients";
            refused = "refused" { reason: "full" }, "Clients refused";
        }
    }

    #[test]
    fn a_counter_is_one_line() {
        let server = Server::default();
        server.refused.store(3, Ordering::Relaxed);
        let expected = [
            Metric::count("accepted", "Clients", 0),
            Metric::count("refused", "Clients refused", 3).of("reason", "full"),
        ];
        assert_eq!(server.metrics(), expected);
    }
}
