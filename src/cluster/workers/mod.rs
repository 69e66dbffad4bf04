//! Background tasks that each node runs for itself.

pub mod clock_probe;
pub mod evictor;
pub mod lead_file;
pub mod notifier;
pub mod purger;
pub mod sweeper;
