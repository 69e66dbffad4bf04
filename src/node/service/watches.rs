//! Answers the requests of watchers, this node's own included.

use futures_util::future::BoxFuture;

use super::ReplicaService;
use quorate_core::model::{Body, FieldExpiries, HashedKey, Kind, Millis, NodeTag};
use quorate_core::wire::{
    WantedWatch, WatchEdits, WatchReply, WatchRequest, WatchedState, Watcher,
};

impl ReplicaService {
    /// The reply to a request, which may take seconds. `None`: it is refused, or needs none.
    pub fn serve_watch(&self, request: WatchRequest) -> BoxFuture<'_, Option<WatchReply>> {
        Box::pin(async move {
            let watches = &self.leases.watches;
            match request {
                WatchRequest::End(watcher) => {
                    watches.with_host(|host, _| host.end(watcher));
                    None
                }
                _ if self.is_barred() => None,
                WatchRequest::Keys(watcher, edits) => self.edit_watches(watcher, edits).await,
                WatchRequest::Poll(watcher, session, taken) => watches
                    .next_notices(watcher.writer, session, taken)
                    .await
                    .map(WatchReply::Notices),
                WatchRequest::Prefixes(prefixes, from, waits) => {
                    let flushes = self.replica.flushes.encoded();
                    let (next, mut changes) = watches
                        .next_changes(&prefixes, from, || {
                            !waits || self.replica.flushes.encoded() != flushes
                        })
                        .await?;
                    if let Some(changes) = &mut changes {
                        // What a sync copies has not changed.
                        changes.retain(|(key, _)| {
                            self.hashed(key)
                                .is_ok_and(|key| self.replica.is_complete(key.partition))
                        });
                        let hashes =
                            Vec::from_iter(changes.iter().map(|(key, _)| self.hasher.hash(key)));
                        self.leases.cached_recalls_closed(&hashes, true).await;
                    }
                    Some(WatchReply::Changes(next, changes))
                }
            }
        })
    }

    async fn edit_watches(&self, watcher: Watcher, edits: WatchEdits) -> Option<WatchReply> {
        let watches = &self.leases.watches;
        let store = &self.replica.store;
        let is_pinned =
            |wanted: &WantedWatch| store.pin_of(self.hasher.hash(&wanted.key)).is_some();
        if edits.wanted.iter().any(is_pinned) {
            // Otherwise a write that was acknowledged before the watch would end it.
            self.replica.pins.await_votes().await;
        }
        let session = watches.with_host(|host, now| {
            edits
                .dropped
                .iter()
                .for_each(|(id, ticket)| host.remove(watcher.writer, *id, *ticket));
            host.session(watcher, now)
        })?;
        watches.wake.notify_one();
        let states = edits
            .wanted
            .iter()
            .map(|wanted| self.add_watch(watcher.writer, wanted, edits.clock))
            .collect();
        let cached = Vec::from_iter(
            edits
                .wanted
                .iter()
                .filter(|wanted| wanted.waits_since.is_none())
                .map(|wanted| self.hasher.hash(&wanted.key)),
        );
        self.leases.cached_recalls_closed(&cached, true).await;
        Some(WatchReply::Keys(session, states))
    }

    fn add_watch(
        &self,
        writer: NodeTag,
        wanted: &WantedWatch,
        clock: Millis,
    ) -> Option<WatchedState> {
        let key = self.hashed(&wanted.key).ok()?;
        let watches = &self.leases.watches;
        if !self
            .view
            .borrow()
            .writers(key.partition)
            .contains(&self.self_tag)
        {
            return None;
        }
        let mut state = self
            .replica
            .vouch_for(key, self.clock.monotonic(), |held, _, _| {
                watches.with_host(|host, now| {
                    host.add(writer, key.hash, wanted, now, watches.bytes_max())
                })?;
                Some(held.map_or_default(WatchedState::from))
            })?;
        if state.kind == Some(Kind::TimedHash) {
            state
                .kind
                .take_if(|_| state.expires_at.is_some_and(|at| at <= clock));
            state.expires_at = state
                .expires_at
                .into_iter()
                .chain(self.next_field_expiry(key, clock))
                .min();
        }
        Some(state)
    }

    /// If the key is no such hash any more, that is `clock`.
    fn next_field_expiry(&self, key: HashedKey<'_>, clock: Millis) -> Option<Millis> {
        let record = self
            .replica
            .collection(key)
            .or_else(|| self.replica.read(key, |record| Some(record?.to_record())));
        match record
            .filter(|record| record.kind == Kind::TimedHash)
            .map(|record| record.body)
        {
            Some(Body::Large(large)) => large.entries().expiries.as_ref()?.next(clock),
            Some(Body::Value(value)) => FieldExpiries::next_in(&value, clock),
            Some(Body::Tombstone) | None => Some(clock),
        }
    }
}
