//! A node inside the process of an application.

use std::fmt::Display;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::time::{sleep, timeout};

use super::bundle::load_for_this_machine;
use super::joined::{Joined, stop_and_persist};
use super::parts;
use super::service::leave;
use crate::client::{Certificates, Client, Error};
use quorate_cluster::status::NodeStatus;
use quorate_config::{Checked, OnShutdown, Settings, Sources};
use quorate_core::model::MemoryLimit;
use quorate_env::{Env, RealDisk, SeededRng, SystemClock, Tasks, available_bytes};
use quorate_net::Endpoint;

/// A node of a cluster inside this process. It has all methods of a [`Client`], and stops when it is dropped.
///
/// It serves other nodes and native clients, but no Redis clients and administrators. It installs no signal handlers and
/// has no global state, so a process can have several.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// let node = quorate::Node::builder(quorate::Certificates::read("certs", "app-1")?)
///     .set("quic_listen", "10.0.0.2:7479")
///     .set("seeds", "10.0.0.1:7479")
///     .set("data_dir", "/var/lib/app/quorate")
///     .start()
///     .await?;
/// node.ready(Duration::from_secs(10)).await?;
/// node.set("user:42", "Ada").await?;
/// node.stop(Duration::from_secs(5)).await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Node {
    client: Client,
    status: NodeStatus,
    endpoint: Endpoint,
    settings: Box<Settings>,
}

/// The settings of a [`Node`].
///
/// ```no_run
/// # async fn example(builder: quorate::NodeBuilder) -> Result<(), quorate::StartError> {
/// let node = builder.set("max_memory", "1GiB").start().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct NodeBuilder {
    certificates: Certificates,
    sources: Sources,
}

/// Why a [`Node`] cannot start.
///
/// ```no_run
/// # async fn example(builder: quorate::NodeBuilder) -> Result<(), quorate::StartError> {
/// let started = builder.set("n", 0).start().await;
/// std::assert_matches!(started, Err(quorate::StartError::Settings(_)));
/// # Ok(()) }
/// ```
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// Settings are wrong.
    #[error("{0}")]
    Settings(String),
    /// A certificate, file or port cannot be used.
    #[error("{0}")]
    Unusable(String),
}

impl NodeBuilder {
    /// Sets a key of the configuration file: see `quorate config default`. Those of listeners other than `quic_listen`, of
    /// certificate files, of the log and of threads have no effect.
    /// `max_memory` is for records only, and its default is 25 %.
    ///
    /// ```no_run
    /// # async fn example(builder: quorate::NodeBuilder) -> Result<(), quorate::StartError> {
    /// let node = builder.set("seeds", "10.0.0.1:7479,10.0.0.2:7479").set("n", 5).start().await?;
    /// # Ok(()) }
    /// ```
    pub fn set(mut self, key: &str, value: impl Display) -> Self {
        self.sources.set.push(format!("{key}={value}"));
        self
    }

    /// Starts the node on the current Tokio runtime.
    ///
    /// ```no_run
    /// # async fn example(builder: quorate::NodeBuilder) -> Result<(), quorate::StartError> {
    /// let node = builder.start().await?;
    /// # Ok(()) }
    /// ```
    pub async fn start(self) -> Result<Node, StartError> {
        let checked = load_for_this_machine(&self.sources);
        let Checked { settings, .. } =
            checked.map_err(|errors| StartError::Settings(errors.to_string()))?;
        let started = Box::pin(self.start_with(&settings)).await;
        started.map_err(|error| StartError::Unusable(format!("{error:#}")))
    }

    async fn start_with(&self, settings: &Settings) -> anyhow::Result<Node> {
        let credentials =
            &parts::own_credentials(settings, &self.certificates.0, Path::new("this"))?;
        let env = Env {
            clock: Arc::new(SystemClock),
            rng: SeededRng::from_system()?,
            tasks: Tasks::new(),
            disk: Arc::new(RealDisk::open(&settings.data_dir)?),
        };
        env.tasks.watchdog().set_script_max(settings.script_timeout);
        let memory = Arc::new(MemoryLimit::new(
            settings.max_memory.bytes(available_bytes()),
        ));
        let failure = env.tasks.stop_on_drop();
        let joined = Box::pin(Joined::start(settings, &env, credentials, memory, None)).await?;
        failure.disarm();
        let status = joined.node.status;
        let for_clients = joined.node.client_settings.subscribe();
        Ok(Node {
            client: Client::of_node(status.gateway.clone(), status.env.clone(), for_clients),
            status,
            endpoint: joined.endpoint,
            settings: Box::new(settings.clone()),
        })
    }
}

impl Node {
    /// Begins to configure the node that the certificates are for. If they are for a prefix of names, set `node`.
    ///
    /// ```no_run
    /// let builder = quorate::Node::builder(quorate::Certificates::read("certs", "app-1")?);
    /// # Ok::<(), quorate::client::ConnectError>(())
    /// ```
    pub fn builder(certificates: Certificates) -> NodeBuilder {
        let identity = certificates.0.identity().clone();
        let sources = Sources::default();
        let builder = NodeBuilder {
            certificates,
            sources,
        }
        .set("cluster", identity.cluster())
        .set("max_memory", "25%")
        .set("ca_file", IN_MEMORY)
        .set("cert_file", IN_MEMORY)
        .set("key_file", IN_MEMORY);
        if identity.is_prefix() {
            builder
        } else {
            builder.set("node", identity.name())
        }
    }

    /// Waits until requests for all keys can be served. After `wait_max`, the error says why they cannot.
    ///
    /// ```no_run
    /// # async fn example(node: quorate::Node) -> Result<(), quorate::Error> {
    /// node.ready(std::time::Duration::from_secs(10)).await
    /// # }
    /// ```
    pub async fn ready(&self, wait_max: Duration) -> Result<(), Error> {
        let is_ready = async {
            while self.failure().is_none() && self.status.readiness().is_err() {
                sleep(READY_INTERVAL).await;
            }
        };
        let _in_time = timeout(wait_max, is_ready).await;
        if let Some(why) = self.failure() {
            return Err(Error::Unavailable(why.to_owned()));
        }
        self.status
            .readiness()
            .map_err(|why| Error::Unavailable(why.to_string()))
    }

    /// Resolves with the reason if a panic has ended the node. It then serves nothing and saves no records: drop it, and start another.
    ///
    /// ```no_run
    /// # async fn example(node: quorate::Node) {
    /// eprintln!("{}", node.failed().await);
    /// # }
    /// ```
    pub async fn failed(&self) -> &str {
        self.status.env.tasks.panics().failed().await
    }

    fn failure(&self) -> Option<&str> {
        self.status.env.tasks.panics().failure()
    }

    /// Makes the permanent task of this name panic.
    #[cfg(any(debug_assertions, feature = "testing"))]
    #[doc(hidden)]
    pub fn provoke_panic(&self, task: &'static str) {
        self.status.env.tasks.panics().provoke(task);
    }

    /// Goes on with renewed certificates for the same node, and disconnects those that their `ca.crl` revokes.
    ///
    /// ```no_run
    /// # fn example(node: quorate::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// node.renew(&quorate::Certificates::read("certs", "app-1")?)?;
    /// # Ok(()) }
    /// ```
    pub fn renew(&self, certificates: &Certificates) -> Result<(), StartError> {
        let renewed = parts::own_credentials(&self.settings, &certificates.0, Path::new("this"))
            .and_then(|own| Ok(self.endpoint.renew(&own)?));
        renewed.map_err(|error| StartError::Unusable(format!("{error:#}")))
    }

    /// Waits for homes that need this node's replicas, informs the other nodes, writes the node's hints to the disk, and
    /// stops the node.
    ///
    /// Each of these steps takes `wait_max` at most. The node's port and directory are free once all clones of its client
    /// are dropped too. With `on_shutdown = "leave"` the node leaves the ring first.
    ///
    /// ```no_run
    /// # async fn example(node: quorate::Node) {
    /// node.stop(std::time::Duration::from_secs(5)).await;
    /// # }
    /// ```
    pub async fn stop(self, wait_max: Duration) {
        if self.failure().is_some() {
            return;
        }
        if self.settings.on_shutdown == OnShutdown::Leave {
            leave(&self.status, self.settings.leave_timeout).await;
        }
        let mut patience = parts::copy_patience(&self.settings);
        patience.sync = patience.sync.min(wait_max);
        patience.removal = patience.removal.min(wait_max.saturating_sub(patience.sync));
        self.status.outlast_copies(patience).await;
        drop(timeout(wait_max, self.status.drain(true)).await);
        drop(timeout(wait_max, self.status.handoff.compact()).await);
        stop_and_persist(&self.status, &self.endpoint, wait_max).await;
    }
}

impl Deref for Node {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.status.membership.stop();
        self.status.env.tasks.stop();
        self.endpoint.close_now();
    }
}

const READY_INTERVAL: Duration = Duration::from_millis(20);
/// A placeholder for `ca_file`, `cert_file` and `key_file`: these settings are required, but an embedded node reads no such
/// file.
const IN_MEMORY: &str = "in memory";
