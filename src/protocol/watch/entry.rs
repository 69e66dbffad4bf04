//! One watch: what its homes have reported, and what follows from that.

use smallvec::SmallVec;

use crate::lease::{Uptime, grants_needed};
use crate::quorum::replica_count;
use quorate_core::model::{Kind, Millis, NodeTag, Quorum, Stamp};
use quorate_core::ring::View;
use quorate_core::wire::{WatchNotice, WatchedState};

/// What a watcher knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct WatchRing<'a> {
    /// The ring.
    pub view: &'a View,
    /// The ring's quorum sizes: n, r and w.
    pub quorum: Quorum,
    /// This node.
    pub own: NodeTag,
    /// The time by which values expire.
    pub clock: Millis,
    /// The monotonic time.
    pub now: Uptime,
}

impl WatchRing<'_> {
    /// How many homes meet every read and every write.
    #[must_use]
    pub fn need(&self) -> usize {
        let need =
            grants_needed(self.quorum).max(usize::from(self.quorum.n() - self.quorum.r() + 1));
        self.view.needed(replica_count(need)).max(1).into()
    }

    /// The homes of the key with this hash.
    #[must_use]
    pub(crate) fn homes(&self, hash: u64) -> &[NodeTag] {
        self.view.homes(self.view.params().partitions.of(hash))
    }

    /// Whether a member can be asked.
    #[must_use]
    pub fn reaches(&self, member: NodeTag) -> bool {
        member == self.own || self.view.is_reachable(member)
    }
}

/// Why a watch has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchEnd {
    /// The key was written, with this result.
    Changed(WatchedState),
    /// Any key may have changed. The number is the same for all watches that one cause ends.
    Everything(u64),
    /// The key has expired or was evicted, or cannot be watched any longer.
    Other,
}

/// The reports on one key.
#[derive(Debug, Default)]
pub(super) struct Reports {
    pub(super) base: Option<WatchedState>,
    pub(super) homes: SmallVec<HomeWatch, 3>,
    /// The newest stamp, and since when that state has been known if it is a lock.
    pub(super) newest: Stamp,
    pub(super) locked_since: Option<Uptime>,
    /// How many homes have changed before there was a base.
    restarts: usize,
}

#[derive(Debug)]
pub(super) struct HomeWatch {
    pub(super) home: NodeTag,
    pub(super) ticket: u64,
    pub(super) progress: HomeProgress,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum HomeProgress {
    Asked,
    Reported(Box<WatchedState>),
    Covers,
    Behind,
}

impl Reports {
    /// A home has replied. `None`: it does not watch the key.
    pub(super) fn on_reply(
        &mut self,
        ticket: u64,
        state: Option<WatchedState>,
        ring: &WatchRing<'_>,
    ) {
        let Some(place) = self.place(ticket) else {
            return;
        };
        let Some(mut state) = state else {
            return drop(self.homes.remove(place));
        };
        // For a hash, this may be the time of a field.
        if state.kind != Some(Kind::TimedHash)
            && state.expires_at.is_some_and(|at| at <= ring.clock)
        {
            state.kind = None;
        }
        self.note_lock(state, ring.now);
        self.homes[place].progress = HomeProgress::Reported(Box::new(state));
    }

    /// Drops a home that reports a write which is sent once, if the others still cover the watch. No majority has taken that
    /// write so far, and it may never take effect. Returns the state of that home.
    pub(super) fn take_undecided(
        &mut self,
        notice: &WatchNotice,
        need: usize,
    ) -> Option<WatchedState> {
        let place = self.place(notice.ticket)?;
        let (base, state) = self.base.zip(notice.state)?;
        let is_undecided = notice.is_last
            && state.stamp.value.is_sent_once()
            && state.stamp > base.stamp
            && !base.is_like(state);
        let covers = self.homes[place].progress == HomeProgress::Covers;
        (is_undecided && self.is_covered(need + usize::from(covers))).then(|| {
            self.homes.remove(place);
            state
        })
    }

    /// Returns whether its home must be asked again.
    pub(super) fn on_notice(
        &mut self,
        notice: &WatchNotice,
        ring: &WatchRing<'_>,
    ) -> Result<bool, WatchEnd> {
        let Some(place) = self.place(notice.ticket) else {
            return Ok(false);
        };
        let state = notice.state.ok_or(WatchEnd::Other)?;
        self.note_lock(state, ring.now);
        let is_change = match self.base {
            _ if !notice.is_last && state.is_locked => return Ok(false),
            // The base lacks nothing that a lock hides.
            Some(base) if !notice.is_last && !base.is_locked => return Ok(false),
            // Merged states have no order.
            Some(base) => {
                !base.is_like(state)
                    && (state.stamp > base.stamp || state.kind.is_some_and(Kind::is_mergeable))
            }
            None => {
                self.restarts += 1;
                self.restarts > usize::from(ring.quorum.n())
            }
        };
        self.homes.remove(place);
        if is_change {
            Err(WatchEnd::Changed(state))
        } else {
            Ok(true)
        }
    }

    /// Draws the conclusions from the replies so far.
    pub(super) fn judge(&mut self, need: usize) -> Result<(), WatchEnd> {
        // Then a value may have come and gone unnoticed.
        let had_gap = self.base.is_some() && !self.is_covered(need);
        self.base = self.base.or_else(|| self.agreed(need));
        for home in &mut self.homes {
            let (Some(base), HomeProgress::Reported(state)) = (&mut self.base, &home.progress)
            else {
                continue;
            };
            let state = **state;
            let is_same = state.stamp.content() == base.stamp.content();
            if state.stamp > base.stamp && !is_same && (had_gap || !base.is_like(state)) {
                return Err(WatchEnd::Changed(state));
            }
            if is_same && base.is_locked && !state.is_locked {
                if base.kind.is_some() && state.kind.is_none() {
                    return Err(WatchEnd::Other);
                }
                *base = state;
            }
            home.progress = if base.is_like(state) {
                HomeProgress::Covers
            } else {
                HomeProgress::Behind
            };
        }
        let has_hope = self
            .homes
            .iter()
            .any(|watch| watch.progress == HomeProgress::Asked);
        if has_hope || self.is_covered(need) {
            Ok(())
        } else {
            Err(WatchEnd::Other)
        }
    }

    fn is_covered(&self, need: usize) -> bool {
        self.homes
            .iter()
            .filter(|watch| watch.progress == HomeProgress::Covers)
            .count()
            >= need
    }

    /// Whether the watch has relied on a home that has fallen silent.
    pub(super) fn depends_on(&self, is_silent: impl Fn(NodeTag) -> bool, need: usize) -> bool {
        let (silent, heard): (Vec<_>, Vec<_>) =
            self.homes.iter().partition(|watch| is_silent(watch.home));
        let covers = |watch: &&&HomeWatch| watch.progress == HomeProgress::Covers;
        self.base.is_some() && !silent.is_empty() && heard.iter().filter(covers).count() < need
    }

    pub(super) fn expires_at(&self) -> Option<Millis> {
        self.base.filter(|base| base.kind.is_some())?.expires_at
    }

    /// The oldest of enough states that are alike.
    fn agreed(&self, need: usize) -> Option<WatchedState> {
        let states = || {
            self.homes.iter().filter_map(|watch| {
                if let HomeProgress::Reported(state) = &watch.progress {
                    Some(**state)
                } else {
                    None
                }
            })
        };
        states()
            .filter(|one| states().filter(|other| one.is_like(*other)).count() >= need)
            .min_by_key(|state| (state.stamp, state.kind.is_none()))
    }

    fn note_lock(&mut self, state: WatchedState, now: Uptime) {
        if state.stamp > self.newest {
            self.newest = state.stamp;
            self.locked_since = state.is_locked.then_some(now);
        }
    }

    fn place(&self, ticket: u64) -> Option<usize> {
        self.homes.iter().position(|watch| watch.ticket == ticket)
    }
}
