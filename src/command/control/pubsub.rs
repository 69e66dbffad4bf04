//! Commands on channels.

use crate::data::keys::checked;
use crate::error::{CHANNEL_BYTES_MAX, lossy};
use crate::{Args, Call, CommandError, Keys, RingCommand, SessionCommand};
use quorate_core::model::ChannelKind;

/// A query about the channels that clients of all nodes are subscribed to.
#[derive(Debug, Clone, Copy)]
pub enum ChannelQuery<'a> {
    /// `PUBSUB CHANNELS`, `PUBSUB SHARDCHANNELS`: those that match a pattern.
    Channels(ChannelKind, Option<&'a [u8]>),
    /// `PUBSUB NUMSUB`, `PUBSUB SHARDNUMSUB`
    Subscribers(ChannelKind, Args<'a>),
    /// `PUBSUB NUMPAT`
    Patterns,
}

/// `PUBLISH channel message`, `SPUBLISH channel message`
pub(crate) fn publish(call: Call<'_>, kind: ChannelKind) -> Result<RingCommand<'_>, CommandError> {
    let channel = call.word(1);
    let message = call.word(2);
    match channel.len() {
        ..=CHANNEL_BYTES_MAX => Ok(RingCommand::Publish {
            kind,
            channel,
            message,
        }),
        _ => Err(CommandError::Channel),
    }
}

/// `SUBSCRIBE channel...`, `PSUBSCRIBE pattern...`, `SSUBSCRIBE channel...`
#[expect(
    clippy::unnecessary_wraps,
    reason = "all parsers have the same signature"
)]
pub(crate) fn subscribe<'a>(
    call: Call<'a>,
    kind: ChannelKind,
) -> Result<SessionCommand<'a>, CommandError> {
    Ok(SessionCommand::Subscribe(Keys(call.args.from(1)), kind))
}

/// `UNSUBSCRIBE [channel...]`, `PUNSUBSCRIBE [pattern...]`, `SUNSUBSCRIBE [channel...]`
#[expect(
    clippy::unnecessary_wraps,
    reason = "all parsers have the same signature"
)]
pub(crate) fn unsubscribe<'a>(
    call: Call<'a>,
    kind: ChannelKind,
) -> Result<SessionCommand<'a>, CommandError> {
    Ok(SessionCommand::Unsubscribe(call.args.from(1), kind))
}

/// `PUBSUB CHANNELS [pattern] | NUMSUB [channel...] | NUMPAT | SHARDCHANNELS [pattern] | SHARDNUMSUB [channel...]`
pub(crate) fn pubsub(call: Call<'_>) -> Result<RingCommand<'_>, CommandError> {
    use ChannelQuery as Q;
    let pattern = || call.args.get(2).map(checked).transpose();
    let query = match (call.upper(1).as_slice(), call.len()) {
        (b"CHANNELS", 2 | 3) => Q::Channels(ChannelKind::Channel, pattern()?),
        (b"SHARDCHANNELS", 2 | 3) => Q::Channels(ChannelKind::Shard, pattern()?),
        (b"NUMSUB", _) => Q::Subscribers(ChannelKind::Channel, call.args.from(2)),
        (b"SHARDNUMSUB", _) => Q::Subscribers(ChannelKind::Shard, call.args.from(2)),
        (b"NUMPAT", 2) => Q::Patterns,
        (b"CHANNELS" | b"NUMPAT", _) => return Err(call.subcommand_arity()),
        (b"SHARDCHANNELS", _) => {
            return Err(CommandError::SubcommandOrArity {
                command: "PUBSUB",
                name: lossy(call.word(1)),
            });
        }
        _ => return Err(call.unknown_subcommand()),
    };
    Ok(RingCommand::Channels(query))
}
