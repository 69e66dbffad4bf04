//! Reads and changes a key that holds a string.

use bytes::Bytes;

use super::held::Held;

use super::{Context, State};
use crate::reply::Reply;
use quorate_core::model::{
    COLLECTION_BYTES_MAX, Collection, Kind, LARGE_COLLECTION_BYTES, Millis, PagedString,
};

impl State {
    /// The string, if there is a value. Nothing is copied.
    ///
    /// # Errors
    /// The error reply, if the value has another type.
    pub(crate) fn paged(&self) -> Result<Option<PagedString>, Reply> {
        match (&self.content.held, &self.content.collection) {
            (None, _) => Ok(None),
            (_, Some(Collection::String(string))) => Ok(Some(string.clone())),
            (Some(held), _) if held.kind == Kind::String => Ok(Some(held.value.clone().into())),
            (Some(_), _) => Err(Reply::wrong_type()),
        }
    }

    /// The key's string in one piece, if there is a value.
    pub(crate) fn string(&self) -> Result<Option<Bytes>, Reply> {
        self.string_up_to(usize::MAX)
    }

    /// The key's string in one piece, cut off after this many bytes.
    pub(crate) fn string_up_to(&self, bytes: usize) -> Result<Option<Bytes>, Reply> {
        if let (Some(held), None) = (&self.content.held, &self.content.collection)
            && held.kind == Kind::String
            && held.value.len() <= bytes
        {
            return Ok(Some(held.value.clone()));
        }
        Ok(self
            .paged()?
            .map(|string| string.slice(0..bytes.min(string.len()))))
    }

    /// Sets a string.
    ///
    /// # Errors
    /// The error reply, if it is too large.
    pub(crate) fn write(
        &mut self,
        value: &[u8],
        expires_at: Option<Millis>,
        context: Context<'_>,
    ) -> Result<(), Reply> {
        if value.len() > context.value_bytes_max {
            return Err(Reply::too_long(context.value_bytes_max));
        }
        let held = Held {
            value: Bytes::copy_from_slice(value),
            kind: Kind::String,
            expires_at,
        };
        self.set(held.unless_expired(context.now));
        Ok(())
    }

    /// Sets a string and keeps the current expiry.
    pub(crate) fn rewrite(&mut self, value: &[u8], context: Context<'_>) -> Result<(), Reply> {
        let expires_at = self.content.held.as_ref().and_then(|held| held.expires_at);
        let is_replaced = self.is_replaced || self.is_missing();
        self.write(value, expires_at, context)?;
        self.is_replaced = is_replaced;
        Ok(())
    }

    /// Overwrites a part of the string, after a gap of zeros if necessary. Returns the new length.
    pub(crate) fn write_at(
        &mut self,
        at: usize,
        part: &[u8],
        context: Context<'_>,
    ) -> Result<usize, Reply> {
        let mut string = self.paged()?.unwrap_or_default();
        let length = at.saturating_add(part.len()).max(string.len());
        if length > COLLECTION_BYTES_MAX {
            // Redis has this limit too, so it undoes nothing.
            return Err(Reply::error(
                "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            ));
        }
        if length > context.grown_string_bytes_max() {
            return Err(Reply::too_long(context.grown_string_bytes_max()));
        }
        let mut held = Held {
            value: Bytes::new(),
            kind: Kind::String,
            expires_at: self.known().and_then(|known| known.expires_at),
        };
        if length < LARGE_COLLECTION_BYTES {
            let mut value = Vec::with_capacity(length);
            value.extend_from_slice(&string.slice(0..string.len()));
            value.resize(length, 0);
            value[at..][..part.len()].copy_from_slice(part);
            held.value = value.into();
            self.edit(Some(held));
        } else {
            // First, so that pages are not copied only because this state shares them.
            self.edit(Some(held));
            string.write(at, part);
            self.content.collection = Some(Collection::String(string));
            self.content.is_apart = true;
            self.content.is_borrowed = true;
        }
        Ok(length)
    }
}
