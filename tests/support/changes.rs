//! The changes of a ring that a seed draws.

use std::cmp::Ordering;

use quorate::env::SeededRng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Join,
    TwoJoin,
    Leave,
    /// At the same time.
    JoinAndLeave,
    /// A node is killed and removed.
    Remove,
    /// By a node with another name.
    Replace,
    /// A node comes back with its name and without its data.
    Empty,
    Restart,
    /// Another process takes over from one that has clients.
    TakeOver,
}

impl Change {
    pub const ALL: [Self; 9] = [
        Self::Join,
        Self::TwoJoin,
        Self::Leave,
        Self::JoinAndLeave,
        Self::Remove,
        Self::Replace,
        Self::Empty,
        Self::Restart,
        Self::TakeOver,
    ];

    pub const fn joining(self) -> usize {
        match self {
            Self::TwoJoin => 2,
            Self::Join | Self::JoinAndLeave | Self::Replace => 1,
            _ => 0,
        }
    }

    pub const fn leaving(self) -> usize {
        matches!(
            self,
            Self::Leave | Self::JoinAndLeave | Self::Remove | Self::Replace
        ) as usize
    }

    /// Whether data moves between nodes that are up, so that one of them can be killed meanwhile.
    pub const fn moves(self) -> bool {
        self.joining() > 0 || matches!(self, Self::Leave)
    }
}

/// Chooses the changes, so that a long run has all kinds about equally often, and all sizes again and again.
#[derive(Default)]
pub struct Script {
    pub made: Vec<Change>,
    /// The ring grows to its largest size, then shrinks to its smallest one, and so on.
    pub is_shrinking: bool,
}

impl Script {
    /// The next change of a ring with so many members. Every second one keeps its size.
    pub fn next(
        &mut self,
        members: usize,
        rng: &SeededRng,
        is_wanted: impl Fn(Change) -> bool,
    ) -> Change {
        self.is_shrinking = members == MEMBERS_MAX || (self.is_shrinking && members > MEMBERS_MIN);
        let due = match (self.made.len().is_multiple_of(2), self.is_shrinking) {
            (true, _) => Ordering::Equal,
            (false, true) => Ordering::Less,
            (false, false) => Ordering::Greater,
        };
        let is_possible = |change: &Change| {
            let most = members + change.joining();
            is_wanted(*change) && (MEMBERS_MIN + change.leaving()..=MEMBERS_MAX).contains(&most)
        };
        let rank = |change: &Change| {
            let count = self.made.iter().filter(|made| *made == change).count();
            // A short run may have any kind.
            let is_due = count == 0 || change.joining().cmp(&change.leaving()) == due;
            (!is_due, count, rng.next_u64())
        };
        let change = Change::ALL
            .into_iter()
            .filter(is_possible)
            .min_by_key(rank)
            .unwrap();
        self.made.push(change);
        change
    }
}

pub const MEMBERS_MIN: usize = 3;

pub const MEMBERS_MAX: usize = 7;
