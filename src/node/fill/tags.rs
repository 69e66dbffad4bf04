//! Checks tags, and keeps them alive. A tag is updated only if a read shows that it has to be.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::access::FillRecords;
use crate::coordinator::{Outcome, RequestError};
use quorate_command::FillUpdate;
use quorate_core::model::{CacheEntry, FillId, Kind, Millis, Tag, TagList};

impl FillRecords<'_> {
    /// The tag IDs of an entry that are invalidated. A tag that is missing may have been invalidated, so it counts as that.
    pub(super) async fn void_ids(
        self,
        entry: &CacheEntry<'_>,
    ) -> Result<Vec<FillId>, RequestError> {
        let tags = self.read_tags(keys_of(entry.tags())).await?;
        let void = entry
            .tags()
            .filter(|(key, id)| tags.get(*key).is_none_or(|tag| tag.id != *id));
        Ok(void.map(|(_, id)| id).collect())
    }

    /// Makes tags exist for as long as a token of `key` does. Returns them as an encoded [`TagList`].
    pub(super) async fn capture_tags(
        self,
        key: &[u8],
        tag_keys: Vec<Bytes>,
        until: Millis,
    ) -> Result<Bytes, RequestError> {
        let tags = self.read_tags(tag_keys.clone()).await?;
        let key_hash = self.0.node().hasher.hash(key);
        let mut list = Vec::new();
        let mut pins = Vec::new();
        for tag_key in tag_keys {
            match tags.get(&tag_key).filter(|tag| tag.outlives(until)) {
                Some(tag) => TagList::put(&tag_key, tag.id, &mut list),
                None => pins.push((
                    tag_key,
                    FillUpdate::PinTag(self.new_fill_id(), key_hash, until),
                )),
            }
        }
        let replies = self.update_with_retries(pins.clone()).await?;
        for ((tag_key, _), reply) in pins.iter().zip(replies) {
            let id = reply.fill_id().ok_or(RequestError::Contended)?;
            TagList::put(tag_key, id, &mut list);
        }
        Ok(list.into())
    }

    /// Makes tags exist for as long as the value of `key` does. Returns whether all still have their IDs.
    pub(super) async fn keep_tags(
        self,
        key: &[u8],
        list: TagList<'_>,
        until: Millis,
    ) -> Result<bool, RequestError> {
        let tags = self.read_tags(keys_of(list.iter())).await?;
        let key_hash = self.0.node().hasher.hash(key);
        if list
            .iter()
            .any(|(key, id)| tags.get(key).is_none_or(|tag| tag.id != id))
        {
            return Ok(false);
        }
        let replies = self
            .update_with_retries(extensions(tags, key_hash, until))
            .await?;
        Ok(replies.iter().all(|reply| *reply == true.into()))
    }

    /// Releases the tags of a token that will not be used. After an error, they expire when the token would have.
    pub(super) async fn unpin_tags(self, key: &[u8], list: TagList<'_>) {
        if let Ok(mut tags) = self.read_tags(keys_of(list.iter())).await {
            tags.retain(|_, tag| list.has_any(&[tag.id]));
            drop(
                self.update_with_retries(extensions(
                    tags,
                    self.0.node().hasher.hash(key),
                    Millis(0),
                ))
                .await,
            );
        }
    }

    /// Reads the tags with these keys, and returns those that exist.
    async fn read_tags(self, mut keys: Vec<Bytes>) -> Result<BTreeMap<Bytes, Tag>, RequestError> {
        keys.sort_unstable();
        keys.dedup();
        let outcomes = self.read_latest(keys.clone()).await?;
        let found = keys.into_iter().zip(outcomes).filter_map(|(key, outcome)| {
            let Outcome::Collection(Kind::Tag, value) = outcome else {
                return None;
            };
            Some((key, Tag::decode(&value)?))
        });
        Ok(found.collect())
    }
}

fn keys_of<K: AsRef<[u8]>>(tags: impl Iterator<Item = (K, FillId)>) -> Vec<Bytes> {
    tags.map(|(key, _)| Bytes::copy_from_slice(key.as_ref()))
        .collect()
}

/// The updates for those tags that [`Tag::keep`] would change.
fn extensions(
    mut tags: BTreeMap<Bytes, Tag>,
    key_hash: u64,
    until: Millis,
) -> Vec<(Bytes, FillUpdate)> {
    tags.retain(|_, tag| tag.is_pinned_by(key_hash) || !tag.outlives(until));
    tags.into_iter()
        .map(|(key, tag)| (key, FillUpdate::KeepTag(tag.id, key_hash, until)))
        .collect()
}
