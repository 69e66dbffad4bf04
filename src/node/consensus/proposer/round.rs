//! The state of a proposer while it applies updates of one key.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::answer::HomeReply;
use super::homes::Homes;
use super::large::LargePromises;
use super::reply_queue::ReplyQueue;
use crate::consensus::budget::Budget;
use crate::consensus::kept_replies::OtherHomes;
use quorate_core::model::Version;
use quorate_core::wire::RepliesId;
use quorate_protocol::Voters;

/// Updates of one key in progress.
pub(crate) struct Round<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) homes: Homes<'a>,
    /// How many homes are a majority.
    pub(crate) need: u8,
    pub(crate) budget: Budget,
    /// All updates are of this node's clients.
    pub(crate) is_own: bool,
    /// Replies of homes.
    pub(crate) replies: ReplyQueue,
    /// Until when to wait for replies to the current request.
    pub(crate) end: Instant,
    /// No refusal shortens the wait below this: a value needs the time for its way.
    pub(super) earliest_end: Instant,
    /// The homes that were not asked for their promises yet, because an earlier result is on its way to them.
    pub(super) unasked: Voters,
    /// Promises whose large value is still on its way.
    pub(crate) large: LargePromises,
    /// How many homes have accepted the current result.
    pub(crate) acknowledged: u8,
    pub(super) first_acknowledged: Option<Instant>,
    /// The result is large or offered, and was not given to this node's own copy yet. This is its encoded lineage.
    pub(super) own_waits: Option<Bytes>,
    /// The replies that the last evaluation has missed in the lineage.
    pub(super) lost_replies: Vec<RepliesId>,
}

impl<'a> Round<'a> {
    /// Begins with updates of this node's clients. `need`: how many homes are a majority.
    pub(super) fn new(
        key: &'a Bytes,
        homes: Homes<'a>,
        need: u8,
        budget: Budget,
        replies: ReplyQueue,
    ) -> Self {
        let begun = homes.now.monotonic;
        Self {
            key,
            homes,
            need,
            budget,
            is_own: true,
            replies,
            end: begun,
            earliest_end: begun,
            unasked: Voters::NOBODY,
            large: LargePromises::default(),
            acknowledged: 0,
            first_acknowledged: None,
            own_waits: None,
            lost_replies: Vec::new(),
        }
    }

    pub(super) fn other_homes(&self) -> OtherHomes {
        let peers = self.homes.peers(Voters::EVERYONE);
        OtherHomes {
            key: self.key.clone(),
            homes: peers.map(|(_, tag)| tag).collect(),
        }
    }

    /// A request starts that sends this many bytes to each home.
    pub(super) fn begin_request(&mut self, bytes: usize) {
        let now = self.homes.now.monotonic;
        self.budget.on_move(bytes);
        self.end = self.budget.round_end(now, bytes);
        self.earliest_end = now;
        self.large.clear();
        self.acknowledged = 0;
        self.first_acknowledged = None;
        self.own_waits = None;
    }

    /// Asks these homes to promise a ballot, but for those that are catching up. Returns the reply of this node's own copy.
    pub(super) fn send_prepare(&mut self, among: Voters, ballot: Version) -> Option<HomeReply> {
        let homes = &self.homes;
        let unasked = Voters::those(homes.count(), |home| {
            among.contains(home) && homes.is_catching_up(home)
        });
        let asked = Voters::those(homes.count(), |home| {
            among.contains(home) && !unasked.contains(home)
        });
        self.unasked = unasked;
        homes.send_prepare(asked, ballot, self.end, &self.replies)
    }

    /// A value of this length is fetched for the current request.
    pub(crate) fn extend(&mut self, bytes: usize) {
        let now = self.homes.now.monotonic;
        self.budget.on_move(bytes);
        self.end = self.end.max(self.budget.round_end(now, bytes));
    }

    /// A home lacks the base of the current result, and may need the whole record, of length `bytes`.
    pub(super) fn on_lagging(&mut self, bytes: usize) {
        self.extend(bytes);
        self.earliest_end = self.end;
    }

    /// A home knows a newer ballot. A whole record that is on its way would probably be refused too.
    pub(super) const fn on_preempted(&mut self) {
        self.earliest_end = self.homes.now.monotonic;
    }

    /// Waits only until then for replies to the current request, unless a large value is on its way.
    pub(super) fn end_soon(&mut self, end: Instant) {
        if self.large.is_empty() {
            self.end = self.end.min(end.max(self.earliest_end));
        }
    }

    /// A home has accepted the current result. Returns whether the first acknowledgement is so old
    /// that its home may have lost its data since and may vote again. Then the homes must be asked
    /// again what they hold.
    pub(super) fn on_acknowledged(&mut self, timeout: Duration) -> bool {
        let now = self.homes.now.monotonic;
        let first = *self.first_acknowledged.get_or_insert(now);
        self.acknowledged = self.acknowledged.saturating_add(1);
        now.saturating_duration_since(first) > timeout
    }
}
