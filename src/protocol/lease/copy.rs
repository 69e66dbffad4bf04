//! One cached value of a holder, from the request for it until it is dropped.

use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::payoff::Earnings;
use super::sessions::HomeList;
use super::{EXPIRY_MARGIN, SESSION_AT_HOLDER, Uptime};
use quorate_core::model::{Body, Millis, NodeTag, Stamp, Summary};
use quorate_core::wire::{Granted, LeaseWanted};

/// A cached value, or the place for one that has been requested.
#[derive(Debug)]
pub(super) struct CopySlot {
    pub(super) key: Bytes,
    pub(super) ticket: u64,
    /// The homes have not been asked yet.
    pub(super) wanted_lease: Option<LeaseWanted>,
    /// The homes that were asked. Recalls of others are about an earlier slot.
    pub(super) asked: HomeList,
    /// The state is that of this node's own write, which is not acknowledged yet.
    pub(super) is_writing: bool,
    /// When the slot was made, and later when a hit was last reported to the homes.
    pub(super) used_at: Uptime,
    /// Homes and sessions.
    pub(super) grants: SmallVec<(NodeTag, u64), 2>,
    pub(super) held: Option<Summary>,
    /// A value and its state. It may come before the grants.
    value: Option<(Stamp, Body)>,
    pub(super) earnings: Earnings,
}

impl CopySlot {
    /// The size of a slot, with its entry in the table and the headers of its allocations.
    pub(super) const BYTES: usize = size_of::<Self>() + 64;

    pub(super) fn new(key: &[u8], ticket: u64, wanted_lease: LeaseWanted, now: Uptime) -> Self {
        Self {
            // A slice would keep the input of its client in memory.
            key: Bytes::copy_from_slice(key),
            ticket,
            wanted_lease: Some(wanted_lease),
            asked: HomeList::new(),
            is_writing: wanted_lease == LeaseWanted::Written,
            used_at: now,
            grants: SmallVec::new(),
            held: None,
            value: None,
            earnings: Earnings::default(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let value = self
            .value
            .as_ref()
            .map_or_default(|(_, body)| memory_of(body));
        Self::BYTES + self.key.len() + value
    }

    /// Whether the slot has all that it needs but live sessions.
    pub(super) fn is_complete(&self, need: usize) -> bool {
        self.grants.len() >= need && !self.is_writing
    }

    /// Whether the slot is of any use. One that is not complete in time never will be.
    pub(super) fn lasts(&self, need: usize, now: Uptime) -> bool {
        self.is_complete(need) || now < self.used_at + SESSION_AT_HOLDER
    }

    /// Adds a grant, unless it is for another state than those before: a state that too few homes hold may never be decided.
    pub(super) fn add(&mut self, grant: (NodeTag, u64), granted: Granted) -> bool {
        let stamp = granted.held.map(|held| held.stamp);
        let is_other = if self.grants.is_empty() {
            self.value
                .as_ref()
                .is_some_and(|(valued, _)| Some(*valued) != stamp)
        } else {
            self.held != granted.held
        };
        if is_other || self.is_from(grant.0) {
            return false;
        }
        self.held = granted.held;
        self.grants.push(grant);
        if let Some((stamp, value)) = stamp.zip(granted.value) {
            self.value = Some((stamp, Body::Value(value)));
        }
        true
    }

    /// Whether the slot lacks the value of this state.
    pub(super) fn takes(&self, stamp: Stamp) -> bool {
        let is_granted = self.held.is_some_and(|held| held.stamp == stamp);
        self.value.is_none() && (is_granted || self.grants.is_empty())
    }

    pub(super) fn set_value(&mut self, stamp: Stamp, value: Body) {
        self.value = Some((stamp, value));
    }

    /// The value, if the slot has one.
    pub(super) fn value(&self) -> Option<(Stamp, &Body)> {
        self.value.as_ref().map(|(stamp, body)| (*stamp, body))
    }

    /// Whether a read of a part of the value should fetch all of it now, because the hits so far promise enough further ones.
    pub(super) fn is_to_fetch(&mut self) -> bool {
        let bytes = self.held.and_then(|held| held.value_bytes);
        let Some(bytes) = bytes.filter(|_| self.value.is_none() && self.earnings.debt == 0) else {
            return false;
        };
        let cost = u16::try_from(bytes / FETCHED_PER_HIT + 1).unwrap_or(u16::MAX);
        let trust = if self.earnings.is_doubted { 1 } else { TRUST };
        let is_due = self.earnings.hits > cost / trust;
        if is_due {
            self.earnings.debt = cost.saturating_add(self.earnings.hits);
        }
        is_due
    }

    pub(super) fn is_from(&self, home: NodeTag) -> bool {
        self.homes().any(|granting| granting == home)
    }

    pub(super) fn homes(&self) -> impl Iterator<Item = NodeTag> {
        self.grants.iter().map(|(home, _)| *home)
    }

    /// Whether the value expires too soon to be served.
    pub(super) fn is_expiring(&self, clock: Millis) -> bool {
        let left = |at: Millis| Duration::from_millis(at.0.saturating_sub(clock.0));
        let expires_at = self.held.and_then(|held| held.expires_at);
        expires_at.is_some_and(|at| left(at) <= EXPIRY_MARGIN)
    }
}

/// About how much memory a cached value takes.
pub(super) fn memory_of(value: &Body) -> usize {
    match value {
        Body::Value(value) => value.len(),
        Body::Large(large) => large.entries().memory(),
        Body::Tombstone => 0,
    }
}

/// To fetch so many bytes of a value costs as much as a hit saves.
const FETCHED_PER_HIT: u64 = 4 * 1024;
/// A key without losses is fetched after this part of the hits that would pay for it.
const TRUST: u16 = 128;
