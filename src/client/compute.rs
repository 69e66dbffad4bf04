//! Computes a missing string once in the whole cluster, and stores it only if it was not invalidated meanwhile.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use tracing::debug;

use super::error::Error;
use super::{Client, string};
use quorate_command::{FetchArgs, FillClaim, FillUpdate, FillValue, Reply};
use quorate_core::model::FillId;
use quorate_node::coordinator::Action;
use quorate_node::fill::POLLS;

impl Client {
    /// Reads a string. If there is none, computes it and stores it for `ttl`.
    ///
    /// Concurrent callers, in any process, wait for one computation. If that fails or is cancelled, the next caller
    /// computes. So does one in another process after ten seconds. A caller waits for other processes for twenty seconds at
    /// most, or until its [deadline](Self::within), and then computes a value for itself.
    ///
    /// The value is not stored if the key is [invalidated](Self::invalidate), deleted or written during the computation, if
    /// that takes more than an hour, or if no majority of the key's home nodes replies. It is returned all the same.
    ///
    /// Mergeable keys have no fill tokens. There, only the clones of this client
    /// share a computation, and its value is always stored.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let render = async || Ok::<_, quorate::Error>("<html>");
    /// let page = cache.get_or_compute("page:1", std::time::Duration::from_secs(60), render).await?;
    /// # Ok(()) }
    /// ```
    pub async fn get_or_compute<F, V, E>(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        compute: impl FnOnce() -> F,
    ) -> Result<Bytes, E>
    where
        F: Future<Output = Result<V, E>>,
        V: Into<Bytes>,
        E: From<Error>,
    {
        let key = key.as_ref();
        if let Some(value) = self.get(key).await? {
            return Ok(value);
        }
        let member = self
            .shared
            .computations
            .join(Bytes::copy_from_slice(&self.database.key(key)));
        let round = match member.result_or_round().await {
            Ok(value) => return Ok(value),
            Err(round) => round,
        };
        let mut computation = Computation {
            client: self,
            key,
            caller: None,
            token: None,
        };
        let found = Box::pin(computation.read_or_claim()).await?;
        let value = if let Some(value) = found {
            value
        } else {
            let value: Bytes = compute().await?.into();
            if let Err(error) = Box::pin(computation.store(value.clone(), ttl)).await {
                debug!(%error, "cannot store a computed value");
            }
            value
        };
        round.finish(value.clone());
        Ok(value)
    }

    /// Deletes a value after its source has changed. Returns whether there was one.
    ///
    /// No computation that began earlier is stored afterwards. [`Self::delete`] promises that only while a majority of the
    /// key's home nodes replies; this fails without one.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// cache.invalidate("page:1").await?;
    /// # Ok(()) }
    /// ```
    pub async fn invalidate(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        Ok(self
            .update_entry(key.as_ref(), FillUpdate::Invalidate)
            .await?
            == true.into())
    }

    async fn update_entry(&self, key: &[u8], update: FillUpdate) -> Result<Reply, Error> {
        let written = [self.request(key, Action::Delete)?.key];
        let updating = self
            .shared
            .gateway
            .fills
            .records()
            .update_entry(&written[0], update);
        self.limited(&written, updating).await?.map_err(Error::of)
    }
}

/// A caller's attempt to fill a key. Dropping it abandons its fill token.
struct Computation<'a> {
    client: &'a Client,
    key: &'a [u8],
    /// Set while the caller may hold the fill token.
    caller: Option<FillId>,
    token: Option<FillId>,
}

impl Computation<'_> {
    /// Waits for another process's value. `None`: this caller has to compute it.
    async fn read_or_claim(&mut self) -> Result<Option<Bytes>, Error> {
        let client = self.client;
        let mut pauses = POLLS;
        let clock = &client.shared.env.clock;
        let wait_max = FetchArgs::TURNS_WAITED * FetchArgs::EXCLUSIVE_FOR;
        let until = clock.monotonic() + client.deadline.unwrap_or(wait_max).min(wait_max);
        loop {
            let found = string(client.act(self.key, Action::Get).await?)?;
            if found.is_some() || !self.has_fill_tokens() {
                return Ok(found);
            }
            let claim = FillClaim {
                caller: *self
                    .caller
                    .insert(client.shared.gateway.fills.records().new_fill_id()),
                exclusive_for: FetchArgs::EXCLUSIVE_FOR,
                token_life: TOKEN_LIFE,
                tags: Bytes::new(),
                void: Vec::new(),
                is_for_string: true,
            };
            match client
                .update_entry(self.key, FillUpdate::Claim(claim))
                .await
            {
                Ok(Reply::Nil) => self.caller = None,
                claimed => {
                    let reply =
                        claimed.inspect_err(|error| debug!(%error, "cannot get a fill token"));
                    self.token = reply.ok().and_then(|reply| reply.fill_id());
                    return Ok(None);
                }
            }
            let left = until.saturating_duration_since(clock.monotonic());
            if left.is_zero() {
                return Ok(None);
            }
            sleep(pauses.take().min(left)).await;
        }
    }

    async fn store(&mut self, value: Bytes, ttl: Duration) -> Result<(), Error> {
        let client = self.client;
        if let Some((caller, token)) = self.caller.zip(self.token) {
            client.check_length(value.len())?;
            let expires_at = client.ring_time().saturating_add(ttl);
            let value = FillValue {
                caller,
                token,
                value,
                fresh_until: expires_at,
                expires_at,
            };
            if let Reply::Error(text) = client
                .update_entry(self.key, FillUpdate::Store(value))
                .await?
            {
                return Err(Error::Refused(text));
            }
            self.caller = None;
        } else if !self.has_fill_tokens() {
            client.set_for(self.key, value, ttl).await?;
        }
        Ok(())
    }

    fn has_fill_tokens(&self) -> bool {
        let coordinator = &self.client.shared.gateway.coordinator;
        !coordinator.is_mergeable(&self.client.database.key(self.key))
    }
}

impl Drop for Computation<'_> {
    fn drop(&mut self) {
        // If this is not possible or fails, the fill token expires.
        if let Some(caller) = self.caller
            && tokio::runtime::Handle::try_current().is_ok()
        {
            let client = Client {
                deadline: None,
                ..self.client.clone()
            };
            let key = self.key.to_vec();
            let abandoning =
                async move { drop(client.update_entry(&key, FillUpdate::Abandon(caller)).await) };
            self.client.shared.env.tasks.spawn(abandoning);
        }
    }
}

/// Callers cannot say how long their computations take, so this is generous.
const TOKEN_LIFE: Duration = Duration::from_secs(3_600);
