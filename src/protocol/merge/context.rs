//! Causal contexts as clients see them: opaque, and valid only for one key of one ring.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ring::hmac;

use quorate_core::model::{Dots, HlcTime};

/// Authenticates contexts. A made-up one could remove writes that its sender has never read, even future ones.
#[derive(Debug)]
pub struct ContextKey(hmac::Key);

impl ContextKey {
    /// The key for the contexts of one cache key. `secret` is known to all nodes, and to no Redis client.
    #[must_use]
    pub fn new(secret: u64, key: &[u8]) -> Self {
        let of_ring = hmac::Key::new(hmac::HMAC_SHA256, &secret.to_be_bytes());
        let of_key = hmac::sign(&of_ring, key);
        Self(hmac::Key::new(hmac::HMAC_SHA256, of_key.as_ref()))
    }

    /// Encodes a context as text that fits into a URL or a cookie.
    #[must_use]
    pub fn sign(&self, context: &Dots) -> Bytes {
        let mut signed = Vec::new();
        context.encode(false, HlcTime(0), &mut signed);
        let tag = hmac::sign(&self.0, &signed);
        signed.extend_from_slice(tag.as_ref());
        URL_SAFE_NO_PAD.encode(signed).into()
    }

    /// Decodes a context, in linear time. The empty text is that of a client that has read nothing. `None`: it was not
    /// signed with this key.
    #[must_use]
    pub fn open(&self, text: &[u8]) -> Option<Dots> {
        if text.is_empty() {
            return Some(Dots::default());
        }
        let signed = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (mut context, tag) = signed.split_last_chunk::<TAG_BYTES>()?;
        hmac::verify(&self.0, context, tag).ok()?;
        Dots::decode(false, HlcTime(0), &mut context).filter(|_| context.is_empty())
    }
}

const TAG_BYTES: usize = ring::digest::SHA256_OUTPUT_LEN;
