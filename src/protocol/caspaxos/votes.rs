//! The replies of the homes to one request. `None` stands for a home that has not replied yet.

use crate::protocol::quorum::{Replicas, Voters};

/// A home's reply.
#[derive(Debug)]
pub(super) enum Vote<T> {
    Yes(T),
    No,
}

impl<T> Vote<T> {
    pub(super) const fn yes(&self) -> Option<&T> {
        match self {
            Self::Yes(with) => Some(with),
            Self::No => None,
        }
    }
}

/// The replies of so many homes, before the first one has come.
pub(super) fn none<T>(homes: usize) -> Replicas<Option<Vote<T>>> {
    (0..homes).map(|_| None).collect()
}

/// The homes that have not replied, if another one has refused.
pub(super) fn awaited_after_refusal<T>(votes: &[Option<Vote<T>>]) -> Option<Voters> {
    let is_refused = votes.iter().any(|vote| matches!(vote, Some(Vote::No)));
    is_refused.then(|| Voters::those(votes.len(), |home| votes[home].is_none()))
}
