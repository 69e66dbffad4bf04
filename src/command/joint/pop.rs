//! `LMPOP` and `ZMPOP`: pop from the first of several keys that has a value.

use bytes::Bytes;

use super::super::number::score_text;
use super::super::{
    Call, CommandError, Context, DataCommand, End, Host, ListUpdate, Reply, Show, SortedSetUpdate,
    Update,
};
use super::{JointOperation, States, apply_one, keys_from};
use crate::model::Score;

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
        let reply = apply_one(pop, key, states, host, context)?;
        let Reply::Entries(popped) = reply else {
            return Err(reply);
        };
        let popped = if popped.show == Show::Pairs {
            // Unlike those of `ZPOPMIN`, the pairs are nested in RESP2 too.
            let pairs = popped.entries().map(|(member, score)| {
                let score = Score::decode(score).map(score_text).unwrap_or_default();
                Reply::Array(vec![
                    Reply::Bulk(popped.share(member)),
                    Reply::Decimal(score),
                ])
            });
            Reply::Array(pairs.collect())
        } else {
            Reply::Entries(popped)
        };
        return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), popped]));
    }
    Ok(Reply::NoArray)
}

/// `LMPOP numkeys key... LEFT | RIGHT [COUNT count]`
pub(in crate::command) fn of_lists(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let keys = keys(call)?;
    let end = End::parse(call.word(2 + keys.len()))?;
    let pop = ListUpdate::Pop(end, Some(count(call, 3 + keys.len())?));
    Ok(JointOperation::Pop(pop.into()).on(keys))
}

/// `ZMPOP numkeys key... MIN | MAX [COUNT count]`
pub(in crate::command) fn of_sorted_sets(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let keys = keys(call)?;
    let is_max = match call.upper(2 + keys.len()).as_slice() {
        b"MIN" => false,
        b"MAX" => true,
        _ => return Err(CommandError::Syntax),
    };
    let pop = SortedSetUpdate::Pop(is_max, Some(count(call, 3 + keys.len())?));
    Ok(JointOperation::Pop(pop.into()).on(keys))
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
