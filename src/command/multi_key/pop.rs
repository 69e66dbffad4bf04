//! `LMPOP` and `ZMPOP`: pop from the first of several keys that has a value.

use bytes::Bytes;

use super::super::number::score_text;
use super::super::{
    Call, CommandError, Context, DataCommand, End, Host, ListUpdate, Reply, Show, SortedSetUpdate,
    Update,
};
use super::{MultiKeyOperation, States, apply_one, keys_from};
use quorate_core::model::{Kind, Score};

/// Replies with the key and what `pop` has removed from it.
pub(super) fn apply(
    pop: &Update,
    keys: &[Bytes],
    states: &mut States,
    host: &mut Host,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    for key in keys {
        if states.get(key)?.is_missing() {
            continue;
        }
        return Ok(with_key(key, apply_one(pop, key, states, host, context)?));
    }
    Ok(Reply::NoArray)
}

/// The reply for what was removed from one key.
#[expect(clippy::wildcard_enum_match_arm, reason = "errors pass through")]
pub(super) fn with_key(key: &Bytes, reply: Reply) -> Reply {
    let popped = match reply {
        Reply::Entries(popped) if !popped.is_empty() => popped,
        Reply::Entries(_) => return Reply::NoArray,
        // From a sorted set that does not exist.
        Reply::Array(none) if none.is_empty() => return Reply::NoArray,
        other => return other,
    };
    let popped = if popped.show == Show::Pairs {
        // Unlike those of `ZPOPMIN`, the pairs are nested in RESP2 too.
        let pairs = popped.entries().map(|(member, score)| {
            let score = Score::decode(score).map_or_default(score_text);
            Reply::Array(vec![
                Reply::Bulk(popped.share(member)),
                Reply::Decimal(score),
            ])
        });
        Reply::Array(pairs.collect())
    } else {
        Reply::Entries(popped)
    };
    Reply::Array(vec![Reply::Bulk(key.clone()), popped])
}

/// `LMPOP numkeys key... LEFT | RIGHT [COUNT count]`, and `ZMPOP` with `MIN | MAX`
pub(crate) fn many(call: Call<'_>, kind: Kind) -> Result<DataCommand<'_>, CommandError> {
    let (keys, pop) = arguments(call, kind)?;
    Ok(MultiKeyOperation::Pop(pop).on(keys))
}

pub(super) fn arguments(call: Call<'_>, kind: Kind) -> Result<(Vec<Bytes>, Update), CommandError> {
    let keys = keys(call)?;
    let count = || count(call, 3 + keys.len()).map(Some);
    let pop = match call.upper(2 + keys.len()).as_slice() {
        end if kind == Kind::List => ListUpdate::Pop(End::parse(end)?, count()?).into(),
        end @ (b"MIN" | b"MAX") => SortedSetUpdate::Pop(end == b"MAX", count()?).into(),
        _ => return Err(CommandError::Syntax),
    };
    Ok((keys, pop))
}

fn keys(call: Call<'_>) -> Result<Vec<Bytes>, CommandError> {
    match usize::try_from(call.integer(1).unwrap_or(0)).unwrap_or(0) {
        0 => Err(CommandError::NoKeys),
        count if count > call.len() - 3 => Err(CommandError::Syntax),
        count => keys_from(call, 2, count),
    }
}

/// The optional `COUNT` at this position, which ends the command.
fn count(call: Call<'_>, place: usize) -> Result<u64, CommandError> {
    let left = call.len() - place;
    if left == 0 {
        return Ok(1);
    }
    if left == 1 || call.upper(place) != b"COUNT" {
        return Err(CommandError::Syntax);
    }
    match call.count(place + 1) {
        Ok(Some(count @ 1..)) if left == 2 => Ok(count),
        Ok(Some(1..)) => Err(CommandError::Syntax),
        Ok(_) | Err(_) => Err(CommandError::NoCount),
    }
}
