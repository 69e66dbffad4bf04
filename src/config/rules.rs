//! Checks of single values, beyond their type and limits.

use thiserror::Error;

use quorate_core::model::NodeId;

/// What is wrong with a value.
#[derive(Debug, Error)]
pub(super) enum BrokenRule {
    #[error("it must be 1 to 63 of a-z A-Z 0-9 . _ -")]
    Name,
    #[error("it must be at most 253 of a-z A-Z 0-9 . _ -")]
    Zone,
    #[error("it must be a power of two")]
    PowerOfTwo,
}

/// The largest command, as a multiple of `max_value_bytes`: a command with several values (such as MSET) is buffered
/// until it is complete.
pub(super) const COMMAND_VALUES: u64 = 4;

/// Names that appear in certificates follow the rule for node names.
#[expect(
    clippy::ptr_arg,
    reason = "the table passes a reference to the type of the key"
)]
pub(super) fn name(name: &String) -> Result<(), BrokenRule> {
    match name.parse::<NodeId>() {
        Ok(_) => Ok(()),
        Err(_) => Err(BrokenRule::Name),
    }
}

/// Like a name, but it may be empty, or as long as that of a host.
pub(super) fn zone(text: &String) -> Result<(), BrokenRule> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
    (text.len() <= 253 && text.as_bytes().iter().all(is_allowed)).ok_or(BrokenRule::Zone)
}

/// The partition of a key is the top bits of its hash.
pub(super) fn power_of_two(number: &u32) -> Result<(), BrokenRule> {
    if number.is_power_of_two() {
        return Ok(());
    }
    Err(BrokenRule::PowerOfTwo)
}
