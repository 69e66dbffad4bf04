//! All settings of a node in one file, with defaults, checks and messages.
//!
//! One table (`settings.rs`) defines the type, default, limits and description of every key;
//! parsing, `config default` and all messages are generated from it. Loading is pure: text in,
//! settings or the full list of problems out. Only [`Sources::read`] accesses the file system and
//! the environment. This module does not know what the settings are used for.

mod check;
mod conflict;
mod key;
mod load;
mod problem;
mod render;
mod rules;
mod settings;
mod source;
mod table;
#[cfg(test)]
mod tests;
mod units;
mod value;

pub use conflict::ConflictKeyspace;
pub use load::Checked;
pub use problem::{ConfigErrors, Fault, Place, Problem, Warning};
pub use settings::{Settings, TlsFiles};
pub use source::Sources;
pub use units::{ByteSize, UnitError};
pub use value::{
    EvictionKeyspace, HintSync, HostPort, Keyspace, LogFormat, MemorySize, OnShutdown,
    PipelineOrder, Replies, SloppyKeyspace,
};
