//! Commands that need no quorum on one key: whole databases, lists of keys and channels, surveys and the use of a key.

mod databases;
mod keyspace;
mod queries;
mod scripts;
mod survey;
mod usage;

pub use self::databases::Databases;
pub use self::keyspace::{KeyPage, Keyspace, PAGE_RECEIVED_BYTES_MAX};
pub use self::queries::answer_channel_query;
pub(crate) use self::scripts::ScriptQueries;
pub use self::survey::{RingKeys, RingSurvey};
pub use self::usage::key_usage;
