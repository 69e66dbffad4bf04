//! Applies updates to the state of a key.

use std::sync::Arc;

use super::lineage::{UnrecordedReplies, Verdict};
use super::{Lineage, Promise, Proposed, Updated, Updates};
use quorate_command::PANICKED;
use quorate_command::{Bounds, Change, Context, Limit, RACED, Reply, State};
use quorate_core::model::Panic;
use quorate_core::model::{Body, Database, Flushes, Kind, Lead, Millis, Record, Version};
use quorate_core::wire::{RESPONSE_VALUES_BYTES_MAX, Refusal, RepliesId};

/// Updates, and the state to apply them to. It needs nothing else, so that slow work can be moved to a thread
/// where it does not delay other requests.
#[derive(Debug)]
pub struct Evaluation {
    pub(super) of: Arc<Vec<Updates>>,
    pub(super) on: Promise,
    pub(super) ballot: Version,
    pub(super) now: Millis,
    pub(super) lead: Lead,
    pub(super) database: Database,
    pub(super) value_bytes_max: usize,
    /// The limits that follow memory. The driver sets them, because they change at any time.
    pub bounds: Bounds,
    pub(super) is_ordered: bool,
    pub(super) flushes: Flushes,
    /// Up to this version, the key was flushed or given up with its partition.
    pub(super) flushed: Version,
    /// The result, if the same state was evaluated a moment ago.
    pub(super) known: Option<Box<Evaluated>>,
}

/// The result of an [`Evaluation`].
#[derive(Debug)]
pub struct Evaluated {
    /// How many changes have panicked. They changed nothing, and have an error for their reply.
    pub panics: u64,
    pub(super) ballot: Version,
    pub(super) proposed: Proposed,
    pub(super) outcomes: Vec<Updated>,
    /// A majority has to accept the result: the state has changed, or the replies must be recorded.
    pub(super) is_news: bool,
    /// A reply was taken from the lineage, so a majority must hold that.
    pub(super) uses_lineage: bool,
    /// The result only deletes a key that has no record, so no client can tell whether it is accepted.
    pub(super) is_void: bool,

    /// The replies that the lineage of the result lacks.
    pub long_replies: LongReplies,
}

/// Replies that do not travel in a lineage, and so take another way to survive their proposer.
#[derive(Debug, Default)]
pub struct LongReplies {
    /// Replies that other homes must have before they accept the result.
    pub unrecorded: Vec<UnrecordedReplies>,
    /// The replies to the updates whose outcome is [`Updated::Lost`].
    pub lost: Vec<RepliesId>,
}

impl Evaluated {
    /// The result that the homes are to accept.
    #[must_use]
    pub const fn proposed(&self) -> &Proposed {
        &self.proposed
    }

    /// Whether the homes are certain to be asked to accept the result.
    #[must_use]
    pub const fn is_news(&self) -> bool {
        self.is_news
    }
}

impl Evaluation {
    /// Whether the evaluation may take longer than a millisecond: then it must not run where it delays requests.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        if self.known.is_some() {
            return false;
        }
        let changes = || self.of.iter().flat_map(|updates| &updates.changes);
        let held = match &self.on.record {
            Some(record)
                if let Body::Large(large) = &record.body
                    && changes().all(|change| change.is_local_on(large.entries())) =>
            {
                0
            }
            Some(record) => record.kind.work_bytes(record.value_bytes()),
            None => 0,
        };
        let is_timed = |record: &Record| record.kind == Kind::TimedHash;
        if self.on.record.as_ref().is_some_and(is_timed) && held > TIMED_WORK_BYTES {
            // Even to read it.
            return true;
        }
        // What one of them writes, the others read.
        let length = self.on.record.as_ref().map_or_default(Record::value_bytes);
        let written = |change: &Change| {
            change
                .made_bytes()
                .saturating_sub(length)
                .max(change.bytes())
        };
        let found = changes().map(written).fold(held, usize::saturating_add);
        // Each command of a transaction may parse or copy the whole value.
        let count = changes().map(Change::count).sum();
        changes().any(|change| change.is_slow(found.saturating_mul(count)))
    }

    /// The size of the value and of what the changes bring. Their work is at most in proportion to it.
    #[must_use]
    pub fn work_bytes(&self) -> usize {
        let changes = self.of.iter().flat_map(|updates| &updates.changes);
        let held = self.on.record.as_ref().map_or_default(Record::value_bytes);
        changes
            .map(|change| change.bytes().max(change.made_bytes()))
            .fold(held, usize::saturating_add)
    }

    /// A copy, if the updates are scripts that are worth trying under the limits for brief work.
    #[must_use]
    pub fn brief_copy(&self) -> Option<Self> {
        let changes = || self.of.iter().flat_map(|updates| &updates.changes);
        let flat_bytes = self
            .on
            .record
            .as_ref()
            .map_or_default(|record| match record.body {
                Body::Large(_) => 0,
                Body::Value(_) | Body::Tombstone => record.value_bytes(),
            });
        let is_worth = flat_bytes <= BRIEF_BYTES_MAX
            && changes().count() <= BRIEF_SCRIPTS_MAX
            && changes().all(|change| {
                matches!(change, Change::TryScript(_)) && change.bytes() <= 2 * BRIEF_BYTES_MAX
            });
        is_worth.then(|| Self {
            of: Arc::clone(&self.of),
            on: self.on.clone(),
            known: None,
            ..*self
        })
    }

    /// Applies the updates to the state, within one time limit for all of them. Changes for which no time is left
    /// are not started, and run with the next updates. The first change always runs.
    #[must_use]
    pub fn run(mut self, limit: &Limit) -> Evaluated {
        if let Some(known) = self.known {
            return *known;
        }
        let record = self.on.record.as_ref();
        let mut lineage = std::mem::take(&mut self.on.lineage);
        let context = Context {
            now: self.now,
            lead: self.lead,
            database: self.database,
            value_bytes_max: self.value_bytes_max,
            bounds: &self.bounds,
            seed: self.ballot.hlc.0 ^ self.ballot.node.0,
            limit,
        };

        if let Some(record) = record.filter(|record| record.version.is_sent_once()) {
            lineage.add_plain(record.version);
        }
        let (outcomes, progress) = self.apply_all(lineage, context);
        let Progress {
            state,
            lineage,
            is_news,
            uses_lineage,
            long_replies,
            panicked,
            ..
        } = progress;
        let result = state.record(self.ballot);
        let base = record
            .filter(|_| !self.has_plain_write_of(result.value_bytes()) && !self.has_replacement());
        let proposed = Proposed {
            record: result,
            lineage,
            change: base.and_then(|base| Some((base.stamp(), state.difference(base)?))),
        };
        let is_delete = |change: &Change| matches!(change, Change::Plain(write) if write.change == Change::Delete);
        let mut changes = self.of.iter().flat_map(|updates| &updates.changes);
        Evaluated {
            is_void: record.is_none() && changes.all(is_delete),

            ballot: self.ballot,
            proposed,
            outcomes,
            is_news,
            uses_lineage,
            long_replies,
            panics: panicked.len() as u64,
        }
    }

    /// Applies all updates. A change that panics may have left the state half changed, so everything is done again without it.
    fn apply_all(&self, mut lineage: Lineage, context: Context<'_>) -> (Vec<Updated>, Progress) {
        let record = self.on.record.as_ref();
        let mut panicked = Vec::new();
        loop {
            let state = State::of(record, self.now).under(self.ballot, self.is_ordered);
            // Updates join the lineage only after their last change.
            let before = (self.of.len() > 1).then(|| lineage.clone());
            let panics = panicked.len();
            let mut progress = Progress {
                footprint: state.footprint(),
                state,
                lineage,
                room: REPLIES_BYTES_MAX,
                has_begun: false,
                is_news: false,
                uses_lineage: false,
                long_replies: LongReplies::default(),
                made: 0,
                panicked,
            };
            let outcomes = self
                .of
                .iter()
                .map(|updates| self.outcome(updates, &mut progress, context));
            let outcomes = outcomes.collect();
            if progress.panicked.len() == panics {
                return (outcomes, progress);
            }
            lineage = before.unwrap_or(progress.lineage);
            panicked = progress.panicked;
        }
    }

    /// Whether a plain write of so many bytes is among the changes. Such a write is an update only if it has met others,
    /// and those leave the homes with different values. A difference would miss its base, and cost two more round trips.
    fn has_plain_write_of(&self, bytes: usize) -> bool {
        let mut changes = self.of.iter().flat_map(|updates| &updates.changes);
        changes.any(|change| matches!(change, Change::Plain(_)) && change.bytes() >= bytes)
    }

    /// Whether a change brings another long value. To compare the two would take three more copies.
    fn has_replacement(&self) -> bool {
        let mut changes = self.of.iter().flat_map(|updates| &updates.changes);
        changes.any(|change| change.replacement().is_some())
    }

    fn outcome(&self, updates: &Updates, progress: &mut Progress, context: Context<'_>) -> Updated {
        let verdict = if are_reads(updates) {
            Verdict::NotApplied
        } else {
            progress.lineage.verdict(updates.id, updates.begun)
        };
        progress.uses_lineage |= matches!(verdict, Verdict::Applied(_) | Verdict::Lost(_));
        match verdict {
            Verdict::Applied(replies) => Updated::Applied(replies),
            Verdict::Lost(count) => {
                let at = progress.lineage.applied_at(updates.id);
                let own = updates
                    .proposed
                    .iter()
                    .find(|(proposed_at, _)| Some(*proposed_at) == at);
                if own.is_none() {
                    let lost = at.map(|at| updates.id.replies_at(at));
                    progress.long_replies.lost.extend(lost);
                }
                own.map_or(Updated::Lost(count), |(_, replies)| {
                    Updated::Applied(replies.clone())
                })
            }
            Verdict::Unknown if updates.proposed.is_empty() => Updated::TooOld,
            Verdict::Unknown => Updated::Unknown,
            Verdict::NotApplied => self.apply(updates, progress, context),
        }
    }

    /// Applies as many of the updates as there is time and room for.
    fn apply(&self, updates: &Updates, progress: &mut Progress, context: Context<'_>) -> Updated {
        progress.state.set_changed(false);
        let mut replies = Vec::with_capacity(updates.changes.len());
        for change in &updates.changes {
            if progress.room == 0 || (progress.has_begun && context.limit.is_over()) {
                progress.room = 0;
                break;
            }
            let number = progress.made;
            progress.made += 1;
            let made = if progress.panicked.contains(&number) {
                Some(Reply::error(PANICKED))
            } else {
                Panic::contain(|| self.make(change, updates.reply_bytes, progress, context))
            };
            let Some(reply) = made else {
                progress.panicked.push(number);
                progress.room = 0;
                return not_begun(updates);
            };
            if context.limit.take_undone() && progress.has_begun {
                progress.room = 0;
                break;
            }
            progress.has_begun = true;
            // Never less than its bytes. The scripts of a batch share a limit for the memory of their replies.
            progress.room = progress.room.saturating_sub(reply.memory());
            replies.push(reply);
        }
        if replies.is_empty() {
            return not_begun(updates);
        }
        if progress.state.is_changed() || progress.state.needs_tombstone() || is_open(updates) {
            let mut unrecorded = progress.lineage.add(updates.id, self.ballot.hlc, &replies);
            // A transaction can do without the reply to a step.
            unrecorded.retain(|replies| {
                replies.id.coordinator != updates.id.coordinator
                    || !updates.changes.iter().all(Change::is_step)
            });
            progress.long_replies.unrecorded.append(&mut unrecorded);
            progress.is_news = true;
        }
        Updated::Applied(replies)
    }

    fn make(
        &self,
        change: &Change,
        reply_bytes: Option<usize>,
        progress: &mut Progress,
        context: Context<'_>,
    ) -> Reply {
        if let Change::Plain(write) = change
            && progress.state.lock().is_none()
        {
            if write
                .tried
                .is_some_and(|version| progress.lineage.has_plain(version))
            {
                progress.uses_lineage = true;
                return Reply::Ok;
            }
            // A newer write, a flush or an eviction may have replaced it, and none of these leaves a trace of that.
            let held = self
                .on
                .record
                .as_ref()
                .map_or(self.on.floor, |record| record.version);
            // An update may have built on the copy of a single home, and only the lineage would show that.
            let known_from = progress.lineage.known_from();
            let may_be_forgotten = write.tried.is_some_and(|tried| tried.hlc < known_from);
            let may_be_seen = write.may_be_seen || may_be_forgotten;
            if may_be_seen && write.tried <= Some(held.max(self.flushed)) {
                return RACED;
            }
        }
        let grown = progress
            .state
            .footprint()
            .saturating_sub(progress.footprint);
        let bounds = &Bounds {
            headroom: self.bounds.headroom.less(grown),
            reply_bytes: self
                .bounds
                .reply_bytes
                .min(reply_bytes.unwrap_or(usize::MAX)),
            ..self.bounds
        };
        change.make_after(
            &self.flushes,
            &mut progress.state,
            Context { bounds, ..context },
        )
    }
}

/// What the updates of an evaluation have done so far.
struct Progress {
    /// How many changes were begun, and the numbers of those that have panicked in any pass.
    made: usize,
    panicked: Vec<usize>,
    state: State,
    /// The memory of the key before the updates.
    footprint: usize,
    lineage: Lineage,
    /// How much more memory replies may take; 0: no further update is started.
    room: usize,
    has_begun: bool,
    is_news: bool,
    uses_lineage: bool,
    long_replies: LongReplies,
}

/// The outcome of updates that were not started in this evaluation.
const fn not_begun(updates: &Updates) -> Updated {
    if updates.proposed.is_empty() {
        Updated::refused(Refusal::Busy)
    } else {
        // An earlier result that contains them may still be decided.
        Updated::Unknown
    }
}

/// Whether another node, or an earlier result of this one, may still apply the updates.
fn is_open(updates: &Updates) -> bool {
    (updates.is_open || !updates.proposed.is_empty()) && !are_reads(updates)
}

pub(super) fn are_reads(updates: &Updates) -> bool {
    updates.changes.iter().all(Change::only_reads)
}

/// With more work than this, even reads of a hash with fields that expire take longer than a millisecond.
const TIMED_WORK_BYTES: usize = 512 * 1024;

/// A longer value that is not decoded yet would be copied as a whole.
const BRIEF_BYTES_MAX: usize = 64 * 1024;
/// More scripts share one change of threads, and would probably take too long.
const BRIEF_SCRIPTS_MAX: usize = 32;

/// Once replies take this much memory, no further update is applied together with these. Then one more reply as
/// long as the longest value still fits into the frame.
pub(super) const REPLIES_BYTES_MAX: usize = RESPONSE_VALUES_BYTES_MAX;
