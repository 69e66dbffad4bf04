//! Applies and stores the settings that clients can change for the whole ring: see [`Overrides`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tracing::warn;

use crate::state::pubsub::{Channels, EventClasses};
use quorate_core::model::{EvictionPolicy, MemoryLimit, Millis};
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
    memory: Arc<MemoryLimit>,
    channels: Arc<Channels>,
}

/// The configured values of the settings that clients can override for the whole ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfiguredPolicy {
    /// `eviction`
    pub eviction: EvictionPolicy,
    /// `notify_keyspace_events`
    pub events: EventClasses,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct PolicyState {
    configured: ConfiguredPolicy,
    overrides: Overrides,
    /// The events that other nodes want. They count unless there is an override.
    peer_events: u16,
}

impl RingPolicy {
    /// Applies the configuration, and the overrides that this node knew when it stopped.
    #[must_use]
    pub fn open(
        env: &Env,
        configured: ConfiguredPolicy,
        holds_data: bool,
        memory: Arc<MemoryLimit>,
        channels: Arc<Channels>,
    ) -> Arc<Self> {
        let state = PolicyState {
            configured,
            overrides: Overrides::default(),
            peer_events: 0,
        };
        let policy = Self {
            env: env.clone(),
            started_at: env.clock.wall(),
            holds_data,
            state: watch::Sender::new(state),
            memory,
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
            let before = std::mem::replace(&mut state.configured, configured);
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

    /// The last change of each setting.
    #[must_use]
    pub fn overrides(&self) -> Overrides {
        self.state.borrow().overrides.clone()
    }

    /// The values in the configuration.
    #[must_use]
    pub fn configured(&self) -> ConfiguredPolicy {
        self.state.borrow().configured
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
                state
                    .overrides
                    .eviction
                    .check(state.configured.eviction as u16, self.started_at);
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
        self.memory
            .set_policy(*eviction.unwrap_or(&state.configured.eviction));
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
