//! All settings of a node in one file, with defaults, checks and messages.
//!
//! One table (`settings.rs`) defines the type, default, limits and description of every key;
//! parsing, `config default` and all messages are generated from it. Loading is pure: text in,
//! settings or the full list of problems out. Only [`Sources::read`] accesses the file system and
//! the environment, and only a host name as a listener is looked up. This module does not know what the settings are used for.

mod addresses;
mod cache;
mod check;
mod kept;
mod key;
mod keyspaces;
mod listen_list;
mod load;
mod log_filter;
mod problem;
mod render;
mod rules;
mod secret;
mod settings;
mod source;
mod table;
#[cfg(test)]
mod tests;
mod value;

pub use cache::CacheDatabases;
pub use keyspaces::PrefixRule;
pub use listen_list::ListenList;
pub use load::Checked;
pub use log_filter::LogFilter;
pub use problem::{ConfigErrors, Fault, Place, Problem, Warning};
pub use secret::Secret;
pub use settings::{Settings, TlsFiles};
pub use source::Sources;
pub use value::{
    ClusterMode, HintSync, LogFormat, MemorySize, OnLoss, OnShutdown, Persist, Replies, ValueLimit,
};
