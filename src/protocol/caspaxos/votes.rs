//! The replies of the homes to one request. `None` stands for a home that has not replied yet.

use crate::quorum::{Replicas, Voters};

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

/// The homes that have not replied.
pub(super) fn awaited<T>(votes: &[Option<Vote<T>>]) -> Voters {
    Voters::those(votes.len(), |home| votes[home].is_none())
}

pub(super) fn is_refused<T>(votes: &[Option<Vote<T>>]) -> bool {
    votes.iter().any(|vote| matches!(vote, Some(Vote::No)))
}
