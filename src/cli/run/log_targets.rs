//! The targets of log events, as users name them: `quorate::node::sync`, whichever crate has that module.

use std::borrow::Cow;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;

/// Adds the targets that events really have to a filter that names modules as any release did.
pub(super) fn with_moved(filter: &Targets) -> Targets {
    let moved = MOVED
        .iter()
        .map(|(released, present)| [released, present].map(|path| format!("quorate::{path}")));
    let in_crates = CRATES
        .iter()
        .map(|name| [format!("quorate::{name}"), format!("quorate_{name}")]);
    with_aliases(&with_aliases(filter, moved), in_crates)
}

/// The target that the log shows for an event.
pub(super) fn shown(target: &str) -> Cow<'_, str> {
    match target.strip_prefix("quorate_") {
        Some(path) => format!("quorate::{path}").into(),
        None => target.into(),
    }
}

/// Gives the second path of each pair the level of the first, unless the filter names it more exactly.
fn with_aliases(filter: &Targets, pairs: impl Iterator<Item = [String; 2]>) -> Targets {
    let mut all = filter.clone();
    for [released, present] in pairs {
        let named = closest(filter, &present).filter(|(target, _)| !released.starts_with(target));
        if let Some((_, level)) = named.or_else(|| closest(filter, &released)) {
            all = all.with_target(&present, level);
        }
        for (target, level) in filter {
            if let Some(rest) = target
                .strip_prefix(&released)
                .filter(|rest| rest.starts_with("::"))
            {
                all = all.with_target(format!("{present}{rest}"), level);
            }
        }
    }
    all
}

fn closest<'a>(filter: &'a Targets, path: &str) -> Option<(&'a str, LevelFilter)> {
    filter
        .iter()
        .filter(|(target, _)| path.starts_with(target))
        .max_by_key(|(target, _)| target.len())
}

/// The crates that log.
const CRATES: [&str; 5] = ["cluster", "env", "front", "net", "node"];

/// The modules that log: their released paths, and their present ones.
#[rustfmt::skip]
const MOVED: &[(&str, &str)] = &[
    ("front::http", "front::admin::http"),
    ("front::resp_server::moved", "front::resp_server::connection::moved"),
    ("front::resp_server::reading", "front::resp_server::connection::reading"),
    ("front::resp_server::server", "front::resp_server::commands::server"),
    ("front::resp_server::session_commands", "front::resp_server::commands::session"),
    ("front::resp_server::transaction", "front::resp_server::commands::transaction"),
    ("front::resp_server::unread", "front::resp_server::buffers::unread"),
    ("front::takeover", "front::listen::takeover"),
    ("net::admin", "net::endpoint::admin"),
    ("net::background", "net::endpoint::background"),
    ("net::connections", "net::endpoint::connections"),
    ("net::goodbye", "net::endpoint::goodbye"),
    ("net::link", "net::endpoint::link"),
    ("net::namesakes", "net::endpoint::namesakes"),
    ("node::anti_entropy", "cluster::anti_entropy"),
    ("node::clock_probe", "cluster::workers::clock_probe"),
    ("node::evictor", "cluster::workers::evictor"),
    ("node::membership", "cluster::membership"),
    ("node::membership::refusals", "cluster::membership::gossip::refusals"),
    ("node::received_pages", "cluster::sync::received_pages"),
    ("node::record_pages", "cluster::sync::record_pages"),
    ("node::ring_changes", "cluster::change::driver"),
    ("node::ring_keeper", "cluster::epoch::keeper"),
    ("node::sync", "cluster::sync"),
    ("node::replica", "node::clock"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_and_present_paths_select_the_same_events() {
        for (filter, is_logged) in [
            ("warn", false),
            ("warn,quorate::node=debug", true),
            ("warn,quorate::cluster=debug", true),
            ("warn,quorate=debug", true),
            ("warn,quorate::cluster::membership=debug", true),
            (
                "quorate=debug,quorate::cluster::membership::seeds=info",
                false,
            ),
            ("warn,quorate::node::membership::seeds=debug", true),
            ("debug,quorate::node=warn", false),
            ("quorate::node=debug,quorate::node::membership=info", false),
            ("warn,quorate::node::sync=debug", false),
        ] {
            let targets = with_moved(&filter.parse().unwrap());
            assert_eq!(
                targets.would_enable("quorate_cluster::membership::seeds", &tracing::Level::DEBUG),
                is_logged,
                "{filter}"
            );
        }
    }
}
