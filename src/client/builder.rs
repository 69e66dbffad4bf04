//! Connects a client, and assembles it from the parts of a node that holds no data.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::Client;
use super::error::ConnectError;
use super::near::NearCache;
use super::relays::RelayingTransport;
use super::requests::IN_FLIGHT_MAX;
use super::topology::{Nodes, Topology};
use quorate_core::model::{Hlc, KeyHasher, NodeTag};
use quorate_core::text::{HostPort, QUIC_PORT};
use quorate_core::wire::{UPGRADE_PATH, WIRE_VERSION, WIRE_VERSION_OLDEST};
use quorate_env::{Clock, Env, NoDisk, SeededRng, SystemClock, Tasks};
use quorate_net::{ClientEndpoint, CredentialFiles, Credentials, Dialler, Role, TlsError};
use quorate_node::clock::NodeClock;
use quorate_node::context::NodeContext;
use quorate_node::flushes::KnownFlushes;
use quorate_node::gateway::Gateway;
use quorate_node::peers::versions::WireVersions;
use quorate_node::replica::Merging;
use quorate_node::state::pubsub::Channels;
use quorate_protocol::Description;

/// The certificate of a client or node, with its key and the authority of its cluster. `quorate certs issue` makes them.
///
/// ```no_run
/// let certificates = quorate::Certificates::read("/etc/shop/quorate", "shop")?;
/// # Ok::<(), quorate::client::ConnectError>(())
/// ```
#[derive(Debug, Clone)]
pub struct Certificates(pub(crate) Credentials);

impl Certificates {
    /// Reads `ca.pem`, `NAME.pem` and `NAME.key` in a directory, and `ca.crl` if it is there.
    ///
    /// ```no_run
    /// let certificates = quorate::Certificates::read("quorate-dev/certs", "client")?;
    /// # Ok::<(), quorate::client::ConnectError>(())
    /// ```
    pub fn read(dir: impl AsRef<Path>, name: &str) -> Result<Self, ConnectError> {
        let files = CredentialFiles::in_dir(dir.as_ref(), name);
        Credentials::load(&files, SystemClock.wall())
            .map(Self)
            .map_err(unusable)
    }

    /// Takes the certificates and the key from texts in PEM format.
    ///
    /// ```no_run
    /// use std::env::var;
    ///
    /// let certificates = quorate::Certificates::from_pem(&var("CA")?, &var("CERT")?, &var("KEY")?)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn from_pem(authority: &str, certificate: &str, key: &str) -> Result<Self, ConnectError> {
        let credentials = Credentials::from_pem([authority, certificate, key], SystemClock.wall());
        credentials.map(Self).map_err(unusable)
    }

    fn check_role(&self) -> Result<(), ConnectError> {
        let identity = self.0.identity();
        if identity.role() != Role::Client {
            return Err(ConnectError::Certificates(format!(
                "{identity} is not a client: `quorate certs issue --client NAME` makes one"
            )));
        }
        Ok(())
    }
}

fn unusable(error: TlsError) -> ConnectError {
    ConnectError::Certificates(error.to_string())
}

/// The settings of a [`Client`]. All others come from the cluster.
///
/// ```no_run
/// # async fn example(builder: quorate::client::ClientBuilder) -> Result<(), quorate::client::ConnectError> {
/// let cache = builder.seed("10.0.0.5:7479").near_cache(64 << 20).connect().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct ClientBuilder {
    certificates: Certificates,
    seeds: Vec<String>,
    near_bytes_max: usize,
    in_flight_max: usize,
}

impl ClientBuilder {
    /// Adds the `HOST:PORT` of a node's `quic_listen`. One that replies is enough. The default is `127.0.0.1:7479`.
    ///
    /// ```no_run
    /// # async fn example(builder: quorate::client::ClientBuilder) -> Result<(), quorate::client::ConnectError> {
    /// let cache = builder.seed("cache-1:7479").seed("cache-2:7479").connect().await?;
    /// # Ok(()) }
    /// ```
    pub fn seed(mut self, address: impl Into<String>) -> Self {
        let address = address.into();
        // `connect` reports what is not an address.
        let seed = HostPort::parse(&address, QUIC_PORT).map_or(address, |seed| seed.to_string());
        self.seeds.push(seed);
        self
    }

    /// Keeps up to so many bytes of what [`Client::get`] has read in this process. The default is 0.
    ///
    /// The client sees its own writes at once, and 99 % of the writes of others within 100 ms. If it is cut off from
    /// nodes, a value is at most 2 s stale. Keys at level `linearizable` are never kept.
    ///
    /// ```no_run
    /// # async fn example(builder: quorate::client::ClientBuilder) -> Result<(), quorate::client::ConnectError> {
    /// let cache = builder.near_cache(64 << 20).connect().await?;
    /// # Ok(()) }
    /// ```
    pub const fn near_cache(mut self, bytes_max: usize) -> Self {
        self.near_bytes_max = bytes_max;
        self
    }

    /// Limits the requests and batches in flight; the default is 16,384. Further ones fail with
    /// [`Error::Busy`](super::Error::Busy).
    ///
    /// ```no_run
    /// # async fn example(builder: quorate::client::ClientBuilder) -> Result<(), quorate::client::ConnectError> {
    /// let cache = builder.in_flight_max(1_000).connect().await?;
    /// # Ok(()) }
    /// ```
    pub const fn in_flight_max(mut self, requests: usize) -> Self {
        self.in_flight_max = requests;
        self
    }

    /// Connects to the cluster. The client runs on the current Tokio runtime.
    ///
    /// ```no_run
    /// # async fn example(builder: quorate::client::ClientBuilder) -> Result<(), quorate::client::ConnectError> {
    /// let cache = builder.connect().await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect(mut self) -> Result<Client, ConnectError> {
        self.certificates.check_role()?;
        let env = Env {
            clock: Arc::new(SystemClock),
            rng: SeededRng::from_system()?,
            tasks: Tasks::new(),
            disk: Arc::new(NoDisk),
        };
        if self.seeds.is_empty() {
            self.seeds.push(LOCAL_NODE.to_owned());
        }
        let dialler = Arc::new(ClientEndpoint::new(&self.certificates.0, &env).map_err(unusable)?);
        let nodes = Nodes::new(env, Arc::<ClientEndpoint>::clone(&dialler), self.seeds);
        let client = assemble(nodes, self.near_bytes_max, self.in_flight_max).await?;
        client.shared.endpoint.get_or_init(|| dialler);
        Ok(client)
    }
}

impl Client {
    /// Begins to configure a client.
    ///
    /// ```no_run
    /// let builder = quorate::Client::builder(quorate::Certificates::read("certs", "shop")?);
    /// # Ok::<(), quorate::client::ConnectError>(())
    /// ```
    pub const fn builder(certificates: Certificates) -> ClientBuilder {
        ClientBuilder {
            certificates,
            seeds: Vec::new(),
            near_bytes_max: 0,
            in_flight_max: IN_FLIGHT_MAX,
        }
    }

    /// Uses other certificates for all further connections, also of its clones. Open connections go on until a node
    /// closes them, for example because the old certificate is revoked.
    ///
    /// ```no_run
    /// # fn example(cache: quorate::Client) -> Result<(), quorate::client::ConnectError> {
    /// cache.renew(&quorate::Certificates::read("certs", "shop")?)?;
    /// # Ok(()) }
    /// ```
    pub fn renew(&self, certificates: &Certificates) -> Result<(), ConnectError> {
        let refused = |why: String| Err(ConnectError::Certificates(why));
        let Some(endpoint) = self.shared.endpoint.get() else {
            return refused("the client of a node uses the certificates of that node".to_owned());
        };
        certificates.check_role()?;
        let identity = certificates.0.identity();
        let view = self.shared.gateway.coordinator.view();
        if identity.cluster() != view.params().cluster {
            return refused(format!(
                "{identity} is not of the cluster `{}`",
                view.params().cluster
            ));
        }
        endpoint.renew(&certificates.0).map_err(unusable)
    }

    /// A client with another network and clock, for the simulator.
    #[cfg(any(debug_assertions, feature = "testing"))]
    #[doc(hidden)]
    pub async fn simulated(
        env: Env,
        dialler: Arc<dyn Dialler>,
        seed: &str,
        near_bytes_max: usize,
    ) -> Result<Self, ConnectError> {
        let seeds = vec![seed.to_owned()];
        assemble(
            Nodes::new(env, dialler, seeds),
            near_bytes_max,
            IN_FLIGHT_MAX,
        )
        .await
    }
}

async fn assemble(
    nodes: Nodes,
    near_bytes_max: usize,
    in_flight_max: usize,
) -> Result<Client, ConnectError> {
    let env = nodes.env.clone();
    let dialler: Arc<dyn Dialler> = Arc::clone(&nodes.dialler);
    let failure = env.tasks.stop_on_drop();
    let seed = nodes
        .query_seeds()
        .await
        .map_err(ConnectError::Unreachable)?;
    let settings = seed.description.settings.clone();

    check_versions(&seed.description)?;
    let hasher = KeyHasher::new(&settings.cluster);
    let clock = Arc::new(NodeClock::new(Arc::new(Hlc::new(settings.drift_max))));
    let versions = connected_versions(&*dialler);
    clock.note(seed.clock, env.clock.wall());
    let near = (near_bytes_max > 0).then(|| Arc::new(NearCache::new(hasher, near_bytes_max)));
    let topology = Topology::follow(nodes, seed, Arc::clone(&versions), near.clone());
    // Many processes may have the same certificate, so its name cannot be the writer ID.
    let writer = NodeTag(env.rng.next_u64());
    let ring_id = Arc::clone(&topology.ring_id);
    let ring_id = Box::new(move || ring_id.load(Ordering::Relaxed));
    let memory = Arc::default();
    let node = NodeContext {
        admission: quorate_node::admission::Admission::new(&memory, &env, settings.timeout, writer),
        self_tag: writer,
        writer,
        quorum: settings.quorum,
        timeout: settings.timeout,
        env: env.clone(),
        view: topology.view.subscribe(),
        transport: Arc::new(RelayingTransport {
            transport: dialler,
            reach: topology.reach.subscribe(),
        }),
        hasher,
        flushes: Arc::new(KnownFlushes::new(Arc::default(), Arc::clone(&clock))),
        clock,
        versions,
        hedging: Arc::default(),
        contacts: Arc::default(),
        busy_keys: Arc::default(),
        neighbours: Arc::default(),
        recalls: Arc::default(),
        uses: Arc::default(),
        merging: Arc::new(Merging::new(
            settings.conflicts,
            writer,
            settings.partitions,
            ring_id,
        )),
        memory,
        value_bytes_max: settings.value_bytes_max,
        collections: Arc::clone(&topology.collections),
        full_homes: Arc::default(),
        service: None,
    };
    let channels = Arc::new(Channels::new(&node.memory));
    let gateway = Gateway::new(node, topology.owed.subscribe(), channels);
    let mut reach = topology.reach.subscribe();
    let all_connected = reach.wait_for(|reach| reach.relays.is_empty());
    drop(timeout(CONNECT_ALL_MAX, all_connected).await);
    failure.disarm();
    Ok(Client::new(
        gateway,
        env,
        topology.settings.subscribe(),
        near,
        in_flight_max,
    ))
}

/// Versions that follow the connections. The ring's description shows a node that was rolled back only a moment after the
/// client has reconnected to it.
fn connected_versions(dialler: &dyn Dialler) -> Arc<WireVersions> {
    let versions = Arc::<WireVersions>::default();
    let noted = Arc::clone(&versions);
    dialler.report_oldest_to(Box::new(move |oldest| noted.set_oldest_connection(oldest)));
    versions
}

fn check_versions(cluster: &Description) -> Result<(), ConnectError> {
    if cluster.oldest_client > WIRE_VERSION {
        return Err(ConnectError::Version);
    }
    if cluster.oldest_peer < WIRE_VERSION_OLDEST {
        let why = format!("a node is too old for this client: {UPGRADE_PATH}");
        return Err(ConnectError::Unreachable(vec![why]));
    }
    Ok(())
}

/// The default of `quic_listen`.
const LOCAL_NODE: &str = "127.0.0.1:7479";
/// Connections to nodes that can be reached take a few milliseconds. Requests for the others are relayed.
const CONNECT_ALL_MAX: Duration = Duration::from_millis(500);
