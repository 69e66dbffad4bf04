//! Computed values with tags: `QUORATE FETCH`, `FILL` and `INVALIDATE TAGS`.

use std::time::Duration;

use bytes::Bytes;
use tracing::debug;

use super::{Client, Error, Value};
use quorate_command::FetchArgs;

impl Client {
    /// Like [`Self::get_or_compute`], but [`Self::invalidate_tags`] with any of these tags also ends the value. Name the same
    /// tags in every call for a key.
    ///
    /// The key is an entry of `QUORATE FETCH`, so [`Self::get`] cannot read it. If the future is dropped while it computes,
    /// the next caller computes after ten seconds.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let render = async || Ok::<_, quorate::Error>("<html>");
    /// let ttl = std::time::Duration::from_secs(60);
    /// let page = cache.get_or_compute_tagged("page:1", ttl, &["prices"], render).await?;
    /// # Ok(()) }
    /// ```
    pub async fn get_or_compute_tagged<F, V, E>(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        tags: &[impl AsRef<[u8]>],
        compute: impl FnOnce() -> F,
    ) -> Result<Bytes, E>
    where
        F: Future<Output = Result<V, E>>,
        V: Into<Bytes>,
        E: From<Error>,
    {
        let key = key.as_ref();
        let tags = Vec::from_iter(tags.iter().map(AsRef::as_ref));
        let token = match Box::pin(self.fetch(key, &tags)).await? {
            (Some(value), None) => return Ok(value),
            (_, token) => token,
        };
        let computed = compute().await.map(Into::<Bytes>::into);
        let Some(token) = token else {
            return computed;
        };
        let mut is_filled = false;
        if let Ok(value) = &computed {
            let ttl = ttl.as_millis().to_string();
            let fill: [&[u8]; 7] = [
                b"QUORATE",
                b"FILL",
                key,
                &token,
                value,
                b"PX",
                ttl.as_bytes(),
            ];
            let filled = Box::pin(self.command(&fill)).await;
            is_filled = filled
                .inspect_err(|error| debug!(%error, "cannot store a computed value"))
                .is_ok();
        }
        if !is_filled {
            let abandon: [&[u8]; 4] = [b"QUORATE", b"ABANDON", key, &token];
            // If this fails too, the fill token expires.
            drop(Box::pin(self.command(&abandon)).await);
        }
        computed
    }

    /// Ends all values with any of these tags, and the computations that have begun for them. Repeat it if it fails.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// cache.invalidate_tags(&["prices"]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn invalidate_tags(&self, tags: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        if tags.is_empty() {
            return Ok(());
        }
        let mut words: Vec<&[u8]> = vec![b"QUORATE", b"INVALIDATE", b"TAGS"];
        words.extend(tags.iter().map(AsRef::as_ref));
        self.command(&words).await.map(drop)
    }

    /// Returns the value and the token.
    async fn fetch(
        &self,
        key: &[u8],
        tags: &[&[u8]],
    ) -> Result<(Option<Bytes>, Option<Bytes>), Error> {
        let wait_max = FetchArgs::TURNS_WAITED * FetchArgs::EXCLUSIVE_FOR;
        // The reply must come before the deadline.
        let wait = self
            .deadline
            .map_or(wait_max, |deadline| wait_max.min(deadline / 2));
        let wait = wait.as_millis().to_string();
        let count = tags.len().to_string();
        let head: [&[u8]; 7] = [
            b"QUORATE",
            b"FETCH",
            key,
            b"WAIT",
            wait.as_bytes(),
            b"TAGS",
            count.as_bytes(),
        ];
        let Value::List(reply) = self.command(&[&head[..], tags].concat()).await? else {
            return Err(Error::unexpected());
        };
        let [_state, value, token] =
            <[Value; 3]>::try_from(reply).map_err(|_| Error::unexpected())?;
        Ok((value.into_bytes(), token.into_bytes()))
    }
}
