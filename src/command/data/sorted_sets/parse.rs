//! The arguments of the commands on sorted sets.

use super::super::sets::picked;
use super::SortedSetUpdate;
use super::add::{AddOptions, Compared, Existing};
use super::selection::{NameBound, Page, ScoreBound, Selection};
use crate::{Call, CommandError, DataCommand, Picked, ScanPage};

type Parsed<'a> = Result<DataCommand<'a>, CommandError>;

/// What the range of a command consists of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    /// Ranks.
    Rank,
    /// Scores.
    Score,
    /// Names.
    Name,
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member...`
pub(crate) fn add(call: Call<'_>) -> Parsed<'_> {
    let mut options = AddOptions::default();
    let mut is_increment = false;
    let mut first = 2;
    let mut has_both = false;
    let mut compares_both = false;
    while first < call.len() {
        match call.upper(first).as_slice() {
            b"NX" => has_both |= options.only.replace(Existing::No) == Some(Existing::Yes),
            b"XX" => has_both |= options.only.replace(Existing::Yes) == Some(Existing::No),
            b"GT" => {
                let before = options.compared.replace(Compared::Greater);
                compares_both |= before == Some(Compared::Less);
            }
            b"LT" => {
                let before = options.compared.replace(Compared::Less);
                compares_both |= before == Some(Compared::Greater);
            }
            b"CH" => options.counts_changed = true,
            b"INCR" => is_increment = true,
            _ => break,
        }
        first += 1;
    }
    let words = call.len() - first;
    if words == 0 || !words.is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    if has_both {
        return Err(CommandError::ExpireOptions("XX and NX"));
    }
    if compares_both || (options.compared.is_some() && options.only == Some(Existing::No)) {
        return Err(CommandError::ExpireOptions("GT, LT, and/or NX"));
    }
    match is_increment {
        true if words > 2 => Err(CommandError::SingleIncrement),
        true => call.update(SortedSetUpdate::Increment(
            options,
            call.bytes(first),
            call.bytes(first + 1),
        )),
        false => call.update(SortedSetUpdate::Add(options, call.args.pack(first))),
    }
}

/// `ZINCRBY key number member`
pub(crate) fn increment(call: Call<'_>) -> Parsed<'_> {
    let options = AddOptions::default();
    call.update(SortedSetUpdate::Increment(
        options,
        call.bytes(2),
        call.bytes(3),
    ))
}

/// `ZREM key member...`
pub(crate) fn remove(call: Call<'_>) -> Parsed<'_> {
    call.update(SortedSetUpdate::Remove(call.args.pack(2)))
}

/// `ZSCORE key member`
pub(crate) fn score(call: Call<'_>) -> Parsed<'_> {
    call.update(SortedSetUpdate::Score(call.bytes(2)))
}

/// `ZMSCORE key member...`
pub(crate) fn scores(call: Call<'_>) -> Parsed<'_> {
    call.update(SortedSetUpdate::Scores(call.args.pack(2)))
}

/// `ZCARD key`
pub(crate) fn length(call: Call<'_>) -> Parsed<'_> {
    call.update(SortedSetUpdate::Length)
}

/// `ZCOUNT key min max`, `ZLEXCOUNT`
pub(crate) fn count(call: Call<'_>, by: By) -> Parsed<'_> {
    call.update(SortedSetUpdate::Count(selection(call, by, 2, 3)?))
}

/// `ZRANK key member [WITHSCORE]`, `ZREVRANK`
pub(crate) fn rank(call: Call<'_>, is_reversed: bool) -> Parsed<'_> {
    let with_score = match (call.len(), call.upper(3).as_slice()) {
        (3, _) => false,
        (4, b"WITHSCORE") => true,
        _ => return Err(CommandError::Syntax),
    };
    call.update(SortedSetUpdate::Rank {
        member: call.bytes(2),
        is_reversed,
        with_score,
    })
}

/// `ZRANGE key start end [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(crate) fn range(call: Call<'_>) -> Parsed<'_> {
    range_of(call, None, None)
}

/// `ZREVRANGE key start end [WITHSCORES]`, and similar commands for scores and names.
pub(crate) fn range_by(call: Call<'_>, by: By, is_reversed: bool) -> Parsed<'_> {
    range_of(call, Some(by), Some(is_reversed))
}

fn range_of(call: Call<'_>, by: Option<By>, is_reversed: Option<bool>) -> Parsed<'_> {
    let (selection, page) = selected(call, by, is_reversed)?;
    call.update(SortedSetUpdate::Range(selection, page))
}

/// The members in a range, and which of them are shown. The arguments are those of `ZRANGE`, if `by` and
/// `is_reversed` are `None`.
pub(crate) fn selected(
    call: Call<'_>,
    by: Option<By>,
    is_reversed: Option<bool>,
) -> Result<(Selection, Page), CommandError> {
    let mut chosen = by;
    let mut page = Page::default();
    let mut place = 4;
    page.is_reversed = is_reversed.unwrap_or(false);
    while place < call.len() {
        match call.upper(place).as_slice() {
            b"WITHSCORES" => page.with_scores = true,
            b"LIMIT" if place + 2 < call.len() => {
                page.limit = Some((call.integer(place + 1)?, call.integer(place + 2)?));
                place += 2;
            }
            b"REV" if is_reversed.is_none() && !page.is_reversed => page.is_reversed = true,
            b"BYSCORE" if chosen.is_none() => chosen = Some(By::Score),
            b"BYLEX" if chosen.is_none() => chosen = Some(By::Name),
            _ => return Err(CommandError::Syntax),
        }
        place += 1;
    }
    let by = chosen.unwrap_or(By::Rank);
    if by == By::Rank {
        match page.limit.take() {
            // As in Redis, which cannot tell it from no limit.
            None | Some((_, -1)) => {}
            Some(_) => return Err(CommandError::RangeOptions(NO_LIMIT)),
        }
    }
    if by == By::Name && page.with_scores {
        return Err(CommandError::RangeOptions(NO_SCORES));
    }
    let selection = match (by, page.is_reversed) {
        (By::Rank, true) => Selection::RanksFromEnd(call.integer(2)?, call.integer(3)?),
        // The greater end comes first.
        (_, true) => selection(call, by, 3, 2)?,
        (_, false) => selection(call, by, 2, 3)?,
    };
    Ok((selection, page))
}

/// `ZREMRANGEBYRANK key start end`, `ZREMRANGEBYSCORE`, `ZREMRANGEBYLEX`
pub(crate) fn remove_range(call: Call<'_>, by: By) -> Parsed<'_> {
    call.update(SortedSetUpdate::RemoveRange(selection(call, by, 2, 3)?))
}

fn selection(call: Call<'_>, by: By, begin: usize, end: usize) -> Result<Selection, CommandError> {
    let begin = call.word(begin);
    let end = call.word(end);
    Ok(match by {
        By::Rank => Selection::Ranks(call.integer(2)?, call.integer(3)?),
        By::Score => Selection::Scores(ScoreBound::parse(begin)?, ScoreBound::parse(end)?),
        By::Name => Selection::Names(NameBound::parse(begin)?, NameBound::parse(end)?),
    })
}

/// `ZPOPMIN key [count]`, `ZPOPMAX`
pub(crate) fn pop(call: Call<'_>, is_max: bool) -> Parsed<'_> {
    match call.len() {
        ..=3 => call.update(SortedSetUpdate::Pop(is_max, call.count(2)?)),
        _ => Err(CommandError::Syntax),
    }
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub(crate) fn random(call: Call<'_>) -> Parsed<'_> {
    let (picked, with_scores) = picked_with(call, b"WITHSCORES")?;
    call.update(SortedSetUpdate::Pick(picked, with_scores))
}

/// The arguments of a command that returns random entries, with their values if there is this option.
pub(crate) fn picked_with(call: Call<'_>, option: &[u8]) -> Result<(Picked, bool), CommandError> {
    let picked = picked(call)?;
    match call.len() {
        ..=3 => Ok((picked, false)),
        4 if call.upper(3) == option => Ok((picked, true)),
        _ => Err(CommandError::Syntax),
    }
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count]`
pub(crate) fn scan(call: Call<'_>) -> Parsed<'_> {
    call.update(SortedSetUpdate::Scan(ScanPage::of(call)?))
}

const NO_LIMIT: &str = "LIMIT is only supported in combination with either BYSCORE or BYLEX";
const NO_SCORES: &str = "WITHSCORES not supported in combination with BYLEX";
