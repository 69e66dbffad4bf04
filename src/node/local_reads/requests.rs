//! Asks for leases. A read that finds no cached value makes a slot, and its batch takes the request to the homes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use smallvec::SmallVec;

use super::LocalReads;
use crate::leases::{KEYS_MAX, Leases};
use quorate_core::model::{NodeTag, PartitionId, Stamp};
use quorate_core::ring::View;
use quorate_core::wire::{FrameError, FrameReader, Renewed, WantedGrant, call};
use quorate_protocol::{LeaseCall, Voters, Wish, grants_needed};

/// A read that is about to be sent.
pub(crate) struct StartedRead<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) hash: u64,
    pub(crate) partition: PartitionId,
    pub(crate) asked: Voters,
}

/// What the homes have answered to a read.
pub(crate) struct FoundState<'a> {
    pub(crate) hash: u64,
    pub(crate) stamp: Option<Stamp>,
    /// The value, if it was fetched and is short enough to be cached.
    pub(crate) value: Option<&'a Bytes>,
}

/// Why a key is to get a cached value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheReason {
    Read,
    /// A part of the value is read again, and the cached value has only its summary.
    LacksValue,
    Followed,
}

impl LocalReads {
    /// Makes the slots for those of these keys and their hashes whose next reads are to ask for a lease.
    pub(crate) fn reserve(&self, keys: &[(Bytes, u64, CacheReason)]) {
        let leases = self.leases();
        let clock = self.clock();
        leases.with_holder(|holder| {
            // Read under the lock, so that the holder never goes back to an earlier ring.
            let view = self.node.view.borrow().clone();
            let now = leases.now();
            self.follow_ring(holder, &view);
            for (key, hash, reason) in keys.iter().filter(|(key, ..)| self.allows(key)) {
                let wish = match reason {
                    CacheReason::Read | CacheReason::Followed
                        if holder.has(key, *hash, clock, now) =>
                    {
                        None
                    }
                    CacheReason::Read => holder.wish(*hash, now),
                    CacheReason::LacksValue | CacheReason::Followed => Some(Wish::Value),
                };
                if let Some(wish) = wish {
                    holder.reserve(
                        key,
                        *hash,
                        wish,
                        now,
                        leases
                            .cached_max()
                            .saturating_sub(leases.kept_free(*reason != CacheReason::Followed)),
                    );
                }
            }
        });
    }

    /// Asks for the keys of these reads that have new slots. `attach` adds a request to the frame of the reads, or returns it.
    pub(crate) fn ask_with(
        &self,
        reads: &[StartedRead<'_>],
        mut attach: impl FnMut(LeaseCall, Vec<WantedGrant>) -> Option<(LeaseCall, Vec<WantedGrant>)>,
    ) {
        let leases = self.leases();
        for reads in reads.chunks(KEYS_MAX) {
            let calls =
                leases.with_holder(|holder| {
                    let view = self.node.view.borrow().clone();
                    self.follow_ring(holder, &view);
                    let mut wanted = BTreeMap::<NodeTag, (Vec<u64>, Vec<WantedGrant>)>::new();
                    for read in reads {
                        let Some(wish) = holder.take_wish(read.key, read.hash) else {
                            continue;
                        };
                        let Some(homes) = self.homes_to_ask(&view, read) else {
                            holder.remove(read.hash);
                            continue;
                        };
                        for (number, home) in homes.into_iter().enumerate() {
                            let grant = WantedGrant {
                                key: read.key.clone(),
                                // A home reads the value from its own store. A grant in a frame of its own may come after the read.
                                with_value: wish == Wish::Value
                                    && number == 0
                                    && home != self.node.self_tag,
                                only_live: wish == Wish::Live,
                            };
                            wanted.entry(home).or_default().extend([(read.hash, grant)]);
                        }
                    }
                    Vec::from_iter(wanted.into_iter().map(|(home, (hashes, keys))| {
                        (holder.call(home, hashes, leases.now()), keys)
                    }))
                });
            for (call, keys) in calls {
                if let Some((call, keys)) = attach(call, keys) {
                    self.send(call, keys);
                }
            }
        }
    }

    /// The homes to ask for a lease: those that the read asks, this node first. More are needed only if r is below a
    /// majority.
    fn homes_to_ask(&self, view: &View, read: &StartedRead<'_>) -> Option<SmallVec<[NodeTag; 3]>> {
        if view.others(read.partition).is_some() || self.leases().is_stopping.load(Ordering::SeqCst)
        {
            return None;
        }
        let own = self.node.self_tag;
        let now = self.node.env.clock.monotonic();
        let may_grant = |home| {
            !self.is_owed(home)
                && if home == own {
                    self.service.replica.is_complete(read.partition)
                } else {
                    view.is_reachable(home) && !self.node.contacts.is_late(home, now)
                }
        };
        let mut homes: SmallVec<[_; 3]> = view
            .homes(read.partition)
            .iter()
            .copied()
            .enumerate()
            .filter(|(_, home)| may_grant(*home))
            .collect();
        homes.sort_by_key(|(number, home)| Reverse((*home == own, read.asked.contains(*number))));
        Some(
            homes
                .get(..grants_needed(self.node.quorum))?
                .iter()
                .map(|(_, home)| *home)
                .collect(),
        )
    }

    /// Completes cached values with what reads have found, and notes whether leases would have paid.
    pub(crate) fn on_found(&self, states: &[FoundState<'_>]) {
        let leases = self.leases();
        let own = self.node.self_tag;
        let bytes_max = leases.cached_max();
        leases.with_holder(|holder| {
            for found in states {
                holder.on_found(found.hash, found.stamp);
                if let Some((stamp, value)) = found.stamp.zip(found.value) {
                    holder.on_value(found.hash, stamp, value, own, bytes_max);
                }
            }
        });
    }
}

impl Leases {
    /// A call has ended with this answer, or with none.
    pub(crate) fn on_answer(
        &self,
        call: &LeaseCall,
        answer: Option<call::LeaseReply<'_>>,
    ) -> Result<(), FrameError> {
        let reply = match answer {
            Some(call::LeaseReply::Renewed { encoded }) => Some(FrameReader::new(encoded).read()?),
            _ => None,
        };
        self.on_renewed(call, reply);
        Ok(())
    }

    pub(crate) fn on_renewed(&self, call: &LeaseCall, reply: Option<Renewed>) {
        let must_wake = self.with_holder(|holder| {
            holder.on_reply(call, reply, self.cached_max());
            !self.is_ticking.load(Ordering::SeqCst) && holder.is_warm(self.now())
        });
        if must_wake {
            self.wake.notify_one();
        }
    }
}
