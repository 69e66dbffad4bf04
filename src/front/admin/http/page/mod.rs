//! The ring page: its files, and the status that its script fetches. The browser keeps the history and draws everything.

pub(super) mod checkup;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use self::checkup::Checkup;
use self::verdict::RingVerdict;
use crate::resp_server::RespServer;
use quorate_cluster::membership::AttachedProxy;
use quorate_cluster::status::{NodeStatus, RingStatus};
use quorate_core::model::{HistogramFamily, Metric, MetricValue};

/// The media type and the content of a file that the page loads.
pub(super) fn asset(path: &str) -> Option<(&'static str, &'static str)> {
    const SCRIPT: &str = "text/javascript; charset=utf-8";
    Some(match path.strip_prefix("/page/")? {
        "style.css" => ("text/css; charset=utf-8", include_str!("style.css")),
        "icon.svg" => ("image/svg+xml", include_str!("icon.svg")),
        "main.js" => (SCRIPT, include_str!("main.js")),
        "charts.js" => (SCRIPT, include_str!("charts.js")),
        "dom.js" => (SCRIPT, include_str!("dom.js")),
        "ring.js" => (SCRIPT, include_str!("ring.js")),
        "units.js" => (SCRIPT, include_str!("units.js")),
        _ => return None,
    })
}

/// The page, with its first status. It ends with a summary in plain text, for `curl` and for browsers without scripts.
pub(super) fn html(
    status: &NodeStatus,
    resp: &RespServer,
    checkup: &Checkup,
    proxies: &[Arc<AttachedProxy>],
) -> String {
    let ring = RingStatus::of(status, proxies);
    let verdict = RingVerdict::of(
        &ring,
        status.readiness().err().as_ref(),
        &status.filling_members(),
        &checkup.findings().unwrap_or_default(),
    );
    let mut text = format!(
        "{}. {}\nCluster {}, as seen by {}:\n",
        verdict.title, verdict.detail, ring.cluster, ring.self_id
    );
    for node in &ring.nodes {
        text += &format!(
            "  {}  {}  {:.0} % of the data  {} keys\n",
            node.id,
            node.state,
            node.share * 100.0,
            node.keys
        );
    }
    let summary = text.replace('&', "&amp;").replace('<', "&lt;");
    let first = status_json(status, resp, checkup, proxies).replace('<', "\\u003c");
    include_str!("index.html")
        .replace("{summary}", &summary)
        .replacen("{status}", &first, 1)
}

/// `/status.json`. `status.d.ts` describes it for the script.
pub(super) fn status_json(
    status: &NodeStatus,
    resp: &RespServer,
    checkup: &Checkup,
    proxies: &[Arc<AttachedProxy>],
) -> String {
    let ring = RingStatus::of(status, proxies);
    let findings = checkup.findings();
    let verdict = RingVerdict::of(
        &ring,
        status.readiness().err().as_ref(),
        &status.filling_members(),
        findings.as_deref().unwrap_or_default(),
    );
    let hints = status.hints();
    let repair = status.repairs();
    let metrics = [resp.stats().metrics(), status.gateway.metrics()].concat();
    json!({
        "started_at_ms": status.started_at.0,
        "now_ms": status.env.clock.civil().0,
        "verdict": verdict,
        "findings": findings,
        "ring": ring,
        "keys": status.ring_keys(),
        "counters": counters(&metrics),
        "latency": latency(&resp.stats().histograms()),
        "hints": {
            "count": hints.count,
            "bytes": hints.bytes,
            "bytes_max": hints.bytes_max,
            "replayed": hints.replayed,
            "homes": Vec::from_iter(hints.homes.iter().filter(|home| home.count > 0).map(|home| &home.node)),
        },
        "repair": {
            "total": repair.total,
            "in_agreement": repair.in_agreement,
            "differing": status.anti_entropy.differing(),
            "fixed": repair.fixed,
        },
    })
    .to_string()
}

/// Sums up the charted metrics. Their labels are left out: clients choose some of them.
fn counters(metrics: &[Metric]) -> BTreeMap<&'static str, u64> {
    let names = [
        "requests",
        "errors",
        "read_hits",
        "read_misses",
        "reads",
        "local_reads",
        "cross_zone_reads",
        "admitted_batches",
        "admitted_bytes",
    ];
    let mut sums = BTreeMap::from(names.map(|name| (name, 0)));
    for metric in metrics {
        if let ("admission_wait_seconds", MetricValue::Total(seconds)) = (metric.name, metric.value)
        {
            let micros = Duration::from_secs_f64(seconds).as_micros();
            sums.insert("admission_wait_us", micros as u64);
        }

        let MetricValue::Count(count) = metric.value else {
            continue;
        };
        sums.entry(metric.name).and_modify(|sum| *sum += count);
        if metric.name == "requests" && metric.labels.iter().any(|(_, value)| value == "error") {
            sums.entry("errors").and_modify(|sum| *sum += count);
        }
    }
    sums
}

/// One histogram for all commands.
fn latency(family: &HistogramFamily) -> Value {
    let sum = |bucket: usize| {
        family
            .series
            .iter()
            .map(|series| series.counts[bucket])
            .sum::<u64>()
    };
    json!({ "bounds_us": family.bounds_us, "counts": Vec::from_iter((0..=family.bounds_us.len()).map(sum)) })
}

/// The page loads nothing but its own files, and its script cannot turn text into markup.
pub(super) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
