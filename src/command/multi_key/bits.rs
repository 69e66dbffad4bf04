//! `BITOP`.

use std::collections::HashSet;

use bytes::Bytes;

use super::super::{Call, CommandError, Context, DataCommand, Held, Reply};
use super::{MultiKeyOperation, States, in_time, keys_from};
use quorate_core::model::Kind;

/// How the bits of strings are combined. The first key gets the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MultiKeyBits {
    And,
    Or,
    Xor,
    Not,
}

impl MultiKeyBits {
    pub(super) fn apply(
        self,
        keys: &[Bytes],
        states: &mut States,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        let Some((target, sources)) = keys.split_first() else {
            return Ok(Reply::Nil);
        };
        let sources = states.strings(sources, |states, key| states.with_value(key)?.string());
        let sources = sources.map(|value| value.map(Option::unwrap_or_default));
        let sources: Vec<Bytes> = sources.collect::<Result<_, Reply>>()?;
        let is_repeated = keys.iter().collect::<HashSet<_>>().len() < keys.len();
        let combined = self.of(&sources, is_repeated.then_some(context))?;
        let length = combined.len();
        let target = states.get(target)?;
        if length > context.grown_string_bytes_max() {
            return Err(Reply::too_long(context.grown_string_bytes_max()));
        }
        if length > 0 {
            target.set(Some(Held {
                value: combined.into(),
                kind: Kind::String,
                expires_at: None,
            }));
        } else if target.known().is_some() {
            target.set(None);
        }
        Ok(Reply::integer(length))
    }

    /// Missing bytes of shorter strings are zero. `limited`: there is a time limit.
    fn of(self, sources: &[Bytes], limited: Option<Context<'_>>) -> Result<Vec<u8>, Reply> {
        let length = sources.iter().map(Bytes::len).max().unwrap_or(0);
        let Some((first, others)) = sources.split_first() else {
            return Ok(Vec::new());
        };
        let mut combined = first.to_vec();
        combined.resize(length, 0);
        for other in others {
            limited.map_or(Ok(()), in_time)?;
            let rest = std::iter::repeat(&0);
            for (byte, other) in combined.iter_mut().zip(other.iter().chain(rest)) {
                match self {
                    Self::And => *byte &= other,
                    Self::Or => *byte |= other,
                    Self::Xor => *byte ^= other,
                    Self::Not => {}
                }
            }
        }
        if self == Self::Not {
            combined.iter_mut().for_each(|byte| *byte = !*byte);
        }
        Ok(combined)
    }
}

/// `BITOP AND | OR | XOR | NOT key key...`
pub(crate) fn combine(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let multi_key = match call.upper(1).as_slice() {
        b"AND" => MultiKeyBits::And,
        b"OR" => MultiKeyBits::Or,
        b"XOR" => MultiKeyBits::Xor,
        b"NOT" if call.len() != 4 => return Err(CommandError::BitsNot),
        b"NOT" => MultiKeyBits::Not,
        _ => return Err(CommandError::Syntax),
    };
    let keys = keys_from(call, 2, call.len() - 2)?;
    Ok(MultiKeyOperation::Bits(multi_key).on(keys))
}
