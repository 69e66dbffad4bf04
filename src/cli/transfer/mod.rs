//! `quorate import`, `export` and `verify`: copy and compare keys between servers and files. All are ordinary Redis clients,
//! and know nothing of the ring. They hold one batch of keys at a time. A large value waits in a temporary file.

mod argument_list;
mod backups;
mod completeness;
mod export;
mod files;
mod fingerprint;
mod follow;
mod import;
mod key_copy;
mod login;
mod moment;
mod progress;
mod ring_history;
mod ring_watch;
mod scope;
mod server;
mod source;
mod source_args;
mod stream_copy;
mod stream_pages;
mod target;
mod topology;
mod values;
mod verify;
mod write_gate;

pub use export::{ExportArgs, export};
#[cfg(any(debug_assertions, feature = "testing"))]
pub use files::count_keys;
pub use import::{ImportArgs, import};
pub use verify::{VerifyArgs, verify};
