//! A quorum read that merges what the replicas hold.

use quorate_core::model::{HlcTime, Kind, Mergeable, Millis, Summary};

/// What a replica is to a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A home that holds all that it, or a stand-in for it, has acknowledged.
    CompleteHome,
    /// Any other home.
    IncompleteHome,
    /// A node that may hold hints.
    StandIn,
}

/// A replica's reply to a merging read: what it holds of the key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MergeReply {
    /// The requested part of its state, and the summary of the whole.
    Held(Box<Mergeable>, Summary),
    /// Nothing. It has evicted records up to this time.
    Absent(HlcTime),
    /// A record of another type, which was written with other rules.
    Other(Summary),
}

/// The read of one mergeable value.
#[derive(Debug)]
pub struct MergeRead {
    need: usize,
    state: Mergeable,
    replies: Vec<Replied>,
    /// The newest record of another type.
    other: Option<Summary>,
}

#[derive(Debug, Clone, Copy)]
struct Replied {
    source: Source,
    held: Option<Summary>,
    evicted: HlcTime,
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed {
    /// The merged states, without what has expired or was flushed or evicted.
    pub state: Mergeable,
    /// The length of the newest record of a home; 0: it has no live value. `None`: no home has a record.
    pub live_bytes: Option<usize>,
}

impl MergeRead {
    /// A read that needs so many replies.
    #[must_use]
    pub fn new(kind: Kind, need: u8) -> Self {
        Self {
            need: need.into(),
            state: Mergeable::new(kind),
            replies: Vec::new(),
            other: None,
        }
    }

    /// A replica has replied.
    pub fn on_reply(&mut self, source: Source, reply: MergeReply) {
        let (held, evicted) = match reply {
            MergeReply::Held(state, summary) => {
                self.state.merge(*state);
                (Some(summary), HlcTime(0))
            }
            MergeReply::Absent(evicted) => (None, evicted),
            MergeReply::Other(held) => {
                self.other = self
                    .other
                    .into_iter()
                    .chain([held])
                    .max_by_key(|held| held.stamp);
                (None, HlcTime(0))
            }
        };
        self.replies.push(Replied {
            source,
            held,
            evicted,
        });
    }

    /// Whether the key has a value of another type, which a write of this type would destroy.
    #[must_use]
    pub fn has_other_type(&self, flushed: HlcTime, now: Millis) -> bool {
        self.other.is_some_and(|held| {
            held.is_live(now) && held.stamp.value.hlc > flushed.max(self.state.written())
        })
    }

    /// Whether no replica has a record of this type.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.replies.iter().all(|reply| reply.held.is_none())
    }

    /// How many replicas have replied.
    #[must_use]
    pub const fn replies(&self) -> usize {
        self.replies.len()
    }

    /// Whether the read has seen every acknowledged write, so that it needs no further reply.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let vouches = |reply: &&Replied| {
            reply.source == Source::CompleteHome && !self.state.is_older_than(reply.evicted)
        };
        self.replies.iter().filter(vouches).count() >= self.need
    }

    /// Whether a home may have evicted a removal, and too few others can rule that out.
    fn is_evicted(&self) -> bool {
        self.state.is_older_than(self.evicted()) && !self.is_complete()
    }

    fn evicted(&self) -> HlcTime {
        let floors = self.replies.iter().map(|reply| reply.evicted);
        floors.max().unwrap_or_default()
    }

    /// What has to be written back, if homes differ. Only for a read of whole states.
    #[must_use]
    pub fn repair(&self) -> Option<&Mergeable> {
        let homes = self.replies.iter().filter(|reply| {
            reply.source != Source::StandIn && !self.state.is_older_than(reply.evicted)
        });
        let mut stamps = homes.map(|reply| reply.held.map(|held| held.stamp));
        let first = stamps.next()?;
        (stamps.any(|stamp| stamp != first) && !self.is_evicted()).then_some(&self.state)
    }

    /// The result at `now`, in a database that was flushed up to `flushed`.
    #[must_use]
    pub fn finish(mut self, flushed: HlcTime, now: Millis) -> Observed {
        self.state.raise_floor(flushed);
        self.state.drop_expired(now);
        let evicted = self.evicted();
        if self.is_evicted() {
            // A value is evicted as a whole.
            self.state.raise_floor(evicted.max(self.state.written()));
        } else if !self.state.is_older_than(evicted) {
            // This removes nothing that was read, but what a stale home may still hold.
            self.state.raise_floor(evicted);
        }
        let live_bytes = |held: Summary| {
            let is_live = held.is_live(now) && held.stamp.value.hlc > self.state.floor();
            held.value_bytes.filter(|_| is_live).unwrap_or(0)
        };
        // A stand-in holds only the last changes, and so may an incomplete home.
        let homes = self
            .replies
            .iter()
            .filter(|reply| reply.source != Source::StandIn);
        let held =
            homes.filter_map(|reply| Some((reply.source == Source::CompleteHome, reply.held?)));
        let newest = held.max_by_key(|(is_complete, held)| {
            (*is_complete, held.stamp.value.hlc, live_bytes(*held))
        });
        Observed {
            live_bytes: newest.and_then(|(_, held)| usize::try_from(live_bytes(held)).ok()),
            state: self.state,
        }
    }
}
