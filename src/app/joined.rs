//! A node that is connected to the others. It has no servers for Redis clients and administrators yet.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};

use super::{Doors, Memory, Node, Work, assemble, parts};
use quorate_cluster::membership::{Attachment, Config, Directory, Membership, PreparedRing};
use quorate_cluster::status::NodeStatus;
use quorate_config::Settings;
use quorate_core::model::{MemoryLimit, NodeTag, Quorum};
use quorate_core::ring::{Role, View};
use quorate_env::{Clock, Env, bind_when_free};
use quorate_net::{self as net, CertificateEnd, Credentials, Endpoint, NetError, PeerService};

/// A node with its connections to the others.
#[derive(Debug)]
pub(super) struct Joined {
    pub(super) node: Node,
    pub(super) endpoint: Endpoint,
    /// When the certificate that peers see expires.
    pub(super) until: watch::Sender<Option<CertificateEnd>>,
}

impl Joined {
    /// Starts a node, and waits a moment until it is connected to the others.
    pub(super) async fn start(
        settings: &Settings,
        env: &Env,
        credentials: &Credentials,
        memory: Arc<MemoryLimit>,
        ring: Option<PreparedRing>,
    ) -> anyhow::Result<Self> {
        let net_config = net::Config {
            memory: Arc::clone(&memory),
            listen: settings.quic_listen,
            background_port: u16::try_from(settings.quic_background_port)?,
            value_bytes_max: usize::try_from(settings.max_value_bytes.of_strings())?,
            record_bytes_max: usize::try_from(settings.max_value_bytes.of_collections())?,
        };
        let bind = || std::future::ready(Endpoint::bind(&net_config, credentials, env));
        let endpoint = bind_when_free(bind, NetError::is_in_use).await?;
        let mut config = parts::membership_config(settings)?;
        if config.quic.port() == 0 {
            config.quic.set_port(endpoint.local_addr()?.port());
        }

        let membership = Box::pin(directory(config, env, &endpoint, ring)).await?;
        let until = watch::Sender::new(Some(credentials.end()));
        let is_alone = membership.is_first_start()
            && is_alone(&membership.view().borrow(), settings.node.tag());
        let mut node = assemble(
            settings,
            Doors {
                env: env.clone(),
                transport: Arc::new(endpoint.clone()),
                directory: membership,
                certificate_until: until.subscribe(),
                memory_limit: memory,
                memory: if is_alone {
                    Memory::Alone
                } else {
                    Memory::Lost
                },
            },
        )?;
        // First, so that no reply carries a time that is not agreed.
        node.start(&Work::ALL);
        endpoint.serve_clients(Arc::clone(&node.client_server) as Arc<dyn PeerService>);
        endpoint.serve(Arc::clone(&node.peer_server) as Arc<dyn PeerService>);
        if settings.quorum().n() == 1 && node.status.replica.seals.count() > 0 {
            // Nobody else can answer, and the previous process may need longer to hand over than a request may wait.
            let restart = Arc::clone(&node.status.restart);
            env.tasks.offload(move || restart.await_image()).await?;
        }
        if node.status.membership.attachment().is_some() {
            drop(
                timeout(
                    CONNECT_MAX,
                    node.status
                        .membership
                        .view()
                        .wait_for(|view| view.epoch().is_some()),
                )
                .await,
            );
        }
        wait_for_peers(
            node.status.membership.view(),
            settings.quorum(),
            &*env.clock,
        )
        .await;
        Ok(Self {
            node,
            endpoint,
            until,
        })
    }
}

/// Starts to gossip, unless the node is a proxy. A member keeps its role until it has left the ring.
async fn directory(
    config: Config,
    env: &Env,
    endpoint: &Endpoint,
    ring: Option<PreparedRing>,
) -> anyhow::Result<Arc<dyn Directory>> {
    let net = Arc::new(endpoint.clone());
    if config.role == Role::Member || ring.as_ref().is_some_and(|ring| ring.has_home(&config.id)) {
        return Ok(Arc::new(Membership::start(config, env, net, ring).await?));
    }
    let attachment = Attachment::open(config, env, net)?;
    attachment.watch_network(endpoint, &env.tasks);
    Ok(Arc::new(attachment))
}

/// Whether a node serves all keys without any other.
fn is_alone(view: &View, own: NodeTag) -> bool {
    view.params().n == 1
        && !view.waits_for_ring()
        && matches!(view.members(), [member] if member.tag == own)
}

/// Ends all work of a node, and then writes its image if it persists. Each takes `wait_max` at most.
pub(super) async fn stop_and_persist(status: &NodeStatus, endpoint: &Endpoint, wait_max: Duration) {
    status.membership.stop();
    let _have_ended = status.env.tasks.shutdown(wait_max).await;
    // Closed last, so that no task opens new connections.
    endpoint.close().await;
    if status.env.tasks.panics().failure().is_some() {
        return;
    }
    let records = status.saving(wait_max);
    let _logged = status
        .env
        .tasks
        .offload(move || records.persist(wait_max, drop))
        .await;
}

/// Waits for the connections to the nodes that are up: a client that came earlier would not get what they hold. Nothing
/// shows yet which nodes are down. So once every key has a quorum, the rest get as much time again.
async fn wait_for_peers(mut view: watch::Receiver<Arc<View>>, quorum: Quorum, clock: &dyn Clock) {
    let begun = clock.monotonic();
    let deadline = begun + CONNECT_MAX;
    drop(timeout_at(deadline, view.wait_for(|view| has_quorums(view, quorum))).await);
    let now = clock.monotonic();
    let grace = now.saturating_duration_since(begun).max(GRACE_MIN);
    let is_whole = view.wait_for(|view| view.is_whole());
    drop(timeout_at(deadline.min(now + grace), is_whole).await);
}

/// Whether enough homes of every partition can be reached. It is at least a majority, because this node holds nothing yet.
fn has_quorums(view: &View, quorum: Quorum) -> bool {
    let need = usize::from(quorum.r().max(quorum.w()).max(quorum.majority_of_n()));
    let is_up = |home: &&NodeTag| view.member(**home).is_some_and(|member| member.reachable);
    let has_quorum =
        |homes: &[NodeTag]| homes.iter().filter(is_up).count() >= need.min(homes.len());
    view.params().partitions.all().all(|partition| {
        has_quorum(view.homes(partition)) && view.others(partition).is_none_or(has_quorum)
    })
}

/// Connections to nodes that are up take a few milliseconds.
const CONNECT_MAX: Duration = Duration::from_millis(500);
/// All nodes are dialled at the same time, so their connections are ready at about the same time.
const GRACE_MIN: Duration = Duration::from_millis(25);

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;
    use quorate_config::Sources;
    use quorate_core::ring::{Member, Partitions, RingParams};
    use quorate_core::wire::WIRE_VERSION;
    use quorate_env::{MemoryDisk, SeededRng, SystemClock, Tasks};
    use quorate_net::{CertificateAuthority, PEER_ALPN, SERVER_NAME, quic_client};

    /// For how many milliseconds of virtual time `a` waits if the other nodes are connected at these times.
    async fn waited_ms(connected: &[(&str, u64)]) -> u128 {
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 3,
        };
        let members = ["a", "b", "c"].map(|name| Member::new(name.parse().unwrap()));
        let ring = View::new(params, members.to_vec());
        let mut reachable = vec!["a"];
        let with =
            |names: &[&str]| Arc::new(ring.with_reachability(|id| names.contains(&id.as_str())));
        let view = watch::Sender::new(with(&reachable));
        let begun = SystemClock.monotonic();
        let connect = async {
            for &(name, at_ms) in connected {
                sleep_until(begun + Duration::from_millis(at_ms)).await;
                reachable.push(name);
                view.send_replace(with(&reachable));
            }
        };
        let quorum = Quorum::majority(3).unwrap();
        tokio::join!(
            connect,
            wait_for_peers(view.subscribe(), quorum, &SystemClock)
        );
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_for_quorums_but_hardly_for_a_node_that_is_down() {
        assert_eq!(waited_ms(&[("b", 5), ("c", 9)]).await, 9);
        assert_eq!(waited_ms(&[("b", 5)]).await, 30);
        assert_eq!(waited_ms(&[("b", 100)]).await, 200, "on a busy machine");
        assert_eq!(waited_ms(&[]).await, 500);
    }

    #[tokio::test]
    async fn an_earlier_program_counts_from_its_handshake_on_and_without_gossip() {
        let now = SystemClock.wall();
        let authority = CertificateAuthority::create("blue", 10, now).unwrap();
        let [own, other] = ["a", "b"].map(|name| {
            let identity = format!("quorate://blue/node/{name}").parse().unwrap();
            let issued = authority.issue(&identity, &[], 1, now).unwrap();
            Credentials::from_issued(authority.cert_pem(), &issued, now).unwrap()
        });
        let set = "cluster=blue node=a partitions=64 ca_file=x cert_file=x key_file=x data_dir=x";
        let sources = Sources {
            set: set.split(' ').map(str::to_owned).collect(),
            ..Sources::default()
        };
        let mut settings = Settings::load(&sources).unwrap().settings;
        let any_port = ([127, 0, 0, 1], 0).into();
        settings.quic_listen = any_port;
        settings.quic_background_port = 0;
        let env = Env {
            clock: Arc::new(SystemClock),
            rng: SeededRng::from_seed(1),
            tasks: Tasks::new(),
            disk: Arc::new(MemoryDisk::default()),
        };
        let joined = Box::pin(Joined::start(&settings, &env, &own, Arc::default(), None)).await;
        let Joined { node, endpoint, .. } = &joined.unwrap();
        let oldest = || node.status.replica.versions.oldest();
        assert_eq!(oldest(), WIRE_VERSION);
        let earlier = quinn::ClientConfig::new(quic_client(&other, &[PEER_ALPN]).unwrap());
        let socket = quinn::Endpoint::client(any_port).unwrap();
        let steps = async {
            let address = endpoint.local_addr().unwrap();
            let connecting = socket.connect_with(earlier, address, SERVER_NAME);
            let connection = connecting.unwrap().await.unwrap();
            let _first_lane = connection.accept_bi().await.unwrap();
            assert_eq!(oldest(), WIRE_VERSION - 1);
            connection.close(0_u8.into(), b"");
            while oldest() != WIRE_VERSION {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let patience = Duration::from_secs(60);
        timeout(patience, steps).await.unwrap();
        env.tasks.stop();
        endpoint.close_now();
    }
}
