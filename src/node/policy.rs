//! Applies and stores the settings that clients can change for the whole ring: see [`Overrides`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tracing::warn;

use crate::replica::{EvictionTurns, Replica};
use crate::state::pubsub::{Channels, EventClasses};
use quorate_core::model::{
    CacheRules, Database, DatabaseSet, EvictionPolicy, EvictionTurn, Millis,
};
use quorate_core::msgpack::{decode, encode_named};
use quorate_env::Env;
use quorate_protocol::Overrides;

/// The eviction policy and the keyspace events of a node.
#[derive(Debug)]
pub struct RingPolicy {
    env: Env,
    started_at: Millis,
    holds_data: bool,
    state: watch::Sender<PolicyState>,
    replica: Arc<Replica>,
    channels: Arc<Channels>,
}

/// The configured values of the settings that clients can override for the whole ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfiguredPolicy {
    /// `cache`
    pub cache: DatabaseSet,
    /// `eviction`
    pub eviction: Option<EvictionPolicy>,
    /// `keyspace_evict`
    pub turns: Vec<(String, EvictionTurn)>,
    /// `notify_keyspace_events`
    pub events: EventClasses,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct PolicyState {
    configured: ConfiguredPolicy,
    overrides: Overrides,
    /// The events that other nodes want. They count unless there is an override.
    peer_events: u16,
    /// The rules of the other members.
    peer_rules: Vec<CacheRules>,
}

impl RingPolicy {
    /// Applies the configuration, and the overrides that this node knew when it stopped.
    #[must_use]
    pub fn open(
        env: &Env,
        configured: ConfiguredPolicy,
        holds_data: bool,
        replica: Arc<Replica>,
        channels: Arc<Channels>,
    ) -> Arc<Self> {
        let state = PolicyState {
            configured,
            overrides: Overrides::default(),
            peer_events: 0,
            peer_rules: Vec::new(),
        };
        let policy = Self {
            env: env.clone(),
            started_at: env.clock.wall(),
            holds_data,
            state: watch::Sender::new(state),
            replica,
            channels,
        };
        policy.apply(&policy.state.borrow());
        if let Ok(Some(stored)) = env.disk.read(OVERRIDES_FILE) {
            match decode(&stored) {
                Ok(overrides) => policy.merge(&overrides),
                Err(error) => {
                    warn!(%error, "the file `overrides` in the data directory is damaged, and is ignored");
                }
            }
        }
        Arc::new(policy)
    }

    /// `CONFIG SET`.
    pub fn set(&self, eviction: Option<EvictionPolicy>, events: Option<EventClasses>) {
        let now = self.env.clock.wall();
        self.change(|state| {
            if let Some(policy) = eviction {
                state.overrides.eviction.set(policy as u16, now);
            }
            if let Some(classes) = events {
                state.overrides.events.set(classes.bits(), now);
            }
        });
    }

    /// The configuration was reloaded. A changed value ends the override of its setting.
    pub fn reload(&self, configured: ConfiguredPolicy) {
        self.change(|state| {
            let before = std::mem::replace(&mut state.configured, configured.clone());
            state
                .overrides
                .eviction
                .value
                .take_if(|_| before.eviction != configured.eviction);
            state
                .overrides
                .events
                .value
                .take_if(|_| before.events != configured.events);
        });
    }

    /// Takes over what another node knows.
    pub fn merge(&self, other: &Overrides) {
        self.change(|state| {
            state.overrides.eviction.merge(&other.eviction);
            state.overrides.events.merge(&other.events);
        });
    }

    /// Sets the events that other nodes want.
    pub fn follow_events(&self, of_peers: u16) {
        self.change(|state| state.peer_events = of_peers);
    }

    /// Sets the rules that the other members publish.
    pub fn follow_rules(&self, of_members: Vec<CacheRules>) {
        self.change(|state| state.peer_rules = of_members);
    }

    /// The events that this node asks others for.
    #[must_use]
    pub fn own_events(&self) -> EventClasses {
        let state = self.state.borrow();
        state
            .overrides
            .events
            .value
            .map_or(state.configured.events, EventClasses::of_bits)
    }

    /// How the keys of a database are evicted, apart from those with a rule of their own. A proxy goes by the members.
    #[must_use]
    pub fn eviction_in(&self, database: Database) -> EvictionPolicy {
        let state = self.state.borrow();
        let policy = self.replica.memory().policy();
        let mut of_members = state.peer_rules.iter();
        if self.holds_data || state.peer_rules.is_empty() {
            let is_cache = self.replica.cache_rules().has_database(database)
                && of_members.all(|rules| rules.has_database(database));
            return if is_cache {
                policy
            } else {
                EvictionPolicy::None
            };
        }
        match policy {
            _ if !of_members.all(|rules| rules.has_database(database)) => EvictionPolicy::None,
            EvictionPolicy::Volatile => policy,
            EvictionPolicy::None | EvictionPolicy::All => EvictionPolicy::All,
        }
    }

    /// The last change of each setting.
    #[must_use]
    pub fn overrides(&self) -> Overrides {
        self.state.borrow().overrides.clone()
    }

    /// The values in the configuration.
    #[must_use]
    pub fn configured(&self) -> ConfiguredPolicy {
        self.state.borrow().configured.clone()
    }

    /// Resolves at the first change after this call.
    pub fn changed(&self) -> BoxFuture<'static, ()> {
        let mut state = self.state.subscribe();
        Box::pin(async move {
            let _is_stopping = state.changed().await;
        })
    }

    /// Writes the overrides to disk whenever they change.
    pub fn store(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut state = self.state.subscribe();
            let mut stored = Overrides::default();
            while state
                .wait_for(|state| state.overrides != stored)
                .await
                .is_ok()
            {
                let overrides = self.overrides();
                let disk = Arc::clone(&self.env.disk);
                let bytes = encode_named(&overrides);
                if let Ok(Err(error)) = self
                    .env
                    .tasks
                    .offload(move || disk.write(OVERRIDES_FILE, &bytes))
                    .await
                {
                    warn!(%error, "cannot store what CONFIG SET has changed");
                    tokio::time::sleep(STORE_PAUSE).await;
                } else {
                    stored = overrides;
                }
            }
        })
    }

    fn change(&self, change: impl FnOnce(&mut PolicyState)) {
        self.state.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            if self.holds_data {
                // Unless the setting has changed, an override outlasts the upgrade from a release whose default this was.
                let configured = state.configured.eviction.unwrap_or(EvictionPolicy::All);
                state
                    .overrides
                    .eviction
                    .check(configured as u16, self.started_at);
                state
                    .overrides
                    .events
                    .check(state.configured.events.bits(), self.started_at);
            }
            let has_changed = *state != before;
            if has_changed {
                self.apply(state);
            }
            has_changed
        });
    }

    fn apply(&self, state: &PolicyState) {
        let eviction = state
            .overrides
            .eviction
            .value
            .and_then(|place| EvictionPolicy::EVERY.get(usize::from(place)));
        let configured = &state.configured;
        let eviction = eviction.copied().or(configured.eviction);
        let (own, policy) =
            CacheRules::of_settings(configured.cache, eviction, configured.turns.clone());
        let mut others = state.peer_rules.clone();
        others.retain(|rules| *rules != own && !own.keeps_all());
        others.dedup();
        self.replica.store.unsaved.set_rules(own.clone());
        self.replica.memory().set_policy(policy);
        self.replica
            .set_eviction_turns(EvictionTurns { own, others }, self.env.clock.wall());
        let events = state
            .overrides
            .events
            .value
            .unwrap_or_else(|| state.configured.events.bits() | state.peer_events);
        self.channels
            .key_events()
            .set(EventClasses::of_bits(events));
    }
}

const OVERRIDES_FILE: &str = "overrides";
const STORE_PAUSE: Duration = Duration::from_secs(10);
