//! Which nodes hold which keys: partitions, placement, the ring as one node sees it, the member table.
//!
//! This module does not use time or sockets, and does not detect failures.

mod content;
mod loans;
mod losses;
mod partitions;
mod placement;
mod record;
mod table;
mod view;

pub use loans::{Loan, LoanStage, Loans};
pub use losses::{Emptied, LossState, Losses};
pub use partitions::{Partitions, RingError};
pub use placement::{Candidate, Placement};
pub use record::{Difference, FORCED_AHEAD, RingMember, RingRecord, VOTERS_MAX, free_place};
pub use table::{MemberEntry, MemberTable, TableError};
pub use view::{
    Member, MemberState, Phase, RingParams, Role, Share, UNDECIDED, View, epoch_of, replaced_home,
};
