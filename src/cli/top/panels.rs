//! A sample as tables of text that is safe for a terminal.

use std::ops::Range;

use crate::cli::table::sum_up_proxies;
use quorate_cluster::status::NodeState;
use quorate_core::text::{escaped, format_size};
use quorate_front::admin::top::{TopKey, TopNode, TopReport, TopSample};

/// One table. Its first column has names of any length.
pub(super) struct Panel {
    pub(super) title: &'static str,
    pub(super) header: &'static [&'static str],
    /// The columns with numbers.
    pub(super) numbers: Range<usize>,
    pub(super) rows: Vec<PanelRow>,
}

pub(super) struct PanelRow {
    pub(super) cells: Vec<String>,
    pub(super) is_alert: bool,
}

/// The line above the tables.
pub(super) fn summary(sample: &TopSample) -> String {
    let rates = || sample.nodes.iter().filter_map(|node| node.ops_per_s);
    let text = format!(
        "{} via {}: {} of {} nodes reporting, {} ops/s",
        sample.cluster,
        sample.self_id,
        rates().count(),
        sample.nodes.len(),
        rate(rates().sum())
    );
    escaped(&text).into_owned()
}

/// The nodes, the hottest keys and the largest keys.
pub(super) fn all(sample: &TopSample) -> [Panel; 3] {
    let (listed, summed) = sum_up_proxies(&sample.nodes, |node| {
        node.role == "proxy" && node.report == TopReport::Ok
    });
    let mut nodes: Vec<_> = listed
        .into_iter()
        .chain(&together(&summed))
        .map(node_row)
        .collect();
    // A large ring does not fit on the screen.
    nodes.sort_by_key(|row| !row.is_alert);
    let hottest = sample
        .hottest
        .iter()
        .map(|key| key_row(&key.name, [key.reads_per_s, key.writes_per_s].map(rate)));
    let largest = sample.largest.iter().map(|key| {
        key_row(
            &key.name,
            [escaped(&key.kind).into_owned(), format_size(key.bytes)],
        )
    });
    [
        Panel {
            title: "Nodes",
            header: &[
                "NODE", "STATE", "OPS/S", "HITS", "CLIENTS", "KEYS", "MEMORY",
            ],
            numbers: 2..7,
            rows: nodes,
        },
        Panel {
            title: "Hottest keys",
            header: &["KEY", "DB", "READS/S", "WRITES/S"],
            numbers: 1..4,
            rows: hottest.collect(),
        },
        Panel {
            title: "Largest keys",
            header: &["KEY", "DB", "TYPE", "SIZE"],
            numbers: 1..4,
            rows: largest.collect(),
        },
    ]
}

/// Many proxies as one node. The hit ratio of each counts by its commands.
fn together(proxies: &[&TopNode]) -> Option<TopNode> {
    let reading = proxies
        .iter()
        .filter_map(|node| node.hit_ratio.zip(node.ops_per_s));
    let (hits, commands) = reading.fold((0.0, 0.0), |(hits, all), (ratio, rate)| {
        (ratio.mul_add(rate, hits), all + rate)
    });
    Some(TopNode {
        id: format!("{} proxies", proxies.len()),
        state: NodeState::Up,
        ops_per_s: proxies.iter().map(|node| node.ops_per_s).sum(),
        hit_ratio: (commands > 0.0).then(|| hits / commands),
        clients: proxies.iter().map(|node| node.clients).sum(),
        memory: proxies.iter().map(|node| node.memory).sum(),
        ..(*proxies.first()?).clone()
    })
}

fn node_row(node: &TopNode) -> PanelRow {
    let note = match node.report {
        TopReport::NoReply => ", no reply",
        TopReport::Ok | TopReport::Unreachable if node.role == "proxy" => ", proxy",
        TopReport::Ok | TopReport::Unreachable => "",
    };
    let runs = !matches!(node.state, NodeState::Down | NodeState::Stopped);
    let cells = [
        Some(escaped(&node.id).into_owned()),
        Some(format!("{}{note}", node.state)),
        node.ops_per_s.map(rate),
        node.hit_ratio.map(|ratio| format!("{:.0}%", 100.0 * ratio)),
        node.clients.map(|clients| clients.to_string()),
        runs.then(|| node.keys.to_string()),
        runs.then(|| format_size(node.memory)),
    ];
    PanelRow {
        cells: cells
            .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
            .into(),
        is_alert: node.report != TopReport::Ok,
    }
}

fn key_row(key: &TopKey, figures: [String; 2]) -> PanelRow {
    let name = match escaped(&key.key) {
        name if name.trim().is_empty() => format!("\"{name}\""),
        name if key.truncated => format!("{name}..."),
        name => name.into_owned(),
    };
    PanelRow {
        cells: [name, key.db.to_string()]
            .into_iter()
            .chain(figures)
            .collect(),
        is_alert: false,
    }
}

fn rate(per_second: f64) -> String {
    match per_second {
        ..0.05 => "0".to_owned(),
        ..10.0 => format!("{per_second:.1}"),
        ..10_000.0 => format!("{per_second:.0}"),
        ..1e6 => format!("{:.1}k", per_second / 1e3),
        _ => format!("{:.2}M", per_second / 1e6),
    }
}
