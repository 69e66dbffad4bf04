//! `QUORATE SGET`, `SSET` and `SDEL`: commands on values with siblings.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::expiry::ExpiryOption;
use super::expiry_arg::ExpiryArg;
use crate::facts::{Cost, Returns, Touched, UpdateFacts};
use crate::{Call, CommandError, DataCommand, KeyEvent};

/// An operation on the siblings of a key. The coordinator carries it out, without consensus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiblingsUpdate {
    /// `SGET`
    #[serde(rename = "g")]
    Get,
    /// `SSET`: the context, the value and its expiry.
    #[serde(rename = "s")]
    Put(Bytes, Bytes, Option<ExpiryArg>),
    /// `SDEL`: the context.
    #[serde(rename = "d")]
    Remove(Bytes),
}

impl SiblingsUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        let facts = match self {
            Self::Get => F::read(0),
            Self::Put(context, value, _) => F::producer(context.len() + value.len(), &[E::Set]),
            Self::Remove(context) => F::consumer(context.len(), &[E::Del]),
        };
        facts
            .touching(Touched::All)
            .returning(Returns::Part)
            .doing(Cost::Negligible)
    }
}

/// `QUORATE SGET key | SSET key context value [EX s | PX ms | EXAT s | PXAT ms] | SDEL key context`. `None`: it is
/// another subcommand.
pub(crate) fn parse(call: Call<'_>) -> Result<Option<DataCommand<'_>>, CommandError> {
    let update = match (call.upper(1).as_slice(), call.len()) {
        (b"SGET", 3) => SiblingsUpdate::Get,
        (b"SSET", 5) => SiblingsUpdate::Put(call.bytes(3), call.bytes(4), None),
        (b"SSET", 7) => {
            let expiry = ExpiryOption::at(5, call, None)?.read("quorate|sset")?;
            SiblingsUpdate::Put(call.bytes(3), call.bytes(4), Some(expiry))
        }
        (b"SDEL", 4) => SiblingsUpdate::Remove(call.bytes(3)),
        (b"SGET" | b"SSET" | b"SDEL", _) => return Err(call.subcommand_arity()),
        _ => return Ok(None),
    };
    let key = call.key(2)?;
    let update = update.into();
    Ok(Some(DataCommand::Update { key, update }))
}

/// The reply if the key is in another keyspace.
pub(crate) const NO_SIBLINGS: &str =
    "ERR this key has no siblings: set keyspace_conflict = [\"PREFIX=siblings\"] on all nodes";
