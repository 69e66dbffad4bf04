//! What the server remembers between commands, for one connection and for all.

pub(crate) mod acl_log;
pub(crate) mod levels;
pub(crate) mod listening;
pub(crate) mod login;
pub(crate) mod password;
pub(crate) mod pause;
pub(crate) mod scripts;
pub(crate) mod session;
pub(crate) mod topology;
pub(crate) mod watch_list;
pub(crate) mod written;
