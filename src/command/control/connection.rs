//! Commands on the client's connection.

use super::tracking::{self, TrackingCommand};
use crate::data::{keys, siblings};
use crate::error::lossy;
use crate::{Args, Call, Command, CommandError, SessionCommand, fill};
use quorate_core::model::Level;
use quorate_core::resp::integer;

/// A subcommand of `CLIENT`.
#[derive(Debug, Clone, Copy)]
pub enum ClientCommand<'a> {
    /// `CLIENT ID`
    Id,
    /// `CLIENT SETNAME`
    SetName(&'a [u8]),
    /// `CLIENT GETNAME`
    GetName,
    /// `CLIENT SETINFO`
    SetInfo {
        /// `LIB-NAME` or `LIB-VER`.
        attribute: &'a [u8],
        /// The value of the attribute.
        value: &'a [u8],
    },
    /// `CLIENT INFO`
    Info,
    /// `CLIENT LIST`
    List(ClientFilter<'a>),
    /// `CLIENT CAPA`, `CLIENT NO-EVICT`, `CLIENT NO-TOUCH`: accepted, without effect.
    NoEffect,
    /// `CLIENT KILL`
    Kill(KillFilter<'a>),
    /// `CLIENT PAUSE`
    Pause {
        /// The duration in milliseconds.
        ms: u64,
        /// Whether commands that only read are paused too.
        is_of_all: bool,
    },
    /// `CLIENT UNPAUSE`
    Unpause,
    /// `CLIENT UNBLOCK`
    Unblock {
        /// The ID of the connection.
        id: i64,
        /// Whether the unblocked client gets an error instead of the reply for a timeout.
        is_error: bool,
    },
    /// `CLIENT REPLY`
    Reply(Replies),
    /// `CLIENT TRACKING` and the commands that belong to it.
    Tracking(TrackingCommand<'a>),
}

/// Which connections `CLIENT LIST` shows.
#[derive(Debug, Clone, Copy)]
pub enum ClientFilter<'a> {
    /// All connections.
    All,
    /// Connections of this type.
    Type(ClientType),
    /// Connections with these IDs.
    Ids(Args<'a>),
}

/// The type of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientType {
    /// A client without subscriptions.
    Normal,
    /// A client with subscriptions.
    PubSub,
    /// Another server, in Redis. Quorate has no such connections here.
    Server,
}

impl ClientType {
    fn parse(name: &[u8]) -> Result<Self, CommandError> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Self::Normal),
            b"pubsub" => Ok(Self::PubSub),
            b"master" | b"slave" | b"replica" => Ok(Self::Server),
            _ => Err(CommandError::ClientType(lossy(name))),
        }
    }
}

/// Which connections `CLIENT KILL` closes.
#[derive(Debug, Clone, Copy, Default)]
pub struct KillFilter<'a> {
    /// The connection with this id.
    pub id: Option<u64>,
    /// Connections from this client address.
    pub address: Option<&'a [u8]>,
    /// Connections to this address of the node.
    pub local_address: Option<&'a [u8]>,
    /// Connections of this type.
    pub client_type: Option<ClientType>,
    /// Connections of this user.
    pub user: Option<&'a [u8]>,
    /// Connections that are at least so many seconds old.
    pub age_s: Option<u64>,
    /// Whether the client's own connection is excluded.
    pub skips_own: bool,
    /// The old form of the command, which fails if there is no connection from the address.
    pub is_old: bool,
}

/// Whether the client gets replies to its commands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Replies {
    /// All commands get replies.
    #[default]
    On,
    /// No command gets a reply.
    Off,
    /// The next command gets no reply.
    Skip,
}

type Parsed<'a> = Result<SessionCommand<'a>, CommandError>;

/// `PING [text]`
pub(crate) fn ping(call: Call<'_>) -> Parsed<'_> {
    match call.len() {
        1 | 2 => Ok(SessionCommand::Ping(call.args.get(1))),
        _ => Err(call.unpaired()),
    }
}

/// `ECHO text`
pub(crate) fn echo(call: Call<'_>) -> Parsed<'_> {
    Ok(SessionCommand::Echo(call.word(1)))
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`
pub(crate) fn hello(call: Call<'_>) -> Parsed<'_> {
    let version = call.args.get(1).map(|version| match integer(version) {
        Some(version @ 2..=3) => Ok(version),
        Some(_) => Err(CommandError::Protocol),
        None => Err(CommandError::ProtocolNumber),
    });
    let version = version.transpose()?;
    let mut auth = None;
    let mut name = None;
    let mut place = 2;
    while place < call.len() {
        match (call.upper(place).as_slice(), call.len() - place) {
            (b"AUTH", 3..) => {
                auth = Some((call.word(place + 1), call.word(place + 2)));
                place += 3;
            }
            (b"SETNAME", 2..) => {
                name = Some(call.word(place + 1));
                place += 2;
            }
            _ => return Err(CommandError::HelloOption(lossy(call.word(place)))),
        }
    }
    Ok(SessionCommand::Hello {
        version,
        auth,
        name,
    })
}

/// `AUTH [user] password`
pub(crate) fn auth(call: Call<'_>) -> Parsed<'_> {
    match call.len() {
        2 => Ok(SessionCommand::Auth {
            user: None,
            password: call.word(1),
        }),
        3 => Ok(SessionCommand::Auth {
            user: call.args.get(1),
            password: call.word(2),
        }),
        _ => Err(call.unpaired()),
    }
}

/// `QUIT`, with any arguments
pub(crate) const fn quit(_: Call<'_>) -> Parsed<'_> {
    Ok(SessionCommand::Quit)
}

/// `RESET`
pub(crate) const fn reset(_: Call<'_>) -> Parsed<'_> {
    Ok(SessionCommand::Reset)
}

/// `SELECT database`
pub(crate) fn select(call: Call<'_>) -> Parsed<'_> {
    let database = call.integer(1)?;
    match i32::try_from(database) {
        Ok(_) => Ok(SessionCommand::Select(database)),
        Err(_) => Err(CommandError::NotAnInt),
    }
}

/// `CLIENT subcommand...`
pub(crate) fn client(call: Call<'_>) -> Parsed<'_> {
    use ClientCommand as C;
    let command = match (call.upper(1).as_slice(), call.len()) {
        (b"ID", 2) => C::Id,
        (b"SETNAME", 3) => C::SetName(call.word(2)),
        (b"GETNAME", 2) => C::GetName,
        (b"SETINFO", 4) => C::SetInfo {
            attribute: call.word(2),
            value: call.word(3),
        },
        (b"INFO", 2) => C::Info,
        (b"LIST", _) => C::List(list_filter(call)?),
        (b"NO-EVICT" | b"NO-TOUCH", 3) => match call.upper(2).as_slice() {
            b"ON" | b"OFF" => C::NoEffect,
            _ => return Err(CommandError::Syntax),
        },
        (b"CAPA", 3..) => C::NoEffect,
        (b"KILL", 3) => C::Kill(KillFilter {
            address: call.args.get(2),
            is_old: true,
            ..KillFilter::default()
        }),
        (b"KILL", 4..) => C::Kill(kill_filter(call)?),
        (b"PAUSE", 3 | 4) => pause(call)?,
        (b"UNPAUSE", 2) => C::Unpause,
        (b"UNBLOCK", 3 | 4) => C::Unblock {
            is_error: match (call.len(), call.upper(3).as_slice()) {
                (3, _) | (_, b"TIMEOUT") => false,
                (_, b"ERROR") => true,
                _ => return Err(CommandError::UnblockReason),
            },
            id: call.integer(2)?,
        },
        (b"REPLY", 3) => C::Reply(match call.upper(2).as_slice() {
            b"ON" => Replies::On,
            b"OFF" => Replies::Off,
            b"SKIP" => Replies::Skip,
            _ => return Err(CommandError::Syntax),
        }),
        (b"TRACKING" | b"CACHING" | b"GETREDIR" | b"TRACKINGINFO", _) => {
            C::Tracking(tracking::parse(call)?)
        }
        (b"ID" | b"SETNAME" | b"GETNAME" | b"SETINFO" | b"INFO" | b"NO-EVICT" | b"NO-TOUCH", _)
        | (b"KILL" | b"PAUSE" | b"UNPAUSE" | b"UNBLOCK" | b"REPLY" | b"CAPA", _) => {
            return Err(call.subcommand_arity());
        }
        _ => return Err(call.unknown_subcommand()),
    };
    Ok(SessionCommand::Client(command))
}

/// `CLIENT LIST [TYPE type | ID id...]`
fn list_filter(call: Call<'_>) -> Result<ClientFilter<'_>, CommandError> {
    match (call.upper(2).as_slice(), call.len()) {
        (_, 2) => Ok(ClientFilter::All),
        (b"TYPE", 4) => ClientType::parse(call.word(3)).map(ClientFilter::Type),
        (b"ID", 4..) => {
            let ids = call.args.from(3);
            match ids.iter().all(|id| integer(id).is_some()) {
                true => Ok(ClientFilter::Ids(ids)),
                false => Err(CommandError::ListedId),
            }
        }
        _ => Err(CommandError::Syntax),
    }
}

/// `CLIENT KILL [ID id] [ADDR address] [LADDR address] [TYPE type] [USER user] [MAXAGE seconds] [SKIPME yes | no]`
fn kill_filter(call: Call<'_>) -> Result<KillFilter<'_>, CommandError> {
    let mut filter = KillFilter {
        skips_own: true,
        ..KillFilter::default()
    };
    if !call.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    for place in (2..call.len()).step_by(2) {
        let value = call.word(place + 1);
        match call.upper(place).as_slice() {
            b"ID" => {
                let id = integer(value).and_then(|id| u64::try_from(id).ok());
                filter.id = Some(id.filter(|id| *id > 0).ok_or(CommandError::ClientId)?);
            }
            b"ADDR" => filter.address = Some(value),
            b"LADDR" => filter.local_address = Some(value),
            b"SKIPME" if value.eq_ignore_ascii_case(b"no") => filter.skips_own = false,
            b"SKIPME" if value.eq_ignore_ascii_case(b"yes") => filter.skips_own = true,
            b"TYPE" => filter.client_type = Some(ClientType::parse(value)?),
            b"USER" => filter.user = Some(value),
            b"MAXAGE" => {
                let age = integer(value)
                    .ok_or(CommandError::MaxAge("is not an integer or out of range"))?;
                let age = u64::try_from(age).ok().filter(|age| *age > 0);
                filter.age_s = Some(age.ok_or(CommandError::MaxAge("should be greater than 0"))?);
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(filter)
}

/// `CLIENT PAUSE ms [WRITE | ALL]`
fn pause(call: Call<'_>) -> Result<ClientCommand<'_>, CommandError> {
    let ms = integer(call.word(2)).ok_or(CommandError::TimeoutNumber)?;
    let ms = u64::try_from(ms).map_err(|_| CommandError::NegativeTimeout)?;
    let is_of_all = match (call.len(), call.upper(3).as_slice()) {
        (3, _) | (_, b"ALL") => true,
        (_, b"WRITE") => false,
        _ => return Err(CommandError::PauseMode),
    };
    Ok(ClientCommand::Pause { ms, is_of_all })
}

/// `QUORATE ...`
pub(crate) fn quorate(call: Call<'_>) -> Result<Command<'_>, CommandError> {
    if let Some(command) = fill::parse::parse(call)? {
        return Ok(Command::Fill(call.kind, command));
    }
    if let Some(command) = keys::transfer(call)? {
        return Ok(Command::Ring(call.kind, command));
    }
    Ok(match siblings::parse(call)? {
        Some(command) => Command::Data(call.kind, command),
        None => Command::Session(call.kind, levels(call)?),
    })
}

/// `QUORATE LEVEL [READ level] [WRITE level] | LAST`
fn levels(call: Call<'_>) -> Parsed<'_> {
    match (call.upper(1).as_slice(), call.len()) {
        (b"LAST", 2) => return Ok(SessionCommand::Last),
        (b"LEVEL", _) => {}
        _ => return Err(call.unknown_subcommand()),
    }
    let mut read = None;
    let mut write = None;
    for place in (2..call.len()).step_by(2) {
        let level = call.args.get(place + 1).ok_or(CommandError::Syntax)?;
        let level = Some(String::from_utf8_lossy(level).parse::<Level>()?);
        match call.upper(place).as_slice() {
            b"READ" => read = level,
            b"WRITE" => write = level,
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(SessionCommand::Level { read, write })
}
