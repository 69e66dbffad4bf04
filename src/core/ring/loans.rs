//! The partitions that stand-ins keep while most of their homes are away. `docs/design/loans.md` has the argument.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::{HlcTime, NodeTag, PartitionId};

/// What a ring remembers whose members need permits, so that it can lend partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loans {
    /// Every member is known to have stored an epoch that demands permits. Until then no loan begins.
    pub are_known: bool,
    /// Each partition is in at most one of these.
    pub open: Vec<Loan>,
}

/// Partitions that were lent together, and are at the same stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loan {
    /// Who serves the partitions.
    pub stage: LoanStage,
    /// The epoch in which this stage began.
    pub changed_in: u64,
    /// The epoch in which the keepers began to serve; 0 before that.
    pub opened_in: u64,
    /// No home has decided anything newer. A key without a later record is unknown.
    pub since: HlcTime,
    /// The keepers of each partition, which act as its homes. There are none while the loan is closing.
    pub keepers: BTreeMap<PartitionId, Vec<NodeTag>>,
}

/// How far a loan is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoanStage {
    /// Nobody serves: the ring makes sure that the absent homes have stopped.
    Closing,
    /// The keepers serve.
    Lent,
    /// Nobody serves: the homes copy what the keepers hold.
    Returning,
}

impl Loan {
    /// The first stage of a loan of these partitions, which begins in this epoch.
    pub fn closing(epoch: u64, partitions: impl Iterator<Item = PartitionId>) -> Self {
        Self {
            stage: LoanStage::Closing,
            changed_in: epoch,
            opened_in: 0,
            since: HlcTime(0),
            keepers: partitions
                .map(|partition| (partition, Vec::new()))
                .collect(),
        }
    }

    /// Takes these partitions out of the loan, as one that enters `stage` in this epoch.
    #[must_use]
    pub fn split_off(
        &mut self,
        partitions: &BTreeSet<PartitionId>,
        stage: LoanStage,
        epoch: u64,
    ) -> Self {
        let keepers = self
            .keepers
            .extract_if(.., |partition, _| partitions.contains(partition))
            .collect();
        Self {
            stage,
            changed_in: epoch,
            keepers,
            ..*self
        }
    }
}

impl Loans {
    /// Drops the loans without partitions, and joins those that a return has split in vain.
    pub(super) fn tidy(&mut self) {
        let mut open = Vec::<Loan>::new();
        for mut loan in self.open.drain(..).filter(|loan| !loan.keepers.is_empty()) {
            let is_rest = |other: &&mut Loan| {
                other.opened_in == loan.opened_in
                    && [other.stage, loan.stage] == [LoanStage::Lent; 2]
            };
            match open.iter_mut().find(is_rest) {
                Some(rest) => rest.keepers.append(&mut loan.keepers),
                None => open.push(loan),
            }
        }
        self.open = open;
    }

    /// Forgets the keepers that are no members any more. What only they held is lost.
    pub(super) fn retain_keepers(&mut self, stays: impl Fn(NodeTag) -> bool) {
        for loan in &mut self.open {
            loan.keepers.retain(|_, keepers| {
                keepers.retain(|keeper| stays(*keeper));
                !keepers.is_empty()
            });
        }
        self.tidy();
    }
}
