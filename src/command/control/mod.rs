//! Commands on the connection, the server, channels and scripts.

pub(crate) mod acl;
pub(crate) mod connection;
pub(crate) mod help;
pub(crate) mod pubsub;
pub(crate) mod scripting;
pub(crate) mod server;
pub(crate) mod topology;
pub(crate) mod tracking;
pub(crate) mod transactions;
