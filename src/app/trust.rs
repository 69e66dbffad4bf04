//! Watches the certificate files for changes and for certificates that expire soon.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use tokio::sync::watch;
use tracing::{error, warn};

use super::parts;
use quorate_cluster::status::NodeStatus;
use quorate_config::Settings;
use quorate_core::model::{Millis, NodeId};
use quorate_front::admin::certificates::{CertificateWatch, OPTIONAL_RENEWAL, ending, ignored};
use quorate_net::{CertificateEnd, Credentials, Endpoint};

/// The watched files, and the last warnings about them.
#[derive(Debug)]
pub(super) struct TrustFiles {
    paths: Vec<PathBuf>,
    seen: Vec<Option<Trace>>,
    /// Whether the files were changed recently: the change may not be complete yet.
    changing: bool,
    /// Whether the node is configured as a whole cluster.
    is_solitary: bool,
    /// The last warning about each certificate.
    warned: BTreeMap<String, String>,
    /// Changes when peers may have published other certificates.
    changes: Option<watch::Receiver<()>>,
    /// When the certificates of the peers expire.
    peers: Vec<(NodeId, CertificateEnd)>,
}

/// Identifies a version of a file. Symbolic links are followed, as used in Kubernetes volumes.
type Trace = (u64, u64, u64, i64, i64);

impl TrustFiles {
    /// The files in the settings, in their current state.
    pub(super) fn new(settings: &Settings) -> anyhow::Result<Self> {
        let credentials = parts::credential_files(settings)?;
        let mut paths: Vec<PathBuf> = credentials.all().map(PathBuf::from).collect();
        if let Some(files) = settings.resp_tls() {
            paths.extend([files.cert.to_owned(), files.key.to_owned()]);
        }
        paths.extend(settings.resp_password_file.clone());
        paths.extend(settings.acl_file.clone());
        Ok(Self {
            seen: paths.iter().map(trace).collect(),
            paths,
            changing: false,
            is_solitary: settings.is_solitary(),
            warned: BTreeMap::new(),
            changes: None,
            peers: Vec::new(),
        })
    }

    /// Replaces the watched files and their known state.
    pub(super) fn follow(&mut self, others: Self) {
        let warned = std::mem::take(&mut self.warned);
        *self = Self { warned, ..others };
    }

    /// Whether the files have changed, and the change is complete: they are the same as at the last
    /// check.
    pub(super) fn have_changed(&mut self) -> bool {
        let now: Vec<_> = self.paths.iter().map(trace).collect();
        let is_stable = now == self.seen;
        self.seen = now;
        let have_changed = is_stable && self.changing;
        self.changing = !is_stable;
        have_changed
    }

    /// Logs certificates that expire soon or have expired, each once a day.
    pub(super) fn warn_of_ends(
        &mut self,
        status: &NodeStatus,
        watch: &CertificateWatch,
        credentials: &Credentials,
    ) {
        let now = status.env.clock.civil();
        let mut all = BTreeMap::new();
        for (which, until) in watch.ends(credentials, now) {
            let whose = match which {
                "ca" => "an authority in ca_file".to_owned(),
                "resp" => FOR_REDIS_CLIENTS.to_owned(),
                _ => format!("the certificate of this node, {},", status.self_id),
            };
            all.insert(whose, until);
        }
        if self
            .changes
            .as_ref()
            .is_none_or(|changes| changes.has_changed().unwrap_or(true))
        {
            self.changes = status.membership.changes();
            let loads = status.membership.loads().into_iter();
            self.peers = loads
                .filter_map(|(id, load)| Some((id, load.certificate_end()?)))
                .collect();
        }
        for (id, end) in &self.peers {
            if !self.warned.is_empty() || now > end.due.min(end.until) {
                all.insert(format!("the certificate of {id}"), *end);
            }
        }
        for (whose, end) in &all {
            let Some(text) = ending(whose, *end, now) else {
                self.warned.remove(whose);
                continue;
            };
            // The text contains the number of days, so it changes every day.
            if self.warned.get(whose) != Some(&text) {
                let is_alone = self.is_solitary && status.coordinator.view().members().len() <= 1;
                if is_alone && whose != FOR_REDIS_CLIENTS {
                    warn!("{text}; {OPTIONAL_RENEWAL}");
                } else if end.until < now {
                    error!("{text}: new connections with it are refused; renew it");
                } else {
                    warn!("{text}; renew it");
                }
                self.warned.insert(whose.clone(), text);
            }
        }
        let ignored = ignored(credentials, now);
        for (found, advice) in &ignored {
            if self
                .warned
                .insert((*found).to_owned(), String::new())
                .is_none()
            {
                warn!("{found}; {advice}");
            }
        }
        self.warned.retain(|about, _| {
            all.contains_key(about) || ignored.iter().any(|(found, _)| found == about)
        });
    }
}

/// Reads the credentials of a running node again. Files with a revoked certificate cannot be used. But if it is shared,
/// its other holders are disconnected all the same, because one of them may have stolen the key.
pub(super) fn reread(
    settings: &Settings,
    endpoint: &Endpoint,
    now: Millis,
) -> anyhow::Result<Credentials> {
    let read = parts::credentials(settings, now);
    if read.is_err()
        && let Some(revoked) = endpoint
            .credentials()
            .revoked_by(&parts::credential_files(settings)?)
    {
        endpoint.renew(&revoked)?;
    }
    read
}

fn trace(path: &PathBuf) -> Option<Trace> {
    let found = fs::metadata(path).ok()?;
    Some((
        found.dev(),
        found.ino(),
        found.len(),
        found.mtime(),
        found.mtime_nsec(),
    ))
}

const FOR_REDIS_CLIENTS: &str = "the certificate for Redis clients (resp_tls_cert)";
