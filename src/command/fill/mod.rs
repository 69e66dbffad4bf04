//! `QUORATE FETCH`, `FILL`, `ABANDON` and `INVALIDATE`: their syntax, and the updates that a coordinator builds them from.

pub(super) mod parse;
pub(super) mod update;

#[cfg(test)]
mod tests;
