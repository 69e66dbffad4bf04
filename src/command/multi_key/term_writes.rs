//! What the groups of a term have written, as changes of the values that it has locked.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::States;
use crate::Write;

/// One write for each key, however many groups have changed it.
#[derive(Debug, Clone, Default)]
pub struct TermWrites(pub BTreeMap<Bytes, Write>);

impl TermWrites {
    /// Adds the changes of a group. The states then count as unchanged.
    pub fn add(&mut self, states: &mut States) {
        for (key, state, base) in states.changed_mut() {
            // A `DEL` of a key that is missing by now adds nothing to an earlier write.
            if state.is_changed() || !self.0.contains_key(key) {
                self.0.insert(key.clone(), state.to_write(base));
            }
            state.on_commit();
        }
    }
}
