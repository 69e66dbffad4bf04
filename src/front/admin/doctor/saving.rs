//! Disks that do not take the write log, files that were set aside, and partitions that have come back empty.

use std::time::Duration;

use super::{Doctor, Finding};
use quorate_cluster::image::REJECTED;
use quorate_cluster::log::rejected_files;
use quorate_net::utc_text;

impl Doctor {
    pub(super) fn saving(&self) -> Vec<Finding> {
        [
            self.own_log(),
            self.other_logs(),
            self.rejected(),
            self.loss(),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn own_log(&self) -> Option<Finding> {
        let status = self.status.restart.log.status()?;
        if let Some(error) = status.error {
            return Some(Finding::problem(
                LOG,
                format!("this node cannot save its kept keys: {error}"),
                ADVICE,
            ));
        }
        let found = "the write log cannot be compacted, so it keeps growing";
        status
            .has_failed_image
            .then(|| Finding::warning(LOG, found, ADVICE))
    }

    fn other_logs(&self) -> Option<Finding> {
        let view = self.status.coordinator.view();
        let mut loads = self.status.membership.loads();
        loads.retain(|id, load| {
            load.details.cannot_save && *id != self.status.self_id && view.is_reachable(id.tag())
        });
        let names = Vec::from_iter(loads.keys().map(|id| id.as_str().to_owned())).join(", ");
        let found = format!(
            "{names} cannot save kept keys; where that is most homes of a key, producers get MISCONF"
        );
        (!names.is_empty()).then(|| Finding::problem(LOG, found, ADVICE))
    }

    fn rejected(&self) -> Option<Finding> {
        let names = rejected_files(&*self.status.env.disk);
        let (check, name) = if names.first()? == REJECTED {
            ("image", REJECTED)
        } else {
            (LOG, "log.*.rejected")
        };
        let found = self.status.restart.problem();
        let advice = format!(
            "the records concerned came from other nodes, or are lost; delete {} to free its space",
            self.config.data_dir.join(name).display()
        );
        let earlier = || {
            format!(
                "an earlier start has rejected {}",
                if check == LOG { "a log" } else { "an image" }
            )
        };
        Some(Finding::warning(
            check,
            found.unwrap_or_else(earlier),
            advice,
        ))
    }

    fn loss(&self) -> Option<Finding> {
        let is_recent = |at: quorate_core::model::Millis| {
            self.status.env.clock.civil() < at.saturating_add(SHOWN_FOR)
        };
        let (at, partitions) = self.status.last_loss().filter(|(at, _)| is_recent(*at))?;
        Some(Finding::warning(
            "loss",
            format!(
                "at {}, at least {partitions} partitions came back empty or with too few of their copies",
                utc_text(at)
            ),
            "if they held more than a cache, load the last backup before that with `quorate import`; this warning ends after a day",
        ))
    }
}

const LOG: &str = "write log";
const ADVICE: &str = "free or mend the disk of data_dir, which needs three times the size of the kept keys; the node tries again by itself";
const SHOWN_FOR: Duration = Duration::from_hours(24);
