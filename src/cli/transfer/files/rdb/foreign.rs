//! Skips what Quorate does not hold. An RDB file has no lengths for values, so their structure has to be followed.

use super::codes::{module_op_code, types};
use super::primitives::RdbInput;
use crate::cli::transfer::files::input::damaged;

/// Each version of streams adds fields to the one before it.
pub(super) fn skip_stream(code: u8, input: &mut RdbInput<'_>) -> anyhow::Result<()> {
    let has_counters = code >= types::STREAM_LIST_PACKS_2;
    // Blocks of entries, each with its first ID.
    each(input, |input| {
        input.skip_string().and_then(|()| input.skip_string())
    })?;
    input.skip_lengths(if has_counters { 8 } else { 3 })?;
    // Consumer groups.
    each(input, |input| {
        input.skip_string()?;
        input.skip_lengths(if has_counters { 3 } else { 2 })?;
        // Pending entries, with the time and the count of their deliveries.
        each(input, |input| {
            input
                .skip(ID_BYTES + TIME_BYTES)
                .and_then(|()| input.skip_lengths(1))
        })?;
        // Consumers, with their times and pending entries.
        each(input, |input| {
            input.skip_string()?;
            input.skip(TIME_BYTES * (1 + u64::from(code >= types::STREAM_LIST_PACKS_3)))?;
            each(input, |input| input.skip(ID_BYTES))
        })?;
        if code >= STREAM_5 {
            // Entries that were rejected.
            each(input, |input| input.skip(ID_BYTES))?;
        }
        Ok(())
    })?;
    if code >= types::STREAM_LIST_PACKS_4 {
        // Idempotent producers and their entries, between two settings and two counters.
        input.skip_lengths(2)?;
        each(input, |input| {
            input.skip_string()?;
            each(input, |input| {
                input.skip_string().and_then(|()| input.skip_lengths(2))
            })
        })?;
        input.skip_lengths(2)?;
    }
    Ok(())
}

pub(super) fn skip_array(input: &mut RdbInput<'_>) -> anyhow::Result<()> {
    let count = input.length()?;
    let has_cursor = input.length()? == 1;
    input.skip_lengths(has_cursor.into())?;
    (0..count).try_for_each(|_| {
        input.skip_lengths(1)?;
        match input.length()? {
            0 | 3 => input.skip_string(),
            1 | 2 => input.skip(8),
            _ => Err(damaged("an array has an element of an unknown kind")),
        }
    })
}

/// A value of a module, or its own data.
pub(super) fn skip_module(input: &mut RdbInput<'_>) -> anyhow::Result<()> {
    input.skip_lengths(1)?;
    skip_module_fields(input)
}

/// What modules have attached to the next key.
pub(super) fn skip_metadata(input: &mut RdbInput<'_>) -> anyhow::Result<()> {
    each(input, |input| {
        input.skip(4).and_then(|()| skip_module_fields(input))
    })
}

fn skip_module_fields(input: &mut RdbInput<'_>) -> anyhow::Result<()> {
    loop {
        match input.length()? {
            module_op_code::EOF => return Ok(()),
            module_op_code::SINT | module_op_code::UINT => input.skip_lengths(1)?,
            module_op_code::FLOAT => input.skip(4)?,
            module_op_code::DOUBLE => input.skip(8)?,
            module_op_code::STRING => input.skip_string()?,
            _ => return Err(damaged("a module has a field of an unknown kind")),
        }
    }
}

/// Reads a count, and skips so many items. Each takes bytes of the file, so a wrong count ends with it.
fn each(
    input: &mut RdbInput<'_>,
    skip: impl Fn(&mut RdbInput<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    (0..input.length()?).try_for_each(|_| skip(input))
}

/// The types of Redis 8.8.
pub(super) const STREAM_5: u8 = 27;
pub(super) const ARRAY: u8 = 28;
const ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;
