//! `/metrics`: collects the metrics of all modules on each request.

mod process;
mod text;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

pub(crate) use self::text::TextFormat;
use super::certificates::CertificateWatch;
use crate::resp_server::RespServer;
use quorate_cluster::status::NodeStatus;
use quorate_core::model::{HistogramFamily, Metric, MetricValue};
use quorate_env::SchedulerWatch;
use quorate_net::Endpoint;

/// Sources of the metrics that [`NodeStatus`] does not have.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// Connections to peers.
    pub endpoint: Endpoint,
    /// The RESP server.
    pub resp: RespServer,
    /// Expiry and reloads of the certificates.
    pub certificates: Arc<CertificateWatch>,
    /// Scheduling delays of threads.
    pub scheduler: Arc<SchedulerWatch>,
}

impl Metrics {
    /// All metrics as text.
    pub(crate) fn render(
        &self,
        status: &NodeStatus,
        format: TextFormat,
    ) -> Result<String, fmt::Error> {
        let credentials = self.endpoint.credentials();
        let rows = [
            status.metrics(),
            self.endpoint.metrics(),
            self.resp.stats().metrics(),
            self.resp.denial_metrics(),
            self.resp.memory().metrics(),
            self.certificates
                .metrics(&credentials, status.env.clock.civil()),
            process::metrics(),
        ];
        let mut registry = Registry::default();
        // Standard process metrics have no prefix.
        registry.register_collector(Box::new(Rows(process::standard_metrics(status.started_at))));
        let own = registry.sub_registry_with_prefix("quorate");
        own.register_collector(Box::new(Rows(rows.concat())));
        for family in [self.resp.stats().histograms(), self.scheduler.histograms()] {
            own.register_collector(Box::new(Histograms(family)));
        }
        own.register_collector(Box::new(Rows(self.scheduler.metrics())));
        format.encode(&registry)
    }
}

/// Encodes metrics; those with the same name become one family.
#[derive(Debug)]
struct Rows(Vec<Metric>);

impl Collector for Rows {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        let mut named: BTreeMap<&str, Vec<&Metric>> = BTreeMap::new();
        for row in &self.0 {
            named.entry(row.name).or_default().push(row);
        }
        for (name, rows) in named {
            let kind = match rows[0].value {
                MetricValue::Count(_) | MetricValue::Total(_) => MetricType::Counter,
                MetricValue::Gauge(_) | MetricValue::Fraction(_) => MetricType::Gauge,
            };
            let mut family = out.encode_descriptor(name, rows[0].help, None, kind)?;
            if let [row] = rows[..]
                && row.labels.is_empty()
            {
                encode_value(row.value, family)?;
                continue;
            }
            for row in rows {
                encode_value(row.value, family.encode_family(&row.labels)?)?;
            }
        }
        Ok(())
    }
}

fn encode_value(value: MetricValue, encoder: MetricEncoder<'_>) -> fmt::Result {
    match value {
        MetricValue::Count(value) => ConstCounter::new(value).encode(encoder),
        MetricValue::Total(value) => ConstCounter::new(value).encode(encoder),
        MetricValue::Gauge(value) => ConstGauge::new(value).encode(encoder),
        MetricValue::Fraction(value) => ConstGauge::new(value).encode(encoder),
    }
}

/// Encodes a family of histograms.
#[derive(Debug)]
struct Histograms(HistogramFamily);

impl Collector for Histograms {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        let Self(of) = self;
        let mut family = out.encode_descriptor(of.name, of.help, None, MetricType::Histogram)?;
        for series in &of.series {
            let encoder = family.encode_family(&series.labels)?;
            histogram(encoder, of.bounds_us, &series.counts, series.sum_us)?;
        }
        Ok(())
    }
}

/// `counts` has one bucket for each bound (in microseconds), and a last one for larger values.
fn histogram(
    mut encoder: MetricEncoder<'_>,
    bounds_us: &[u64],
    counts: &[u64],
    sum_us: u64,
) -> fmt::Result {
    let bounds = bounds_us.iter().map(|&us| seconds(us));
    let buckets: Vec<_> = bounds
        .chain([f64::INFINITY])
        .zip(counts.iter().copied())
        .collect();
    let count = counts.iter().sum();
    encoder.encode_histogram::<NoLabelSet>(seconds(sum_us), count, &buckets, None)
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}
