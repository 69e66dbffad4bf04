//! `DUMP` and `RESTORE`: whole values as payloads in the format of Redis.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::expiry::Unit;
use super::expiry_arg::ExpiryArg;
use crate::facts::{Cost, Events, Input, Returns, Touched, UpdateFacts};
use crate::{Call, CommandError, Context, DataCommand, Held, Reply, State, rdb};
use quorate_core::resp::integer;

/// An operation on a whole value as a payload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PayloadUpdate {
    /// `DUMP`
    #[serde(rename = "d")]
    Dump,
    /// `RESTORE`
    #[serde(rename = "r")]
    Restore(Box<Restore>),
}

/// The arguments of `RESTORE`. Redis reports an existing key before a wrong TTL or payload, so the home checks these.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    #[serde(deserialize_with = "quorate_core::msgpack::shared")]
    pub(crate) payload: Bytes,
    /// `Ok(None)`: the key does not expire.
    expiry: Result<Option<ExpiryArg>, WrongTtl>,
    replaces: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum WrongTtl {
    #[serde(rename = "i")]
    NotAnInteger,
    #[serde(rename = "n")]
    Negative,
    #[serde(rename = "l")]
    TooLong,
}

impl PayloadUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use UpdateFacts as F;
        match self {
            Self::Dump => F::read(0)
                .touching(Touched::All)
                .returning(Returns::Payload)
                .doing(Cost::Measuring),
            Self::Restore(restore) => F::producer(restore.payload.len(), &[])
                .causing(Events::Restore)
                .depending_on(Input::Metadata)
                .doing(Cost::Restoring),
        }
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        match self {
            Self::Dump => {
                state.drop_if_expired(context.now);
                let Some(held) = state.whole() else {
                    return Ok(Reply::Nil);
                };
                let payload = rdb::dump(&held, context.now, context.lead);
                Ok(Reply::Bulk(payload.ok_or_else(Reply::wrong_type)?.into()))
            }
            Self::Restore(restore) => restore.apply(state, context),
        }
    }
}

impl Restore {
    fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        if !self.replaces && !state.is_missing() {
            return Err(Reply::error("BUSYKEY Target key name already exists."));
        }
        let expiry = self.expiry.map_err(WrongTtl::reply)?;
        let expires_at = expiry.map(|at| at.moment(context.now, context.lead));
        let held = rdb::restore(&self.payload, context.into())?;
        match held.and_then(|held| Held { expires_at, ..held }.unless_expired(context.now)) {
            Some(held) => state.set(Some(held)),
            None => _ = state.delete(),
        }
        Ok(Reply::Ok)
    }
}

impl WrongTtl {
    fn reply(self) -> Reply {
        Reply::Error(match self {
            Self::NotAnInteger => CommandError::NotAnInteger.to_string(),
            Self::Negative => "ERR Invalid TTL value, must be >= 0".to_owned(),
            Self::TooLong => CommandError::InvalidExpire("restore").to_string(),
        })
    }
}

/// `DUMP key`
pub(crate) fn dump(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(PayloadUpdate::Dump)
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]`
///
/// The last two are only checked: each home learns for itself how a key is used.
pub(crate) fn restore(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let mut replaces = false;
    let mut unit = Unit::MILLIS;
    let mut has_idle_time = false;
    let mut has_frequency = false;
    let mut place = 4;
    while place < call.len() {
        let has_argument = place + 1 < call.len();
        match call.upper(place).as_slice() {
            b"REPLACE" => replaces = true,
            b"ABSTTL" => unit = Unit::MILLIS.since_1970(),
            b"IDLETIME" if has_argument && !has_frequency => {
                place += 1;
                if call.integer(place)? < 0 {
                    return Err(CommandError::Fixed(WRONG_IDLE_TIME));
                }
                has_idle_time = true;
            }
            b"FREQ" if has_argument && !has_idle_time => {
                place += 1;
                if u8::try_from(call.integer(place)?).is_err() {
                    return Err(CommandError::Fixed(WRONG_FREQUENCY));
                }
                has_frequency = true;
            }
            _ => return Err(CommandError::Syntax),
        }
        place += 1;
    }
    call.update(PayloadUpdate::Restore(Box::new(Restore {
        payload: call.bytes(3),
        expiry: expiry(call.word(2), unit),
        replaces,
    })))
}

fn expiry(ttl: &[u8], unit: Unit) -> Result<Option<ExpiryArg>, WrongTtl> {
    match integer(ttl).ok_or(WrongTtl::NotAnInteger)? {
        ..0 => Err(WrongTtl::Negative),
        0 => Ok(None),
        1.. => unit
            .read(ttl, "restore")
            .map(Some)
            .map_err(|_| WrongTtl::TooLong),
    }
}

const WRONG_IDLE_TIME: &str = "ERR Invalid IDLETIME value, must be >= 0";
const WRONG_FREQUENCY: &str = "ERR Invalid FREQ value, must be >= 0 and <= 255";
