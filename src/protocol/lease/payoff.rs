//! Which reads ask for a lease: all of them, for as long as hits outweigh recalls. Likewise for standing grants.

use std::time::Duration;

use super::Uptime;

/// What a read asks of the homes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// A lease if the key exists. A missing one is usually about to be written.
    Live,
    /// A lease in any case.
    Any,
    /// A lease in any case, together with the value, which the read itself does not fetch.
    Value,
}

/// How well the leases of a node have paid lately.
#[derive(Debug, Default)]
pub(super) struct Payoff {
    balance: i16,
    draw: u32,
}

impl Payoff {
    pub(super) fn on_hit(&mut self) {
        self.balance = BALANCE_MAX.min(self.balance + 2);
    }

    pub(super) fn on_recall(&mut self) {
        self.balance = (-BALANCE_MAX).max(self.balance - 1);
    }

    /// What the next read without a cached value asks for.
    pub(super) fn wish(&mut self) -> Option<Wish> {
        // Steps of the golden ratio fall into no rhythm with a client's loop.
        self.draw = self.draw.wrapping_add(0x9e37_79b9);
        if self.draw < u32::MAX / SAMPLED_ONE_IN {
            Some(Wish::Any)
        } else {
            (self.balance >= 0).then_some(Wish::Live)
        }
    }
}

/// Standing grants add to the work of each write. Where writes are many, the reads must make up for that.
#[derive(Debug, Default)]
pub(super) struct StandingPayoff {
    since: Uptime,
    changes_before: u64,
    reads: u64,
    rests: bool,
}

impl StandingPayoff {
    /// Returns whether they pay. The store has had so many `changes` since its start.
    pub(super) fn on_read(&mut self, changes: u64, now: Uptime) -> bool {
        if now >= self.since + JUDGED_EVERY {
            let count = changes.saturating_sub(self.changes_before);
            let are_many = u128::from(count) > CHANGES_PER_MS_FREE * (now - self.since).as_millis();
            *self = Self {
                since: now,
                changes_before: changes,
                reads: 0,
                rests: are_many && count > CHANGES_PER_READ * self.reads,
            };
        }
        self.reads += 1;
        !self.rests
    }
}

const JUDGED_EVERY: Duration = Duration::from_millis(250);
const CHANGES_PER_MS_FREE: u128 = 20;
const CHANGES_PER_READ: u64 = 2;

const BALANCE_MAX: i16 = 256;
/// One read in this many is a sample. Samples find out whether leases pay again, and which missing keys are read all the
/// time.
const SAMPLED_ONE_IN: u32 = 16;
