//! A computed value and the right to compute the next one, in one record: whatever removes the value voids the token.

use bytes::Bytes;

use super::id::{FillId, take_number};
use super::tag::TagList;
use crate::model::{Millis, put_part, split_part};

/// The content of a record of the kind [`Cached`](crate::model::Kind::Cached) or [`Pending`](crate::model::Kind::Pending).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheEntry<'a> {
    /// The computation in progress.
    pub token: Option<FillToken<'a>>,
    /// The result of the last computation.
    pub filled: Option<Filled<'a>>,
}

/// A fill token, the right to compute the value of a key, with its owner and time limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FillToken<'a> {
    /// What a fill must present.
    pub id: FillId,
    /// The request that got the token last, so that its retry gets it again.
    pub caller: FillId,
    /// When the token was created.
    pub issued: Millis,
    /// Until then, no other caller gets the token.
    pub exclusive_until: Millis,
    /// When the token expires.
    pub expires_at: Millis,
    /// The tags that the value will have.
    pub tags: TagList<'a>,
}

/// A value that was stored with a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Filled<'a> {
    /// The request that stored it, so that its retry succeeds.
    pub caller: FillId,
    /// When the value becomes stale.
    pub fresh_until: Millis,
    /// When the value expires and is no longer returned.
    pub expires_at: Millis,
    /// The tags of the value. The value is valid only while every tag still has the ID that is listed here.
    pub tags: TagList<'a>,
    /// The client's bytes.
    pub value: &'a [u8],
}

impl<'a> CacheEntry<'a> {
    /// Without the parts that have expired, or that depend on one of these invalidated tag IDs.
    #[must_use]
    pub fn valid(self, void: &[FillId], now: Millis) -> Self {
        Self {
            token: self
                .token
                .filter(|token| token.expires_at > now && !token.tags.has_any(void)),
            filled: self
                .filled
                .filter(|filled| filled.expires_at > now && !filled.tags.has_any(void)),
        }
    }

    /// The value, if it is not stale. Its tags are not checked.
    #[inline]
    #[must_use]
    pub fn fresh(&self, now: Millis) -> Option<Filled<'a>> {
        self.filled.filter(|filled| filled.fresh_until > now)
    }

    /// Whether a caller should get a fill token: there is no fresh value, and no caller holds a token exclusively.
    #[must_use]
    pub fn is_due(&self, now: Millis) -> bool {
        self.fresh(now).is_none() && self.token.is_none_or(|token| token.exclusive_until <= now)
    }

    /// The tags of the value and of the fill token.
    pub fn tags(&self) -> impl Iterator<Item = (&'a [u8], FillId)> + use<'a> {
        let of_value = self.filled.map_or_default(|filled| filled.tags);
        let of_token = self.token.map_or_default(|token| token.tags);
        of_value.iter().chain(of_token.iter())
    }

    /// When the value or the fill token expires, whichever is later. `None`: the entry has neither.
    #[must_use]
    pub fn expires_at(&self) -> Option<Millis> {
        self.token
            .map(|token| token.expires_at)
            .max(self.filled.map(|filled| filled.expires_at))
    }

    /// A byte that says whether there is a fill token, then the fields of each part in their order.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = vec![u8::from(self.token.is_some())];
        let mut put = |ids: &[FillId], times: &[Millis], tags: TagList<'_>| {
            ids.iter().for_each(|id| id.put(&mut out));
            out.extend(times.iter().flat_map(|time| time.0.to_le_bytes()));
            put_part(tags.0, &mut out);
        };
        if let Some(token) = self.token {
            put(
                &[token.id, token.caller],
                &[token.issued, token.exclusive_until, token.expires_at],
                token.tags,
            );
        }
        if let Some(filled) = self.filled {
            put(
                &[filled.caller],
                &[filled.fresh_until, filled.expires_at],
                filled.tags,
            );
            out.extend_from_slice(filled.value);
        }
        out.into()
    }

    /// Takes constant time. A damaged entry is empty, so it is computed again.
    #[inline]
    #[must_use]
    pub fn decode(mut input: &'a [u8]) -> Self {
        let token = match input.split_off_first() {
            Some(0) => None,
            Some(1) if let Some(token) = take_token(&mut input) => Some(token),
            _ => return Self::default(),
        };
        Self {
            token,
            filled: decode_filled(input),
        }
    }
}

fn take_token<'a>(input: &mut &'a [u8]) -> Option<FillToken<'a>> {
    Some(FillToken {
        id: FillId::take(input)?,
        caller: FillId::take(input)?,
        issued: Millis(take_number(input)?),
        exclusive_until: Millis(take_number(input)?),
        expires_at: Millis(take_number(input)?),
        tags: take_tags(input)?,
    })
}

#[inline]
fn decode_filled(mut input: &[u8]) -> Option<Filled<'_>> {
    Some(Filled {
        caller: FillId::take(&mut input)?,
        fresh_until: Millis(take_number(&mut input)?),
        expires_at: Millis(take_number(&mut input)?),
        tags: take_tags(&mut input)?,
        value: input,
    })
}

#[inline]
fn take_tags<'a>(input: &mut &'a [u8]) -> Option<TagList<'a>> {
    let (tags, rest) = split_part(input)?;
    *input = rest;
    Some(TagList(tags))
}
