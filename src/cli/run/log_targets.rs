//! The targets of log events, as users name them: `quorate::cluster::sync` is the module `sync` of the crate `quorate_cluster`.

use std::borrow::Cow;

use tracing_subscriber::filter::Targets;

/// Adds the targets that events really have to a filter as users write it.
pub(super) fn with_crates(filter: &Targets) -> Targets {
    let in_crates = filter.iter().filter_map(|(target, level)| {
        Some((
            format!("quorate_{}", target.strip_prefix("quorate::")?),
            level,
        ))
    });
    filter.clone().with_targets(in_crates)
}

/// The target that the log shows for an event.
pub(super) fn shown(target: &str) -> Cow<'_, str> {
    match target.strip_prefix("quorate_") {
        Some(path) => format!("quorate::{path}").into(),
        None => target.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_selects_events_by_the_targets_that_the_log_shows() {
        let target = "quorate_cluster::membership::seeds";
        assert_eq!(shown(target), "quorate::cluster::membership::seeds");
        for (filter, is_logged) in [
            ("warn", false),
            ("warn,quorate=debug", true),
            ("warn,quorate::cluster=debug", true),
            ("warn,quorate::cluster::membership=debug", true),
            ("warn,quorate::node=debug", false),
            ("warn,quorate::cluster::sync=debug", false),
            ("debug,quorate::cluster=warn", false),
            (
                "quorate=debug,quorate::cluster::membership::seeds=info",
                false,
            ),
        ] {
            let targets = with_crates(&filter.parse().unwrap());
            assert_eq!(
                targets.would_enable(target, &tracing::Level::DEBUG),
                is_logged,
                "{filter}"
            );
        }
    }
}
