//! Which reads ask for a lease: all of them, for as long as hits outweigh recalls.

/// What a read asks of the homes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// A lease if the key exists. A missing one is usually about to be written.
    Live,
    /// A lease in any case.
    Any,
    /// The same with the value, which the read itself does not fetch.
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

    /// What the next read without a copy asks for.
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

const BALANCE_MAX: i16 = 256;
/// These reads find out whether leases pay again, and which missing keys are read all the time.
const SAMPLED_ONE_IN: u32 = 16;
