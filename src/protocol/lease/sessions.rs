//! A holder's sessions with the homes of its cached values: when each counts, and when it is renewed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use smallvec::SmallVec;

use super::{RENEWAL_GAP, SESSION_AT_HOLDER, SLEEP_MAX, Uptime, WARM_FOR};
use quorate_core::model::NodeTag;

/// Some homes.
pub(super) type HomeList = SmallVec<NodeTag, 2>;

/// The sessions by their homes.
#[derive(Debug, Default)]
pub(super) struct HeldSessions {
    pub(super) all: BTreeMap<NodeTag, HomeSession>,
    /// Until then, some sessions are renewed even without hits.
    warm_until: Uptime,
    /// For how long that was done without hits that pay for it.
    warm_debt: Duration,
}

#[derive(Debug, Default)]
pub(super) struct HomeSession {
    pub(super) id: Option<u64>,
    pub(super) until: Uptime,
    pub(super) applied: u64,
    /// Replies to calls up to this ticket are void: the home has since learned that the session is over.
    pub(super) void_up_to: u64,
    pub(super) renewed_at: Uptime,
    /// When the first call was sent that has not ended.
    pub(super) unanswered_since: Option<Uptime>,
    pub(super) used_at: Uptime,
}

impl HeldSessions {
    /// The session in which a home has made a grant, unless that has ended. It may have lapsed.
    pub(super) fn of(&self, grant: (NodeTag, u64)) -> Option<&HomeSession> {
        self.all
            .get(&grant.0)
            .filter(|session| session.id == Some(grant.1))
    }

    /// A cached value of these homes has answered a read. Returns those whose sessions are to be renewed now.
    pub(super) fn on_hit(&mut self, homes: impl Iterator<Item = NodeTag>, now: Uptime) -> HomeList {
        let from = self.warm_until.max(now);
        let credit = WARM_DEBT_MAX.saturating_sub(self.warm_debt) + WARM_PER_HIT;
        let more = (now + WARM_FOR).saturating_sub(from).min(credit);
        self.warm_until = from + more;
        self.warm_debt = (self.warm_debt + more).saturating_sub(WARM_PER_HIT);
        self.use_all(homes, now)
    }

    /// A read has found that a session with these homes has lapsed. More reads are likely to follow, so others are renewed too.
    pub(super) fn wake(&mut self, homes: impl Iterator<Item = NodeTag>, now: Uptime) -> HomeList {
        let mut due = self.use_all(homes, now);
        let latest = self.last_used(WOKEN_MAX, Uptime::ZERO);
        due.extend(self.take_turns(latest, now));
        due
    }

    /// The homes whose sessions are to be renewed because they were in use a moment ago.
    pub(super) fn keep_warm(&mut self, now: Uptime) -> HomeList {
        self.take_turns(self.warm(now), now)
    }

    /// When [`Self::keep_warm`] has something to do next.
    pub(super) fn next_renewal(&self, now: Uptime) -> Option<Uptime> {
        let times = self.warm(now).into_iter();
        let last = times.map(|home| self.all[&home].renewed_at).min()?;
        Some(last + SESSION_AT_HOLDER / 2).filter(|due| *due < self.warm_until)
    }

    /// Ends the sessions that their homes have forgotten. Returns whether there were any.
    pub(super) fn sweep(&mut self, now: Uptime) -> bool {
        let before = self.all.len();
        self.all
            .retain(|_, session| now < session.renewed_at + SLEEP_MAX);
        self.all.len() < before
    }

    fn warm(&self, now: Uptime) -> HomeList {
        let count = if now < self.warm_until { WARM_MAX } else { 0 };
        self.last_used(count, now)
    }

    /// The homes of so many sessions that last beyond this time.
    fn last_used(&self, count: usize, beyond: Uptime) -> HomeList {
        let lasting = self
            .all
            .iter()
            .filter(|(_, session)| beyond < session.until);
        let mut homes = HomeList::from_iter(lasting.map(|(home, _)| *home));
        homes.sort_by_key(|home| Reverse(self.all[home].used_at));
        homes.truncate(count);
        homes
    }

    fn use_all(&mut self, homes: impl Iterator<Item = NodeTag>, now: Uptime) -> HomeList {
        let is_due = |home: &NodeTag| {
            self.all.get_mut(home).is_some_and(|session| {
                session.used_at = now;
                session.take_turn(now)
            })
        };
        homes.filter(is_due).collect()
    }

    fn take_turns(&mut self, mut homes: HomeList, now: Uptime) -> HomeList {
        homes.retain(|home| {
            self.all
                .get_mut(home)
                .is_some_and(|session| session.take_turn(now))
        });
        homes
    }
}

impl HomeSession {
    /// Whether a renewal is due. If so, the next one is not due for a moment.
    fn take_turn(&mut self, now: Uptime) -> bool {
        let is_due =
            self.until <= now + SESSION_AT_HOLDER / 2 && now >= self.renewed_at + RENEWAL_GAP;
        if is_due {
            self.renewed_at = now;
        }
        is_due
    }
}

/// A hit pays for one round of renewals, so a node that only ever reads once in a while sends none in between.
const WARM_PER_HIT: Duration = Duration::from_millis(125);
const WARM_DEBT_MAX: Duration = Duration::from_secs(60);
/// At most 24 calls a second, whatever the size of the ring.
const WARM_MAX: usize = 3;
const WOKEN_MAX: usize = 16;
