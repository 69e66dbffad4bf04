//! The native client: it sends each request straight to the home nodes of its key, and decides the quorum itself.
//!
//! It runs the same coordinator as a node, so levels, read repair, hedging, hints and atomic updates work as they do for
//! Redis clients. But it needs no node on its own machine, and the death of any one node fails none of its requests.
//!
//! ```no_run
//! use quorate::client::{Certificates, Client};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let certificates = Certificates::read("quorate-dev/certs", "client")?;
//! let cache = Client::builder(certificates).seed("127.0.0.1:7479").connect().await?;
//! cache.set("greeting", "hello").await?;
//! assert_eq!(cache.get("greeting").await?.unwrap(), "hello");
//! # Ok(())
//! # }
//! ```
//!
//! It uses the clock of the cluster, not that of its machine. It has no zone, so `local_quorum` is `quorum`.
//! Its writes cause no keyspace notifications, and `MONITOR` does not show them. As for Redis clients, a script is
//! [`Error::Uncertain`] if the home that runs it dies: it is not sent to another one, which it might stop too.

mod builder;
mod clock;
mod commands;
mod compute;
mod error;
mod near;
mod relays;
mod requests;
mod siblings;
mod tags;
mod topology;
mod value;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::builder::{Certificates, ClientBuilder};
pub use self::error::{ConnectError, Error};
use self::requests::Shared;
pub use self::siblings::{CausalContext, Siblings};
pub use self::value::Value;
use quorate_command::WRONG_TYPE;
use quorate_core::model::{Database, Level, Millis};
use quorate_node::coordinator::{Action, Outcome};

/// The access to a cluster. Clones share their connections, which are closed when the last one is dropped.
///
/// To cancel a request, drop its future. A write may take effect all the same.
///
/// ```no_run
/// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
/// let (user, visits) = tokio::try_join!(cache.get("user:42"), cache.increment("visits", 1))?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<Shared>,
    database: Database,
    level: Option<Level>,
    deadline: Option<Duration>,
}

impl Client {
    /// Returns a clone of this client that uses another consistency level, and whose reads do not use the near cache.
    ///
    /// By default each key has the level that the cluster's settings `resp_level` and `keyspace_levels` give it.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let balance = cache.at(quorate::Level::Linearizable).get("balance").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn at(&self, level: Level) -> Self {
        Self {
            level: Some(level),
            ..self.clone()
        }
    }

    /// Returns a clone of this client with a deadline for each request, including its retries. Without a deadline, each of
    /// up to three attempts has the cluster's `request_timeout`.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let page = cache.within(std::time::Duration::from_millis(20)).get("page").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn within(&self, deadline: Duration) -> Self {
        Self {
            deadline: Some(deadline),
            ..self.clone()
        }
    }

    /// Returns a clone of this client that uses another database, from 0 to 15.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let sessions = cache.database(1)?;
    /// # Ok(()) }
    /// ```
    pub fn database(&self, number: u8) -> Result<Self, Error> {
        let database = Database::try_from(i64::from(number))
            .map_err(|_| Error::Refused("ERR DB index is out of range".to_owned()))?;
        Ok(Self {
            database,
            ..self.clone()
        })
    }

    /// Reads several strings, with one message to each node. As with `MGET`, a value of another type is `None`. Unlike there, the keys
    /// are not read at one moment. It does not use the near cache.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let names = cache.get_many(["user:1", "user:2"]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let requests: Result<_, _> = keys
            .into_iter()
            .map(|key| self.request(key.as_ref(), Action::Get))
            .collect();
        let outcomes = self.run_all(requests?).await?.into_iter();
        outcomes
            .map(|outcome| Ok(string(outcome?).ok().flatten()))
            .collect()
    }

    /// Reads a string.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let name: Option<quorate::Bytes> = cache.get("user:42").await?;
    /// # Ok(()) }
    /// ```
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        let request = self.request(key.as_ref(), Action::Get)?;
        let may_be_stale = self.level.is_none() && request.level != Level::Linearizable;
        let outcome = match self.shared.near.as_ref().filter(|_| may_be_stale) {
            Some(near) => self.get_near(near, request).await?,
            None => self.run(request).await?,
        };
        string(outcome)
    }

    /// Writes a string that does not expire.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// cache.set("user:42", "Ada").await?;
    /// # Ok(()) }
    /// ```
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<(), Error> {
        let value = value.into();
        let expiry = None;
        self.act(key.as_ref(), Action::set(value, expiry))
            .await
            .map(drop)
    }

    /// Writes a string that expires after this time.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// cache.set_for("session:1", "Ada", std::time::Duration::from_secs(3600)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn set_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<(), Error> {
        let value = value.into();
        let expiry = Some(ttl.into());
        self.act(key.as_ref(), Action::set(value, expiry))
            .await
            .map(drop)
    }

    /// Deletes a value of any type. Returns whether there was one.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let was_logged_in = cache.delete("session:1").await?;
    /// # Ok(()) }
    /// ```
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        Ok(self.act(key.as_ref(), Action::Delete).await? == Outcome::Deleted(true))
    }

    /// Lets a value expire after this time. Returns whether there is one.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// cache.expire("session:1", std::time::Duration::from_secs(60)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        if ttl.is_zero() {
            return self.delete(key).await;
        }
        let expiry = Some(ttl.into());
        let outcome = self.act(key.as_ref(), Action::Expire { expiry }).await?;
        Ok(matches!(outcome, Outcome::Expiry { existed: true, .. }))
    }

    /// The names of the home nodes of a key: those that its requests are sent to.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// println!("{:?}", cache.homes("user:42"));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn homes(&self, key: impl AsRef<[u8]>) -> Vec<String> {
        let key = self.database.key(key.as_ref());
        let (_, homes) = self.shared.gateway.coordinator.homes_of(&key);
        homes.into_iter().map(|(name, _)| name).collect()
    }

    /// The ring as this client knows it.
    #[cfg(feature = "server")]
    pub(crate) fn view(&self) -> Arc<quorate_core::ring::View> {
        self.shared.gateway.coordinator.view()
    }

    /// The time by which TTLs are judged.
    pub(crate) fn ring_time(&self) -> Millis {
        self.shared.gateway.coordinator.node().ring_time()
    }
}

/// The string that a read has found.
fn string(outcome: Outcome) -> Result<Option<Bytes>, Error> {
    let Outcome::Value(value) = outcome else {
        return Err(Error::Refused(WRONG_TYPE.to_owned()));
    };
    Ok(value)
}
