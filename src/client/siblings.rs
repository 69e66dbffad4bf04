//! Keys that keep concurrent writes.

use std::time::Duration;

use bytes::Bytes;

use super::Client;
use super::commands::expiry;
use super::error::Error;
use super::value::Value;
use quorate_command::SiblingsUpdate;

/// The concurrent values of a key in a keyspace with `keyspace_conflict = ["PREFIX=siblings"]`.
///
/// ```no_run
/// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
/// let quorate::client::Siblings { values, context } = cache.get_siblings("cart:1").await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Siblings {
    /// The values, the newest first.
    pub values: Vec<Bytes>,
    /// A write with this context replaces exactly these values.
    pub context: CausalContext,
}

/// Which writes of a key a client has seen. It is the text that `QUORATE SGET` returns. The default has seen nothing.
///
/// ```no_run
/// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
/// let blind = quorate::client::CausalContext::default();
/// cache.put("cart:1", &blind, "milk", None).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CausalContext(pub Bytes);

impl Client {
    /// Reads all concurrent values of a key.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let has_conflict = cache.get_siblings("cart:1").await?.values.len() > 1;
    /// # Ok(()) }
    /// ```
    pub async fn get_siblings(&self, key: impl AsRef<[u8]>) -> Result<Siblings, Error> {
        let reply = self.apply(key.as_ref(), SiblingsUpdate::Get.into()).await?;
        let Value::List(parts) = reply else {
            return Err(Error::unexpected());
        };
        let Ok([Value::Bytes(context), Value::List(values)]) = <[Value; 2]>::try_from(parts) else {
            return Err(Error::unexpected());
        };
        Ok(Siblings {
            values: values.into_iter().filter_map(Value::into_bytes).collect(),
            context: CausalContext(context),
        })
    }

    /// Replaces the values that were read with a context, and keeps all others. `ttl` is for the whole key.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let cart = cache.get_siblings("cart:1").await?;
    /// cache.put("cart:1", &cart.context, "milk,eggs", None).await?;
    /// # Ok(()) }
    /// ```
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        context: &CausalContext,
        value: impl Into<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<(), Error> {
        let put = SiblingsUpdate::Put(context.0.clone(), value.into(), ttl.map(expiry));
        self.apply(key.as_ref(), put.into()).await.map(drop)
    }

    /// Deletes the values that were read with a context, and keeps all others.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let cart = cache.get_siblings("cart:1").await?;
    /// cache.delete_siblings("cart:1", &cart.context).await?;
    /// # Ok(()) }
    /// ```
    pub async fn delete_siblings(
        &self,
        key: impl AsRef<[u8]>,
        context: &CausalContext,
    ) -> Result<(), Error> {
        let remove = SiblingsUpdate::Remove(context.0.clone());
        self.apply(key.as_ref(), remove.into()).await.map(drop)
    }

    /// Reads the values of a key, and replaces them by what a function makes of them. Returns that.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let longest = |carts: Vec<quorate::Bytes>| carts.into_iter().max_by_key(|cart| cart.len());
    /// cache.merge("cart:1", None, |carts| longest(carts).unwrap_or_default()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn merge<V: Into<Bytes>>(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Option<Duration>,
        merge: impl FnOnce(Vec<Bytes>) -> V,
    ) -> Result<Bytes, Error> {
        let Siblings { values, context } = self.get_siblings(&key).await?;
        let merged: Bytes = merge(values).into();
        self.put(key, &context, merged.clone(), ttl).await?;
        Ok(merged)
    }
}
