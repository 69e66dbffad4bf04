//! The budget for hedged requests.
//!
//! Dean and Barroso, *The Tail at Scale* (2013): a request that takes longer than the 95th percentile
//! is also sent to another replica. A budget limits these extra requests, so that they do not slow down
//! a cluster that is slow as a whole.

use std::sync::atomic::{AtomicU32, Ordering};

/// How many more requests may be hedged.
#[derive(Debug)]
pub struct Hedging {
    credit: AtomicU32,
}

impl Default for Hedging {
    fn default() -> Self {
        Self {
            credit: AtomicU32::new(HEDGE_COST),
        }
    }
}

impl Hedging {
    /// Reads have begun: each adds a little to the budget.
    pub(crate) fn earn(&self, reads: usize) {
        let earned = reads.min(CREDIT_MAX as usize) as u32;
        if self.credit.load(Ordering::Relaxed) < CREDIT_MAX {
            self.credit.fetch_add(earned, Ordering::Relaxed);
        }
    }

    /// Spends the budget of one hedged request. `false` if there is not enough.
    pub(crate) fn take(&self) -> bool {
        let spend = |credit: u32| credit.checked_sub(HEDGE_COST);
        self.credit
            .try_update(Ordering::Relaxed, Ordering::Relaxed, spend)
            .is_ok()
    }

    /// Returns the budget of a hedged request that was not needed.
    pub(crate) fn give_back(&self) {
        self.credit.fetch_add(HEDGE_COST, Ordering::Relaxed);
    }
}

/// One hedged request per twenty reads: at most 5 % extra requests.
const HEDGE_COST: u32 = 20;
/// At most 100 hedged requests are saved up while there are no slow reads.
const CREDIT_MAX: u32 = 100 * HEDGE_COST;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedges_are_at_most_a_twentieth_of_the_reads() {
        let hedging = Hedging::default();
        let mut hedges = 0;
        for _ in 0..10_000 {
            hedging.earn(1);
            hedges += usize::from(hedging.take());
        }
        assert!((400..=501).contains(&hedges), "{hedges}");
    }
}
