//! The streams of connections, and the memory for their input and output.

pub(crate) mod budget;
pub(crate) mod inputs;
pub(crate) mod metered;
pub(crate) mod output;
pub(crate) mod read_ahead;
pub(crate) mod socket;
pub(crate) mod unread;
