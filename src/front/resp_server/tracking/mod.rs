//! What a connection with `CLIENT TRACKING` remembers of the keys that its client caches.

pub(crate) mod state;
pub(crate) mod tracker;
