//! The loans of a ring, as an operator reads them.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use quorate_core::ring::{LoanStage, View};

/// The partitions that stand-ins keep.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoanReport {
    /// How many partitions are lent.
    pub partitions: usize,
    /// The lent share of all partitions, in percent.
    pub percent: usize,
    /// The homes of lent partitions that this node does not reach.
    pub away: Vec<String>,
}

impl LoanReport {
    /// `None`: nothing is lent.
    #[must_use]
    pub fn of(view: &View) -> Option<Self> {
        let loans = view
            .loans()
            .iter()
            .filter(|loan| loan.stage != LoanStage::Closing);
        let lent = Vec::from_iter(loans.flat_map(|loan| loan.keepers.keys()));
        let homes = lent
            .iter()
            .flat_map(|partition| view.own_homes(**partition));
        let away = homes
            .filter_map(|home| view.member(*home))
            .filter(|home| !home.reachable);
        let away = BTreeSet::from_iter(away.map(|home| &home.id));
        (!lent.is_empty()).then(|| Self {
            partitions: lent.len(),
            percent: (100 * lent.len()).div_ceil(view.params().partitions.count() as usize),
            away: away.iter().map(ToString::to_string).collect(),
        })
    }

    /// How to end the loan.
    #[must_use]
    pub fn advice(&self) -> String {
        match self.away.join(" ").as_str() {
            "" => "the homes are back, and the loan ends once they and the keepers have their data: wait".to_owned(),
            names => format!(
                "start or reconnect {}, and the loan ends by itself. If they are lost for good, `quorate ring remove --force {names}` \
                 ends it, and keeps what was written meanwhile",
                self.away.join(", ")
            ),
        }
    }
}

impl fmt::Display for LoanReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} partitions ({} % of the keys) are on loan to stand-ins. SET works there, and so does everything on a key that was set \
             since; other kept keys give errors, and other cache keys are missing",
            self.partitions, self.percent
        )
    }
}
