//! `PFADD` and `PFCOUNT`. A HyperLogLog is a string in the format of Redis, so it can be copied in both directions.

mod estimate;
pub(crate) mod format;

use serde::{Deserialize, Serialize};

use self::format::{Registers, Sketch};
use crate::facts::{Cost, Returns, Touched, UpdateFacts};
use crate::{Call, CommandError, Context, DataCommand, KeyEvent, Reply, State};
use quorate_core::model::Packed;

/// An operation on a HyperLogLog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HllUpdate {
    /// `PFADD`
    #[serde(rename = "a")]
    Add(Packed),
    /// `PFCOUNT`
    #[serde(rename = "c")]
    Count,
}

impl HllUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        let facts = match self {
            Self::Add(elements) => F::producer(elements.bytes(), &[E::PfAdd]),
            Self::Count => F::read(0).returning(Returns::Short),
        };
        facts.touching(Touched::All).doing(Cost::Hashing)
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        match (self, Sketch::of(state)?) {
            (Self::Count, None) => Ok(Reply::Integer(0)),
            (Self::Count, Some(sketch)) => Ok(Reply::integer(match sketch.cached_count() {
                Some(count) => count,
                None => sketch.registers()?.estimate(),
            })),
            (Self::Add(elements), Some(sketch)) if sketch.is_dense() => {
                let edits = sketch.raised(elements.iter());
                for (at, byte) in &edits {
                    state.write_at(*at, &[*byte], context)?;
                }
                Ok((!edits.is_empty()).into())
            }
            (Self::Add(elements), sketch) => {
                let mut is_changed = sketch.is_none();
                let mut registers =
                    sketch.map_or_else(|| Ok(Registers::default()), |sketch| sketch.registers())?;
                for element in elements.iter() {
                    is_changed |= registers.add(element);
                }
                if is_changed {
                    state.rewrite(&registers.encode(), context)?;
                }
                Ok(is_changed.into())
            }
        }
    }
}

/// `PFADD key [element...]`
pub(crate) fn add(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HllUpdate::Add(call.args.pack(2)))
}
