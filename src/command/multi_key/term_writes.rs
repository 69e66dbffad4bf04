//! What the groups of a term have written, as changes of the values that it has locked.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::States;
use crate::{Write, WrittenValue};
use quorate_core::model::HlcTime;

/// One write for each key, however many groups have changed it.
#[derive(Debug, Clone, Default)]
pub struct TermWrites(pub BTreeMap<Bytes, Write>);

impl TermWrites {
    /// Adds the changes of a group that has begun at this time. The states then count as unchanged.
    pub fn add(&mut self, states: &mut States, begun: HlcTime) {
        for (key, state, base) in states.changed_mut() {
            let earlier = self.0.get(key);
            let replaced_at = match earlier {
                _ if state.is_remote() => None,
                _ if state.is_replaced() => Some(begun),
                Some(Write::Replace(at, _)) => Some(*at),
                Some(_) | None => None,
            };
            let is_no_value = |write: &Write| matches!(write, Write::Replace(_, Some(value)) if *value == WrittenValue::NO_VALUE);
            let write = match replaced_at {
                None => state.to_write(base),
                // A `DEL` of a missing key is no change for `WATCH`.
                Some(at) if !state.is_changed() && earlier.is_none_or(is_no_value) => {
                    Write::Replace(at, Some(WrittenValue::NO_VALUE))
                }
                Some(at) => {
                    Write::Replace(at, state.whole().map(|held| WrittenValue::new(held, false)))
                }
            };
            self.0.insert(key.clone(), write);
            state.on_commit();
        }
    }
}
