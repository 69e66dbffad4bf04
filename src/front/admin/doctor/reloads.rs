//! Whether the node runs with the configuration that it was last given.

use std::sync::Mutex;

use super::Finding;
use quorate_core::model::lock;

/// What reloads of the configuration have not applied. Updated at each reload; read by the doctor.
#[derive(Debug, Default)]
pub struct ReloadWatch(Mutex<Unapplied>);

#[derive(Debug, Default)]
struct Unapplied {
    /// Why the last reload was refused, if it was.
    refusal: Option<String>,
    /// The keys that wait for a restart.
    pending: Vec<&'static str>,
}

impl ReloadWatch {
    /// The configuration was reloaded. The keys in `pending` differ from what the node runs with.
    pub fn on_reload(&self, pending: Vec<&'static str>) {
        *lock(&self.0) = Unapplied {
            refusal: None,
            pending,
        };
    }

    /// The configuration could not be reloaded. `error` may have several lines.
    pub fn on_refusal(&self, error: &str) {
        let lines: Vec<_> = error.lines().map(str::trim).collect();
        lock(&self.0).refusal = Some(lines.join("; "));
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        const CHECK: &str = "configuration";
        let unapplied = lock(&self.0);
        let mut findings = Vec::new();
        if let Some(error) = &unapplied.refusal {
            let found = format!("the last reload was refused: {error}");
            let advice = "correct it (`quorate config check FILE`), and reload again; until then the node \
                          runs with its previous settings, and would probably not start after a stop";
            findings.push(Finding::problem(CHECK, found, advice));
        }
        if !unapplied.pending.is_empty() {
            let keys = unapplied.pending.join(", ");
            let found = format!("changed, but not in effect until a restart: {keys}");
            let advice = "restart the node, or undo the change and reload again";
            findings.push(Finding::warning(CHECK, found, advice));
        }
        if findings.is_empty() {
            findings.push(Finding::ok(CHECK, "in effect as it was last read"));
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn what_a_reload_has_not_applied_is_reported_until_a_good_one() {
        let watch = ReloadWatch::default();
        let severities = || -> Vec<_> {
            watch
                .findings()
                .iter()
                .map(|finding| finding.severity)
                .collect()
        };
        assert_eq!(severities(), [Severity::Ok]);
        watch.on_reload(vec!["r", "w"]);
        assert!(watch.findings()[0].found.ends_with("restart: r, w"));
        watch.on_refusal("one\ntwo");
        assert_eq!(severities(), [Severity::Problem, Severity::Warning]);
        assert!(watch.findings()[0].found.ends_with("refused: one; two"));
        watch.on_reload(vec!["w"]);
        assert_eq!(severities(), [Severity::Warning]);
        watch.on_reload(Vec::new());
        assert_eq!(severities(), [Severity::Ok]);
    }
}
