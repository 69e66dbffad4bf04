//! `BLPOP` and the other pops that wait for an element. In a transaction or a script they do not wait.

use std::time::Duration;

use bytes::Bytes;

use super::{MultiKeyCommand, MultiKeyOperation, keys_from, pop};
use crate::number::float;
use crate::{Call, CommandError, DataCommand, End, ListUpdate, Reply, SortedSetUpdate, Update};
use quorate_core::model::Kind;

/// A pop that may wait.
#[derive(Debug, Clone)]
pub struct BlockingPop {
    /// How long the pop waits; `None`: for ever.
    pub timeout: Option<Duration>,
    /// The type of value that the pop waits for.
    pub kind: Kind,
    keys: Vec<Bytes>,
    take: Take,
}

#[derive(Debug, Clone)]
enum Take {
    One(Update),
    Many(Update),
    Move(End, End),
}

impl BlockingPop {
    /// The keys that the pop takes from, the preferred one first.
    #[must_use]
    pub fn sources(&self) -> &[Bytes] {
        match self.take {
            Take::One(_) | Take::Many(_) => &self.keys,
            Take::Move(..) => &self.keys[..1],
        }
    }

    /// The command that tries the sources up to this one. If it finds something, the later ones do not matter.
    #[must_use]
    pub fn attempt(&self, last: usize) -> MultiKeyCommand {
        let (last, operation) = match self.take.clone() {
            Take::One(pop) | Take::Many(pop) if last == 0 => (0, MultiKeyOperation::One(pop)),
            Take::One(pop) | Take::Many(pop) => (last, MultiKeyOperation::Pop(pop)),
            Take::Move(from, to) => (1, MultiKeyOperation::MoveElement(from, to)),
        };
        MultiKeyCommand {
            keys: self.keys[..=last].to_vec(),
            operation,
        }
    }

    /// Converts the reply to an [attempt](Self::attempt) into the reply of the blocking pop. It is null if there was nothing
    /// to take.
    #[must_use]
    pub fn reply(&self, attempted: Reply) -> Reply {
        let mut reply = pop::with_key(&self.keys[0], attempted);
        if let (Take::One(_), Reply::Array(parts)) = (&self.take, &mut reply) {
            match parts.pop() {
                Some(Reply::Entries(list)) => parts.extend(
                    list.entries()
                        .map(|(element, _)| Reply::Bulk(list.share(element))),
                ),
                Some(Reply::Array(mut pairs)) => {
                    if let Some(Reply::Array(pair)) = pairs.pop() {
                        parts.extend(pair);
                    }
                }
                _ => {}
            }
        }
        reply
    }
}

impl MultiKeyCommand {
    /// The blocking pop that this command is, with what it waits for; `None` for any other command.
    #[must_use]
    pub fn blocking(&self) -> Option<&BlockingPop> {
        if let MultiKeyOperation::Blocking(pop) = &self.operation {
            Some(pop)
        } else {
            None
        }
    }
}

type Parsed<'a> = Result<DataCommand<'a>, CommandError>;

/// `BLPOP key... timeout`, `BRPOP`
pub(crate) fn pop_element(call: Call<'_>, end: End) -> Parsed<'_> {
    pop_one(call, Kind::List, ListUpdate::Pop(end, Some(1)).into())
}

/// `BZPOPMIN key... timeout`, `BZPOPMAX`
pub(crate) fn pop_member(call: Call<'_>, is_max: bool) -> Parsed<'_> {
    pop_one(
        call,
        Kind::SortedSet,
        SortedSetUpdate::Pop(is_max, Some(1)).into(),
    )
}

/// `BLMPOP timeout numkeys ...`, `BZMPOP`
pub(crate) fn pop_many(call: Call<'_>, kind: Kind) -> Parsed<'_> {
    let (keys, pop) = pop::arguments(
        Call {
            args: call.args.from(1),
            ..call
        },
        kind,
    )?;
    command(keys, kind, Take::Many(pop), call.word(1))
}

/// `BLMOVE key key LEFT | RIGHT LEFT | RIGHT timeout`
pub(crate) fn move_between(call: Call<'_>) -> Parsed<'_> {
    let take = Take::Move(End::parse(call.word(3))?, End::parse(call.word(4))?);
    command(keys_from(call, 1, 2)?, Kind::List, take, call.word(5))
}

/// `BRPOPLPUSH key key timeout`
pub(crate) fn rotate(call: Call<'_>) -> Parsed<'_> {
    command(
        keys_from(call, 1, 2)?,
        Kind::List,
        Take::Move(End::Right, End::Left),
        call.word(3),
    )
}

fn pop_one(call: Call<'_>, kind: Kind, pop: Update) -> Parsed<'_> {
    command(
        keys_from(call, 1, call.len() - 2)?,
        kind,
        Take::One(pop),
        call.word(call.len() - 1),
    )
}

fn command(keys: Vec<Bytes>, kind: Kind, take: Take, seconds: &[u8]) -> Parsed<'_> {
    let pop = BlockingPop {
        timeout: timeout(seconds)?,
        kind,
        keys: keys.clone(),
        take,
    };
    Ok(MultiKeyOperation::Blocking(Box::new(pop)).on(keys))
}

fn timeout(seconds: &[u8]) -> Result<Option<Duration>, CommandError> {
    let seconds =
        float(seconds).ok_or(CommandError::BlockingTimeout("not a float or out of range"))?;
    match (seconds * 1e3).ceil() {
        ..0.0 => Err(CommandError::NegativeTimeout),
        MILLIS_MAX.. => Err(CommandError::BlockingTimeout("out of range")),
        millis => Ok((millis > 0.0).then(|| Duration::from_secs_f64(millis / 1e3))),
    }
}

/// In Redis, the end must fit into 63 bits.
const MILLIS_MAX: f64 = 9.223_37e18;
