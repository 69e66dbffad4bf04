//! Counts what the commands of a script or a transaction add, so that it stops at a limit before memory runs out.

use super::sets::MultiKeySets;
use super::{MultiKeyCommand, MultiKeyOperation, States};
use crate::{Context, Reply};
use quorate_core::model::WriteRole;

impl MultiKeyCommand {
    /// See [`Update::certain_growth`](crate::Update::certain_growth).
    #[must_use]
    pub fn certain_growth(&self) -> usize {
        if let MultiKeyOperation::One(update) = &self.operation {
            update.certain_growth()
        } else {
            0
        }
    }

    /// Runs the command by `apply`, and counts what it adds.
    pub(super) fn counted(
        &self,
        states: &mut States,
        context: Context<'_>,
        apply: impl FnOnce(&mut States) -> Reply,
    ) -> Reply {
        let bounds = context.bounds;
        let is_counted = bounds.written_bytes.is_some() || bounds.headroom.is_limited();
        let Some(mut role) = self.role().filter(|_| is_counted) else {
            return apply(states);
        };
        let mut keys = self.ring_keys(states.database());
        keys.sort_unstable();
        keys.dedup();
        let before = Vec::from_iter(keys.iter().map(|key| {
            states
                .get_stored(key)
                .map_or_default(|state| (state.footprint(), state.fresh_bytes))
        }));
        let reply = apply(states);
        let arguments = if role == WriteRole::Producer && keys.len() == 1 {
            self.bytes()
        } else {
            0
        };
        let gives = matches!(
            self.operation,
            MultiKeyOperation::Rename(_) | MultiKeyOperation::Copy(..) | MultiKeyOperation::Move(_)
        );
        let mut growth = states.growth;
        if growth.is_working {
            role = role.min(WriteRole::Worker);
        }
        growth.role = growth.role.max(Some(role));
        for (key, (before, fresh_before)) in keys.iter().zip(before) {
            let Some(state) = states.of_mut(key) else {
                continue;
            };
            let added = state.footprint().saturating_sub(before);
            growth.added += added;
            growth.freed += before.saturating_sub(state.footprint());
            growth.fresh = growth.fresh.saturating_sub(fresh_before);
            if !(gives && state.is_given()) {
                state.add_fresh(added.max(arguments));
            }
            growth.fresh += state.fresh_bytes;
        }
        states.growth = growth;
        match bounds.written_bytes {
            Some(bytes_max) if growth.fresh > bytes_max => {
                Reply::writes_too_much(growth.fresh, bytes_max)
            }
            Some(_) | None => reply,
        }
    }

    /// Checks that the whole values which the command combines fit into memory, and asks for all that are on other nodes.
    pub(super) fn gather_operands(
        &self,
        states: &mut States,
        context: Context<'_>,
    ) -> Result<(), Reply> {
        use MultiKeyOperation as O;
        let combines = matches!(
            self.operation,
            O::Get
                | O::HllCount
                | O::HllMerge
                | O::Bits(_)
                | O::Ranked(_)
                | O::Sets(MultiKeySets::Combine(..) | MultiKeySets::Count(_))
        );
        if !combines {
            return Ok(());
        }
        // The first key of a write is its target.
        let mut sources = Vec::from_iter(self.keys.iter().skip((!self.is_read()).into()));
        sources.sort_unstable();
        sources.dedup();
        context.check_read(
            sources
                .iter()
                .map(|key| states.get(key).map_or_default(|state| state.held_bytes()))
                .sum(),
        )?;
        if sources.len() > FEW_OPERANDS {
            sources.iter().for_each(|key| drop(states.with_value(key)));
        }
        Ok(())
    }
}

/// A command with so few operands asks for each when it needs it: it may do without the largest.
const FEW_OPERANDS: usize = 8;
