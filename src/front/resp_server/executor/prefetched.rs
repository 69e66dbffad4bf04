//! While requests are answered at once, the records for the next requests of a pipeline are prefetched together.

use quorate_core::model::Database;
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::resp::LookAhead;
use quorate_node::replica::Replica;
use quorate_store::PrefetchedHashes;

/// The hashes of the keys that were prefetched, so that they are not computed again.
#[derive(Debug, Default)]
pub(crate) struct Prefetched {
    /// How many requests of the pipeline have begun.
    requests: usize,
    /// One hash for each request, beginning with the request at which they were prefetched.
    hashes: PrefetchedHashes,
    /// The selected database, on which the hashes depend.
    database: Database,
}

impl Prefetched {
    /// A pipeline begins.
    pub(crate) fn begin(&mut self) {
        self.requests = 0;
    }

    /// The client has selected this database.
    pub(crate) fn select(&mut self, database: Database) {
        if std::mem::replace(&mut self.database, database) != database {
            self.hashes.clear();
        }
    }

    /// Moves on to the next request, which is at the beginning of `rest`. Call it exactly once for each request.
    #[inline]
    pub(crate) fn advance(&mut self, replica: Option<&Replica>, rest: &[u8]) {
        self.requests += 1;
        if self.place() == Some(0) {
            let keys = LookAhead(rest).map(|key| self.database.key(key));
            let hashes = replica
                .filter(|_| !rest.is_empty())
                .map(|replica| replica.prefetch(keys));
            self.hashes = hashes.unwrap_or_default();
        }
    }

    /// The hash of the current request's first argument, taken as a key.
    #[inline]
    pub(crate) fn hash(&self) -> Option<u64> {
        self.hashes.get(self.place()?).copied()
    }

    /// The index of the current request in `hashes`. Prefetching begins with the second request, so that a client
    /// without a pipeline pays nothing.
    fn place(&self) -> Option<usize> {
        Some(self.requests.checked_sub(2)? % PREFETCH_KEYS)
    }
}
