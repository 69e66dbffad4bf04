//! Scripts in Lua 5.1. They run on the state of one key, with limits on steps, time, memory and the
//! size of the reply.

#![cfg_attr(
    feature = "scripts",
    expect(
        clippy::wildcard_enum_match_arm,
        reason = "most types of Lua's values and errors are treated alike"
    )
)]

#[cfg(feature = "scripts")]
mod bit;
#[cfg(feature = "scripts")]
mod calls;
mod confined;
#[cfg(feature = "scripts")]
mod convert;
mod error;
#[cfg(feature = "scripts")]
mod fault;
#[cfg(test)]
#[cfg(feature = "scripts")]
mod hostile;
#[cfg(feature = "scripts")]
mod json;
#[cfg(feature = "scripts")]
mod json_settings;
mod known;
#[cfg(feature = "scripts")]
mod library;
#[cfg_attr(
    not(feature = "scripts"),
    expect(dead_code, reason = "only scripts are limited")
)]
mod limit;
#[cfg(feature = "scripts")]
mod machine;
#[cfg_attr(
    not(feature = "scripts"),
    expect(dead_code, reason = "only scripts are metered")
)]
mod meter;
#[cfg(feature = "scripts")]
mod msgpack;
#[cfg(feature = "scripts")]
mod pattern;
#[cfg(feature = "scripts")]
mod redis;
#[cfg(feature = "scripts")]
mod run;
#[cfg(feature = "scripts")]
mod shebang;
mod source;
#[cfg(feature = "scripts")]
mod structs;
#[cfg(feature = "scripts")]
mod tally;
#[cfg(test)]
#[cfg(feature = "scripts")]
mod tests;

pub use self::error::ScriptError;
pub use self::known::KnownScripts;
pub use self::limit::script_bytes_max;
pub use self::limit::{Ended, Limit, Pace, Watch};
#[cfg(feature = "scripts")]
pub(super) use self::run::{run, run_on_one};
#[cfg(feature = "scripts")]
pub use self::shebang::check as check_script;
pub use self::source::Script;

/// Checks whether a script can be run.
#[cfg(not(feature = "scripts"))]
pub fn check_script(_: &[u8]) -> Result<(), ScriptError> {
    Ok(())
}

#[cfg(not(feature = "scripts"))]
pub(super) fn run_on_one(
    _: &Script,
    _: &mut super::State,
    _: &mut super::Host,
    _: super::Context<'_>,
) -> super::Reply {
    super::Reply::error(NO_SCRIPTS)
}

/// Refuses a script on several keys, because this build has no scripts.
#[cfg(not(feature = "scripts"))]
pub(super) fn run(
    _: &Script,
    _: &[bytes::Bytes],
    _: &mut super::States,
    _: &mut super::Host,
    _: super::Context<'_>,
) -> super::Reply {
    super::Reply::error(NO_SCRIPTS)
}

#[cfg(not(feature = "scripts"))]
const NO_SCRIPTS: &str = "ERR this node was built without scripts";

/// The name of a script: the SHA-1 of its source, as 40 hexadecimal digits.
#[must_use]
pub fn script_name(source: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, source);
    let digits = digest
        .as_ref()
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}
