//! `XREAD` and `XREADGROUP`, which read several streams and may wait. In a transaction or a script they do not wait.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::{MultiKeyCommand, MultiKeyOperation, States, apply_one, keys_from};
use crate::data::streams::operation::{
    GroupName, GroupOperation, ReadFrom, Reader, StreamOperation, StreamUpdate,
};
use crate::data::streams::parse::{at_least_zero, entry_id, unless_zero};
use crate::{Call, CommandError, Context, DataCommand, Host, Reply, Update};
use quorate_core::model::EntryId;
use quorate_core::resp::Args;

/// A read of one or more streams.
#[derive(Debug, Clone)]
pub struct StreamsRead {
    streams: Vec<(Bytes, ReadFrom)>,
    count: u64,
    group: Option<(Bytes, Reader)>,
    /// With `BLOCK`; zero: for ever.
    wait: Option<Duration>,
}

impl StreamsRead {
    /// How long the read waits; `None`: for ever.
    #[must_use]
    pub fn timeout(&self) -> Option<Duration> {
        self.wait.filter(|wait| !wait.is_zero())
    }

    /// The keys of the streams.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.streams.iter().map(|(key, _)| key)
    }

    /// The consumer group for which it reads.
    #[must_use]
    pub fn group(&self) -> Option<&Bytes> {
        self.group.as_ref().map(|(name, _)| name)
    }

    /// The command that tries the read once. It replies [`Reply::NoArray`] if there is nothing to read.
    #[must_use]
    pub fn attempt(&self) -> MultiKeyCommand {
        match &self.streams[..] {
            [(key, from)] => MultiKeyCommand::of_update(key.clone(), self.update(key, *from)),
            _ => self.clone().into_multi_key(),
        }
    }

    /// The commands that find the IDs for which `$` and `+` stand. They must run together with the first attempt.
    pub fn questions(&self) -> impl Iterator<Item = MultiKeyCommand> {
        let open = self.streams.iter().filter(|(_, from)| self.is_open(*from));
        open.map(|(key, _)| {
            MultiKeyCommand::of_update(
                key.clone(),
                StreamUpdate::from(StreamOperation::LastId).into(),
            )
        })
    }

    /// Prepares for further attempts, with the answers to the [questions](Self::questions).
    pub fn wait_after(&mut self, last_ids: &[EntryId]) {
        let mut last_ids = last_ids.iter();
        for place in 0..self.streams.len() {
            if self.is_open(self.streams[place].1) {
                self.streams[place].1 =
                    ReadFrom::After(last_ids.next().copied().unwrap_or_default());
            }
        }
        if let Some((_, reader)) = &mut self.group {
            reader.is_waiting = true;
        }
    }

    const fn is_open(&self, from: ReadFrom) -> bool {
        self.group.is_none() && !matches!(from, ReadFrom::After(_))
    }

    pub(super) const fn is_read(&self) -> bool {
        self.group.is_none()
    }

    /// Reads all streams, or none if one has no such group.
    pub(super) fn apply(
        &self,
        states: &mut States,
        host: &mut Host,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        // Each stream may store the names.
        let names = self
            .group
            .iter()
            .map(|(group, reader)| group.len() + reader.consumer.len());
        context.check_read(names.sum::<usize>().saturating_mul(self.streams.len()))?;
        for key in self.keys().filter(|_| self.streams.len() > 1) {
            if let Some(group) = self.group() {
                states.apply(key, in_group(key, group, GroupOperation::Check), context)?;
            } else if host.wants_events() {
                // Redis looks each key up twice, and reports both misses.
                let look = StreamUpdate::from(StreamOperation::LastId).into();
                apply_one(&look, key, states, host, context)?;
            }
        }
        let mut found = Vec::new();
        let mut bytes = 0;
        for (key, from) in &self.streams {
            let before = states.get(key)?.held_bytes();
            let reply = apply_one(&self.update(key, *from), key, states, host, context)?;
            bytes += reply.bytes() + states.get(key)?.held_bytes().saturating_sub(before);
            context.check_read(bytes)?;
            if let Reply::Streams(streams) = reply {
                found.extend(streams);
            } else if matches!(reply, Reply::Error(_)) {
                return Err(reply);
            }
        }
        Ok(if found.is_empty() {
            Reply::NoArray
        } else {
            Reply::Streams(found)
        })
    }

    fn update(&self, key: &Bytes, from: ReadFrom) -> Update {
        let Some((group, reader)) = &self.group else {
            return StreamUpdate::from(StreamOperation::Read(key.clone(), from, self.count)).into();
        };
        let after = match from {
            ReadFrom::After(id) => Some(id).filter(|id| *id != EntryId::MAX),
            ReadFrom::End | ReadFrom::LastEntry => None,
        };
        in_group(
            key,
            group,
            GroupOperation::Read(reader.clone(), after, self.count),
        )
    }

    fn into_multi_key(self) -> MultiKeyCommand {
        MultiKeyCommand {
            keys: self.keys().cloned().collect(),
            operation: MultiKeyOperation::Streams(Box::new(self)),
        }
    }
}

impl MultiKeyCommand {
    /// The read that this command is, if it waits for streams.
    #[must_use]
    pub fn waiting_read(&self) -> Option<&StreamsRead> {
        if let MultiKeyOperation::Streams(read) = &self.operation {
            read.wait.map(|_| &**read)
        } else {
            None
        }
    }
}

fn in_group(key: &Bytes, group: &Bytes, operation: GroupOperation) -> Update {
    let name = GroupName {
        key: key.clone(),
        group: group.clone(),
    };
    StreamUpdate::from(StreamOperation::Group(name, operation)).into()
}

/// `XREAD [COUNT count] [BLOCK ms] STREAMS key... id...`; `XREADGROUP` has `GROUP group consumer [NOACK]` too.
pub(crate) fn read(call: Call<'_>, has_group: bool) -> Result<DataCommand<'_>, CommandError> {
    let (mut read, first) = options(call, has_group)?;
    let count = (call.len() - first) / 2;
    if first + 2 * count < call.len() {
        return Err(CommandError::Stream(match has_group {
            true => {
                "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified."
            }
            false => {
                "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified."
            }
        }));
    }
    if has_group && read.group.is_none() {
        return Err(CommandError::Stream(
            "ERR Missing GROUP option for XREADGROUP",
        ));
    }
    for (key, place) in keys_from(call, first, count)?
        .into_iter()
        .zip(first + count..)
    {
        read.streams
            .push((key, read_from(call.word(place), has_group)?));
    }
    Ok(match (&read.streams[..], read.wait) {
        ([(key, from)], None) => DataCommand::Update {
            key: call.word(first),
            update: read.update(key, *from),
        },
        _ => DataCommand::MultiKey(read.into_multi_key()),
    })
}

/// The read without its streams, and the place of the first key.
fn options(call: Call<'_>, has_group: bool) -> Result<(StreamsRead, usize), CommandError> {
    let mut read = StreamsRead {
        streams: Vec::new(),
        count: u64::MAX,
        group: None,
        wait: None,
    };
    let mut acknowledges = true;
    let mut place = 1;
    loop {
        place += match (
            call.upper(place).as_slice(),
            call.len().saturating_sub(place + 1),
        ) {
            (b"STREAMS", 1..) => break,
            (b"BLOCK", 1..) => {
                read.wait = Some(
                    match call
                        .integer(place + 1)
                        .or(Err(CommandError::TimeoutNumber))?
                    {
                        ..0 => return Err(CommandError::NegativeTimeout),
                        WAIT_MS_MAX.. => return Err(CommandError::BlockingTimeout("out of range")),
                        ms => Duration::from_millis(at_least_zero(ms)),
                    },
                );
                2
            }
            (b"COUNT", 1..) => {
                read.count = unless_zero(at_least_zero(call.integer(place + 1)?));
                2
            }
            (b"GROUP", 2..) if has_group => {
                let reader = Reader {
                    consumer: call.bytes(place + 2),
                    acknowledges,
                    is_waiting: false,
                };
                read.group = Some((call.bytes(place + 1), reader));
                3
            }
            (b"NOACK", _) if has_group => {
                acknowledges = false;
                1
            }
            (b"GROUP", 2..) => return Err(CommandError::OnlyForGroups("GROUP")),
            (b"NOACK", _) => return Err(CommandError::OnlyForGroups("NOACK")),
            _ => return Err(CommandError::Syntax),
        };
    }
    if let Some((_, reader)) = &mut read.group {
        reader.acknowledges = acknowledges;
    }
    Ok((read, place + 1))
}

fn read_from(word: &[u8], has_group: bool) -> Result<ReadFrom, CommandError> {
    match (word, has_group) {
        (b"$", false) | (b">", true) => Ok(ReadFrom::End),
        (b"+", false) => Ok(ReadFrom::LastEntry),
        ([sign @ (b'$' | b'+')], true) => Err(CommandError::NotForGroups(char::from(*sign))),
        (b">", false) => Err(CommandError::Stream(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        (word, _) => entry_id(word).map(ReadFrom::After),
    }
}

/// The places of the keys among the arguments of either command. If these are malformed, there are none.
pub(crate) fn key_places(args: Args<'_>) -> Range<usize> {
    let mut place = 1;
    while let Some(word) = args.get(place) {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        if is("streams") {
            return place + 1..place + 1 + (args.len() - place - 1) / 2;
        }
        let options = [("block", 2), ("count", 2), ("group", 3), ("noack", 1)];
        let Some((_, words)) = options.into_iter().find(|(name, _)| is(name)) else {
            break;
        };
        place += words;
    }
    0..0
}

/// In Redis, the end must fit into 63 bits.
const WAIT_MS_MAX: i64 = 9_223_370_000_000_000_000;
