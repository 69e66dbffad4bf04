//! `PFMERGE`, and `PFCOUNT` of several keys.

use bytes::Bytes;

use super::{MultiKeyOperation, States, in_time, keys_from};
use crate::data::hyperloglog::format::{Registers, Sketch};
use crate::{Call, CommandError, Context, DataCommand, HllUpdate, Reply};

pub(super) fn count_in(
    keys: &[Bytes],
    states: &mut States,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    Ok(Reply::integer(union(keys, states, context)?.estimate()))
}

pub(super) fn merge_in(
    keys: &[Bytes],
    states: &mut States,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    let merged = union(keys, states, context)?.encode();
    states.with_value(&keys[0])?.rewrite(&merged, context)?;
    Ok(Reply::Ok)
}

fn union(keys: &[Bytes], states: &mut States, context: Context<'_>) -> Result<Registers, Reply> {
    // Without an early return, so that all remote values are fetched together.
    for key in keys {
        drop(states.with_value(key));
    }
    let mut all = Registers::default();
    for key in keys {
        in_time(context)?;
        if let Some(sketch) = Sketch::of(states.with_value(key)?)? {
            all.merge(&sketch.registers()?);
        }
    }
    Ok(all)
}

/// `PFCOUNT key...`
pub(crate) fn count(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    match call.len() - 1 {
        1 => call.update(HllUpdate::Count),
        keys => Ok(MultiKeyOperation::HllCount.on(keys_from(call, 1, keys)?)),
    }
}

/// `PFMERGE key [key...]`
pub(crate) fn merge(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    Ok(MultiKeyOperation::HllMerge.on(keys_from(call, 1, call.len() - 1)?))
}

/// The number of keys whose sketches can be merged in less than a millisecond.
pub(super) const KEYS_AT_ONCE: usize = 16;
