//! Changes of the ring in words.

use crate::cli::table::duration;
use quorate_cluster::change::progress::RingChange;
use quorate_cluster::status::RingStatus;
use quorate_core::text::format_size;

/// How far a change is, in one line.
pub(super) fn change_text(change: &RingChange) -> String {
    let RingChange {
        title,
        phase,
        moved_bytes: moved,
        total_bytes: total,
        eta_s,
        bytes_per_s,
        hints,
        stalled,
        ..
    } = change;
    let percent = (moved * 100).checked_div(*total).unwrap_or(100).min(100);
    let done = (percent / 5) as usize;
    let rate = bytes_per_s.map_or_else(String::new, |rate| format!(", {}/s", format_size(rate)));
    let left = match eta_s {
        _ if *stalled => ", no progress for a minute".to_owned(),
        // All is copied, and the time for hints is not known.
        Some(0) if *hints > 0 => String::new(),
        Some(seconds) if phase == "copying" => format!("{rate}, about {} left", duration(*seconds)),
        _ => String::new(),
    };
    let hints = match hints {
        0 => String::new(),
        _ => format!(", hints to deliver: {hints}"),
    };
    format!(
        "{title}: {phase} [{:-<20}] {} of {}{left}{hints}",
        "#".repeat(done),
        format_size(*moved),
        format_size(*total),
    )
}

/// The change in progress and those that were requested but have not begun: what `ring abort` ends.
pub(super) fn pending_titles(ring: &RingStatus) -> Vec<String> {
    let begun = ring.change.iter();
    let has_begun = |id: &String| begun.clone().any(|change| change.nodes.contains(id));
    let nodes = ring.nodes.iter();
    let waiting = nodes.filter(|node| node.leaves == Some(true) && !has_begun(&node.id));
    let waiting = waiting.map(|node| match &node.replaced_by {
        Some(new) => format!("replacement of {} by {new}", node.id),
        None => format!("leave of {}", node.id),
    });
    let titles = begun.clone().map(|change| change.title.clone());
    titles.chain(waiting).collect()
}

/// The joins that waited before `ring abort`, and have neither begun nor still wait after it.
pub(super) fn cancelled_joins(before: &RingStatus, after: &RingStatus) -> Vec<String> {
    let goes_on = |id| after.waiting.contains(id) || after.nodes.iter().any(|node| node.id == *id);
    let cancelled = before.waiting.iter().filter(|id| !goes_on(id));
    cancelled.map(|id| format!("join of {id}")).collect()
}

/// Why the node that reports has no row; `None` if it has one.
pub(super) fn outside_text(ring: &RingStatus) -> Option<String> {
    if ring.nodes.iter().any(|node| node.id == ring.self_id) {
        return None;
    }
    let names: Vec<_> = ring.nodes.iter().map(|node| node.id.as_str()).collect();
    let advice = match names.is_empty() || ring.nodes.iter().any(|node| node.reachable) {
        true => "`quorate doctor` shows why".to_owned(),
        false => format!(
            "it cannot join while no member is up; start {}",
            names.join(", ")
        ),
    };
    Some(format!(
        "this node ({}) is not a member of the ring: {advice}",
        ring.self_id
    ))
}

/// A number of nodes.
pub(super) fn nodes_text(count: usize) -> String {
    match count {
        1 => "1 node".to_owned(),
        _ => format!("{count} nodes"),
    }
}

/// The size of a ring. Proxies use a ring, but are not part of it.
pub(super) fn size_text(members: usize, proxies: usize) -> String {
    let ring = format!("the ring has {}", nodes_text(members));
    match proxies {
        0 => ring,
        1 => format!("{ring}, and 1 proxy uses it"),
        _ => format!("{ring}, and {proxies} proxies use it"),
    }
}

/// What follows if only `rest` nodes hold data, and requests need `need`; `None` if they are enough.
pub(super) fn shortage_text(rest: usize, need: usize) -> Option<String> {
    (rest < need).then(|| {
        format!(
            "only {} will hold data, and r and w need {need}: requests fail with NOQUORUM until you add {}",
            nodes_text(rest),
            nodes_text(need - rest)
        )
    })
}

/// What follows if only `nodes` hold data, and each key should have `n` copies; `None` if they are enough.
pub(super) fn few_copies_text(nodes: usize, n: usize) -> Option<String> {
    (nodes < n).then(|| {
        format!(
            "with {}, each key has only {nodes} of its {n} copies: add {}",
            nodes_text(nodes),
            nodes_text(n - nodes)
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A ring with one member, `a`, which is down.
    fn seen_by(own: &str) -> RingStatus {
        serde_json::from_value(json!({
            "cluster": "blue", "self": own, "partitions": 16, "n": 3, "r": 2, "w": 2,
            "ring_version": "cc33", "balance": 1.0,
            "nodes": [{
                "id": "a", "zone": "", "role": "member", "state": "down", "reachable": false, "quic": "",
                "resp": "", "keys": 0, "bytes": 0, "partitions": 0, "hints_held": 0, "version": ""
            }]
        }))
        .unwrap()
    }

    #[test]
    fn proxies_do_not_count_in_the_size_of_a_ring() {
        assert_eq!(size_text(1, 0), "the ring has 1 node");
        assert_eq!(size_text(3, 1), "the ring has 3 nodes, and 1 proxy uses it");
        assert_eq!(
            size_text(5, 2),
            "the ring has 5 nodes, and 2 proxies use it"
        );
    }

    #[test]
    fn a_node_without_a_row_says_why() {
        assert_eq!(outside_text(&seen_by("a")), None);
        let mut ring = seen_by("b");
        assert_eq!(
            outside_text(&ring).unwrap(),
            "this node (b) is not a member of the ring: it cannot join while no member is up; start a"
        );
        ring.nodes[0].reachable = true;
        assert!(outside_text(&ring).unwrap().contains("quorate doctor"));
    }

    #[test]
    fn requests_that_have_not_begun_are_pending_too() {
        let mut ring = seen_by("a");
        assert!(pending_titles(&ring).is_empty());
        ring.nodes[0].leaves = Some(true);
        assert_eq!(pending_titles(&ring), ["leave of a"]);
        ring.nodes[0].replaced_by = Some("b".to_owned());
        assert_eq!(pending_titles(&ring), ["replacement of a by b"]);
    }

    #[test]
    fn a_join_that_has_begun_or_still_waits_is_not_cancelled() {
        let mut before = seen_by("a");
        let mut after = seen_by("a");
        before.waiting = ["a", "b", "c"].map(str::to_owned).into();
        after.waiting = vec!["c".to_owned()];
        assert_eq!(cancelled_joins(&before, &after), ["join of b"]);
    }

    #[test]
    fn too_few_nodes_are_a_warning() {
        assert_eq!(few_copies_text(3, 3), None);
        assert_eq!(shortage_text(2, 2), None);
        assert_eq!(
            shortage_text(1, 3).unwrap(),
            "only 1 node will hold data, and r and w need 3: requests fail with NOQUORUM until you add 2 nodes"
        );
    }

    #[test]
    fn a_change_is_shown_with_a_bar_its_rate_and_the_time_left() {
        let mut change = RingChange {
            kind: "join".to_owned(),
            nodes: vec!["d".to_owned(), "e".to_owned()],
            title: "join of d, e".to_owned(),
            phase: "copying".to_owned(),
            moved_bytes: 0,
            total_bytes: 200 << 20,
            eta_s: None,
            bytes_per_s: None,
            hints: 0,
            stalled: false,
        };
        assert_eq!(
            change_text(&change),
            "join of d, e: copying [--------------------] 0 B of 200.0 MiB"
        );
        change.moved_bytes = 50 << 20;
        change.eta_s = Some(75);
        change.bytes_per_s = Some(2 << 20);
        assert_eq!(
            change_text(&change),
            "join of d, e: copying [#####---------------] 50.0 MiB of 200.0 MiB, 2.0 MiB/s, about 1m 15s left"
        );
        let stalled = RingChange {
            hints: 7,
            ..change.clone().with_stalled(true)
        };
        let text = change_text(&stalled);
        assert!(
            text.ends_with("200.0 MiB, no progress for a minute, hints to deliver: 7"),
            "{text}"
        );
        change.moved_bytes = 0;
        change.total_bytes = 0;
        change.phase = "switching".to_owned();
        assert_eq!(
            change_text(&change),
            "join of d, e: switching [####################] 0 B of 0 B"
        );
    }
}
