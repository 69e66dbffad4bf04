//! Parses the commands on the consumer groups of a stream, and `XINFO`.

use super::operation::{
    Claim, Delivered, GroupName, GroupOperation, GroupStart, StreamOperation, StreamUpdate,
};
use super::parse::{Parsed, at_least_zero, entry_id, ids_from, interval, position, unless_zero};
use crate::error::lossy;
use crate::{Call, CommandError, DataCommand};
use quorate_core::model::EntryId;

/// `XGROUP CREATE | SETID | DESTROY | CREATECONSUMER | DELCONSUMER key group ...`
pub(crate) fn group(call: Call<'_>) -> Parsed<'_> {
    use GroupOperation as G;
    let operation = match (call.upper(1).as_slice(), call.len()) {
        (b"CREATE", 5..) => {
            let (start, creates) = group_start(call, 8, entry_id)?;
            G::Create(start, creates)
        }
        (b"SETID", 5..) => match group_start(call, 7, |word| position(word, 0))? {
            (_, true) => return Err(wrong_options(call, "XGROUP")),
            (start, false) => G::Move(start),
        },
        (b"DESTROY", 4) => G::Destroy,
        (b"CREATECONSUMER", 5) => G::AddConsumer(call.bytes(4)),
        (b"DELCONSUMER", 5) => G::RemoveConsumer(call.bytes(4)),
        (b"CREATE" | b"SETID" | b"DESTROY" | b"CREATECONSUMER" | b"DELCONSUMER", _) => {
            return Err(call.subcommand_arity());
        }
        _ => return Err(call.unknown_subcommand()),
    };
    on_group(call, 2, operation)
}

/// `XINFO STREAM key [FULL [COUNT count]]`, `XINFO GROUPS key`, `XINFO CONSUMERS key group`
pub(crate) fn info(call: Call<'_>) -> Parsed<'_> {
    let operation = match (call.upper(1).as_slice(), call.len()) {
        (b"STREAM", 3) => StreamOperation::Info(None),
        (b"STREAM", 4) if call.upper(3) == b"FULL" => StreamOperation::Info(Some(SHOWN_ENTRIES)),
        (b"STREAM", 6) if call.upper(3) == b"FULL" && call.upper(4) == b"COUNT" => {
            let count = u64::try_from(call.integer(5)?).unwrap_or(SHOWN_ENTRIES);
            StreamOperation::Info(Some(unless_zero(count)))
        }
        (b"STREAM", 4..) => return Err(wrong_options(call, "XINFO")),
        (b"GROUPS", 3) => StreamOperation::Groups,
        (b"CONSUMERS", 4) => return on_group(call, 2, GroupOperation::Consumers),
        (b"STREAM" | b"GROUPS" | b"CONSUMERS", _) => return Err(call.subcommand_arity()),
        _ => return Err(call.unknown_subcommand()),
    };
    Ok(DataCommand::Update {
        key: call.key(2)?,
        update: StreamUpdate::from(operation).into(),
    })
}

/// `XACK key group id...`
pub(crate) fn acknowledge(call: Call<'_>) -> Parsed<'_> {
    on_group(call, 1, GroupOperation::Acknowledge(ids_from(call, 3)))
}

/// `XPENDING key group [[IDLE ms] first last count [consumer]]`
pub(crate) fn pending(call: Call<'_>) -> Parsed<'_> {
    match call.len() {
        3 => return on_group(call, 1, GroupOperation::Summary),
        6..=9 => {}
        _ => return Err(CommandError::Syntax),
    }
    let (idle_min, first) = match call.upper(3) == b"IDLE" {
        true => (at_least_zero(call.integer(4)?), 5),
        false => (0, 3),
    };
    if call.len() < first + 3 {
        return Err(CommandError::Syntax);
    }
    let count = at_least_zero(call.integer(first + 2)?);
    let interval = interval([call.word(first), call.word(first + 1)], count)?;
    let consumer = (call.len() > first + 3).then(|| call.bytes(first + 3));
    on_group(
        call,
        1,
        GroupOperation::Pending(interval, idle_min, consumer),
    )
}

/// `XCLAIM key group consumer ms id... [IDLE ms] [TIME ms] [RETRYCOUNT count] [FORCE] [JUSTID] [DELETED] [LASTID id]`
pub(crate) fn claim(call: Call<'_>) -> Parsed<'_> {
    let mut claim = claimant(call, "ERR Invalid min-idle-time argument for XCLAIM")?;
    let ids = call.args.from(5).iter();
    let ids = Vec::from_iter(ids.map_while(|word| EntryId::parse(word, 0)));
    let mut places = 5 + ids.len()..call.len();
    while let Some(place) = places.next() {
        let number = |error| call.integer(place + 1).or(Err(CommandError::Stream(error)));
        match call.upper(place).as_slice() {
            b"FORCE" => claim.is_forced = true,
            b"DELETED" if claim.is_forced && claim.shows_only_ids => claim.takes_deleted = true,
            b"JUSTID" => claim.shows_only_ids = true,
            b"IDLE" if places.next().is_some() => {
                let ms = number("ERR Invalid IDLE option argument for XCLAIM")?;
                claim.delivered = Some(Delivered::Ago(ms));
            }
            b"TIME" if places.next().is_some() => {
                let ms = number("ERR Invalid TIME option argument for XCLAIM")?;
                claim.delivered = Some(Delivered::At(ms));
            }
            b"RETRYCOUNT" if places.next().is_some() => {
                let count = number("ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                claim.deliveries = u64::try_from(count).ok();
            }
            b"LASTID" if places.next().is_some() => claim.last = entry_id(call.word(place + 1))?,
            _ => return Err(CommandError::ClaimOption(shown(call.word(place)))),
        }
    }
    on_group(call, 1, GroupOperation::Claim(claim, ids))
}

/// `XAUTOCLAIM key group consumer ms first [COUNT count] [JUSTID]`
pub(crate) fn claim_idle(call: Call<'_>) -> Parsed<'_> {
    let mut claim = claimant(call, "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let mut interval = interval([call.word(5), b"+"], CLAIMED_ENTRIES)?;
    let mut places = 6..call.len();
    while let Some(place) = places.next() {
        match call.upper(place).as_slice() {
            b"JUSTID" => claim.shows_only_ids = true,
            b"COUNT" if places.next().is_some() => match call.integer(place + 1) {
                Ok(count @ 1..=CLAIMED_MAX) => interval.count = at_least_zero(count),
                Ok(_) | Err(_) => return Err(CommandError::Stream("ERR COUNT must be > 0")),
            },
            _ => return Err(CommandError::Syntax),
        }
    }
    on_group(
        call,
        1,
        GroupOperation::AutoClaim(claim, interval.first, interval.count),
    )
}

fn claimant(call: Call<'_>, error: &'static str) -> Result<Claim, CommandError> {
    Ok(Claim {
        consumer: call.bytes(3),
        idle_min: at_least_zero(call.integer(4).or(Err(CommandError::Stream(error)))?),
        ..Claim::default()
    })
}

/// `id | $ [MKSTREAM] [ENTRIESREAD count]`. Returns whether `MKSTREAM` is there, too.
fn group_start(
    call: Call<'_>,
    words_max: usize,
    parse_id: fn(&[u8]) -> Result<EntryId, CommandError>,
) -> Result<(GroupStart, bool), CommandError> {
    let mut read = None;
    let mut creates = false;
    let mut places = 5..call.len();
    while let Some(place) = places.next() {
        match call.upper(place).as_slice() {
            b"MKSTREAM" => creates = true,
            b"ENTRIESREAD" if places.next().is_some() => match call.integer(place + 1)? {
                ..-1 => {
                    return Err(CommandError::Stream(
                        "ERR value for ENTRIESREAD must be positive or -1",
                    ));
                }
                count => read = u64::try_from(count).ok(),
            },
            _ => return Err(wrong_options(call, "XGROUP")),
        }
    }
    if call.len() > words_max {
        return Err(wrong_options(call, "XGROUP"));
    }
    let after = (call.word(4) != b"$")
        .then(|| parse_id(call.word(4)))
        .transpose()?;
    Ok((GroupStart { after, read }, creates))
}

/// An operation on the group whose key is at this place, and whose name follows.
fn on_group(call: Call<'_>, place: usize, operation: GroupOperation) -> Parsed<'_> {
    let key = call.key(place)?;
    let name = GroupName {
        key: call.bytes(place),
        group: call.bytes(place + 1),
    };
    let update = StreamUpdate::from(StreamOperation::Group(name, operation)).into();
    Ok(DataCommand::Update { key, update })
}

fn wrong_options(call: Call<'_>, command: &'static str) -> CommandError {
    let name = shown(call.word(1));
    CommandError::SubcommandOrArity { command, name }
}

fn shown(word: &[u8]) -> String {
    lossy(&word[..word.len().min(128)])
}

/// The defaults of `COUNT`.
const SHOWN_ENTRIES: u64 = 10;
const CLAIMED_ENTRIES: u64 = 100;
/// As in Redis.
const CLAIMED_MAX: i64 = i64::MAX / 16;
