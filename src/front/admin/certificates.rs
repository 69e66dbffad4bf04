//! When the certificates of a node expire, and the result of the last reload.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use quorate_core::model::{Metric, Millis, lock};
use quorate_net::{CertificateEnd, Credentials, days_left, utc_text};

/// Updated by the task that reloads the files; read by `/metrics` and the doctor.
#[derive(Debug, Default)]
pub struct CertificateWatch {
    reloads: AtomicU64,
    failures: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Why the last reload failed, if it did.
    error: Option<String>,
    /// Expiry of the certificate for Redis clients, if there is one.
    resp_until: Option<CertificateEnd>,
}

impl CertificateWatch {
    /// New files were loaded.
    pub fn on_reload(&self) {
        self.reloads.fetch_add(1, Ordering::Relaxed);
        self.lock().error = None;
    }

    /// The files have not changed.
    pub fn on_unchanged(&self) {
        self.lock().error = None;
    }

    /// New files could not be loaded.
    pub fn on_failure(&self, error: String) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.lock().error = Some(error);
    }

    /// Sets the expiry of the certificate for Redis clients.
    pub fn set_resp_until(&self, until: Option<CertificateEnd>) {
        self.lock().resp_until = until;
    }

    /// The metrics about certificates.
    #[must_use]
    pub(crate) fn metrics(&self, credentials: &Credentials, now: Millis) -> Vec<Metric> {
        let (reloads, failures) = self.counts();
        let revoked = credentials.revocations().len() as u64;
        let help = "New certificates loaded while running";
        let reloads = Metric::count("certificate_reloads", help, reloads);
        let help = "Changed certificates that could not be loaded";
        let failures = Metric::count("certificate_reload_failures", help, failures);
        let help = "Certificates that crl_file revokes";
        let revoked = Metric::gauge("certificates_revoked", help, revoked);
        let expiry = |(which, end): (&'static str, CertificateEnd)| {
            [
                Metric::gauge(
                    "certificate_expiry_timestamp_seconds",
                    "When a certificate expires, in seconds since 1970. Certificate: node, ca or resp",
                    end.until.0 / 1_000,
                ),
                Metric::gauge(
                    "certificate_due_timestamp_seconds",
                    "When the renewal of a certificate is overdue, in seconds since 1970",
                    end.due.0 / 1_000,
                ),
            ]
            .map(|row| row.of("certificate", which))
        };
        let expiries = self.ends(credentials, now).into_iter().flat_map(expiry);
        expiries.chain([reloads, failures, revoked]).collect()
    }

    /// How often new files were loaded, and how often that failed.
    #[must_use]
    pub(crate) fn counts(&self) -> (u64, u64) {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        (load(&self.reloads), load(&self.failures))
    }

    /// Why the last reload failed, if it did.
    #[must_use]
    pub(crate) fn error(&self) -> Option<String> {
        self.lock().error.clone()
    }

    /// All certificates in use, with their expiry.
    #[must_use]
    pub fn ends(
        &self,
        credentials: &Credentials,
        now: Millis,
    ) -> Vec<(&'static str, CertificateEnd)> {
        let own = [
            ("node", credentials.end()),
            ("ca", credentials.authority_end(now)),
        ];
        let resp = self.lock().resp_until.map(|until| ("resp", until));
        own.into_iter().chain(resp).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // std Mutex: never held across an await.
        lock(&self.state)
    }
}

/// A message for a certificate that has expired or is overdue for renewal.
#[must_use]
pub fn ending(whose: &str, end: CertificateEnd, now: Millis) -> Option<String> {
    let CertificateEnd { until, due } = end;
    let days = days_left(until, now);
    let at = utc_text(until);
    if days < 0 {
        Some(format!("{whose} expired on {at}"))
    } else if now > due {
        let left = match days {
            0 => "less than a day is left".to_owned(),
            1 => "1 day is left".to_owned(),
            days => format!("{days} days are left"),
        };
        Some(format!("{whose} expires on {at}: {left}"))
    } else {
        None
    }
}

/// The advice for the certificate of a node that is its whole cluster, and for that of its authority.
pub const OPTIONAL_RENEWAL: &str = "a single node serves Redis clients without it; only native clients, `--connect` and \
                                    further nodes need it renewed: docs/security.md#renew";

/// What is ignored in the files, and what to do about it.
#[must_use]
pub fn ignored(credentials: &Credentials, now: Millis) -> Vec<(&'static str, &'static str)> {
    let authority = (
        "ca_file contains an authority that has expired or is not valid yet: it is skipped",
        "remove it if it has expired",
    );
    let list = (
        "crl_file contains a list that no authority in ca_file or cert_file has signed: it counts only for peers with its signer in their chain",
        "if no peer has such an intermediate authority, replace it with the right list",
    );
    let counted = [
        (credentials.skipped_authorities(now), authority),
        (credentials.revocations().foreign(), list),
    ];
    counted
        .into_iter()
        .filter_map(|(count, texts)| (count > 0).then_some(texts))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_reported_thirty_days_ahead() {
        const DAY: u64 = 24 * 60 * 60 * 1_000;
        let now = Millis(1_000 * DAY);
        let message = |days: u64| {
            ending(
                "it",
                CertificateEnd::published(Millis(now.0 + days * DAY), None),
                now,
            )
        };
        assert_eq!(message(30), None);
        assert!(message(29).unwrap().ends_with("29 days are left"));
        assert!(message(10).unwrap().contains("expires on 1972-10-07"));
        assert!(message(0).unwrap().ends_with("less than a day is left"));
        let over = ending(
            "it",
            CertificateEnd::published(Millis(now.0 - 1), None),
            now,
        )
        .unwrap();
        assert!(over.starts_with("it expired on"), "{over}");
    }
}
