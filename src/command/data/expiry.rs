//! The expiry of values: `EXPIRE`, `TTL`, `PERSIST` and similar commands, and the expiry options of
//! `SET`.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::expiry_arg::ExpiryArg;
use crate::error::lossy;
use crate::facts::{Events, UpdateFacts};
use crate::{
    Call, CommandError, Context, DataCommand, KeyEvent, MetadataQuery, Reply, State, TtlFormat,
};
use quorate_core::model::{Lead, Millis};
use quorate_core::resp::integer;

/// A change of the expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpiryUpdate {
    /// `EXPIRE` and similar commands
    #[serde(rename = "e")]
    Expire(ExpiryArg, ExpireCondition),
    /// `PERSIST`
    #[serde(rename = "p")]
    Persist,
}

/// The conditions for a change of the expiry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireCondition {
    /// `XX`: only if there is an expiry; `NX`: only if there is none.
    pub has_expiry: Option<bool>,
    /// `GT`, `LT`
    pub only: Option<Only>,
}

/// In which direction the expiry may be changed. No expiry counts as later than any time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Only {
    /// `GT`
    #[serde(rename = "g")]
    Later,
    /// `LT`
    #[serde(rename = "l")]
    Earlier,
}

/// The unit of an expiry argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unit {
    is_seconds: bool,
    is_moment: bool,
}

impl Unit {
    /// Seconds from now.
    pub(crate) const SECONDS: Self = Self {
        is_seconds: true,
        is_moment: false,
    };
    /// Milliseconds from now.
    pub(crate) const MILLIS: Self = Self {
        is_seconds: false,
        is_moment: false,
    };

    /// Converts the unit to one for a point in time, counted since 1970 instead of from now.
    pub(crate) const fn since_1970(self) -> Self {
        Self {
            is_moment: true,
            ..self
        }
    }

    /// The unit of an option's argument; `None` if it is not an expiry option.
    fn of_option(upper: &[u8]) -> Option<Self> {
        Some(match upper {
            b"EX" => Self::SECONDS,
            b"PX" => Self::MILLIS,
            b"EXAT" => Self::SECONDS.since_1970(),
            b"PXAT" => Self::MILLIS.since_1970(),
            _ => return None,
        })
    }

    /// Parses an argument with this unit. It must be positive, as for `SET`.
    pub(super) fn read_positive(
        self,
        argument: &[u8],
        command: &'static str,
    ) -> Result<ExpiryArg, CommandError> {
        match integer(argument) {
            Some(..=0) => Err(CommandError::InvalidExpire(command)),
            _ => self.read(argument, command),
        }
    }

    /// Parses an argument with this unit.
    pub(crate) fn read(
        self,
        argument: &[u8],
        command: &'static str,
    ) -> Result<ExpiryArg, CommandError> {
        let number = integer(argument).ok_or(CommandError::NotAnInteger)?;
        let ms = match self.is_seconds {
            true => number.checked_mul(1_000),
            false => Some(number),
        };
        // Larger values would overflow 64 bits when the current time is added.
        let ms = ms.filter(|&ms| self.is_moment || ms <= i64::MAX - NOW_MS_MAX);
        let ms = ms.ok_or(CommandError::InvalidExpire(command))?;
        Ok(match self.is_moment {
            true => ExpiryArg::At(ms),
            false => ExpiryArg::After(ms),
        })
    }
}

/// The expiry option of `SET` or `GETEX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpiryOption<'a> {
    unit: Unit,
    argument: &'a [u8],
}

impl<'a> ExpiryOption<'a> {
    /// Reads the option at this position. Different expiry options cannot be combined, but the same one may be
    /// repeated, as in Redis.
    pub(crate) fn at(
        place: usize,
        call: Call<'a>,
        before: Option<Self>,
    ) -> Result<Self, CommandError> {
        let unit = Unit::of_option(&call.upper(place)).ok_or(CommandError::Syntax)?;
        let argument = call.args.get(place + 1).ok_or(CommandError::Syntax)?;
        match before {
            Some(before) if before.unit != unit => Err(CommandError::Syntax),
            _ => Ok(Self { unit, argument }),
        }
    }

    pub(crate) fn read(self, command: &'static str) -> Result<ExpiryArg, CommandError> {
        self.unit.read_positive(self.argument, command)
    }
}

impl ExpiryUpdate {
    #[inline(always)]
    pub(crate) const fn facts(self) -> UpdateFacts<'static> {
        use {KeyEvent as E, UpdateFacts as F};
        match self {
            Self::Expire(at, _) => F {
                // A time in the future deletes nothing.
                keeps_placeholder: matches!(at, ExpiryArg::After(1..)),
                ..F::consumer(0, &[]).causing(Events::ExpireOr(&[]))
            },
            Self::Persist => F::consumer(0, &[E::Persist]),
        }
    }

    pub(crate) fn apply(self, state: &mut State, context: Context<'_>) -> Reply {
        let Some(known) = state.known() else {
            return Reply::Integer(0);
        };
        let result = self.result(known.expires_at, context.now, context.lead);
        if let Some(expires_at) = result {
            state.expire(expires_at, context.now);
        }
        result.is_some().into()
    }

    /// The expiry of a value that had this one before; `None`: a condition is not met.
    #[must_use]
    pub fn result(self, before: Option<Millis>, now: Millis, lead: Lead) -> Option<Option<Millis>> {
        match self {
            Self::Persist => before.map(|_| None),
            Self::Expire(at, condition) => {
                let at = at.moment(now, lead);
                condition.is_met(before, at).then_some(Some(at))
            }
        }
    }
}

impl ExpireCondition {
    /// Whether no condition is set, so that the expiry is always changed.
    pub(crate) fn is_none(self) -> bool {
        self == Self::default()
    }

    pub(crate) fn is_met(self, before: Option<Millis>, at: Millis) -> bool {
        let has_expiry = self.has_expiry.is_none_or(|has| has == before.is_some());
        let is_allowed = match self.only {
            None => true,
            Some(Only::Later) => before.is_some_and(|before| at > before),
            Some(Only::Earlier) => before.is_none_or(|before| at < before),
        };
        has_expiry && is_allowed
    }
}

/// `EXPIRE key time [NX | XX | GT | LT]...` and similar commands
pub(crate) fn expire<'a>(call: Call<'a>, unit: Unit) -> Result<DataCommand<'a>, CommandError> {
    let condition = condition(call, 3..call.len())?;
    let at = unit.read(call.word(2), call.kind.name())?;
    call.update(ExpiryUpdate::Expire(at, condition))
}

/// The conditions in these arguments.
pub(crate) fn condition(
    call: Call<'_>,
    places: Range<usize>,
) -> Result<ExpireCondition, CommandError> {
    let mut nx = false;
    let mut xx = false;
    let mut gt = false;
    let mut lt = false;
    for place in places {
        match call.upper(place).as_slice() {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            _ => return Err(CommandError::Unsupported(lossy(call.word(place)))),
        }
    }
    if nx && (xx || gt || lt) {
        return Err(CommandError::ExpireOptions("NX and XX, GT or LT"));
    }
    if gt && lt {
        return Err(CommandError::ExpireOptions("GT and LT"));
    }
    Ok(ExpireCondition {
        has_expiry: (nx || xx).then_some(xx),
        only: match (gt, lt) {
            (true, _) => Some(Only::Later),
            (_, true) => Some(Only::Earlier),
            _ => None,
        },
    })
}

/// `PERSIST key`
pub(crate) fn persist(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(ExpiryUpdate::Persist)
}

/// `TTL key` and similar commands
pub(crate) fn ttl(call: Call<'_>, format: TtlFormat) -> Result<DataCommand<'_>, CommandError> {
    call.update(MetadataQuery::Ttl(format))
}

/// The year 5138, later than any realistic clock.
const NOW_MS_MAX: i64 = 100_000_000_000_000;
