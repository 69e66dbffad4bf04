//! The updates that a state contains, so that none is applied twice.

use std::slice;

use serde::{Deserialize, Serialize};

use quorate_command::{Reply, StepReply};
use quorate_core::model::{HlcTime, LineageScope, NodeTag, Version};
use quorate_core::wire::{FrameReader, RepliesId, encode};

/// Identifies the updates that one coordinator sent together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UpdateId {
    /// The coordinator's tag, which differs between two starts of the same node.
    pub coordinator: NodeTag,
    /// The coordinator's number for the updates. It sends the next updates of a key when these are finished.
    pub sequence: u64,
}

impl UpdateId {
    /// Names the replies that these updates got under a ballot of this time.
    pub(super) const fn replies_at(self, at: HlcTime) -> RepliesId {
        RepliesId {
            coordinator: self.coordinator,
            sequence: self.sequence,
            at,
        }
    }
}

/// Replies for which a lineage has no room, although their coordinator may still wait for them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnrecordedReplies {
    /// Identifies the updates and the ballot that the replies belong to.
    pub id: RepliesId,
    /// One reply for each update that was applied.
    pub replies: Vec<Reply>,
}

/// The last updates of each coordinator that a state contains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The applied updates in order of age, the newest last.
    applied: Vec<Applied>,
    /// Nothing is known about updates that began before this moment, unless they are in `applied`.
    known_from: HlcTime,
    /// The plain writes that updates have built on: the newest of each writer, the last one last.
    plain: Vec<Version>,
    /// What the home has reported with the lineage. `None`: the lineage belongs to the record that the home holds.
    scope: Option<LineageScope>,
    /// The result that this lineage belongs to was flushed.
    is_flushed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Applied {
    coordinator: NodeTag,
    sequence: u64,
    /// When the updates were applied.
    at: HlcTime,
    /// How many of the updates were applied: the replies to the others did not fit.
    count: u32,
    /// The replies to the updates, if they are short.
    replies: Option<Vec<Reply>>,
}

/// What a lineage knows about updates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The updates are not in the state, and were not in an earlier one.
    NotApplied,
    /// The updates are in the state, as many of them as there are replies.
    Applied(Vec<Reply>),
    /// The given number of updates are in the state, but their replies are no longer known.
    Lost(u32),
    /// The updates may have been in an earlier state.
    Unknown,
}

impl Lineage {
    /// A lineage that knows nothing about updates that began up to this moment.
    #[must_use]
    pub const fn unknown_until(moment: HlcTime) -> Self {
        Self {
            applied: Vec::new(),
            known_from: moment,
            plain: Vec::new(),
            scope: None,
            is_flushed: false,
        }
    }

    /// Reads an encoded lineage. If it is malformed, nothing is known up to `version`.
    #[must_use]
    pub fn decode(bytes: &[u8], version: HlcTime) -> Self {
        let mut reader = FrameReader::new(bytes);
        let read = reader.read_own::<(HlcTime, Vec<Applied>)>();
        read.map_or_else(
            |_malformed| Self::unknown_until(version),
            |(known_from, applied)| Self {
                applied,
                known_from,
                // Most lineages end here.
                plain: reader.read_own().unwrap_or_default(),
                scope: None,
                is_flushed: false,
            },
        )
    }

    /// Encodes the lineage.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        encode(&(self.known_from, &self.applied), &mut bytes);
        if !self.plain.is_empty() {
            encode(&self.plain, &mut bytes);
        }
        bytes
    }

    /// Reads the lineage that a home has returned with this scope.
    #[must_use]
    pub fn of_home(bytes: &[u8], scope: LineageScope) -> Self {
        let lineage = scope.ballot.map(|ballot| Self::decode(bytes, ballot.hlc));
        Self {
            scope: Some(scope),
            ..lineage.unwrap_or_default()
        }
    }

    /// Everything written up to this version was flushed. `is_record_gone`: that includes the record of the home.
    pub fn on_flush(&mut self, up_to: Version, is_record_gone: bool) {
        let is_flushed = |scope: LineageScope| scope.ballot.is_some_and(|ballot| ballot <= up_to);
        self.is_flushed |= self.scope.is_some_and(is_flushed);
        if self.scope.is_none() && is_record_gone {
            self.applied.clear();
            self.known_from = self.known_from.max(up_to.hlc);
        }
    }

    pub(super) const fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    /// Returns the lineage as the next result inherits it: no longer marked as flushed.
    pub(super) fn carried_on(self) -> Self {
        Self {
            is_flushed: false,
            ..self
        }
    }

    pub(super) const fn scope(&self) -> Option<LineageScope> {
        self.scope
    }

    /// If the home has no lineage, claims no knowledge of results up to this ballot. Returns up to which they are accounted for.
    pub(super) fn disclaim(&mut self, up_to: Version) -> Version {
        let scope = self.scope.get_or_insert_default();
        if scope.ballot.is_none() {
            scope.newest = scope.newest.max(up_to);
        }
        scope.newest
    }

    /// Updates are applied to the record of this plain write.
    pub(super) fn add_plain(&mut self, version: Version) {
        self.plain.retain(|plain| {
            plain.node != version.node && is_young(plain.hlc, version.hlc, PLAIN_MS_MAX)
        });
        if self.plain.len() >= YOUNG_COORDINATORS_MAX {
            self.plain.remove(0);
        }
        self.plain.push(version);
    }

    /// Whether a plain write that is in progress has taken effect. A later one of its writer began while it was in progress,
    /// so it counts as replaced by that.
    pub(super) fn has_plain(&self, version: Version) -> bool {
        self.plain
            .iter()
            .any(|plain| plain.node == version.node && *plain >= version)
    }

    /// The time of the ballot under which updates were applied.
    pub(super) fn applied_at(&self, id: UpdateId) -> Option<HlcTime> {
        let is_same = |applied: &&Applied| {
            (applied.coordinator, applied.sequence) == (id.coordinator, id.sequence)
        };
        self.applied.iter().find(is_same).map(|applied| applied.at)
    }

    /// Nothing is known about updates that began before this moment and are not listed.
    #[must_use]
    pub(crate) const fn known_from(&self) -> HlcTime {
        self.known_from
    }

    /// Whether this lineage knows more than another lineage of the same state.
    pub(super) fn knows_more_than(&self, other: &Self) -> bool {
        (other.known_from, self.applied.len()) > (self.known_from, other.applied.len())
    }

    pub(super) fn verdict(&self, id: UpdateId, begun: HlcTime) -> Verdict {
        let of_coordinator = |applied: &&Applied| applied.coordinator == id.coordinator;
        match self.applied.iter().find(of_coordinator) {
            Some(applied) if applied.sequence == id.sequence => match &applied.replies {
                Some(replies) => Verdict::Applied(replies.clone()),
                None => Verdict::Lost(applied.count),
            },
            Some(applied) if applied.sequence < id.sequence => Verdict::NotApplied,
            // The coordinator has sent later updates: no client waits for these.
            Some(_) => Verdict::Unknown,
            None if begun > self.known_from => Verdict::NotApplied,
            None => Verdict::Unknown,
        }
    }

    /// Adds updates that were applied now.
    ///
    /// If the key was locked, nothing was applied but reads, and all of them are sent again: then only the reply that says
    /// so is stored. It is never dropped, because the updates would be taken for applied ones.
    ///
    /// Returns the replies that it has no room for: these, or recent ones of other coordinators.
    pub(super) fn add(
        &mut self,
        id: UpdateId,
        at: HlcTime,
        replies: &[Reply],
    ) -> Vec<UnrecordedReplies> {
        let locked = replies.iter().find(|reply| is_locked(reply));
        let replies = locked.map_or(replies, slice::from_ref);
        self.applied
            .retain(|applied| applied.coordinator != id.coordinator);
        while self.applied.len() >= YOUNG_COORDINATORS_MAX
            || (self.applied.len() >= COORDINATORS_MAX
                && !is_young(self.applied[0].at, at, YOUNG_MS_MAX))
        {
            self.forget_oldest();
        }
        let fits = bytes(replies) <= REPLIES_BYTES_MAX;
        self.applied.reserve_exact(1);
        self.applied.push(Applied {
            coordinator: id.coordinator,
            sequence: id.sequence,
            at,
            count: replies.len() as u32,
            replies: fits.then(|| replies.to_vec()),
        });
        let mut unrecorded = self.limit_replies(ALL_REPLIES_BYTES_MAX);
        unrecorded.retain(|dropped| is_young(dropped.id.at, at, AWAITED_MS_MAX));
        unrecorded.extend((!fits).then(|| UnrecordedReplies {
            id: id.replies_at(at),
            replies: replies.to_vec(),
        }));
        unrecorded
    }

    fn forget_oldest(&mut self) {
        let forgotten = self.applied.remove(0);
        self.known_from = self.known_from.max(forgotten.at);
    }

    /// Removes and returns the oldest replies beyond so many bytes. It stays known that their updates were applied.
    fn limit_replies(&mut self, mut left: usize) -> Vec<UnrecordedReplies> {
        let mut unrecorded = Vec::new();
        let stays = |applied: &Applied| applied.replies.as_deref().is_none_or(are_always_recorded);
        let dropped = self
            .applied
            .iter_mut()
            .rev()
            .filter(|applied| !stays(applied));
        for applied in dropped {
            let rest = left.checked_sub(applied.replies.as_deref().map_or_default(bytes));
            left = rest.unwrap_or(0);
            if let Some(replies) = applied.replies.take_if(|_| rest.is_none()) {
                let id = RepliesId {
                    coordinator: applied.coordinator,
                    sequence: applied.sequence,
                    at: applied.at,
                };
                unrecorded.push(UnrecordedReplies { id, replies });
            }
        }
        unrecorded
    }
}

/// Whether a lineage keeps these replies for as long as it lists their updates.
pub(super) fn are_always_recorded(replies: &[Reply]) -> bool {
    bytes(replies) <= SHORT_REPLIES_BYTES_MAX || replies.iter().any(is_locked)
}

const fn is_young(moment: HlcTime, now: HlcTime, age_ms_max: u64) -> bool {
    now.millis().0.saturating_sub(moment.millis().0) < age_ms_max
}

const fn is_locked(reply: &Reply) -> bool {
    matches!(reply, Reply::Step(StepReply::Locked(_)))
}

fn bytes(replies: &[Reply]) -> usize {
    replies.iter().map(Reply::bytes).sum()
}

/// The encoded length with two coordinators and short replies.
const USUAL_BYTES: usize = 112;
/// The last updates of this many coordinators are stored for a key.
const COORDINATORS_MAX: usize = 16;
/// The last updates of up to this many coordinators are stored for a key while those updates may still be retried.
const YOUNG_COORDINATORS_MAX: usize = 64;
/// After this time no coordinator retries a short update.
const AWAITED_MS_MAX: u64 = 5_000;
const YOUNG_MS_MAX: u64 = 1_000;
/// Longer than a write is in progress, even by a slow clock.
const PLAIN_MS_MAX: u64 = 30_000;
/// Bytes of the replies that are stored for one coordinator: enough for a full batch of numbers. A lineage is sent with
/// each promise and each result.
const REPLIES_BYTES_MAX: usize = 2_048;
const ALL_REPLIES_BYTES_MAX: usize = 3 * REPLIES_BYTES_MAX;
const SHORT_REPLIES_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::{KeyLock, TransactionId};

    fn id(coordinator: u64, sequence: u64) -> UpdateId {
        UpdateId {
            coordinator: NodeTag(coordinator),
            sequence,
        }
    }

    /// Regression test: updates of a locked key were reported as applied once their replies had been dropped.
    #[test]
    fn it_stays_known_that_a_key_was_locked() {
        let lock = KeyLock {
            id: TransactionId {
                coordinator: NodeTag(7),
                slot: 0,
                number: 1,
            },
            begun: HlcTime(1),
        };
        let locked = Reply::Step(StepReply::Locked(lock));
        let long = Reply::Bulk(vec![b'x'; REPLIES_BYTES_MAX].into());
        let mut lineage = Lineage::default();
        lineage.add(
            id(1, 1),
            HlcTime(1),
            &[long.clone(), locked.clone(), locked.clone()],
        );
        lineage.add(id(2, 1), HlcTime(2), &[long]);
        let known = lineage.verdict(id(1, 1), HlcTime(0));
        assert_eq!(known, Verdict::Applied(vec![locked]));
    }

    #[test]
    fn a_lineage_knows_the_updates_in_it() {
        let mut lineage = Lineage::unknown_until(HlcTime(5));
        assert_eq!(lineage.verdict(id(1, 1), HlcTime(6)), Verdict::NotApplied);
        assert_eq!(lineage.verdict(id(1, 1), HlcTime(5)), Verdict::Unknown);
        lineage.add(id(1, 7), HlcTime(8), &[Reply::Integer(3)]);
        let lineage = Lineage::decode(&lineage.encode(), HlcTime(99));
        let applied = Verdict::Applied(vec![Reply::Integer(3)]);
        assert_eq!(lineage.verdict(id(1, 7), HlcTime(1)), applied);
        assert_eq!(lineage.verdict(id(1, 8), HlcTime(1)), Verdict::NotApplied);
        assert_eq!(lineage.verdict(id(1, 6), HlcTime(9)), Verdict::Unknown);
        assert_eq!(lineage.verdict(id(2, 6), HlcTime(6)), Verdict::NotApplied);
    }

    #[test]
    fn the_oldest_of_too_many_coordinators_are_forgotten() {
        let mut lineage = Lineage::default();
        for coordinator in 0..68 {
            lineage.add(id(coordinator, 1), HlcTime(10 + coordinator), &[Reply::Ok]);
        }
        assert_eq!(lineage.verdict(id(0, 1), HlcTime(9)), Verdict::Unknown);
        assert_eq!(lineage.verdict(id(0, 2), HlcTime(14)), Verdict::NotApplied);
        let applied = Verdict::Applied(vec![Reply::Ok]);
        assert_eq!(lineage.verdict(id(19, 1), HlcTime(0)), applied);
    }

    #[test]
    fn the_replies_of_all_coordinators_together_are_bounded() {
        let mut lineage = Lineage::default();
        let reply = Reply::Bulk(vec![b'x'; REPLIES_BYTES_MAX / 2 - 8].into());
        let unrecorded = Vec::from_iter((0..16).flat_map(|coordinator| {
            lineage.add(id(coordinator, 1), HlcTime(10), slice::from_ref(&reply))
        }));
        // Each reply is either in the lineage or was handed out.
        for coordinator in 0..16 {
            let is_handed_out = unrecorded
                .iter()
                .any(|replies| replies.id.coordinator.0 == coordinator);
            let verdict = lineage.verdict(id(coordinator, 1), HlcTime(5));
            assert_eq!(verdict == Verdict::Lost(1), is_handed_out);
        }
        assert!(lineage.encode().len() < ALL_REPLIES_BYTES_MAX + 1_024);
        // The replies to the first updates are lost, but not that they were applied.
        assert_eq!(lineage.verdict(id(0, 1), HlcTime(5)), Verdict::Lost(1));
        let applied = Verdict::Applied(vec![reply]);
        assert_eq!(lineage.verdict(id(14, 1), HlcTime(5)), applied);
        assert_eq!(lineage.verdict(id(15, 1), HlcTime(5)), applied);
    }

    #[test]
    fn long_replies_are_not_stored_and_malformed_bytes_are_ignored() {
        let mut lineage = Lineage::default();
        let long = Reply::Bulk(vec![b'x'; REPLIES_BYTES_MAX].into());
        lineage.add(id(1, 1), HlcTime(1), &[long]);
        assert_eq!(lineage.verdict(id(1, 1), HlcTime(0)), Verdict::Lost(1));
        let unread = Lineage::decode(b"\xc1 other", HlcTime(4));
        assert_eq!(unread, Lineage::unknown_until(HlcTime(4)));
    }
}
