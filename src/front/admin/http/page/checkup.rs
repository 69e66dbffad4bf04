//! The findings of the doctor, shared by all viewers of the page.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::admin::doctor::{Doctor, Finding, Severity};
use quorate_core::model::lock;

/// Examines the node while it has viewers: one examination at a time, with a pause after each.
#[derive(Debug)]
pub(in crate::admin::http) struct Checkup {
    doctor: Doctor,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_running: bool,
    last: Option<(Instant, Vec<Finding>)>,
}

impl Checkup {
    pub(in crate::admin::http) fn new(doctor: Doctor) -> Arc<Self> {
        Arc::new(Self {
            doctor,
            state: Mutex::default(),
        })
    }

    /// Begins an examination if one is due. No viewer waits for it: it takes seconds if peers hang.
    pub(in crate::admin::http) fn refresh(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        if state.is_running
            || state
                .last
                .as_ref()
                .is_some_and(|(at, _)| self.now() < *at + PAUSE)
        {
            return;
        }
        state.is_running = true;
        drop(state);
        let checkup = Arc::clone(self);
        self.doctor.status.env.tasks.spawn(async move {
            let report = Box::pin(checkup.doctor.examine()).await;
            let findings = report.findings.into_iter().map(without_quotes).collect();
            *lock(&checkup.state) = State {
                is_running: false,
                last: Some((checkup.now(), findings)),
            };
        });
    }

    /// `None` if there is no recent examination.
    pub(super) fn findings(&self) -> Option<Vec<Finding>> {
        let last = lock(&self.state).last.clone();
        last.filter(|(at, _)| self.now() < *at + AGE_MAX)
            .map(|(_, findings)| findings)
    }

    fn now(&self) -> Instant {
        self.doctor.status.env.clock.monotonic()
    }
}

/// Any user of this machine can see the page, so it shows no error that may quote a file.
fn without_quotes(mut finding: Finding) -> Finding {
    if finding.severity == Severity::Problem
        && matches!(finding.check.as_str(), "configuration" | "certificates")
        && let Some((what, _error)) = finding.found.split_once(": ")
    {
        finding.found = format!("{what}; `quorate doctor` shows why");
    }
    finding
}

const PAUSE: Duration = Duration::from_secs(3);
/// The pause, and an examination that waits for several timeouts.
const AGE_MAX: Duration = Duration::from_secs(15);
