//! Updates that are sent to one home after the other, and what follows from their replies.

use std::time::Duration;

use tokio::time::Instant;

use super::request::Asked;
use super::together::ALONE_BYTES;
use super::{UpdateError, budget};
use crate::command::{Change, Reply};
use crate::model::HlcTime;
use crate::protocol::{QuorumNotMet, Updated, Updates};
use crate::wire::Refusal;

/// Updates that are sent to one home after the other.
pub(super) struct Attempt {
    pub(super) started: Instant,
    pub(super) is_own_first: bool,
    pub(super) updates: Updates,
    /// The total length of the changes.
    pub(super) sent_bytes: usize,
    /// The length of the value, as far as is known.
    pub(super) value_bytes: usize,
    /// It was given a new start time.
    pub(super) is_renewed: bool,
    /// How many homes would refuse again if they were retried.
    pub(super) refused_for_good: usize,
    /// Why the last home that refused it did so.
    pub(super) not_made: QuorumNotMet,
}

/// The results of the first updates, at least one. The others were not started.
pub(super) type Results = Vec<Result<Reply, UpdateError>>;

pub(super) fn made(replies: Vec<Reply>) -> Results {
    replies.into_iter().map(Ok).collect()
}

/// This many of `all` updates were applied, but their replies are no longer known.
pub(super) fn lost(count: u32, all: usize) -> Results {
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(all);
    vec![Err(UpdateError::AnswerLost); count]
}

/// What to do after a home's answer.
pub(super) enum Judged {
    Over(Result<Results, UpdateError>),
    SameAgain,
    Next,
}

impl Attempt {
    /// Whether these updates cannot be decided together with those of other keys: they may take long, or have a long value.
    pub(super) fn is_alone(&self) -> bool {
        self.value_bytes + self.sent_bytes >= ALONE_BYTES || self.has_script()
    }

    pub(super) fn has_script(&self) -> bool {
        self.updates.changes.iter().any(Change::is_script)
    }

    /// The timeout of these updates, where updates of small values have the timeout `small`.
    pub(super) fn time(&self, small: Duration) -> Duration {
        budget::of_coordinator(small, self.value_bytes.saturating_add(self.sent_bytes))
    }

    /// Decides what to do after a home's answer.
    pub(super) fn judge(
        &mut self,
        asked: Asked,
        value_bytes_max: usize,
        renewed: impl FnOnce() -> HlcTime,
    ) -> Judged {
        match asked {
            // The home has not started them, and no other home was asked meanwhile.
            Asked::Larger(bytes) if bytes.min(value_bytes_max) > self.value_bytes => {
                self.value_bytes = bytes.min(value_bytes_max);
                return Judged::SameAgain;
            }
            Asked::Larger(_) => {}
            Asked::HomeReply(Updated::Made(replies)) if !replies.is_empty() => {
                return Judged::Over(Ok(made(replies)));
            }
            Asked::HomeReply(Updated::Lost(count @ 1..)) => {
                return Judged::Over(Ok(lost(count, self.updates.changes.len())));
            }
            Asked::HomeReply(Updated::NotMade(why)) => {
                self.not_made = why;
                self.refused_for_good += usize::from(is_for_good(why));
            }
            // No other home ever had them and this one has not applied them, so they can be given a new start time.
            Asked::HomeReply(Updated::TooOld) if !self.updates.is_open => {
                self.updates.begun = renewed();
                if !std::mem::replace(&mut self.is_renewed, true) {
                    return Judged::SameAgain;
                }
                if self.updates.changes.iter().all(Change::is_step) {
                    // The home knows a later step of this node. It is tried again under a new number.
                    return Judged::Over(Err(UpdateError::Busy));
                }
            }
            Asked::HomeReply(Updated::TooOld) => return Judged::Over(Err(UpdateError::Uncertain)),
            // An empty result is invalid and means as little as no answer: they may have been applied.
            Asked::HomeReply(Updated::Made(_) | Updated::Lost(_) | Updated::Unknown)
            | Asked::Silent => {
                self.updates.is_open = true;
                // A script that may have made one home unresponsive is not sent to the next one.
                if self.has_script() {
                    return Judged::Over(Err(UpdateError::Uncertain));
                }
            }
            Asked::Unreached => {}
        }
        Judged::Next
    }

    /// The error when no other home is tried.
    pub(super) const fn given_up(&self) -> UpdateError {
        match self.updates.is_open {
            true => UpdateError::Uncertain,
            false => UpdateError::NotMade(self.not_made),
        }
    }

    /// Whether other homes are preferred for a while.
    pub(super) fn is_to_avoid(asked: &Asked) -> bool {
        match asked {
            Asked::HomeReply(updated) if *updated == Updated::refused(Refusal::NoVote) => true,
            Asked::HomeReply(Updated::NotMade(why)) => is_for_good(*why),
            Asked::HomeReply(_) | Asked::Larger(_) => false,
            Asked::Unreached | Asked::Silent => true,
        }
    }
}

/// Whether a home would refuse the updates again if it was retried.
fn is_for_good(why: QuorumNotMet) -> bool {
    why.refusal.is_some_and(Refusal::is_final)
}
