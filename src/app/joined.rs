//! A node that is connected to the others. It has no servers for Redis clients and administrators yet.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::parts;
use super::{Doors, Memory, Node, Work, assemble};
use crate::config::Settings;
use crate::env::{Env, bind_when_free};
use crate::model::{MemoryLimit, Millis};
use crate::net::{self, Credentials, Endpoint, NetError, PeerService};
use crate::node::membership::Membership;

/// A node with its connections to the others.
#[derive(Debug)]
pub(super) struct Joined {
    pub(super) node: Node,
    pub(super) membership: Membership,
    pub(super) endpoint: Endpoint,
    /// When the certificate that peers see expires.
    pub(super) until: watch::Sender<Option<Millis>>,
}

impl Joined {
    /// Starts a node, and waits a moment until it is connected to the others.
    pub(super) async fn start(
        settings: &Settings,
        env: &Env,
        credentials: &Credentials,
        memory: Arc<MemoryLimit>,
    ) -> anyhow::Result<Self> {
        let net_config = net::Config {
            memory: Arc::clone(&memory),
            listen: settings.quic_listen,
            background_port: u16::try_from(settings.quic_background_port)?,
            value_bytes_max: usize::try_from(settings.max_value_bytes.0)?,
        };
        let bind = async || Endpoint::bind(&net_config, credentials, env);
        let endpoint = bind_when_free(bind, NetError::is_in_use).await?;
        let config = parts::membership_config(settings)?;
        let membership = Membership::start(config, env, Arc::new(endpoint.clone())).await?;
        let until = watch::Sender::new(Some(credentials.not_after()));
        let mut node = assemble(
            settings,
            Doors {
                env: env.clone(),
                transport: Arc::new(endpoint.clone()),
                directory: Arc::new(membership.clone()),
                certificate_until: until.subscribe(),
                memory_limit: memory,
                memory: Memory::Lost,
            },
        )?;
        endpoint.serve_clients(Arc::clone(&node.client_server) as Arc<dyn PeerService>);
        endpoint.serve(Arc::clone(&node.peer_server) as Arc<dyn PeerService>);
        node.start(&Work::ALL);
        // A client that came before the other nodes are connected would not get what they hold.
        let mut view = node.status.membership.view();
        let _some_are_down = timeout(CONNECT_MAX, view.wait_for(|view| view.is_whole())).await;
        Ok(Self {
            node,
            membership,
            endpoint,
            until,
        })
    }
}

/// Connections to nodes that are up take a few milliseconds.
const CONNECT_MAX: Duration = Duration::from_millis(500);
