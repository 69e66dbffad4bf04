//! Updates that are sent to one home after the other, and what follows from their replies.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::proposer::batch::ALONE_BYTES;
use super::{UpdateError, budget};
use quorate_command::{Change, Reply};
use quorate_core::model::HlcTime;
use quorate_core::wire::{FrameError, FrameReader, Refusal, call};
use quorate_net::{LARGE_BYTES, Response};
use quorate_protocol::times::{AVOIDED_MAX, AVOIDED_MIN};
use quorate_protocol::{QuorumNotMet, Updated, Updates};

/// Updates that are sent to one home after the other.
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub(crate) struct Attempt {
    pub(super) started: Instant,
    /// See [`ProposerFacts::has_rival`](quorate_protocol::ProposerFacts::has_rival).
    pub(super) has_rival: bool,
    /// No node has been chosen as the proposer yet.
    pub(super) is_first_try: bool,
    /// The present try goes to a home because that is in this node's zone.
    pub(super) is_near: bool,
    pub(crate) updates: Updates,
    /// The total length of the changes.
    pub(super) sent_bytes: usize,
    /// The length of the value, as far as is known.
    pub(super) value_bytes: usize,
    /// The length of the value that a step takes from another key.
    pub(super) source_bytes: usize,
    /// True if the updates were given a new start time.
    pub(super) is_renewed: bool,
    /// How many homes would refuse again if they were retried.
    pub(super) refused_for_good: usize,
    /// How many tries may have applied the updates.
    pub(super) doubts: usize,
    /// Why the last home that refused the updates did so.
    pub(super) not_applied: QuorumNotMet,
}

/// The results of the first updates, at least one. The others were not started.
pub(crate) type Results = Vec<Result<Reply, UpdateError>>;

pub(crate) fn applied(replies: Vec<Reply>) -> Results {
    replies.into_iter().map(Ok).collect()
}

/// The results when `count` of `all` updates were applied, but their replies are no longer known.
pub(super) fn lost(count: u32, all: usize) -> Results {
    let count = (count as usize).min(all);
    vec![Err(UpdateError::AnswerLost); count]
}

/// What to do after a home's answer.
pub(crate) enum Judged {
    Over(Result<Results, UpdateError>),
    SameAgain,
    Next,
}

impl Attempt {
    /// True if the attempt's updates cannot be decided together with those of other keys: they may take long, or have a
    /// long value.
    pub(super) fn is_alone(&self) -> bool {
        self.value_bytes + self.sent_bytes >= ALONE_BYTES || self.has_script()
    }

    /// See [`Change::wire_version`].
    pub(super) fn wire_version(&self) -> u32 {
        self.updates
            .changes
            .iter()
            .map(Change::wire_version)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn has_script(&self) -> bool {
        self.updates.changes.iter().any(Change::is_script)
    }

    /// Whether a healthy home may need long to apply them, whatever the key holds.
    pub(super) fn is_slow(&self) -> bool {
        let is_slow = |change: &Change| change.is_script() || change.is_slow(self.sent_bytes);
        self.updates.changes.iter().any(is_slow)
    }

    /// The timeout of these updates, where updates of small values have the timeout `small`.
    pub(crate) fn time(&self, small: Duration) -> Duration {
        budget::of_coordinator(small, self.value_bytes.saturating_add(self.sent_bytes))
    }

    /// How much longer a home may take, because it works on a large value.
    pub(super) fn work_time(&self) -> Duration {
        let bytes = self.value_bytes.saturating_add(self.sent_bytes);
        let changes = &self.updates.changes;
        let is_long = |change: &Change| change.is_slow(bytes) || change.made_bytes() > 0;
        match budget::work_time(bytes) {
            time if !time.is_zero() && changes.iter().any(is_long) => time,
            _ => Duration::ZERO,
        }
    }

    /// Until when a home that is asked `now` is waited for. The rest is for another one, in case it answers but cannot finish.
    pub(super) fn end_of_try(&self, now: Instant, small: Duration) -> Instant {
        let time = self.time(small);
        let share = if self.is_slow() { time } else { time * 2 / 3 };
        (now + share).min(self.started + time) + self.work_time()
    }

    /// Decides what to do after a home's answer.
    pub(super) fn judge(
        &mut self,
        outcome: CallOutcome,
        value_bytes_max: usize,
        renewed: impl FnOnce() -> HlcTime,
    ) -> Judged {
        match outcome {
            // The home has not started them, and no other home was asked meanwhile.
            CallOutcome::Larger(bytes) if bytes.min(value_bytes_max) > self.value_bytes => {
                self.value_bytes = bytes.min(value_bytes_max);
                return Judged::SameAgain;
            }
            CallOutcome::Larger(_) => {}
            CallOutcome::HomeReply(Updated::Applied(replies)) if !replies.is_empty() => {
                return Judged::Over(Ok(applied(replies)));
            }
            CallOutcome::HomeReply(Updated::Lost(count @ 1..)) => {
                return Judged::Over(Ok(lost(count, self.updates.changes.len())));
            }
            CallOutcome::HomeReply(Updated::NotApplied(why)) => {
                // A home that has asked nobody names no quorum.
                self.not_applied = QuorumNotMet {
                    need: why.need.max(self.not_applied.need),
                    ..why
                };
                self.refused_for_good += usize::from(is_for_good(why));
            }
            // No other home ever had them and this one has not applied them, so they can be given a new start time.
            CallOutcome::HomeReply(Updated::TooOld) if !self.updates.is_open => {
                self.updates.begun = renewed();
                if !std::mem::replace(&mut self.is_renewed, true) {
                    return Judged::SameAgain;
                }
                if self.updates.changes.iter().all(Change::is_step) {
                    // The home knows a later step of this node. It is tried again under a new number.
                    return Judged::Over(Err(UpdateError::Busy));
                }
            }
            CallOutcome::HomeReply(Updated::TooOld) => {
                return Judged::Over(Err(UpdateError::Uncertain));
            }
            // An empty result is invalid and means as little as no answer: they may have been applied.
            CallOutcome::HomeReply(Updated::Applied(_) | Updated::Lost(_) | Updated::Unknown)
            | CallOutcome::Silent => {
                self.updates.is_open = true;
                self.doubts += 1;
            }
            CallOutcome::Unreached => {}
        }
        Judged::Next
    }

    /// Whether the late replies of a try are those with which the updates were applied. The first home does not record updates
    /// that change nothing, so another try may have applied them since.
    pub(super) const fn has_recorded(&self, was_open: bool) -> bool {
        was_open || self.doubts == 1
    }

    /// The result when no other home is tried. `late`: the replies that have come after their homes were given up.
    pub(super) fn last_result(&self, late: Vec<CallOutcome>) -> Result<Results, UpdateError> {
        let mut doubts = self.doubts;
        let mut replies = Vec::new();
        for outcome in late {
            match outcome {
                CallOutcome::HomeReply(Updated::Applied(its)) => replies = its,
                CallOutcome::HomeReply(Updated::NotApplied(_)) => doubts = doubts.saturating_sub(1),
                _ => {}
            }
        }
        match doubts {
            0 => Err(UpdateError::NotApplied(self.not_applied)),
            // Only the sole try counts. The first home does not record updates that change nothing, or that it leaves for
            // later, so another try may still apply them.
            1 if !replies.is_empty() => Ok(applied(replies)),
            _ => Err(UpdateError::Uncertain),
        }
    }

    /// For how long other homes are preferred after this outcome. `is_late`: it has taken long.
    ///
    /// While one node avoids the first home of a key and another does not, two homes propose its updates and preempt each
    /// other. So it is tried again soon if that costs little. A home that replies to nothing is avoided anyway.
    pub(super) fn avoided_for(outcome: &CallOutcome, is_late: bool) -> Option<Duration> {
        match outcome {
            CallOutcome::HomeReply(updated) if *updated == Updated::refused(Refusal::NoVote) => {
                Some(AVOIDED_MIN)
            }
            CallOutcome::HomeReply(Updated::NotApplied(why)) => {
                (is_for_good(*why) || is_late).then_some(AVOIDED_MAX)
            }
            CallOutcome::HomeReply(_) | CallOutcome::Larger(_) => None,
            CallOutcome::Silent if is_late => Some(AVOIDED_MAX),
            CallOutcome::Unreached | CallOutcome::Silent => Some(AVOIDED_MIN),
        }
    }
}

/// Whether a home would refuse the updates again if it was retried.
fn is_for_good(why: QuorumNotMet) -> bool {
    why.refusal.is_some_and(Refusal::is_final)
}

/// The result of a request to one home.
pub(crate) enum CallOutcome {
    HomeReply(Updated),
    /// The home has not started the updates: the value is longer than the request said, and has this many bytes.
    Larger(usize),
    /// The home never received the updates.
    Unreached,
    /// The home has not replied, but may have received the updates.
    Silent,
}

impl CallOutcome {
    /// Whether a home has not started the updates, for a reason that concerns no other home.
    pub(super) fn is_declined(&self) -> bool {
        matches!(self, Self::HomeReply(updated) if *updated == Updated::refused(Refusal::Busy))
    }
}

/// A home's reply.
pub(crate) enum Replied {
    Read(CallOutcome),
    /// The result of the updates, still encoded.
    Long(Bytes),
}

pub(super) fn read_updated(response: &mut Response<'_>) -> Result<Replied, FrameError> {
    Ok(Replied::Read(
        match response.reply_to::<call::Update<'_>>()? {
            Ok(call::UpdateReply::Ended { outcome }) if outcome.len() >= LARGE_BYTES => {
                return Ok(Replied::Long(response.frame.slice_ref(outcome)));
            }
            Ok(call::UpdateReply::Ended { outcome }) => {
                CallOutcome::HomeReply(FrameReader::new(outcome).read()?)
            }
            Err(call::NoReply::Refused(refusal)) => {
                CallOutcome::HomeReply(Updated::refused(refusal))
            }
            Ok(call::UpdateReply::Larger { bytes }) => {
                CallOutcome::Larger(usize::try_from(bytes).unwrap_or(usize::MAX))
            }
            // Not a valid answer to this request: the same as none.
            Err(call::NoReply::Unexpected) => CallOutcome::HomeReply(Updated::Unknown),
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::NodeTag;
    use quorate_env::{Clock, SystemClock};
    use quorate_protocol::UpdateId;

    /// An attempt after so many tries without a reply in time.
    fn after(silent: usize) -> Attempt {
        let mut attempt = Attempt {
            started: SystemClock.monotonic(),
            has_rival: true,
            is_first_try: true,
            is_near: false,
            updates: Updates {
                id: UpdateId {
                    coordinator: NodeTag(1),
                    sequence: 1,
                },
                begun: HlcTime(1),
                is_open: false,
                proposed: Vec::new(),
                reply_bytes: None,
                changes: vec![Change::of("LPOP queue")],
            },
            sent_bytes: 0,
            value_bytes: 0,
            source_bytes: 0,
            is_renewed: false,
            refused_for_good: 0,
            doubts: 0,
            not_applied: QuorumNotMet {
                need: 2,
                got: 0,
                refusal: None,
            },
        };
        for _ in 0..silent {
            attempt.judge(CallOutcome::Silent, 0, || HlcTime(2));
        }
        attempt
    }

    /// The result after `silent` tries without a reply in time, of which the first ones have replied `late`.
    fn result_after(silent: usize, late: Vec<Updated>) -> Result<Results, UpdateError> {
        after(silent).last_result(late.into_iter().map(CallOutcome::HomeReply).collect())
    }

    #[test]
    fn the_first_try_does_not_speak_for_a_second_one_whose_reply_is_lost() {
        assert!(after(1).has_recorded(false) && after(2).has_recorded(true));
        assert!(!after(2).has_recorded(false));
    }

    #[test]
    fn a_late_reply_counts_only_if_no_other_try_may_apply_the_updates() {
        let empty = || Updated::Applied(vec![Reply::Nil]);
        let refused = || Updated::refused(Refusal::Busy);
        let known = Ok(vec![Ok(Reply::Nil)]);
        assert_eq!(result_after(1, vec![empty()]), known);
        assert_eq!(result_after(2, vec![empty(), refused()]), known);
        assert_eq!(result_after(2, vec![empty()]), Err(UpdateError::Uncertain));
        assert_eq!(result_after(1, Vec::new()), Err(UpdateError::Uncertain));
        let result = result_after(1, vec![refused()]);
        std::assert_matches!(result, Err(UpdateError::NotApplied(_)));
    }
}
