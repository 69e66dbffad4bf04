//! The updates of entries and tags. All are safe to repeat if their outcome is unknown.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::facts::{Touched, UpdateFacts};
use crate::{Context, Held, KeyEvent, Reply, State};
use quorate_core::model::{CacheEntry, FillId, FillToken, Filled, Kind, Millis, Tag, TagList};

/// An update of an entry or a tag. Unless stated otherwise, the reply says whether it found what it was meant for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FillUpdate {
    /// Takes the fill token if the entry [is due](CacheEntry::is_due). Replies with the token, or nil.
    #[serde(rename = "c")]
    Claim(FillClaim),
    /// Exchanges the fill token for a value.
    #[serde(rename = "s")]
    Store(FillValue),
    /// Removes the fill token, if this ID is that of the token or of its caller.
    #[serde(rename = "a")]
    Abandon(FillId),
    /// Deletes a key or a tag.
    #[serde(rename = "i")]
    Invalidate,
    /// Removes the fill token, and ends the freshness of the value. A value of another type cannot be stale, and is deleted.
    #[serde(rename = "o")]
    Outdate,
    /// [Pins](Tag::pin) a tag for a key hash until a time. A new tag derives its ID from this one. Replies with the ID.
    #[serde(rename = "p")]
    PinTag(FillId, u64, Millis),
    /// [Keeps](Tag::keep) a tag for a key hash until a time, if it has this ID.
    #[serde(rename = "k")]
    KeepTag(FillId, u64, Millis),
}

/// A request for the fill token of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillClaim {
    /// The ID of the caller, which stays the same across retries.
    pub caller: FillId,
    /// How long no other caller gets the fill token.
    pub exclusive_for: Duration,
    /// How long the fill token is accepted, from its creation.
    pub token_life: Duration,
    /// A [`TagList`] for the value.
    pub tags: Bytes,
    /// Tag IDs in the entry that the caller has found invalidated.
    pub void: Vec<FillId>,
    /// The value is to be a plain string, and the key does not exist until then.
    pub is_for_string: bool,
}

/// A computed value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillValue {
    /// The ID of the caller, which stays the same across retries.
    pub caller: FillId,
    /// The fill token that was given out before the computation.
    pub token: FillId,
    /// The client's bytes.
    pub value: Bytes,
    /// When the value becomes stale.
    pub fresh_until: Millis,
    /// When the value stops being returned, even as stale.
    pub expires_at: Millis,
}

impl FillUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        const OWN: usize = size_of::<FillUpdate>();
        let facts = match self {
            Self::Claim(claim) => F::producer(
                OWN + claim.tags.len() + size_of_val(claim.void.as_slice()),
                &[],
            ),
            Self::Store(store) => F::producer(OWN + store.value.len(), &[E::Set, E::Expire]),
            Self::PinTag(..) => F::producer(OWN, &[]),
            Self::Abandon(_) | Self::Invalidate | Self::Outdate | Self::KeepTag(..) => {
                F::consumer(OWN, &[])
            }
        };
        facts.touching(Touched::All).keeping_placeholder()
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let record = state.entry_record().cloned();
        let kind = record.as_ref().map(|record| record.kind);
        let mut entry = record
            .as_ref()
            .map_or_default(decode)
            .valid(&[], context.now);
        let is_found = match (self, kind) {
            (Self::Claim(claim), _) if kind == Some(claim.kind()) => {
                return claim.apply(entry, state, context);
            }
            (Self::Claim(claim), _) if state.is_missing() => {
                return claim.apply(CacheEntry::default(), state, context);
            }
            (Self::Claim(claim), _) if claim.is_for_string => {
                return state.paged().map(|_| Reply::Nil);
            }
            (Self::Claim(_), _) => return Err(Reply::wrong_type()),
            (Self::Store(value), Some(kind)) => value.apply(entry, kind, state, context)?,
            (Self::Abandon(id), Some(kind))
                if entry
                    .token
                    .is_some_and(|token| [token.id, token.caller].contains(id)) =>
            {
                write(
                    CacheEntry {
                        token: None,
                        ..entry
                    },
                    kind,
                    state,
                    context,
                )?;
                true
            }
            (Self::Store(_) | Self::Abandon(_), _) => false,
            (Self::Outdate, Some(Kind::Cached)) => {
                entry.token = None;
                entry.filled = entry.filled.map(|filled| Filled {
                    fresh_until: Millis(0),
                    ..filled
                });
                write(entry, Kind::Cached, state, context)?;
                true
            }
            (Self::Invalidate | Self::Outdate, _) => {
                // Also without a value: a home that was not asked may hold one that the others have evicted.
                state.set_changed(true);
                state.delete()
            }
            (&Self::PinTag(caller, key_hash, until), _) => {
                let mut tag = tag_in(state)
                    .unwrap_or_else(|| Tag::new(caller.salted(context.seed), context.now));
                tag.pin(key_hash, until, context.now, context.value_bytes_max);
                write_tag(&tag, state, context.now);
                return Ok(tag.id.into());
            }
            (&Self::KeepTag(id, key_hash, until), _) => {
                let Some(mut tag) = tag_in(state).filter(|tag| tag.id == id) else {
                    return Ok(false.into());
                };
                tag.keep(key_hash, until, context.now);
                write_tag(&tag, state, context.now);
                true
            }
        };
        Ok(is_found.into())
    }
}

impl FillClaim {
    const fn kind(&self) -> Kind {
        if self.is_for_string {
            Kind::Pending
        } else {
            Kind::Cached
        }
    }

    fn apply(
        &self,
        entry: CacheEntry<'_>,
        state: &mut State,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        let now = context.now;
        let tags = TagList(&self.tags);
        let mut entry = entry.valid(&self.void, now);
        if !entry.is_due(now) {
            let own = entry.token.filter(|token| token.caller == self.caller);
            return Ok(own.map_or(Reply::Nil, |token| token.id.into()));
        }
        // The token stays, or a computation that takes longer than the `LEASE` time could never be stored. It cannot get
        // other tags, because its first holder has read the source before they were captured.
        let earlier = entry
            .token
            .filter(|token| tags.iter().all(|(_, id)| token.tags.has_any(&[id])));
        let mut token = earlier.unwrap_or_else(|| FillToken {
            id: self.caller.salted(context.seed),
            caller: self.caller,
            issued: now,
            exclusive_until: now,
            expires_at: now,
            tags,
        });
        token.caller = self.caller;
        token.exclusive_until = now.saturating_add(self.exclusive_for);
        token.expires_at = token
            .expires_at
            .max(token.issued.saturating_add(self.token_life));
        entry.token = Some(token);
        // A stale value that leaves no room for the fill token must not prevent its own replacement.
        write(entry, self.kind(), state, context).or_else(|_| {
            write(
                CacheEntry {
                    filled: None,
                    ..entry
                },
                self.kind(),
                state,
                context,
            )
        })?;
        Ok(token.id.into())
    }
}

impl FillValue {
    fn apply(
        &self,
        entry: CacheEntry<'_>,
        kind: Kind,
        state: &mut State,
        context: Context<'_>,
    ) -> Result<bool, Reply> {
        let Some(token) = entry.token.filter(|token| token.id == self.token) else {
            return Ok(entry
                .filled
                .is_some_and(|filled| filled.caller == self.caller));
        };
        if kind == Kind::Pending {
            state.write(&self.value, Some(self.expires_at), context)?;
            return Ok(true);
        }
        let filled = Some(Filled {
            caller: self.caller,
            fresh_until: self.fresh_until,
            expires_at: self.expires_at,
            tags: token.tags,
            value: &self.value,
        });
        write(
            CacheEntry {
                token: None,
                filled,
            },
            kind,
            state,
            context,
        )?;
        Ok(true)
    }
}

impl From<FillId> for Reply {
    fn from(id: FillId) -> Self {
        Self::Bulk(id.to_string().into())
    }
}

impl Reply {
    /// The fill token or tag ID in this reply.
    #[must_use]
    pub fn fill_id(&self) -> Option<FillId> {
        if let Self::Bulk(text) = self {
            FillId::parse(text)
        } else {
            None
        }
    }
}

/// `EXPIRE` may have shortened the life of the record, and a new fill token must not undo that.
fn decode(record: &Held) -> CacheEntry<'_> {
    let mut entry = CacheEntry::decode(&record.value);
    if let Some((filled, at)) = entry.filled.as_mut().zip(record.expires_at) {
        filled.expires_at = filled.expires_at.min(at);
    }
    entry
}

fn write(
    entry: CacheEntry<'_>,
    kind: Kind,
    state: &mut State,
    context: Context<'_>,
) -> Result<(), Reply> {
    let value = entry.encode();
    let expires_at = entry.expires_at();
    if value.len() > context.value_bytes_max {
        return Err(Reply::too_long(context.value_bytes_max));
    }
    let record = (expires_at > Some(context.now)).then_some(Held {
        value,
        kind,
        expires_at,
    });
    if kind == Kind::Pending {
        state.set_placeholder(record);
    } else {
        state.edit(record);
    }
    Ok(())
}

fn tag_in(state: &mut State) -> Option<Tag> {
    Tag::decode(&state.held()?.value)
}

/// A tag that nothing needs expires at once. If it were deleted, it would leave a tombstone.
fn write_tag(tag: &Tag, state: &mut State, now: Millis) {
    if tag_in(state).as_ref() != Some(tag) {
        let expires_at = Some(tag.expires_at().max(Millis(now.0 + 1)));
        state.set(Some(Held {
            value: tag.encode(),
            kind: Kind::Tag,
            expires_at,
        }));
    }
}
