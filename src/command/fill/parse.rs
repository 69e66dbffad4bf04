//! The syntax and the limits of the commands.

use std::ops::Range;
use std::time::Duration;

use crate::{Args, Call, CommandError};
use quorate_core::model::{FillId, TagList, check_key_name};
use quorate_core::resp::integer;

/// A command on computed values. A token is `None` if it is malformed, and is then refused like any wrong one.
#[derive(Debug, Clone, Copy)]
pub enum FillCommand<'a> {
    /// `QUORATE FETCH`
    Fetch(FetchArgs<'a>),
    /// `QUORATE FILL`
    Fill(FillArgs<'a>),
    /// `QUORATE ABANDON`: the key and the token.
    Abandon(&'a [u8], Option<FillId>),
    /// `QUORATE INVALIDATE`, with the names of keys or tags.
    Invalidate(Invalidated, Args<'a>),
}

/// The arguments of `QUORATE FETCH`.
#[derive(Debug, Clone, Copy)]
pub struct FetchArgs<'a> {
    /// The key.
    pub key: &'a [u8],
    /// How long no other caller gets the fill token.
    pub exclusive_for: Duration,
    /// How long to wait for another caller's value.
    pub wait: Duration,
    /// The tags of a value that this caller computes.
    pub tags: Args<'a>,
}

/// The arguments of `QUORATE FILL`.
#[derive(Debug, Clone, Copy)]
pub struct FillArgs<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The fill token.
    pub token: Option<FillId>,
    /// The value.
    pub value: &'a [u8],
    /// For how many milliseconds the value is fresh.
    pub fresh_ms: u64,
    /// For how many more milliseconds the value is returned as stale.
    pub stale_ms: u64,
}

/// What `QUORATE INVALIDATE` ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invalidated {
    /// `KEYS`
    Keys,
    /// `SOFT KEYS`
    Freshness,
    /// `TAGS`
    Tags,
}

impl FillCommand<'_> {
    /// The error in `MULTI` or a script. Each of these commands takes several requests, and may wait for another client, so
    /// it cannot be part of an atomic step.
    pub const NOT_ATOMIC: &'static str = "ERR QUORATE FETCH, FILL, ABANDON and INVALIDATE cannot be used in MULTI or a script: \
        use a pipeline without a transaction";
}

impl FetchArgs<'_> {
    /// The default of the `LEASE` option: how long no other caller gets the fill token.
    pub const EXCLUSIVE_FOR: Duration = Duration::from_secs(10);
    /// The default wait, in multiples of the `LEASE` time. It outlasts a holder of the fill token that dies, and the one
    /// that takes over.
    pub const TURNS_WAITED: u32 = 2;

    /// How long a fill token is accepted.
    #[must_use]
    pub fn token_life(&self) -> Duration {
        10 * self.exclusive_for
    }
}

/// `None`: it is another subcommand of `QUORATE`.
pub(crate) fn parse(call: Call<'_>) -> Result<Option<FillCommand<'_>>, CommandError> {
    let is = |name| has_word(call.args, 1, name);
    Ok(Some(match call.len() {
        3.. if is("fetch") => FillCommand::Fetch(fetch(call)?),
        7 | 9 if is("fill") => FillCommand::Fill(fill(call)?),
        4 if is("abandon") => FillCommand::Abandon(call.key(2)?, FillId::parse(call.word(3))),
        4.. if is("invalidate") => invalidate(call)?,
        _ if ["fetch", "fill", "abandon", "invalidate"]
            .into_iter()
            .any(is) =>
        {
            return Err(call.subcommand_arity());
        }
        _ => return Ok(None),
    }))
}

/// The positions of the keys of `QUORATE INVALIDATE`.
pub(crate) fn invalidated_key_places(args: Args<'_>) -> Range<usize> {
    match invalidated(args) {
        Some((Invalidated::Keys | Invalidated::Freshness, places)) => places,
        Some((Invalidated::Tags, _)) | None => 0..0,
    }
}

/// The positions of the tags of any subcommand of `QUORATE`.
pub(crate) fn tag_places(args: Args<'_>) -> Range<usize> {
    if has_word(args, 1, "fetch") {
        let option = (3..args.len())
            .step_by(2)
            .find(|place| has_word(args, *place, "tags"));
        option
            .and_then(|place| counted(args, place + 1))
            .unwrap_or(0..0)
    } else if has_word(args, 1, "invalidate")
        && let Some((Invalidated::Tags, places)) = invalidated(args)
    {
        places
    } else {
        0..0
    }
}

/// `QUORATE FETCH key [LEASE ms] [WAIT ms] [TAGS n tag...]`
fn fetch(call: Call<'_>) -> Result<FetchArgs<'_>, CommandError> {
    let mut exclusive_for = None;
    let mut wait = None;
    let mut tags = None;
    let mut place = 3;
    while place < call.len() {
        let is = |name| place + 1 < call.len() && has_word(call.args, place, name);
        let time = |what, least| {
            within(call.integer(place + 1)?, what, least, TIME_MS_MAX).map(Duration::from_millis)
        };
        if tags.is_none() && is("tags") {
            let places = counted(call.args, place + 1).ok_or(CommandError::Syntax)?;
            within(
                places.len(),
                "the number of tags",
                0,
                TagList::TAGS_MAX as u64,
            )?;
            place += places.len();
            tags = Some(places);
        } else if exclusive_for.is_none() && is("lease") {
            exclusive_for = Some(time("LEASE", 1)?);
        } else if wait.is_none() && is("wait") {
            wait = Some(time("WAIT", 0)?);
        } else {
            return Err(CommandError::Syntax);
        }
        place += 2;
    }
    let exclusive_for = exclusive_for.unwrap_or(FetchArgs::EXCLUSIVE_FOR);
    let tags = call.args.slice(tags.unwrap_or(0..0));
    tags.iter().try_for_each(check_tag)?;
    let wait = wait.unwrap_or_else(|| {
        (FetchArgs::TURNS_WAITED * exclusive_for).min(Duration::from_millis(TIME_MS_MAX))
    });
    Ok(FetchArgs {
        key: call.key(2)?,
        exclusive_for,
        wait,
        tags,
    })
}

/// `QUORATE FILL key token value PX ms [STALE ms]`
fn fill(call: Call<'_>) -> Result<FillArgs<'_>, CommandError> {
    let mut fresh_ms = None;
    let mut stale_ms = 0;
    for place in (5..call.len()).step_by(2) {
        let time = |what, least| within(call.integer(place + 1)?, what, least, LIFE_MS_MAX);
        if fresh_ms.is_none() && has_word(call.args, place, "px") {
            fresh_ms = Some(time("PX", 1)?);
        } else if has_word(call.args, place, "stale") {
            stale_ms = time("STALE", 0)?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok(FillArgs {
        key: call.key(2)?,
        token: FillId::parse(call.word(3)),
        value: call.word(4),
        fresh_ms: fresh_ms.ok_or(CommandError::Syntax)?,
        stale_ms,
    })
}

/// `QUORATE INVALIDATE [SOFT] KEYS key... | TAGS tag...`
fn invalidate(call: Call<'_>) -> Result<FillCommand<'_>, CommandError> {
    let (what, places) = invalidated(call.args).ok_or(CommandError::Syntax)?;
    let names = call.args.slice(places);
    match what {
        _ if names.is_empty() => return Err(call.subcommand_arity()),
        Invalidated::Tags => names.iter().try_for_each(check_tag)?,
        Invalidated::Keys | Invalidated::Freshness => names.iter().try_for_each(check_key_name)?,
    }
    Ok(FillCommand::Invalidate(what, names))
}

fn invalidated(args: Args<'_>) -> Option<(Invalidated, Range<usize>)> {
    if has_word(args, 2, "keys") {
        Some((Invalidated::Keys, 3..args.len()))
    } else if has_word(args, 2, "tags") {
        Some((Invalidated::Tags, 3..args.len()))
    } else {
        (has_word(args, 2, "soft") && has_word(args, 3, "keys"))
            .then_some((Invalidated::Freshness, 4..args.len()))
    }
}

/// The positions of the words whose number is at `place`.
fn counted(args: Args<'_>, place: usize) -> Option<Range<usize>> {
    let count = usize::try_from(integer(args.get(place)?)?).ok()?;
    (count < args.len() - place).then(|| place + 1..place + 1 + count)
}

#[inline]
fn has_word(args: Args<'_>, place: usize, word: &str) -> bool {
    args.word(place).eq_ignore_ascii_case(word.as_bytes())
}

fn check_tag(tag: &[u8]) -> Result<(), CommandError> {
    within(tag.len(), "the length of a tag", 0, TAG_BYTES_MAX).map(drop)
}

fn within(
    number: impl TryInto<u64>,
    what: &'static str,
    least: u64,
    most: u64,
) -> Result<u64, CommandError> {
    match number.try_into() {
        Ok(number) if (least..=most).contains(&number) => Ok(number),
        _ => Err(CommandError::Bounds(what, least, most)),
    }
}

/// The maximum of the `LEASE` and `WAIT` options: an hour.
const TIME_MS_MAX: u64 = 3_600_000;
/// A hundred years, so that sums of times cannot overflow.
const LIFE_MS_MAX: u64 = 100 * 365 * 24 * 3_600_000;
/// Each entry stores the names of its tags.
const TAG_BYTES_MAX: u64 = 256;
