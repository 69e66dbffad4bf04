//! Gets the cached values that a script or a transaction needs in order to read on this node.

use bytes::Bytes;

use super::{LocalReads, NotCached};
use quorate_protocol::KeyUse;

/// What some keys lack before they can be read locally.
#[derive(Debug, Default)]
pub(crate) struct Unready {
    /// The hashes of the keys whose grants or renewals may be on their way.
    pub(crate) coming: Vec<u64>,
    /// The keys that have a lease, and whose values are to be fetched now.
    pub(crate) to_fetch: Vec<Bytes>,
}

impl LocalReads {
    /// Asks for the leases of those of these keys that have none and are to get one. `None`: a key stays without, or without its value.
    pub(crate) fn prepare<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Option<Unready> {
        let mut unready = Unready::default();
        let mut wanted = Vec::new();
        let mut is_possible = true;
        for key in keys {
            let hash = self.node.hasher.hash(key);
            match self.look_up_now(key) {
                Ok(cached) if cached.is_here() => {}
                Ok(_) if self.is_to_fetch(hash) => unready.to_fetch.push(key.clone()),
                Ok(_) => is_possible = false,
                Err(NotCached::Coming) => {
                    self.note_unsettled(hash);
                    unready.coming.push(hash);
                }
                Err(NotCached::Wanted) => wanted.push((key.clone(), hash)),
            }
        }
        if !wanted.is_empty() {
            self.lease_aside(&wanted, KeyUse::MultiKeyRead);
            unready.coming.extend(wanted.iter().map(|(_, hash)| *hash));
        }
        (is_possible || !unready.to_fetch.is_empty()).then_some(unready)
    }
}
